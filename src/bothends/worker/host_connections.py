"""Shares two connections among everything in a process that is no handler, and a third while one of them is slow.

A borrower looks like a connection. It has a real one for a statement or a transaction, and so must store nothing in a session.
While the heartbeat thread runs, one connection is left to it.
"""

from __future__ import annotations

import enum
import itertools
import math
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from bothends.errors import StoreUnavailable
from bothends.stores import Store
from bothends.stores.common.sessions import Session
from bothends.stores.connection import Connection
from bothends.stores.faults import StoreFault, fault_of, is_refusal
from bothends.stores.guard import guard_of
from bothends.stores.steps import Result, Sql, run
from bothends.telemetry import logs

__all__ = ["ANSWER_S", "CONNECTIONS_MAX", "HostConnections", "Rank"]

T = TypeVar("T")

CONNECTIONS_MAX = 3
ANSWER_S, _PATIENT_S = 30.0, 300.0
"""Seconds for which a borrower waits for its turn, or for an answer; and a patient one."""
_SLOW_S, _SLOW_IF_BUSY_S = 1.0, 0.02
"""Seconds after which one use of a connection gives cause for the third connection; and while messages are handled."""
_SURPLUS_S = 5.0
"""Seconds after its last use at which the third connection is closed."""
_AGAIN_S, _AGAIN_IF_FEWER_S = 0.1, 10.0
"""Seconds for which nobody connects after a failure: without any connection, and with fewer than wanted."""
_LOCK_S = 0.5
_log = logs.get("worker")


class Rank(enum.Enum):
    """The priority of a borrower."""

    HEARTBEAT = enum.auto()
    """Goes first."""
    PROMPT = enum.auto()
    """Others depend on it, so its transactions fail rather than wait long for a lock."""
    PATIENT = enum.auto()
    """May wait for locks. Only one of these has a connection at a time."""


@dataclass(eq=False)
class _SharedConnection:
    connection: Connection
    session: Session | None = None
    """If the connection is given up while it waits for a lock, its session is ended like a frozen one."""
    has_session: bool = False
    borrower: _Borrower | None = None
    since_s: float = 0.0
    must_close: bool = False
    """A new connection may not meet the same error: after a failover, say."""
    cancelled: bool = False


