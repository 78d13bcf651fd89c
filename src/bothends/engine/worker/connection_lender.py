"""The connection pool of handlers. Wraps the pure ``ConnectionAllocator`` in the host's lock, wakes waiting borrowers, and
closes idle connections."""

from __future__ import annotations

import asyncio
import concurrent.futures
import math
import time
from collections.abc import Callable, Hashable, Sequence
from contextvars import Context
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from bothends.core.connection_loans import (
    WITH_OWN_ORM_CONNECTION,
    ConnectionAllocator,
    ConnectionLoan,
    ConnectionLoanCountLimits,
    ConnectionLoanPurpose,
    ConnectionLoanState,
    budget,
)
from bothends.engine.handling.running.runner_connections import LendableConnection
from bothends.engine.worker.in_flight_lock import CrossWorkerStateLock
from bothends.service import Consumer
from bothends.stores.common.sessions import Session
from bothends.telemetry import logs

_FIRST_BUDGET = ConnectionLoanCountLimits(1, 1, 1)
"""The connection budget until the first connection has read the role's limit. Waiting for a refusal instead would take the
server's last connection first."""
_CLOSE_S = 2.0
_log = logs.get("worker")


@dataclass(frozen=True, slots=True, eq=False)
class PooledConnection:
    """A pooled connection for handlers. ``server`` identifies the database server, as in ``SessionSteps``. ``loop`` is set if
    the connection is for coroutine handlers."""

    opened: LendableConnection
    session: Session | None
    server: str
    loop: asyncio.AbstractEventLoop | None


class LentConnection(NamedTuple):
    """A connection that a consumer has had for ``held_s`` seconds."""

    consumer: Hashable
    session: Session | None
    held_s: float


