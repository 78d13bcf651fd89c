"""Shares two connections among all of a process's work that is not a handler, and a third while one of them is slow.

A borrower looks like a connection, but has a real one only for the length of a statement or a transaction. So it must keep no
state in the session. While the heartbeat thread runs, one connection is reserved for it.
"""

from __future__ import annotations

import enum
import itertools
import math
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from bothends.errors import StoreUnavailable
from bothends.stores import Store
from bothends.stores.common.sessions import Session
from bothends.stores.connection import Connection
from bothends.stores.faults import DatabaseErrorKind, fault_of, is_refusal
from bothends.stores.guard import guard_of
from bothends.stores.steps import Sql, SqlResult, run
from bothends.stores.together import execute_all
from bothends.telemetry import logs

CONNECTIONS_MAX = 3
ANSWER_S, _PATIENT_S = 30.0, 300.0
"""Seconds that a borrower waits for a connection or for the database's answer. The second value applies to patient
borrowers."""
_SLOW_S, _SLOW_IF_BUSY_S = 1.0, 0.02
"""A third connection is opened when one use of a connection lasts this many seconds. The second value applies while messages
are being handled."""
_SURPLUS_S = 5.0
"""Seconds after its last use at which the third connection is closed."""
_AGAIN_S, _AGAIN_IF_FEWER_S = 0.1, 10.0
"""Seconds without a new attempt after connecting has failed: when no connection is open, and when fewer are open than
wanted."""
_LOCK_S = 0.5
_log = logs.get("worker")


class ConnectionPriority(enum.Enum):
    """The priority with which a background job gets one of the shared connections."""

    HEARTBEAT = enum.auto()
    """Is served before all others."""
    PROMPT = enum.auto()
    """Other work depends on this borrower, so its transactions fail rather than wait long for a lock."""
    PATIENT = enum.auto()
    """May wait for locks. Only one such borrower has a connection at a time."""


@dataclass(eq=False)
class _BackgroundPoolConnection:
    """A real connection in the pool for background work, with its current borrower."""

    connection: Connection
    session: Session | None = None
    """The connection's database session. If the connection is given up while it waits for a lock, the session is ended like a
    frozen one."""
    has_session: bool = False
    borrower: _AutoBorrowingConnection | None = None
    since_s: float = 0.0
    must_close: bool = False
    """Set after an error that a new connection may not have, for example after a failover."""
    cancelled: bool = False


