"""Borrows connections from the host's ``ConnectionLender`` for the runner of one slot, and tells ``InFlightTracker`` which
connection the slot has."""

from __future__ import annotations

import asyncio
import contextlib
import math
import threading
import time
from collections.abc import Awaitable, Callable, Hashable, Iterator
from contextlib import AbstractContextManager
from functools import partial

from bothends.base.system import deadline
from bothends.core.backoff import Backoff
from bothends.core.connection_loans import ConnectionLoan, ConnectionLoanPurpose, ConnectionLoanState
from bothends.engine.handling.running.runner_connections import LendableConnection
from bothends.engine.handling.running.sqlalchemy_orm import orm_kind
from bothends.engine.worker.connection_lender import PooledConnection
from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.engine.worker.slot_permit import WorkerFencingCheck
from bothends.errors import StoreUnavailable
from bothends.service import Consumer
from bothends.stores.connection import DatabaseConnectionLimits, is_pooled
from bothends.stores.steps import Steps

_FRESH_S = 0.05
"""Seconds of idleness after which a connection is checked before it is used."""
_STORE_BACKOFF, _STORE_TRIES = Backoff(0.05, 0.5), 25
"""Storing the outcome of a ``ctx.once`` call is retried for about ten seconds while the database refuses connections."""


def first_need_of(consumer: Consumer) -> ConnectionLoanPurpose | None:
    """Returns the purpose of the first connection that a work item of this consumer borrows, or None if that depends on the
    work item's messages."""
    effects = {handler.effects for handler in consumer.handlers.values()}
    if (consumer.concurrency or 1) == 1 or effects == {True}:
        return ConnectionLoanPurpose.BEGIN
    return None if True in effects else ConnectionLoanPurpose.OWN


def connection_kind_of(consumer: Consumer) -> Hashable:
    """Returns the kind of connection that the consumer needs. Handlers of one kind can share a connection."""
    return consumer.is_async, orm_kind(consumer)


