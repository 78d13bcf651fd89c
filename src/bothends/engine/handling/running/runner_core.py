"""Runs handlers on a database connection. Contains everything that synchronous and asynchronous runners have in common.

Each call that has to wait is yielded: ``SyncHandlerRunner`` makes it on its thread, and ``AsyncHandlerRunner`` awaits it on an
event loop. Only that thread or loop uses the connection, for as long as the runner has it.
"""

from __future__ import annotations

import os
import sys
import traceback
from abc import abstractmethod
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar

from bothends.base.contexts import RUNNING
from bothends.core.consuming import as_bug, members_of
from bothends.engine.handling.running.earlier_runs import EarlierRuns
from bothends.engine.handling.running.effects_scope import EffectsHandlerScope
from bothends.engine.handling.running.handler_scope import BatchContextBackend, HandlerScope, OnDeadScope
from bothends.engine.handling.running.middleware import wrap_in_middleware
from bothends.engine.handling.running.missing_awaits import close_unawaited, watch_dropped
from bothends.engine.handling.running.orm import OrmAdapter
from bothends.engine.handling.running.runner_connections import (
    AttachedConnection,
    ConnectionBorrowerProtocol,
    ConnectionWithOrmAdapter,
    HandlerConnectionManager,
    RunAndCommitFencingCheck,
)
from bothends.engine.handling.running.spans import traced_call
from bothends.engine.handling.running.sqlalchemy_orm import listen
from bothends.engine.handling.transactions.commands import (
    BeginTransactionCommand,
    CallHandlerCommand,
    Command,
    Commands,
    CommitCommand,
    ControlCommand,
    EndSuspectIsolationCommand,
    ExtraConnectionFailed,
    HandlerResult,
    NotBegun,
    Released,
    RunHandlerAloneCommand,
    SendPipelinedWrites,
    SleepCommand,
)
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.delivery import Delivery, hide_all, log_fields
from bothends.engine.handling.transactions.verdict import with_cause
from bothends.errors import ConfigError, Permanent, StoreUnavailable
from bothends.service import Handler
from bothends.service.requests.request import ASKING
from bothends.stores.connection import AsyncConnection, Connection, DriverTransactionState, PipelineGivenUp
from bothends.stores.faults import within
from bothends.stores.guard import ConnectionGuardPhase, Guard
from bothends.stores.steps import Calls, Sql, Steps
from bothends.telemetry import logs, traces

if TYPE_CHECKING:
    from bothends.integrations.sqlalchemy_writes import OutsideWrites