class BackgroundConnectionPool:
    """A pool of up to three connections for a process's background work, such as heartbeats and maintenance. Any thread may use
    it. The connections are closed with the last borrower."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.lease_s: float | None = None
        """The lease duration of the connections' sessions. None until the heartbeat thread runs, because the tables may not
        exist yet."""
        self.max_connections = CONNECTIONS_MAX
        """May be lowered, down to 1, so that a role with few connections has some left for handlers."""
        self.is_busy = False
        """Whether messages are being handled."""
        self._lock = threading.RLock()
        """Guards all fields below."""
        self._connections: list[_BackgroundPoolConnection] = []
        """The open connections. The one that has been idle longest comes first, so that a broken one is found soon."""
        self._borrowers: set[_AutoBorrowingConnection] = set()
        self._waiting: dict[ConnectionPriority, list[_AutoBorrowingConnection]] = {rank: [] for rank in ConnectionPriority}
        """The waiting borrowers by priority. Only the first of each priority can get a connection, so a change wakes only that
        one."""
        self._last_served_rank: ConnectionPriority | None = None
        self._is_opening = self._has_logged_failure = False
        self._failure: Exception | None = None
        self._failed_at = self._surplus_needed_at = -math.inf

    def borrower(
        self,
        rank: ConnectionPriority,
        may_wait: Callable[[float], bool] | None = None,
        while_waiting: Callable[[], None] = lambda: None,
        *,
        needs_name: bool = True,
    ) -> Connection:
        """Returns a connection proxy for one thread, which must close it. This does no I/O; the proxy's statements raise the
        errors of ``connect``.

        ``may_wait`` is called with the seconds spent waiting for a connection or an answer, and returns whether to keep
        waiting. ``while_waiting`` is called while the server does not answer. With ``needs_name=False`` the proxy also works
        while the table ``sessions`` is unusable. Without a database server, each borrower has a connection of its own.
        """
        lender = self if self.store.dialect.has_server else BackgroundConnectionPool(self.store)
        most_s = _PATIENT_S if rank is ConnectionPriority.PATIENT else ANSWER_S
        borrower = _AutoBorrowingConnection(lender, rank, may_wait or (lambda waited_s: waited_s < most_s), while_waiting)
        borrower.needs_name = needs_name
        with lender._lock:
            lender._borrowers.add(borrower)
        return borrower

    def sessions(self) -> list[Session]:
        with self._lock:
            return [shared.session for shared in self._connections if shared.session is not None]

    # For borrowers

    def take(self, borrower: _AutoBorrowingConnection) -> _BackgroundPoolConnection:
        with self._lock:
            self._waiting[borrower.rank].append(borrower)
        try:
            while (shared := self._wait_for_connection(borrower)) is None:
                self._open_connection()
            return shared
        finally:
            with self._lock:
                self._waiting[borrower.rank].remove(borrower)
                self._wake_first_waiters()

    def give_back(self, link: _BackgroundPoolConnection) -> None:
        with self._lock:
            is_surplus = (
                len(self._connections) > self._count_wanted_connections(0)
                and time.monotonic() - self._surplus_needed_at > _SURPLUS_S
            )
            must_close = link.must_close or is_surplus or not link.connection.usable()
            refusal = None if must_close or self._has_logged_failure else self._failure
            self._has_logged_failure = self._has_logged_failure or refusal is not None
            if must_close:
                link.connection.close()  # close first, so that the limit is never exceeded
            self._connections.remove(link)
            if not must_close:
                link.borrower = None
                self._connections.append(link)
            self._wake_first_waiters()
        if refusal is not None:
            _log.warning(
                "fewer_connections",
                error=refusal,
                effect="heartbeats and maintenance share the connections that are already open",
            )

    def leave(self, borrower: _AutoBorrowingConnection) -> None:
        with self._lock:
            self._borrowers.discard(borrower)
            while self._connections and not self._borrowers:
                self._connections.pop().connection.close()

    # Under the lock

    def _wait_for_connection(self, borrower: _AutoBorrowingConnection) -> _BackgroundPoolConnection | None:
        """Waits for the borrower's turn, and lends it a connection. Returns None if the caller must open another connection
        first."""
        now_s = time.monotonic()
        waited_s = pause_s = 0.0
        with self._lock:
            while True:
                before_s, now_s = now_s, time.monotonic()
                waited_s += min(now_s - before_s, 4 * pause_s)  # capped, because the whole process may have been frozen
                is_backing_off = now_s - self._failed_at < (_AGAIN_IF_FEWER_S if self._connections else _AGAIN_S)
                if is_backing_off and not self._connections and self._failure is not None:
                    raise self._failure.with_traceback(None)
                if self._choose_next_borrower(now_s) is borrower:
                    if self._needs_new_connection(borrower, now_s) and not is_backing_off:
                        if not self._is_opening:
                            self._is_opening = True
                            return None
                    elif (shared := next((other for other in self._connections if other.borrower is None), None)) is not None:
                        self._lend_connection(shared, borrower, now_s)
                        return shared
                if not borrower.may_wait(waited_s):
                    raise StoreUnavailable("all maintenance connections of this process are waiting for the database")
                pause_s = (self._slow_threshold_s() if self._waiting[borrower.rank][0] is borrower else _SLOW_S) / 4
                borrower.woken.wait(pause_s)

    def _wake_first_waiters(self) -> None:
        for waiting in filter(None, self._waiting.values()):
            waiting[0].woken.notify()

    def _lend_connection(self, shared: _BackgroundPoolConnection, borrower: _AutoBorrowingConnection, now_s: float) -> None:
        if borrower.rank is not ConnectionPriority.HEARTBEAT:
            self._surplus_needed_at = now_s if self._list_lent_except_to_heartbeat() else self._surplus_needed_at
            self._last_served_rank = borrower.rank
        elif sum(other.borrower is not None for other in self._connections) > 1:
            self._surplus_needed_at = now_s
        shared.borrower = borrower
        shared.since_s = now_s
        shared.cancelled = False

    def _choose_next_borrower(self, now_s: float) -> _AutoBorrowingConnection | None:
        """Returns the borrower that gets the next connection, or None if all must wait. The heartbeat goes first, the two other
        priorities alternate, and borrowers of one priority are served in order."""
        if heartbeats := self._waiting[ConnectionPriority.HEARTBEAT]:
            return heartbeats[0]
        lent = self._list_lent_except_to_heartbeat()
        waiting = self._waiting[ConnectionPriority.PROMPT][:1] + self._waiting[ConnectionPriority.PATIENT][:1]
        if len(lent) > 1 or any(now_s - shared.since_s < self._slow_threshold_s() for shared in lent):
            return None
        if any(shared.borrower is not None and shared.borrower.rank is ConnectionPriority.PATIENT for shared in lent):
            waiting = [borrower for borrower in waiting if borrower.rank is not ConnectionPriority.PATIENT]
        return min(waiting, key=lambda borrower: borrower.rank is self._last_served_rank, default=None)

    def _needs_new_connection(self, borrower: _AutoBorrowingConnection, now_s: float) -> bool:
        """Returns whether this borrower should open another connection. Connecting may take seconds, so the heartbeat thread
        does it only if no connection is open, or all are stuck."""
        if borrower.rank is not ConnectionPriority.HEARTBEAT:
            return len(self._connections) < self._count_wanted_connections(len(self._list_lent_except_to_heartbeat()))
        stuck = all(
            shared.borrower is not None and now_s - shared.since_s >= self._slow_threshold_s() for shared in self._connections
        )
        return not self._connections or (stuck and self._failure is None and len(self._connections) < self.max_connections)

    def _count_wanted_connections(self, lent: int) -> int:
        has_heartbeat = any(borrower.rank is ConnectionPriority.HEARTBEAT for borrower in self._borrowers)
        return min(self.max_connections, lent + 1 + has_heartbeat)

    def _list_lent_except_to_heartbeat(self) -> list[_BackgroundPoolConnection]:
        return [
            shared
            for shared in self._connections
            if shared.borrower is not None and shared.borrower.rank is not ConnectionPriority.HEARTBEAT
        ]

    def _slow_threshold_s(self) -> float:
        return _SLOW_IF_BUSY_S if self.is_busy else _SLOW_S

    # Without the lock

    def _open_connection(self) -> None:
        """Opens a connection and adds it to the pool. If that fails and no other connection is open, the next
        ``_wait_for_connection`` raises the error."""
        shared = failure = None
        try:
            connection = self.store.connect(name="bothends host", factory=self.store.guard_class(is_async=False))
            opened = shared = _BackgroundPoolConnection(connection)
            guard_of(connection.driver).may_wait = lambda silent_s: self._may_wait_for_answer(opened, silent_s)
        except Exception as error:
            failure = error
        finally:
            with self._lock:
                self._is_opening = False
                self._failure = failure
                self._has_logged_failure = self._has_logged_failure and failure is not None
                self._failed_at = -math.inf if failure is None else time.monotonic()
                if shared is not None:
                    self._connections.append(shared)
                self._surplus_needed_at = time.monotonic()
                # Wake all of them, because a failure concerns every waiter.
                for borrower in itertools.chain(*self._waiting.values()):
                    borrower.woken.notify()

    def _may_wait_for_answer(self, shared: _BackgroundPoolConnection, silent_s: float) -> bool:
        """Returns whether the borrower should keep waiting for the database's answer. Cancels its statement if the heartbeat
        thread can get no other connection. Called on the borrower's thread."""
        assert shared.borrower is not None
        shared.borrower.while_waiting()
        may_cancel = shared.borrower.rank is not ConnectionPriority.HEARTBEAT and not shared.cancelled
        if may_cancel and silent_s >= (self.lease_s or math.inf) / 4:
            with self._lock:
                is_full = self._failure is not None or len(self._connections) >= self.max_connections
                all_lent = all(other.borrower is not None for other in self._connections)
                shared.cancelled = is_full and all_lent and bool(self._waiting[ConnectionPriority.HEARTBEAT])
            if shared.cancelled:
                try:
                    shared.connection.cancel()
                except Exception as error:
                    _log.debug("statement_not_cancelled", error=error)
        if shared.cancelled and silent_s >= (self.lease_s or math.inf) / 2:
            return False  # a proxy may drop cancel requests, so the connection is closed
        return shared.borrower.may_wait(silent_s)


