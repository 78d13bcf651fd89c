"""Gives a runner its connection: one that it owns, or one that it borrows for as long as it needs it.

A borrowed connection is *acquired* by its users: the runner's commands, and each statement and ``ctx.reading()`` block of a
handler with ``effects=True``, which may make several calls at once. The connection is returned when all users have released it,
but only if it is in the state in which it was lent.

A runner asks its worker what it may do through ``RunAndCommitFencingCheck``. Nothing else influences a runner from outside.
"""

from __future__ import annotations

import contextlib
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar, Protocol

from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.engine.handling.running.missing_awaits import watch
from bothends.engine.handling.running.orm import OrmAdapter
from bothends.engine.handling.running.sqlalchemy_orm import orm_of
from bothends.engine.handling.transactions.commands import (
    EndSuspectIsolationCommand,
    ExclusiveRunAnswer,
    RunHandlerAloneCommand,
)
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.engine.handling.transactions.pending_writes import add_emitted
from bothends.errors import StoreUnavailable
from bothends.service import Consumer
from bothends.stores.connection import AsyncConnection, Connection, DriverTransactionState
from bothends.stores.guard import NOBODY, ConnectionGuardPhase, Guard, guard_of
from bothends.stores.rows import ExternalCallPrimaryKey
from bothends.stores.steps import Calls, SqlExecutor, Steps


class RunAndCommitFencingCheck:
    """Tells a runner whether it may begin a handler and commit. This base class allows everything, as the test kit and the
    explorer need. The worker's implementation is in ``engine/worker/slot_permit.py``.

    No method may block, because an asynchronous runner calls them on its event loop.
    """

    watches_abandoned_runs = False
    """Whether the caller of an asynchronous runner handles RunAbandoned."""

    def has_timed_out(self) -> bool:
        """Returns whether the work item has been taken from this runner's thread."""
        return False

    def connected(self, guard: Guard, driver: object) -> Steps[None]:
        """Yields the statements to execute on each new connection, before any transaction."""
        yield from ()

    def disconnected(self) -> None:
        """Notes that the runner closes its connection."""

    def blocked_consumers(self) -> Sequence[Consumer]:
        """Returns the consumers of this process that cannot get a connection while this runner has one."""
        return ()

    def may_begin(self) -> bool:
        """Returns False if no more handlers may be called, for example because a partition of the work item was revoked."""
        return self.may_commit()

    def begin(self) -> bool:
        """Records that a handler is about to be called, after which it may finish even if its partition is revoked. Returns
        False if it must not be called."""
        return True

    def enter(self, culprits: Sequence[Delivery]) -> bool:
        """Records that user code is about to run for these messages. Returns False if it must not, because the stop timeout has
        expired or too many handlers are stuck."""
        return True

    def leave(self) -> bool:
        """Records that the user code has returned. Returns False if it was too late, and the work item has gone to another
        thread."""
        return True

    def note_pause(self) -> None:
        """Records that the runner pauses on purpose, for example to wait for a limit."""

    def left_s(self) -> float:
        """Returns the extra seconds that user code is granted after its deadline, because another handler has blocked it."""
        return 0.0

    def extend_timeout(self, seconds: float) -> None:
        """Postpones the deadline of the synchronous user code that is running. Any thread may call this."""

    def may_commit(self) -> bool:
        """Returns False if the work item must be given back instead of being committed, for example after the stop timeout."""
        return True

    def void(self) -> str | None:
        """Returns why the work item is out of date, for example after a failover, or None. No ``ctx.once`` call may begin
        then."""
        return None

    def calling(self, effect: ExternalCallPrimaryKey) -> AbstractContextManager[object]:
        """Returns a context manager for the duration of a ``ctx.once`` call, which keeps the call's lease renewed. It must pass
        the call's error on unchanged: ``contextmanager`` assigns to the error, which a frozen dataclass refuses."""
        return nullcontext()

    def exclude(self, wanted: RunHandlerAloneCommand) -> ExclusiveRunAnswer:
        return ExclusiveRunAnswer.EXCLUSIVE

    def lapse_later(self, lapse: EndSuspectIsolationCommand) -> None:
        """Schedules the end of the run's exclusivity in a few seconds, after which other runs may start beside it."""

    def share(self) -> None:
        """Ends the exclusive run, if there is one."""


@dataclass(frozen=True, slots=True)
class ConnectionWithOrmAdapter[K: Connection | AsyncConnection]:
    """An open connection with its guard, and the ORM that is attached to it."""

    connection: K
    guard: Guard
    orm: OrmAdapter


