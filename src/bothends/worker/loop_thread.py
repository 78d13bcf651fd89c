"""Serves all slots of a consumer whose handlers are coroutines. A work is a task on the event loop, and has no thread.

One thread does what must not block the loop, which may be the application's: it decodes batches, and reports their outcomes.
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
from bothends.worker.handler_thread import PoolThread
from bothends.worker.in_flight import InFlight, Phase
from bothends.worker.shared_state import SharedState
from bothends.worker.slot import Slot, Wait, Waits
from bothends.worker.work import Work

__all__ = ["LoopThread"]

_CHECK_EVERY_S = 0.2
"""Seconds between two checks for tasks that must be cancelled."""


class _SlotTask:
    """A slot of coroutine handlers, with the work that it has in progress."""

    def __init__(self, shared: SharedState, index: int, woken: Callable[[_SlotTask, None], None]) -> None:
        self.slot = Slot(shared, index, partial(woken, self, None), self._cpu_used_s)
        assert isinstance(self.slot.runner, AsyncRunner)
        self.runner = self.slot.runner
        self.steps: Waits[None] | None = None
        self.pause: int | None = None
        """The number of the ``Wait`` that it is in."""
        self._cpu_s = self._resumed_s = 0.0

    def resume(self, error: BaseException | None) -> Commands[None] | Wait | None:
        """Returns what the slot waits for next, or None if its work has ended."""
        assert self.steps is not None
        self.pause = None
        self._resumed_s = time.thread_time()
        try:
            return next(self.steps) if error is None else self.steps.throw(error)
        except StopIteration:
            self.steps = None
            return None
        finally:
            self._cpu_s += time.thread_time() - self._resumed_s

    def _cpu_used_s(self) -> float:
        return self._cpu_s + time.thread_time() - self._resumed_s + self.runner.cpu_s


class LoopThread(PoolThread):
    """Ends when it has been idle for long, or when the worker stops and its last task has ended."""

    def __init__(self, shared: SharedState, *, connects: bool = False) -> None:
        super().__init__(shared, "bothends-tasks", connects=connects)
        assert shared.loop is not None
        self._loop = shared.loop
        self._tasks: dict[int, _SlotTask] = {}
        self._busy_tasks: set[_SlotTask] = set()
        self._ready_tasks: deque[tuple[_SlotTask, Future[None] | None]] = deque()
        """Tasks whose commands have ended, or that were woken. Any thread may add one."""
        self._pauses: list[tuple[float, int, _SlotTask]] = []
        """A heap of the ends of ``Wait``."""
        self._pause_numbers = itertools.count()
        self._phase = Phase.RUNNING
        self._next_check_at_s = 0.0

    def _run_until_idle(self) -> None:
        if self._connects_first:  # in a slot of its own, so that it takes no work's
            first = self._get_or_create_task(-1)
            self._start_task(first, first.slot.connect())
        is_idle = False
        while True:
            self._woken.clear()
            self._resume_ready_tasks()
            with self._in_flight_lock as in_flight:
                work = self._take_next_work(in_flight)
                phase = in_flight.phase
                if work is None and not self._busy_tasks and (is_idle or phase is not Phase.RUNNING):
                    self.has_retired = True
                    return
            self._cancel_tasks_that_cannot_commit(phase)
            if work is not None:
                task = self._get_or_create_task(work.thread)
                self._start_task(task, task.slot.process_work(work))
                is_idle = False
            else:
                is_idle = not self._woken.wait(self._time_until_next_check_s()) and not self._busy_tasks

    def _take_next_work(self, in_flight: InFlight) -> Work | None:
        if (index := in_flight.next_slot()) is None:
            return None
        consumer = self._shared.config.consumer
        task = self._tasks.get(index)
        most = task.slot.batch_size if task is not None else 1 if consumer.at_most_once else consumer.batch_max
        return in_flight.hand_out(index, most, time.monotonic())

    def _get_or_create_task(self, index: int) -> _SlotTask:
        if index not in self._tasks:
            self._tasks[index] = _SlotTask(self._shared, index, self._mark_task_ready)
        return self._tasks[index]

    def _time_until_next_check_s(self) -> float:
        if not self._busy_tasks:
            return handler_thread.IDLE_S
        return max(0.0, min(self._next_check_at_s, self._pauses[0][0] if self._pauses else math.inf) - time.monotonic())

    # Tasks

    def _start_task(self, task: _SlotTask, steps: Waits[None]) -> None:
        task.steps = steps
        self._busy_tasks.add(task)
        self._resume_task(task)

    def _resume_task(self, task: _SlotTask, error: BaseException | None = None) -> None:
        wanted = task.resume(error)
        if wanted is None:
            self._busy_tasks.remove(task)
        elif isinstance(wanted, Wait):
            task.pause = next(self._pause_numbers)
            heapq.heappush(self._pauses, (time.monotonic() + wanted.seconds, task.pause, task))
        else:
            future = asyncio.run_coroutine_threadsafe(task.runner.drive(wanted), self._loop)
            future.add_done_callback(partial(self._mark_task_ready, task))

    def _mark_task_ready(self, task: _SlotTask, future: Future[None] | None) -> None:
        self._ready_tasks.append((task, future))
        self._woken.set()

    def _resume_ready_tasks(self) -> None:
        for _ in range(len(self._ready_tasks)):
            task, future = self._ready_tasks.popleft()
            if future is None:
                if task.pause is not None:
                    self._resume_task(task)
            elif future.cancelled():
                self._resume_task(task, Released("the process is stopping, or the partition was given up"))
            else:
                self._resume_task(task, future.exception())
        now_s = time.monotonic()
        while self._pauses and self._pauses[0][0] <= now_s:
            _, number, task = heapq.heappop(self._pauses)
            if task.pause == number:
                self._resume_task(task)

    def _cancel_tasks_that_cannot_commit(self, phase: Phase) -> None:
        """Cancels the tasks that can no longer commit, and ends the pauses at a stop."""
        has_changed, self._phase = phase is not self._phase, phase
        if has_changed:
            for task in self._busy_tasks:
                self._mark_task_ready(task, None)
        if has_changed or time.monotonic() >= self._next_check_at_s:
            self._next_check_at_s = time.monotonic() + _CHECK_EVERY_S
            with self._in_flight_lock as in_flight:
                ending = [task for task in self._busy_tasks if in_flight.must_cancel(task.slot.permit.work)]
            for task in ending:
                self._loop.call_soon_threadsafe(task.runner.cancel)
