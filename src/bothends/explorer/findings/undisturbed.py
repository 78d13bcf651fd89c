"""Finds what is wrong without any fault: refused actions, handlers that fail, and calls that are wrong by themselves."""

from __future__ import annotations

import re
from collections.abc import Iterator, Set
from dataclasses import replace

from bothends.explorer.findings.calls import same_keys, too_early
from bothends.explorer.findings.causes import Cause
from bothends.explorer.findings.harms import By, Harm, How
from bothends.explorer.findings.own_causes import without_faults
from bothends.explorer.findings.refusals import Refusals
from bothends.explorer.findings.remedies import remedy_for
from bothends.explorer.findings.reports import Finding
from bothends.explorer.findings.stories import Line, line_at, story_of
from bothends.explorer.loops.code import OwnCode
from bothends.explorer.runs import ENDLESS_DELAYS
from bothends.explorer.simulations import Ending
from bothends.explorer.world.boundaries import Boundary, Kind
from bothends.explorer.world.recorder import Recording
from bothends.testing.guard import Action
from bothends.testing.stand_ins import Role

__all__ = ["failures", "refused", "wrong_calls"]

_REFUSED = {
    Action.CALL: Cause.REAL_CALL,
    Action.WRITE: Cause.REAL_WRITE,
    Action.LEFT: Cause.LEFT_RUNNING,
    Action.LASTS: Cause.LASTING_THREAD,
}
_FAKE = (
    "the check copies one database, and has no stand-in for this; check the function in pytest, with recorded(...) around a "
    "fake in its place"
)
_PLAIN = {
    Action.CALL: _FAKE,
    Action.WRITE: _FAKE,
    Action.LEFT: "wait for it before the function returns",
}
_ONLY_AFTER_A_FAULT = "only a fault leads there; the runs that did not get there were checked"
_END_THE_CHAIN = "give the case data with which the chain ends after a few events"
_EARLY = {
    Role.TASK: "the task can start before the commit, and not find its rows",
    Role.EVICTION: "a reader can fill the cache with the old value before the commit, and that value stays",
    Role.DELETION: "if the transaction is rolled back, its rows refer to something that is gone",
}


def refused(refusals: Refusals, own: OwnCode | None) -> list[Finding]:
    """Returns a finding for each action that the guard refused because it would have left the process, and for work that
    outlived its handler."""
    findings = []
    for attempt in refusals.guard.attempts:
        needs_a_case = own is not None and own.is_plain and re.search(r"ctx\.|answering\(|database=|emit", attempt.advice)
        advice = _PLAIN[attempt.action] if needs_a_case else attempt.advice
        run = refusals.first_runs.get(attempt) if attempt.action is not Action.LEFT else None
        faults = () if run is None else tuple((run.recording.plan[b.number], b) for b in run.recording.applied)
        before = _story_until_fault(run.recording) if run is not None and faults else []
        story = (*before, Line(attempt.consumer, attempt.text.removesuffix(","), attempt.where))
        ended = (_ONLY_AFTER_A_FAULT,) if run is not None and faults and not run.recording.has_lost_thread else ()
        findings.append(Finding(_REFUSED[attempt.action], attempt.consumer, faults, attempt.where, story, ended, advice=advice))
    return findings


def _story_until_fault(recording: Recording) -> list[Line]:
    story = story_of(recording, recording.plan)
    return story[: max((n + 1 for n, line in enumerate(story) if line.kind == "fault"), default=0)]


def failures(undisturbed: Ending, own: OwnCode | None) -> list[Finding]:
    """Returns findings that say why the undisturbed run cannot serve as a reference, such as a dead letter or a broken
    invariant. The list is empty if it can."""
    recording = undisturbed.recording
    story = tuple(story_of(recording, {}))
    findings: dict[tuple[Cause, str], Finding] = {}
    for (consumer, message), dead in recording.given_up.items():
        if not dead.refused:
            cause = Cause.ENDED_TRANSACTION if dead.reason == "transaction_ended" else Cause.FAILS
            lines = tuple(line for line in story if line.actor == consumer)
            summary = f"{message} is a dead letter of {consumer} ({dead.reason}): {dead.error}"
            where = dead.where or line_at(recording, None, consumer)
            findings.setdefault((cause, consumer), Finding(cause, consumer, (), where, lines, (summary,)))
    if findings:
        return list(findings.values())
    if own is not None and (finding := without_faults(own, undisturbed)) is not None:
        return [_with_remedy_for_last_call(finding, own, recording)]
    errors = [
        occurrence.text for occurrence in recording.occurrences if occurrence.kind == "outcome" and ": " in occurrence.text
    ][-1:]
    if undisturbed.runaway is not None:
        advice = _END_THE_CHAIN if undisturbed.runaway == ENDLESS_DELAYS else ""
        return [Finding(Cause.NO_END, "", (), None, story, (undisturbed.runaway, *errors), advice=advice)]
    if (violation := undisturbed.violation) is not None:
        return [
            Finding(Cause.INVARIANT, "", (), violation.where, story, (f"the invariant does not hold: {violation}", *errors))
        ]
    if own is None and not any(occurrence.kind == "ran" for occurrence in recording.occurrences) and not recording.given_up:
        return [Finding(Cause.NOTHING_RAN, "", (), None, story, ("no message was handled",))]
    return []


def _with_remedy_for_last_call(finding: Finding, user_code: OwnCode, recording: Recording) -> Finding:
    """If the code fails or hangs right after an outside call, returns ``finding`` with a remedy for that call. The code has
    probably missed something in the stand-in's answer."""
    last = next((b.call for b in reversed(recording.boundaries) if b.users and b.kind in (Kind.SQL, Kind.CALL)), None)
    if last is None or finding.cause not in (Cause.FAILS, Cause.NO_END):
        return finding
    return replace(finding, advice=remedy_for(finding.cause, user_code.name, user_code, {}, call=last))


def wrong_calls(recording: Recording, cleared: Set[str]) -> Iterator[tuple[Finding, Harm]]:
    """Yields a finding and a harm for each outside call that reuses an idempotency key or comes before its commit. ``cleared``
    are tasks that were run early without harm."""
    for first, second in same_keys(recording):
        assert second.call is not None
        summary = f"{second.text} has the key {second.call.key!r}, as {first.text} had"
        finding = _finding_for_call(Cause.KEY_REUSED, recording, second, "this key was used before", summary)
        yield finding, Harm((f"call {second.call.name}",), "", How.LOST, By.REUSED_KEY)
    for b in too_early(recording):
        if b.call is not None and b.call.role is not None and b.call.name not in cleared:
            finding = _finding_for_call(
                Cause.BEFORE_COMMIT, recording, b, "this takes effect now, before the commit", _EARLY[b.call.role]
            )
            yield finding, Harm((f"call {b.call.name}",), "", How.EARLY)


def _finding_for_call(cause: Cause, recording: Recording, call: Boundary, remark: str, summary: str) -> Finding:
    return Finding(cause, call.consumer, (), call.where, tuple(story_of(recording, {}, marked=(call, remark))), (summary,))
