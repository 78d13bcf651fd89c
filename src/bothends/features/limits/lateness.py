"""Decides whether a run has missed its time slot under a rate limit, and so would begin too close to the following runs."""

from __future__ import annotations

from collections.abc import Hashable

FORFEITS_MAX = 2
"""How many slots one message may lose in a row. It then runs however late it is, so that slowness cannot block it for ever."""
_WEIGHT = 0.2
_REMEMBERED_MAX = 10_000


class RateSlotLatenessTracker:
    """Tracks how late rate-limited runs begin after their time slots, and decides when a run must give up its slot. Threads may
    share it without a lock, since a lost update only costs time."""

    def __init__(self) -> None:
        self.usual_delay_s = 0.0
        """The usual seconds from a slot until its handler is called. A delay that all runs share does not bring them closer
        together."""
        self._forfeits: dict[Hashable, int] = {}

    def forfeits_slot(self, message: Hashable, delay_s: float, late_s: float) -> bool:
        """Records how long after its time slot a run begins, and returns whether it is so late that it needs a new slot.
        ``late_s`` is the lateness that its rate limits allow beyond the usual delay."""
        allowed_s = self.usual_delay_s + late_s
        self.usual_delay_s += _WEIGHT * (min(delay_s, allowed_s) - self.usual_delay_s)
        forfeits = self._forfeits.pop(message, 0)
        if delay_s <= allowed_s or forfeits >= FORFEITS_MAX:
            return False
        if len(self._forfeits) >= _REMEMBERED_MAX:
            self._forfeits.clear()
        self._forfeits[message] = forfeits + 1
        return True
