"""Decides whether a disturbed run ended like the undisturbed one, and which differences count."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence, Set
from dataclasses import dataclass, replace

from bothends.explorer.databases.saved_states import DEAD, WAITING, SavedRunState, TableDifference, VaryingColumnMasks
from bothends.explorer.simulations import SimulatedRunResult
from bothends.explorer.world.boundaries import BoundaryKind, Fault, FaultBoundary
from bothends.explorer.world.invariants import InvariantViolation

UNKNOWN = repr("outcome_unknown")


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
    if waits_for_operator(reference.saved_state, ending.saved_state):
        return RunVerdict(tuple(_surplus_only(differences)))
    return RunVerdict(tuple(differences), ending.violation)


def wrongly_accepted(reference: SimulatedRunResult, ending: SimulatedRunResult) -> tuple[TableDifference, ...]:
    """Returns a difference for each call that succeeds in a race but not in the ``reference`` run, as when two buyers are both
    told that the seat is theirs."""
    names = sorted(ending.recording.accepted - reference.recording.accepted)
    return tuple(TableDifference(name, ("its result",), (("a refusal",),), (("success",),)) for name in names)


def waits_for_operator(undisturbed: SavedRunState, saved_state: SavedRunState) -> bool:
    """Returns whether an operator must find out the outcome of an outside call, as ``if_unknown="hold"`` says."""
    return _count(saved_state, UNKNOWN) > _count(undisturbed, UNKNOWN)


def _count(saved_state: SavedRunState, reason: str) -> int:
    return sum(row[2] == reason for row in saved_state.rows.get(DEAD, ()))


def _surplus_only(differences: Sequence[TableDifference]) -> list[TableDifference]:
    return [d for d in differences if d.surplus and not d.missing and d.table not in (DEAD, WAITING)]


def processed(ending: SimulatedRunResult) -> Mapping[tuple[str, str], int]:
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
        elif item.kind is BoundaryKind.ROLLBACK and not item.users:
            ran.clear()
        elif item.kind is BoundaryKind.COMMIT and not item.users:
            if recording.plan.get(item.number) not in (Fault.CRASH_BEFORE, Fault.FAILS):
                counts.update(ran)
            ran.clear()
    return counts
