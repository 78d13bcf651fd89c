"""Hands out the slots of rate and concurrency limits: decides which messages run together and when, and which go to a wait
queue.

For a rate, each counter stores only the time of its latest slot (the generic cell rate algorithm). A message gets a slot from
all its limits or from none, so no limit is used up while the message waits for another.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from bothends.core.limits import AppliedLimit, RateLimit

AHEAD_MAX_S = 2.0
"""A slot is handed out at most this many seconds before its run."""
_JUMP_S = AHEAD_MAX_S + 1.0
FORFEITS_MAX = 2
"""How many slots one message may lose in a row. It then runs however late it is, so that slowness cannot block it for ever."""
_WEIGHT = 0.2
_REMEMBERED_MAX = 10_000


class LimitAvailability(NamedTuple):
    """The state of one limit for one value of ``by``. With ``paces``, a thread sleeps until the next slot. Without it, a
    message that is over the limit is parked."""

    rate: RateLimit | None
    free: float
    """How many more runs may be in progress at once."""
    slot_at: float
    paces: bool = False
    owed: int = 0
    """Slots that must be left for other consumers, whose turn comes first."""
    is_contested: bool = False
    """Whether another consumer may soon ask for a slot of this counter."""
    is_shared: bool = False
    """Whether another consumer has ever asked for a slot of this counter."""

    def find_next_slot(self, now_s: float) -> float:
        """Returns the time of the rate limit's next free slot. A stored slot that is impossibly far ahead was handed out before
        the clock was set back, and is ignored."""
        if self.rate is None or self.slot_at > now_s + self.rate.burst_s + _JUMP_S:
            return now_s
        return max(now_s, self.slot_at + self.rate.spacing_s)

    def find_ready_time(self, now_s: float) -> float:
        """Returns when the limit lets the next run begin. Returns infinity while too many runs are in progress, or while the
        next slots are reserved for other consumers."""
        if self.free <= self.owed:
            return math.inf
        if self.rate is None:
            return now_s
        ready_s = self.find_next_slot(now_s) - self.rate.burst_s
        if self.owed and now_s - self.owed * self.rate.spacing_s < ready_s <= now_s + AHEAD_MAX_S:
            return math.inf
        return max(now_s, ready_s)

    def count_room(self, now_s: float, until_s: float) -> float:
        """Returns how many runs the limit allows to begin between ``now_s`` and ``until_s``."""
        if self.find_ready_time(now_s) == math.inf:
            return 0
        if self.rate is None:
            return self.free - self.owed
        slots = (until_s + self.rate.burst_s - self.find_next_slot(now_s)) // self.rate.spacing_s + 1
        return max(0, min(self.free, slots) - self.owed)


class LimitSlotRequest(NamedTuple):
    """One message's request for a slot from each of its limits. Messages with the same ``key`` stay in order."""

    key: Hashable
    uses: Sequence[AppliedLimit]


@dataclass(slots=True)
class LimitSlotAllocationResult:
    """The result of handing out limit slots to a list of messages. The first ``decided`` messages run at ``start_s`` in one
    transaction, except for those in ``refused``."""

    decided: int = 0
    start_s: float | None = None
    refused: dict[int, AppliedLimit] = field(default_factory=dict)
    slots: dict[str, float] = field(default_factory=dict)
    """The new latest slot of each counter that was used."""
    paced_by: tuple[AppliedLimit, float] | None = None
    """The limit that the next message must wait for, and until when."""

    def list_refusing(self) -> set[str]:
        """Returns the names of the limit counters that made a message wait, and gave no slot to any message."""
        pacing = [self.paced_by[0]] if self.paced_by is not None and self.start_s is None else []
        return {use.counter for use in (*self.refused.values(), *pacing)} - self.slots.keys()


