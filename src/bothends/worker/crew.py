"""Starts a worker's handler threads, replaces those whose handler runs too long, and watches the abandoned ones.

Only the poll thread uses this. It never touches their connections.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence

from bothends.handling.transactions.delivery import log_fields
from bothends.telemetry import logs
from bothends.worker.handler_thread import HandlerThread
from bothends.worker.shared_state import SharedState
from bothends.worker.work import Stall, TimedOut

__all__ = ["ABANDONED_MAX", "EXIT_STUCK", "Crew"]

ABANDONED_MAX = 4
"""Too many abandoned threads of one consumer are stuck from this number on."""
_ENDS_WITHIN_S = 5.0
"""Seconds that an abandoned thread gets to end before it counts as stuck. One that waits for the database ends at once."""
_ENDING_MAX = 32
"""There are also too many if this many more are abandoned than working. Short timeouts add them quickly."""
EXIT_STUCK = 76
_REMEDY = "give the handlers' calls to other systems timeouts of their own"
_log = logs.get("worker")


class Crew:
    """Python cannot end a thread, so only a new process frees what stuck handlers hold. ``exit`` ends this process. If it is
    None, the process is the application's: the worker then takes no new work while too many threads are stuck."""

    def __init__(self, shared: SharedState, size: int, exit: Callable[[int], object] | None) -> None:
        self._shared, self._exit = shared, exit
        self.threads = [HandlerThread(shared, index) for index in range(size)]
        self.problem: str | None = None
        """Why the worker takes no new work. Any thread may read it."""
        self._abandoned: dict[HandlerThread, float] = {}
        """Abandoned threads that have not ended, with the time from which each counts as stuck (monotonic seconds)."""

    def start(self) -> None:
        for thread in self.threads:
            thread.start()

    def join(self, until_s: float) -> bool:
        """Waits for the threads until this monotonic time. Returns whether all have ended."""
        return all(thread.join(max(0.0, until_s - time.monotonic())) for thread in self.threads)

    def watch(self) -> None:
        """Replaces the threads whose handler has run past its deadline."""
        shared = self._shared
        with shared.monitor as in_flight:
            late = in_flight.time_out(time.monotonic())
        for one in late:
            self._abandoned[self.threads[one.work.thread]] = time.monotonic() + _ENDS_WITHIN_S
            _log.error(
                "handler_abandoned",
                **log_fields(shared.group, one.culprits),
                timeout_s=shared.config.consumer.timeout_s,
                abandoned=len(self._abandoned),
            )
        if self._abandoned:
            self._count_stuck()
        self.replace(late)

    def replace(self, late: Sequence[TimedOut]) -> None:
        """Gives each work to a new thread."""
        for one in late:
            index = one.work.thread
            self.threads[index].permit.stop_sharing()
            self.threads[index] = HandlerThread(self._shared, index, one)
            self.threads[index].start()

    def _count_stuck(self) -> None:
        self._abandoned = {thread: stuck_at for thread, stuck_at in self._abandoned.items() if not thread.join(0)}
        now_s, abandoned = time.monotonic(), len(self._abandoned)
        stuck = sum(stuck_at <= now_s for stuck_at in self._abandoned.values())
        too_many = stuck >= ABANDONED_MAX or abandoned >= len(self.threads) + _ENDING_MAX
        if too_many and self._exit is not None:
            _log.critical("too_many_handlers_stuck", abandoned=abandoned, effect="this process restarts", do=_REMEDY)
            self._abandoned = {}
            self._exit(EXIT_STUCK)
        elif too_many != (self.problem is not None):
            self.problem = f"too many handlers are stuck, so it takes no messages; {_REMEDY}" if too_many else None
            with self._shared.monitor as in_flight:
                in_flight.jam(None if self.problem is None else Stall(now_s, self.problem))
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
