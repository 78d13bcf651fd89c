"""Finds the likely cause of a difference in a loop or a function of the user's."""

from __future__ import annotations

from collections import Counter

from bothends.explorer.databases.saved_states import ERRORS
from bothends.explorer.files.changes import FILES, only_files_are_doubled
from bothends.explorer.findings.calls import is_effect
from bothends.explorer.findings.causes import Cause, Evidence, of_attempts, of_fault, of_outside, remembers
from bothends.explorer.findings.remedies import remedy_for
from bothends.explorer.findings.reports import Finding
from bothends.explorer.findings.stories import story_of
from bothends.explorer.loops.code import PRODUCED, OwnCode
from bothends.explorer.simulations import Ending
from bothends.explorer.world.boundaries import Boundary, Fault, Kind
from bothends.explorer.world.statements import said, writes
from bothends.testing.stand_ins import Effect

__all__ = ["own_cause_of", "without_faults"]

_GETS = (Kind.RECEIVE, Kind.POLL)
_OUTSIDE = ("call ", FILES)
"""Begin the names of the tables that no rollback undoes."""


def without_faults(code: OwnCode, ending: Ending) -> Finding | None:
    """Returns a finding if the code gets stuck, or does nothing that can be disturbed, in the undisturbed run."""
    recording = ending.recording
    own = [b for b in recording.boundaries if b.consumer == code.name and b.message]
    errors = [one.text for one in recording.occurrences if one.kind == "raises"]
    refusals = [one.text for one in recording.occurrences if one.kind == "outcome" and one.consumer == code.name]
    remedy = ""
    if ending.runaway is not None and errors:
        others_pass = code.is_loop and len({b.message for b in own}) > 1
        cause = Cause.BAD_MESSAGE if others_pass else Cause.FAILS
        ended = f"{ending.runaway}: {errors[-1]}"
    elif ending.runaway is not None and code.is_plain:
        cause = Cause.NO_END
        ended = ending.runaway
    elif obstacle := code.obstacle(has_failed=bool(refusals) and len(refusals) == len(code.messages)):
        cause = Cause.NOTHING_RAN
        ended, remedy = obstacle
    elif ending.saved_state.rows.get(ERRORS):
        cause = Cause.FAILS
        ended = errors[-1]
    elif code.is_plain and refusals and len(refusals) == len(code.messages):
        cause = Cause.FAILS
        ended = refusals[-1]
    elif ending.runaway is None and code.is_plain and not any(b.durable and b.users for b in own):
        cause = Cause.NOTHING_RAN
        ended = "no call has changed anything"
    elif ending.runaway is None and not any(b.kind in (Kind.SQL, Kind.CALL, Kind.PUBLISH) for b in own):
        cause = Cause.NOTHING_RAN
        ended = "no message led to a statement or a call"
    else:
        return None
    story = tuple(dict.fromkeys(story_of(recording, {})))
    where = recording.raised_at or code.where
    return Finding(cause, code.name, (), where, story, (ended,), advice=remedy or remedy_for(cause, code.name, code, {}))


