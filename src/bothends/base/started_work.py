"""Tracks what one call of a coroutine handler has started, because cancelling the handler does not end it: functions on the
threads of an executor, programs, and ``ctx.once`` calls in other asyncio tasks.

An asyncio task or a function that the cancellation does not reach may belong to a shared client, and serve other messages. So
it is left alone, together with the programs that it has started.

Python has no hook for functions and programs, so ``track_started_work`` wraps the methods that start them. The wrappers do
nothing outside a handler, and a handler that starts nothing pays nothing. Plain handlers use only ``track_signals``.
"""

from __future__ import annotations

import asyncio
import socket
import subprocess
import threading
from collections.abc import Callable
from concurrent.futures import CancelledError, ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial, wraps
from typing import Any

from bothends.base.contexts import RUNNING
from bothends.base.system.thread_inheritance import get_inherited
from bothends.base.system.thread_programs import Program, find_running, get_current_run, kill_programs, read_program

STARTED: ContextVar[StartedWork | None] = ContextVar("bothends_started_work", default=None)
"""Set where the running handler does not identify the owner: in an ``async def`` Django task."""
RUNNING_JOBS: set[object] = set()
"""The tracked functions that run now in this process. Python waits for them before it exits."""
_MARK = "_bothends_tracks_started_work"
_PRUNE_EVERY = 256


@dataclass(eq=False, slots=True)
class _Origin:
    """Where a program is started: in an asyncio task, or in a function that this task has passed to an executor."""

    owner: StartedWork
    task: asyncio.Task[Any] | None
    job: asyncio.Future[Any] | None = None
    calls: tuple[object, ...] = field(default_factory=get_inherited)
    """The ``ctx.once`` calls within which the task or function was running."""

    def is_cancelled_job(self) -> bool:
        return self.job is not None and self.job.cancelled()

    def goes_on(self) -> bool:
        if self.job is not None and not self.job.done():
            return True
        task = self.task
        return not (task is None or task is self.owner.handler_task or task.done() or task.cancelling())


class _ThreadState(threading.local):
    origin: _Origin | None = None
    """The function that this thread runs. A context variable would be hidden by the context of ``asyncio.to_thread``."""


_THREAD = _ThreadState()


class StartedWork:
    """What one handler call has started. Any thread may add to it, but its timeout must be handled on the event loop."""

    def __init__(self) -> None:
        self.is_timed_out = False
        self.handler_task: asyncio.Task[Any] | None = None
        """The asyncio task that runs the handler. Its programs are killed although it outlasts the handler."""
        self._lock = threading.RLock()  # a finalizer may signal a program while its thread holds this
        self._programs: dict[Program, _Origin] = {}
        self._running_jobs: set[_Origin] = set()
        self._running_calls: set[object] = set()
        self._on_end: Callable[[], None] | None = None
        self._call_jobs: set[_CallJob] = set()
        self._cancelled_calls: list[object] = []
        """The ``ctx.once`` calls that raise CancelledError once their outcome is stored."""

    def add_program(self, pid: int, origin: _Origin) -> None:
        if (program := read_program(pid)) is not None:
            with self._lock:
                self._programs[program] = origin
                if len(self._programs) % _PRUNE_EVERY == 0:
                    self._programs = {old: where for old, where in self._programs.items() if read_program(old.pid) == old}

    def note_descendants(self, pid: int) -> None:
        """Notes the descendants of a program of this call, which cannot be found once that program has ended."""
        if (program := read_program(pid)) is not None and (origin := self._programs.get(program)) is not None:
            descendants = find_running({program})
            with self._lock:
                self._programs.update(dict.fromkeys(descendants, origin))

    def spare_programs(self, call: object) -> None:
        with self._lock:
            self._programs = {
                program: origin for program, origin in self._programs.items() if all(own is not call for own in origin.calls)
            }

    def start_job(self, submit: Callable[[Callable[[], Any]], asyncio.Future[Any]], function: Callable[[], Any]) -> Any:
        """Passes ``function`` to an executor through ``submit``, and returns the future of its result."""
        origin = _Origin(self, _get_current_task())
        call_job = _CallJob(partial(self._cancelled_calls.append, calls[0])) if (calls := get_inherited()) else None
        origin.job = submit(partial(self._run_job, function, origin, call_job))
        if call_job is None:
            return origin.job
        call_job.follow(origin.job)
        self._call_jobs.add(call_job)
        call_job.add_done_callback(self._call_jobs.discard)
        return call_job

    def _run_job(self, function: Callable[[], Any], origin: _Origin, call_job: _CallJob | None) -> Any:
        with self._lock:
            if origin.is_cancelled_job():  # the job was still queued, and the retry may have begun
                raise CancelledError
            self._running_jobs.add(origin)
        RUNNING_JOBS.add(origin)
        if call_job is not None:
            call_job.has_begun = True
        outer, _THREAD.origin = _THREAD.origin, origin
        try:
            return function()
        finally:
            _THREAD.origin = outer
            RUNNING_JOBS.discard(origin)
            self.note_finished(origin)

    def add_call(self, call: object) -> None:
        """Notes a ``ctx.once`` call that can outlast the handler. ``note_finished`` must follow."""
        with self._lock:
            self._running_calls.add(call)

    def note_finished(self, job_or_call: object) -> None:
        with self._lock:
            self._running_jobs.discard(job_or_call)
            self._running_calls.discard(job_or_call)
            if (on_end := self._on_end) is None or self._is_unfinished():
                return
            self._on_end = None
        self.kill_programs()
        on_end()

    def _is_unfinished(self) -> bool:
        return bool(self._running_calls) or any(job.is_cancelled_job() for job in self._running_jobs)

    def note_timeout(self) -> None:
        """Must be called just before the handler is cancelled. Its cleanup may kill a shell, after which that shell's programs
        cannot be found."""
        self.is_timed_out = True
        with self._lock:
            for program, origin in self._programs.copy().items():
                self._programs.update(dict.fromkeys(find_running({program}), origin))
        for job in self._call_jobs:
            job.postpones_cancellation = job.has_begun

    def resume_cancellation(self, call: object) -> None:
        """Raises the cancellation that was postponed until the end of this ``ctx.once`` call, if there is one."""
        if any(cancelled is call for cancelled in self._cancelled_calls):
            raise asyncio.CancelledError

    def kill_programs(self) -> None:
        """Kills the programs, except those of the asyncio tasks and functions that go on."""
        with self._lock:
            ended = {program for program, origin in self._programs.items() if not origin.goes_on()}
        kill_programs(ended)

    def end_if_finished(self, otherwise: Callable[[], None] | None = None) -> bool:
        """Kills the programs and returns True if no cancelled function and no call is still running. If any is, the thread
        that finishes the last one kills the programs and calls ``otherwise``."""
        with self._lock:
            if self._is_unfinished():
                self._on_end = otherwise
                return False
        self.kill_programs()
        return True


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


