"""In-memory timers with their own virtual clock, for the handler contexts of unit tests."""

from __future__ import annotations

import math
import time
from datetime import UTC, datetime, timedelta

from bothends.base.timers import SetTimerArguments, TimerSet, due_and_latest

_NEVER = (math.inf, math.inf)


class InMemoryTimers:
    """In-memory timers for a unit test's handler context. ``waiting`` maps timer names to their events. An entry that the test
    adds there directly never becomes due unless the handler sets that timer."""

    def __init__(self) -> None:
        self.waiting: dict[str, object] = {}
        self._times: dict[str, tuple[float, float]] = {}
        """Each timer's due time and latest allowed time, in the order in which the timers were last set."""
        self._began_s = time.time()
        self._passed = timedelta(0)

    @property
    def _now_s(self) -> float:
        return self._began_s + self._passed.total_seconds()

    def set(self, call: SetTimerArguments, id: str) -> TimerSet:
        moved = call.name in self.waiting
        _, latest_s = self._times.pop(call.name, _NEVER)
        due_s, _ = self._times[call.name] = due_and_latest(call.times, self._now_s, latest_s if moved else math.inf)
        self.waiting[call.name] = call.event
        return TimerSet(id, datetime.fromtimestamp(due_s, UTC), moved)

    def cancel(self, name: str) -> bool:
        self._times.pop(name, None)
        return self.waiting.pop(name, None) is not None

    def advance(self, by: timedelta) -> list[object]:
        if by < timedelta(0):
            raise ValueError(f"the clock only goes forward, not by {by}")
        self._passed += by
        until_s = self._now_s + 1e-6  # sums of seconds are rounded
        due = [name for name, (due_s, _) in self._times.items() if due_s <= until_s and name in self.waiting]
        due.sort(key=lambda name: self._times[name][0])
        for name in due:
            del self._times[name]
        return [self.waiting.pop(name) for name in due]


class TimerRecordingMixin:
    """A mixin that lets tests inspect and fire the timers of a recording context."""

    _unit_timers: InMemoryTimers

    @property
    def waiting_timers(self) -> dict[str, object]:
        """The events of the timers that wait, by name. Put one in before the call, for the handler to move or cancel."""
        return self._unit_timers.waiting

    def advance(self, by: timedelta) -> list[object]:
        """Moves the clock of this context's timers forward, ``by`` 0 or more. Returns the events of those that fire, in order.
        Raises ValueError for a time that goes back."""
        return self._unit_timers.advance(by)
