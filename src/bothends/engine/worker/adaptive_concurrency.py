"""Decides whether a consumer's handlers run on one thread or on all of its threads.

Python executes one thread at a time. More threads gain only the time in which the first one waits, and each switch between
threads costs time. Threads that wait for each other look like threads that wait for a server, so whether handlers really wait
for I/O can be measured only while a single thread works. The waits may also be too short to exploit, which shows only after all
threads have been tried.
"""

from __future__ import annotations

SOON_S = 0.02
"""Seconds for which a message may wait behind others while a thread is free."""
_CPU_BOUND, _CPU_BOUND_ON_A_LOOP = 0.4, 0.6
"""The share of one core from which work counts as CPU-bound. If a single thread uses less, more threads are added. If all
threads together use more, a single thread is tried. The threshold is higher for coroutines, because switching between them
costs less."""
_CPU_BOUND_UNBATCHED = 0.75
"""The CPU-bound threshold when each message has its own transaction. The thread then waits for three more answers from the
database, one of them from the disk, and those waits are long enough for other threads to use."""
_WINDOW_S, _WINDOW_MAX_S = 0.2, 6.4
"""Seconds between decisions. The period with all threads doubles each time a single thread turns out to be waiting again."""
_DIPS, _DIPS_AFTER_SLOWDOWN = 5, 32
"""The number of decisions for which half of the CPU-bound threshold is enough to stay single-threaded. The first is granted
after a single thread was CPU-bound, because a relay in the same process takes the interpreter now and then. The second is
granted after all threads were slower than one. Decisions are counted instead of seconds, so that idle time does not use them
up."""
_IO_BOUND = 0.005
"""Handlers that use the CPU for less than this share of their time count as I/O-bound. Hundreds of them can occupy a core, but
a single one would achieve little."""
_WEIGHT = 0.2
"""Weight of the newest batch in the average time of a message."""


class AdaptiveConcurrency:
    """Decides from the timing of finished batches whether handlers should run on one thread or on several. Until the first
    batch has finished, handlers are assumed to be slow and I/O-bound."""

    def __init__(self, *, coroutines: bool = False, singly: bool = False) -> None:
        self.is_single_threaded = False
        """Whether one thread should do all the work."""
        self._cpu_bound_share = _CPU_BOUND_UNBATCHED if singly else _CPU_BOUND_ON_A_LOOP if coroutines else _CPU_BOUND
        self._mean_message_s = SOON_S
        self._parallel_window_s = _WINDOW_S
        self._single_thread_per_s = 0.0
        """The throughput in messages per second that was last measured with a single thread."""
        self._tolerated_dips = 0
        """The number of further decisions at which half of the CPU-bound threshold is enough to stay single-threaded."""
        self._decided_at_s: float | None = None
        self._messages, self._busy_s, self._cpu_s = 0, 0.0, 0.0
        """Totals of the batches since the last decision."""

    def note_batch(self, messages: int, began_s: float, now_s: float, cpu_s: float) -> None:
        """Records a finished batch, for which its thread used ``cpu_s`` of CPU time. Decides on the number of threads once
        enough time has been measured."""
        if messages:
            self._mean_message_s += _WEIGHT * ((now_s - began_s) / messages - self._mean_message_s)
        if self._decided_at_s is None:
            self._decided_at_s = began_s
        # This batch began while all threads were working, so it says nothing about a single thread.
        if self.is_single_threaded and began_s < self._decided_at_s:
            return
        self._messages += messages
        self._busy_s = self._busy_s + now_s - began_s
        self._cpu_s = self._cpu_s + cpu_s
        seconds = self._busy_s if self.is_single_threaded else now_s - self._decided_at_s
        # With several threads, the measuring window must be longer than a batch, because the batches of the other threads are
        # counted only when they end.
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
        """Returns the seconds that one thread is expected to need for this many messages."""
        return messages * self._mean_message_s

    def is_soon_done(self, messages: int) -> bool:
        """Returns whether this many messages are so quick that one transaction is better than spreading them over threads."""
        return self.estimate_s(messages) <= SOON_S