AttachedConnection = ConnectionWithOrmAdapter[Connection | AsyncConnection]


@dataclass(frozen=True, slots=True)
class LendableConnection:
    """A connection in the form in which it passes from one runner to the next. ``attachment`` is the result of
    ``OrmAdapter.attachment``."""

    connection: Any
    guard: Guard
    attachment: object


class ConnectionBorrowerProtocol(Protocol):
    """The interface through which a runner borrows connections from its process's pool, at most one at a time. Methods that may
    wait return an awaitable if the runner is asynchronous."""

    def lock(self) -> Awaitable[object] | object:
        """Keeps the handler's other threads and asyncio tasks from using this borrower until ``unlock``."""

    def unlock(self) -> None: ...

    def ask(self) -> bool:
        """Requests a loan. Returns whether it was granted at once, with an open connection."""

    def waiting(self) -> AbstractContextManager[object]:
        """Returns a context manager for the time in which the runner waits for its connection."""

    def wait(self) -> Awaitable[None] | None:
        """Waits for the loan. Raises Released or StoreUnavailable if the work must not wait any longer."""

    def take(self) -> LendableConnection | None:
        """Returns the loan's connection, or None if the runner must open one. Raises StoreUnavailable."""

    def opened(self, opened: LendableConnection) -> Steps[None]:
        """Adds a connection that the runner has opened to the pool. Any statements that this yields run on that connection."""

    def refused(self, error: StoreUnavailable) -> bool:
        """Records that no connection could be opened. Returns True if the loan now waits for an existing connection instead."""

    def again_in_s(self, failures: int) -> float | None:
        """Returns the seconds to wait before another ``ask``, after ``refused`` has returned False ``failures`` times. Returns
        None if the failure should be treated as an outage."""

    def give_back(self, *, is_last: bool = False) -> None:
        """Ends the loan, if there is one. ``is_last`` says that the runner's commands have ended."""

    def closing(self) -> AbstractContextManager[object]:
        """Returns a context manager within which the loan's connection is closed, and which then ends that loan. Another user
        may get a new loan meanwhile."""


