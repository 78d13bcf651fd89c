"""Carries out the commands of a handler transaction on an event loop, and awaits coroutine handlers there."""

from __future__ import annotations

import asyncio
import inspect
import time
import types
from collections.abc import Callable, Coroutine, Generator, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, cast

from bothends.contexts import RUNNING, AsyncBatchContext
from bothends.core.consuming import HandlerTimeout
from bothends.errors import Permanent, RetryAfter, Transient
from bothends.handling.running.context_variables import create_run_context
from bothends.handling.running.forked_children import end_if_forked
from bothends.handling.running.missing_awaits import WatchedContext, note_unfinished
from bothends.handling.running.orm import Orm
from bothends.handling.running.runner_core import RunnerCore
from bothends.handling.transactions.commands import Command, Commands, Control, ExtraConnectionFailed, HandlerCall, Released
from bothends.handling.transactions.delivery import Delivery
from bothends.stores.connection import AsyncConnection, TransactionIs
from bothends.stores.guard import Guard
from bothends.stores.steps import AsyncExecutor, Calls, Executor, Sql, Steps, drive_async, run_async

__all__ = ["AsyncRunner"]


async def _call_and_await(call: Callable[[], Any]) -> Any:
    result = call()
    return await result if result is not None and inspect.isawaitable(result) else result


@types.coroutine
def _await_step_by_step(coroutine: Coroutine[Any, Any, None], run: Callable[..., Any]) -> Generator[Any, Any, None]:
    """Awaits a coroutine, and lets ``run(step, given)`` make each of its steps."""
    step: Callable[[Any], Any] = coroutine.send
    given: Any = None
    while True:
        try:
            waited_for = run(step, given)
        except StopIteration:
            return
        finally:
            given = None  # an error's traceback would refer to this frame, and so itself
        try:
            given = yield waited_for
            step = coroutine.send
        except BaseException as error:
            step = coroutine.throw
            given = error


def _has_lost_transaction(guard: Guard) -> bool:
    return guard.guarded and (guard.rolled_back or guard.state() is not TransactionIs.OPEN)


