"""Carries out the commands of a handler transaction on an event loop, and awaits coroutine handlers there."""

from __future__ import annotations

import asyncio
import inspect
import time
import types
from collections.abc import Callable, Coroutine, Generator, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, cast

from bothends.base.contexts import RUNNING, AsyncBatchContext
from bothends.base.started_work import StartedWork
from bothends.core.consuming import HandlerTimeout
from bothends.engine.handling.running.context_variables import create_run_context
from bothends.engine.handling.running.effects_scope import EffectsHandlerScope
from bothends.engine.handling.running.missing_awaits import AwaitTrackingContext, note_unfinished
from bothends.engine.handling.running.orm import OrmAdapter
from bothends.engine.handling.running.runner_core import HandlerRunnerBase, end_if_forked
from bothends.engine.handling.transactions.commands import (
    CallHandlerCommand,
    Command,
    Commands,
    ControlCommand,
    ExtraConnectionFailed,
    Released,
    ThreadAbandoned,
)
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.errors import Permanent, RetryAfter, Transient
from bothends.stores.connection import AsyncConnection, DriverTransactionState
from bothends.stores.guard import Guard
from bothends.stores.steps import AsyncSqlExecutor, Calls, Sql, SqlExecutor, Steps, drive_async, run_async


class RunAbandoned(ThreadAbandoned):
    """A coroutine handler has timed out and ended with ``error``, but something that it has started is still running."""

    def __init__(self, started: StartedWork, culprits: Sequence[Delivery], error: BaseException) -> None:
        super().__init__()
        self.started = started
        self.culprits = culprits
        self.error = error


async def _call_and_await(call: Callable[[], Any]) -> Any:
    result = call()
    return await result if result is not None and inspect.isawaitable(result) else result


@types.coroutine
def _await_step_by_step(coroutine: Coroutine[Any, Any, None], run: Callable[..., Any]) -> Generator[Any, Any]:
    """Awaits a coroutine, and executes each of its steps by calling ``run(step, value)``."""
    step: Callable[[Any], Any] = coroutine.send
    value: Any = None
    while True:
        try:
            waited_for = run(step, value)
        except StopIteration:
            return
        finally:
            # An exception's traceback refers to this frame, so keeping the exception here would create a reference cycle.
            value = None
        try:
            value = yield waited_for
            step = coroutine.send
        except BaseException as error:
            step = coroutine.throw
            value = error


def _has_lost_transaction(guard: Guard) -> bool:
    return guard.guarded and (guard.rolled_back or guard.state() is not DriverTransactionState.OPEN)