class ConnectionBorrower:
    """Borrows pooled connections for the runner of one slot; implements ``ConnectionBorrowerProtocol``. Only the runner uses
    it, except for ``write_off`` and ``spare_loan``."""

    def __init__(self, shared: WorkerSharedState, permit: WorkerFencingCheck) -> None:
        consumer = shared.config.consumer
        self.spare_loan: ConnectionLoan[PooledConnection] | None = None
        """A loan that the slot has but its runner is not using: at the start of a work item, and at its end. Guarded by the
        host's lock."""
        self._shared = shared
        self._host_lock = shared.host.lock
        self._lender = shared.host.lender
        self._permit = permit
        self._kind = connection_kind_of(consumer)
        self._loop = shared.loop if consumer.is_async else None
        lock = asyncio.Lock() if consumer.is_async else threading.Lock()
        self.lock, self.unlock = lock.acquire, lock.release
        self._first_need = first_need_of(consumer)
        self._loan: ConnectionLoan[PooledConnection] | None = None

    def ask(self) -> bool:
        with self._host_lock:
            loan = self._loan = self.spare_loan or self._lender.request(self._shared.group, self._kind, self._classify_need())
            self.spare_loan = None
        return self._replace_broken_connection(loan) is loan and loan.connection is not None

    def _classify_need(self) -> ConnectionLoanPurpose:
        work = self._permit.work
        deliveries = () if work.transaction is None or self._first_need is not None else work.transaction.deliveries
        if self._first_need is ConnectionLoanPurpose.OWN or any(
            delivery.handler and not delivery.effects for delivery in deliveries
        ):
            return ConnectionLoanPurpose.OWN
        return ConnectionLoanPurpose.FINISH if work.begun else ConnectionLoanPurpose.BEGIN

    def _replace_broken_connection(self, loan: ConnectionLoan[PooledConnection]) -> ConnectionLoan[PooledConnection]:
        """Returns the loan, or a new one if its connection was ended while it was idle."""
        while (pooled := loan.connection) is not None and loan.idle_s >= _FRESH_S and pooled.opened.guard.is_cut():
            with self._host_lock:
                self._lender.end(loan, reuse=False)
                loan = self._loan = self._lender.request(loan.consumer, loan.kind, loan.need)
        return loan

    @contextlib.contextmanager
    def waiting(self) -> Iterator[None]:
        work = self._permit.work
        with self._host_lock:
            work.waits_since_s = since_s = time.monotonic()
        try:
            yield
        finally:
            with self._shared.in_flight_lock as in_flight:
                in_flight.end_connection_wait(work, time.monotonic())
            if self._permit.is_in_user_code:
                deadline.postpone(work, time.monotonic() - since_s)

    def wait(self) -> Awaitable[None] | None:
        if self._loop is not None:
            return self._wait_async(self._loop)
        began_s = time.monotonic()
        while self._must_wait((granted := threading.Event()).set):
            granted.wait(self._permit.allowed_wait_s(time.monotonic() - began_s))
            self._permit.allowed_wait_s(0.0)  # raises if a stop arrived together with the connection
        return None

    async def _wait_async(self, loop: asyncio.AbstractEventLoop) -> None:
        began_s = time.monotonic()
        while self._must_wait(partial(call_on_loop, loop, _resolve, granted := loop.create_future())):
            timeout_handle = loop.call_later(self._permit.allowed_wait_s(time.monotonic() - began_s), _resolve, granted)
            try:
                await granted
            finally:
                timeout_handle.cancel()
            self._permit.allowed_wait_s(0.0)

    def _must_wait(self, wake: Callable[[], object]) -> bool:
        lock = self._host_lock
        while True:
            loan = self._loan
            assert loan is not None
            with lock:
                if self._lender.is_waiting(loan, lambda: lock.afterwards.append(wake)):
                    return True
            if self._replace_broken_connection(loan) is loan:
                return False

    def take(self) -> LendableConnection | None:
        loan = self._loan
        assert loan is not None
        if loan.state is ConnectionLoanState.OVER:
            raise StoreUnavailable("the connection was given up")
        if (pooled := loan.connection) is None:
            return None
        self._permit.note_borrowed_connection(pooled.opened.guard, pooled.session, pooled.server)
        return pooled.opened

    def opened(self, opened: LendableConnection) -> Steps[None]:
        assert self._loan is not None
        # The clients of a pooler are no connections of the server.
        limit = DatabaseConnectionLimits()
        if not is_pooled(opened.connection):
            limit = yield from self._shared.config.store.connection_limit()
        pooled = PooledConnection(opened, self._permit.session, self._permit.server, self._loop)
        self._lender.note_opened(self._loan, pooled, limit.least)

    def refused(self, error: StoreUnavailable) -> bool:
        assert self._loan is not None
        return self._lender.note_refused(self._loan, error)

    def again_in_s(self, failures: int) -> float | None:
        """Returns the seconds to wait before trying to connect again, or None to give up. Only the outcome of a ``ctx.once``
        call is worth waiting for, because it is unknown unless it is stored. Everything else can simply run again."""
        if not self._permit.work.effects or failures > _STORE_TRIES:
            return None
        self._permit.allowed_wait_s(math.inf)
        return _STORE_BACKOFF.after(failures, self._shared.config.random())

    def give_back(self, *, is_last: bool = False) -> None:
        """Returns the borrowed connection. With ``is_last`` the loan is kept as the spare one until the work item is settled,
        so that the same thread can start the next work item with it."""
        loan, self._loan = self._loan, None
        if loan is not None:
            with self._host_lock:
                self._permit.work.session = None
                reuse = not self._permit.work.taken  # after a timeout, the connection's session is being ended
                if is_last and reuse and self.spare_loan is None:
                    self.spare_loan = loan
                else:
                    self._lender.end(loan, reuse=reuse)

    def end_spare_loan(self) -> None:
        """Returns the spare loan to the lender, if there is one. Must be called under the host's lock."""
        if self.spare_loan is not None:
            self._lender.end(self.spare_loan)
            self.spare_loan = None

    def closing(self) -> AbstractContextManager[object]:
        ending = contextlib.ExitStack()
        if (loan := self._loan) is not None:
            ending.callback(self._lender.write_off, loan)
        return ending

    def write_off(self) -> None:
        """Removes the borrowed connection from the pool for good. Called when the runner's thread is abandoned."""
        if (loan := self._loan) is not None:
            self._lender.write_off(loan)


def call_on_loop(loop: asyncio.AbstractEventLoop, function: Callable[..., object], *arguments: object) -> None:
    with contextlib.suppress(RuntimeError):  # the loop is closed: the process is ending
        loop.call_soon_threadsafe(function, *arguments)


def _resolve(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