def allot(
    demands: Sequence[LimitSlotRequest],
    counters: Mapping[str, LimitAvailability],
    now_s: float,
    *,
    pace_s: float,
    grace_s: float,
) -> LimitSlotAllocationResult:
    """Decides which of the messages in ``demands`` get slots from their limits, and when they start together.

    The first run may begin up to ``pace_s`` from now for a counter that paces, and up to ``grace_s`` for any other. The
    messages of a transaction run one after another, so together they take one slot of ``running``.
    """
    counters = dict(counters)
    allotment = LimitSlotAllocationResult()
    waiting: dict[Hashable, AppliedLimit] = {}
    for number, (key, uses) in enumerate(demands):
        ready = {use: counters[use.counter].find_ready_time(now_s) for use in uses}
        pacing = {use: at_s for use, at_s in ready.items() if counters[use.counter].paces}
        paced_s = max(pacing.values(), default=now_s)
        latest_s = _find_latest_start(uses, counters, now_s, pace_s) if allotment.start_s is None else allotment.start_s
        allowed_s = max(min(paced_s, latest_s), now_s + grace_s) if allotment.start_s is None else allotment.start_s
        late = [use for use, at_s in ready.items() if at_s > allowed_s and use not in pacing]
        if key in waiting or late:
            waiting[key] = waiting.get(key) or _choose_blocking_limit(late, counters, now_s, allowed_s)
            allotment.refused[number] = waiting[key]
        elif paced_s > latest_s:
            stopping = [use for use, at_s in pacing.items() if at_s > latest_s]
            allotment.paced_by = _choose_blocking_limit(stopping, counters, now_s, latest_s), paced_s
            break
        else:
            if allotment.start_s is None:
                gathered_s = _find_batching_time([counters[use.counter] for use in pacing], now_s, len(demands) - number)
                allotment.start_s = max([*ready.values(), min(gathered_s, latest_s)])
            for use in uses:
                counter = counters[use.counter]
                allotment.slots[use.counter] = max(allotment.start_s, counter.find_next_slot(now_s))
                counters[use.counter] = counter._replace(slot_at=allotment.slots[use.counter])
        allotment.decided = number + 1
    return allotment


def _find_latest_start(
    uses: Sequence[AppliedLimit], counters: Mapping[str, LimitAvailability], now_s: float, pace_s: float
) -> float:
    """Returns the latest time at which a run may be planned to begin: at most ``pace_s`` from now, and not after the next slot
    of a shared rate limit. A later start would waste the slots in between, which other consumers could have used."""
    shared = [counter for use in uses if (counter := counters[use.counter]).is_shared and counter.rate is not None]
    return min([now_s + pace_s, *(counter.find_next_slot(now_s) for counter in shared)])


def _choose_blocking_limit(
    uses: Sequence[AppliedLimit], counters: Mapping[str, LimitAvailability], now_s: float, until_s: float
) -> AppliedLimit:
    """Returns which limit a message should wait for, among those that allow no run before ``until_s``. Other consumers will
    leave a slot of that limit free. So it should be the limit that is ready last, and not one at which it is merely another
    consumer's turn."""

    def rank(use: AppliedLimit) -> tuple[bool, bool, float, bool]:
        counter = counters[use.counter]
        is_full = counter.free <= 0
        slot_s = counter._replace(free=math.inf, owed=0).find_ready_time(now_s)
        # Prefer the wait queue of a single ``by`` value to a queue that all values share.
        return bool(use.digest), is_full and not counter.is_contested, max(slot_s, until_s), is_full

    return uses[0] if len(uses) == 1 else max(uses, key=rank)


def _find_batching_time(counters: Sequence[LimitAvailability], now_s: float, wanted: int) -> float:
    """Returns until when a run can wait for more slots of its rate limits without losing any. Waiting that long lets a high
    rate be served in batches."""
    times_s = []
    for counter in counters:
        if (rate := counter.rate) is not None:
            next_s = counter.find_next_slot(now_s)
            more = min(wanted - 1, rate.burst_s // rate.spacing_s) if next_s > now_s else 0
            # A hundredth of a slot makes up for rounding.
            times_s.append(min(next_s, next_s - rate.burst_s + (more + 0.01) * rate.spacing_s) if more else now_s)
    return min(times_s, default=now_s)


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
