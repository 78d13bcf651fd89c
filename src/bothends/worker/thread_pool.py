"""Starts a worker's threads when there is work for them, replaces those whose handler runs too long, and watches the abandoned
ones.

The poll thread uses this, and the in-flight lock calls ``_wake_or_start_thread`` on any thread. Neither touches the threads'
connections.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextvars import copy_context

from bothends.core.connection_loans import WITH_DJANGO
from bothends.handling.transactions.delivery import log_fields
from bothends.system import deadline
from bothends.telemetry import logs
from bothends.worker.connection_borrower import borrows_connections, connection_kind_of
from bothends.worker.handler_thread import HandlerThread, PoolThread
from bothends.worker.in_flight import InFlight, Phase
from bothends.worker.loop_thread import LoopThread
from bothends.worker.shared_state import SharedState
from bothends.worker.work import Stall, TimedOut

__all__ = ["ABANDONED_MAX", "EXIT_STUCK", "ThreadPool"]

ABANDONED_MAX = 4
"""Too many abandoned threads of one consumer are stuck from this number on."""
_ENDS_WITHIN_S = 5.0
"""Seconds that an abandoned thread gets to end before it counts as stuck. One that waits for the database ends at once."""
_ENDING_MAX = 32
"""There are also too many if this many more are abandoned than working. Short timeouts add them quickly."""
EXIT_STUCK = 76
_REMEDY = "give the handlers' calls to other systems timeouts of their own"
_log = logs.get("worker")


class ThreadPool:
    """Python cannot end a thread, so only a new process frees what stuck handlers have taken. ``exit`` ends this process. If it
    is None, the process is the application's: the worker then takes no new work while too many threads are stuck."""

    def __init__(self, shared: SharedState, size: int, exit: Callable[[int], object] | None) -> None:
        self._shared = shared
        self._size = size
        self._exit = exit
        self._context = copy_context()
        """What threads inherit, such as Sentry's scopes: the poll thread's, though a handler's run may start them."""
        self._is_async = shared.config.consumer.is_async
        self.threads: dict[int, PoolThread] = {}
        """By slot; one serves all slots of coroutines. Guarded by the in-flight lock, like the next two."""
        self._retired: list[PoolThread] = []
        """Threads whose slot a new one has, and that may not have ended yet."""
        self._error: BaseException | None = None
        self.problem: str | None = None
        """Why the worker takes no new work. Any thread may read it."""
        self._abandoned: dict[PoolThread, float] = {}
        """Abandoned threads that have not ended, with the time from which each counts as stuck (monotonic seconds)."""

    def start(self, connections: int | None) -> None:
        """``connections`` is the setting."""
        shared = self._shared
        config = self._shared.config
        borrower = config.consumer if borrows_connections(shared) else None
        shared.host.lender.add_worker(borrower, connections, 1 if config.consumer.service.orm is None else WITH_DJANGO)
        has_use = bool(config.consumer.topics) and config.store.dialect.has_server
        connects = has_use and shared.host.lender.is_first_of_kind(connection_kind_of(config.consumer))
        with shared.in_flight_lock as in_flight:
            shared.in_flight_lock.on_news = self._wake_or_start_thread
            in_flight.has_news = True
            if connects:
                self._start_thread(
                    0, LoopThread(shared, connects=True) if self._is_async else HandlerThread(shared, 0, connects=True)
                )

    def close(self) -> None:
        self._shared.host.lender.remove_worker(self._shared.config.consumer)

    @property
    def error(self) -> BaseException | None:
        """The error that has ended a thread, or prevented one from starting."""
        with self._shared.in_flight_lock:
            return next(filter(None, (self._error, *(thread.error for thread in self.threads.values()))), None)

    def _wake_or_start_thread(self, in_flight: InFlight) -> None:
        """Wakes or starts the one thread that may get work now, or wakes all at a stop."""
        if in_flight.phase is not Phase.RUNNING:
            for one in self.threads.values():
                one.wake()
        elif (index := in_flight.next_slot()) is not None:
            index = 0 if self._is_async else index
            if (thread := self.threads.get(index)) is not None and not thread.has_retired:
                thread.wake()
            elif in_flight.has_ready():
                self._retired = [one for one in (*self._retired, thread) if one is not None and not one.has_ended()]
                self._start_thread(index, LoopThread(self._shared) if self._is_async else HandlerThread(self._shared, index))

    def _start_thread(self, index: int, thread: PoolThread) -> None:
        try:
            self._context.run(thread.start)
        except RuntimeError as error:
            self._error = error
        else:
            self.threads[index] = thread

    def join(self, until_s: float) -> bool:
        """Waits for the threads until this monotonic time. Returns whether all have ended."""
        with self._shared.in_flight_lock:
            threads = [*self.threads.values(), *self._retired]
        return all(thread.join(max(0.0, until_s - time.monotonic())) for thread in threads)

    def replace_overdue_threads(self) -> None:
        """Replaces the threads whose handler has run past its deadline."""
        shared = self._shared
        with shared.in_flight_lock as in_flight:
            late = in_flight.time_out(time.monotonic(), deadline.left_s)
        for one in late:
            self._abandoned[self.threads[one.work.thread]] = time.monotonic() + _ENDS_WITHIN_S
            _log.error(
                "handler_abandoned",
                **log_fields(shared.group, one.culprits),
                timeout_s=shared.config.timeout_of(one.culprits[0].handler),
                abandoned=len(self._abandoned),
            )
        if self._abandoned:
            self._react_to_stuck_threads()
        self.replace_threads(late)

    def replace_threads(self, late: Sequence[TimedOut]) -> None:
        """Gives each work to a new thread."""
        for one in late:
            old = self.threads[index := one.work.thread]
            assert isinstance(old, HandlerThread)
            old.slot.abandon()
            with self._shared.in_flight_lock:
                self._start_thread(index, HandlerThread(self._shared, index, one))

    def _react_to_stuck_threads(self) -> None:
        self._abandoned = {thread: stuck_at for thread, stuck_at in self._abandoned.items() if not thread.join(0)}
        now_s = time.monotonic()
        abandoned = len(self._abandoned)
        stuck = sum(stuck_at <= now_s for stuck_at in self._abandoned.values())
        too_many = stuck >= ABANDONED_MAX or abandoned >= self._size + _ENDING_MAX
        if too_many and self._exit is not None:
            _log.critical("too_many_handlers_stuck", abandoned=abandoned, effect="this process restarts", do=_REMEDY)
            self._abandoned = {}
            self._exit(EXIT_STUCK)
        elif too_many != (self.problem is not None):
            self.problem = f"too many handlers are stuck, so it takes no messages; {_REMEDY}" if too_many else None
            with self._shared.in_flight_lock as in_flight:
                in_flight.set_stuck(None if self.problem is None else Stall(now_s, self.problem))
            if too_many:
                _log.critical(
                    "too_many_handlers_stuck",
                    consumer=self._shared.group,
                    abandoned=abandoned,
                    effect="this consumer takes no messages until they end, or the process restarts",
                    do=_REMEDY,
                )
            else:
                _log.info("stuck_handlers_ended", consumer=self._shared.group)
