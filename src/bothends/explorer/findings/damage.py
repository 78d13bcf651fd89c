"""Separates the harm that repeating a call does from the harm that the injected fault does.

After a crash or an error a call is made again. Whatever a second, undisturbed call does too is the harm of the repeat. If the
run then ends neither like one call nor like two, the first attempt has left something undone. So a repeat that is accepted, or
that counts as a new request, hides nothing that the fault has done.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Set
from dataclasses import dataclass, field, replace
from itertools import combinations_with_replacement
from typing import NamedTuple

from bothends.explorer.databases.saved_states import CheckerStateSnapshot, VaryingColumnMasks
from bothends.explorer.findings.causes import FailedRunEvidence, FindingCause
from bothends.explorer.findings.harms import INVARIANT, WORK, HarmClassifier, HarmKind, HarmTriggerKind, ObservedHarm
from bothends.explorer.findings.references import ReferenceRunComparer, RunVerdict, judge
from bothends.explorer.findings.refusals import RunRefusedByGuard
from bothends.explorer.simulations import SimulatedRunResult
from bothends.explorer.world.boundaries import Fault, FaultPointKind, LastingFaultPlan, Plan
from bothends.explorer.world.meetings import COPY, MessageRacePlan
from bothends.explorer.world.recorder import FaultInjectingRunRecorder

_BY_FAULT = {
    Fault.CRASH_BEFORE: HarmTriggerKind.CRASH,
    Fault.CRASH_AFTER: HarmTriggerKind.CRASH,
    Fault.TIMER: HarmTriggerKind.CRASH,
    Fault.FAILS: HarmTriggerKind.ERROR,
    Fault.HAPPENED: HarmTriggerKind.ERROR,
    Fault.TIMES_OUT: HarmTriggerKind.ERROR,
    Fault.STATUS_503: HarmTriggerKind.ERROR,
    Fault.STATUS_504: HarmTriggerKind.ERROR,
    Fault.UNREADABLE: HarmTriggerKind.ERROR,
    Fault.LOST_ACK: HarmTriggerKind.REPEAT,
    Fault.DUPLICATE: HarmTriggerKind.REPEAT,
    Fault.DELAYED_COPY: HarmTriggerKind.LATE_REPEAT,
    Fault.MEETS: HarmTriggerKind.RACE,
    Fault.CRASH_MEETS: HarmTriggerKind.CRASH_AND_RACE,
    Fault.CRASH_FOR_A_DAY: HarmTriggerKind.OUTAGE,
}
"""The harm trigger of each fault. All other faults delay something."""
_IN_A_ROW = (HarmTriggerKind.CRASH, HarmTriggerKind.ERROR, HarmTriggerKind.REPEAT)
"""The triggers after which the next attempt comes before any other call."""
_ENDS_AN_ATTEMPT = ("raises", "retries", "outcome", "undone")


class FailedRunDamage(NamedTuple):
    """The harms that one failing run shows, with its ``evidence``. ``cause`` is set if it is already known.

    While one of the harms in ``follows`` is reported, these harms need no finding of their own, since its remedy fixes them
    too.
    """

    evidence: FailedRunEvidence
    harms: Set[ObservedHarm]
    cause: FindingCause | None = None
    follows: Set[ObservedHarm] = frozenset()


class RepeatedCallRun(NamedTuple):
    """A run in which some calls are made again and no other fault happens, with the ``harms`` of that. ``masks`` are for
    comparing other runs with it."""

    ending: SimulatedRunResult
    masks: VaryingColumnMasks
    harms: Set[ObservedHarm]

    @property
    def is_whole(self) -> bool:
        """Whether every call of the run completed without an error. A run in which a call fails until it has expired cannot
        serve as a reference."""
        return self.ending.runaway is None and not self.ending.recording.noted("raises")


@dataclass(slots=True)
class RunDamageAssessor:
    """Determines what a failing run has harmed, and whether the fault or a mere repeat of a call did it. ``masks_for`` returns
    the masks of the values that differ from run to run under a fault plan."""

    references: ReferenceRunComparer
    start: CheckerStateSnapshot
    masks_for: Callable[[Plan, SimulatedRunResult], VaryingColumnMasks]
    _repeats: dict[tuple[str, ...], RepeatedCallRun | None] = field(default_factory=dict)

    def of_fault(self, evidence: FailedRunEvidence) -> Iterator[FailedRunDamage]:
        """Yields the harms of a run that ended wrong after an injected fault, grouped by the evidence that shows them."""
        ending = evidence.ending
        by = _trigger_of(evidence)
        repeats = list(self._repeats_in(ending.recording))
        repeated = _explained_by(repeats, ending)
        effects = self._effects(evidence.verdict, evidence.undisturbed, evidence.masks)
        if by is HarmTriggerKind.OUTAGE:  # a day later, values may rightly differ
            effects = {effect for effect in effects if effect.how is not HarmKind.DIFFERENT}
        further = effects - repeated.keys()
        undone = None
        is_in_a_row = all(_BY_FAULT.get(fault) in _IN_A_ROW for fault in evidence.plan.values())
        if ending.runaway is None and further != effects and is_in_a_row:
            known = further | _doubled_by_retries(evidence, effects)
            whole = [self._undone(evidence, repeat, known, by) for repeat in repeats if repeat.is_whole]
            undone = min(whole, key=lambda damage: sum(len(harm.tables) for harm in damage.harms), default=None)
        lacking = RunVerdict() if undone is None else undone.evidence.verdict
        harms = {effect._replace(by=by) for effect in further if not _is_of_the_retry(effect, lacking)}
        # If the fault adds no harm, use those of the repeat. Otherwise the repeat is reported by its own runs.
        harms = harms or {repeated[effect] for effect in effects - further}
        yield FailedRunDamage(narrowed(evidence, harms), harms)
        if undone is not None:
            yield undone
        elif ending.runaway is not None:
            behind = {repeated.get(effect, effect._replace(by=by)) for effect in self._effects_behind(ending)}
            yield self._left_behind(evidence, behind, harms)

    def of_meeting(self, evidence: FailedRunEvidence, follows: Set[ObservedHarm] = frozenset()) -> Iterator[FailedRunDamage]:
        """Yields the harms of a run in which two concurrent messages gave a wrong result."""
        by = _trigger_of(evidence)
        harms = {effect._replace(by=by) for effect in self._effects(evidence.verdict, evidence.undisturbed, evidence.masks)}
        yield FailedRunDamage(evidence, harms, follows=follows)
        if evidence.ending.runaway is not None:
            repeat = self._copy_in_a_row(evidence.plan)
            further = self._effects_behind(evidence.ending) - {harm.effect for harm in (repeat.harms if repeat else ())}
            yield self._left_behind(evidence, {effect._replace(by=by) for effect in further}, harms)

    def in_a_row(self, meeting: MessageRacePlan) -> RepeatedCallRun | None:
        """For a race between a call and its own duplicate, returns the run that makes the two calls one after the other.
        Returns None for other races, and if the second call has no effect or does not complete."""
        repeat = self._copy_in_a_row(meeting)
        return repeat if repeat is not None and repeat.harms and repeat.is_whole else None

    def _copy_in_a_row(self, plan: Plan) -> RepeatedCallRun | None:
        if not isinstance(plan, MessageRacePlan) or not plan.other.message.startswith(COPY):
            return None
        return self._repeat((plan.other.message.removeprefix(COPY),))

    def _effects(self, verdict: RunVerdict, reference: SimulatedRunResult, masks: VaryingColumnMasks) -> set[ObservedHarm]:
        """Returns the harms that ``verdict`` shows, without their triggers."""
        effects = HarmClassifier(self.start, reference.saved_state, masks).harms(verdict.differences)
        if verdict.runaway is not None:
            effects.add(ObservedHarm((WORK,), "", HarmKind.STUCK))
        if verdict.deadlock:
            effects.add(ObservedHarm((WORK,), "", HarmKind.DEADLOCKED))
        if verdict.violation is not None:
            effects.add(ObservedHarm((INVARIANT,), "", HarmKind.BROKEN))
        return effects

    def _effects_behind(self, stuck: SimulatedRunResult) -> set[ObservedHarm]:
        """Returns the harms in the final state of a run that never finished, apart from its being stuck."""
        return self._effects(self._compare_states(stuck), self.references.undisturbed, self.references.masks)

    def _left_behind(self, evidence: FailedRunEvidence, harms: Set[ObservedHarm], stuck: Set[ObservedHarm]) -> FailedRunDamage:
        """Returns the further ``harms`` of a run that never finished. They are reported only once the harms in ``stuck`` are
        accepted."""
        compared = replace(evidence, verdict=self._compare_states(evidence.ending))
        return FailedRunDamage(narrowed(compared, harms), harms, follows=stuck)

    def _compare_states(self, ending: SimulatedRunResult) -> RunVerdict:
        """Compares the final state of a run with that of the undisturbed run, even if the run never finished."""
        return RunVerdict(tuple(self.references.masks.differences(self.references.undisturbed.saved_state, ending.saved_state)))

    def _undone(
        self, evidence: FailedRunEvidence, repeat: RepeatedCallRun, further: Set[ObservedHarm], by: HarmTriggerKind
    ) -> FailedRunDamage:
        """Returns the work that a failing run left undone, compared with a run in which the call was repeated completely. The
        ``further`` harms, which the fault is already blamed for, are left out."""
        verdict = RunVerdict(judge(repeat.ending, evidence.ending, repeat.masks).differences)
        effects = self._effects(verdict, repeat.ending, repeat.masks)
        known = {effect.subject for effect in further if not _is_of_the_retry(effect, verdict)}
        tables = tuple(sorted({effect.tables[0] for effect in effects if effect.subject not in known}))
        verdict = verdict.only(lambda difference: difference.table in tables)
        harms = {ObservedHarm(tables, "", HarmKind.UNDONE, by)} if tables else set()
        return FailedRunDamage(replace(evidence, verdict=verdict), harms, FindingCause.HALF_DONE, repeat.harms)

    def _repeats_in(self, recording: FaultInjectingRunRecorder) -> Iterator[RepeatedCallRun]:
        """Yields the runs without a fault that repeat the calls which ``recording`` repeats, with at most one repeated call for
        each of its faults."""
        again = _calls(recording) - _calls(self.references.undisturbed.recording)
        for count in range(1, len(recording.applied) + 1):
            for calls in combinations_with_replacement(again, count):
                if Counter(calls) <= again and (repeat := self._repeat(calls)) is not None:
                    yield repeat

    def _repeat(self, calls: tuple[str, ...]) -> RepeatedCallRun | None:
        """Returns the run in which each of these calls comes once more, or None if that run cannot be judged."""
        if not calls:
            return RepeatedCallRun(self.references.undisturbed, self.references.masks, frozenset())
        if calls not in self._repeats:
            try:
                self._repeats[calls] = self._run_repeat(calls)
            except RunRefusedByGuard:  # the report says that it could not be checked
                self._repeats[calls] = None
        return self._repeats[calls]

    def _run_repeat(self, calls: tuple[str, ...]) -> RepeatedCallRun | None:
        if (shorter := self._repeat(calls[:-1])) is None:
            return None
        recording = shorter.ending.recording
        last = [b.number for b in recording.boundaries if b.kind is FaultPointKind.RECEIVE and b.message == calls[-1]][-1:]
        plan = {**recording.plan, **dict.fromkeys(last, Fault.DUPLICATE)}
        ending = self.references.run(plan)
        undisturbed = self.references.undisturbed
        masks = self.references.masks
        effects = self._effects(judge(undisturbed, ending, masks), undisturbed, masks)
        if ending.runaway is not None:
            effects |= self._effects_behind(ending)
        elif effects:  # the second call may write a time or a random value where the first does not
            masks = self.masks_for(plan, ending)
        return RepeatedCallRun(ending, masks, {effect._replace(by=HarmTriggerKind.REPEAT) for effect in effects})


def narrowed(evidence: FailedRunEvidence, harms: Set[ObservedHarm]) -> FailedRunEvidence:
    """Returns ``evidence`` with only the differences that belong to ``harms``, so that others decide neither the cause nor the
    reported line."""
    tables = {table for harm in harms for table in harm.tables}
    verdict = evidence.verdict.only(lambda difference: difference.table in tables)
    return replace(evidence, verdict=replace(verdict, deadlock=verdict.deadlock and WORK in tables))


def _explained_by(repeats: Iterable[RepeatedCallRun], ending: SimulatedRunResult) -> dict[ObservedHarm, ObservedHarm]:
    """Maps each harm of the ``repeats``, without its trigger, to the full harm. A repeat that never finishes is left out if the
    run ``ending`` has finished."""
    alike = (repeat for repeat in repeats if repeat.ending.runaway is None or ending.runaway is not None)
    return {harm.effect: harm for repeat in alike for harm in repeat.harms}


def _doubled_by_retries(evidence: FailedRunEvidence, effects: Set[ObservedHarm]) -> set[ObservedHarm]:
    """Returns the duplicates that a client's own retries make during a lasting error. The run with a single error reports them,
    and they are not work that was left undone."""
    if not isinstance(evidence.plan, LastingFaultPlan):
        return set()
    calls = {(f"call {b.call.name}",) for b in evidence.ending.recording.applied if b.call is not None}
    return {effect for effect in effects if effect.how is HarmKind.DOUBLED and effect.tables in calls}


def _is_of_the_retry(effect: ObservedHarm, lacking: RunVerdict) -> bool:
    """Returns whether the harm ``effect`` only means that a row is the second attempt's, while the first attempt's row is
    missing according to ``lacking``."""
    return effect.how is HarmKind.DIFFERENT and any(
        (difference.table,) == effect.tables and not difference.surplus for difference in lacking.differences
    )


def _calls(recording: FaultInjectingRunRecorder) -> Counter[str]:
    return Counter(b.message for b in recording.boundaries if b.kind is FaultPointKind.RECEIVE)


def _trigger_of(evidence: FailedRunEvidence) -> HarmTriggerKind:
    faults = [_BY_FAULT.get(fault, HarmTriggerKind.DELAY) for fault in evidence.plan.values()]
    # An error that lasts for two tries is also one of the pairs of depth 2, and baselines know its harms by that name.
    is_one_error = isinstance(evidence.plan, LastingFaultPlan) and len(faults) > 2
    if len(faults) > 1 and not (is_one_error or isinstance(evidence.plan, MessageRacePlan)):
        return HarmTriggerKind.PAIR
    return HarmTriggerKind.SWALLOWED if faults[-1] is HarmTriggerKind.ERROR and _is_swallowed(evidence) else faults[-1]


def _is_swallowed(evidence: FailedRunEvidence) -> bool:
    """Returns whether the attempt that got the injected error still ended as a success."""
    struck = evidence.struck
    if struck is None or not struck.users:
        return False
    recording = evidence.ending.recording
    messages = (struck.message, *recording.members(struck.message))
    for occurrence in recording.occurrences:
        if occurrence.after > struck.number and occurrence.kind in _ENDS_AN_ATTEMPT and occurrence.message in messages:
            return (occurrence.kind, occurrence.text) == ("outcome", "processed")
    return True
