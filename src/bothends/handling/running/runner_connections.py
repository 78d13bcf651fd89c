"""Gives a runner its connection: one that it keeps, or one that it borrows for as long as it needs it.

A borrowed connection is *held* by the runner's commands, and by each statement and ``ctx.reading()`` of a handler with
``effects=True``, which may make several calls at once. It goes back when nothing holds it, but only if it is as it was lent.
"""

from __future__ import annotations

import contextlib
from abc import ABC, abstractmethod
from collections.abc import Awaitable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar, Generic, Protocol, TypeVar

from bothends.errors import StoreUnavailable
from bothends.handling.running.missing_awaits import watch
from bothends.handling.running.orm import Orm
from bothends.handling.running.permit import Permit
from bothends.handling.running.sqlalchemy_orm import orm_of
from bothends.handling.transactions.consumer_config import ConsumerConfig
from bothends.handling.transactions.pending_writes import add_emitted
from bothends.stores.connection import AsyncConnection, Connection, TransactionIs
from bothends.stores.guard import NOBODY, Guard, Phase, guard_of
from bothends.stores.steps import Calls, Executor, Steps

__all__ = ["Borrower", "Link", "LinkOwner", "Opened"]

K = TypeVar("K", bound=Connection | AsyncConnection, covariant=True)


@dataclass(frozen=True, slots=True)
class Link(Generic[K]):
    """An open connection, with what belongs to it."""

    connection: K
    guard: Guard
    orm: Orm


@dataclass(frozen=True, slots=True)
class Opened:
    """A connection as it goes from one runner to the next. ``attachment`` is as in ``Orm``."""

    connection: Any
    guard: Guard
    attachment: object


class Borrower(Protocol):
    """A runner's way to the connections of its process. It has at most one loan. What may wait returns an awaitable if the
    runner is asynchronous."""

    def lock(self) -> Awaitable[object] | object:
        """Keeps the handler's other threads and tasks from this borrower until ``unlock``."""

    def unlock(self) -> None: ...

    def ask(self) -> bool:
        """Asks for a loan. Returns whether it has come at once, and with an open connection."""

    def waiting(self) -> AbstractContextManager[object]:
        """Surrounds the time until the runner has its connection."""

    def wait(self) -> Awaitable[None] | None:
        """Waits for the loan. Raises Released or StoreUnavailable if the work must not wait any longer."""

    def take(self) -> Opened | None:
        """Returns the loan's connection, or None if the runner must open one. Raises StoreUnavailable."""

    def opened(self, opened: Opened) -> Steps[None]:
        """Runs on the connection that the runner has opened."""

    def refused(self, error: StoreUnavailable) -> bool:
        """Notes that no connection could be opened. Returns True if the loan waits for one that is open."""

    def again_in_s(self, failures: int) -> float | None:
        """Returns the pause before another ``ask``, after ``refused`` has returned False so often. None if it is an outage."""

    def give_back(self) -> None:
        """Ends the loan, if there is one."""

    def closing(self) -> AbstractContextManager[object]:
        """Surrounds the closing of the loan's connection, and ends that loan. Another holder may get a new one meanwhile."""


