"""Puts the threads and pool jobs that the user's code starts under a scheduler, and says which of them outlive their handler.

Events, queues, futures, semaphores and timers all wait in ``Condition.wait``. That, ``sleep`` and ``join`` are where a thread
gives up its turn. What a library or a coroutine starts runs freely.
"""

from __future__ import annotations

import asyncio
import os
import queue
import sys
import sysconfig
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from types import FrameType, ModuleType
from typing import Any, Protocol

from bothends.base.system import thread_inheritance
from bothends.explorer.world.boundaries import Crash
from bothends.explorer.world.clock import SimulatedClock
from bothends.explorer.world.recorder import EndlessRun, FaultInjectingRunRecorder
from bothends.explorer.world.scheduler import (
    LAST_TURN_S,
    DeterministicScheduler,
    ScheduledThread,
    ThreadWaitTimeoutKind,
    frames_from,
)
from bothends.testing import clients, leftovers
from bothends.testing.guard import SideEffectGuardForTests, SideEffectKind, SourceLocation, is_user_file
from bothends.testing.leftovers import AbortableThreadJob
from bothends.testing.patches import replacing

_STANDARD = sysconfig.get_path("stdlib")
_PACKAGE = os.path.dirname(os.path.dirname(leftovers.__file__))
_WRAPPERS = (__file__, clients.__file__, leftovers.__file__, thread_inheritance.__file__)
_POOLS = "/concurrent/futures/"
_LOOK_S = 0.05


class ThreadSchedulerDependencies(Protocol):
    """The parts of a simulation that thread scheduling needs."""

    recording: FaultInjectingRunRecorder
    """The recording of the current run."""
    clock: SimulatedClock
    guard: SideEffectGuardForTests


@dataclass(eq=False, slots=True)
class _StartedUserThread:
    """A thread, or a job of a thread pool, that the user's code has started."""

    work: threading.Thread | AbortableThreadJob
    actor: ScheduledThread
    where: SourceLocation
    polls: int
    """The scheduler's ``polls`` count when this thread was started."""
    pool: ThreadPoolExecutor | None = None
    is_awaited: bool = False
    """Whether the thread was joined, has passed a signal, or has done nothing that a crash could lose."""
    has_signalled: bool = False
    ended: threading.Lock = field(default_factory=threading.Lock)
    """A lock that is held until the thread is done."""


@dataclass(eq=False, slots=True)
class _HandlerSpawnedThreads:
    """The threads that one run of a handler has started, with their scheduler."""

    scheduler: DeterministicScheduler
    started: list[_StartedUserThread] = field(default_factory=list)
    dying: list[threading.Thread] = field(default_factory=list)
    """Threads that are done, and may still be alive for a moment."""


class _SchedulerThreadLocal(threading.local):
    team: _HandlerSpawnedThreads | None = None
    started: _StartedUserThread | None = None
    is_starting = False
    skipped_s = 0.0
    """Simulated seconds that this thread has waited. Python's own loops around a wait must see them pass."""


@contextmanager
def scheduling(scene: ThreadSchedulerDependencies, modules: Iterable[ModuleType]) -> Iterator[None]:
    """Patches ``threading`` and ``time.sleep`` within the block, so that the user's threads take turns under a scheduler. Enter
    it before ``clients.watched``, which must see the user's own calls."""
    threads = _ThreadingInterceptor(scene)
    with replacing() as put:
        for module in (time, *modules):
            for name in [name for name, value in vars(module).items() if value is threads.plain_sleep]:
                put(module, name, threads.sleep)
        put(threading, "_time", threads.monotonic_s)
        put(queue, "time", threads.monotonic_s)
        for owner, name, method in (
            (threading.Condition, "wait", threads.wait),
            (threading.Condition, "notify", threads.notify),
            (threading.Thread, "start", threads.start),
            (threading.Thread, "join", threads.join),
            (ThreadPoolExecutor, "submit", threads.submit),
            (ThreadPoolExecutor, "shutdown", threads.shut_down),
        ):
            put(owner, name, _with_plain(method, getattr(owner, name)))
        put(threading, "excepthook", partial(_unless_crash, threading.excepthook))
        put(scene.guard, "before_end", threads.end)
        try:
            yield
        finally:
            threads.is_over = True


