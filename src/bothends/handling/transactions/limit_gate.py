"""Lets messages run as their limits allow.

A limit that applies alike to all messages of a consumer *paces* it: a thread waits for its slot, so the consumer fetches more
slowly. Over any other limit a message is parked at once, so that others pass it. So is one that would wait in a thread for
too long.

Threads that pace take slots ahead, so a line for the same rate would never find one free. A line that they have *passed over*
lets its first key wait in a thread, like theirs.
"""

from __future__ import annotations

import math
from collections import Counter as Tally
from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import takewhile
from typing import TYPE_CHECKING, NamedTuple

from bothends.asking.reply_rows import is_over
from bothends.core.error_texts import quote_error
from bothends.core.limit_slots import AHEAD_MAX_S, Allotment, Counter, Demand, allot
from bothends.core.limits import LINE_PREFIX, STUCK_S, Bounds, Limit, Rate, Use, text_of_value
from bothends.errors import Undecodable
from bothends.handling.transactions.commands import Commands, Control, NotBegun, Pause, begin_with
from bothends.handling.transactions.consumer_view import ConsumerView
from bothends.handling.transactions.delivery import DecodeResult, Delivery, Waiting
from bothends.handling.transactions.gates import Gate, LineRoom
from bothends.handling.transactions.line_waker import WOKEN_MAX
from bothends.handling.transactions.replies import EXPIRED, expire, expire_unless_begun
from bothends.service.limits import declared_limits, pacing_limits
from bothends.stores.common.limits import Slots, read_overrides, read_slots
from bothends.stores.steps import Steps

if TYPE_CHECKING:
    from bothends.service import Consumer

__all__ = ["LimitGate", "limit_gates"]

_PATIENCE_S = 5.0
"""Seconds for which a thread waits for a limit that paces."""
_WAKE_AHEAD_S, _GRACE_S = 0.04, 0.08
"""Seconds before its slot at which a key is woken, and for which its thread then waits at most."""
_MARKED_S = 0.2
"""Longest pause while a start marker is open."""
_POLL_S, _PAUSE_MAX_S = 0.05, 0.1
_OVERRIDES_S = 1.0
_SWEEP_S, _SWEEP_SLOTS = 60.0, 5_000
"""Old counters are removed after so many seconds or slots."""
_REMEMBERED_MAX = 10_000
_DELAY_WEIGHT = 0.2
_PASSES_MAX = 2
"""How often others must be seen to take a slot while a line stands still. Once may have been its previous key."""
_EARLY_WAKE_S = AHEAD_MAX_S + 1.0
"""Seconds before its slot at which the first key of a line is woken that was passed over."""


class _Taken(NamedTuple):
    """An allotment for ``asking``, and the database's time less that of ``BatchSizer.clock``."""

    asking: Sequence[Delivery]
    allotment: Allotment
    offset_s: float


class _Standstill(NamedTuple):
    """A counter's latest slot, and how often that has changed since a key became the first of its line."""

    slot_at: float
    passes: int


def limit_gates(consumer: Consumer, is_stopping: Callable[[], bool] | None = None) -> list[Gate]:
    """Returns the gate of a consumer's limits, or none."""
    return [LimitGate(consumer, is_stopping)] if declared_limits(consumer) else []


