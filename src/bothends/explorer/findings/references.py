"""Chooses the undisturbed run with which a disturbed one is compared, and the differences that count for its fault.

A fault may change the order in which messages take effect, and messages of different keys may come in any order. So a run is
compared with an undisturbed one in the same order. Whether that order itself is acceptable is a second question.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from bothends.explorer.databases.saved_states import TableDifference, VaryingColumnMasks, strings_in_events
from bothends.explorer.findings.verdict import RunVerdict, judge, processed
from bothends.explorer.simulations import SimulatedRunResult
from bothends.explorer.world.boundaries import Fault, Plan
from bothends.explorer.world.meetings import ConsumerMessagePair, FixedDeliveryOrderPlan, kind_of_message


@dataclass(slots=True)
class ReferenceRunComparer:
    """Judges disturbed runs by comparing them with an undisturbed run that has the same message order. ``run`` does one more
    run. ``passing`` are the consumers with ``gap="pass"``."""

    undisturbed: SimulatedRunResult
    masks: VaryingColumnMasks
    run: Callable[[Plan], SimulatedRunResult]
    has_invariant: bool
    passing: frozenset[str]
    _in_order: dict[tuple[tuple[ConsumerMessagePair, ...], int], SimulatedRunResult] = field(default_factory=dict)

    def verdict(self, ending: SimulatedRunResult, plan: Plan) -> RunVerdict:
        verdict = self._judge((), ending)
        faults = set(plan.values())
        if verdict.ok or verdict.runaway is not None or not ending.recording.applied:
            return verdict
        if Fault.FIRES_FIRST in faults:  # the timer's event may rightly have effects
            return RunVerdict(violation=ending.violation) if self.has_invariant else verdict.left_undone
        if Fault.UNREADABLE in faults:  # the loop may keep it anywhere, but must not drop other messages with it
            return RunVerdict(verdict.differences).only(_lacks_rows)
        if Fault.CRASH_FOR_A_DAY in faults:  # a day later, something may rightly have expired
            return RunVerdict(verdict.differences).only(self._is_doubled)
        if Fault.MISSED in faults:
            return RunVerdict(violation=ending.violation) if self.has_invariant else verdict.only(self._is_left_undone())
        if Fault.OVERTAKEN in faults and ending.recording.applied[0].consumer in self.passing:  # older versions are dropped
            return RunVerdict(violation=ending.violation) if self.has_invariant else verdict.only(_is_a_table)
        order = _order_of(ending)
        if order == _order_of(self.undisturbed):
            return verdict
        if faults != {Fault.REORDER}:
            by_fault = RunVerdict(self._judge(order, ending).differences)
            if self.has_invariant:  # a retry keeps answers from before the change of order, so values may be mixed
                by_fault = by_fault.only(lambda difference: len(difference.missing) != len(difference.surplus))
            if not by_fault.ok:
                return replace(by_fault, violation=ending.violation)
        return replace(self._of_order(ending, order, verdict), by_order=True)

    def _of_order(self, ending: SimulatedRunResult, order: Sequence[ConsumerMessagePair], verdict: RunVerdict) -> RunVerdict:
        """Judges whether a changed message ``order`` gives an acceptable result.

        An invariant alone decides if there is one. Otherwise messages of one type may come in any order, even if the first one
        gets the last piece in stock, unless a late one overwrites the effects of others.
        """
        if self.has_invariant:
            return RunVerdict(violation=ending.violation)
        first = _order_of(self.undisturbed)
        within_types = _within_types(first, order)
        if within_types == first:
            return verdict
        if within_types != order and not self._judge(within_types, ending).ok:
            return verdict
        struck = ending.recording.applied[0]
        kind = (struck.consumer, kind_of_message(struck.message))
        same = [handling.message for handling in first if handling.kind == kind]
        if struck.message not in same:
            return verdict.left_undone
        return verdict.overwritten_by(*strings_in_events(self.undisturbed.saved_state, same, struck.message))

    def _judge(self, order: Sequence[ConsumerMessagePair], ending: SimulatedRunResult) -> RunVerdict:
        """Compares ``ending`` with the undisturbed run that has the same message ``order``.

        If the ``--then`` function ran twice, only its second call saw the work of a late task. Each row may then be as it is
        after one call or after both.
        """
        verdict = judge(self._in(order, 1), ending, self.masks)
        if verdict.ok or ending.recording.sweeps == 1:
            return verdict
        others = {
            difference.table: difference
            for difference in judge(self._in(order, ending.recording.sweeps), ending, self.masks).differences
        }
        return verdict.only(
            lambda difference: difference.table in others and self._share_a_fault(difference, others[difference.table])
        )

    def _share_a_fault(self, difference: TableDifference, other: TableDifference) -> bool:
        rows = partial(self.masks.mask, difference.table)
        shared = rows(difference.surplus) & rows(other.surplus) or rows(difference.missing) & rows(other.missing)
        return bool(shared) or (_lacks_rows(difference) and _lacks_rows(other))

    def _in(self, order: Sequence[ConsumerMessagePair], sweeps: int) -> SimulatedRunResult:
        if not order and sweeps == 1:
            return self.undisturbed
        if (key := (tuple(order), sweeps)) not in self._in_order:
            self._in_order[key] = self.run(FixedDeliveryOrderPlan(order, sweeps=sweeps))
        return self._in_order[key]

    def _is_doubled(self, difference: TableDifference) -> bool:
        return len(difference.surplus) > len(difference.missing) and bool(
            self.undisturbed.saved_state.rows.get(difference.table)
        )

    def _is_left_undone(self) -> Callable[[TableDifference], bool]:
        """Returns a test for whether a difference is work that no run of a job has done, as opposed to work that a later run
        did with other dates in its rows."""
        untouched = self.run(FixedDeliveryOrderPlan((), jobs=False)).saved_state

        def counts(difference: TableDifference) -> bool:
            before = self.masks.apply(untouched, difference.table)
            return _lacks_rows(difference) or any(
                row in before for row in self.masks.mask(difference.table, difference.surplus)
            )

        return counts


def _lacks_rows(difference: TableDifference) -> bool:
    return len(difference.missing) > len(difference.surplus)


def _is_a_table(difference: TableDifference) -> bool:
    return not difference.table.startswith(("event ", "call "))


def _order_of(ending: SimulatedRunResult) -> list[ConsumerMessagePair]:
    return [ConsumerMessagePair(*pair) for pair in processed(ending)]


def _within_types(first: Sequence[ConsumerMessagePair], order: Sequence[ConsumerMessagePair]) -> list[ConsumerMessagePair]:
    """Merges two message orders: the message types keep their positions in ``first``, and messages of one type are ordered as
    in ``order``. Messages that only ``order`` has come last."""
    by_kind: dict[tuple[str, str], deque[ConsumerMessagePair]] = {}
    for handling in order:
        by_kind.setdefault(handling.kind, deque()).append(handling)
    mixed = [waiting.popleft() for handling in first if (waiting := by_kind.get(handling.kind))]
    if [handling for handling in first if handling in mixed] == mixed:
        return list(first)
    return mixed + [handling for waiting in by_kind.values() for handling in waiting]
