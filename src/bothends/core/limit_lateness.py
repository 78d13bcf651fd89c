"""Decides whether a run is too late for its slot of a rate, since it would begin too close to the following ones."""

from __future__ import annotations

from collections.abc import Hashable

__all__ = ["FORFEITS_MAX", "Lateness"]

FORFEITS_MAX = 2
"""Slots that one message may lose in a row. It then runs however late, so that no slowness stops it for good."""
_WEIGHT = 0.2
_REMEMBERED_MAX = 10_000


class Lateness:
    """Threads may share it without a lock, since a lost update only costs time."""

    def __init__(self) -> None:
        self.usual_delay_s = 0.0
        """Seconds from a slot until its handler is called. A delay that all runs have brings none closer together."""
        self._forfeits: dict[Hashable, int] = {}

    def forfeits_slot(self, message: Hashable, delay_s: float, late_s: float) -> bool:
        """Notes a run's delay, and returns whether it needs a new slot. ``late_s`` is what its rates allow."""
        allowed_s = self.usual_delay_s + late_s
        self.usual_delay_s += _WEIGHT * (min(delay_s, allowed_s) - self.usual_delay_s)
        forfeits = self._forfeits.pop(message, 0)
        if delay_s <= allowed_s or forfeits >= FORFEITS_MAX:
            return False
        if len(self._forfeits) >= _REMEMBERED_MAX:
            self._forfeits.clear()
        self._forfeits[message] = forfeits + 1
        return True
