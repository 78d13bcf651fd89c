"""Decides when a named timer is due, and when a process checks for due timers (ADR 73)."""

from __future__ import annotations

import math
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

BATCH_MAX = 500
"""Most timers that fire in one transaction."""
EVER_S = 100 * 365 * 86_400.0
"""Seconds that a probe looks back to find every due timer."""
SWEEP_S = 10.0
"""Seconds between two sweeps, the probes that search the whole index for due timers."""
_MARGIN_S = 2.0
"""Seconds by which an ordinary probe overlaps the previous one, to find a timer whose transaction commits after its due
time."""
_GATHER_S = 0.02
"""The minimum seconds between two batches that are not full, so that a stream of timers does not cost a commit for each."""
_TICK_S = 0.001
"""Seconds that are added to a due time. SQLite's clock has only milliseconds, so a timer that is just due could be missed."""
_LOCKED_S = 0.1
"""Seconds after which due timers are tried again if none of them could be locked."""


@dataclass(frozen=True, slots=True)
class TimerSet:
    """What ``Timers.set`` has done."""

    id: str
    """The id of the event that fires, unless the timer is set again or cancelled."""
    due_at: datetime
    """When it is due, in UTC and by the database's clock."""
    moved: bool
    """True if a timer of this name was waiting, and has been moved. False if a new one has begun."""


class RelativeOrAbsoluteTime(NamedTuple):
    """A timer's time, given either in seconds from the database's current time or in Unix seconds. With neither, no time is
    set."""

    after_s: float | None = None
    at_s: float | None = None

    def unix_s(self, now_s: float) -> float:
        """Returns this time in Unix seconds, but not earlier than ``now_s``. Returns infinity if no time is set."""
        if self.at_s is not None:
            return max(now_s, self.at_s)
        return math.inf if self.after_s is None else now_s + max(0.0, self.after_s)


class RequestedTimerTimes(NamedTuple):
    """The times that one ``timers.set`` call asks for: when the timer should fire, and the latest time to which it may be
    moved."""

    wanted: RelativeOrAbsoluteTime
    latest: RelativeOrAbsoluteTime


def due_and_latest(times: RequestedTimerTimes, now_s: float, latest_s: float = math.inf) -> tuple[float, float]:
    """Returns a timer's due time and its latest allowed time after a ``set``, as the stores compute them. ``latest_s`` is the
    latest time that earlier calls have allowed."""
    latest_s = min(latest_s, times.latest.unix_s(now_s))
    return min(times.wanted.unix_s(now_s), latest_s), latest_s


class TimerFiringSchedule:
    """Decides when one process fires timers next, and how far into the past its queries search. ``now`` is in monotonic
    seconds.

    A *probe* reads the first due time from the index. Each timer that has fired, or was moved or cancelled, leaves a dead entry
    there until a vacuum. So a probe begins shortly before the first timer that the previous probe found, and only a *sweep*
    begins at the start of the index.
    """

    def __init__(self) -> None:
        self.fire_at = math.inf
        self._since = -math.inf
        self._sweep_at = -math.inf
        self._rest_until = -math.inf

    def back_s(self, now: float) -> float:
        """Returns how many seconds into the past the next query for due timers must search."""
        return EVER_S if now >= self._sweep_at else min(EVER_S, now - self._since)

    def record_probe(self, now: float, back_s: float, due_in_s: float | None) -> None:
        """Records the result of a query for the next due timer, and schedules the next firing. ``back_s`` is how far into the
        past the query searched. ``due_in_s`` is the seconds until the first timer, or None if no timer is due soon."""
        if back_s >= EVER_S:
            self._sweep_at = now + SWEEP_S
        self._since = now + min(0.0, due_in_s or 0.0) - _MARGIN_S
        if due_in_s is None:
            self.fire_at = math.inf
        else:
            self.fire_at = max(now + due_in_s + _TICK_S, self._rest_until)

    def record_batch(self, now: float, fired: int) -> None:
        self.rest(now, 0.0 if fired >= BATCH_MAX else _GATHER_S if fired else _LOCKED_S)

    def rest(self, now: float, seconds: float) -> None:
        """Postpones firing any timers until ``seconds`` after ``now``."""
        self._rest_until = now + seconds
        self.fire_at = max(self.fire_at, self._rest_until)