class LimitGate(Gate):
    """Without ``is_stopping``, as in the test kit, it never pauses and reads no clock of its own: all that must wait is parked.
    Threads share its fields without a lock, since a lost update only costs time."""

    prefix = LINE_PREFIX

    def __init__(self, consumer: Consumer, is_stopping: Callable[[], bool] | None) -> None:
        self._consumer = consumer
        self._is_stopping = is_stopping
        self._may_pause = is_stopping is not None
        self._declared = {name: Bounds(one.rate, one.running) for name, one in declared_limits(consumer).items()}
        self._pacing = pacing_limits(consumer) if self._may_pause else set()
        self._bounds = self._declared
        self._rates: Mapping[str, Rate] = {}
        self._read_bounds_at = self._sweep_at = -math.inf
        self._unswept = 0
        self._long_lines: set[str] = set()
        """Lines that were not empty when they were last seen."""
        self._usual_delay_s = 0.0
        """Seconds from a slot until its start marker is written. A delay that all runs have brings none closer together."""
        self._standstills: dict[tuple[str, int], _Standstill] = {}
        """By line and turn: a key that was woken in vain returns, and has stood still all the time."""
        self._passed_over: set[Use] = set()
        """The limits whose next woken key may wait in its thread."""
        self._ahead_until_s = -math.inf
        """Until when a thread waits with such a key. The others stay free for messages without that limit."""

    def expects_wait(self, delivery: Delivery) -> bool:
        return bool(self._long_lines) and any(use.line in self._long_lines for use in self._find_uses(delivery))

    def pausing_lines(self) -> Collection[str]:
        return [Use(name).line for name in self._pacing]

    # Before the start marker

    def set_aside(self, config: ConsumerView, deliveries: Sequence[Delivery]) -> Commands[None]:
        """Sets aside what would overtake keys in a line, and what will only be parked behind its own key."""
        inbox = config.store.inbox
        if config.consumer.commands:
            yield from _exempt_expired_requests(config, deliveries)
        limited = [delivery for delivery in deliveries if self._find_uses(delivery)]
        if not limited:
            return
        lines = {use.line for delivery in limited for use in self._find_uses(delivery)}
        turns = yield from inbox.first_turns(config.number, lines)
        self._long_lines -= lines - turns.keys()
        for delivery in limited if turns else ():
            position = None if delivery.stored is None else delivery.stored.position
            for use in self._find_uses(delivery):
                turn = turns.get(use.line)
                if turn is not None and (position is None or (turn.asleep is not None and turn.asleep < position)):
                    self._send_to_line(delivery, use)
                    break
        new = [one for one in limited if one.waiting is None and one.stored is None and one.queue.keyed]
        blocked = (yield from inbox.blocked(config.number, sorted({one.queue for one in new}))) if new else {}
        for delivery in new:
            if delivery.queue in blocked:
                self._send_to_line(delivery, self._find_uses(delivery)[0])

    def reserve(self, config: ConsumerView, part: Sequence[Delivery]) -> Commands[Sequence[Delivery]]:
        if not (uses := {use for delivery in part if delivery.is_runnable for use in self._find_uses(delivery)}):
            return part
        yield from self._read_bounds(config)
        yield from self._sweep_if_due(config)
        if self._may_pause:
            part = config.batch_sizer.select_fitting(part, within_s=self._find_late_s(uses))
        part = yield from self._separate_known_outcomes(config, part)
        if not any(delivery.is_runnable and delivery.uses for delivery in part):
            return part
        clock = config.batch_sizer.clock
        until_s = clock() + _PATIENCE_S
        needs_marker = self._needs_marker(part)
        self._mark_if_passed_over(part[0])
        while True:
            taken = yield from (self._look(config, part) if needs_marker else self._take(config, part, AHEAD_MAX_S))
            allotment = taken.allotment
            if allotment.paced_by is None or allotment.start_s is not None:
                break
            use, ready_s = allotment.paced_by
            wait_s = 0.0 if ready_s == math.inf else ready_s - taken.offset_s - clock()
            if clock() + wait_s > until_s:
                allotment.refused[allotment.decided] = use
                allotment.decided += 1
            if allotment.decided:
                break
            ahead_s = _find_marked_ahead_s(part) if needs_marker else AHEAD_MAX_S
            yield from self._pause_until(config, clock() + max(0.0, wait_s - ahead_s) + _POLL_S * (0.2 + config.random()))
        for number, use in allotment.refused.items():
            self._send_to_line(taken.asking[number], use)
        for delivery in taken.asking:
            delivery.slot_s = None if needs_marker or allotment.start_s is None else allotment.start_s - taken.offset_s
        if allotment.start_s is not None:
            yield from self._pause_until(config, allotment.start_s - taken.offset_s)
        return _cut_before(part, taken.asking[allotment.decided :])

    def _mark_if_passed_over(self, delivery: Delivery) -> None:
        if delivery.stored is not None and (uses := self._passed_over.intersection(delivery.uses or ())):
            self._passed_over -= uses
            delivery.was_passed_over = True

    def _separate_known_outcomes(self, config: ConsumerView, part: Sequence[Delivery]) -> Commands[Sequence[Delivery]]:
        """Lets duplicates, and messages behind one that has just failed, take no slot. They get a transaction of their own, in
        which they count as waiting: if one must run after all, it is parked and asks again."""
        new = [one for one in part if one.is_runnable and one.stored is None]
        has_inbox = config.consumer.inbox
        names = set(
            (yield from config.store.inbox.known(config.number, [one.name for one in new])) if new and has_inbox else ()
        )
        failed = set()
        idle = []
        for delivery in part:
            if delivery.failure is not None and delivery.failure.fate == "retry":
                failed.add(delivery.queue)
            elif delivery.is_runnable and delivery.stored is None:
                if delivery.uses and (delivery.queue in failed or (has_inbox and delivery.name in names)):
                    idle.append(delivery)
                names.add(delivery.name)
        if not idle or idle[0] is not new[0]:
            return _cut_before(part, idle)
        part = _cut_before(part, [one for one in new if one not in idle])
        for delivery in part:
            if delivery.is_runnable:
                delivery.waiting = Waiting(self._find_uses(delivery)[0].line)
        return part

    # After the start marker

    def confirm(self, config: ConsumerView, part: Sequence[Delivery], marker: int) -> Commands[Sequence[Delivery]]:
        """Takes the slots of ``running``, together with those of rates. Forfeits slots that are used too late."""
        limited = [delivery for delivery in part if delivery.is_runnable and delivery.uses]
        if not limited:
            return part
        clock = config.batch_sizer.clock
        late_s = self._find_late_s({use for delivery in limited for use in self._find_uses(delivery)})
        if (slot_s := limited[0].slot_s) is None or self._is_late(clock() - slot_s, late_s):
            taken = yield from self._take(config, part, _find_marked_ahead_s(part), marker)
            if taken.allotment.start_s is not None:
                yield from self._pause_until(config, taken.allotment.start_s - taken.offset_s)
            part = _cut_before(part, taken.asking[taken.allotment.decided :])
        for delivery in limited:
            delivery.slot_s = None
            delivery.begin_by_s = clock() + late_s if self._may_pause else math.inf
        return part

    def _is_late(self, delay_s: float, late_s: float) -> bool:
        is_late = delay_s > self._usual_delay_s + late_s
        self._usual_delay_s += _DELAY_WEIGHT * (min(delay_s, self._usual_delay_s + late_s) - self._usual_delay_s)
        return is_late and self._may_pause

    # Lines

    def find_room(self, config: ConsumerView, lines: Sequence[str]) -> Steps[dict[str, LineRoom]]:
        """The line of a limit that this release does not declare has room for all."""
        rooms = dict.fromkeys(lines, LineRoom(WOKEN_MAX, _POLL_S))
        uses = {line: use for line in lines if (use := Use.of_line(line)).limit in self._declared}
        if not uses:
            return rooms
        yield from self._read_bounds(config)
        slots = yield from read_slots(config.store.admin, {use.counter for use in uses.values()})
        counters = yield from self._read_counters(config, uses.values(), slots)
        until_s = slots.now_s + (_WAKE_AHEAD_S if self._may_pause else 0.0)
        for line, use in uses.items():
            counter = counters[use.counter]
            ready_s = counter.find_ready_time(slots.now_s)
            again_s = ready_s - until_s if until_s < ready_s < math.inf else _POLL_S
            rooms[line] = LineRoom(int(min(counter.count_room(slots.now_s, until_s), WOKEN_MAX)), again_s)
        shared = {line: counters[use.counter] for line, use in uses.items() if not use.digest and use.limit in self._rates}
        if shared and self._may_pause:
            rooms |= yield from self._make_room_if_passed_over(config, shared, rooms, slots.now_s)
        return rooms

    def _make_room_if_passed_over(
        self, config: ConsumerView, counters: Mapping[str, Counter], rooms: Mapping[str, LineRoom], now_s: float
    ) -> Steps[dict[str, LineRoom]]:
        """Returns other rooms for the lines of ``counters``, whose rates may pace other consumers."""
        if len(self._standstills) >= _REMEMBERED_MAX:
            self._standstills.clear()
        found = {}
        for line, turns in (yield from config.store.inbox.first_turns(config.number, counters)).items():
            counter, (keys, again_s) = counters[line], rooms[line]
            seen = self._standstills.get((line, turns.first))
            passes = 0 if seen is None else seen.passes + (seen.slot_at != counter.slot_at)
            self._standstills[line, turns.first] = _Standstill(counter.slot_at, passes)
            is_near = counter.find_ready_time(now_s) <= now_s + _EARLY_WAKE_S
            if passes >= _PASSES_MAX and is_near and config.batch_sizer.clock() >= self._ahead_until_s:
                self._passed_over.add(Use.of_line(line))
                keys = max(keys, 1)
            spacing_s = math.inf if counter.rate is None else counter.rate.spacing_s
            found[line] = LineRoom(keys, min(again_s, max(spacing_s, _POLL_S)))
        return found

    def _send_to_line(self, delivery: Delivery, use: Use) -> None:
        delivery.waiting = Waiting(use.line)
        if len(self._long_lines) >= _REMEMBERED_MAX:
            self._long_lines.clear()
        self._long_lines.add(use.line)

    # Slots

    def _look(self, config: ConsumerView, part: Sequence[Delivery]) -> Commands[_Taken]:
        """Returns what ``_take`` would give now, and takes nothing."""
        asking = [delivery for delivery in part if delivery.is_runnable]
        uses = {use for delivery in asking for use in self._find_uses(delivery)}
        slots = yield from read_slots(config.store.admin, {use.counter for use in uses})
        offset_s = slots.now_s - config.batch_sizer.clock()
        counters = yield from self._read_counters(config, uses, slots)
        return _Taken(asking, self._allot(asking, counters, slots.now_s, _find_marked_ahead_s(part)), offset_s)

    def _take(
        self, config: ConsumerView, part: Sequence[Delivery], pace_s: float, marker: int | None = None
    ) -> Commands[_Taken]:
        """With a start marker nothing is refused, since that must be decided before it: the allotment ends there."""
        inbox = config.store.inbox
        asking = [delivery for delivery in part if delivery.is_runnable]
        uses = {use for delivery in asking for use in self._find_uses(delivery)}
        slots = yield from begin_with(inbox.lock_counters({use.counter for use in uses}))
        offset_s = slots.now_s - config.batch_sizer.clock()
        counters = yield from self._read_counters(config, uses, slots)
        allotment = self._allot(asking, counters, slots.now_s, pace_s)
        if marker is not None and allotment.refused:
            allotment = self._allot(asking[: min(allotment.refused)], counters, slots.now_s, pace_s)
        if allotment.slots:
            keep_s = STUCK_S + config.consumer.timeout_s
            yield from inbox.store_slots(
                {
                    name: (at_s, at_s + keep_s + (0.0 if (rate := counters[name].rate) is None else rate.spacing_s))
                    for name, at_s in allotment.slots.items()
                }
            )
            if marker is not None and (running := [name for name in allotment.slots if counters[name].free < math.inf]):
                yield from inbox.note_running(marker, running)
        yield Control.COMMIT
        self._unswept += len(counters)
        if part[0].was_passed_over and allotment.start_s is not None:
            self._ahead_until_s = allotment.start_s - offset_s
        return _Taken(asking, allotment, offset_s)

    def _allot(self, asking: Sequence[Delivery], counters: Mapping[str, Counter], now_s: float, pace_s: float) -> Allotment:
        is_woken = self._may_pause and any(delivery.stored is not None for delivery in asking[:1])
        demands = [Demand(delivery.queue, self._find_uses(delivery)) for delivery in asking]
        if asking and asking[0].was_passed_over:
            shared = [use.counter for use in demands[0].uses if not use.digest and use.limit in self._rates]
            counters = {**counters, **{name: counters[name]._replace(paces=True) for name in shared}}
        return allot(demands, counters, now_s, pace_s=pace_s, grace_s=_GRACE_S if is_woken else 0.0)

    def _read_counters(self, config: ConsumerView, uses: Collection[Use], slots: Slots) -> Steps[dict[str, Counter]]:
        bounds = self._bounds
        has_running = any(bounds[use.limit].running for use in uses)
        running = (yield from config.store.inbox.count_running()) if has_running else Tally[str]()
        return {
            use.counter: Counter(
                self._rates.get(use.limit),
                (bounds[use.limit].running or math.inf) - running[use.counter],
                slots.latest[use.counter],
                use.limit in self._pacing,
            )
            for use in uses
        }

    def _needs_marker(self, part: Sequence[Delivery]) -> bool:
        return any(self._bounds[use.limit].running for one in part if one.is_runnable for use in self._find_uses(one))

    def _find_late_s(self, uses: Collection[Use]) -> float:
        return min((rate.late_s for use in uses if (rate := self._rates.get(use.limit)) is not None), default=math.inf)

    def _pause_until(self, config: ConsumerView, until_s: float) -> Commands[None]:
        """Raises NotBegun as soon as the worker stops or loses the messages."""
        while self._is_stopping is not None and (left_s := until_s - config.batch_sizer.clock()) > 0:
            if self._is_stopping() or not (yield Control.FENCE):
                raise NotBegun
            yield Pause(min(left_s, _PAUSE_MAX_S))

    def _read_bounds(self, config: ConsumerView) -> Steps[None]:
        now_s = config.batch_sizer.clock()
        if now_s >= self._read_bounds_at or not self._may_pause:
            overrides = yield from read_overrides(config.store.admin)
            self._bounds = {name: bounds.replaced_by(overrides.get(name)) for name, bounds in self._declared.items()}
            self._rates = {name: Rate.parse(bounds.rate) for name, bounds in self._bounds.items() if bounds.rate is not None}
            self._read_bounds_at = now_s + _OVERRIDES_S

    def _sweep_if_due(self, config: ConsumerView) -> Steps[None]:
        now_s = config.batch_sizer.clock()
        if now_s >= self._sweep_at or self._unswept >= _SWEEP_SLOTS:
            self._sweep_at = now_s + _SWEEP_S
            self._unswept = 0
            yield from config.store.inbox.sweep_counters()

    # Values

    def _find_uses(self, delivery: Delivery) -> Sequence[Use]:
        """Returns the limits of a message, those with a value first. One whose value cannot be read is broken, and has none.
        The values are read once, since a handler may change its event."""
        if delivery.uses is None:
            assert delivery.handler is not None
            limits = {one.name: one for one in (*self._consumer.limits, *delivery.handler.limits)}.values()
            try:
                delivery.uses = sorted((_use_of(limit, delivery) for limit in limits), key=lambda use: not use.digest)
            except Undecodable as error:
                delivery.decoded = DecodeResult.BROKEN
                delivery.problem = error
                delivery.uses = ()
        return delivery.uses


