"""Runs handlers on a database connection. Contains everything that synchronous and asynchronous runners do alike.

A call that has to wait is yielded: ``Runner`` makes it on its thread, ``AsyncRunner`` awaits it on an event loop.
"""

from __future__ import annotations

import contextlib
import os
import sys
import threading
import time
import traceback
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar

from bothends.contexts import RUNNING
from bothends.errors import StoreUnavailable
from bothends.handling.running.isolation import Isolation
from bothends.handling.running.middleware import surrounded
from bothends.handling.running.scope import BatchHandlerScope, EffectsScope, HandlerScope
from bothends.handling.running.sessions import close, listen
from bothends.handling.running.tracing import traced_call
from bothends.handling.running.unawaited import CONNECTION, SESSION, Unawaited
from bothends.handling.transactions.commands import (
    Begin,
    Command,
    Commands,
    Commit,
    Control,
    HandlerCall,
    HandlerResult,
    Pause,
    Released,
    SendPipeline,
)
from bothends.handling.transactions.delivery import Delivery, hide_all, log_fields
from bothends.stores.connection import PipelineGivenUp, TransactionIs, transaction_of
from bothends.stores.executors import SqliteExecutor
from bothends.stores.guard import Guard, GuardedSqlite, guard_of, guarded_class
from bothends.stores.steps import Calls, Sql, Steps, run
from bothends.telemetry import logs, traces

if TYPE_CHECKING:
    from bothends.handling.transactions.consumer_config import ConsumerConfig

__all__ = ["RunnerCore", "end_if_forked"]


