"""Borrows connections from the host's ``Lender`` for the runner of one place, and tells ``InFlight`` which one it has."""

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
from bothends.worker.connection_lender import Pooled
from bothends.worker.shared_state import SharedState
from bothends.worker.slot_permit import ThreadPermit

__all__ = ["PlaceBorrower", "borrows", "kind_of"]

_FRESH_S = 0.05
"""Seconds of idleness after which a connection is checked before it is used."""
_STORE_AGAIN, _STORE_TRIES = Backoff(0.05, 0.5), 25
"""For about ten seconds the outcome of a call waits for a database that takes no connection."""


def borrows(shared: SharedState) -> bool:
    """Returns whether the consumer's handlers borrow their connections. One of ``sqlite3`` stays with its thread."""
    return shared.config.store.dialect.has_server or shared.config.consumer.is_async


def kind_of(consumer: Consumer) -> Hashable:
    """Returns the same for consumers whose handlers can take turns on one connection."""
    return consumer.is_async, orm_kind(consumer)


class PlaceBorrower:
    """Implements ``links.Borrower``. Only the runner uses it, except for ``write_off``."""

    def __init__(self, shared: SharedState, permit: ThreadPermit) -> None:
        consumer = shared.config.consumer
        self._shared = shared
        self._lender = shared.host.lender
        self._permit = permit
        self._kind = kind_of(consumer)
        self._loop = shared.loop if consumer.is_async else None
        self._lock = asyncio.Lock() if consumer.is_async else threading.Lock()
        self._has_own = (consumer.concurrency or 1) > 1
        self._has_effects = any(handler.effects for handler in consumer.handlers.values())
        self._loan: Loan[Pooled] | None = None

    def lock(self) -> object:
        return self._lock.acquire()

    def unlock(self) -> None:
        self._lock.release()

    def ask(self) -> bool:
        loan = self._loan = self._lender.ask(self._shared.group, self._kind, self._need())
        return self._drop_cut(loan) is loan and loan.connection is not None

    def _need(self) -> Need:
        work = self._permit.work
        deliveries = () if work.transaction is None else work.transaction.deliveries
        if self._has_own and (not self._has_effects or any(one.handler and not one.effects for one in deliveries)):
            return Need.OWN
        return Need.FINISH if work.begun else Need.BEGIN

    def _drop_cut(self, loan: Loan[Pooled]) -> Loan[Pooled]:
        """Returns the loan, or a new one if its connection was ended while it was idle."""
        while (pooled := loan.connection) is not None and loan.idle_s >= _FRESH_S and pooled.opened.guard.is_cut():
            self._lender.give_back(loan, keep=False)
            loan = self._loan = self._lender.ask(loan.consumer, loan.kind, loan.need)
        return loan

    def waiting(self) -> AbstractContextManager[object]:
        return self._permit.waiting()

    def wait(self) -> Awaitable[None] | None:
        if self._loop is not None:
            return self._wait_async(self._loop)
        began_s = time.monotonic()
        while self._must_wait((given := threading.Event()).set):
            given.wait(self._permit.patience_s(time.monotonic() - began_s))
            self._permit.patience_s(0.0)  # a stop may have come with the connection
        return None

    async def _wait_async(self, loop: asyncio.AbstractEventLoop) -> None:
        began_s = time.monotonic()
        while self._must_wait(partial(_wake, loop, given := loop.create_future())):
            await asyncio.wait([given], timeout=self._permit.patience_s(time.monotonic() - began_s))
            self._permit.patience_s(0.0)

    def _must_wait(self, wake: Callable[[], object]) -> bool:
        while True:
            loan = self._loan
            assert loan is not None
            if self._lender.waits(loan, wake):
                return True
            if self._drop_cut(loan) is loan:
                return False

    def take(self) -> LendableConnection | None:
        loan = self._loan
        assert loan is not None
        if loan.state is State.OVER:
            raise StoreUnavailable("the connection was given up")
        if (pooled := loan.connection) is None:
            return None
        self._permit.borrowed(pooled.opened.guard, pooled.session, pooled.server)
        return pooled.opened

    def opened(self, opened: LendableConnection) -> Steps[None]:
        assert self._loan is not None
        # The clients of a pooler are no connections of the server.
        limit = ConnectionLimit() if is_pooled(opened.connection) else (yield from self._shared.config.store.connection_limit())
        self._lender.opened(self._loan, Pooled(opened, self._permit.session, self._permit.server, self._loop), limit.least)

    def refused(self, error: StoreUnavailable) -> bool:
        assert self._loan is not None
        return self._lender.refused(self._loan, error)

    def again_in_s(self, failures: int) -> float | None:
        """Only the outcome of a call is worth waiting for, since it is unknown unless it is stored. All else can run again."""
        if not self._permit.work.effects or failures > _STORE_TRIES:
            return None
        self._permit.patience_s(math.inf)
        return _STORE_AGAIN.after(failures, self._shared.config.random())

    def give_back(self) -> None:
        loan, self._loan = self._loan, None
        if loan is not None:
            self._lender.give_back(loan, keep=self._permit.returned())

    def closing(self) -> AbstractContextManager[object]:
        ending = contextlib.ExitStack()
        if (loan := self._loan) is not None:
            ending.callback(self._lender.write_off, loan)
        return ending

    def write_off(self) -> None:
        """The poll thread calls this when it abandons the runner's thread."""
        if (loan := self._loan) is not None:
            self._lender.write_off(loan)


def _wake(loop: asyncio.AbstractEventLoop, given: asyncio.Future[None]) -> None:
    with contextlib.suppress(RuntimeError):  # the loop is closed: the process is ending
        loop.call_soon_threadsafe(given.set_result, None)