def _exempt_expired_requests(config: ConsumerView, deliveries: Sequence[Delivery]) -> Steps[None]:
    """Their handlers are not called. If they took slots, a backlog of them would make all later requests expire too."""
    expire(config, deliveries)
    for delivery in deliveries:
        if delivery.effects and is_over(dict(delivery.record.headers), config.now()):
            yield from expire_unless_begun(config, delivery)
        if delivery.handler is EXPIRED:
            delivery.uses = ()


def _find_marked_ahead_s(part: Sequence[Delivery]) -> float:
    """Returns how far ahead these messages may take slots while their start marker is open."""
    return AHEAD_MAX_S if part[0].was_passed_over else _MARKED_S


def _use_of(limit: Limit, delivery: Delivery) -> Use:
    if limit.by is None:
        return Use(limit.name)
    assert delivery.handler is not None
    assert delivery.message is not None
    try:
        text = text_of_value(delivery.handler.read_value(delivery.event, delivery.message, limit.by))
    except Exception as error:  # it may be a function of the application
        raise Undecodable(f"by= of the limit {limit.name} has failed: {quote_error(error)}", reason="schema") from error
    redactor = delivery.redactor
    is_secret = bool(redactor) and (not isinstance(limit.by, str) or redactor.text(text, [limit.by]) != text)
    return Use.of_value(limit.name, text, is_secret=is_secret)


def _cut_before(part: Sequence[Delivery], later: Sequence[Delivery]) -> Sequence[Delivery]:
    """Returns the messages before the first one of ``later``."""
    return list(takewhile(lambda delivery: delivery is not later[0], part)) if later else part
