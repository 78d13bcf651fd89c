"""Runs the ``async def`` tasks of each queue on one event loop, because a client's connections work only on the loop that has
opened them. Queues do not share a loop, because they would share its thread-local state.

A task that makes a blocking call stops its loop. Other calls then begin on loops of their own, and those that have already
begun get the lost time added to their timeouts.
"""

from __future__ import annotations

import asyncio
import os
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress
from contextvars import ContextVar, copy_context
from functools import cache
from typing import Any

from asgiref.sync import SyncToAsync, async_to_sync

from bothends.base.started_work import STARTED, StartedWork, track_started_work
from bothends.base.system.executors import EXECUTOR, route_default_executor
from bothends.base.system.thread_loop import explain_other_loop
from bothends.core.thread_context import empty_context
from bothends.telemetry import logs

_BEGIN_WITHIN_S = 1.0
"""Seconds that a call waits for its queue's loop, before it gets a loop of its own."""
_SAMPLE_EVERY_S = 0.05
_OTHER_LOOP_ADVICE = (
    "an async client works on only one event loop, but each queue has its own, and so has a call that finds its queue's loop "
    "blocked; create a client for each queue, and wrap blocking calls in sync_to_async"
)
_STARTING = threading.Lock()
_CALL: ContextVar[AsyncTaskCall] = ContextVar("bothends_async_task_call")
_log = logs.get("worker")


class _QueueLoop:
    """An event loop that runs until the process ends, since closing it would break the clients that have used it."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.calls: set[AsyncTaskCall] = set()
        """The calls that have begun on this loop, and have not ended."""
        route_default_executor(self.loop)
        track_started_work(self.loop)
        self.loop.set_task_factory(_create_task)
        threading.Thread(target=self._run_forever, name="bothends-task-loop", daemon=True, **empty_context()).start()

    def _run_forever(self) -> None:
        asyncio.set_event_loop(self.loop)
        while True:
            # If an asyncio task calls ``sys.exit`` or stops the loop, the other tasks must still continue.
            with suppress(SystemExit, KeyboardInterrupt):
                self.loop.run_forever()


@cache
def _start_loop(pid: int, consumer: str) -> _QueueLoop:
    """Starts a consumer's loop. A forked process has another ``pid``, and so gets its own loops."""
    return _QueueLoop()


def _create_task(loop: asyncio.AbstractEventLoop, coroutine: Any, /, **options: Any) -> asyncio.Task[Any]:
    """Creates an asyncio task, and records which call has started it, directly or through other asyncio tasks."""
    task = asyncio.Task(coroutine, loop=loop, **options)
    context = options.get("context")
    if (call := _CALL.get(None) if context is None else context.get(_CALL)) is not None:
        call.tasks.add(task)
        task.add_done_callback(call.tasks.discard)
    return task


