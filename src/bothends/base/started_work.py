"""Tracks what one call of a coroutine handler has started, because cancelling the handler does not end it: functions on the
threads of an executor, programs, and asyncio tasks.

Python has no hook for the first two, so ``track_started_work`` wraps the methods that start them. The wrappers change nothing
outside a coroutine handler. Asyncio tasks are looked for only at the timeout. So a handler that starts nothing pays nothing.
"""

from __future__ import annotations

import asyncio
import gc
import socket
import subprocess
import threading
from collections.abc import Callable
from concurrent.futures import CancelledError, ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context, ContextVar
from functools import partial, wraps
from typing import Any

from bothends.base.contexts import RUNNING
from bothends.base.system.thread_inheritance import get_inherited
from bothends.base.system.thread_programs import Program, find_running, read_program

STARTED: ContextVar[StartedWork | None] = ContextVar("bothends_started_work", default=None)
"""Set where the running handler does not identify the owner: in an executor's job, and in an ``async def`` Django task."""
RUNNING_JOBS: set[object] = set()
"""The tracked functions that run now in this process. Python waits for them before it exits."""
_MARK = "_bothends_tracks_started_work"
_PRUNE_EVERY = 256


class StartedWork:
    """What one handler call has started. Any thread may add to it, but its timeout must be handled on the event loop."""

    def __init__(self) -> None:
        self.programs: set[Program] = set()
        self.is_timed_out = False
        self._lock = threading.Lock()
        self._unfinished: set[object] = set()
        """The functions that are running, and after the timeout also the asyncio tasks."""
        self._has_ended = False
        self._on_end: Callable[[], None] | None = None
        self._call_jobs: set[_CallJob] = set()
        self._cancelled_calls: list[object] = []
        """The ``ctx.once`` calls that raise CancelledError once their outcome is stored."""
        self._shielded: set[asyncio.Task[Any]] = set()

    def add_program(self, pid: int) -> None:
        if (program := read_program(pid)) is not None:
            with self._lock:
                self.programs.add(program)
                if len(self.programs) % _PRUNE_EVERY == 0:
                    self.programs &= find_running(self.programs)

    def start_job(self, submit: Callable[[Callable[[], Any]], asyncio.Future[Any]], function: Callable[[], Any]) -> Any:
        """Passes ``function`` to an executor through ``submit``, and returns the future of its result."""
        if not (calls := get_inherited()):
            return submit(partial(self._run_job, function, None))
        job = _CallJob(partial(self._cancelled_calls.append, calls[0]))
        job.follow(submit(partial(self._run_job, function, job)))
        self._call_jobs.add(job)
        job.add_done_callback(self._call_jobs.discard)
        return job

    def _run_job(self, function: Callable[[], Any], job: _CallJob | None) -> Any:
        with self._lock:
            if self._has_ended:  # the job was still queued, and the retry may have begun
                raise CancelledError
            self._unfinished.add(running := object())
        RUNNING_JOBS.add(running)
        if job is not None:
            job.has_begun = True
        token = STARTED.set(self)
        try:
            return function()
        finally:
            STARTED.reset(token)
            RUNNING_JOBS.discard(running)
            self._note_finished(running)

    def _note_finished(self, finished: object) -> None:
        with self._lock:
            self._unfinished.discard(finished)
            on_end = None if self._unfinished else self._on_end
            if on_end is not None:
                self._has_ended, self._on_end = True, None
        if on_end is not None:
            on_end()

    def note_timeout(self, scope: object = None) -> None:
        """Must be called just before the handler is cancelled. Its cleanup may kill a shell, after which that shell's programs
        cannot be found, and the cancellation removes the trace of ``asyncio.shield``."""
        self.is_timed_out = True
        with self._lock:
            self.programs |= find_running(self.programs)
        for job in self._call_jobs:
            job.postpones_cancellation = job.has_begun
        if scope is not None:
            self._shielded = {task for task in _find_tasks(scope) if _is_shielded(task)}

    def resume_cancellation(self, call: object) -> None:
        """Raises the cancellation that was postponed until the end of this ``ctx.once`` call, if there is one."""
        if any(cancelled is call for cancelled in self._cancelled_calls):
            raise asyncio.CancelledError

    def cancel_tasks(self, scope: object) -> tuple[list[asyncio.Task[Any]], set[str]]:
        """Cancels the asyncio tasks that a timed-out handler has left, unless they are shielded or inside a ``ctx.once`` call.
        Returns all of them, and the names of those that it has cancelled."""
        tasks = [task for task in _find_tasks(scope) if task is not asyncio.current_task()]
        with self._lock:
            self._unfinished.update(tasks)
        cancelled: set[str] = set()
        for task in tasks:
            task.add_done_callback(self._note_finished)
            if not (task.cancelling() or task in self._shielded or _get_context(task).copy().run(get_inherited)):
                task.cancel()
                cancelled.add(getattr(task.get_coro(), "__qualname__", "?"))
        return tasks, cancelled

    def end_if_finished(self, otherwise: Callable[[], None] | None = None) -> bool:
        """Returns whether no function and no asyncio task is left. If any is, the thread that finishes the last one calls
        ``otherwise``. No further function begins after that."""
        with self._lock:
            self._has_ended = not self._unfinished
            self._on_end = None if self._has_ended else otherwise
            return self._has_ended