def _with_plain(method: Callable[..., Any], original: Callable[..., Any]) -> Callable[..., Any]:
    return lambda *arguments, **options: method(original, *arguments, **options)


class _ThreadingInterceptor:
    """The replacements for the methods that start threads and wait for them, which put the user's threads under a scheduler."""

    def __init__(self, scene: ThreadSchedulerDependencies) -> None:
        self._scene = scene
        self.plain_sleep = time.sleep
        self.is_over = False
        self._has_ended_worker = False
        self._plain_join = threading.Thread.join
        self._own = _SchedulerThreadLocal()
        self._teams: dict[bool, _HandlerSpawnedThreads] = {}
        """The thread groups, by whether they serve the second of two concurrent messages."""

    def _find_team(self) -> _HandlerSpawnedThreads | None:
        local = self._own
        return local.team if local.started is not None or local.team in self._teams.values() else None

    def _takes_part(self) -> bool:
        return self._scene.guard.is_up() and self._scene.guard.is_own_thread() and not self._own.is_starting

    # Starting

    def _add(
        self, work: threading.Thread | AbortableThreadJob, may_begin: Callable[[], bool]
    ) -> tuple[_HandlerSpawnedThreads, _StartedUserThread] | None:
        """Registers a thread or pool job with the handler's scheduler, and returns its group and its record. Returns None
        unless a handler's synchronous code starts ``work`` directly."""
        recording = self._scene.recording
        if not (self._takes_part() and recording.running) or asyncio._get_running_loop() is not None:
            return None
        caller = next(frame for frame in _callers() if _POOLS not in frame.f_code.co_filename)
        team = self._find_team()
        if not is_user_file(caller.f_code.co_filename) or (team is None and recording.is_beside in self._teams):
            return None
        if team is None:
            scheduler = DeterministicScheduler(self._scene.clock, recording)
            team = self._own.team = self._teams[recording.is_beside] = _HandlerSpawnedThreads(scheduler)
        where = SourceLocation(caller.f_code.co_filename, caller.f_lineno, caller.f_code.co_name)
        started = _StartedUserThread(work, team.scheduler.add(may_begin), where, team.scheduler.polls)
        started.ended.acquire()
        team.started.append(started)
        return team, started

    @contextmanager
    def _starting(self, team: _HandlerSpawnedThreads, started: _StartedUserThread) -> Iterator[None]:
        self._own.is_starting = True
        try:
            yield
        except BaseException:
            _finish(team, started)
            raise
        finally:
            self._own.is_starting = False

    def start(self, plain: Callable[[threading.Thread], None], thread: threading.Thread) -> None:
        if thread.ident is not None or (added := self._add(thread, lambda: True)) is None:
            plain(thread)
            return
        vars(thread)["run"] = AbortableThreadJob(partial(self._run_thread, *added, thread.run))
        with self._starting(*added):
            plain(thread)

    def submit(self, plain: Callable[..., Future[Any]], pool: ThreadPoolExecutor, job: Any, /, *more: Any, **named: Any) -> Any:
        team = self._find_team()
        threads = team.started if team else []
        ahead = [started.actor for started in threads if started.pool is pool and not started.actor.is_done]
        added = self._add(job, lambda: _is_free(pool, ahead)) if isinstance(job, AbortableThreadJob) else None
        if added is None:
            return plain(pool, job, *more, **named)
        added[1].pool = pool
        added[1].is_awaited = True
        with self._starting(*added):
            future = plain(pool, self._run, *added, partial(job, *more, **named))
        future.add_done_callback(partial(self._end_job, *added))
        return future

    def _end_job(self, team: _HandlerSpawnedThreads, started: _StartedUserThread, future: Any) -> None:
        """Ends the turn of a finished pool job. It calls the future's other callbacks first, since they belong to that turn."""
        local = self._own
        before = local.team, local.started
        if started.actor.ident == threading.get_ident():  # else another thread cancels it
            local.team, local.started = team, started
        callbacks = future._done_callbacks[1:]
        del future._done_callbacks[1:]
        try:
            for callback in callbacks:
                with suppress(Crash, EndlessRun):  # it would end the pool's thread
                    future.add_done_callback(callback)
        finally:
            local.team, local.started = before
            _finish(team, started)

    def _run(self, team: _HandlerSpawnedThreads, started: _StartedUserThread, function: Callable[[], object]) -> object:
        local = self._own
        local.team = team
        local.started = started
        self._scene.guard.started(threading.current_thread())  # a pool's thread may be older than the check
        try:
            team.scheduler.begin(started.actor)
            return function()
        except EndlessRun as error:
            team.scheduler.error = error
            raise
        except Exception as error:
            recording = self._scene.recording
            if recording.applied or started.pool is None:
                summary = f"{type(error).__name__}: {str(error).partition(chr(10))[0]}"
                recording.note("tells" if recording.applied else "logs", f"a thread ends with {summary}")
            raise
        finally:
            local.team = local.started = None

    def _run_thread(self, team: _HandlerSpawnedThreads, started: _StartedUserThread, function: Callable[[], object]) -> None:
        recording = self._scene.recording

        def run() -> None:
            steps = len(recording.boundaries)
            try:
                function()
            finally:
                started.is_awaited |= steps == len(recording.boundaries)

        try:
            with suppress(Crash, EndlessRun):  # the recording or the scheduler knows
                self._run(team, started, run)
        except Exception as error:
            _call_users_hook(error)
        finally:
            team.dying.append(threading.current_thread())
            _finish(team, started)

    # Waiting

    def monotonic_s(self) -> float:
        return time.perf_counter() + self._own.skipped_s

    def _wait(self, until: ThreadWaitTimeoutKind, is_met: Callable[[], bool], timeout_s: float | None) -> bool:
        local = self._own
        clock = self._scene.clock
        # A thread that has no group waits on an empty recording, so that no simulated crash ends its wait.
        team = self._find_team() or _HandlerSpawnedThreads(DeterministicScheduler(clock, FaultInjectingRunRecorder({})))
        began_s = clock.passed_s
        has_met = team.scheduler.wait(local.started.actor if local.started else team.scheduler.first, until, is_met, timeout_s)
        if until is ThreadWaitTimeoutKind.TIMEOUT:
            local.skipped_s += clock.passed_s - began_s if has_met else timeout_s or 0.0
        while team.dying:
            self._plain_join(team.dying.pop(), LAST_TURN_S)
        return has_met

    def sleep(self, seconds: float, /) -> None:
        files = [frame.f_code.co_filename for frame in frames_from(sys._getframe(1))]
        if self.is_over:  # a module that was imported during the check has kept this function
            time.sleep(seconds)
        elif not self._takes_part() or not any(is_user_file(file) or file.startswith(_PACKAGE) for file in files):
            self.plain_sleep(seconds)
        elif self._find_team() is not None or (
            self._scene.recording.running and is_user_file(next(_callers()).f_code.co_filename)
        ):
            self._wait(ThreadWaitTimeoutKind.SLEPT, lambda: False, seconds)
        else:
            self._scene.clock.forward(seconds)

    def _choose_end(self, timeout_s: float | None, *, is_event: bool = False) -> ThreadWaitTimeoutKind | None:
        """Returns which kind of timeout ends a wait of this thread, or None if the wait is left to Python.

        If the handler has started no threads, only a thread outside of the scheduler can end the wait, so its timeout is real.
        The exception is an event on which the handler itself waits, since that is a way to sleep.
        """
        has_team = self._find_team() is not None
        if not self._takes_part() or not (has_team or (is_event and timeout_s is not None)):
            return None
        files = (frame.f_code.co_filename for frame in _callers())
        file = next((file for file in files if "-packages" in file or not file.startswith(_STANDARD)), None)
        is_direct = file is None or is_user_file(file)
        if not has_team:
            is_main = threading.current_thread() is threading.main_thread()
            return ThreadWaitTimeoutKind.TIMEOUT if is_main or (is_direct and self._scene.guard.is_handling()) else None
        if is_direct:
            return ThreadWaitTimeoutKind.TIMEOUT
        return None if (file or "").startswith(_PACKAGE) else ThreadWaitTimeoutKind.REAL_TIMEOUT

    def wait(self, plain: Callable[..., bool], condition: Any, timeout: float | None = None) -> bool:
        is_event = sys._getframe(2).f_code is threading.Event.wait.__code__
        until = self._choose_end(timeout, is_event=is_event)
        if (until is None and not self._may_hang(timeout)) or not condition._is_owned():
            return plain(condition, timeout)
        waiter = threading.Lock()
        waiter.acquire()
        condition._waiters.append(waiter)
        state = condition._release_save()
        try:
            if until is None:
                self._wait_while_alive(lambda: waiter.acquire(timeout=_LOOK_S))
                waiter.release()
            elif self._wait(until, lambda: not waiter.locked(), timeout):
                self._note_signal()
        finally:
            condition._acquire_restore(state)
            if waiter.locked():
                condition._waiters.remove(waiter)
        return not waiter.locked()

    def _may_hang(self, timeout_s: float | None) -> bool:
        """Returns whether the user's code waits without a timeout. The explorer's own waits do not count."""
        if timeout_s is not None or not (self._takes_part() and self._scene.guard.is_handling()):
            return False
        files = (frame.f_code.co_filename for frame in _callers())
        return is_user_file(next((file for file in files if is_user_file(file) or file.startswith(_PACKAGE)), __file__))

    def _wait_while_alive(self, wait_a_little: Callable[[], bool]) -> None:
        """Waits for a thread outside of the scheduler by calling ``wait_a_little`` until it returns True. Raises Crash if the
        check may have ended that thread, and it does not answer."""
        guard = self._scene.guard
        recording = self._scene.recording
        dead_s = 0.0
        while not wait_a_little():
            if recording.dead or self._has_ended_worker:
                dead_s += _LOOK_S
            if dead_s >= LAST_TURN_S:
                recording.has_lost_thread = True
                guard.note(SideEffectKind.LASTS, "waits for a thread that the check has ended", "", None)
                recording.give_up()

    def notify(self, plain: Callable[..., None], condition: threading.Condition, n: int = 1) -> None:
        self._note_signal()
        plain(condition, n)

    def _note_signal(self) -> None:
        if (started := self._own.started) is not None:
            started.is_awaited = started.has_signalled = True

    def join(self, plain: Callable[..., Any], thread: threading.Thread, timeout: float | None = None) -> None:
        team = self._find_team()
        if team is None or thread is threading.current_thread() or self._choose_end(timeout) is None:
            if self._may_hang(timeout):
                self._wait_while_alive(lambda: plain(thread, _LOOK_S) or not thread.is_alive())
            else:
                plain(thread, timeout)
        elif (started := next((entry for entry in team.started if entry.work is thread), None)) is not None:
            started.is_awaited = True
            self._wait(ThreadWaitTimeoutKind.TIMEOUT, lambda: started.actor.is_done, timeout)
        elif thread.ident is None or self._wait(ThreadWaitTimeoutKind.REAL_TIMEOUT, lambda: not thread.is_alive(), timeout):
            plain(thread, timeout)

    def shut_down(self, plain: Callable[..., None], pool: ThreadPoolExecutor, wait: bool = True, **options: bool) -> None:
        team = self._find_team()
        if team is None or not wait or not (jobs := [started.actor for started in team.started if started.pool is pool]):
            plain(pool, wait, **options)
            return
        plain(pool, False, **options)
        self._wait(ThreadWaitTimeoutKind.TIMEOUT, lambda: all(job.is_done for job in reversed(jobs)), None)
        for thread in list(pool._threads):
            self._plain_join(thread)

    # The end of a handler

    def end(self) -> None:
        """Gives the threads of a handler that has returned a last turn, notes those that still had work, and ends them."""
        recording = self._scene.recording
        guard = self._scene.guard
        team = self._find_team() or self._teams.get(recording.is_beside)
        if team is None:
            return
        scheduler = team.scheduler
        unfinished = [started for started in team.started if not started.actor.is_done]
        forgotten = [
            started
            for started in team.started
            if started.actor.is_done and not started.is_awaited and started.polls == scheduler.polls
        ]
        steps = len(recording.boundaries)
        was_running, recording.running = recording.running, True
        with suppress(Crash, EndlessRun):  # the handler's caller asks the recording
            scheduler.give_last_turns()
        recording.running = was_running
        left = [started for started in unfinished if not started.actor.is_done or len(recording.boundaries) > steps]
        self._has_ended_worker |= any(map(_is_idle, left))
        if not (guard.is_disturbed or recording.is_moot or scheduler.error):
            for started in (*forgotten, *left):
                if _is_idle(started) and len(recording.boundaries) == steps:
                    guard.note(SideEffectKind.LASTS, "a thread that waits for more work", "", started.where)
                else:
                    guard.note_left(started.work, started.where)
        scheduler.error = Crash()
        self._teams = {key: other for key, other in self._teams.items() if other is not team}
        for started in team.started:
            job = started.work if isinstance(started.work, AbortableThreadJob) else started.work.run
            if not started.ended.acquire(timeout=LAST_TURN_S) and isinstance(job, AbortableThreadJob):
                job.end()
            if isinstance(started.work, threading.Thread) and started.work.ident is not None:
                started.work.join(LAST_TURN_S if started.actor.is_done else 0.0)


