"""Finds what is wrong without any fault: refused actions, handlers that fail, and calls that are wrong by themselves."""

import re
from collections.abc import Iterator, Set

from bothends.explorer.findings.calls import same_keys, too_early
from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.findings.harms import HarmKind, HarmTriggerKind, ObservedHarm
from bothends.explorer.findings.refusals import CheckerRefusalTracker
from bothends.explorer.findings.reports import Finding
from bothends.explorer.findings.standalone_causes import without_faults
from bothends.explorer.findings.stories import FindingStoryLine, line_at, story_of
from bothends.explorer.loops.code import StandaloneUserCode
from bothends.explorer.runs import ENDLESS_DELAYS
from bothends.explorer.simulations import SimulatedRunResult
from bothends.explorer.world.boundaries import FaultBoundary
from bothends.explorer.world.recorder import FaultInjectingRunRecorder
from bothends.testing.guard import SideEffectKind
from bothends.testing.stand_ins import CommitDependentCallKind

_REFUSED = {
    SideEffectKind.CALL: FindingCause.REAL_CALL,
    SideEffectKind.WRITE: FindingCause.REAL_WRITE,
    SideEffectKind.LEFT: FindingCause.LEFT_RUNNING,
    SideEffectKind.LASTS: FindingCause.LASTING_THREAD,
}
_FAKE = (
    "the check copies one database, and has no stand-in for this; check the function in pytest, with a fake wrapped in "
    "recorded(...)"
)
_PLAIN = {
    SideEffectKind.CALL: _FAKE,
    SideEffectKind.WRITE: _FAKE,
    SideEffectKind.LEFT: "wait for it before the function returns",
}
_ONLY_AFTER_A_FAULT = "this only happens after a fault; the runs in which it did not happen were checked"
_END_THE_CHAIN = "change the case's data so that the chain ends after a few events"
_EARLY = {
    CommitDependentCallKind.TASK: "the task can start before the commit, and not find its rows",
    CommitDependentCallKind.EVICTION: "a reader can fill the cache with the old value before the commit, and that value stays",
    CommitDependentCallKind.DELETION: "if the transaction is rolled back, its rows refer to something that is gone",
}


def refused(refusals: CheckerRefusalTracker, own: StandaloneUserCode | None) -> list[Finding]:
    """Returns a finding for each action that the guard refused because it would have left the process, and for work that
    outlived its handler."""
    findings = []
    for attempt in refusals.guard.attempts:
        needs_a_case = own is not None and own.is_plain and re.search(r"ctx\.|answering\(|database=|emit", attempt.advice)
        advice = _PLAIN[attempt.action] if needs_a_case else attempt.advice
        run = refusals.first_runs.get(attempt) if attempt.action is not SideEffectKind.LEFT else None
        faults = () if run is None else tuple((run.recording.plan[b.number], b) for b in run.recording.applied)
        before = _story_until_fault(run.recording) if run is not None and faults else []
        story = (*before, FindingStoryLine(attempt.consumer, attempt.text.removesuffix(","), attempt.where))
        ended = (_ONLY_AFTER_A_FAULT,) if run is not None and faults and not run.recording.has_lost_thread else ()
        findings.append(Finding(_REFUSED[attempt.action], attempt.consumer, faults, attempt.where, story, ended, advice=advice))
    return findings


def _story_until_fault(recording: FaultInjectingRunRecorder) -> list[FindingStoryLine]:
    story = story_of(recording, recording.plan)
    return story[: max((n + 1 for n, line in enumerate(story) if line.kind == "fault"), default=0)]


def failures(undisturbed: SimulatedRunResult, own: StandaloneUserCode | None) -> list[Finding]:
    """Returns findings that say why the undisturbed run cannot serve as a reference, such as a dead letter or a broken
    invariant. The list is empty if it can."""
    recording = undisturbed.recording
    story = tuple(story_of(recording, {}))
    findings: dict[tuple[FindingCause, str], Finding] = {}
    for (consumer, message), dead in recording.given_up.items():
        if not dead.refused:
            cause = FindingCause.ENDED_TRANSACTION if dead.reason == "transaction_ended" else FindingCause.FAILS
            lines = tuple(line for line in story if line.actor == consumer)
            summary = f"{message} is a dead letter of {consumer} ({dead.reason}): {dead.error}"
            where = dead.where or line_at(recording, None, consumer)
            findings.setdefault((cause, consumer), Finding(cause, consumer, (), where, lines, (summary,)))
    if findings:
        return list(findings.values())
    if own is not None and (finding := without_faults(own, undisturbed)) is not None:
        return [finding]
    errors = [occurrence.text for occurrence in recording.noted("outcome") if ": " in occurrence.text][-1:]
    if undisturbed.runaway is not None:
        advice = _END_THE_CHAIN if undisturbed.runaway == ENDLESS_DELAYS else ""
        return [Finding(FindingCause.NO_END, "", (), None, story, (undisturbed.runaway, *errors), advice=advice)]
    if (violation := undisturbed.violation) is not None:
        summary = f"the invariant does not hold: {violation}"
        return [Finding(FindingCause.INVARIANT, "", (), violation.where, story, (summary, *errors))]
    if own is None and not recording.noted("ran") and not recording.given_up:
        return [Finding(FindingCause.NOTHING_RAN, "", (), None, story, ("no message was handled",))]
    return []


def wrong_calls(recording: FaultInjectingRunRecorder, cleared: Set[str]) -> Iterator[tuple[Finding, ObservedHarm]]:
    """Yields a finding and a harm for each outside call that reuses an idempotency key or comes before its commit. ``cleared``
    are tasks that were run early without harm."""
    for first, second in same_keys(recording):
        assert second.call is not None
        summary = f"{second.text} has the key {second.call.key!r}, which {first.text} already used"
        finding = _finding_for_call(FindingCause.KEY_REUSED, recording, second, "this key was used before", summary)
        yield finding, ObservedHarm((f"call {second.call.name}",), "", HarmKind.LOST, HarmTriggerKind.REUSED_KEY)
    for b in too_early(recording):
        if b.call is not None and b.call.role is not None and b.call.name not in cleared:
            remark = "this takes effect now, before the commit"
            finding = _finding_for_call(FindingCause.BEFORE_COMMIT, recording, b, remark, _EARLY[b.call.role])
            yield finding, ObservedHarm((f"call {b.call.name}",), "", HarmKind.EARLY)


def _finding_for_call(
    cause: FindingCause, recording: FaultInjectingRunRecorder, call: FaultBoundary, remark: str, summary: str
) -> Finding:
    return Finding(cause, call.consumer, (), call.where, tuple(story_of(recording, {}, marked=(call, remark))), (summary,))
