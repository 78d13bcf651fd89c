"""Determines from heartbeats which database sessions belong to a frozen process.

Only the watcher's own monotonic clock is used, and only time in which the database answered the watcher counts. So neither a
clock that jumps elsewhere nor a stalled database makes a process look frozen.
"""

from collections.abc import Iterable
from typing import NamedTuple


class SessionHeartbeat(NamedTuple):
    session: str
    beat: int
    """Changes with each renewal."""
    lease_s: float
    """Seconds without a renewal after which the session may be ended."""


class FrozenSessionDetector:
    """Detects frozen database sessions by tracking how long each heartbeat has been unchanged. Remembers only the heartbeats of
    the last call. Must be used by one thread only."""

    def __init__(self, lease_s: float) -> None:
        self._gap_max_s = lease_s / 2
        self._heard_s = 0.0
        self._still_s: dict[SessionHeartbeat, float] = {}

    def expired(self, heartbeats: Iterable[SessionHeartbeat], now_s: float) -> list[SessionHeartbeat]:
        """Returns the heartbeats that have been unchanged for as long as their own lease.

        Call this about every quarter of the watcher's lease, with the time after the database has answered. If more than half
        that lease passes between two calls, all tracking starts again. The time between two calls counts for at most half of a
        session's lease, because a watcher with a longer lease cannot know whether the database stalled in between.
        """
        gap_s, self._heard_s = now_s - self._heard_s, now_s
        before = self._still_s if gap_s <= self._gap_max_s else {}
        self._still_s = {
            heartbeat: before[heartbeat] + min(gap_s, heartbeat.lease_s / 2) if heartbeat in before else 0.0
            for heartbeat in heartbeats
        }
        return [heartbeat for heartbeat, still_s in self._still_s.items() if still_s >= heartbeat.lease_s]