def _is_idle(started: _StartedUserThread) -> bool:
    """Returns whether a thread has exchanged a signal with the others, and waits for the next one."""
    wait = started.actor.wait
    return started.has_signalled and wait is not None and wait.until is ThreadWaitTimeoutKind.TIMEOUT


def _unless_crash(hook: Callable[[Any], object], ended: threading.ExceptHookArgs) -> None:
    if not isinstance(ended.exc_value, Crash):
        hook(ended)


def _call_users_hook(error: Exception) -> None:
    """Passes a thread's ``error`` to ``threading.excepthook`` if the user has installed that hook. Python's own hook and
    pytest's would only print the error, which the finding's timeline already has."""
    hook = threading.excepthook
    if isinstance(hook, partial) and hook.func is _unless_crash:
        hook = hook.args[0]
    if is_user_file(getattr(getattr(hook, "__code__", None), "co_filename", "<")):
        hook(threading.ExceptHookArgs((type(error), error, error.__traceback__, threading.current_thread())))


def _finish(team: _HandlerSpawnedThreads, started: _StartedUserThread) -> None:
    team.scheduler.finish(started.actor)
    started.ended.release()


def _is_free(pool: ThreadPoolExecutor, ahead: list[ScheduledThread]) -> bool:
    """Returns whether ``pool`` has a free thread for a job that is queued behind the jobs ``ahead``."""
    ahead[:] = [actor for actor in ahead if not actor.is_done]
    return len(ahead) < len(pool._threads)


def _callers() -> Iterator[FrameType]:
    return (frame for frame in frames_from(sys._getframe(1)) if frame.f_code.co_filename not in _WRAPPERS)
