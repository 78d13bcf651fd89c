"""Adaptive concurrency: decides whether one handler thread works, or all.

Python executes one thread at a time. Further threads gain only the time in which the first one waits, and each change between
threads costs time. Threads that wait for each other look like threads that wait for a server, so whether handlers really wait
can be seen only while one thread works alone. Waits may also be too short to be of use, which shows only when all have tried.
"""

from __future__ import annotations

__all__ = ["SOON_S", "AdaptiveConcurrency"]

SOON_S = 0.02
"""Seconds for which a message may wait behind others while a thread is free."""
_CPU_BOUND, _CPU_BOUND_ON_A_LOOP = 0.4, 0.6
"""Share of one core. A thread that uses less gets help. All threads that use more are tried against one. Coroutines get help
sooner, since a change between them costs less."""
_CPU_BOUND_UNBATCHED = 0.75
"""The same where each message has a transaction of its own. Its thread waits for three more answers, one of them from the disk,
and those are long enough for others to use."""
_WINDOW_S, _WINDOW_MAX_S = 0.2, 6.4
"""Seconds between decisions. The time with all threads doubles whenever one alone has waited again."""
_DIPS, _DIPS_AFTER_SLOWDOWN = 5, 32
"""Tolerated dips: decisions for which half that share is enough. They are granted after one thread has computed, since a relay
beside it takes the interpreter now and then, and after all threads were slower than one. They are counted, so that idle time
does not use them up."""
_IO_BOUND = 0.005
"""Share of their time below which handlers only wait. Hundreds of them occupy a core, but one alone would do little."""
_WEIGHT = 0.2
"""Weight of the newest batch in the average time of a message."""


class AdaptiveConcurrency:
    """Learns from finished batches. Before the first, handlers are taken to be slow and to wait."""

    def __init__(self, *, coroutines: bool = False, singly: bool = False) -> None:
        self.is_single_threaded = False
        """Whether one thread should do all the work."""
        self._cpu_bound_share = _CPU_BOUND_UNBATCHED if singly else _CPU_BOUND_ON_A_LOOP if coroutines else _CPU_BOUND
        self._mean_message_s = SOON_S
        self._parallel_window_s = _WINDOW_S
        self._single_thread_per_s = 0.0
        """Messages a second of one thread, when it last worked alone."""
        self._tolerated_dips = 0
        """Decisions at which one thread may still stay alone with half the share."""
        self._decided_at_s: float | None = None
        self._messages, self._busy_s, self._cpu_s = 0, 0.0, 0.0
        """Totals of the batches since the last decision."""

    def note_batch(self, messages: int, began_s: float, now_s: float, cpu_s: float) -> None:
        """Notes a batch for which its thread has used the processor for ``cpu_s``."""
        if messages:
            self._mean_message_s += _WEIGHT * ((now_s - began_s) / messages - self._mean_message_s)
        if self._decided_at_s is None:
            self._decided_at_s = began_s
        if self.is_single_threaded and began_s < self._decided_at_s:
            return
        self._messages += messages
        self._busy_s = self._busy_s + now_s - began_s
        self._cpu_s = self._cpu_s + cpu_s
        seconds = self._busy_s if self.is_single_threaded else now_s - self._decided_at_s
        # Together, the window must outlast a batch: those of the other threads are not counted before they end.
        if seconds < (_WINDOW_S if self.is_single_threaded else max(self._parallel_window_s, 2 * (now_s - began_s))):
            return
        self._choose_thread_count(self._messages / seconds, self._cpu_s / seconds)
        self._decided_at_s = now_s
        self._messages, self._busy_s, self._cpu_s = 0, 0.0, 0.0

    def _choose_thread_count(self, per_s: float, share: float) -> None:
        if self.is_single_threaded:
            self.is_single_threaded = share >= self._cpu_bound_share / (2 if self._tolerated_dips else 1)
            self._tolerated_dips = max(self._tolerated_dips - 1, _DIPS if share >= self._cpu_bound_share else 0)
            self._single_thread_per_s = per_s
            self._parallel_window_s = (
                _WINDOW_S / 2 if self.is_single_threaded else min(2 * self._parallel_window_s, _WINDOW_MAX_S)
            )
        elif share >= self._cpu_bound_share and self._cpu_s >= _IO_BOUND * self._busy_s:
            self.is_single_threaded = True
            self._tolerated_dips = _DIPS_AFTER_SLOWDOWN if per_s < self._single_thread_per_s else 0

    def estimate_s(self, messages: int) -> float:
        """Returns how long one thread is expected to take for so many messages."""
        return messages * self._mean_message_s

    def is_soon_done(self, messages: int) -> bool:
        """Returns whether so many messages are better handled in one transaction than on several threads."""
        return self.estimate_s(messages) <= SOON_S