class HostConnections:
    """Any thread may use this. The connections are closed with the last borrower."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.lease_s: float | None = None
        """The lease of the sessions. None until the heartbeat thread runs, since the tables may be missing."""
        self.max_connections = CONNECTIONS_MAX
        """May be lowered, down to 1, so that a role with few connections has some left for handlers."""
        self.is_busy = False
        """Whether messages are being handled."""
        self._lock = threading.RLock()
        """Guards all fields below."""
        self._connections: list[_SharedConnection] = []
        """The one that has been idle longest comes first, so that a broken one is soon found."""
        self._borrowers: set[_Borrower] = set()
        self._waiting: dict[Rank, list[_Borrower]] = {rank: [] for rank in Rank}
        """Only the first of a rank can get a connection, so only that one is woken by a change."""
        self._last_served_rank: Rank | None = None
        self._is_opening = self._has_logged_failure = False
        self._failure: Exception | None = None
        self._failed_at = self._surplus_needed_at = -math.inf

    def borrower(
        self,
        rank: Rank,
        may_wait: Callable[[float], bool] | None = None,
        while_waiting: Callable[[], None] = lambda: None,
        *,
        needs_name: bool = True,
    ) -> Connection:
        """Returns a connection for one thread, which must close it. No I/O: its statements raise the errors of ``connect``.

        ``may_wait`` gets the seconds that it has waited for its turn or for an answer. ``while_waiting`` is called while the
        server is silent. Unless it ``needs_name``, it also works while the table ``sessions`` does not.
        Without a server each borrower has a connection of its own."""
        lender = self if self.store.dialect.has_server else HostConnections(self.store)
        most_s = _PATIENT_S if rank is Rank.PATIENT else ANSWER_S
        borrower = _Borrower(lender, rank, may_wait or (lambda waited_s: waited_s < most_s), while_waiting)
        borrower.needs_name = needs_name
        with lender._lock:
            lender._borrowers.add(borrower)
        return borrower

    def sessions(self) -> list[Session]:
        with self._lock:
            return [link.session for link in self._connections if link.session is not None]

    # For borrowers

    def take(self, borrower: _Borrower) -> _SharedConnection:
        with self._lock:
            self._waiting[borrower.rank].append(borrower)
        try:
            while (link := self._wait_for_connection(borrower)) is None:
                self._open_connection()
            return link
        finally:
            with self._lock:
                self._waiting[borrower.rank].remove(borrower)
                self._wake_first_waiters()

    def give_back(self, link: _SharedConnection) -> None:
        with self._lock:
            is_surplus = (
                len(self._connections) > self._count_wanted_connections(0)
                and time.monotonic() - self._surplus_needed_at > _SURPLUS_S
            )
            ends = link.must_close or is_surplus or not link.connection.usable()
            refusal = None if ends or self._has_logged_failure else self._failure
            self._has_logged_failure = self._has_logged_failure or refusal is not None
            if ends:
                link.connection.close()  # first, so that there are never more
            self._connections.remove(link)
            if not ends:
                link.borrower = None
                self._connections.append(link)
            self._wake_first_waiters()
        if refusal is not None:
            _log.warning("fewer_connections", error=refusal, effect="heartbeats and chores take turns on those that are open")

    def leave(self, borrower: _Borrower) -> None:
        with self._lock:
            self._borrowers.discard(borrower)
            while self._connections and not self._borrowers:
                self._connections.pop().connection.close()

    # Under the lock

    def _wait_for_connection(self, borrower: _Borrower) -> _SharedConnection | None:
        """Returns None if the caller must open another connection first."""
        now_s = time.monotonic()
        waited_s = pause_s = 0.0
        with self._lock:
            while True:
                before_s, now_s = now_s, time.monotonic()
                waited_s += min(now_s - before_s, 4 * pause_s)  # the whole process may have stood still
                is_backing_off = now_s - self._failed_at < (_AGAIN_IF_FEWER_S if self._connections else _AGAIN_S)
                if is_backing_off and not self._connections and self._failure is not None:
                    raise self._failure.with_traceback(None)
                if self._choose_next_borrower(now_s) is borrower:
                    if self._needs_new_connection(borrower, now_s) and not is_backing_off:
                        if not self._is_opening:
                            self._is_opening = True
                            return None
                    elif (link := next((one for one in self._connections if one.borrower is None), None)) is not None:
                        self._lend_connection(link, borrower, now_s)
                        return link
                if not borrower.may_wait(waited_s):
                    raise StoreUnavailable("the database keeps all connections of this process's chores waiting")
                pause_s = (self._slow_threshold_s() if self._waiting[borrower.rank][0] is borrower else _SLOW_S) / 4
                borrower.woken.wait(pause_s)

    def _wake_first_waiters(self) -> None:
        for waiting in filter(None, self._waiting.values()):
            waiting[0].woken.notify()

    def _lend_connection(self, link: _SharedConnection, borrower: _Borrower, now_s: float) -> None:
        if borrower.rank is not Rank.HEARTBEAT:
            self._surplus_needed_at = now_s if self._list_lent_except_to_heartbeat() else self._surplus_needed_at
            self._last_served_rank = borrower.rank
        elif sum(one.borrower is not None for one in self._connections) > 1:
            self._surplus_needed_at = now_s
        link.borrower = borrower
        link.since_s = now_s
        link.cancelled = False

    def _choose_next_borrower(self, now_s: float) -> _Borrower | None:
        """Returns whose turn it is. The two other ranks alternate, and within a rank the first comes first."""
        if heartbeats := self._waiting[Rank.HEARTBEAT]:
            return heartbeats[0]
        lent = self._list_lent_except_to_heartbeat()
        waiting = self._waiting[Rank.PROMPT][:1] + self._waiting[Rank.PATIENT][:1]
        if len(lent) > 1 or any(now_s - link.since_s < self._slow_threshold_s() for link in lent):
            return None
        if any(link.borrower is not None and link.borrower.rank is Rank.PATIENT for link in lent):
            waiting = [one for one in waiting if one.rank is not Rank.PATIENT]
        return min(waiting, key=lambda one: one.rank is self._last_served_rank, default=None)

    def _needs_new_connection(self, borrower: _Borrower, now_s: float) -> bool:
        """Connecting may take seconds, so the heartbeat thread leaves that to others unless it has nothing to wait for."""
        if borrower.rank is not Rank.HEARTBEAT:
            return len(self._connections) < self._count_wanted_connections(len(self._list_lent_except_to_heartbeat()))
        stuck = all(
            link.borrower is not None and now_s - link.since_s >= self._slow_threshold_s() for link in self._connections
        )
        return not self._connections or (stuck and self._failure is None and len(self._connections) < self.max_connections)

    def _count_wanted_connections(self, lent: int) -> int:
        return min(self.max_connections, lent + 1 + any(one.rank is Rank.HEARTBEAT for one in self._borrowers))

    def _list_lent_except_to_heartbeat(self) -> list[_SharedConnection]:
        return [link for link in self._connections if link.borrower is not None and link.borrower.rank is not Rank.HEARTBEAT]

    def _slow_threshold_s(self) -> float:
        return _SLOW_IF_BUSY_S if self.is_busy else _SLOW_S

    # Without the lock

    def _open_connection(self) -> None:
        """A failure is raised by the next ``_wait_for_connection``, if no other connection is open."""
        link = failure = None
        try:
            connection = self.store.connect(name="bothends host", factory=self.store.guard_class(is_async=False))
            opened = link = _SharedConnection(connection)
            guard_of(connection.driver).may_wait = lambda silent_s: self._may_wait_for_answer(opened, silent_s)
        except Exception as error:
            failure = error
        finally:
            with self._lock:
                self._is_opening = False
                self._failure = failure
                self._has_logged_failure = self._has_logged_failure and failure is not None
                self._failed_at = -math.inf if failure is None else time.monotonic()
                self._connections += filter(None, [link])
                self._surplus_needed_at = time.monotonic()
                for borrower in itertools.chain(*self._waiting.values()):  # a failure is that of all
                    borrower.woken.notify()

    def _may_wait_for_answer(self, link: _SharedConnection, silent_s: float) -> bool:
        """Is called on the borrower's thread. Its statement is cancelled if the heartbeat thread can get no other
        connection."""
        assert link.borrower is not None
        link.borrower.while_waiting()
        if link.borrower.rank is not Rank.HEARTBEAT and not link.cancelled and silent_s >= (self.lease_s or math.inf) / 4:
            with self._lock:
                is_full = self._failure is not None or len(self._connections) >= self.max_connections
                all_lent = all(one.borrower is not None for one in self._connections)
                link.cancelled = is_full and all_lent and bool(self._waiting[Rank.HEARTBEAT])
            if link.cancelled:
                try:
                    link.connection.cancel()
                except Exception as error:
                    _log.debug("statement_not_cancelled", error=error)
        if link.cancelled and silent_s >= (self.lease_s or math.inf) / 2:
            return False  # a proxy may drop cancel requests, so the connection is closed
        return link.borrower.may_wait(silent_s)


class _Borrower:
    """Implements ``Connection``."""

    driver: Any = None
    """No handler gets this connection."""
    needs_name = True

    def __init__(
        self, lender: HostConnections, rank: Rank, may_wait: Callable[[float], bool], while_waiting: Callable[[], None]
    ) -> None:
        self._lender = lender
        self.rank = rank
        self.woken = threading.Condition(lender._lock)
        self.may_wait = may_wait
        self.while_waiting = while_waiting
        self._link: _SharedConnection | None = None
        self._is_transaction_lost = False
        """Whether its transaction has ended with the connection. Later statements must not run without it."""

    def execute(self, statement: Sql, /) -> Result:
        return self._call_with_connection(lambda connection: connection.execute(statement))

    def begin(self) -> None:
        self._is_transaction_lost = False
        self._call_with_connection(lambda connection: connection.begin())
        if self.rank is Rank.PROMPT:
            run(self._lender.store.admin.give_way(_LOCK_S, ANSWER_S), self)

    def begin_with(self, first: Sql, /) -> Result:
        self.begin()
        return self.execute(first)

    def commit(self) -> None:
        self._call_with_connection(lambda connection: connection.commit())

    def commit_with(self, check: Sql, /) -> None:
        self._call_with_connection(lambda connection: connection.commit_with(check))

    def rollback(self) -> None:
        link, self._link = self._link, None
        self._is_transaction_lost = False
        if link is not None:
            must_close, link.must_close = link.must_close, True
            try:
                link.connection.rollback()
                link.must_close = must_close
            finally:
                self._lender.give_back(link)

    def in_transaction(self) -> bool:
        return self._link is not None

    def usable(self) -> bool:
        return not self._is_transaction_lost

    def cancel(self) -> None:
        """Does nothing: by the time that the server acts, the statement may be another borrower's."""

    def close(self) -> None:
        try:
            self.rollback()
        finally:
            self._lender.leave(self)

    def _call_with_connection(self, action: Callable[[Connection], T]) -> T:
        if self._is_transaction_lost:
            raise StoreUnavailable("the connection to the database was lost within a transaction")
        lender = self._lender
        was_inside = self._link is not None
        link = self._link = self._link or lender.take(self)
        connection = link.connection
        try:
            if not link.has_session and not was_inside and lender.lease_s is not None and self.needs_name:
                link.session = run(lender.store.sessions.open(connection.driver, lender.lease_s), connection)
                link.has_session = True
            return action(connection)
        except Exception as error:
            fault = fault_of(error)
            gave_way = fault is StoreFault.TIMED_OUT or (fault is StoreFault.CONTENTION and was_inside)
            link.must_close = link.must_close or not (gave_way or is_refusal(error))
            raise
        finally:
            if not connection.usable() or not connection.in_transaction():
                self._link = None
                self._is_transaction_lost = was_inside and not connection.usable()
                lender.give_back(link)