class AsyncTaskCall:
    """One call of an ``async def`` task, which is cancelled after ``limit_s`` seconds. ``extend_timeout`` is told the seconds
    that the call loses to other calls. To asgiref, this object stands in for an event loop."""

    def __init__(
        self, consumer: str, limit_s: float, extend_timeout: Callable[[float], None], has_timed_out: Callable[[], bool]
    ) -> None:
        with _STARTING:
            self._queue = _start_loop(os.getpid(), consumer)
        self.tasks: set[asyncio.Task[Any]] = set()
        """The unfinished asyncio tasks of this call."""
        self._started = StartedWork()
        self._cancel_at_s = time.monotonic() + limit_s
        self._extend_timeout = extend_timeout
        self._has_timed_out = has_timed_out
        self._timer: asyncio.TimerHandle | None = None
        self._begun: Future[None] = Future()
        """Completed by the queue's loop, or cancelled if the call runs elsewhere, whichever happens first."""
        self._ended = threading.Event()
        self._supervisor = ThreadPoolExecutor(1, thread_name_prefix="bothends-task-call")

    def run(self, function: Callable[..., Awaitable[object]], /, *args: Any, **kwargs: Any) -> object:
        """Awaits a coroutine function, and returns its result. Meanwhile the calling thread runs what the coroutine passes to
        ``sync_to_async``, such as ORM queries."""
        # ``async_to_sync`` finds its loop in these thread-local attributes, as it does in a synchronous view under ASGI.
        outer = vars(SyncToAsync.threadlocal)
        previous = dict(outer)
        outer.update(main_event_loop=self, main_event_loop_pid=os.getpid())
        # Leaving this block waits for the call's ``asyncio.to_thread`` jobs, so that a retry cannot overlap them.
        with ExitStack() as ending, self._supervisor, ThreadPoolExecutor(thread_name_prefix="asyncio") as executor:
            ending.callback(self._kill_programs_after_timeout)
            ending.callback(STARTED.reset, STARTED.set(self._started))
            executor_token, call_token = EXECUTOR.set(executor), _CALL.set(self)
            try:
                return async_to_sync(self._await)(lambda: function(*args, **kwargs))
            except RuntimeError as error:
                explain_other_loop(error, _OTHER_LOOP_ADVICE)
                raise
            finally:
                self._ended.set()
                EXECUTOR.reset(executor_token)
                _CALL.reset(call_token)
                outer.clear()
                outer.update(previous)

    def _kill_programs_after_timeout(self) -> None:
        # The worker gives up on the attempt before the coroutine is cancelled, and retries it even if it returns in between.
        if self._started.is_timed_out or self._has_timed_out():
            self._started.kill_programs()

    # What ``async_to_sync`` needs of an event loop

    def is_running(self) -> bool:
        return True

    def call_soon_threadsafe(self, callback: Callable[..., object], *args: object) -> None:
        callback(*args)

    def create_task(self, coroutine: Coroutine[Any, Any, None]) -> None:
        self._supervisor.submit(copy_context().run, self._supervise, coroutine)

    # On the supervisor's thread

    def _supervise(self, coroutine: Coroutine[Any, Any, None]) -> None:
        loop = self._queue.loop
        loop.call_soon_threadsafe(lambda: loop.create_task(self._begin_on_queue_loop(coroutine)))
        sampled_s = time.monotonic()
        wait([self._begun], _BEGIN_WITHIN_S)
        runs_alone = self._begun.cancel()
        sampled_s = self._grant_time_since(sampled_s)
        if runs_alone:
            with asyncio.Runner() as runner:
                runner.get_loop().set_task_factory(_create_task)
                runner.run(coroutine)
            return
        while not self._ended.wait(_SAMPLE_EVERY_S):
            running = asyncio.current_task(loop)
            if any(running in call.tasks for call in self._queue.calls.copy() if call is not self):
                sampled_s = self._grant_time_since(sampled_s)
            else:
                sampled_s = time.monotonic()

    def _grant_time_since(self, since_s: float) -> float:
        now_s = time.monotonic()
        self._cancel_at_s += now_s - since_s
        self._extend_timeout(now_s - since_s)
        return now_s

    # On the event loop

    async def _begin_on_queue_loop(self, coroutine: Coroutine[Any, Any, None]) -> None:
        if self._begun.set_running_or_notify_cancel():
            self._begun.set_result(None)
            self._queue.calls.add(self)
            try:
                await coroutine
            finally:
                self._queue.calls.discard(self)

    async def _await(self, start: Callable[[], Awaitable[object]]) -> object:
        self._started.handler_task = asyncio.current_task()
        try:
            async with asyncio.timeout(None) as limit:
                self._expire_when_due(limit)
                try:
                    return await start()
                finally:
                    if self._timer is not None:
                        self._timer.cancel()
        except BaseException:
            # After a success the asyncio tasks stay, because they may belong to a shared client.
            await self._cancel_other_tasks()
            raise

    def _expire_when_due(self, limit: asyncio.Timeout) -> None:
        if (left_s := self._cancel_at_s - time.monotonic()) > 0:
            self._timer = asyncio.get_running_loop().call_later(left_s, self._expire_when_due, limit)
        else:
            self._started.note_timeout()
            limit.reschedule(0)

    async def _cancel_other_tasks(self) -> None:
        loop, current = asyncio.get_running_loop(), asyncio.current_task()
        while others := [task for task in self.tasks.copy() if task is not current and task.get_loop() is loop]:
            _log.warning(
                "asyncio_tasks_cancelled",
                coroutines=", ".join(sorted({getattr(task.get_coro(), "__qualname__", "?") for task in others})),
                effect="a failed task had started them; a shared client that needs them no longer works in this process",
                do="start a client's background work with asyncio.create_task(..., context=contextvars.Context())",
            )
            for task in others:
                task.cancel()
            await asyncio.wait(others)
