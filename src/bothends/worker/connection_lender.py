"""Puts a lock around ``Lending``, wakes the borrowers, and closes the connections that nobody has borrowed."""

from __future__ import annotations

import asyncio
import concurrent.futures
import math
import threading
import time
from collections.abc import Callable, Hashable, Sequence
from contextvars import Context
from dataclasses import dataclass

from bothends.core.connection_loans import Budget, Lending, Loan, Need, State, budget
from bothends.handling.running.runner_connections import LendableConnection
from bothends.service import Consumer
from bothends.stores.common.sessions import Session
from bothends.telemetry import logs

__all__ = ["ConnectionLender", "PooledConnection"]

_FIRST_BUDGET = Budget(1, 1, 1)
"""The budget until the first connection has told the role's limit: a refusal would come only after the last connection is
taken."""
_CLOSE_S = 2.0
_log = logs.get("worker")


@dataclass(frozen=True, slots=True, eq=False)
class PooledConnection:
    """A connection of handlers. ``server`` is as in ``SessionSteps``; ``loop`` is set if it is for coroutines."""

    opened: LendableConnection
    session: Session | None
    server: str
    loop: asyncio.AbstractEventLoop | None


class ConnectionLender:
    """Lends connections to the handlers of all consumers of one host. Any thread may call any method; only ``remove_worker``
    waits."""

    def __init__(self) -> None:
        self.first_server: str | None = None
        """The server of its first connection."""
        self._lock = threading.Lock()
        """Guards all fields below."""
        self._lending = Lending[PooledConnection](_FIRST_BUDGET)
        self._wake_callbacks: dict[Loan[PooledConnection], Callable[[], object]] = {}
        self._configured_max: int | None = None
        self._connections_per_run = 1
        self._server: str | None = None
        self._worker_count = 0
        self._borrowers: list[Consumer] = []
        self._kinds: set[Hashable] = set()
        self._pending_closes: set[concurrent.futures.Future[None]] = set()

    # Workers

    def add_worker(self, borrower: Consumer | None, setting: int | None, each: int = 1) -> None:
        """Notes a worker, with its consumer if that borrows, and its setting ``connections``. The smallest setting applies,
        and the largest ``each`` of ``budget``."""
        with self._lock:
            self._borrowers += [borrower] if borrower else []
            self._connections_per_run = max(self._connections_per_run, each)
            self._worker_count += 1
            self._configured_max = min(filter(None, (setting, self._configured_max)), default=None)

    def remove_worker(self, consumer: Consumer) -> None:
        """Closes the idle connections with the last worker, and later those that come back."""
        with self._lock:
            self._worker_count -= 1
            self._borrowers = [one for one in self._borrowers if one is not consumer]
            is_last = not self._worker_count
            if is_last:
                self._lending.close_idle()
                self._kinds.clear()
        self._close_surplus_and_wake_borrowers()
        if is_last:
            with self._lock:
                closing = list(self._pending_closes)
            if closing:
                concurrent.futures.wait(closing, _CLOSE_S)

    def is_first_of_kind(self, kind: Hashable) -> bool:
        """Returns True to the one worker that is to open a connection of this kind before any message has come."""
        with self._lock:
            is_new = kind not in self._kinds
            self._kinds.add(kind)
            return is_new

    def blocked_by(self, consumer: Consumer) -> Sequence[Consumer]:
        """Returns the consumers that get no connection while ``consumer`` has one."""
        with self._lock:
            has_only_one = self._lending.budget.most == 1 and any(one is consumer for one in self._borrowers)
            return tuple(self._borrowers) if has_only_one else ()

    # For the heartbeat thread

    def sessions(self) -> Sequence[Session]:
        with self._lock:
            return [one.session for one in self._lending.connections() if one.session is not None]

    def tick(self) -> None:
        with self._lock:
            self._lending.tick(time.monotonic())
        self._close_surplus_and_wake_borrowers()

    def longest_wait_s(self, consumer: Hashable) -> float | None:
        with self._lock:
            return self._lending.longest_wait_s(consumer, time.monotonic())

    def __len__(self) -> int:
        with self._lock:
            return len(self._lending)

    # Borrowers

    def ask(self, consumer: Hashable, kind: Hashable, need: Need) -> Loan[PooledConnection]:
        with self._lock:
            loan = self._lending.ask(consumer, kind, need, time.monotonic())
        self._close_surplus_and_wake_borrowers()
        return loan

    def is_waiting(self, loan: Loan[PooledConnection], wake: Callable[[], object]) -> bool:
        """Returns whether the loan is still waited for. ``wake`` is then called once when it is given, from any thread."""
        with self._lock:
            if loan.state is State.WAITING:
                self._wake_callbacks[loan] = wake
            return loan.state is State.WAITING

    def note_opened(self, loan: Loan[PooledConnection], pooled: PooledConnection, limit: float) -> None:
        """Notes a new connection, and the ``limit`` of its role. Connections to another server than its own are not lent
        again: there was a failover."""
        with self._lock:
            if self._server not in (None, pooled.server):
                self._lending.close_idle()
            self._server = pooled.server
            self.first_server = self.first_server or pooled.server
            self._lending.budget = budget(self._configured_max, limit, self._connections_per_run)
            self._lending.opened(loan, pooled, time.monotonic())
        self._close_surplus_and_wake_borrowers()

    def note_refused(self, loan: Loan[PooledConnection], error: Exception) -> bool:
        """Notes that the server has refused a connection. Returns whether the loan waits for another (see ``Lending``)."""
        with self._lock:
            was_limited = math.isfinite(self._lending.ceiling)
            waits = self._lending.refused(loan, time.monotonic())
            most = self._lending.ceiling
        self._close_surplus_and_wake_borrowers()
        if waits and not was_limited:
            _log.warning(
                "connection_refused",
                error=error,
                connections=int(most),
                effect="the handlers of this process share fewer connections for a while",
                do="`bothends doctor` compares what workers need with the limits",
            )
        return waits

    def give_back(self, loan: Loan[PooledConnection], *, reuse: bool = True) -> None:
        """Ends a loan. Its connection must be in no use. Closes it unless ``reuse`` is set and it is fit for another loan."""
        with self._lock:
            self._wake_callbacks.pop(loan, None)
            pooled = loan.connection
            lending = self._lending
            if pooled is None or (reuse and self._worker_count and loan.state is State.LENT and pooled.server == self._server):
                lending.give_back(loan, time.monotonic())
            else:
                lending.closing.append(pooled)
                lending.write_off(loan, time.monotonic())
        self._close_surplus_and_wake_borrowers()

    def write_off(self, loan: Loan[PooledConnection]) -> None:
        """Ends a loan whose borrower closes the connection, at once or when its abandoned handler returns."""
        with self._lock:
            wake = self._wake_callbacks.pop(loan, None)
            self._lending.write_off(loan, time.monotonic())
        self._close_surplus_and_wake_borrowers()
        if wake is not None:
            wake()

    # Outside the lock

    def _close_surplus_and_wake_borrowers(self) -> None:
        """Closes before it wakes, since a woken borrower may open a connection in the place of a closed one."""
        lending = self._lending
        with self._lock:
            closing, lending.closing = lending.closing, []
            wakes = [wake for loan in lending.granted if (wake := self._wake_callbacks.pop(loan, None)) is not None]
            lending.granted.clear()
        for pooled in closing:
            Context().run(self._close_connection, pooled)  # the caller may be within a handler's run
        for wake in wakes:
            wake()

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
                self._pending_closes = {one for one in self._pending_closes if not one.done()} | {future}


async def _close_async(opened: LendableConnection) -> None:
    try:
        await opened.connection.close()
        opened.guard.discard()
    except Exception as error:
        _log.debug("connection_not_closed", error=error)
