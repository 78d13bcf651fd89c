"""Reads and updates the counters of one consumer's rate and concurrency limits: takes slots, and records that the consumer is
waiting for one."""

from __future__ import annotations

import math
from collections import Counter as Tally
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from bothends.core.limits import STUCK_S, AppliedLimit, RateAndConcurrencyBounds, RateLimit
from bothends.engine.handling.transactions.commands import Commands, ControlCommand, begin_with
from bothends.engine.handling.transactions.consumer_view import ConsumerRuntimeView
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.engine.handling.transactions.gates import ParkedKeyReleaseQuota
from bothends.features.limits.slots import LimitAvailability, LimitSlotAllocationResult, LimitSlotRequest, allot
from bothends.features.limits.uses import find_applicable_limits
from bothends.service import Consumer
from bothends.service.limits import declared_limits, pacing_limits
from bothends.stores.common.wait_queues import WOKEN_MAX
from bothends.stores.limits.counter_rows import RateLimitLastGrantTimes, read_overrides, read_slots
from bothends.stores.steps import Steps

POLL_S = 0.05
_WAKE_AHEAD_S, _GRACE_S = 0.04, 0.08
"""How many seconds before its slot a key is woken, and the maximum seconds that its thread then waits for the slot."""
_OVERRIDES_S = 1.0
_SWEEP_S, _SWEEP_SLOTS = 60.0, 5_000
"""Old counters are removed after so many seconds or slots."""
_RECONNECT_LEASES = 0.5
"""The time of two heartbeats, in leases. A worker without a connection keeps its slots for this long, because its runs may
continue."""


class LimitSlotGrant(NamedTuple):
    """The slots of limits that were allotted to the messages in ``asking``. ``offset_s`` is the database's time minus that of
    ``BatchSizer.clock``."""

    asking: Sequence[Delivery]
    allotment: LimitSlotAllocationResult
    offset_s: float

    @property
    def start_s(self) -> float | None:
        """When the runs begin, by ``BatchSizer.clock``."""
        return None if self.allotment.start_s is None else self.allotment.start_s - self.offset_s


