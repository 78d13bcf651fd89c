"""Runs the work items of coroutine handlers. Each work item is an asyncio task on the event loop, up to and including its
settling.

Decoding a batch and reporting a failure run user code that may block, and the loop may be the application's. So a pool thread
executes these steps, for one work item of the consumer at a time.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import cast

from bothends.base.started_work import track_started_work
from bothends.base.system.executors import EXECUTOR, SyncToAsyncThread
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner, RunAbandoned
from bothends.engine.handling.transactions.commands import Commands, Released
from bothends.engine.worker.connection_borrower import call_on_loop
from bothends.engine.worker.in_flight import InFlightTracker
from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.engine.worker.slot import HandlerSlot, ReleaseConnectionAndSleep, SlotRequest, Waits
from bothends.engine.worker.thread_pool import HandlerThreadPool


class AsyncHandlerTaskRunner:
    """Runs the work items of a consumer with coroutine handlers as asyncio tasks, and their blocking steps on a pool thread.
    ``finish`` ends a slot's work item under the host's lock. ``fail`` ends it with an error, without the lock.
    ``continue_abandoned`` restarts it after RunAbandoned, under the lock."""

    def __init__(
        self,
        shared: WorkerSharedState,
        threads: HandlerThreadPool,
        finish: Callable[[HandlerSlot], None],
        fail: Callable[[HandlerSlot, BaseException], None],
        continue_abandoned: Callable[[HandlerSlot, RunAbandoned], None],
    ) -> None:
        assert shared.loop is not None
        self._loop = shared.loop
        track_started_work(self._loop)
        self._host = shared.host
        self._threads = threads
        self._executor = ThreadPoolExecutor(thread_name_prefix="asyncio")
        """Runs what this consumer's handlers pass to ``asyncio.to_thread``. It starts its threads on demand."""
        self._sync_to_async_thread = SyncToAsyncThread()
        self._finish = finish
        self._fail = fail
        self._continue_abandoned = continue_abandoned
        self._queue: deque[tuple[HandlerSlot, Waits[None]]] = deque()
        """The work items that need a thread. Only the first one has a thread. Guarded by the host's lock."""
        self._tasks: dict[HandlerSlot, asyncio.Task[None]] = {}
        """Strong references to the running asyncio tasks, because the loop keeps only weak ones."""

    def start(self, slot: HandlerSlot, steps: Waits[None]) -> None:
        """Executes a slot's next step on a pool thread, and then continues in an asyncio task. Like
        ``cancel_those_that_cannot_commit``, this must be called under the host's lock."""
        self._queue.append((slot, steps))
        if len(self._queue) == 1:
            self._submit_first()

    def cancel_those_that_cannot_commit(self, slots: Iterable[HandlerSlot], in_flight: InFlightTracker) -> None:
        for slot in slots:
            if in_flight.must_cancel(slot.permit.work):
                runner = cast(AsyncHandlerRunner, slot.runner)
                self._host.lock.afterwards.append(partial(call_on_loop, self._loop, runner.cancel))

    def close(self) -> None:
        self._executor.shutdown(wait=False)
        self._sync_to_async_thread.close()

    def _submit_first(self) -> None:
        slot, steps = self._queue[0]
        self._threads.submit(partial(self._step_on_thread, slot, steps), partial(self._fail, slot))

    def _step_on_thread(self, slot: HandlerSlot, steps: Waits[None]) -> Callable[[], None]:
        began_s = time.thread_time()
        has_ended = False
        try:
            wanted = next(steps, None)
            slot.cpu_s += time.thread_time() - began_s
            if not (has_ended := wanted is None):
                self._loop.call_soon_threadsafe(self._create_task, slot, steps, wanted)
        except BaseException as error:
            self._fail(slot, error)
        return partial(self._end_step, has_ended)

    def _end_step(self, has_ended: bool) -> None:
        slot, _ = self._queue.popleft()
        if self._queue:
            self._submit_first()
        if has_ended:
            self._finish(slot)

    def _create_task(self, slot: HandlerSlot, steps: Waits[None], wanted: SlotRequest) -> None:
        self._tasks[slot] = self._loop.create_task(self._run(slot, steps, wanted))

    async def _run(self, slot: HandlerSlot, steps: Waits[None], wanted: SlotRequest | None) -> None:
        runner = cast(AsyncHandlerRunner, slot.runner)
        EXECUTOR.set(self._executor)
        self._sync_to_async_thread.select()
        try:
            while wanted is not None and not isinstance(wanted, ReleaseConnectionAndSleep):
                wanted = await _execute(runner, steps, wanted)
            slot.cpu_s, runner.cpu_s = slot.cpu_s + runner.cpu_s, 0.0
            if wanted is not None:
                # However the wait ends, the slot itself checks whether it may continue.
                with contextlib.suppress(TimeoutError, asyncio.CancelledError):
                    await slot.wait_on_loop(wanted)
        except RunAbandoned as run:
            steps.close()
            with self._host.lock:
                self._continue_abandoned(slot, run)
            return
        except Exception as error:
            self._fail(slot, error)
            return
        finally:
            del self._tasks[slot]
        with self._host.lock:
            if wanted is None:
                self._finish(slot)
            else:
                self.start(slot, steps)


async def _execute(runner: AsyncHandlerRunner, steps: Waits[None], commands: Commands[None]) -> SlotRequest | None:
    """Executes the commands, and passes any error back into ``steps``. Returns what the slot yields next, or None if its work
    item is finished."""
    try:
        try:
            await runner.drive(commands)
        except asyncio.CancelledError:
            return steps.throw(Released("the process is stopping, or the partition was given up"))
        except Exception as error:
            return steps.throw(error)
        return next(steps)
    except StopIteration:
        return None
