"""Reads from a recording what each attempt at a message has committed, and what the last one has left out.

A *subject* is a table or an outside call, as a difference names it.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence, Set
from dataclasses import dataclass
from typing import NamedTuple

from bothends.explorer.files.changes import FILES
from bothends.explorer.findings.calls import is_effect
from bothends.explorer.world.boundaries import ARRIVALS, Fault, FaultBoundary, FaultPointKind, Plan
from bothends.explorer.world.recorder import ENDS_AN_ATTEMPT, FaultInjectingRunRecorder
from bothends.explorer.world.statements import tables_in
from bothends.testing.stand_ins import DuplicateCallCountMode

_KEYWORDS = {"set", "of", "nowait", "skip"}
"""SQL keywords that follow UPDATE in an upsert or a locking clause, and are not table names."""


class RecordedCommit(NamedTuple):
    """The recorded ``step`` at which database writes or an outside call took effect, and the tables or calls affected."""

    step: FaultBoundary
    subjects: frozenset[str]


def subject_named(name: str) -> str:
    """Normalises the name of a table or outside call for comparison. It drops a table's schema, which statements may omit."""
    return name if name.startswith("call ") else name.rpartition(".")[2].lower()


def subjects_of(steps: Iterable[FaultBoundary]) -> frozenset[str]:
    """Returns the tables and calls that the user's code touches in these steps."""
    subjects: set[str] = set()
    for b in steps:
        if b.call is not None:
            subjects.add(FILES if b.call.effect is DuplicateCallCountMode.FILE else f"call {b.call.name}")
        elif b.users and b.kind is FaultPointKind.SQL:
            subjects.update(map(subject_named, tables_in(b.text) - _KEYWORDS))
    return frozenset(subjects)


def commits_in(steps: Iterable[FaultBoundary], plan: Plan) -> Iterator[RecordedCommit]:
    pending: dict[int, list[FaultBoundary]] = {}
    for b in steps:
        fault = plan.get(b.number)
        has_happened = fault is None or not (fault.is_failure or fault is Fault.CRASH_BEFORE)
        if b.kind in (FaultPointKind.COMMIT, FaultPointKind.ROLLBACK):
            if (written := pending.pop(b.connection, None)) and has_happened and b.kind is FaultPointKind.COMMIT:
                yield RecordedCommit(b, subjects_of(written))
        elif has_happened and b.users and b.durable and b.kind is not FaultPointKind.ACK:
            yield RecordedCommit(b, subjects_of([b]))
        elif has_happened and is_effect(b):
            pending.setdefault(b.connection, []).append(b)
        if fault is not None and fault.is_crash:
            pending.clear()  # the next process's connections have the same numbers


@dataclass(frozen=True, slots=True)
class RecordedStepsPerAttempt:
    """The recorded steps for one message: ``usual`` in the undisturbed run, and ``made`` in each attempt of the run with the
    faults of ``plan``."""

    usual: Sequence[FaultBoundary]
    made: Sequence[Sequence[FaultBoundary]]
    plan: Plan

    def left_out(self) -> list[FaultBoundary]:
        """Returns the writes and outside calls of the undisturbed run that the last attempt at the message did not make."""
        left = Counter(map(_outline, filter(is_effect, self.made[-1])))
        skipped = []
        for b in filter(is_effect, self.usual):
            left[_outline(b)] -= 1
            if left[_outline(b)] < 0:
                skipped.append(b)
        return skipped

    def find_mark(self, skipped: FaultBoundary) -> RecordedCommit | None:
        """Finds the commit of an earlier attempt that made the last attempt skip the step ``skipped``: one to a table that the
        last attempt touches just before.

        Returns None if there is none, or if the last attempt asks another system in between, such as a cache.
        """
        taken = set(map(_outline, self.made[-1]))
        earlier = [commit for steps in self.made[:-1] for commit in commits_in(steps, self.plan) if commit.step.call is None]
        for b in reversed(self.usual):
            if b.number >= skipped.number or _outline(b) not in taken:
                continue
            if b.call is not None and (b.call.reads or b.call.effect is DuplicateCallCountMode.NONE):
                return None
            if mark := next((commit for commit in earlier if commit.subjects & subjects_of([b])), None):
                return mark
        return None

    def halves(self) -> Iterator[tuple[frozenset[str], frozenset[str]]]:
        """Yields the tables that were committed and those that were not, for each attempt that stopped between two commits."""
        usual = [commit.subjects for commit in commits_in(self.usual, {}) if commit.step.call is None]
        for steps in self.made[:-1]:
            done = [commit.subjects for commit in commits_in(steps, self.plan) if commit.step.call is None]
            if rest := Counter(usual) - Counter(done):
                yield frozenset().union(*done), frozenset().union(*rest)

    def repeats(self, subjects: Set[str]) -> bool:
        """Returns whether more than one attempt took effect on one of ``subjects`` (tables or outside calls), or on anything if
        that set is empty."""
        effects = (
            [commit for commit in commits_in(steps, self.plan) if not subjects or commit.subjects & subjects]
            for steps in self.made
        )
        return sum(map(bool, effects)) > 1


def attempts_at(
    undisturbed: FaultInjectingRunRecorder, recording: FaultInjectingRunRecorder, consumer: str, struck: str
) -> RecordedStepsPerAttempt | None:
    """Splits a consumer's steps in ``recording`` into attempts. Returns the attempts at the message ``struck`` if there are
    several, else those at another message that has several, else None."""
    made: dict[str, list[list[FaultBoundary]]] = {}
    running: set[str] = set()
    for item in recording.in_order():
        if not isinstance(item, FaultBoundary):
            if item.kind in ENDS_AN_ATTEMPT:
                running.clear()
        elif item.consumer == consumer and item.message:
            is_work = item.users and item.kind in (FaultPointKind.SQL, FaultPointKind.CALL)
            if item.kind in ARRIVALS or (is_work and item.message not in running):
                made.setdefault(item.message, []).append([])
                running.add(item.message)
            if item.message in running:
                made[item.message][-1].append(item)
    message = next((name for name in (struck, *made) if len(made.get(name, ())) > 1), None)
    if message is None:
        return None
    usual = [b for b in undisturbed.boundaries if (b.consumer, b.message) == (consumer, message)]
    return RecordedStepsPerAttempt(usual, made[message], recording.plan)


def _outline(b: FaultBoundary) -> tuple[bool, frozenset[str]]:
    """Returns a step without its values: whether it changes something, and which tables or calls it touches."""
    return is_effect(b), subjects_of([b])
