"""Runs all places of a consumer whose handlers are coroutines. A work is a task on the event loop, and has no thread.

One thread does what must not hold up the loop, which may be the application's: it decodes batches, and reports their outcomes.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
import math
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial

from bothends.handling.running.async_runner import AsyncRunner
from bothends.handling.transactions.commands import Commands, Released
from bothends.worker import handler_thread
from bothends.worker.handler_thread import CrewThread
from bothends.worker.in_flight import InFlight, Phase
from bothends.worker.shared_state import SharedState
from bothends.worker.slot import Place, Wait, Waits
from bothends.worker.work import Work

__all__ = ["LoopThread"]

_LOOK_S = 0.2
"""Seconds between two looks for tasks that must be cancelled."""


class _Task:
    """A place, and what it does now."""

    def __init__(self, shared: SharedState, index: int, woken: Callable[[_Task, None], None]) -> None:
        self.place = Place(shared, index, partial(woken, self, None), self._cpu_used_s)
        assert isinstance(self.place.runner, AsyncRunner)
        self.runner = self.place.runner
        self.steps: Waits[None] | None = None
        self.pause: int | None = None
        """The number of the ``Wait`` that it is in."""
        self._cpu_s = self._resumed_s = 0.0

    def resume(self, error: BaseException | None) -> Commands[None] | Wait | None:
        """Returns what the place waits for next, or None if its work has ended."""
        assert self.steps is not None
        self.pause, self._resumed_s = None, time.thread_time()
        try:
            return next(self.steps) if error is None else self.steps.throw(error)
        except StopIteration:
            self.steps = None
            return None
        finally:
            self._cpu_s += time.thread_time() - self._resumed_s

    def _cpu_used_s(self) -> float:
        return self._cpu_s + time.thread_time() - self._resumed_s + self.runner.cpu_s


class LoopThread(CrewThread):
    """Ends when it has been idle for long, or when the worker stops and its last task has ended."""

    def __init__(self, shared: SharedState, *, connects: bool = False) -> None:
        super().__init__(shared, "bothends-tasks", connects=connects)
        assert shared.loop is not None
        self._loop = shared.loop
        self._tasks: dict[int, _Task] = {}
        self._busy: set[_Task] = set()
        self._ready: deque[tuple[_Task, Future[None] | None]] = deque()
        """Tasks whose commands have ended, or that were woken. Any thread may add one."""
        self._pauses: list[tuple[float, int, _Task]] = []
        """A heap of the ends of ``Wait``."""
        self._numbers = itertools.count()
        self._phase = Phase.RUNNING
        self._look_at_s = 0.0

    def _work(self) -> None:
        if self._connects:  # in a place of its own, so that it takes no work's
            first = self._task(-1)
            self._begin(first, first.place.connect())
        is_idle = False
        while True:
            self._woken.clear()
            self._resume_ready()
            with self._monitor as in_flight:
                work = self._next(in_flight)
                phase = in_flight.phase
                if work is None and not self._busy and (is_idle or phase is not Phase.RUNNING):
                    self.has_retired = True
                    return
            self._look(phase)
            if work is not None:
                task = self._task(work.thread)
                self._begin(task, task.place.run(work))
                is_idle = False
            else:
                is_idle = not self._woken.wait(self._wait_s()) and not self._busy

    def _next(self, in_flight: InFlight) -> Work | None:
        if (index := in_flight.next_place()) is None:
            return None
        consumer = self._shared.config.consumer
        task = self._tasks.get(index)
        most = task.place.batch_size if task is not None else 1 if consumer.at_most_once else consumer.batch_max
        return in_flight.hand_out(index, most, time.monotonic())

    def _task(self, index: int) -> _Task:
        if index not in self._tasks:
            self._tasks[index] = _Task(self._shared, index, self._note_ready)
        return self._tasks[index]

    def _wait_s(self) -> float:
        if not self._busy:
            return handler_thread.IDLE_S
        return max(0.0, min(self._look_at_s, self._pauses[0][0] if self._pauses else math.inf) - time.monotonic())

    # Tasks

    def _begin(self, task: _Task, steps: Waits[None]) -> None:
        task.steps = steps
        self._busy.add(task)
        self._resume(task)

    def _resume(self, task: _Task, error: BaseException | None = None) -> None:
        wanted = task.resume(error)
        if wanted is None:
            self._busy.remove(task)
        elif isinstance(wanted, Wait):
            task.pause = next(self._numbers)
            heapq.heappush(self._pauses, (time.monotonic() + wanted.seconds, task.pause, task))
        else:
            future = asyncio.run_coroutine_threadsafe(task.runner.drive(wanted), self._loop)
            future.add_done_callback(partial(self._note_ready, task))

    def _note_ready(self, task: _Task, future: Future[None] | None) -> None:
        self._ready.append((task, future))
        self._woken.set()

    def _resume_ready(self) -> None:
        for _ in range(len(self._ready)):
            task, future = self._ready.popleft()
            if future is None:
                if task.pause is not None:
                    self._resume(task)
            elif future.cancelled():
                self._resume(task, Released("the process is stopping, or the partition was given up"))
            else:
                self._resume(task, future.exception())
        now_s = time.monotonic()
        while self._pauses and self._pauses[0][0] <= now_s:
            _, number, task = heapq.heappop(self._pauses)
            if task.pause == number:
                self._resume(task)

    def _look(self, phase: Phase) -> None:
        """Cancels the tasks that can no longer commit, and ends the pauses at a stop."""
        has_changed, self._phase = phase is not self._phase, phase
        if has_changed:
            for task in self._busy:
                self._note_ready(task, None)
        if has_changed or time.monotonic() >= self._look_at_s:
            self._look_at_s = time.monotonic() + _LOOK_S
            with self._monitor as in_flight:
                ending = [task for task in self._busy if in_flight.must_cancel(task.place.permit.work)]
            for task in ending:
                self._loop.call_soon_threadsafe(task.runner.cancel)
