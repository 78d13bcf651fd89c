"""Lets messages run as their rate and concurrency limits allow.

A limit that applies equally to all messages of a consumer *paces* that consumer: a thread waits for its slot, so the consumer
fetches more slowly. A message that is over any other limit is parked at once, so that other messages can pass it. So is a
message that would keep a thread waiting for too long.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Sequence

from bothends.core.limits import WAIT_QUEUE_PREFIX, AppliedLimit
from bothends.engine.handling.transactions.commands import Commands, ControlCommand, NotBegun, SleepCommand
from bothends.engine.handling.transactions.consumer_view import ConsumerRuntimeView
from bothends.engine.handling.transactions.delivery import Delivery, ParkInWaitQueueDecision
from bothends.engine.handling.transactions.gates import AdmissionGate, ParkedKeyReleaseQuota, cut_before
from bothends.features.limits.counters import POLL_S, LimitSlotAllocator, LimitSlotGrant
from bothends.features.limits.slots import AHEAD_MAX_S, RateSlotLatenessTracker
from bothends.features.limits.uses import find_applicable_limits, separate_known_outcomes
from bothends.service import Consumer
from bothends.service.limits import declared_limits
from bothends.stores.common.wait_queues import turn_of
from bothends.stores.steps import Steps

_PATIENCE_S = 5.0
"""The maximum seconds that a thread waits for a slot of a limit that paces the whole consumer."""
_MARKED_S = 0.2
"""Longest pause while a start marker is open."""
_PAUSE_MIN_S, _PAUSE_MAX_S = 0.001, 0.1
_REMEMBERED_MAX = 10_000


def limit_gates(consumer: Consumer, is_stopping: Callable[[], bool] | None = None) -> list[AdmissionGate]:
    """Returns a list with the gate for a consumer's limits, or an empty list if it declares none."""
    return [LimitGate(consumer, is_stopping)] if declared_limits(consumer) else []