class HandlerRunnerBase[K: Connection | AsyncConnection](HandlerConnectionManager[K]):
    """The base class of the runners, which execute a handler transaction's commands on a connection and call the handlers
    there."""

    contexts: ClassVar[tuple[Callable[..., object], Callable[..., object]]]
    """The context classes of ordinary handlers and of batch handlers."""

    _scope: HandlerScope | None = None
    """The scope of the handler that is running."""

    def __init__(
        self,
        config: ConsumerRuntime,
        *,
        group: str | None = None,
        resources: object = None,
        permit: RunAndCommitFencingCheck | None = None,
        borrower: ConnectionBorrowerProtocol | None = None,
    ) -> None:
        super().__init__(config, permit, borrower)
        self.process = os.getpid()
        self.group = config.consumer.name if group is None else group
        """The consumer's full name, as log lines have it."""
        self.resources = resources
        self._begin_statement = Sql("")
        """The statement that began the transaction."""
        self._wrapped_handlers: dict[int, Callable[[Any, Any], Any]] = {}
        listen()
        config.prepare_thread()
        watch_dropped()

    # Calls that wait, each runner in its own way. On an asynchronous runner these return coroutines.

    @abstractmethod
    def _execute_commands(self, commands: Commands[None]) -> Any:
        """Carries out commands on the open connection."""

    @abstractmethod
    def _run_user_code(self, call: Callable[[], Any], orm: OrmAdapter, culprits: Sequence[Delivery]) -> Any:
        """Runs ``call`` and then ``orm.finish``, for at most ``timeout_s``. Returns the error that they raised, or None."""

    # A handler's run

    def _call_handler(self, command: CallHandlerCommand, attached: ConnectionWithOrmAdapter[K]) -> Calls[HandlerResult]:
        """Runs one handler, and returns the facts about the run from which ``verdict`` decides what happens to the
        transaction."""
        deliveries = command.deliveries
        guard = attached.guard
        orm = attached.orm
        waited_s = self.waited_s
        head = deliveries[0]
        handler = head.handler
        assert handler is not None
        on_dead = head.on_dead

        scope: HandlerScope
        before = None
        if command.enter is not None:  # a handler with ``effects=True`` begins its transaction itself
            guard.move(ConnectionGuardPhase.OUTSIDE)
            self._is_before_begin = True
            scope = EffectsHandlerScope(self, attached, head, partial(self._begin_effects_transaction, command.enter, head))
            # The handler may spend a long time calling other systems, so return the connection to the pool until it needs one.
            yield from self._release_for_commands()
        else:
            if (entering := orm.enter()) is not None:
                yield lambda: entering
            guard.move(ConnectionGuardPhase.HANDLER)
            guard.pipelining = command.pipelined
            before = EarlierRuns(attached, pipelined=command.pipelined) if command.follows_others else None
            scope_class = HandlerScope if on_dead is None else OnDeadScope
            scope = BatchContextBackend(self, attached, deliveries) if handler.batch else scope_class(self, attached, head)

        if on_dead is not None:
            call = wrap_in_middleware(self.config, on_dead.bind_failure())
        else:
            call = self._wrapped_handlers.get(id(handler)) or self._wrap_handler(handler)
        event, ctx = self._build_handler_arguments(deliveries, scope, batch=handler.batch)
        run = orm.around(partial(call, event, ctx), ctx)
        self._scope = scope
        RUNNING.set(scope)
        ASKING.set(scope.requests)
        try:
            error: BaseException | None = yield partial(self._run_user_code, run, orm, deliveries)
            if scope.outside_writes is not None:
                error = yield from self._end_outside_writes(scope, scope.outside_writes, deliveries, error)
        finally:
            RUNNING.set(None)
            ASKING.set(None)
            # From here on, ``ctx`` refuses to work. A thread or asyncio task that the handler has left running would otherwise
            # write in the next message's transaction.
            scope.over = True
            self._scope, self._is_before_begin = None, False
            not_awaited = close_unawaited(scope.expected) if scope.expected else None

        error = not_awaited if error is None else self._detect_outage(error, scope, orm)
        try:
            if (releasing := orm.release()) is not None:
                yield lambda: releasing
        except Exception as closing:  # the handler's own error takes precedence
            error = closing if error is None else error

        if isinstance(scope, EffectsHandlerScope):
            result = yield from self._finish_effects_run(scope, error)
            result.waited_s = self.waited_s - waited_s
        elif guard.changed_settings or guard.is_dropped_by_wrapper():
            result = yield from self._clean_up_after_handler(attached, scope, error)
        else:
            guard.end_run()
            result = _build_handler_result(attached, _choose_run_error(error, guard), begun=True)
        if before is not None:
            result = yield from before.keep_or_undo(result)
        return result

    def _end_outside_writes(
        self, scope: HandlerScope, writes: OutsideWrites, deliveries: Sequence[Delivery], raised: BaseException | None
    ) -> Calls[BaseException | None]:
        """Rolls back what the handler has left uncommitted on another session, which fails the run. Returns the run's error."""
        if (write := writes.describe_uncommitted()) is None:
            return raised
        text = (
            f"the handler has not committed {write}, which is outside the worker's transaction and would be lost: write with "
            "ctx.session (for Flask's db.session, call bothends.flask.install), or commit or roll back that session yourself"
        )
        # If the write was made in a ``ctx.once`` call, a retry would skip that call and succeed without the write.
        error = as_bug(Permanent(text)) if isinstance(scope, EffectsHandlerScope) else ConfigError(text)
        roll_back = writes.roll_back_async if self.is_async else writes.roll_back
        failure = yield partial(self._run_user_code, roll_back, OrmAdapter(), deliveries)
        return raised if raised is not None else with_cause(error, failure)

    def _finish_effects_run(self, scope: EffectsHandlerScope, error: BaseException | None) -> Calls[HandlerResult]:
        if error is None:
            error = scope.find_missing_events()
        if self.attached is not None:
            result = yield from self._clean_up_after_handler(self.attached, scope, error)
        else:
            # The handler has no connection at this point, so it has no transaction, and there is nothing to clean up.
            result = HandlerResult(
                scope.failed or error, [], DriverTransactionState.ENDED, begun=False, stopped=scope.failed is not None
            )
        # Events that were emitted without a transaction are written in the one that the worker begins next.
        if not scope.begun:
            result.rows_added = scope.rows_added
        return result

    def _detect_outage(self, error: BaseException, scope: HandlerScope, orm: OrmAdapter) -> BaseException:
        """Returns an ExtraConnectionFailed if the run failed because a second connection to the consumer's database did, and
        otherwise ``error``. A ``Permanent`` error is always returned as it is."""
        if any(isinstance(member, Permanent) for member in members_of(error)):
            return error
        asking = scope.requests
        if orm.shows_outage(error) or (asking is not None and any(cause is asking.outage for cause in within(error))):
            return with_cause(ExtraConnectionFailed("the database has refused or lost a handler's connection"), error)
        return error

    def _wrap_handler(self, handler: Handler) -> Callable[[Any, Any], Any]:
        call = self._wrapped_handlers[id(handler)] = wrap_in_middleware(self.config, handler)
        return call

    def _clean_up_after_handler(
        self, attached: ConnectionWithOrmAdapter[K], scope: HandlerScope, error: BaseException | None
    ) -> Calls[HandlerResult]:
        """Undoes the changes that a run has made to its connection, such as session settings, and returns the run's result."""
        guard = attached.guard
        guard.end_run()
        if guard.is_dropped_by_wrapper():  # the next message needs an open connection
            yield from self._close_connection()
            yield from self._ensure_connection()
            return HandlerResult(
                error, [], DriverTransactionState.ENDED, True, scope.begun, guard.tried_commit_or_close, guard.rolled_back
            )
        # An error that ``ctx`` has recorded fails the run even if the handler caught it.
        error = _choose_run_error(error, guard) if scope.failed is None else scope.failed
        if guard.changed_settings:
            try:
                yield from self._restore_settings(attached)
            except Exception as left:  # the settings cannot be reset
                error = left
        result = _build_handler_result(attached, error, begun=scope.begun)
        result.stopped = scope.failed is not None
        return result

    def _send_pipeline(self, deliveries: Sequence[Delivery], attached: ConnectionWithOrmAdapter[K]) -> Calls[HandlerResult]:
        """Sends the pipelined writes as if they were a handler's run, so that ``timeout_s`` and a stop end the wait in the same
        way."""
        error = yield partial(self._run_user_code, attached.guard.send_pipeline, OrmAdapter(), deliveries)
        return _build_handler_result(attached, _choose_run_error(error, attached.guard), begun=True)

    def _begin_effects_transaction(
        self, enter: Callable[[Delivery], Commands[None]], delivery: Delivery
    ) -> Calls[ConnectionWithOrmAdapter[K]]:
        """Carries out ``ctx.begin()`` of a handler with ``effects=True``. Returns the connection of its transaction."""
        # If the run may no longer commit, fail now instead of first waiting for a connection.
        self._check_fence()
        attached = yield from self._acquire_for_commands()
        with attached.guard.allow_statements():
            yield partial(self._execute_commands, enter(delivery))
            yield attached.orm.enter
        attached.guard.move(ConnectionGuardPhase.HANDLER)
        self._is_before_begin = False
        return attached

    def _build_handler_arguments(
        self, deliveries: Sequence[Delivery], scope: HandlerScope, *, batch: bool
    ) -> tuple[object, object]:
        """Returns the arguments of the handler: the event or events, and the context."""
        context_class, batch_context_class = type(self).contexts
        first = deliveries[0]
        resources = self.resources
        if batch:
            messages = [delivery.message for delivery in deliveries]
            events = [delivery.event for delivery in deliveries]
            return events, batch_context_class(scope, messages=messages, attempt=first.attempts + 1, resources=resources)
        return first.event, context_class(scope, message=first.message, attempt=first.attempts + 1, resources=resources)

    def _restore_settings(self, attached: ConnectionWithOrmAdapter[K]) -> Calls[None]:
        """Resets the session settings that a handler has changed, and applies the ORM's own settings again."""
        guard = attached.guard
        yield partial(self.ask, self._reset_session_settings(guard), attached.connection)
        if not guard.changed_settings and guard.state() is DriverTransactionState.OPEN:
            yield attached.orm.restore

    def _reset_session_settings(self, guard: Guard) -> Steps[None]:
        """Resets the settings that a handler has changed. They must not reach the next message, not even in the same
        transaction. If that is impossible, the connection is replaced at the transaction's end."""
        first = self._begin_statement if guard.state() is DriverTransactionState.OPEN else None
        guard.changed_settings = not (yield from self.config.store.inbox.settings_back(first))

    def _add_log_fields(self, deliveries: Sequence[Delivery]) -> logs.LogFieldsContext:
        """Returns a context manager that adds the messages' fields to the handler's log lines, and redacts those lines."""
        hide = partial(hide_all, deliveries) if deliveries[0].redactor else None
        return logs.LogFieldsContext(partial(log_fields, self.group, deliveries), hide)

    def _call_handler_traced(self, command: CallHandlerCommand, attached: ConnectionWithOrmAdapter[K]) -> Calls[HandlerResult]:
        # An ``on_dead`` function may be called even when no more handlers may begin, because it finishes a run that has already
        # begun.
        if not self.permit.begin() and command.deliveries[0].on_dead is None:
            raise NotBegun
        calls = self._call_handler(command, attached)
        spans = traces.active()
        if spans is None or ((handler := command.deliveries[0].handler) is not None and handler.skips_run):
            return calls
        return traced_call(spans, self.group, command.deliveries, calls)

    # Other commands

    def _check_fence(self) -> bool:
        """Executes ``ControlCommand.FENCE``. Returns whether more handlers may begin, and raises Released if the work item may
        not even commit."""
        if self.permit.may_begin():
            return True
        if not self.permit.may_commit():
            raise Released("the partition was given up, or the process is stopping")
        return False

    def _execute_command(self, command: Command) -> Calls[Any]:
        """Executes any command except ``ControlCommand.FENCE``, and obtains a connection if the command needs one. ``perform``
        has a fast path for the commands that occur for each message."""
        if isinstance(command, SleepCommand):
            self.permit.note_pause()
            # Return the connection first, so that other consumers can use it during the pause.
            yield from self._release_for_commands()
            yield partial(self.pause, command.seconds)
        elif isinstance(command, RunHandlerAloneCommand):
            return self.permit.exclude(command)
        elif isinstance(command, EndSuspectIsolationCommand):
            self.permit.lapse_later(command)
        elif command is ControlCommand.SHARED:
            self.permit.share()
        elif command is ControlCommand.WAKE_AFTER_COMMIT:
            self.has_added_events = True
        elif command is ControlCommand.CONNECT:
            try:
                extra = yield self.config.store.connect_async if self.is_async else self.config.store.connect
            except StoreUnavailable as error:
                raise ExtraConnectionFailed(str(error)) from error
            yield extra.close
        elif command is ControlCommand.ROLLBACK and self.attached is None:
            if self._orm is not None:  # a run has failed without a transaction
                self.is_in_callbacks = True
                try:
                    yield partial(self._orm.leave, committed=False)
                finally:
                    self.is_in_callbacks = False
        else:
            return (yield from self._execute_on_connection(command, (yield from self._acquire_for_commands())))
        return None

    def _execute_on_connection(self, command: Command, attached: ConnectionWithOrmAdapter[K]) -> Calls[Any]:
        if isinstance(command, BeginTransactionCommand):
            self._begin_statement = command.first
            if (after := command.after) is not None:
                if (begin_after := getattr(attached.connection, "begin_after", None)) is not None:
                    return (yield partial(begin_after, after, command.first))
                after.on_commit((yield partial(attached.connection.execute, after.statement)))
            return (yield partial(attached.connection.begin_with, command.first))
        if isinstance(command, Sql):
            return (yield partial(attached.connection.execute, command))
        if isinstance(command, CallHandlerCommand):
            with self._add_log_fields(command.deliveries):
                return (yield from self._call_handler_traced(command, attached))
        if isinstance(command, CommitCommand):
            yield from self._end_transaction(attached, partial(attached.connection.commit_with, command.check), committed=True)
        elif command is ControlCommand.COMMIT:
            yield from self._end_transaction(attached, attached.connection.commit, committed=True)
        elif command is ControlCommand.ROLLBACK:
            attached.guard.drop_queued()
            yield from self._end_transaction(attached, attached.connection.rollback, committed=False)
        elif command is ControlCommand.WAIT_FOR_LOCKS:
            attached.guard.lift_lock_timeout()
        elif isinstance(command, SendPipelinedWrites):
            return (yield from self._send_pipeline(command.deliveries, attached))
        return None

    def _end_transaction(
        self, attached: ConnectionWithOrmAdapter[K], end: Callable[[], object], *, committed: bool
    ) -> Calls[None]:
        """Commits or rolls back by calling ``end``, and resets the guard and the ORM. Replaces the connection if a handler has
        left state on it."""
        guard = attached.guard
        guard.move(ConnectionGuardPhase.FREE)
        guard.emitted = []
        guard.write_error = None
        guard.contended = None
        guard.raised = None
        has_added_events, self.has_added_events = self.has_added_events, False
        yield end
        if committed and has_added_events:
            self.config.wake_relays()
        if not committed:
            yield attached.orm.release  # a cancelled run has not released its session yet
        self.is_in_callbacks = True
        try:
            yield partial(attached.orm.leave, committed=committed)
        finally:
            self.is_in_callbacks = False
        if guard.changed_settings or guard.left_session_state:
            yield from self._reconnect(attached)
        elif not attached.connection.usable():
            # Close it now. An asyncio task that a handler has left running may hold the driver's lock forever.
            yield from self._close_connection()


