"""Borrows connections from the host's ``ConnectionLender`` for the runner of one slot, and tells ``InFlight`` which one it
has."""

from __future__ import annotations

import asyncio
import contextlib
import math
import threading
import time
from collections.abc import Awaitable, Callable, Hashable
from contextlib import AbstractContextManager
from functools import partial

from bothends.core.backoff import Backoff
from bothends.core.connection_loans import Loan, Need, State
from bothends.errors import StoreUnavailable
from bothends.handling.running.runner_connections import LendableConnection
from bothends.handling.running.sqlalchemy_orm import orm_kind
from bothends.service import Consumer
from bothends.stores.connection import is_pooled
from bothends.stores.connection_limit import ConnectionLimit
from bothends.stores.steps import Steps
from bothends.worker.connection_lender import PooledConnection
from bothends.worker.shared_state import SharedState
from bothends.worker.slot_permit import SlotPermit

__all__ = ["ConnectionBorrower", "borrows_connections", "connection_kind_of"]

_FRESH_S = 0.05
"""Seconds of idleness after which a connection is checked before it is used."""
_STORE_BACKOFF, _STORE_TRIES = Backoff(0.05, 0.5), 25
"""For about ten seconds the outcome of a call waits for a database that takes no connection."""


def borrows_connections(shared: SharedState) -> bool:
    """Returns whether the consumer's handlers borrow their connections. One of ``sqlite3`` stays with its thread."""
    return shared.config.store.dialect.has_server or shared.config.consumer.is_async


def connection_kind_of(consumer: Consumer) -> Hashable:
    """Returns the kind of connection that the consumer needs. Handlers of one kind can share a connection."""
    return consumer.is_async, orm_kind(consumer)


class ConnectionBorrower:
    """Implements ``runner_connections.Borrower``. Only the runner uses it, except for ``write_off``."""

    def __init__(self, shared: SharedState, permit: SlotPermit) -> None:
        consumer = shared.config.consumer
        self._shared = shared
        self._lender = shared.host.lender
        self._permit = permit
        self._kind = connection_kind_of(consumer)
        self._loop = shared.loop if consumer.is_async else None
        self._lock = asyncio.Lock() if consumer.is_async else threading.Lock()
        self._may_need_own_connection = (consumer.concurrency or 1) > 1
        self._has_effects = any(handler.effects for handler in consumer.handlers.values())
        self._loan: Loan[PooledConnection] | None = None

    def lock(self) -> object:
        return self._lock.acquire()

    def unlock(self) -> None:
        self._lock.release()

    def ask(self) -> bool:
        loan = self._loan = self._lender.ask(self._shared.group, self._kind, self._classify_need())
        return self._replace_broken_connection(loan) is loan and loan.connection is not None

    def _classify_need(self) -> Need:
        work = self._permit.work
        deliveries = () if work.transaction is None else work.transaction.deliveries
        if self._may_need_own_connection and (
            not self._has_effects or any(one.handler and not one.effects for one in deliveries)
        ):
            return Need.OWN
        return Need.FINISH if work.begun else Need.BEGIN

    def _replace_broken_connection(self, loan: Loan[PooledConnection]) -> Loan[PooledConnection]:
        """Returns the loan, or a new one if its connection was ended while it was idle."""
        while (pooled := loan.connection) is not None and loan.idle_s >= _FRESH_S and pooled.opened.guard.is_cut():
            self._lender.give_back(loan, reuse=False)
            loan = self._loan = self._lender.ask(loan.consumer, loan.kind, loan.need)
        return loan

    def waiting(self) -> AbstractContextManager[object]:
        return self._permit.waiting()

    def wait(self) -> Awaitable[None] | None:
        if self._loop is not None:
            return self._wait_async(self._loop)
        began_s = time.monotonic()
        while self._must_wait((given := threading.Event()).set):
            given.wait(self._permit.allowed_wait_s(time.monotonic() - began_s))
            self._permit.allowed_wait_s(0.0)  # a stop may have come with the connection
        return None

    async def _wait_async(self, loop: asyncio.AbstractEventLoop) -> None:
        began_s = time.monotonic()
        while self._must_wait(partial(_wake_coroutine, loop, given := loop.create_future())):
            await asyncio.wait([given], timeout=self._permit.allowed_wait_s(time.monotonic() - began_s))
            self._permit.allowed_wait_s(0.0)

    def _must_wait(self, wake: Callable[[], object]) -> bool:
        while True:
            loan = self._loan
            assert loan is not None
            if self._lender.is_waiting(loan, wake):
                return True
            if self._replace_broken_connection(loan) is loan:
                return False

    def take(self) -> LendableConnection | None:
        loan = self._loan
        assert loan is not None
        if loan.state is State.OVER:
            raise StoreUnavailable("the connection was given up")
        if (pooled := loan.connection) is None:
            return None
        self._permit.note_borrowed_connection(pooled.opened.guard, pooled.session, pooled.server)
        return pooled.opened

    def opened(self, opened: LendableConnection) -> Steps[None]:
        assert self._loan is not None
        # The clients of a pooler are no connections of the server.
        limit = ConnectionLimit() if is_pooled(opened.connection) else (yield from self._shared.config.store.connection_limit())
        self._lender.note_opened(
            self._loan, PooledConnection(opened, self._permit.session, self._permit.server, self._loop), limit.least
        )

    def refused(self, error: StoreUnavailable) -> bool:
        assert self._loan is not None
        return self._lender.note_refused(self._loan, error)

    def again_in_s(self, failures: int) -> float | None:
        """Only the outcome of a call is worth waiting for, since it is unknown unless it is stored. All else can run again."""
        if not self._permit.work.effects or failures > _STORE_TRIES:
            return None
        self._permit.allowed_wait_s(math.inf)
        return _STORE_BACKOFF.after(failures, self._shared.config.random())

    def give_back(self) -> None:
        loan, self._loan = self._loan, None
        if loan is not None:
            self._lender.give_back(loan, reuse=self._permit.note_returned_connection())

    def closing(self) -> AbstractContextManager[object]:
        ending = contextlib.ExitStack()
        if (loan := self._loan) is not None:
            ending.callback(self._lender.write_off, loan)
        return ending

    def write_off(self) -> None:
        """The poll thread calls this when it abandons the runner's thread."""
        if (loan := self._loan) is not None:
            self._lender.write_off(loan)


def _wake_coroutine(loop: asyncio.AbstractEventLoop, given: asyncio.Future[None]) -> None:
    with contextlib.suppress(RuntimeError):  # the loop is closed: the process is ending
        loop.call_soon_threadsafe(given.set_result, None)
