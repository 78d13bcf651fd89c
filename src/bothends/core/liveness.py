"""Tells from heartbeats which sessions belong to a frozen process.

Only the watcher's own monotonic clock is used, and only time in which it heard the database counts. So a clock that jumps
elsewhere, or a database that stalls, makes nobody look frozen.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

__all__ = ["Heartbeat", "SessionWatch"]


class Heartbeat(NamedTuple):
    session: str
    beat: int
    """Changes with each renewal."""
    lease_s: float
    """Seconds without a renewal after which the session may be ended."""


class SessionWatch:
    """Remembers for how long each heartbeat has stood still. Keeps only those of the last call. Belongs to one thread."""

    def __init__(self, lease_s: float) -> None:
        self._gap_max_s = lease_s / 2
        self._heard_s = 0.0
        self._still_s: dict[Heartbeat, float] = {}

    def expired(self, heartbeats: Iterable[Heartbeat], now_s: float) -> list[Heartbeat]:
        """Returns the heartbeats that have stood still for their own lease. Call it about every quarter of the watcher's lease,
        with the time after the database has answered. A gap of more than half that lease starts all watching anew.

        One gap counts for at most half of a session's lease: a watcher with a longer lease cannot tell whether the database
        stalled in between."""
        gap_s, self._heard_s = now_s - self._heard_s, now_s
        before = self._still_s if gap_s <= self._gap_max_s else {}
        self._still_s = {one: before[one] + min(gap_s, one.lease_s / 2) if one in before else 0.0 for one in heartbeats}
        return [one for one, still_s in self._still_s.items() if still_s >= one.lease_s]