def _choose_run_error(raised: BaseException | None, guard: Guard) -> BaseException | None:
    """Returns why a run has failed. A failed write of emitted events or of the pipeline counts even if it was caught."""
    if guard.write_error is not None and (raised is None or isinstance(raised, PipelineGivenUp)):
        return guard.write_error
    return raised


def _build_handler_result(attached: AttachedConnection, error: BaseException | None, *, begun: bool) -> HandlerResult:
    guard = attached.guard
    transaction = guard.state()
    usable = transaction is DriverTransactionState.OPEN or attached.connection.usable()
    return HandlerResult(
        error,
        guard.emitted,
        transaction,
        usable,
        begun,
        guard.tried_commit_or_close,
        guard.rolled_back,
        guard.contended,
        guard.raised,
        subtransactions=guard.subtransactions,
    )


def end_if_forked(process: int) -> None:
    """Exits the current process if it is a child that a handler has forked and not ended. ``process`` is the worker's process
    id. If the handler raised, this must be called while that error is propagating. The child must neither continue as a worker
    nor close the connections, which belong to the parent."""
    if os.getpid() == process:
        return
    error = sys.exception()
    code = 0 if error is None else 1
    if isinstance(error, SystemExit):
        code = error.code if isinstance(error.code, int) else int(error.code is not None)
    try:
        if error is not None and not isinstance(error, SystemExit):
            traceback.print_exception(error)
        sys.stdout.flush()
        sys.stderr.flush()
    finally:  # a closed stream must not stop the child from ending
        os._exit(code & 0xFF)