class LimitGate(AdmissionGate):
    """The gate that enforces a consumer's rate and concurrency limits.

    Without ``is_stopping``, as in the test kit, it never pauses and reads no clock of its own, and every message that must wait
    is parked. Threads share the attributes without a lock, because a lost update only costs time.
    """

    prefix = WAIT_QUEUE_PREFIX

    def __init__(self, consumer: Consumer, is_stopping: Callable[[], bool] | None) -> None:
        self._consumer = consumer
        self._is_stopping = is_stopping
        self._may_pause = is_stopping is not None
        self._counters = LimitSlotAllocator(consumer, may_pause=self._may_pause)
        self._lateness = RateSlotLatenessTracker()
        self._occupied_wait_queues: set[str] = set()
        """The wait queues that were not empty when they were last seen."""

    def expects_wait(self, delivery: Delivery) -> bool:
        return bool(self._occupied_wait_queues) and any(
            use.line in self._occupied_wait_queues for use in find_applicable_limits(self._consumer, delivery)
        )

    def pausing_lines(self) -> Collection[str]:
        return [AppliedLimit(name).line for name in self._counters.pacing]

    # Before the start marker

    def set_aside(self, config: ConsumerRuntimeView, deliveries: Sequence[Delivery]) -> Commands[None]:
        """Marks the messages as waiting that would overtake keys in a wait queue, and those that will be parked behind their
        own key anyway."""
        inbox = config.store.inbox
        limited = [delivery for delivery in deliveries if find_applicable_limits(self._consumer, delivery)]
        if not limited:
            return
        lines = {use.line for delivery in limited for use in find_applicable_limits(self._consumer, delivery)}
        turns = yield from inbox.first_turns(config.number, lines)
        self._occupied_wait_queues -= lines - turns.keys()
        for delivery in limited if turns else ():
            position = None if delivery.stored is None else delivery.stored.position
            own_turn = turn_of(self._consumer.bands, delivery.queue.topic, position)
            for use in find_applicable_limits(self._consumer, delivery):
                turn = turns.get(use.line)
                ahead = None if turn is None else turn.first if position is None else turn.asleep
                if ahead is not None and ahead < own_turn:
                    self._send_to_line(delivery, use)
                    break
        new = [
            delivery for delivery in limited if delivery.waiting is None and delivery.stored is None and delivery.queue.keyed
        ]
        blocked = (yield from inbox.blocked(config.number, sorted({delivery.queue for delivery in new}))) if new else {}
        for delivery in new:
            if delivery.queue in blocked:
                self._send_to_line(delivery, find_applicable_limits(self._consumer, delivery)[0])

    def reserve(self, config: ConsumerRuntimeView, part: Sequence[Delivery]) -> Commands[Sequence[Delivery]]:
        if not (uses := self._collect_uses(part)):
            return part
        yield from self._counters.refresh(config)
        if self._may_pause:
            part = config.batch_sizer.select_fitting(part, within_s=self._counters.find_late_s(uses))
        part = yield from separate_known_outcomes(config, part)
        if not (uses := self._collect_uses(part)):
            return part
        # If a circuit is open, another key may still become its probe. A slot that was taken now would then be lost, so it is
        # taken only in ``confirm``.
        may_be_probe = any(circuit.is_open for circuit in (part[0].circuits or {}).values())
        needs_marker = may_be_probe or self._counters.has_running(uses)
        taken = yield from self._wait_for_allotment(config, part, needs_marker=needs_marker)
        for number, use in taken.allotment.refused.items():
            self._send_to_line(taken.asking[number], use)
        for delivery in taken.asking:
            delivery.slot_s = None if needs_marker else taken.start_s
        if taken.start_s is not None:
            yield from self._pause_until(config, taken.start_s)
        return cut_before(part, taken.asking[taken.allotment.decided :])

    def _wait_for_allotment(
        self, config: ConsumerRuntimeView, part: Sequence[Delivery], *, needs_marker: bool
    ) -> Commands[LimitSlotGrant]:
        """Asks for slots, with pauses, until the first message may run or is refused. With ``needs_marker`` the slots are only
        looked up, and taken after the start marker is written."""
        clock = config.batch_sizer.clock
        until_s = clock() + _PATIENCE_S
        ask, ahead_s = (self._counters.look, _MARKED_S) if needs_marker else (self._counters.take, AHEAD_MAX_S)
        while True:
            taken = yield from ask(config, part, ahead_s)
            allotment = taken.allotment
            if allotment.paced_by is None or allotment.start_s is not None:
                return taken
            use, ready_s = allotment.paced_by
            wait_s = 0.0 if ready_s == math.inf else ready_s - taken.offset_s - clock()
            if clock() + wait_s > until_s:
                allotment.refused[allotment.decided] = use
                allotment.decided += 1
            if allotment.decided:
                return taken
            pause_s = max(0.0, wait_s - ahead_s) + POLL_S * (0.2 + config.random())
            if ready_s < math.inf:
                pause_s = min(pause_s, max(wait_s, 0.0) + _PAUSE_MIN_S)
            yield from self._pause_until(config, clock() + pause_s)

    # After the start marker

    def confirm(self, config: ConsumerRuntimeView, part: Sequence[Delivery], marker: int) -> Commands[Sequence[Delivery]]:
        """Takes the slots that ``reserve`` has postponed until the start marker was written: those of a circuit's probe, and
        those of messages with a ``running`` limit, together with the slots of their rates."""
        if not any(delivery.is_runnable and delivery.uses and delivery.slot_s is None for delivery in part):
            return part
        taken = yield from self._counters.take(config, part, _MARKED_S, marker)
        for delivery in taken.asking:
            delivery.slot_s = taken.start_s
        if taken.start_s is not None:
            yield from self._pause_until(config, taken.start_s)
        return cut_before(part, taken.asking[taken.allotment.decided :])

    def find_deadline_s(self, config: ConsumerRuntimeView, runs: Sequence[Delivery]) -> float | None:
        first = next((delivery for delivery in runs if delivery.uses), None)
        if first is None or first.slot_s is None or not self._may_pause:
            return math.inf
        late_s = self._counters.find_late_s(self._collect_uses(runs))
        if late_s < math.inf and self._lateness.forfeits_slot(first.name, config.batch_sizer.clock() - first.slot_s, late_s):
            return None
        return first.slot_s + self._lateness.usual_delay_s + late_s

    # Wait queues

    def find_room(self, config: ConsumerRuntimeView, lines: Sequence[str]) -> Steps[dict[str, ParkedKeyReleaseQuota]]:
        return self._counters.find_room(config, lines)

    def _send_to_line(self, delivery: Delivery, use: AppliedLimit) -> None:
        delivery.waiting = ParkInWaitQueueDecision(use.line)
        if len(self._occupied_wait_queues) >= _REMEMBERED_MAX:
            self._occupied_wait_queues.clear()
        self._occupied_wait_queues.add(use.line)

    def _collect_uses(self, part: Sequence[Delivery]) -> set[AppliedLimit]:
        return {use for delivery in part if delivery.is_runnable for use in find_applicable_limits(self._consumer, delivery)}

    def _pause_until(self, config: ConsumerRuntimeView, until_s: float) -> Commands[None]:
        """Pauses until ``until_s``. Raises NotBegun as soon as the worker stops or loses the messages."""
        while self._is_stopping is not None and (left_s := until_s - config.batch_sizer.clock()) > 0:
            if self._is_stopping() or not (yield ControlCommand.FENCE):
                raise NotBegun
            yield SleepCommand(min(left_s, _PAUSE_MAX_S))