class LinkOwner(ABC, Generic[K]):
    """Owns one connection at a time, and replaces a lost one. Without a ``borrower`` it keeps that connection."""

    is_async: ClassVar[bool]

    def __init__(self, config: ConsumerConfig, permit: Permit | None, borrower: Borrower | None) -> None:
        self.config = config
        self.permit = permit or Permit()
        self.link: Link[K] | None = None
        self.waited_s = 0.0
        """For how long it has waited for connections, by the clock of ``Pace``."""
        self._borrower = borrower
        self._orm: Orm | None = None
        """Goes from one borrowed connection to the next, so that a run can. It ends with a connection that is closed."""
        self._holders: list[None] = []
        """Counts what holds the borrowed connection. A list, since several threads may change it."""
        self._rests = borrower is not None
        """Whether the commands hold no connection, so that the next one which needs it must borrow it."""
        self._has_ended = False
        """Whether the last command is done, so that only what a handler has left running may hold a connection."""
        self._outside = False
        """Whether a handler with ``effects=True`` runs, and has not begun its transaction."""

    # Calls that wait, each runner in its own way. On an asynchronous runner these return coroutines.

    @abstractmethod
    def wait_for(self, calls: Calls[Any]) -> Any:
        """Makes the calls that a generator yields."""

    @abstractmethod
    def ask(self, steps: Steps[Any], executor: Executor | Any) -> Any:
        """Runs statements."""

    @abstractmethod
    def pause(self, seconds: float) -> Any: ...

    def _bind(self, guard: Guard) -> None:
        """Tells the guard of a connection which this runner has just got about the run that goes on."""

    def _untimed(self) -> AbstractContextManager[object]:
        """Surrounds time that does not count for a running handler's ``timeout_s``."""
        return nullcontext()

    # Keeping or borrowing

    @property
    def connection(self) -> K | None:
        return None if self.link is None else self.link.connection

    def connect(self) -> Any:
        """Gets a connection if there is none that works. Raises StoreUnavailable, and Released if it had to wait."""
        return self.wait_for(self._connect())

    def close(self) -> Any:
        return self.wait_for(self._close())

    def _connect(self) -> Calls[None]:
        self._has_ended = False
        if self.link is not None and not self.link.connection.usable():
            yield from self._close()
        if self._borrower is not None:
            yield from self._resume()
        elif self.link is None:
            yield from self._close()
            yield from self._set_up((yield from self._open()))

    def _resume(self) -> Calls[Link[K]]:
        """Returns the connection for a command, and lets the commands hold it."""
        if self._rests:
            yield from self.hold()
            self._rests = False
        if self.link is None:
            raise StoreUnavailable("the connection is closed")
        return self.link

    def hold(self) -> Calls[Link[K]]:
        """Returns the connection, which stays with this runner until ``let_go``. Raises as ``connect`` does."""
        if (borrower := self._borrower) is not None:
            self._holders.append(None)  # first, so that another holder cannot give it back meanwhile
            try:
                yield borrower.lock
                try:
                    if self.link is None:
                        yield from self._borrow(borrower)
                finally:
                    borrower.unlock()
            except BaseException:
                self._holders.pop()
                raise
        if self.link is None:
            raise StoreUnavailable("the connection is closed")
        return self.link

    def let_go(self) -> Calls[None]:
        """Ends one ``hold``. A connection that is not as it was lent stays until the last command, since it tells what has
        become of the run."""
        if (borrower := self._borrower) is None:
            return
        self._holders.pop()
        if self._holders or self.link is None:
            return
        yield borrower.lock
        try:
            self._give_back(borrower)
            if self._has_ended:
                yield from self._close_unheld()
        finally:
            borrower.unlock()

    def _rest(self) -> Calls[None]:
        """Lets go of the connection that the commands hold."""
        if self._borrower is not None and not self._rests:
            self._rests = True
            yield from self.let_go()

    def _end_loan(self) -> Calls[None]:
        """Gives the connection back after the last command, or closes it."""
        self._has_ended = True
        yield from self._rest()
        yield from self._close_unheld()

    def _close_unheld(self) -> Calls[None]:
        if self._borrower is not None and self.link is not None and not self._holders:
            yield from self._close()

    def _borrow(self, borrower: Borrower) -> Calls[None]:
        try:
            if borrower.ask():
                self._take(borrower.take())
                return
            began_s = self.config.pace.clock()
            try:
                with borrower.waiting(), self._untimed():
                    yield from self._wait_for_loan(borrower)
            finally:
                self.waited_s += self.config.pace.clock() - began_s
        except BaseException:
            if self.link is None:
                borrower.give_back()
            else:
                yield from self._close()
            raise

    def _wait_for_loan(self, borrower: Borrower) -> Calls[None]:
        failures = 0
        while True:
            yield borrower.wait
            if (opened := borrower.take()) is not None:
                self._take(opened)
                return
            try:
                connection = yield from self._open()
            except StoreUnavailable as error:
                if borrower.refused(error):
                    continue
                if (pause_s := borrower.again_in_s(failures := failures + 1)) is None:
                    raise
                yield partial(self.pause, pause_s)
                borrower.ask()
            else:
                link = yield from self._set_up(connection)
                with link.guard.own():
                    steps = borrower.opened(Opened(connection, link.guard, link.orm.attachment()))
                    yield partial(self.ask, steps, connection)
                return

    def _take(self, opened: Opened | None) -> None:
        assert opened is not None
        guard = opened.guard
        orm = self._own_orm()
        guard.user = self
        guard.thread = None
        guard.lend(partial(add_emitted, self.config))
        self.link = Link(opened.connection, guard, orm)
        orm.borrow(opened.connection.driver, opened.attachment)
        self._begin_using(guard)

    def _begin_using(self, guard: Guard) -> None:
        self._bind(guard)
        if self._outside:
            guard.move(Phase.OUTSIDE)

    def _give_back(self, borrower: Borrower) -> None:
        if self._holders or (link := self.link) is None or not _is_as_lent(link):
            return
        guard = link.guard
        guard.put_back()
        guard.user = NOBODY
        guard.raised = None
        self.link = None
        link.orm.give_back()
        borrower.give_back()

    # Opening and closing

    def _own_orm(self) -> Orm:
        if self._orm is None:
            self._orm = orm_of(self.config.consumer, self.config.store.dialect, is_async=self.is_async)
        return self._orm

    def _open(self) -> Calls[K]:
        store = self.config.store
        connection: K = yield partial(
            store.connect_async if self.is_async else store.connect,
            name="bothends handlers" if self._borrower is not None else f"bothends {self.config.consumer.name}",
            factory=self._own_orm().connection_class(store.guard_class(is_async=self.is_async)),
        )
        return connection

    def _set_up(self, connection: Any) -> Calls[Link[K]]:
        guard = guard_of(connection.driver)
        orm = self._own_orm()
        guard.user = None if self._borrower is None else self
        try:
            yield partial(self.ask, self.permit.connected(guard, connection.driver), connection)
            yield partial(orm.attach, connection.driver)
        except BaseException:
            self.permit.disconnected()
            yield connection.close
            raise
        guard.keep(connection.driver, partial(add_emitted, self.config), partial(self.ask, executor=connection))
        if self.is_async:
            watch(connection.driver, "ctx.connection")
        link = self.link = Link(connection, guard, orm)
        self._begin_using(guard)
        return link

    def _close(self) -> Calls[None]:
        closing = nullcontext() if self._borrower is None else self._borrower.closing()  # while no other loan can begin
        link, orm, self.link, self._orm = self.link, self._orm, None, None
        if self._borrower is not None and not self._rests:
            self._rests = True
            self._holders.pop()
        if link is not None:
            self.permit.disconnected()
            link.guard.phase = Phase.FREE  # not ``move``, which needs an open connection
            with closing:
                with contextlib.suppress(Exception):  # the connection is gone in any case
                    yield link.connection.close
                link.guard.discard()
        if orm is not None:
            orm.detach()

    def _reconnect(self, old: Link[K]) -> Calls[None]:
        """Replaces the connection after a handler has left something that cannot be reset: settings of SQLite, or objects
        in a session of PostgreSQL. One that is kept must be closed last, since a database in memory vanishes with its
        last connection."""
        if self._borrower is not None:
            yield from self._close()
            return
        self.link = self._orm = None
        self.permit.disconnected()
        try:
            with contextlib.suppress(StoreUnavailable):  # the next command will raise it again
                yield from self._connect()
        finally:
            yield old.connection.close


def _is_as_lent(link: Link[Connection | AsyncConnection]) -> bool:
    guard = link.guard
    return (
        link.connection.usable()
        and guard.state() is TransactionIs.ENDED
        and not (guard.guarded or guard.altered or guard.occupied or guard.emitted or guard.contended)
    )