def own_cause_of(evidence: Evidence, code: OwnCode) -> Cause:
    """Returns the likeliest cause. A message that never came again is told from one whose second run went wrong."""
    recording = evidence.ending.recording
    verdict = evidence.verdict
    if not recording.applied:
        return Cause.OTHER
    struck = recording.applied[-1]
    fault = evidence.plan[struck.number]
    if fault is Fault.UNREADABLE:
        return Cause.BAD_MESSAGE
    if verdict.runaway is not None:
        return of_attempts(evidence) or Cause.NO_END
    if (found := of_fault(evidence) or of_attempts(evidence)) is not None:
        return found
    if fault is Fault.TIMER:
        return Cause.TIMER
    only_events = bool(verdict.differences) and all(d.table.startswith("event ") for d in verdict.differences)
    if only_events and any(len(d.missing) > len(d.surplus) for d in verdict.differences):
        return Cause.EVENT_LOST
    calls = [b.call for b in evidence.undisturbed.recording.boundaries if b.call is not None]
    repeatable = {f"call {call.name}" for call in calls if call.effect is not Effect.EACH}
    sent = {f"call {call.name}" for call in calls if call.effect is Effect.ONCE or call.role is not None}
    only_unsent = bool(verdict.differences) and all(d.table in sent and not d.surplus for d in verdict.differences)
    if only_unsent and _has_copies(evidence):
        return Cause.TASK_LOST
    for difference in verdict.differences:
        if difference.table in repeatable and any(d.table not in repeatable for d in verdict.differences):
            continue  # it follows from the other difference
        is_outside = difference.table.startswith("call ") or (only_events and difference.table == PRODUCED)
        if is_outside and len(difference.surplus) > len(difference.missing):
            found = of_outside(evidence, difference) or Cause.OTHER
            return Cause.NEW_IDENTITY if difference.table in repeatable and found is not Cause.BEFORE_COMMIT else found
    if only_files_are_doubled(verdict.differences):
        return Cause.FILE_TWICE
    return _of_second_run(evidence, code.is_plain) if _has_copies(evidence) else _of_loss(evidence, struck)


def _has_copies(evidence: Evidence) -> bool:
    counts = Counter(b.message for b in evidence.ending.recording.boundaries if b.kind in _GETS)
    return max(counts.values(), default=0) > 1 or any(one.kind == "retries" for one in evidence.ending.recording.occurrences)


def _skips(evidence: Evidence) -> bool:
    """Returns whether nothing is doubled, and the last attempt leaves out effects that the undisturbed one has."""
    recording = evidence.ending.recording
    struck = evidence.ending.recording.applied[-1]
    if any(len(d.surplus) > len(d.missing) for d in evidence.verdict.differences):
        return False
    begins = [b.number for b in recording.boundaries if b.kind in _GETS and b.message == struck.message]
    begins += [one.after for one in recording.occurrences if one.kind == "retries" and one.message == struck.message]
    last, usual = (
        sum(is_effect(b) and b.message == struck.message for b in boundaries)
        for boundaries in (recording.boundaries[max(begins, default=0) :], evidence.undisturbed.recording.boundaries)
    )
    return last < usual


def _of_loss(evidence: Evidence, struck: Boundary) -> Cause:
    recording = evidence.ending.recording
    stopped = any(one.kind == "dies" and one.after > struck.number for one in recording.occurrences)
    is_answered = any(b.kind is Kind.ACK and b.message == struck.message for b in recording.boundaries[: struck.number])
    if not stopped and not (is_answered and any(one.kind == "raises" for one in recording.occurrences)):
        return Cause.SWALLOWED
    has_timer = any(b.kind is Kind.STORE for b in recording.boundaries)
    return Cause.TIMER if has_timer else Cause.ACKNOWLEDGED_FIRST


def _of_second_run(evidence: Evidence, is_plain: bool) -> Cause:
    differences = evidence.verdict.differences
    if differences and all(d.table.startswith(_OUTSIDE) and not d.surplus for d in differences) and not is_plain:
        return Cause.CALL_LOST
    own = [b for b in evidence.undisturbed.recording.boundaries if b.consumer == evidence.own]
    commits: Counter[str] = Counter()
    has_written = False
    for b in own:
        has_written = has_written or (b.kind is Kind.SQL and writes(b.text))
        if has_written and b.durable and b.kind in (Kind.COMMIT, Kind.SQL):
            commits[b.message] += 1
            has_written = False
    has_several = max(commits.values(), default=0) > 1
    if is_plain and _skips(evidence) and (not has_several or any(d.table.startswith(_OUTSIDE) for d in differences)):
        return Cause.MARKED_EARLY
    if has_several:
        return Cause.OTHER_TRANSACTION
    if any(b.kind is Kind.SQL and said(b.text, users=True) == "writes the inbox row" for b in own):
        return Cause.INBOX_UNUSED if all(d.surplus for d in differences) else Cause.OTHER
    if Fault.DELAYED_COPY in evidence.plan.values() and not evidence.duplicate_fails:
        return Cause.STALE
    return Cause.MEMORY if remembers(evidence) else Cause.NO_MARK