class ConnectionLender:
    """Lends connections to the handlers of all consumers of one host. Any thread may call any method, and only
    ``remove_worker`` blocks. ``request``, ``is_waiting`` and ``end`` must be called under the host's lock."""

    def __init__(self, lock: CrossWorkerStateLock) -> None:
        self.first_server: str | None = None
        """The identity of the database server that the pool's first connection reached."""
        self._lock = lock
        """Guards all fields below."""
        self._lending = ConnectionAllocator[PooledConnection](_FIRST_BUDGET)
        self._on_grant: dict[ConnectionLoan[PooledConnection], Callable[[], object]] = {}
        self._configured_max: int | None = None
        self._server: str | None = None
        self._borrowers: list[Consumer] = []
        self._pending_closes: set[concurrent.futures.Future[None]] = set()

    # Workers

    def add_worker(self, consumer: Consumer, setting: int | None) -> Sequence[Consumer]:
        """Registers a consumer's worker and its setting ``connections``; the smallest setting applies. Returns the consumers
        that were registered before."""
        with self._lock:
            self._borrowers.append(consumer)
            self._lending.consumer_count += 1
            self._configured_max = min(filter(None, (setting, self._configured_max)), default=None)
            return self._borrowers[:-1]

    def remove_worker(self, consumer: Consumer) -> None:
        """Unregisters a consumer's worker. After the last worker, closes the idle connections, and later each one that is
        returned."""
        with self._lock:
            del self._borrowers[[other is consumer for other in self._borrowers].index(True)]
            self._lending.consumer_count -= 1
            if self._borrowers:
                return
            self._lending.close_idle()
            self._follow_up()
        with self._lock:
            closing = list(self._pending_closes)
        if closing:
            concurrent.futures.wait(closing, _CLOSE_S)

    def blocked_consumers(self) -> Sequence[Consumer]:
        """Returns the consumers that cannot get a connection while any handler has one: all of them if the pool is limited to
        one connection, and otherwise none."""
        with self._lock:
            return tuple(self._borrowers) if self._lending.budget.most == 1 else ()

    # For the heartbeat thread

    def sessions(self) -> Sequence[Session]:
        with self._lock:
            return [pooled.session for pooled in self._lending.connections() if pooled.session is not None]

    def tick(self) -> None:
        with self._lock:
            self._lending.tick(time.monotonic())
            self._follow_up()

    # For the maintenance thread

    def longest_waits_s(self) -> dict[Hashable, float]:
        with self._lock:
            return self._lending.longest_waits_s(time.monotonic())

    def lent(self) -> list[LentConnection]:
        with self._lock:
            now_s = time.monotonic()
            return [
                LentConnection(loan.consumer, loan.connection.session, now_s - loan.lent_s)
                for loan in self._lending.lent()
                if loan.connection is not None
            ]

    def __len__(self) -> int:
        with self._lock:
            return len(self._lending)

    # Borrowers

    def note_opened(self, loan: ConnectionLoan[PooledConnection], pooled: PooledConnection, limit: float) -> None:
        """Adds a newly opened connection to the pool, and recomputes the budget from its role's connection ``limit``. If it
        reached another server than earlier connections, there was a failover, and those are not lent again."""
        with self._lock:
            if self._server not in (None, pooled.server):
                self._lending.close_idle()
            self._server = pooled.server
            self.first_server = self.first_server or pooled.server
            each = WITH_OWN_ORM_CONNECTION if any(consumer.service.orm is not None for consumer in self._borrowers) else 1
            self._lending.budget = budget(self._configured_max, limit, each)
            self._lending.opened(loan, pooled, time.monotonic())
            self._follow_up()

    def note_refused(self, loan: ConnectionLoan[PooledConnection], error: Exception) -> bool:
        """Records that the server has refused a new connection. Returns whether the loan now waits for an existing one (see
        ``ConnectionAllocator``)."""
        with self._lock:
            was_limited = math.isfinite(self._lending.ceiling)
            waits = self._lending.refused(loan, time.monotonic())
            most = self._lending.ceiling
            self._follow_up()
        if waits and not was_limited:
            _log.warning(
                "connection_refused",
                error=error,
                connections=int(most),
                effect="the handlers of this process share fewer connections for a while",
                do="`bothends doctor` compares what workers need with the limits",
            )
        return waits

    def write_off(self, loan: ConnectionLoan[PooledConnection]) -> None:
        """Ends a loan whose borrower closes the connection, at once or when its abandoned handler returns."""
        with self._lock:
            self._lending.write_off(loan, time.monotonic())
            self._lending.granted.append(loan)  # its borrower may be waiting for it
            self._follow_up()

    # Under the lock

    def request(self, consumer: Hashable, kind: Hashable, need: ConnectionLoanPurpose) -> ConnectionLoan[PooledConnection]:
        loan = self._lending.ask(consumer, kind, need, time.monotonic())
        self._follow_up()
        return loan

    def is_waiting(self, loan: ConnectionLoan[PooledConnection], on_grant: Callable[[], object]) -> bool:
        """Returns whether the loan has not been granted yet. If so, ``on_grant`` is called once, under the lock, when the wait
        ends."""
        if loan.state is ConnectionLoanState.WAITING:
            self._on_grant[loan] = on_grant
        return loan.state is ConnectionLoanState.WAITING

    def end(self, loan: ConnectionLoan[PooledConnection], *, reuse: bool = True) -> None:
        """Ends a loan, whose connection must not be in use. Closes the connection unless ``reuse`` is set and it is fit for
        another loan."""
        self._on_grant.pop(loan, None)
        pooled = loan.connection
        if pooled is None or (
            reuse and self._borrowers and loan.state is ConnectionLoanState.LENT and pooled.server == self._server
        ):
            self._lending.give_back(loan, time.monotonic())
        else:
            self._lending.closing.append(pooled)
            self._lending.write_off(loan, time.monotonic())
        self._follow_up()

    def _follow_up(self) -> None:
        """Schedules the closing of discarded connections, and the waking of borrowers whose loans were granted. Closing comes
        first, because a woken borrower may open a connection in place of a closed one."""
        lending = self._lending
        # Close in an empty context, because the caller may be inside a handler's run.
        while lending.closing:
            self._lock.afterwards.append(partial(Context().run, self._close_connection, lending.closing.pop()))
        for loan in lending.granted:
            if loan in self._on_grant:
                self._lock.before_release.append(self._on_grant.pop(loan))
        lending.granted.clear()

    # Without the lock

    def _close_connection(self, pooled: PooledConnection) -> None:
        opened = pooled.opened
        opened.guard.user = opened.guard.revoked = opened.guard.may_wait = None
        if pooled.loop is None:
            try:
                opened.connection.close()
            except Exception as error:
                _log.debug("connection_not_closed", error=error)
        elif pooled.loop.is_running():
            future = asyncio.run_coroutine_threadsafe(_close_async(opened), pooled.loop)
            with self._lock:
                self._pending_closes = {pending for pending in self._pending_closes if not pending.done()} | {future}


async def _close_async(opened: LendableConnection) -> None:
    try:
        await opened.connection.close()
        opened.guard.discard()
    except Exception as error:
        _log.debug("connection_not_closed", error=error)
