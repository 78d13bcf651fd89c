"""Starts the work of one consumer, and takes it away from a thread whose handler runs too long.

    work is ready ─▶ a loan is requested ─▶ it is granted: a batch is cut ─▶ pool thread, or task ─▶ settle, end the loan

The lender is the only queue. So work that waits needs no thread, and its batch can still grow.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial
from threading import Event, get_ident

from bothends.core.connection_loans import Loan
from bothends.handling.transactions.commands import Abandoned
from bothends.handling.transactions.delivery import log_fields
from bothends.stores.steps import drive
from bothends.system import deadline
from bothends.system.thread_end import at_thread_end
from bothends.telemetry import logs
from bothends.worker.connection_borrower import connection_kind_of, first_need_of
from bothends.worker.connection_lender import PooledConnection
from bothends.worker.in_flight import InFlight, Phase
from bothends.worker.late_threads import LateThreads
from bothends.worker.shared_state import SharedState
from bothends.worker.slot import Slot, Waits
from bothends.worker.tasks import Tasks
from bothends.worker.thread_pool import ThreadPool
from bothends.worker.work import TimedOut

__all__ = ["Slots"]

_CHECK_EVERY_S = 0.25
"""Most seconds between two checks while work runs. A deadline that is further off when its run begins is met exactly."""
_log = logs.get("worker")


class Slots:
    """For ``retire_process`` see ``LateThreads``. ``wake_poller`` is called when ``InFlight.needs_poll``. The host's lock
    guards the private fields."""

    def __init__(self, shared: SharedState, retire_process: Callable[[], bool] | None, wake_poller: Callable[[], None]) -> None:
        consumer = shared.config.consumer
        self.late_threads = LateThreads(shared, retire_process)
        self.have_ended = Event()
        """Is set when the worker stops, and no work runs."""
        self._shared = shared
        self._host = shared.host
        self._in_flight = shared.in_flight_lock.in_flight
        self._wake_poller = wake_poller
        self._kind = connection_kind_of(consumer)
        self._first_need = None if shared.has_own_connection() else first_need_of(consumer)
        self._tasks = Tasks(shared, self._finish, self._fail) if consumer.is_async else None
        self._threads = ThreadPool(self._host.lock, keeps_threads=True) if shared.has_own_thread() else self._host.threads
        self._slots: dict[int, Slot] = {}
        self._running: set[Slot] = set()
        self._request: Loan[PooledConnection] | None = None
        """The loan for the next work."""
        self._phase = Phase.RUNNING

    def start(self, connections: int | None) -> None:
        """``connections`` is the setting."""
        config = self._shared.config
        consumer = config.consumer
        earlier = self._host.lender.add_worker(consumer, connections)
        is_first = not any(one.topics and connection_kind_of(one) == self._kind for one in earlier)
        with self._shared.in_flight_lock as in_flight:
            self._shared.in_flight_lock.on_news = self._react_to_news
            self._host.clock_thread.add(self._check, self._host.clock)
            for pool in {self._threads, self._host.threads}:
                pool.count_workers(1)
            in_flight.has_news = True
            if consumer.topics and config.store.dialect.has_server and is_first:
                self._start(slot := Slot(self._shared, -1), slot.connect(), self._host.threads)

    def halt(self) -> None:
        """Takes the work from all handlers that still run, so that it is rolled back."""
        with self._shared.in_flight_lock as in_flight:
            self._take_over(in_flight.halt())

    def close(self) -> None:
        with self._host.lock:
            self._host.clock_thread.remove(self._check)
            for pool in {self._threads, self._host.threads}:
                pool.count_workers(-1)
        self._host.lender.remove_worker(self._shared.config.consumer)

    # Under the lock

    def _react_to_news(self) -> None:
        in_flight = self._in_flight
        if in_flight.phase is not self._phase:
            self._phase = in_flight.phase
            self._host.lock.afterwards += [slot.wake for slot in self._running]
            self._host.clock_thread.check_by(0.0)
        try:
            self._start_ready_work(in_flight)
        except Exception as error:
            self._shared.fail(error)
        if self._running:
            self._host.clock_thread.check_by(
                min((now_s := time.monotonic()) + _CHECK_EVERY_S, in_flight.slow_check_at_s(now_s))
            )
        elif in_flight.phase is not Phase.RUNNING:
            self.have_ended.set()
        if in_flight.needs_poll:
            self._host.lock.afterwards.append(self._wake_poller)
        in_flight.has_news = in_flight.needs_poll = False

    def _start_ready_work(self, in_flight: InFlight) -> None:
        lender = self._host.lender
        while (index := in_flight.next_slot()) is not None:
            if self._request is None and self._first_need is not None:
                self._request = lender.request(self._shared.group, self._kind, self._first_need)
            if self._request is not None and lender.is_waiting(self._request, self._react_to_news):
                return
            if (slot := self._slots.get(index)) is None:
                slot = self._slots[index] = Slot(self._shared, index)
            if (work := in_flight.hand_out(index, slot.batch_size, time.monotonic())) is None:
                break
            slot.borrower.spare_loan, self._request = self._request, None
            self._start(slot, slot.process_work(work))
        if self._request is not None:
            lender.end(self._request)
            self._request = None

    def _start(self, slot: Slot, steps: Waits[None], pool: ThreadPool | None = None) -> None:
        self._running.add(slot)
        if self._tasks is None:
            (pool or self._threads).submit(partial(self._run_on_thread, slot, steps), partial(self._fail, slot))
        else:
            self._tasks.start(slot, steps)

    def _finish(self, slot: Slot) -> None:
        self._running.discard(slot)
        slot.borrower.end_spare_loan()
        try:
            slot.settle(self._in_flight)
        except Exception as error:
            self._shared.fail(error)
        self._react_to_news()

    def _take_over(self, late: Sequence[TimedOut]) -> None:
        """Gives each work to a new slot, which needs no loan to get a thread."""
        for one in late:
            old = self._slots[index := one.work.thread]
            self._running.remove(old)
            thread = self.late_threads.add(old, old.thread_id, old.permit.work.effects, one)
            self._host.lock.afterwards.append(old.abandon)
            slot = self._slots[index] = Slot(self._shared, index)
            steps = slot.take_over_timed_out_work(one, thread)
            is_halt = self._in_flight.phase is Phase.HALTED
            self._start(slot, steps if is_halt else self._log_timeout_before(steps, one, len(self.late_threads.by_slot)))

    # Without the lock

    def _run_on_thread(self, slot: Slot, steps: Waits[None]) -> Callable[[], None] | None:
        began_s = time.thread_time()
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
            return None  # an abandoned handler may have left anything behind on this thread
        slot.cpu_s = time.thread_time() - began_s
        return partial(self._finish, slot)

    def _fail(self, slot: Slot, error: BaseException) -> None:
        if isinstance(error, Abandoned):
            _log.debug("abandoned_handler_returned", consumer=self._shared.group)
        else:
            self._shared.fail(error)
        with self._host.lock:
            self.late_threads.note_ended(slot)
            self._finish(slot)

    def _check(self) -> None:
        """Replaces the threads whose handler has run past its deadline, and cancels the tasks that cannot commit."""
        late_threads = self.late_threads
        if not (self._running or late_threads.by_slot or late_threads.problem):
            return
        try:
            with self._shared.in_flight_lock as in_flight:
                self._take_over(in_flight.time_out(now_s := time.monotonic(), deadline.left_s))
                if self._tasks is not None:
                    self._tasks.cancel_those_that_cannot_commit(self._running, in_flight)
                self._host.clock_thread.check_by(
                    min(now_s + _CHECK_EVERY_S, in_flight.slow_check_at_s(now_s), in_flight.next_deadline_s())
                )
            if late_threads.by_slot or late_threads.problem:
                late_threads.check()
        except Exception as error:
            self._shared.fail(error)

    def _log_timeout_before(self, steps: Waits[None], late: TimedOut, abandoned: int) -> Waits[None]:
        """Logs on the new thread. A log handler may block, and the clock thread serves all consumers."""
        timeout_s = self._shared.config.timeout_of(late.culprits[0].handler)
        _log.error(
            "handler_abandoned", **log_fields(self._shared.group, late.culprits), timeout_s=timeout_s, abandoned=abandoned
        )
        yield from steps
