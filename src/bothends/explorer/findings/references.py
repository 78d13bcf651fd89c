"""Decides whether a disturbed run ended like an undisturbed one: chooses the run with which it is compared, and the differences
that count for its fault.

A fault may change the order in which messages take effect, and messages of different keys may come in any order. So a run is
compared with an undisturbed one in the same order. Whether that order itself is acceptable is a second question.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Sequence, Set
from dataclasses import dataclass, field, replace
from functools import partial

from bothends.core.open_calls import lacks_events
from bothends.explorer.databases.saved_states import (
    DEAD,
    WAITING,
    CheckerStateSnapshot,
    TableDifference,
    VaryingColumnMasks,
    strings_in_events,
)
from bothends.explorer.simulations import SimulatedRunResult
from bothends.explorer.world.boundaries import Fault, FaultBoundary, FaultPointKind, Plan
from bothends.explorer.world.invariants import InvariantViolation
from bothends.explorer.world.meetings import ConsumerMessagePair, FixedDeliveryOrderPlan, kind_of_message

UNKNOWN = repr("outcome_unknown")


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
        after_all = judge(self._in(order, ending.recording.sweeps), ending, self.masks)
        others = {difference.table: difference for difference in after_all.differences}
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
        rows = self.undisturbed.saved_state.rows
        return len(difference.surplus) > len(difference.missing) and bool(rows.get(difference.table))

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


@dataclass(frozen=True, slots=True)
class RunVerdict:
    """The differences and violations of one run. ``ok`` if there are none."""

    differences: tuple[TableDifference, ...] = ()
    violation: InvariantViolation | None = None
    runaway: str | None = None
    deadlock: bool = False
    by_order: bool = False
    """Whether the order of messages alone explains it. Either of the two results may then be the right one."""

    @property
    def ok(self) -> bool:
        return not self.differences and self.violation is None and self.runaway is None and not self.deadlock

    @property
    def left_undone(self) -> RunVerdict:
        """Returns a verdict with only the differences that another order of messages cannot explain: dead letters and waiting
        keys."""
        return RunVerdict(tuple(d for d in self.differences if d.table in (DEAD, WAITING)), self.violation, self.runaway)

    def overwritten_by(self, late: Set[str], others: Set[str]) -> RunVerdict:
        """Returns a verdict with only the differences of ``left_undone``, and those in which a late message has overwritten the
        effect of another.

        ``late`` and ``others`` are the string values in the late message and in the other messages.
        """
        undone = self.left_undone
        written = tuple(d for d in self.differences if d not in undone.differences and _is_overwritten(d, late, others))
        return RunVerdict(undone.differences + written, undone.violation, undone.runaway)

    def only(self, counts: Callable[[TableDifference], bool]) -> RunVerdict:
        return replace(self, differences=tuple(filter(counts, self.differences)))


def _is_overwritten(difference: TableDifference, late: Set[str], others: Set[str]) -> bool:
    """Returns whether a column has a value that only the ``late`` message contains, where the reference run has a value of the
    ``others``."""
    if difference.table.startswith(("event ", "call ")) or len(difference.missing) != len(difference.surplus):
        return False
    for before, after in zip(zip(*difference.missing, strict=False), zip(*difference.surplus, strict=False), strict=False):
        gone = set(before) - set(after)
        new = set(after) - set(before)
        if gone and new and new <= late - others and gone <= others - late:
            return True
    return False


def judge(reference: SimulatedRunResult, ending: SimulatedRunResult, masks: VaryingColumnMasks) -> RunVerdict:
    """Compares the result of a run with that of the ``reference`` run without faults.

    A message that waits for an operator by its consumer's policy is not lost, but must not take effect twice.
    """
    if ending.runaway is not None:
        return RunVerdict(runaway=ending.runaway)
    differences = masks.differences(reference.saved_state, ending.saved_state, ending.recording.plan)
    if waits_for_operator(reference, ending):
        return RunVerdict(tuple(_surplus_only(differences)))
    return RunVerdict(tuple(differences), ending.violation)


def wrongly_accepted(reference: SimulatedRunResult, ending: SimulatedRunResult) -> tuple[TableDifference, ...]:
    """Returns a difference for each call that succeeds in a race but not in the ``reference`` run, as when two buyers are both
    told that the seat is theirs."""
    names = sorted(ending.recording.accepted - reference.recording.accepted)
    return tuple(TableDifference(name, ("its result",), (("a refusal",),), (("success",),)) for name in names)


def waits_for_operator(reference: SimulatedRunResult, ending: SimulatedRunResult) -> bool:
    """Returns whether an operator must find out the outcome of an outside call, as ``if_unknown="hold"`` says. A retry that
    lacks a call's events has the same reason, but is a mistake in the handler."""
    is_mistake = any(lacks_events(dead.error) for dead in ending.recording.given_up.values())
    return not is_mistake and _count(ending.saved_state, UNKNOWN) > _count(reference.saved_state, UNKNOWN)


def _count(saved_state: CheckerStateSnapshot, reason: str) -> int:
    return sum(row[2] == reason for row in saved_state.rows.get(DEAD, ()))


def _surplus_only(differences: Sequence[TableDifference]) -> list[TableDifference]:
    return [d for d in differences if d.surplus and not d.missing and d.table not in (DEAD, WAITING)]


def processed(ending: SimulatedRunResult) -> Counter[tuple[str, str]]:
    """Counts how often each (consumer, message) took effect, which is the number of committed handler runs."""
    recording = ending.recording
    counts: Counter[tuple[str, str]] = Counter()
    ran: list[tuple[str, str]] = []
    for item in recording.in_order():
        if not isinstance(item, FaultBoundary):
            if item.kind == "ran":
                ran.append((item.consumer, item.message))
            elif item.kind in ("dies", "waits", "undone"):
                ran.clear()
        elif item.kind is FaultPointKind.ROLLBACK and not item.users:
            ran.clear()
        elif item.kind is FaultPointKind.COMMIT and not item.users:
            if recording.plan.get(item.number) not in (Fault.CRASH_BEFORE, Fault.FAILS):
                counts.update(ran)
            ran.clear()
    return counts
