"""Starts the work items of one consumer, and takes them away from threads whose handler runs too long.

The connection lender is the only queue. So waiting work needs no thread, and its batch can still grow.

    work is ready ─▶ request a connection ─▶ granted: cut a batch ─▶ pool thread or asyncio task ─▶ settle, return it
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial
from threading import Event, get_ident

from bothends.base.started_work import track_signals
from bothends.base.system import deadline
from bothends.base.system.thread_end import at_thread_end
from bothends.core.connection_loans import ConnectionLoan
from bothends.engine.handling.running.async_runner import RunAbandoned
from bothends.engine.handling.transactions.commands import ThreadAbandoned
from bothends.engine.handling.transactions.delivery import log_fields
from bothends.engine.worker.abandoned_threads import AbandonedThreadWatcher
from bothends.engine.worker.connection_borrower import connection_kind_of, first_need_of
from bothends.engine.worker.connection_lender import PooledConnection
from bothends.engine.worker.in_flight import InFlightTracker, WorkerPhase
from bothends.engine.worker.overdue_runs import OverdueRunWatcher
from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.engine.worker.slot import HandlerSlot, Waits
from bothends.engine.worker.tasks import AsyncHandlerTaskRunner
from bothends.engine.worker.thread_pool import HandlerThreadPool, create_single_use_pool
from bothends.engine.worker.work import TimedOutWorkItem
from bothends.stores.steps import drive
from bothends.telemetry import logs

_CHECK_EVERY_S = 0.25
"""The maximum seconds between two timeout checks while work runs. A deadline that is further off than this when its run begins
is met exactly."""
_log = logs.get("worker")


class HandlerRunScheduler:
    """Starts a consumer's ready work items on slots, and replaces slots whose handler has timed out.

    For ``retire_process`` see ``AbandonedThreadWatcher``. ``wake_poller`` is called when ``InFlightTracker.needs_poll`` is set.
    The host's lock guards the private attributes.
    """

    def __init__(
        self, shared: WorkerSharedState, retire_process: Callable[[], bool] | None, wake_poller: Callable[[], None]
    ) -> None:
        track_signals()
        consumer = shared.config.consumer
        self.abandoned_threads = AbandonedThreadWatcher(shared, retire_process)
        self._overdue_runs = OverdueRunWatcher(shared, self.abandoned_threads, retire_process)
        self.have_ended = Event()
        """Set once the worker is stopping and no work item is running."""
        self._has_halted_runs = False
        self._shared = shared
        self._host = shared.host
        self._in_flight = shared.in_flight_lock.in_flight
        self._wake_poller = wake_poller
        self._kind = connection_kind_of(consumer)
        self._first_need = None if shared.has_own_connection() else first_need_of(consumer)
        self._threads = HandlerThreadPool(self._host.lock, keeps_threads=shared.has_own_thread())
        self._tasks = None
        if consumer.is_async:
            self._tasks = AsyncHandlerTaskRunner(shared, self._threads, self._finish, self._fail, self._continue_abandoned)
        self._slots: dict[int, HandlerSlot] = {}
        self._running: set[HandlerSlot] = set()
        self._request: ConnectionLoan[PooledConnection] | None = None
        """The connection loan that was requested for the next work item."""
        self._phase = WorkerPhase.RUNNING

    def start(self, connections: int | None) -> None:
        """Registers the consumer with the host's connection pool and clock thread, and begins to start work.
        ``connections`` is the setting of that name."""
        config = self._shared.config
        consumer = config.consumer
        earlier = self._host.lender.add_worker(consumer, connections)
        is_first = not any(other.topics and connection_kind_of(other) == self._kind for other in earlier)
        with self._shared.in_flight_lock as in_flight:
            self._shared.in_flight_lock.on_news = self._react_to_news
            self._host.clock_thread.add(self._check, self._host.clock)
            in_flight.has_news = True
            # Open one connection ahead, so that the first message need not wait for it. Only the first consumer that needs this
            # kind of connection does so. A separate thread opens it, so that a consumer with one slot keeps a single thread.
            if consumer.topics and config.store.dialect.has_server and is_first:
                self._start(slot := HandlerSlot(self._shared, -1), slot.connect(), create_single_use_pool(self._host.lock))

    def halt(self) -> None:
        """Takes the work items away from all handlers that are still running, so that they are rolled back."""
        with self._shared.in_flight_lock as in_flight:
            self._has_halted_runs = self._has_halted_runs or any(work.begun for work in in_flight.unsettled_work())
            self._take_over(in_flight.halt())

    def has_unfinished_runs(self) -> bool:
        """Returns whether a stop has cut off a handler, or the thread of a timed-out handler is still running."""
        return self._has_halted_runs or bool(self.abandoned_threads.by_slot)

    def has_only_given_up_runs(self) -> bool:
        """Returns whether runs are left, and the process is to end without waiting for any of them."""
        with self._host.lock:
            return bool(self._running) and all(slot.permit.work.is_given_up for slot in self._running)

    def close(self) -> None:
        with self._host.lock:
            self._host.clock_thread.remove(self._check)
            self._threads.close()
        if self._tasks is not None:
            self._tasks.close()
        self._host.lender.remove_worker(self._shared.config.consumer)

    # Under the lock

    def _react_to_news(self) -> None:
        """Reacts to a change in ``InFlightTracker``: starts ready work, schedules the next timeout check, and wakes the poll
        thread if needed."""
        in_flight = self._in_flight
        # The worker has begun to stop, or was halted. Wake the sleeping slots so that they notice at once.
        if in_flight.phase is not self._phase:
            self._phase = in_flight.phase
            self._host.lock.afterwards += [slot.wake for slot in self._running]
            self._host.clock_thread.check_by(0.0)
        try:
            self._start_ready_work(in_flight)
        except Exception as error:
            self._shared.fail(error)
        if self._running:
            now_s = time.monotonic()
            self._host.clock_thread.check_by(min(now_s + _CHECK_EVERY_S, in_flight.slow_check_at_s(now_s)))
        elif in_flight.phase is not WorkerPhase.RUNNING:
            self.have_ended.set()
        if in_flight.needs_poll:
            self._host.lock.afterwards.append(self._wake_poller)
        in_flight.has_news = in_flight.needs_poll = False

    def _start_ready_work(self, in_flight: InFlightTracker) -> None:
        lender = self._host.lender
        while (index := in_flight.next_slot()) is not None:
            if self._request is None and self._first_need is not None:
                self._request = lender.request(self._shared.group, self._kind, self._first_need)
            # No connection is free. Leave the records in the queue, where the batch can still grow. The lender calls back when
            # it grants the loan.
            if self._request is not None and lender.is_waiting(self._request, self._react_to_news):
                return
            if (slot := self._slots.get(index)) is None:
                slot = self._slots[index] = HandlerSlot(self._shared, index)
            if (work := in_flight.hand_out(index, slot.batch_size, time.monotonic())) is None:
                break
            slot.borrower.spare_loan, self._request = self._request, None
            self._start(slot, slot.process_work(work))
        # The work for which this loan was requested is gone. Return it, or it would be kept from other consumers.
        if self._request is not None:
            lender.end(self._request)
            self._request = None

    def _start(self, slot: HandlerSlot, steps: Waits[None], pool: HandlerThreadPool | None = None) -> None:
        self._running.add(slot)
        if self._tasks is None:
            (pool or self._threads).submit(partial(self._run_on_thread, slot, steps), partial(self._fail, slot))
        else:
            self._tasks.start(slot, steps)

    def _finish(self, slot: HandlerSlot) -> None:
        self._running.discard(slot)
        slot.borrower.end_spare_loan()
        try:
            slot.settle(self._in_flight)
        except Exception as error:
            self._shared.fail(error)
        self._react_to_news()

    def _take_over(self, late: Sequence[TimedOutWorkItem]) -> None:
        """Gives each timed-out work item to a new slot, which gets a thread without waiting for a connection."""
        for timed_out in late:
            old = self._slots[index := timed_out.work.thread]
            self._running.remove(old)
            thread = self.abandoned_threads.add(old, old.thread_id, old.permit.work.effects, timed_out)
            self._host.lock.afterwards.append(old.abandon)
            slot = self._slots[index] = HandlerSlot(self._shared, index)
            steps = slot.take_over_timed_out_work(timed_out, thread)
            if self._in_flight.phase is not WorkerPhase.HALTED:
                steps = self._log_timeout_before(steps, timed_out, len(self.abandoned_threads.by_slot))
            self._start(slot, steps)

    def _continue_abandoned(self, slot: HandlerSlot, run: RunAbandoned) -> None:
        """Watches what a timed-out coroutine handler has left running. The handler has ended, so its own slot takes over."""
        started = run.started
        timed_out = TimedOutWorkItem(slot.permit.work, run.culprits, None)
        thread = self.abandoned_threads.add(started, None, timed_out.work.effects, timed_out)
        thread.raised = run.error
        steps = slot.take_over_timed_out_work(timed_out, thread)
        steps = self._log_timeout_before(steps, timed_out, len(self.abandoned_threads.by_slot))
        if started.end_if_finished(otherwise=partial(self._note_ended, started)):
            self.abandoned_threads.note_ended(started)
        self._start(slot, steps)

    # Without the lock

    def _note_ended(self, started: object) -> None:
        with self._host.lock:
            self.abandoned_threads.note_ended(started)

    def _run_on_thread(self, slot: HandlerSlot, steps: Waits[None]) -> Callable[[], None] | None:
        began_s = time.thread_time()
        # This thread owns the slot's connection, and a SQLite connection must be closed by its own thread.
        if slot.thread_id != get_ident() and self._shared.has_own_connection():
            at_thread_end(slot.runner.close)
        slot.thread_id = get_ident()
        try:
            drive(steps, slot.execute_or_wait)
        except BaseException as error:
            try:
                slot.runner.close()
            finally:
                self._fail(slot, error)
            # End this thread instead of reusing it. An abandoned handler may have left any state behind on it.
            return None
        slot.cpu_s = time.thread_time() - began_s
        return partial(self._finish, slot)

    def _fail(self, slot: HandlerSlot, error: BaseException) -> None:
        if isinstance(error, ThreadAbandoned):
            _log.debug("abandoned_handler_returned", consumer=self._shared.group)
        else:
            self._shared.fail(error)
        if (work := slot.permit.work).taken and work.programs is not None:
            work.programs.kill()  # they must not overlap the retry
        with self._host.lock:
            self.abandoned_threads.note_ended(slot)
            self._finish(slot)

    def _check(self) -> None:
        """Replaces the threads whose handler has run past its deadline, cancels the asyncio tasks that can no longer commit,
        and looks for overdue runs."""
        abandoned = self.abandoned_threads
        if not (self._running or abandoned.by_slot or abandoned.problem or self._overdue_runs.is_watching()):
            return
        try:
            with self._shared.in_flight_lock as in_flight:
                self._take_over(in_flight.time_out(now_s := time.monotonic(), deadline.left_s))
                if self._tasks is not None:
                    self._tasks.cancel_those_that_cannot_commit(self._running, in_flight)
                check_at_s = min(now_s + _CHECK_EVERY_S, in_flight.slow_check_at_s(now_s), in_flight.next_deadline_s())
                self._host.clock_thread.check_by(check_at_s)
            if abandoned.by_slot or abandoned.problem:
                abandoned.check()
            self._overdue_runs.check(self._running)
        except Exception as error:
            self._shared.fail(error)

    def _log_timeout_before(self, steps: Waits[None], late: TimedOutWorkItem, abandoned: int) -> Waits[None]:
        """Logs a handler's timeout, and then continues with ``steps``. This happens on the new thread, because a log handler
        may block, and the clock thread serves all consumers."""
        timeout_s = self._shared.config.timeout_of(late.culprits[0].handler)
        fields = log_fields(self._shared.group, late.culprits)
        _log.error("handler_abandoned", **fields, timeout_s=timeout_s, abandoned=abandoned)
        yield from steps
