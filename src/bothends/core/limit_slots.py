"""Gives out the slots of limits: decides which messages run together and when, and which wait in a line.

A rate is one time for each counter, that of its latest slot (the generic cell rate algorithm). A message gets a slot of all
its limits or of none, so no limit is used up by waiting for another.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from bothends.core.limits import Rate, Use

__all__ = ["AHEAD_MAX_S", "Allotment", "Counter", "Demand", "allot"]

AHEAD_MAX_S = 2.0
"""No slot is given out earlier than this before its run."""
_JUMP_S = AHEAD_MAX_S + 1.0


class Counter(NamedTuple):
    """The state of one limit and value. With ``paces``, a thread waits for it; else the message is parked."""

    rate: Rate | None
    free: float
    """How many more may run at once."""
    slot_at: float
    paces: bool = False
    owed: int = 0
    """Slots that must be left for other consumers, whose turn comes first."""
    is_contested: bool = False
    """Whether another consumer may soon ask for it."""
    is_shared: bool = False
    """Whether another consumer has asked for it at all."""

    def find_next_slot(self, now_s: float) -> float:
        """A latest slot further ahead than possible was given out before the clock was set back, and is forgotten."""
        if self.rate is None or self.slot_at > now_s + self.rate.burst_s + _JUMP_S:
            return now_s
        return max(now_s, self.slot_at + self.rate.spacing_s)

    def find_ready_time(self, now_s: float) -> float:
        """Returns when the next run may begin; infinity while too many run, or while the next slots are owed."""
        if self.free <= self.owed:
            return math.inf
        if self.rate is None:
            return now_s
        ready_s = self.find_next_slot(now_s) - self.rate.burst_s
        if self.owed and now_s - self.owed * self.rate.spacing_s < ready_s <= now_s + AHEAD_MAX_S:
            return math.inf
        return max(now_s, ready_s)

    def count_room(self, now_s: float, until_s: float) -> float:
        """Returns how many runs may begin until then."""
        if self.find_ready_time(now_s) == math.inf:
            return 0
        if self.rate is None:
            return self.free - self.owed
        slots = (until_s + self.rate.burst_s - self.find_next_slot(now_s)) // self.rate.spacing_s + 1
        return max(0, min(self.free, slots) - self.owed)


class Demand(NamedTuple):
    """A message that is to run. Those of one ``key`` stay in order."""

    key: Hashable
    uses: Sequence[Use]


@dataclass(slots=True)
class Allotment:
    """The first ``decided`` demands run at ``start_s`` in one transaction, except for those in ``refused``."""

    decided: int = 0
    start_s: float | None = None
    refused: dict[int, Use] = field(default_factory=dict)
    slots: dict[str, float] = field(default_factory=dict)
    """The new latest slot of each counter that was used."""
    paced_by: tuple[Use, float] | None = None
    """What stops the next demand, and until when."""

    def list_refusing(self) -> set[str]:
        """Returns the counters that were waited for in vain, and have given no slot."""
        pacing = [self.paced_by[0]] if self.paced_by is not None and self.start_s is None else []
        return {use.counter for use in (*self.refused.values(), *pacing)} - self.slots.keys()


def allot(
    demands: Sequence[Demand], counters: Mapping[str, Counter], now_s: float, *, pace_s: float, grace_s: float
) -> Allotment:
    """The first run may begin up to ``pace_s`` from now for a counter that paces, and up to ``grace_s`` for any other. The
    messages of a transaction run one after another, so together they take one slot of ``running``."""
    counters = dict(counters)
    found = Allotment()
    waiting: dict[Hashable, Use] = {}
    for number, (key, uses) in enumerate(demands):
        ready = {use: counters[use.counter].find_ready_time(now_s) for use in uses}
        pacing = {use: at_s for use, at_s in ready.items() if counters[use.counter].paces}
        paced_s = max(pacing.values(), default=now_s)
        latest_s = _find_latest_start(uses, counters, now_s, pace_s) if found.start_s is None else found.start_s
        allowed_s = max(min(paced_s, latest_s), now_s + grace_s) if found.start_s is None else found.start_s
        late = [use for use, at_s in ready.items() if at_s > allowed_s and use not in pacing]
        if key in waiting or late:
            found.refused[number] = waiting[key] = waiting.get(key) or _choose_obstacle(late, counters, now_s, allowed_s)
        elif paced_s > latest_s:
            stopping = [use for use, at_s in pacing.items() if at_s > latest_s]
            found.paced_by = _choose_obstacle(stopping, counters, now_s, latest_s), paced_s
            break
        else:
            if found.start_s is None:
                gathered_s = _gather([counters[use.counter] for use in pacing], now_s, len(demands) - number)
                found.start_s = max([*ready.values(), min(gathered_s, latest_s)])
            for use in uses:
                counter = counters[use.counter]
                found.slots[use.counter] = max(found.start_s, counter.find_next_slot(now_s))
                counters[use.counter] = counter._replace(slot_at=found.slots[use.counter])
        found.decided = number + 1
    return found


def _find_latest_start(uses: Sequence[Use], counters: Mapping[str, Counter], now_s: float, pace_s: float) -> float:
    """A run that begins after the next slot of a rate forfeits all slots in between, which other consumers could have used."""
    shared = [counter for use in uses if (counter := counters[use.counter]).is_shared and counter.rate is not None]
    return min([now_s + pace_s, *(counter.find_next_slot(now_s) for counter in shared)])


def _choose_obstacle(uses: Sequence[Use], counters: Mapping[str, Counter], now_s: float, until_s: float) -> Use:
    """Returns the limit to wait for, of those that allow no run until then. Others will leave a slot of it, so it should be
    the one that is ready last, and not one at which it is merely another consumer's turn."""

    def rank(use: Use) -> tuple[bool, bool, float, bool]:
        counter = counters[use.counter]
        is_full = counter.free <= 0
        slot_s = counter._replace(free=math.inf, owed=0).find_ready_time(now_s)
        # The line of one value is better than a line that all values share.
        return bool(use.digest), is_full and not counter.is_contested, max(slot_s, until_s), is_full

    return uses[0] if len(uses) == 1 else max(uses, key=rank)


def _gather(counters: Sequence[Counter], now_s: float, wanted: int) -> float:
    """Returns the time until which waiting for more slots loses none. So a high rate is served in batches."""
    times_s = []
    for counter in counters:
        if (rate := counter.rate) is not None:
            next_s = counter.find_next_slot(now_s)
            more = min(wanted - 1, rate.burst_s // rate.spacing_s) if next_s > now_s else 0
            # A hundredth of a slot makes up for rounding.
            times_s.append(min(next_s, next_s - rate.burst_s + (more + 0.01) * rate.spacing_s) if more else now_s)
    return min(times_s, default=now_s)
