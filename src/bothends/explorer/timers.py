"""Fires the timers of a run. They fire when nothing else is left to do, or by the fault ``FIRES_FIRST``.

The relay leaves them alone. Otherwise the time that a crash or a retry takes would decide the race with a cancel, and two right
endings would differ.

A timer that is set in consequence of a firing is one *generation* later than the fired one. Only the first generations fire,
so a timer that always sets itself again comes to an end, and to the same one whatever time a fault has taken.
"""

from collections.abc import Sequence
from datetime import timedelta
from typing import NamedTuple

from bothends.explorer.databases import ScratchDatabase
from bothends.explorer.world.clock import SimulatedClock
from bothends.explorer.world.recorder import BOUNDARIES_MAX, FaultInjectingRunRecorder
from bothends.stores import Store
from bothends.stores.timers.timer_rows import TimerName

GENERATIONS_MAX = 12
ENDLESS = "endless"
"""The kind of timeline event which says that a timer was left waiting. Its text is the timer's name."""
_MARGIN_S = 0.01


class _UnfiredSimulatedTimer(NamedTuple):
    store: Store
    name: TimerName
    wait_s: float
    generation: int


class SimulatedTimerDriver:
    """Fires the timers of one simulated run, and advances the clock to them."""

    def __init__(self, database: ScratchDatabase, clock: SimulatedClock, recording: FaultInjectingRunRecorder) -> None:
        self._database = database
        self._clock = clock
        self._recording = recording
        self._generations: dict[str, int] = {}
        """The generation of each timer, by the id of its event."""
        self._fired_generation = 0
        self.fired_count = 0

    def begin_generations(self) -> None:
        """Resets the generation count: timers that are set from now on are not a consequence of a timer that has fired."""
        self._fired_generation = 0

    def next_due_s(self) -> float | None:
        """Returns the seconds until the next timer fires, or None if none will."""
        return min((timer.wait_s for timer in self._list_timers()), default=None)

    def fire_next(self) -> bool:
        """Moves the clock to the first timer, and fires it with those of its generation that are due then. Returns whether
        there was one."""
        if not (timers := self._list_timers()):
            return False
        first = timers[0]
        self._recording.consumer = self._recording.message = ""
        self._recording.note("passes", f"{timedelta(seconds=round(first.wait_s))} passes, until a timer fires")
        before_s = first.wait_s + _MARGIN_S
        self._fire([timer for timer in timers if timer.generation == first.generation and timer.wait_s < before_s])
        return True

    def fire_all(self) -> None:
        if timers := self._list_timers():
            self._fire(timers)

    def _fire(self, timers: Sequence[_UnfiredSimulatedTimer]) -> None:
        self._clock.forward(timers[-1].wait_s + _MARGIN_S)
        self._fired_generation = max(timer.generation for timer in timers)
        for timer in timers:
            self.fired_count += self._database.ask_in_transaction(timer.store.timers.fire_inside(only=timer.name))

    def _list_timers(self) -> list[_UnfiredSimulatedTimer]:
        """Returns the waiting timers that may still fire, the earliest first. New timers are assigned their generation."""
        timers = []
        for store in self._database.stores:
            for name, id, due_in_s in self._database.ask(store.timers.first_waiting(BOUNDARIES_MAX)):
                is_new = id not in self._generations
                generation = self._generations.setdefault(id, self._fired_generation + 1)
                if generation <= GENERATIONS_MAX:
                    timers.append(_UnfiredSimulatedTimer(store, name, max(0.0, due_in_s), generation))
                elif is_new:
                    self._recording.note(ENDLESS, name.name)
        return sorted(timers, key=lambda timer: timer.wait_s)
