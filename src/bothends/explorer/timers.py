"""Fires the timers of a run. They fire when nothing else is left to do, or by the fault ``FIRES_FIRST``.

The relay leaves them alone. Otherwise the time that a crash or a retry takes would decide the race with a cancel, and two right
endings would differ.
"""

from __future__ import annotations

from datetime import timedelta

from bothends.core.timers import EVER_S
from bothends.explorer.databases import ExploredDatabase
from bothends.explorer.world.clock import Clock
from bothends.explorer.world.recorder import Recording

__all__ = ["ExploredTimers"]

_MARGIN_S = 0.01


class ExploredTimers:
    def __init__(self, database: ExploredDatabase, clock: Clock, recording: Recording) -> None:
        self._database = database
        self._clock = clock
        self._recording = recording

    def next_due_s(self) -> float | None:
        """Returns the seconds until the first timer is due, or None if none waits."""
        found = [self._database.ask(store.timers.probe(EVER_S, 2 * EVER_S)) for store in self._database.stores]
        return min((max(0.0, wait_s) for wait_s in found if wait_s is not None), default=None)

    def fire_next(self) -> bool:
        """Moves the clock to the first timer, and fires it. Returns whether there was one."""
        if (wait_s := self.next_due_s()) is None:
            return False
        self._recording.consumer = self._recording.message = ""
        self._recording.note("passes", f"{timedelta(seconds=round(wait_s))} passes, until a timer fires")
        self._fire_after(wait_s)
        return True

    def fire_all(self) -> None:
        while (wait_s := self.next_due_s()) is not None and self._fire_after(wait_s):
            pass

    def _fire_after(self, wait_s: float) -> int:
        self._clock.forward(wait_s + _MARGIN_S)
        return sum(self._database.ask_in_transaction(store.timers.fire_inside()) for store in self._database.stores)