class HandlerConnectionManager[K: Connection | AsyncConnection](ABC):
    """Manages a runner's connection: opens or borrows one at a time, and replaces it when it is lost. Without a ``borrower``
    the runner keeps its connection."""

    is_async: ClassVar[bool]

    def __init__(
        self, config: ConsumerRuntime, permit: RunAndCommitFencingCheck | None, borrower: ConnectionBorrowerProtocol | None
    ) -> None:
        self.config = config
        self.permit = permit or RunAndCommitFencingCheck()
        self.attached: ConnectionWithOrmAdapter[K] | None = None
        self.waited_s = 0.0
        """The total seconds that the runner has waited for connections, by the clock of ``BatchSizer``."""
        self.is_in_callbacks = False
        """Whether the ORM is calling the callbacks that handlers have registered for the end of their transaction. Other
        threads read this."""
        self.has_added_events = False
        """Whether the current transaction has added events, so that its commit must wake the relays."""
        self._borrower = borrower
        self._orm: OrmAdapter | None = None
        """The ORM adapter. It moves from one borrowed connection to the next, so that a run can span several. It is discarded
        when a connection is closed."""
        self._connection_users: list[None] = []
        """Has one entry for each user that has acquired the borrowed connection. It is a list instead of a number because
        several threads may change it."""
        self._must_borrow = borrower is not None
        """Whether the commands have released the connection, so that the next one which needs it must borrow it."""
        self._commands_ended = False
        """Whether the last command is done, so that only what a handler has left running may use a connection."""
        self._is_before_begin = False
        """Whether a handler with ``effects=True`` runs, and has not begun its transaction."""

    # Calls that wait, each runner in its own way. On an asynchronous runner these return coroutines.

    @abstractmethod
    def wait_for(self, calls: Calls[Any]) -> Any:
        """Makes each call that the generator yields, sends the result back, and returns the generator's return value."""

    @abstractmethod
    def ask(self, steps: Steps[Any], executor: SqlExecutor | Any) -> Any:
        """Executes a step function's statements on ``executor``, and returns its result."""

    @abstractmethod
    def pause(self, seconds: float) -> Any: ...

    def _bind_guard(self, guard: Guard) -> None:  # noqa: B027
        """Prepares the guard of a connection that this runner has just obtained, for the current run."""

    def _suspend_timeout(self) -> AbstractContextManager[object]:
        """Returns a context manager whose duration does not count towards a running handler's ``timeout_s``."""
        return nullcontext()

    # Owning or borrowing

    @property
    def connection(self) -> K | None:
        return None if self.attached is None else self.attached.connection

    def connect(self) -> Any:
        """Obtains a connection unless the runner has a working one. Raises StoreUnavailable, or Released if the work item is
        given back during the wait."""
        return self.wait_for(self._ensure_connection())

    def close(self) -> Any:
        return self.wait_for(self._close_connection())

    def _ensure_connection(self) -> Calls[None]:
        self._commands_ended = False
        if self.attached is not None and not self.attached.connection.usable():
            yield from self._close_connection()
        if self._borrower is not None:
            yield from self._acquire_for_commands()
        elif self.attached is None:
            yield from self._close_connection()
            yield from self._set_up_connection((yield from self._open_connection()))

    def _acquire_for_commands(self) -> Calls[ConnectionWithOrmAdapter[K]]:
        """Returns the connection for a command, and acquires it for the commands that follow."""
        if self._must_borrow:
            yield from self.acquire_connection()
            self._must_borrow = False
        if self.attached is None:
            raise StoreUnavailable("the connection is closed")
        return self.attached

    def acquire_connection(self) -> Calls[ConnectionWithOrmAdapter[K]]:
        """Returns the connection, borrowing it if necessary. It stays with this runner until ``release_connection``. Raises the
        same errors as ``connect``."""
        if (borrower := self._borrower) is not None:
            # Register as a user first, so that another user cannot return the connection meanwhile.
            self._connection_users.append(None)
            try:
                yield borrower.lock
                try:
                    if self.attached is None:
                        yield from self._borrow_connection(borrower)
                finally:
                    borrower.unlock()
            except BaseException:
                self._connection_users.pop()
                raise
        if self.attached is None:
            raise StoreUnavailable("the connection is closed")
        return self.attached

    def release_connection(self, *, is_last: bool = False) -> Calls[None]:
        """Undoes one ``acquire_connection``, and returns the connection to the pool if that was its last user. A connection
        that is not in the state in which it was lent is kept until the last command, because its state shows how the run
        ended."""
        if (borrower := self._borrower) is None:
            return
        self._connection_users.pop()
        if self._connection_users or self.attached is None:
            return
        yield borrower.lock
        try:
            self._return_connection(borrower, is_last=is_last)
            if self._commands_ended:
                yield from self._close_if_unused()
        finally:
            borrower.unlock()

    def _release_for_commands(self) -> Calls[None]:
        """Releases the connection that the commands have acquired."""
        if self._borrower is not None and not self._must_borrow:
            self._must_borrow = True
            yield from self.release_connection(is_last=self._commands_ended)

    def _end_loan(self) -> Calls[None]:
        """Gives the connection back after the last command, or closes it."""
        self._commands_ended = True
        yield from self._release_for_commands()
        yield from self._close_if_unused()

    def _close_if_unused(self) -> Calls[None]:
        if self._borrower is not None and self.attached is not None and not self._connection_users:
            yield from self._close_connection()

    def _borrow_connection(self, borrower: ConnectionBorrowerProtocol) -> Calls[None]:
        try:
            if borrower.ask():
                self._adopt_connection(borrower.take())
                return
            began_s = self.config.batch_sizer.clock()
            try:
                with borrower.waiting(), self._suspend_timeout():
                    yield from self._wait_for_loan(borrower)
            finally:
                self.waited_s += self.config.batch_sizer.clock() - began_s
        except BaseException:
            if self.attached is None:
                borrower.give_back()
            else:
                yield from self._close_connection()
            raise

    def _wait_for_loan(self, borrower: ConnectionBorrowerProtocol) -> Calls[None]:
        failures = 0
        while True:
            yield borrower.wait
            if (opened := borrower.take()) is not None:
                self._adopt_connection(opened)
                return
            try:
                connection = yield from self._open_connection()
            except StoreUnavailable as error:
                if borrower.refused(error):
                    continue
                if (pause_s := borrower.again_in_s(failures := failures + 1)) is None:
                    raise
                yield partial(self.pause, pause_s)
                borrower.ask()
            else:
                attached = yield from self._set_up_connection(connection)
                with attached.guard.allow_statements():
                    steps = borrower.opened(LendableConnection(connection, attached.guard, attached.orm.attachment()))
                    yield partial(self.ask, steps, connection)
                return

    def _adopt_connection(self, opened: LendableConnection | None) -> None:
        assert opened is not None
        guard = opened.guard
        orm = self._get_or_create_orm()
        guard.user = self
        guard.thread = None
        guard.lend(self._add_emitted)
        self.attached = ConnectionWithOrmAdapter(opened.connection, guard, orm)
        orm.borrow(opened.connection.driver, opened.attachment)
        self._prepare_guard(guard)

    def _add_emitted(self, rows: Sequence[OutboxRow]) -> Steps[None]:
        """Writes emitted events while their handler is still running."""
        self.has_added_events = True
        return add_emitted(self.config, rows)

    def _prepare_guard(self, guard: Guard) -> None:
        self._bind_guard(guard)
        if self._is_before_begin:
            guard.move(ConnectionGuardPhase.OUTSIDE)

    def _return_connection(self, borrower: ConnectionBorrowerProtocol, *, is_last: bool) -> None:
        if self._connection_users or (attached := self.attached) is None or not _is_as_lent(attached):
            return
        guard = attached.guard
        guard.end_run()
        guard.user = NOBODY
        guard.raised = None
        self.attached = None
        attached.orm.give_back()
        borrower.give_back(is_last=is_last)

    # Opening and closing

    def _get_or_create_orm(self) -> OrmAdapter:
        if self._orm is None:
            self._orm = orm_of(self.config.consumer, self.config.store.dialect, is_async=self.is_async)
        return self._orm

    def _open_connection(self) -> Calls[K]:
        store = self.config.store
        connection: K = yield partial(
            store.connect_async if self.is_async else store.connect,
            name="bothends handlers" if self._borrower is not None else f"bothends {self.config.consumer.name}",
            factory=self._get_or_create_orm().connection_class(store.guard_class(is_async=self.is_async)),
        )
        return connection

    def _set_up_connection(self, connection: Any) -> Calls[ConnectionWithOrmAdapter[K]]:
        guard = guard_of(connection.driver)
        orm = self._get_or_create_orm()
        guard.user = None if self._borrower is None else self
        try:
            yield partial(self.ask, self.permit.connected(guard, connection.driver), connection)
            yield partial(orm.attach, connection.driver)
        except BaseException:
            self.permit.disconnected()
            yield connection.close
            raise
        guard.remember_settings(connection.driver, self._add_emitted, partial(self.ask, executor=connection))
        if self.is_async:
            watch(connection.driver, "ctx.connection")
        attached = self.attached = ConnectionWithOrmAdapter(connection, guard, orm)
        self._prepare_guard(guard)
        return attached

    def _close_connection(self) -> Calls[None]:
        # Get this before anything below, while the current loan cannot have been replaced by a new one yet.
        closing = nullcontext() if self._borrower is None else self._borrower.closing()
        attached, self.attached = self.attached, None
        orm, self._orm = self._orm, None
        if self._borrower is not None and not self._must_borrow:
            self._must_borrow = True
            self._connection_users.pop()
        if attached is not None:
            self.permit.disconnected()
            attached.guard.phase = ConnectionGuardPhase.FREE  # not ``move``, which needs an open connection
            with closing:
                with contextlib.suppress(Exception):  # the connection is gone in any case
                    yield attached.connection.close
                attached.guard.discard()
        if orm is not None:
            self.is_in_callbacks = True
            try:
                orm.detach()
            finally:
                self.is_in_callbacks = False

    def count_callbacks(self) -> int:
        """Returns how many callbacks the current ORM adapter has begun. Any thread may call this."""
        return 0 if (orm := self._orm) is None else orm.callback_count

    def _reconnect(self, old: ConnectionWithOrmAdapter[K]) -> Calls[None]:
        """Replaces the connection after a handler has left state on it that cannot be reset: SQLite settings, or objects in a
        PostgreSQL session. If the connection is not borrowed, the new one is opened before the old one is closed, because an
        in-memory database vanishes with its last connection."""
        if self._borrower is not None:
            yield from self._close_connection()
            return
        self.attached = self._orm = None
        self.permit.disconnected()
        try:
            with contextlib.suppress(StoreUnavailable):  # the next command will raise it again
                yield from self._ensure_connection()
        finally:
            yield old.connection.close


def _is_as_lent(attached: AttachedConnection) -> bool:
    """Returns whether a borrowed connection is in the state in which it was lent: usable, outside a transaction, and with
    nothing left over from a run."""
    guard = attached.guard
    return (
        attached.connection.usable()
        and not (guard.revoked is not None and guard.revoked())  # another thread closes such a connection to SQLite
        and guard.state() is DriverTransactionState.ENDED
        and not (guard.guarded or guard.changed_settings or guard.left_session_state or guard.emitted or guard.contended)
    )