class AsyncRunner(RunnerCore[AsyncConnection]):
    """Runs coroutine handlers. All calls must be made on one event loop, ``cancel`` and ``close`` included."""

    is_async = True
    contexts = (WatchedContext, AsyncBatchContext)

    cancelled = False
    """Whether ``cancel`` has ended the current work, so that the handler is not taken for the cause."""
    cpu_s = 0.0
    """The processor time of all its commands and handlers, without that of the loop's other tasks."""
    _task: asyncio.Task[Any] | None = None
    _timeout: asyncio.Timeout | None = None
    """The timeout of the latest run."""
    _timer: asyncio.TimerHandle | None = None
    """Ends that run at its deadline, while it lasts."""

    async def drive(self, commands: Commands[None]) -> None:
        """Does the same as ``Runner.drive``."""
        self._task = asyncio.current_task()
        self.cancelled = False
        try:
            await self.connect()
            await _await_step_by_step(drive_async(commands, self.perform), self._measure_cpu_time)
        except (Released, ExtraConnectionFailed):
            raise
        except BaseException:
            if self.config.store.dialect.has_server:
                await self.close()
            raise
        finally:
            self._task = None
            await drive_async(self._end_loan(), _call_and_await)

    def _measure_cpu_time(self, step: Callable[[Any], Any], given: Any) -> Any:
        began_s = time.thread_time()
        try:
            return step(given)
        finally:
            self.cpu_s += time.thread_time() - began_s
            del given  # as in ``_await_step_by_step``

    def cancel(self) -> None:
        """Ends the current work with Released, if there is any. Only the first call has an effect."""
        if self._task is not None and not self.cancelled:
            self.cancelled = self._task.cancel()

    async def perform(self, command: Command) -> Any:
        if command is Control.FENCE:
            return self._check_fence()
        attached = self.attached
        try:
            if attached is not None and not self._must_borrow:
                if isinstance(command, Sql):
                    return await attached.connection.execute(command)
                if isinstance(command, HandlerCall):
                    with self._add_log_fields(command.deliveries):
                        return await drive_async(self._call_handler_traced(command, attached), _call_and_await)
            return await drive_async(self._execute_command(command), _call_and_await)
        except asyncio.CancelledError as error:
            if not self.cancelled:
                raise
            raise self._convert_cancellation() from error

    def _convert_cancellation(self) -> Released:
        """Returns the error for a run that was cancelled. The task itself goes on, so that it can roll back."""
        task = asyncio.current_task()
        if task is not None:
            task.uncancel()
        return Released("the process is stopping, or the partition was given up")

    async def _run_user_code(self, call: Callable[[], Any], orm: Orm, culprits: Sequence[Delivery]) -> BaseException | None:
        """Awaits a handler. It is cancelled at its timeout, so it names no culprits, and its work never goes to another thread.

        Once it is cancelled, the errors of its clean-up and the state of its transaction are not its fault."""
        if not self.permit.enter(()):
            raise Released("the process is stopping")
        timeout_s = self.config.consumer.timeout_s
        limit = self._timeout = asyncio.timeout(None)
        try:
            async with limit:
                self._start_timer(timeout_s)
                try:
                    # A task would have a context of its own too, at the cost of two iterations of the event loop.
                    await _await_step_by_step(self._call_and_finish(call, orm), create_run_context(self.group, culprits).run)
                finally:
                    self._end_run()
        except BaseException as error:
            if self.cancelled:
                raise self._convert_cancellation() from error
            if not limit.expired() or isinstance(error, Permanent | RetryAfter | Transient):
                return error
        else:
            if self.cancelled:
                raise self._convert_cancellation()
            if not (limit.expired() and self.attached is not None and _has_lost_transaction(self.attached.guard)):
                return None
        return HandlerTimeout(f"the handler ran longer than timeout_s={timeout_s:g}")

    def _end_run(self) -> None:
        timer, self._timer = self._timer, None
        if timer is not None:
            timer.cancel()
        self.permit.leave()

    async def _call_and_finish(self, call: Callable[[], Any], orm: Orm) -> None:
        try:
            try:
                await call()
            finally:
                end_if_forked(self.process)
            if (finishing := orm.finish()) is not None:
                await finishing
        finally:
            if self.attached is not None and self.attached.guard.is_busy():  # for a task that the handler has left running
                if (scope := RUNNING.get()) is not None:
                    scope.over = True  # so that the task sends no further statement
                    note_unfinished(scope.expected)
                await self.attached.guard.wait_until_idle()

    def _bind_guard(self, guard: Guard) -> None:
        guard.overdue = self._is_overdue

    def _is_overdue(self) -> bool:
        return self.cancelled or (self._timeout is not None and self._timeout.expired())

    def _start_timer(self, seconds: float) -> None:
        self._timer = asyncio.get_running_loop().call_later(seconds, self._expire_or_extend_timeout)

    def _expire_or_extend_timeout(self) -> None:
        assert self._timeout is not None
        if more_s := self.permit.left_s():
            self._start_timer(more_s)
        else:
            self._timer = None
            self._timeout.reschedule(0)

    @contextmanager
    def _suspend_timeout(self) -> Iterator[None]:
        if (timer := self._timer) is None:
            yield
            return
        left_s = timer.when() - asyncio.get_running_loop().time()
        timer.cancel()
        try:
            yield
        finally:
            if self._timer is timer:  # else a task has waited that its handler has left behind
                self._start_timer(left_s)

    async def wait_for(self, calls: Calls[Any]) -> Any:
        return await drive_async(calls, _call_and_await)

    def ask(self, steps: Steps[Any], executor: Executor | AsyncConnection) -> Any:
        return run_async(steps, cast(AsyncExecutor, executor))  # a scope's ``execute`` returns coroutines here

    async def pause(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def _execute_commands(self, commands: Commands[None]) -> None:
        await drive_async(commands, self.perform)
