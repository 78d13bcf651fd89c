"""Computes whether more messages can be parked, how fast events arrive, and when a backlog will be gone."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

_RESUME_BELOW_SHARE = 0.9
_WAITING_FACTOR = 10


class ParkedMessageLimits(NamedTuple):
    """The most messages and bytes that may be parked for one consumer. The consumer is paused when it reaches either limit."""

    messages: int = 100_000
    bytes: int = 1_000 * 1024**2

    def for_waiting(self) -> ParkedMessageLimits:
        """Returns the separate, larger capacity for parked messages that wait without using a retry. Those messages do not
        count against the ordinary capacity."""
        return ParkedMessageLimits(self.messages * _WAITING_FACTOR, self.bytes * _WAITING_FACTOR)

    def is_full(self, messages: int, size: int, *, was_full: bool) -> bool:
        """Returns whether the parked messages have reached the limit on count or size. If the capacity ``was_full``, it stays
        full until a tenth of it is free."""
        share = _RESUME_BELOW_SHARE if was_full else 1.0
        return messages >= self.messages * share or size >= self.bytes * share


def drain_s(waiting: int, in_per_s: float, out_per_s: float) -> float | None:
    """Returns the seconds until a backlog of ``waiting`` messages is gone at these rates, or None if it never shrinks."""
    if waiting <= 0:
        return 0.0
    net = out_per_s - in_per_s
    return waiting / net if net > 0 else None


def rate_per_s(ages_s: Sequence[float], counts: Sequence[int] | None = None, *, window_s: float = 60.0) -> float:
    """Returns the events per second over the last ``window_s`` seconds. ``ages_s`` are the ages of the newest
    observations, youngest first; each stands for one event, or for its number in ``counts``. If all of them lie in the
    window there may be older ones that were not read, so the window then ends at the oldest."""
    within = [(age, 1 if counts is None else counts[n]) for n, age in enumerate(ages_s) if age <= window_s]
    if not within:
        return 0.0
    cut = len(within) == len(ages_s) and len(ages_s) > 1
    length_s = within[-1][0] if cut else window_s
    return sum(count for _, count in within) / max(length_s, 0.001)