class AsyncHandlerRunner(HandlerRunnerBase[AsyncConnection]):
    """Runs coroutine handlers. All calls must be made on one event loop, ``cancel`` and ``close`` included."""

    is_async = True
    contexts = (AwaitTrackingContext, AsyncBatchContext)

    cancelled = False
    """Whether ``cancel`` has ended the current work item, so that the failure is not attributed to the handler."""
    cpu_s = 0.0
    """The CPU time of all this runner's commands and handlers, excluding the loop's other asyncio tasks."""
    _task: asyncio.Task[Any] | None = None
    _timeout: asyncio.Timeout | None = None
    """The timeout of the latest run."""
    _timeout_handle: asyncio.TimerHandle | None = None
    """The timeout handle that ends the current run at its deadline. None between runs."""
    _abandoned: RunAbandoned | None = None
    """Raised once the run's ORM session and connection have been cleaned up."""

    async def drive(self, commands: Commands[None]) -> None:
        """Executes ``commands``. This is the asynchronous version of ``SyncHandlerRunner.drive``. Raises RunAbandoned in
        place of ThreadAbandoned."""
        self._task = asyncio.current_task()
        self.cancelled = False
        try:
            await self.connect()
            await _await_step_by_step(drive_async(commands, self.perform), self._measure_cpu_time)
        except Released, ExtraConnectionFailed:
            raise
        except BaseException as error:
            if self.config.store.dialect.has_server or isinstance(error, RunAbandoned):
                await self.close()
            raise
        finally:
            self._task = None
            await drive_async(self._end_loan(), _call_and_await)

    def _measure_cpu_time(self, step: Callable[[Any], Any], value: Any) -> Any:
        began_s = time.thread_time()
        try:
            return step(value)
        finally:
            self.cpu_s += time.thread_time() - began_s
            del value  # avoids a reference cycle, as in ``_await_step_by_step``

    def cancel(self) -> None:
        """Cancels the current work item, if there is one, which then ends with Released. Only the first call has an effect."""
        if self._task is not None and not self.cancelled:
            self.cancelled = self._task.cancel()

    async def perform(self, command: Command) -> Any:
        if command is ControlCommand.FENCE:
            return self._check_fence()
        attached = self.attached
        try:
            if attached is not None and not self._must_borrow:
                if isinstance(command, Sql):
                    return await attached.connection.execute(command)
                if isinstance(command, CallHandlerCommand):
                    with self._add_log_fields(command.deliveries):
                        return await drive_async(self._call_handler_traced(command, attached), _call_and_await)
            return await drive_async(self._execute_command(command), _call_and_await)
        except asyncio.CancelledError as error:
            if not self.cancelled:
                raise
            raise self._convert_cancellation() from error
        finally:
            if (abandoned := self._abandoned) is not None and isinstance(command, CallHandlerCommand):
                self._abandoned = None
                raise abandoned

    def _convert_cancellation(self) -> Released:
        """Returns the Released error for a cancelled run, and uncancels the asyncio task so that it can still roll back."""
        task = asyncio.current_task()
        if task is not None:
            task.uncancel()
        return Released("the process is stopping, or the partition was given up")

    async def _run_user_code(
        self, call: Callable[[], Any], orm: OrmAdapter, culprits: Sequence[Delivery]
    ) -> BaseException | None:
        """Awaits a handler, and returns its error or None. The handler is cancelled at its timeout, so it registers no culprits
        with the clock thread, and its work item never moves to another thread.

        After a cancellation, errors in the handler's cleanup and the state of its transaction are not attributed to it.
        """
        if not self.permit.enter(()):
            raise Released("the process is stopping")
        timeout_s = self.config.consumer.timeout_s
        limit = self._timeout = asyncio.timeout(None)
        try:
            async with limit:
                self._schedule_timeout(timeout_s)
                try:
                    # Run the handler in a context of its own. An asyncio task would provide one too, but costs two iterations
                    # of the event loop.
                    await _await_step_by_step(self._call_and_finish(call, orm), create_run_context(self.group, culprits).run)
                finally:
                    self._end_run()
        except BaseException as error:
            if self.cancelled:
                raise self._convert_cancellation() from error
            if not limit.expired():
                return error
            if isinstance(error, Permanent | RetryAfter | Transient):
                return self._end_started_work(culprits, error)
        else:
            if self.cancelled:
                raise self._convert_cancellation()
            if not (limit.expired() and self.attached is not None and _has_lost_transaction(self.attached.guard)):
                return None
        return self._end_started_work(culprits, HandlerTimeout(f"the handler ran longer than timeout_s={timeout_s:g}"))

    def _end_started_work(self, culprits: Sequence[Delivery], error: BaseException) -> BaseException:
        """Ends what a timed-out handler has started, or else abandons its run. Returns ``error``."""
        if (scope := self._scope) is None or (started := scope.started) is None:
            return error
        scope.over = True
        if not started.end_if_finished() and self.permit.watches_abandoned_runs:
            self._abandoned = RunAbandoned(started, culprits, error)
        return error

    def _end_run(self) -> None:
        timeout_handle, self._timeout_handle = self._timeout_handle, None
        if timeout_handle is not None:
            timeout_handle.cancel()
        self.permit.leave()

    async def _call_and_finish(self, call: Callable[[], Any], orm: OrmAdapter) -> None:
        try:
            try:
                await call()
            finally:
                end_if_forked(self.process)
                if isinstance(effects := RUNNING.get(), EffectsHandlerScope) and not self._is_overdue():
                    await effects.finish_running_calls()
            if (finishing := orm.finish()) is not None:
                await finishing
        finally:
            # An asyncio task that the handler has left running is still using the connection.
            if self.attached is not None and self.attached.guard.is_busy():
                if (scope := RUNNING.get()) is not None:
                    scope.over = True  # so that the asyncio task sends no further statement
                    note_unfinished(scope.expected)
                await self.attached.guard.wait_until_idle()

    def _bind_guard(self, guard: Guard) -> None:
        guard.overdue = self._is_overdue

    def _is_overdue(self) -> bool:
        return self.cancelled or (self._timeout is not None and self._timeout.expired())

    def _schedule_timeout(self, seconds: float) -> None:
        self._timeout_handle = asyncio.get_running_loop().call_later(seconds, self._expire_or_extend_timeout)

    def _expire_or_extend_timeout(self) -> None:
        assert self._timeout is not None
        if more_s := self.permit.left_s():
            self._schedule_timeout(more_s)
        else:
            self._timeout_handle = None
            if (scope := self._scope) is not None:
                scope.started = scope.started or StartedWork()
                scope.started.handler_task = self._task
                scope.started.note_timeout()
            self._timeout.reschedule(0)

    @contextmanager
    def _suspend_timeout(self) -> Iterator[None]:
        if (timeout_handle := self._timeout_handle) is None:
            yield
            return
        left_s = timeout_handle.when() - asyncio.get_running_loop().time()
        timeout_handle.cancel()
        try:
            yield
        finally:
            # If the timeout handle has changed, the run is over, and the waiter was an asyncio task that its handler left
            # behind.
            if self._timeout_handle is timeout_handle:
                self._schedule_timeout(left_s)

    async def wait_for(self, calls: Calls[Any]) -> Any:
        return await drive_async(calls, _call_and_await)

    def ask(self, steps: Steps[Any], executor: SqlExecutor | AsyncConnection) -> Any:
        return run_async(steps, cast(AsyncSqlExecutor, executor))  # a scope's ``execute`` returns coroutines here

    async def pause(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def _execute_commands(self, commands: Commands[None]) -> None:
        await drive_async(commands, self.perform)
