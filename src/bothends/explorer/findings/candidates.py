"""Turns a run that ended wrong into a finding, with its story, its remedy and the line to change."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from bothends.explorer.findings.calls import effect_of, is_effect
from bothends.explorer.findings.causes import FailedRunEvidence, FindingCause
from bothends.explorer.findings.harms import ObservedHarm
from bothends.explorer.findings.remedies import remedy_for
from bothends.explorer.findings.reports import Finding
from bothends.explorer.findings.stories import describe, line_at, story_of
from bothends.explorer.loops.code import StandaloneUserCode
from bothends.explorer.world.boundaries import FaultPointKind
from bothends.explorer.world.meetings import kind_of_message
from bothends.explorer.world.recorder import FaultInjectingRunRecorder
from bothends.explorer.world.statements import describe_statement
from bothends.explorer.world.workers import defined_at
from bothends.testing.guard import SourceLocation

OF_CALLS = (
    FindingCause.CALL_WITHOUT_KEY,
    FindingCause.CALL_WITH_NEW_KEY,
    FindingCause.CALL_LOST,
    FindingCause.TASK_LOST,
    FindingCause.ON_COMMIT,
)
"""Causes that are about one outside call."""
_FIXED_WITH = {
    FindingCause.OTHER_TRANSACTION: FindingCause.MARKED_EARLY,
    FindingCause.SWALLOWED: FindingCause.TIMEOUT_AS_FAILURE,
}


@dataclass(frozen=True, slots=True, eq=False)
class FindingCandidate:
    """A candidate for a finding: the shortest of the ``runs`` that went wrong in the same way, for one cause in one
    consumer."""

    evidence: FailedRunEvidence
    cause: FindingCause
    shows: frozenset[ObservedHarm]
    """The harms of these runs, without their triggers."""
    harms: set[ObservedHarm]
    """The harms of these runs, once for each trigger."""
    is_minor: bool = False
    """Whether this candidate is reported only if no other finding shows its harms."""
    follows: frozenset[ObservedHarm] = frozenset()
    """Harms that explain this candidate. It is not reported while one of them is."""
    runs: int = 1

    @property
    def length(self) -> tuple[int, bool, int]:
        """Returns a sort key by which the candidate with the shortest timeline is reported. Among single faults a crash comes
        first, since its timeline shows every step."""
        faults = self.evidence.plan.values()
        return len(faults), not any(f.is_crash for f in faults), len(self.evidence.ending.recording.boundaries)

    @property
    def _has_failure(self) -> bool:
        return any(fault.is_failure for fault in self.evidence.plan.values())

    @property
    def is_misleading(self) -> bool:
        """Whether this run is a poor example of treating a timeout as a failure. Its call really failed, and only a call that
        did take effect shows what is wrong with that."""
        return self.cause is FindingCause.TIMEOUT_AS_FAILURE and self._has_failure

    def is_same_mistake(self, other: FindingCandidate) -> bool:
        """Returns whether both candidates show how the code handles an error of the same call: this one after a real failure,
        ``other`` after a timeout."""
        boundary = self.evidence.struck
        other_boundary = other.evidence.struck
        if other.cause is not FindingCause.TIMEOUT_AS_FAILURE or not self._has_failure:
            return False
        return boundary is not None and other_boundary is not None and effect_of(boundary) == effect_of(other_boundary)

    def follows_from(self, others: Iterable[FindingCandidate]) -> bool:
        """Returns whether another finding explains this one better."""
        return any(
            (other.evidence.consumer == self.evidence.consumer and other.cause is _FIXED_WITH.get(self.cause))
            or (self.cause is FindingCause.OTHER is not other.cause and other.evidence.verdict == self.evidence.verdict)
            for other in others
        )

    def told(
        self, recording: FaultInjectingRunRecorder, undisturbed: FaultInjectingRunRecorder, own: StandaloneUserCode | None
    ) -> Finding:
        """Builds the finding to report, with its timeline, source line and remedy. ``recording`` is a second recording of the
        failing run. Both recordings include the user's source lines."""
        evidence = self.evidence
        plan = self.evidence.plan
        verdict = self.evidence.verdict
        other = (
            "in the other order" if verdict.by_order else "after whole requests" if self.cause is FindingCause.HALF_DONE else ""
        )
        lines = [line for difference in verdict.differences for line in describe(difference, other)]
        if verdict.violation:
            lines.append(f"the invariant does not hold: {verdict.violation}")
        if verdict.runaway or verdict.deadlock:
            lines.append(verdict.runaway or "one of the two concurrent runs failed with a deadlock")
        kinds = {occurrence.kind: occurrence.text for occurrence in recording.occurrences}
        name = kinds.get("shares") or kinds.get("remembers")
        if self.cause in (FindingCause.MEMORY, FindingCause.SHARED_MEMORY) and name and "forgets" not in kinds:
            lines.append(f"changed in memory: {name}")
        once = any(
            b.consumer == evidence.consumer
            and describe_statement(b.text, users=b.users) == "records the start of the external call"
            for b in undisturbed.boundaries
        )
        # Declared by its decorator.
        is_declared = self.cause is FindingCause.ACKNOWLEDGED_FIRST and own is not None and own.acknowledges_first
        where = None if is_declared else self._line_to_change(recording, undisturbed)
        return Finding(
            self.cause,
            evidence.consumer,
            tuple((plan[b.number], b) for b in recording.applied),
            where or self._definition(own),
            tuple(story_of(recording, plan)),
            tuple(lines),
            self.runs,
            remedy_for(self.cause, evidence.consumer, own, evidence.consumers, uses_once=once),
            harmed=evidence.subjects,
        )

    def _line_to_change(
        self, recording: FaultInjectingRunRecorder, undisturbed: FaultInjectingRunRecorder
    ) -> SourceLocation | None:
        evidence = self.evidence
        verdict = self.evidence.verdict
        if (verdict.runaway or verdict.deadlock) and recording.raised_at is not None:
            return recording.raised_at
        if (struck := evidence.struck) is None or struck.number >= len(recording.boundaries):
            return line_at(recording, None, evidence.consumer)
        usual = [b for b in undisturbed.boundaries if b.consumer == evidence.consumer and b.where is not None]
        tables = {difference.table for difference in verdict.differences}
        suspects = []
        if self.cause in OF_CALLS:
            suspects = [b for b in usual if b.call is not None and f"call {b.call.name}" in tables]
        elif self.cause is FindingCause.FILE_TWICE:
            writing = [b for b in usual if b.call is not None and b.call.name in ("file.append", "file.write")]
            suspects = [b for b in writing if b.number == struck.number] or writing
        elif self.cause is FindingCause.MARKED_EARLY:
            before = recording.boundaries[: struck.number + evidence.plan[struck.number].is_crash]
            suspects = [b for b in before if b.message == struck.message and (is_effect(b) or b.call is not None)][-1:]
        elif self.cause is FindingCause.ACKNOWLEDGED_FIRST and struck.kind is FaultPointKind.ACK and not struck.users:
            suspects = [b for b in usual if b.number > struck.number and b.durable]
        return suspects[0].where if suspects else line_at(recording, recording.boundaries[struck.number], evidence.consumer)

    def _definition(self, user_code: StandaloneUserCode | None) -> SourceLocation | None:
        """Returns the first line of the function that the finding is about."""
        evidence = self.evidence
        if user_code is not None and evidence.consumer == user_code.name:
            return user_code.where
        handlers = evidence.consumers[evidence.consumer].handlers if evidence.consumer in evidence.consumers else {}
        handler = handlers.get(kind_of_message(evidence.struck.message)) if evidence.struck else None
        return None if handler is None else defined_at(handler.function)