class LimitSlotAllocator:
    """Takes slots from the database counters of a consumer's rate and concurrency limits.

    Without ``may_pause`` no slot is taken in advance and consumers do not take turns, because the clock may stand still.
    Threads share the attributes without a lock, because a lost update only costs time.
    """

    def __init__(self, consumer: Consumer, *, may_pause: bool) -> None:
        self._may_pause = may_pause
        limits = declared_limits(consumer)
        self._declared = {name: RateAndConcurrencyBounds(limit.rate, limit.running) for name, limit in limits.items()}
        self.pacing = pacing_limits(consumer) if may_pause else set()
        self._bounds = self._declared
        self._rates: Mapping[str, RateLimit] = {}
        self._read_bounds_at = self._sweep_at = -math.inf
        self._unswept = 0
        self._unconnected_since: Mapping[int, float] = {}
        """For each start marker with slots whose worker had no connection at the last count, when that was first seen."""

    def refresh(self, config: ConsumerRuntimeView) -> Steps[None]:
        """Reads the limits that operators have overridden, and removes old counters, if that is due."""
        yield from self._read_bounds(config)
        now_s = config.batch_sizer.clock()
        if now_s >= self._sweep_at or self._unswept >= _SWEEP_SLOTS:
            self._sweep_at = now_s + _SWEEP_S
            self._unswept = 0
            yield from config.store.inbox.sweep_counters()

    def has_running(self, uses: Collection[AppliedLimit]) -> bool:
        return any(self._bounds[use.limit].running for use in uses)

    def find_late_s(self, uses: Collection[AppliedLimit]) -> float:
        return min((rate.late_s for use in uses if (rate := self._rates.get(use.limit)) is not None), default=math.inf)

    def look(self, config: ConsumerRuntimeView, part: Sequence[Delivery], pace_s: float) -> Steps[LimitSlotGrant]:
        """Returns the slots that ``take`` would allot now, without taking them."""
        asking = [delivery for delivery in part if delivery.is_runnable]
        uses = {use for delivery in asking for use in find_applicable_limits(config.consumer, delivery)}
        slots = yield from read_slots(config.store.admin, {use.counter for use in uses})
        offset_s = slots.now_s - config.batch_sizer.clock()
        counters = yield from self._read_counters(config, uses, slots)
        allotment = self._allot(config, asking, counters, slots.now_s, pace_s)
        yield from config.store.inbox.replace_turns(self._encode_refusals(config, allotment.list_refusing(), slots))
        return LimitSlotGrant(asking, allotment, offset_s)

    def take(
        self, config: ConsumerRuntimeView, part: Sequence[Delivery], pace_s: float, marker: int | None = None
    ) -> Commands[LimitSlotGrant]:
        """Takes slots for the runnable messages in ``part``, in a transaction of its own. If a start ``marker`` is given, no
        message is refused, because that must be decided before the marker is written. The allotment then ends before the first
        message that would be refused."""
        inbox = config.store.inbox
        asking = [delivery for delivery in part if delivery.is_runnable]
        uses = {use for delivery in asking for use in find_applicable_limits(config.consumer, delivery)}
        slots = yield from begin_with(inbox.lock_counters({use.counter for use in uses}))
        offset_s = slots.now_s - config.batch_sizer.clock()
        counters = yield from self._read_counters(config, uses, slots)
        allotment = self._allot(config, asking, counters, slots.now_s, pace_s)
        if marker is not None and allotment.refused:
            allotment = self._allot(config, asking[: min(allotment.refused)], counters, slots.now_s, pace_s)
        yield from inbox.replace_turns(self._encode_refusals(config, allotment.list_refusing(), slots))
        if allotment.slots:
            keep_s = STUCK_S + config.consumer.timeout_s
            yield from inbox.store_slots(
                {
                    name: (
                        at_s,
                        at_s + keep_s + (0.0 if (rate := counters[name].rate) is None else rate.spacing_s),
                        slots.turns[name].encode_served(config.number, slots.now_s),
                    )
                    for name, at_s in allotment.slots.items()
                }
            )
            if marker is not None and (running := [name for name in allotment.slots if counters[name].free < math.inf]):
                yield from inbox.note_running(marker, running)
        yield ControlCommand.COMMIT
        self._unswept += len(counters)
        return LimitSlotGrant(asking, allotment, offset_s)

    def find_room(self, config: ConsumerRuntimeView, lines: Sequence[str]) -> Steps[dict[str, ParkedKeyReleaseQuota]]:
        """Returns how many keys may be woken in each of these wait queues. The queue of a limit that this release does not
        declare is not limited."""
        capacities = dict.fromkeys(lines, ParkedKeyReleaseQuota(WOKEN_MAX, POLL_S))
        uses = {line: use for line in lines if (use := AppliedLimit.of_line(line)).limit in self._declared}
        if not uses:
            return capacities
        yield from self._read_bounds(config)
        slots = yield from read_slots(config.store.admin, {use.counter for use in uses.values()})
        counters = yield from self._read_counters(config, uses.values(), slots)
        until_s = slots.now_s + (_WAKE_AHEAD_S if self._may_pause else 0.0)
        for line, use in uses.items():
            counter = counters[use.counter]
            ready_s = counter.find_ready_time(slots.now_s)
            again_s = ready_s - until_s if until_s < ready_s < math.inf else POLL_S
            capacities[line] = ParkedKeyReleaseQuota(int(min(counter.count_room(slots.now_s, until_s), WOKEN_MAX)), again_s)
        refused = {line: use for line, use in uses.items() if not capacities[line].keys}
        yield from self._note_refused_lines(config, refused, slots)
        return capacities

    def _note_refused_lines(
        self, config: ConsumerRuntimeView, uses: Mapping[str, AppliedLimit], slots: RateLimitLastGrantTimes
    ) -> Steps[None]:
        """Records that this consumer is waiting for the counters of these wait queues, so that other consumers leave it a slot.
        Skips a queue whose first key is already woken: that key is waiting for a thread, and a slot that was left for it would
        be lost."""
        inbox = config.store.inbox
        if refusals := self._encode_refusals(config, [use.counter for use in uses.values()], slots):
            firsts = yield from inbox.first_turns(config.number, [line for line in uses if uses[line].counter in refusals])
            asleep = {uses[line].counter for line, turns in firsts.items() if turns.first == turns.asleep}
            yield from inbox.replace_turns({name: refusals[name] for name in asleep})

    def _encode_refusals(
        self, config: ConsumerRuntimeView, counters: Collection[str], slots: RateLimitLastGrantTimes
    ) -> dict[str, tuple[str, str]]:
        """Returns the stored and the new encoding of the consumers' turns, for each counter at which it must be recorded that
        this consumer was refused."""
        return {
            name: (slots.turns[name].text, text)
            for name in counters
            if self._may_pause and (text := slots.turns[name].encode_refused(config.number, slots.now_s)) is not None
        }

    def _allot(
        self,
        config: ConsumerRuntimeView,
        asking: Sequence[Delivery],
        counters: Mapping[str, LimitAvailability],
        now_s: float,
        pace_s: float,
    ) -> LimitSlotAllocationResult:
        is_woken = self._may_pause and any(delivery.stored is not None for delivery in asking[:1])
        demands = [LimitSlotRequest(delivery.queue, find_applicable_limits(config.consumer, delivery)) for delivery in asking]
        if any(counter.is_contested for counter in counters.values()):
            pace_s = _GRACE_S  # take slots only as far ahead as keys in a wait queue can
        return allot(demands, counters, now_s, pace_s=pace_s, grace_s=_GRACE_S if is_woken else 0.0)

    def _read_counters(
        self, config: ConsumerRuntimeView, uses: Collection[AppliedLimit], slots: RateLimitLastGrantTimes
    ) -> Steps[dict[str, LimitAvailability]]:
        bounds = self._bounds
        running = Tally[str]()
        if any(bounds[use.limit].running for use in uses):
            running = yield from config.store.inbox.count_running(partial(self._select_ended_markers, config))
        return {
            use.counter: LimitAvailability(
                self._rates.get(use.limit),
                (bounds[use.limit].running or math.inf) - running[use.counter],
                slots.latest[use.counter],
                paces=use.limit in self.pacing,
                owed=slots.turns[use.counter].count_before(config.number, slots.now_s),
                is_contested=slots.turns[use.counter].is_contested(config.number, slots.now_s),
                is_shared=slots.turns[use.counter].count_others(config.number) > 0,
            )
            for use in uses
        }

    def _select_ended_markers(self, config: ConsumerRuntimeView, unconnected: set[int]) -> set[int]:
        now_s, before = config.batch_sizer.clock(), self._unconnected_since
        since = self._unconnected_since = {marker: before.get(marker, now_s) for marker in unconnected}
        patience_s = _RECONNECT_LEASES * config.lease_s if self._may_pause else 0.0
        return {marker for marker, since_s in since.items() if now_s - since_s >= patience_s}

    def _read_bounds(self, config: ConsumerRuntimeView) -> Steps[None]:
        now_s = config.batch_sizer.clock()
        if now_s >= self._read_bounds_at or not self._may_pause:
            overrides = yield from read_overrides(config.store.admin)
            self._bounds = {name: bounds.replaced_by(overrides.get(name)) for name, bounds in self._declared.items()}
            self._rates = {
                name: RateLimit.parse(bounds.rate) for name, bounds in self._bounds.items() if bounds.rate is not None
            }
            self._read_bounds_at = now_s + _OVERRIDES_S