class _CallJob(asyncio.Future[Any]):
    """The result of a function that a ``ctx.once`` call runs on a thread. The thread goes on after a cancellation, so the
    handler's timeout would only lose that result. The call is therefore allowed to finish first."""

    has_begun = postpones_cancellation = False

    def __init__(self, on_postponed: Callable[[], None]) -> None:
        super().__init__()
        self._on_postponed = on_postponed

    def follow(self, inner: asyncio.Future[Any]) -> None:
        self._inner = inner
        inner.add_done_callback(self._copy_outcome)

    def _copy_outcome(self, inner: asyncio.Future[Any]) -> None:
        if inner.cancelled():
            super().cancel()
        elif self.done():
            inner.exception()  # so that asyncio does not log it
        elif (error := inner.exception()) is not None:
            self.set_exception(error)
        else:
            self.set_result(inner.result())

    def cancel(self, msg: Any | None = None) -> bool:
        if self.postpones_cancellation and not self.done():
            self.postpones_cancellation = False  # a second cancellation, as at the stop timeout, takes effect
            self._on_postponed()
            return True
        self._inner.cancel()
        return super().cancel(msg)


def _find_tasks(scope: object) -> list[asyncio.Task[Any]]:
    return [task for task in asyncio.all_tasks() if _get_context(task).get(RUNNING) is scope]


def _get_context(task: Any) -> Context:
    if hasattr(task, "get_context"):
        return task.get_context()  # type: ignore[no-any-return]
    # Python 3.11 hides a task's context, but gives it to the garbage collector before those of the task's callbacks.
    found = (getattr(task, "_context", None), *gc.get_referents(task))
    return next((context for context in found if isinstance(context, Context)), Context())


def _is_shielded(task: asyncio.Task[Any]) -> bool:
    """Only the names of its callbacks show that a task was passed to ``asyncio.shield``."""
    callbacks = getattr(task, "_callbacks", None) or ()
    return any(getattr(callback, "__qualname__", "").startswith("shield.") for callback, _ in callbacks)


def _find_owner() -> StartedWork | None:
    """Returns the record of the handler call that the current code belongs to. What a finished call has left running, such as
    a shared client's background task, belongs to none."""
    if (started := STARTED.get()) is not None:
        return started
    scope: Any = RUNNING.get()
    if not getattr(getattr(scope, "runner", None), "is_async", False):
        return None
    if scope.started is None and not scope.over:
        scope.started = StartedWork()
    started = scope.started
    return started if started is not None and (started.is_timed_out or not scope.over) else None


def track_started_work(loop: asyncio.AbstractEventLoop) -> None:
    """Makes ``loop`` and the ``subprocess`` module report what coroutine handlers start. May be repeated."""
    _wrap(subprocess.Popen, "__init__", _wrap_popen)
    _wrap(loop, "run_in_executor", _wrap_run_in_executor)
    if not isinstance(loop, asyncio.BaseEventLoop):  # uvloop does not use ``subprocess``
        _wrap(loop, "subprocess_exec", _wrap_subprocess_method)
        _wrap(loop, "subprocess_shell", _wrap_subprocess_method)


def _wrap(owner: object, name: str, make_wrapper: Callable[[Any], Callable[..., Any]]) -> None:
    with suppress(AttributeError, TypeError):  # an extension type may accept no attributes
        if not hasattr(original := getattr(owner, name), _MARK):
            wrapper = wraps(original)(make_wrapper(original))
            setattr(wrapper, _MARK, True)
            setattr(owner, name, wrapper)


def _wrap_popen(original: Callable[..., None]) -> Callable[..., None]:
    def start(process: subprocess.Popen[Any], /, *arguments: Any, **options: Any) -> None:
        original(process, *arguments, **options)
        if (started := _find_owner()) is not None:
            started.add_program(process.pid)

    return start


def _wrap_subprocess_method(original: Callable[..., Any]) -> Callable[..., Any]:
    async def start(*arguments: Any, **options: Any) -> Any:
        transport, protocol = await original(*arguments, **options)
        if (started := _find_owner()) is not None:
            started.add_program(transport.get_pid())
        return transport, protocol

    return start


def _wrap_run_in_executor(original: Callable[..., Any]) -> Callable[..., Any]:
    def run_in_executor(executor: Any, func: Callable[..., Any], *arguments: Any) -> Any:
        # Other executors pickle their jobs. Looking up a host's name has no effect that a retry must wait for.
        is_tracked = executor is None or (isinstance(executor, ThreadPoolExecutor) and not _has_interpreters(executor))
        if not is_tracked or func is socket.getaddrinfo or (started := _find_owner()) is None:
            return original(executor, func, *arguments)
        return started.start_job(partial(original, executor), partial(func, *arguments))

    return run_in_executor


def _has_interpreters(executor: ThreadPoolExecutor) -> bool:
    return any(cls.__name__ == "InterpreterPoolExecutor" for cls in type(executor).__mro__)