class RunnerCore(ABC):
    """Owns one connection and runs handlers on it. Replaces a lost connection."""

    is_async: ClassVar[bool]
    sessions_on: ClassVar[Callable[..., Any]]
    """The class that makes sessions on a connection."""
    contexts: ClassVar[tuple[Callable[..., Any], Callable[..., Any]]]
    """The context classes of ordinary handlers and of batch handlers."""
    ask: ClassVar[Callable[..., Any]]
    """Runs statements (``Steps``) on a connection, or returns a coroutine that does."""

    def __init__(
        self, config: ConsumerConfig, *, group: str | None = None, resources: Any = None, isolation: Isolation | None = None,
        fence: Callable[[], bool] = lambda: False, stopping: Callable[[], bool] = lambda: False,
        meanwhile: Callable[[], bool] | None = None,
    ) -> None:
        self.config = config
        self.process = os.getpid()
        self.group = config.consumer.name if group is None else group
        """The consumer's full name, as log lines have it."""
        self.resources = resources
        self.isolation = isolation if isolation is not None else Isolation()
        self.fenced = fence
        """Returns whether the current work was taken from this worker."""
        self.stopping = stopping
        self._meanwhile = meanwhile
        """Work to do in place of waiting for a database server. Returns whether there is more."""
        self.connection: Any = None
        """A ``Connection``, or an ``AsyncConnection``."""
        self.guard: Guard
        """Guards the connection, and keeps the emitted events."""
        self.sessions: Any = None
        """Makes sessions on the connection. None if the service has no factory."""
        self.running: tuple[Sequence[Delivery], float] | None = None
        """The messages whose handler runs now, and the time when it began (monotonic seconds)."""
        self.scope: HandlerScope | None = None
        self.secluded = False
        self.begun_at: float | None = None
        """The time at which the open transaction began (monotonic seconds), or None."""
        self.first = Sql("")
        """The statement that began the transaction."""
        self._unawaited = Unawaited() if self.is_async else None
        self._handlers: dict[int, Callable[[Any, Any], Any]] = {}
        self._has_server = config.store.dialect.has_server
        self._shared = False
        self._share_lock = threading.Lock()
        listen()

    # Calls that wait, each runner in its own way. On an asynchronous runner these return coroutines.

    @abstractmethod
    def wait_for(self, calls: Calls[Any]) -> Any:
        """Makes the calls that a generator yields."""

    @abstractmethod
    def _drive(self, commands: Commands[None]) -> Any:
        """Carries out commands in the transaction."""

    @abstractmethod
    def _aside(self, function: Callable[[], None]) -> Any:
        """Calls a function that blocks its thread."""

    @abstractmethod
    def pause(self, seconds: float) -> Any: ...

    @abstractmethod
    def _run_handler(self, call: Callable[[Any, Any], Any], handed: Any, context: Any, scope: HandlerScope) -> Any:
        """Runs the handler. Returns the error that it raised, or None."""

    # The connection

    def connect(self) -> Any:
        """Opens a connection if there is none that works. Raises StoreUnavailable."""
        return self.wait_for(self._connecting())

    def close(self) -> Any:
        return self.wait_for(self._closing())

    def _connecting(self) -> Calls[None]:
        if self.connection is not None and self.connection.usable():
            return
        yield from self._closing()
        config, consumer = self.config, self.config.consumer
        dialect = config.store.dialect.name
        connection = yield partial(
            config.store.connect_async if self.is_async else config.store.connect, name=f"bothends {consumer.name}",
            factory=guarded_class(dialect, is_async=self.is_async))
        sessions = None
        try:
            if consumer.service.session_factory is not None and not consumer.built_in:
                sessions = type(self).sessions_on(consumer.name, consumer.service.session_factory, dialect, connection.driver)
                yield sessions.prepare
        except BaseException:
            yield connection.close
            raise
        if self._has_server:
            connection.meanwhile = self._meanwhile
        guard = guard_of(connection.driver)
        guard.keep(partial(self._write, connection, guard))
        self.connection, self.sessions, self.guard = connection, sessions, guard
        if self._unawaited is not None:
            self._unawaited.watch(connection.driver, "ctx.connection", CONNECTION)
            if isinstance(guard, GuardedSqlite):
                guard.watch_tasks(connection.driver)

    def _closing(self) -> Calls[None]:
        connection, self.connection, self.sessions = self.connection, None, None
        if connection is None:
            return
        guard = self.guard
        guard.guarded = False
        with contextlib.suppress(Exception):  # the connection is gone in any case
            yield connection.close
        if self.is_async and isinstance(guard, GuardedSqlite):
            guard.close()  # aiosqlite forgets its connection even if closing it was refused

    def _renewing(self) -> Calls[None]:
        """Replaces the connection after a handler has left something that cannot be reset: settings of SQLite, or objects
        in a session of PostgreSQL. The old connection must be closed last, since a database in memory vanishes with its
        last connection."""
        old, self.connection = self.connection, None
        with contextlib.suppress(StoreUnavailable):  # the next command will raise it again
            yield from self._connecting()
        if old is not None:
            yield old.close

    def _write(self, connection: Any, guard: Guard) -> Any:
        """Writes the events that handlers have emitted. On SQLite it does so at once, since aiosqlite's thread, which
        calls it, cannot await a coroutine."""
        steps = self._adding(guard)
        return run(steps, SqliteExecutor(guard)) if isinstance(guard, GuardedSqlite) else self.ask(steps, connection)

    def _adding(self, guard: Guard) -> Steps[None]:
        try:
            yield from self.config.add(guard.take())
        except BaseException as error:
            guard.unwritten = error
            raise

    def session(self) -> Any:
        """Returns a new session in the open transaction."""
        made = self.sessions.make()
        return made if self._unawaited is None else self._unawaited.watch(made, "ctx.session", SESSION)

    def join(self) -> Any:
        """Lets sessions join the transaction that has begun. Synchronous ones do so when they are made."""
        return self.sessions.join() if self.is_async and self.sessions is not None else None

    def leave(self) -> Any:
        """Ends the transaction for the sessions too."""
        return self.sessions.end() if self.sessions is not None else None

    def backend(self) -> list[int]:
        """Returns the id of the database's process that serves this connection, in a list. The list is empty if there is
        none."""
        connection = self.connection
        return [connection.driver.info.backend_pid] if connection is not None and self._has_server else []

    def _silent(self, older_than_s: float) -> Any:
        """Returns the driver's connection if its transaction has been open for longer than ``older_than_s`` and nothing is
        being sent. A statement then shows the database that this process is not frozen."""
        connection, begun_at = self.connection, self.begun_at
        if connection is None or not self._has_server or begun_at is None or time.monotonic() - begun_at <= older_than_s:
            return None
        driver = connection.driver
        return None if driver.lock.locked() or driver.info.pipeline_status else driver

    # Commands

    def _performing(self, command: Command) -> Calls[Any]:
        """Carries out any command except ``Sql`` and ``HandlerCall``, which are frequent and handled in ``perform``."""
        connection = self.connection
        if connection is None:
            if command is not Control.ROLLBACK:  # there is nothing to roll back; anything else needs a connection
                raise StoreUnavailable("the connection is closed")
        elif isinstance(command, Pause):
            yield partial(self.pause, command.seconds)
        elif isinstance(command, Begin):
            self.begun_at, self.first = time.monotonic(), command.first
            return (yield partial(connection.begin_with, command.first))
        elif isinstance(command, SendPipeline):
            return (yield from self._sending(command.deliveries, connection))
        elif isinstance(command, Commit):
            yield from self._ending(connection, partial(connection.commit_with, command.check))
        elif command is Control.COMMIT:
            yield from self._ending(connection, connection.commit)
        elif command is Control.ROLLBACK:
            self.guard.drop_pipeline()
            yield from self._ending(connection, connection.rollback)
        elif command is Control.FENCE:
            if self.fenced():
                raise Released("the partition was given up, or the process is stopping")
        else:
            yield partial(self._aside, self._quiet if command is Control.QUIET else self._loud)
        return None

    def _ending(self, connection: Any, end: Callable[[], Any]) -> Calls[None]:
        guard = self.guard
        self.begun_at = None
        guard.guard(False)
        guard.emitted, guard.unwritten = [], None
        yield end
        yield self.leave  # after the worker's COMMIT or ROLLBACK, so that SQLAlchemy's rollback has no effect
        if guard.altered or guard.occupied:
            yield from self._renewing()
        elif not connection.usable():
            yield from self._closing()  # a task that a handler left running may hold the driver's lock for ever

    # A handler's run

    def _about(self, deliveries: Sequence[Delivery]) -> logs.about:
        """Gives the handler's log lines the fields of its messages, and redacts them."""
        return logs.about(
            partial(log_fields, self.group, deliveries), partial(hide_all, deliveries) if deliveries[0].redactor else None)

    def _calling(self, command: HandlerCall, connection: Any) -> Calls[HandlerResult]:
        calls, spans = self._handling(command, connection), traces.active()
        return calls if spans is None else traced_call(spans, self.group, command.deliveries, calls)

    def _handling(self, command: HandlerCall, connection: Any) -> Calls[HandlerResult]:
        delivery, guard = command.deliveries[0], self.guard
        handler = delivery.handler
        assert handler is not None
        scope: HandlerScope
        if command.enter is None:
            if self.is_async:
                yield self.join
            guard.guard(True)
            guard.pipelining = command.pipelined
            scope = BatchHandlerScope(self, command.deliveries) if handler.batch else HandlerScope(self, delivery)
        else:
            guard.outside = True
            scope = EffectsScope(self, delivery, partial(self._beginning, guard, command.enter, delivery))
        handed, context = self._handed(command, scope)
        call = self._handlers.get(id(handler))
        if call is None:
            call = self._handlers[id(handler)] = surrounded(self.config, handler)
        self.scope, self.running = scope, (command.deliveries, time.monotonic())
        RUNNING.set(scope)
        try:
            error = yield partial(self._run_handler, call, handed, context, scope)
        finally:
            RUNNING.set(None)
            self.running, guard.outside = None, False
        scope.over = True
        if self._unawaited is not None:
            forgotten = self._unawaited.take()
            error = forgotten if error is None else error
        if scope.opened is not None:
            try:
                yield partial(close, scope.opened)
            except Exception as closing:  # an error of the handler itself counts more
                error = closing if error is None else error
        return (yield from self._judging(connection, guard, scope, error))

    def _sending(self, deliveries: Sequence[Delivery], connection: Any) -> Calls[HandlerResult]:
        """Sends pipelined writes as if that were a handler, so that ``timeout_s`` and a stop end it in the same way."""
        guard, scope = self.guard, HandlerScope(self, deliveries[0])
        self.running = deliveries, time.monotonic()
        try:
            error = yield partial(self._run_handler, lambda *_: guard.send_pipeline(), None, None, scope)
        finally:
            self.running = None
        return (yield from self._judging(connection, guard, scope, error))

    def _beginning(self, guard: Guard, enter: Callable[[Delivery], Commands[None]], delivery: Delivery) -> Calls[None]:
        """Carries out ``ctx.begin()`` of a handler with ``effects=True``."""
        with guard.own():
            yield partial(self._drive, enter(delivery))
            yield self.join
        guard.guard(True)
        guard.outside = False

    def _handed(self, command: HandlerCall, scope: HandlerScope) -> tuple[Any, Any]:
        """Returns the arguments of the handler: the event or events, and the context."""
        delivery = command.deliveries[0]
        of_one, of_batch = type(self).contexts
        attempt, resources = delivery.attempts + 1, self.resources
        if delivery.handler is not None and delivery.handler.batch:
            messages = [one.message for one in command.deliveries]
            return [one.event for one in command.deliveries], of_batch(
                scope, messages=messages, attempt=attempt, resources=resources)
        return delivery.event, of_one(scope, message=delivery.message, attempt=attempt, resources=resources)

    def _judging(
        self, connection: Any, guard: Guard, scope: HandlerScope, error: BaseException | None,
    ) -> Calls[HandlerResult]:
        """Finds out how the run went, from the state in which the handler left the connection."""
        if self.is_async and isinstance(guard, GuardedSqlite) and connection.driver._connection is None:
            # aiosqlite forgets its connection even if closing it was refused. The next message needs an open one.
            yield from self._closing()
            yield from self._connecting()
            return HandlerResult(error, [], TransactionIs.ENDED, True, scope.begun, guard.tripped, guard.rolled_back)
        transaction = yield from _at_rest(connection)
        guard.put_back()
        if scope.failed is not None:
            error = scope.failed
        elif error is None or isinstance(error, PipelineGivenUp):
            error = guard.unwritten or error
        if guard.altered:
            try:
                yield partial(self.ask, self._settings_back(guard, transaction), connection)
            except Exception as left:  # the settings cannot be reset
                error = left
            transaction = yield from _at_rest(connection)
        usable = transaction is TransactionIs.OPEN or connection.usable()
        return HandlerResult(
            error, guard.emitted, transaction, usable, scope.begun, guard.tripped, guard.rolled_back, guard.contended)

    def _settings_back(self, guard: Guard, transaction: TransactionIs) -> Steps[None]:
        """Resets the settings that a handler has changed. They must not reach the next message, not even in the same
        transaction. If that is impossible, the connection is replaced at the transaction's end."""
        first = self.first if transaction is TransactionIs.OPEN else None
        guard.altered = not (yield from self.config.store.inbox.settings_back(first))

    # Running alone in the process

    def _given_up(self) -> bool:
        return self.stopping() or self.fenced()

    def _quiet(self) -> None:
        if self.secluded:
            return
        self.isolation.unshare()
        if not self.isolation.seclude(self._given_up):
            self._share()
            raise Released("the process is stopping")
        self.secluded = True

    def _loud(self) -> None:
        if self.secluded:
            self.secluded = False
            self.isolation.unseclude()
            self._share()

    def _share(self) -> None:
        while not self.isolation.share(lambda: False):
            pass  # pragma: no cover - it only gives up when asked to

    @contextlib.contextmanager
    def sharing(self) -> Iterator[None]:
        """Surrounds a run of commands, so that no crash suspect runs alone in this process meanwhile."""
        if not self.isolation.share(self._given_up):
            raise Released("the process is stopping")
        self._shared = True
        try:
            yield
        finally:
            self._unshare()

    def _unshare(self) -> None:
        """Ends the shared run. Only the first call has an effect: an abandoned thread calls this again when its handler
        ends."""
        with self._share_lock:
            shared, self._shared = self._shared, False
        if shared:
            self._loud()
            self.isolation.unshare()


def _at_rest(connection: Any) -> Calls[TransactionIs]:
    """Returns the state of the transaction. While another thread sends a sign of life, it only seems to have failed."""
    transaction = transaction_of(connection)
    if transaction is TransactionIs.FAILED:
        yield connection.come_to_rest
        transaction = transaction_of(connection)
    return transaction


def end_if_forked(process: int) -> None:
    """Ends this process if it is a child that a handler has forked and not ended. Must be called while an error of the
    handler, if any, is being raised. The child must neither go on as a worker nor close connections, which belong to the
    parent."""
    if os.getpid() == process:
        return
    error = sys.exception()
    code = 0 if error is None else 1
    if isinstance(error, SystemExit):
        code = error.code if isinstance(error.code, int) else int(error.code is not None)
    elif error is not None:
        traceback.print_exception(error)
    with contextlib.suppress(Exception):  # a closed stream must not keep the child alive
        sys.stdout.flush()
        sys.stderr.flush()
    os._exit(code & 0xFF)