def _get_current_task() -> asyncio.Task[Any] | None:
    loop = asyncio._get_running_loop()
    return None if loop is None else asyncio.current_task(loop)


def _note_program(pid: int) -> None:
    if (origin := _THREAD.origin) is not None:
        origin.owner.add_program(pid, origin)
    elif (started := find_owner()) is not None:
        started.add_program(pid, _Origin(started, _get_current_task()))


def find_owner() -> StartedWork | None:
    """Returns the record of the handler call that the current code belongs to. What a finished call has left running, such as
    a shared client's background task, belongs to none."""
    if (started := STARTED.get()) is not None:
        return started
    scope: Any = RUNNING.get()
    if not getattr(getattr(scope, "runner", None), "is_async", False):
        return None
    if scope.over:
        return None
    started = scope.started = scope.started or StartedWork()
    return started


def prepare_to_spare_programs(call: object) -> Callable[[], None]:
    """Must precede the function of a ``ctx.once`` call. Returns what to call once that function has returned, so that its
    programs survive a timeout. A retry gets the stored result, and does not start them again."""
    if (run := get_current_run()) is not None:
        return partial(run.spare_children, other_than=run.list_children())
    scope = RUNNING.get()

    def spare() -> None:
        if (started := getattr(scope, "started", None)) is not None:
            started.spare_programs(call)

    return spare


def track_started_work(loop: asyncio.AbstractEventLoop) -> None:
    """Makes ``loop`` and the ``subprocess`` module report what coroutine handlers start. May be repeated."""
    track_signals()
    _wrap(subprocess.Popen, "__init__", _wrap_popen)
    _wrap(loop, "run_in_executor", _wrap_run_in_executor)
    if not isinstance(loop, asyncio.BaseEventLoop):  # uvloop does not use ``subprocess``
        _wrap(loop, "subprocess_exec", _wrap_subprocess_method)
        _wrap(loop, "subprocess_shell", _wrap_subprocess_method)


def track_signals() -> None:
    """Makes the ``subprocess`` module report when a plain handler, or a coroutine's function on a thread, signals a program.
    ``subprocess.run`` kills only the shell that it has started, and leaves that shell's current command running."""
    _wrap(subprocess.Popen, "send_signal", _wrap_send_signal)


def _wrap(owner: object, name: str, make_wrapper: Callable[[Any], Callable[..., Any]]) -> None:
    with suppress(AttributeError, TypeError):  # an extension type may accept no attributes
        if not hasattr(original := getattr(owner, name), _MARK):
            wrapper = wraps(original)(make_wrapper(original))
            setattr(wrapper, _MARK, True)
            setattr(owner, name, wrapper)


def _wrap_popen(original: Callable[..., None]) -> Callable[..., None]:
    def start(process: subprocess.Popen[Any], /, *arguments: Any, **options: Any) -> None:
        original(process, *arguments, **options)
        _note_program(process.pid)

    return start


def _wrap_send_signal(original: Callable[..., None]) -> Callable[..., None]:
    def send_signal(process: subprocess.Popen[Any], /, *arguments: Any, **options: Any) -> None:
        if (origin := _THREAD.origin) is not None:
            origin.owner.note_descendants(process.pid)
        elif (run := get_current_run()) is not None:
            run.note(process.pid)
        original(process, *arguments, **options)

    return send_signal


def _wrap_subprocess_method(original: Callable[..., Any]) -> Callable[..., Any]:
    async def start(*arguments: Any, **options: Any) -> Any:
        transport, protocol = await original(*arguments, **options)
        _note_program(transport.get_pid())
        return transport, protocol

    return start


def _wrap_run_in_executor(original: Callable[..., Any]) -> Callable[..., Any]:
    def run_in_executor(executor: Any, func: Callable[..., Any], *arguments: Any) -> Any:
        # Other executors pickle their jobs. Looking up a host's name has no effect that a retry must wait for.
        is_tracked = executor is None or (isinstance(executor, ThreadPoolExecutor) and not _has_interpreters(executor))
        if not is_tracked or func is socket.getaddrinfo or (started := find_owner()) is None:
            return original(executor, func, *arguments)
        return started.start_job(partial(original, executor), partial(func, *arguments))

    return run_in_executor


def _has_interpreters(executor: ThreadPoolExecutor) -> bool:
    return any(cls.__name__ == "InterpreterPoolExecutor" for cls in type(executor).__mro__)
