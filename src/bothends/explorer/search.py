"""Does the runs of one exploration within its budget, and reports what they have harmed."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial

from bothends.explorer import progress
from bothends.explorer.databases.saved_states import ERRORS, CheckerStateSnapshot, VaryingColumnMasks, masks_of
from bothends.explorer.fault_order import FaultCandidate, pairs, singles
from bothends.explorer.findings.baseline import AcceptedHarmsBaseline
from bothends.explorer.findings.calls import effect_of, is_effect
from bothends.explorer.findings.candidates import FindingCandidate
from bothends.explorer.findings.causes import FailedRunEvidence, FindingCause
from bothends.explorer.findings.collector import FINDINGS_MAX, FindingCollector
from bothends.explorer.findings.damage import FailedRunDamage, RunDamageAssessor
from bothends.explorer.findings.harms import HarmKind, ObservedHarm
from bothends.explorer.findings.notes import closing_notes, not_tried, notes
from bothends.explorer.findings.references import ReferenceRunComparer, RunVerdict, judge, processed, wrongly_accepted
from bothends.explorer.findings.refusals import CheckerEndedThreadError, CheckerRefusalTracker, RunRefusedByGuard
from bothends.explorer.findings.remedies import remedy_for
from bothends.explorer.findings.reports import UNCHECKED, Finding, Report
from bothends.explorer.findings.requeuing import endless_task
from bothends.explorer.findings.stories import describe, story_of
from bothends.explorer.findings.trials import DiagnosticRuns
from bothends.explorer.findings.undisturbed import failures, refused, wrong_calls
from bothends.explorer.simulations import A_MOMENT_S, ANOTHER_DAY_S, CheckerSimulation, SimulatedRunResult
from bothends.explorer.world.boundaries import Fault, FaultBoundary, FaultPointKind, LastingFaultPlan, Plan
from bothends.explorer.world.meetings import (
    COPY,
    GETS,
    ConsumerMessagePair,
    FixedDeliveryOrderPlan,
    MessageRacePlan,
    early_tasks,
    meetings,
)
from bothends.explorer.world.queues import early_follow_ups
from bothends.service import Consumer

REPEAT_FROM = 20
"""Smallest budget with which the explorer also checks that the undisturbed run repeats exactly, and does so without batches."""
_OTHER_CALLERS = "other callers of the lines in the timelines"
_OF_ONE_REQUEST = frozenset({Fault.DELAYED_COPY, Fault.CRASH_MEETS, Fault.CRASH_FOR_A_DAY})
"""Faults that only ask what a late attempt does to the same request."""


@dataclass(slots=True)
class FaultSearch:
    """Tries faults and races on a simulation, one run at a time within ``budget``, and builds the report."""

    simulation: CheckerSimulation
    consumers: Mapping[str, Consumer]
    depth: int
    budget: int
    baseline: AcceptedHarmsBaseline = field(default_factory=AcceptedHarmsBaseline)
    repeat_is_new: bool = False
    runs: int = 0
    failed: int = 0
    complete: bool = True
    undisturbed: SimulatedRunResult = field(init=False)
    references: ReferenceRunComparer = field(init=False)
    trials: DiagnosticRuns = field(init=False)
    refusals: CheckerRefusalTracker = field(init=False)
    assessor: RunDamageAssessor = field(init=False)
    ledger: FindingCollector = field(init=False)
    _in_a_row: dict[tuple[object, ...], SimulatedRunResult] = field(default_factory=dict)
    """The cached runs that handle two messages one after the other, with which races are compared."""
    met: int = 0
    moot: int = 0
    stalled: bool = False
    cleared: set[str] = field(default_factory=set)
    """Tasks that could be run right after they were queued."""
    followed: set[str] = field(default_factory=set)
    """Tasks by which the code has recovered from a fault."""
    not_followed: dict[str, str] = field(default_factory=dict)
    """Tasks by which it may recover and which cannot run, each with the reason."""

    def report(self, name: str) -> Report:
        try:
            return self._report(name)
        except CheckerEndedThreadError:
            refusals = refused(self.refusals, self.simulation.own)
            reasons = [finding for finding in refusals if finding.cause is FindingCause.LASTING_THREAD]
            return Report(name, 0, self.runs, 0, (), self.depth, self.simulation.seed, True, unchecked=tuple(reasons[:1]))

    def _report(self, name: str) -> Report:
        simulation = self.simulation
        self._begin()
        noted = list(notes(simulation, self.undisturbed, self.consumers))
        if self.budget > REPEAT_FROM and _steps(self.undisturbed) != _steps(self._watch({})[0]):
            noted.append(
                "two runs with the same seed and no faults reached different fault points: the code depends on something that "
                "the check does not control (threads, the network, a real clock), so timelines may not be reproducible"
            )
        findings = refused(self.refusals, simulation.own) or failures(self.undisturbed, simulation.own) or self._try_singly()
        is_searched = not findings
        if is_searched:
            self._search()
            self._search_meetings()
            self._search_tasks()
            self._search_requeuing()
            for finding, harm in wrong_calls(self.undisturbed.recording, self.cleared):
                advice = remedy_for(finding.cause, finding.consumer, simulation.own, self.consumers)
                self.ledger.note_without_fault(replace(finding, advice=advice), harm)
            findings = self.ledger.findings(self._finding)
            noted += self.ledger.notes
            findings += refused(self.refusals, simulation.own)
        noted += closing_notes(simulation)
        if self.repeat_is_new:
            noted.append("a repeat counts as a new request, so its repeated effects are not reported as findings")
        for prefix in self.baseline.idle_wishes():
            noted.append(f"--accept matched nothing, because no harm begins with {prefix!r}")
        unchecked = tuple(finding for finding in findings if finding.cause in UNCHECKED)[:FINDINGS_MAX]
        left = not_tried(
            simulation, self.references, self.consumers, depth=self.depth, met=self.met, moot=self.moot, stalled=self.stalled
        )
        return Report(
            name,
            len(self.undisturbed.recording.boundaries),
            self.runs,
            self.failed,
            tuple(finding for finding in findings if finding.cause not in UNCHECKED)[:FINDINGS_MAX],
            self.depth,
            simulation.seed,
            self.complete,
            tuple(dict.fromkeys(noted)),
            (*left, *self._follow_ups_not_tried(), *([_OTHER_CALLERS] if findings else [])),
            unchecked=unchecked,
            accepted=(*self.baseline.accepted(), *self.baseline.added()),
            stale=tuple(self.baseline.stale(self.depth)) if is_searched and self.complete and not unchecked else (),
        )

    def _follow_ups_not_tried(self) -> list[str]:
        return [
            *(f"faults within {task} when that task is queued because of a fault" for task in sorted(self.followed)),
            *(
                f"the task {task}, which was queued because of a fault: {why}"
                for task, why in sorted(self.not_followed.items())
            ),
        ]

    def _begin(self) -> None:
        """Does the undisturbed run, and repeats it at another simulated time to find the values that vary and must not be
        compared."""
        self.refusals = CheckerRefusalTracker(self.simulation.guard)
        noise_s = ANOTHER_DAY_S
        noise, _ = self._watch({}, noise_s=noise_s)  # the first run also creates objects that exist once per process
        self.undisturbed, _ = self._watch({}, detailed=True)
        if _effects(noise) != _effects(self.undisturbed):  # something has expired by then
            noise_s = A_MOMENT_S
            noise, _ = self._watch({}, noise_s=noise_s)
            self.undisturbed, _ = self._watch({}, detailed=True)  # the one before may have had steps that come once per process
        self.simulation.usual = self.undisturbed.recording.boundaries
        masks = self._make_masks(self.undisturbed, noise, noise_s)
        self.trials = DiagnosticRuns(self.undisturbed, masks, lambda plan: self._watch(plan)[0])
        self.references = ReferenceRunComparer(
            self.undisturbed,
            masks,
            self._run,
            has_invariant=self.simulation.invariant is not None,
            passing=frozenset(name for name, consumer in self.consumers.items() if consumer.gap == "pass"),
        )
        self.assessor = RunDamageAssessor(self.references, self.simulation.start, self._masks_for)
        self.ledger = FindingCollector(self.baseline, self.simulation.own, self.repeat_is_new)

    def _masks_for(self, plan: Plan, ending: SimulatedRunResult) -> VaryingColumnMasks:
        """Repeats the run of ``plan`` a moment later, and returns masks for the values that differ from its first result,
        ``ending``."""
        noise, _ = self._watch(plan, noise_s=A_MOMENT_S)
        return self._make_masks(ending, noise, A_MOMENT_S)

    def _make_masks(self, ending: SimulatedRunResult, noise: SimulatedRunResult, noise_s: float) -> VaryingColumnMasks:
        def repeat(plan: Plan) -> CheckerStateSnapshot:
            return self._watch(plan, noise_s=noise_s)[0].saved_state

        return masks_of(ending.saved_state, noise.saved_state, self.simulation.start, repeat)

    def _watch(
        self, plan: Plan, *, detailed: bool = False, noise_s: float = 0.0, afresh: bool = False
    ) -> tuple[SimulatedRunResult, bool]:
        """Does one run with the faults of ``plan``. Returns its result, and whether the guard refused an action in it."""
        self.runs += 1
        progress.current().runs = self.runs
        return self.refusals.watch(lambda: self.simulation.run(plan, detailed=detailed, noise_s=noise_s, afresh=afresh))

    def _run(self, plan: Plan, *, detailed: bool = False, afresh: bool = False) -> SimulatedRunResult:
        """Does one run with the faults of ``plan``, and returns its result. Raises RunRefusedByGuard if the guard refused an
        action in it."""
        ending, is_refused = self._watch(plan, detailed=detailed, afresh=afresh)
        if is_refused:
            raise RunRefusedByGuard
        self.not_followed |= ending.recording.not_followed
        return ending

    def _may_run(self, runs: int = 1) -> bool:
        self.complete = self.complete and self.runs + runs <= self.budget
        return self.complete

    @property
    def _lossy(self) -> set[str]:
        return {name for name, consumer in self.consumers.items() if consumer.at_most_once}

    # Faults

    def _try_singly(self) -> list[Finding]:
        """Returns a finding if handling a batch's messages one by one gives another result than the batch. Every fault would
        then change the result too."""
        recording = self.undisturbed.recording
        batch = next((b for b in recording.boundaries if b.users and len(recording.members(b.message)) > 1), None)
        if batch is None or self.budget <= REPEAT_FROM:
            return []
        plan = FixedDeliveryOrderPlan(ConsumerMessagePair(*pair) for pair in processed(self.undisturbed))
        ending, is_refused = self._watch(plan)
        if is_refused or (verdict := judge(ending, self.undisturbed, self.references.masks)).ok:
            return []
        self.failed += 1
        lines = [line for difference in verdict.differences for line in describe(difference, "one by one")]
        return [Finding(FindingCause.BATCHING, batch.consumer, (), batch.where, tuple(story_of(recording, {})), tuple(lines))]

    def _search(self) -> None:
        recording = self.undisturbed.recording
        sound: list[tuple[FaultCandidate, Sequence[FaultBoundary]]] = []
        wrong: list[tuple[FaultCandidate, Sequence[FaultBoundary]]] = []
        open_ = [b for b in recording.boundaries if b.number < recording.last_runs.get(b.consumer, b.number + 1)]
        candidates = list(singles(open_, self._lossy, recording.versions))
        progress.current().expected = min(self.runs + len(candidates), self.budget)
        for candidate in candidates:
            if not self._may_run():
                return
            failed = self.failed
            if (ending := self._try({candidate.number: candidate.fault})) is not None:
                until = min(ending.recording.last_runs.values(), default=None) if self.depth == 2 else 0
                steps = ending.recording.boundaries[:until][: ending.recording.follow_ups_from]
                if self.failed == failed:
                    sound.append((candidate, steps))
                else:
                    wrong.append((candidate, steps))
                if self._is_retried(candidate.number, ending) and self._may_run():
                    self._try(LastingFaultPlan({candidate.number: candidate.fault}))
        # Faults that already did harm get a second fault too, since that may add a further harm.
        firsts = sound + wrong
        for (number, fault), _ in firsts if self.references.masks.varying else ():  # else nothing depends on the date
            b = recording.boundaries[number]
            if fault is Fault.CRASH_AFTER and b.durable and b.message and b.kind is not FaultPointKind.ACK and self._may_run():
                self._try({number: Fault.CRASH_FOR_A_DAY})
        for first, boundaries in firsts:
            for second in pairs(first, boundaries, self._lossy):
                if not self._may_run():
                    return
                self._try({first.number: first.fault, second.number: second.fault})

    def _is_retried(self, number: int, ending: SimulatedRunResult) -> bool:
        """Returns whether the code itself has repeated the call at boundary ``number`` after its error, more often than it
        does anyway. It has then not shown what it does when the call fails for good."""
        steps = self.undisturbed.recording.boundaries
        retries = ending.recording.retries.count
        return retries > 0 and retries > sum(b.repeats(steps[number]) for b in steps[number + 1 :])

    def _try(self, plan: Plan) -> SimulatedRunResult | None:
        """Does one run with the faults of ``plan``, and records its harms. Returns its result, or None if no further fault can
        be tried after it."""
        if not self._applies(plan):
            return None
        try:
            ending = self._run(plan)
            if ending.recording.retries.are_endless:  # it has no error path, and the long wait may rightly change the result
                return None
            verdict = self.references.verdict(ending, plan)
        except RunRefusedByGuard:
            return None
        if ending.runaway is None:  # also if it has a harm, since that may be accepted
            self._try_follow_ups_early(ending)
        if verdict.ok:
            return ending
        duplicate_fails = False
        if list(plan.values()) == [Fault.DELAYED_COPY]:
            at_once = dict.fromkeys(plan, Fault.DUPLICATE)
            with suppress(RunRefusedByGuard):
                duplicate_fails = not self.references.verdict(self._run(at_once), at_once).ok
        evidence = self._evidence(plan, self.undisturbed, ending, verdict, duplicate_fails)
        if self.ledger.note(self.assessor.of_fault(evidence)):
            self.failed += 1
        return ending if ending.runaway is None else None

    def _try_follow_ups_early(self, late: SimulatedRunResult) -> None:
        calls = (late.recording.boundaries[number].call for number in late.recording.followed)
        self.followed.update(call.name.removesuffix(".delay") for call in calls if call is not None)
        for meeting in early_follow_ups(late.recording):
            if not self._may_run():
                return
            with suppress(RunRefusedByGuard):
                early = self._run(meeting)
                if not early.recording.is_moot and not self.references.verdict(early, late.recording.plan).ok:
                    self._judge_early_task(meeting, early, late)

    def _applies(self, plan: Plan) -> bool:
        return not self.repeat_is_new or _OF_ONE_REQUEST.isdisjoint(plan.values())

    # Two at once

    def _search_meetings(self) -> None:
        """Tries races between two concurrent messages: first in their original order, then with each message held back once, so
        that it comes later."""
        user_code = self.simulation.own
        recording = self.undisturbed.recording
        closely = {name for name, consumer in self.consumers.items() if consumer.is_async}
        closely |= {user_code.name} if user_code else set()
        closely |= {occurrence.consumer for occurrence in recording.noted("remembers")}
        for base, only in self._bases():
            for meeting, after in meetings(base.recording, self._lossy, closely, only):
                if not self._applies(meeting):
                    continue
                if not self._may_run(2):
                    return
                with suppress(RunRefusedByGuard):
                    self._try_meeting(base, meeting, after)

    def _bases(self) -> Iterator[tuple[SimulatedRunResult, ConsumerMessagePair | None]]:
        yield self.undisturbed, None
        gets = [b for b in self.undisturbed.recording.boundaries if b.kind in GETS and b.consumer not in self._lossy]
        kinds = {
            (b.consumer, b.message) if b.kind is FaultPointKind.RECEIVE else ConsumerMessagePair(b.consumer, b.message).kind
            for b in gets
        }
        for b in gets if len(kinds) > 1 else ():
            if not self._may_run():
                return
            base, is_refused = self._watch({b.number: Fault.REORDER})
            if base.runaway is None and not is_refused:
                yield base, ConsumerMessagePair(b.consumer, b.message)

    def _try_meeting(self, base: SimulatedRunResult, meeting: MessageRacePlan, after: MessageRacePlan) -> None:
        """Runs two messages at the same time. The result must equal that of one after the other, in either order."""
        ending = self._run(meeting)
        if ending.recording.is_moot:
            self.moot += 1
            self.stalled |= ending.recording.has_stalled
            return
        self.met += 1
        twice = self.assessor.in_a_row(meeting)
        reference, masks = (base, self.references.masks) if twice is None else (twice.ending, twice.masks)
        if (verdict := self._judge_meeting(reference, ending, masks)).ok:
            return
        other = self._other_first(after)
        if (reversed_ := self._judge_meeting(other, ending, masks)).ok or other.recording.is_moot:
            return
        if set() < _tables(reversed_) < _tables(verdict):  # the rest only differs because the other one has come first
            verdict = verdict.only(lambda difference: difference.table in _tables(reversed_))
        evidence = replace(self._evidence(meeting, reference, ending, verdict), masks=masks)
        ends_like_one = twice is not None and self._judge_meeting(base, ending, self.references.masks).ok
        # Wrong only if a repeat is meant to count.
        follows = twice.harms if twice is not None and ends_like_one else frozenset()
        if self.ledger.note(self.assessor.of_meeting(evidence, follows)):
            self.failed += 1

    def _other_first(self, after: MessageRacePlan) -> SimulatedRunResult:
        """Returns the run in which the other message of a race is handled completely first.

        It starts at the first message's first step, and so stalls if that step is inside a lock of the process. If it is a
        duplicate, it is then delivered second instead, which gives the same result.
        """
        if (key := (*after.items(), after.other)) not in self._in_a_row:
            ending = self._run(after)
            self.stalled |= ending.recording.has_stalled
            if ending.recording.has_stalled and after.other.message.startswith(COPY):
                ending = self._run(dict.fromkeys(after, Fault.DUPLICATE))
            self._in_a_row[key] = ending
        return self._in_a_row[key]

    def _judge_meeting(
        self, reference: SimulatedRunResult, ending: SimulatedRunResult, masks: VaryingColumnMasks
    ) -> RunVerdict:
        verdict = judge(reference, ending, masks)
        if verdict.ok:
            verdict = RunVerdict(wrongly_accepted(reference, ending))
        if reference.violation is not None:  # the order is to blame
            verdict = replace(verdict, violation=None)
        kinds = {occurrence.kind for occurrence in ending.recording.occurrences}
        return replace(verdict, deadlock=True) if {"deadlock", "raises"} <= kinds else verdict

    def _search_tasks(self) -> None:
        """Tries running each queued task as soon as it is queued, before the commit. If the task needs a system that has no
        stand-in, that is not a finding."""
        guard = self.simulation.guard
        for meeting, after in early_tasks(self.undisturbed.recording):
            if not self._may_run(2):
                return
            attempts = dict(guard.attempts)
            reference, is_refused_late = self._watch(after)
            ending, is_refused_early = self._watch(meeting)
            if is_refused_late or is_refused_early or guard.attempts != attempts:
                guard.attempts = attempts
                continue
            if not reference.saved_state.rows.get(ERRORS):  # a task that fails anyway proves nothing
                self.cleared.add(f"{meeting.other.consumer}.delay")
            if not ending.recording.is_moot:
                self._judge_early_task(meeting, ending, reference)

    def _search_requeuing(self) -> None:
        """Tries whether the checked task keeps queuing itself. If a later run of it needs a system that has no stand-in, that
        is not a finding."""
        guard = self.simulation.guard
        attempts = dict(guard.attempts)
        run = partial(self._run, detailed=True)
        with suppress(RunRefusedByGuard):
            if (found := endless_task(self.simulation, self.undisturbed.recording, run, self._may_run)) is not None:
                self.ledger.note_without_fault(*found)
        guard.attempts = attempts

    def _judge_early_task(self, meeting: MessageRacePlan, early: SimulatedRunResult, late: SimulatedRunResult) -> None:
        if self._judge_meeting(late, early, self.references.masks).ok:
            return
        masks = self._masks_for(late.recording.plan, late)  # the task may write times and random values of its own
        if not (verdict := self._judge_meeting(late, early, masks)).ok:
            evidence = replace(self._evidence(meeting, late, early, verdict), masks=masks)
            harm = ObservedHarm((f"call {meeting.other.consumer}.delay",), "", HarmKind.EARLY)
            if self.ledger.note([FailedRunDamage(evidence, {harm})]):
                self.failed += 1

    # The findings

    def _evidence(
        self,
        plan: Plan,
        base: SimulatedRunResult,
        ending: SimulatedRunResult,
        verdict: RunVerdict,
        duplicate_fails: bool = False,
    ) -> FailedRunEvidence:
        code_name = None if self.simulation.own is None else self.simulation.own.name
        remembering = {occurrence.consumer for occurrence in self.undisturbed.recording.noted("remembers")}
        masks = self.references.masks
        return FailedRunEvidence(
            plan, base, ending, verdict, masks, self.consumers, self.trials, duplicate_fails, code_name, remembering
        )

    def _finding(self, candidate: FindingCandidate) -> Finding | None:
        """Repeats the run of ``candidate`` in detail, and builds its finding. Returns None if the difference does not show
        again."""
        plan = candidate.evidence.plan
        try:
            ending = self._run(plan, detailed=True, afresh=True)
            if isinstance(plan, MessageRacePlan):
                again = self._judge_meeting(candidate.evidence.undisturbed, ending, candidate.evidence.masks)
            else:
                again = self.references.verdict(ending, plan)
        except RunRefusedByGuard:
            return None
        if again.ok:
            return None
        return candidate.told(ending.recording, self.undisturbed.recording, self.simulation.own)


def _tables(verdict: RunVerdict) -> set[str]:
    return {difference.table for difference in verdict.differences}


def _steps(ending: SimulatedRunResult) -> list[tuple[FaultPointKind, str]]:
    return [(b.kind, effect_of(b)) for b in ending.recording.boundaries]


def _effects(ending: SimulatedRunResult) -> list[str]:
    return [effect_of(b) for b in ending.recording.boundaries if is_effect(b)]