class _AutoBorrowingConnection:
    """Implements ``Connection`` by borrowing a real connection from the pool for each statement or transaction."""

    driver: Any = None
    """Always None, because no handler gets this connection."""
    needs_name = True

    def __init__(
        self,
        lender: BackgroundConnectionPool,
        rank: ConnectionPriority,
        may_wait: Callable[[float], bool],
        while_waiting: Callable[[], None],
    ) -> None:
        self._lender = lender
        self.rank = rank
        self.woken = threading.Condition(lender._lock)
        self.may_wait = may_wait
        self.while_waiting = while_waiting
        self._link: _BackgroundPoolConnection | None = None
        self._is_transaction_lost = False
        """Whether the open transaction was lost together with its connection. Later statements must not run outside of it."""

    def execute(self, statement: Sql, /) -> SqlResult:
        return self._call_with_connection(lambda connection: connection.execute(statement))

    def execute_all(self, statements: Sequence[Sql], /) -> list[SqlResult]:
        return self._call_with_connection(lambda connection: execute_all(statements, connection))

    def begin(self) -> None:
        self._is_transaction_lost = False
        self._call_with_connection(lambda connection: connection.begin())
        if self.rank is ConnectionPriority.PROMPT:
            run(self._lender.store.admin.give_way(_LOCK_S, ANSWER_S), self)

    def begin_with(self, first: Sql, /) -> SqlResult:
        self.begin()
        return self.execute(first)

    def commit(self) -> None:
        self._call_with_connection(lambda connection: connection.commit())

    def commit_with(self, check: Sql, /) -> None:
        self._call_with_connection(lambda connection: connection.commit_with(check))

    def rollback(self) -> None:
        shared, self._link = self._link, None
        self._is_transaction_lost = False
        if shared is not None:
            must_close, shared.must_close = shared.must_close, True
            try:
                shared.connection.rollback()
                shared.must_close = must_close
            finally:
                self._lender.give_back(shared)

    def in_transaction(self) -> bool:
        return self._link is not None

    def usable(self) -> bool:
        return not self._is_transaction_lost

    def cancel(self) -> None:
        """Does nothing, because the connection may be running another borrower's statement by the time the server acts on a
        cancel request."""

    def close(self) -> None:
        try:
            self.rollback()
        finally:
            self._lender.leave(self)

    def _call_with_connection[T](self, action: Callable[[Connection], T]) -> T:
        if self._is_transaction_lost:
            raise StoreUnavailable("the connection to the database was lost within a transaction")
        lender = self._lender
        was_in_transaction = self._link is not None
        shared = self._link = self._link or lender.take(self)
        connection = shared.connection
        try:
            if not shared.has_session and not was_in_transaction and lender.lease_s is not None and self.needs_name:
                shared.session = run(lender.store.sessions.open(connection.driver, lender.lease_s), connection)
                shared.has_session = True
            return action(connection)
        except Exception as error:
            fault = fault_of(error)
            gave_way = fault is DatabaseErrorKind.TIMED_OUT or (fault is DatabaseErrorKind.CONTENTION and was_in_transaction)
            shared.must_close = shared.must_close or not (gave_way or is_refusal(error))
            raise
        finally:
            if not connection.usable() or not connection.in_transaction():
                self._link = None
                self._is_transaction_lost = was_in_transaction and not connection.usable()
                lender.give_back(shared)
