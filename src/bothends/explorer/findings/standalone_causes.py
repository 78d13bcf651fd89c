"""Finds the likely cause of a difference in the user's own consumer loop or function, which no worker runs."""

from collections import Counter
from dataclasses import replace

from bothends.explorer.databases.saved_states import ERRORS
from bothends.explorer.files.changes import FILES, only_files_are_doubled
from bothends.explorer.findings.attempts import RecordedStepsPerAttempt, attempts_at, subject_named, subjects_of
from bothends.explorer.findings.calls import is_effect
from bothends.explorer.findings.causes import FailedRunEvidence, FindingCause, of_attempts, of_fault, of_outside, remembers
from bothends.explorer.findings.remedies import remedy_for
from bothends.explorer.findings.reports import Finding
from bothends.explorer.findings.stories import story_of
from bothends.explorer.loops.code import PRODUCED, StandaloneUserCode
from bothends.explorer.simulations import SimulatedRunResult
from bothends.explorer.world.boundaries import Fault, FaultBoundary, FaultPointKind
from bothends.explorer.world.meetings import AFTERWARDS
from bothends.explorer.world.statements import describe_statement
from bothends.testing.stand_ins import DuplicateCallCountMode

_GETS = (FaultPointKind.RECEIVE, FaultPointKind.POLL)
_OUTSIDE = ("call ", FILES)
"""Prefixes of the saved tables whose effects no rollback undoes: outside calls and files."""


def without_faults(code: StandaloneUserCode, ending: SimulatedRunResult) -> Finding | None:
    """Returns a finding if the user's loop or function fails, gets stuck, or does nothing that a fault could hit, in the
    undisturbed run."""
    recording = ending.recording
    steps = [b for b in recording.boundaries if b.consumer == code.name and b.message]
    errors = [occurrence.text for occurrence in recording.noted("raises")]
    refusals = [occurrence.text for occurrence in recording.noted("outcome") if occurrence.consumer == code.name]
    remedy = ""
    if ending.runaway is not None and errors:
        others_pass = code.is_loop and len({b.message for b in steps}) > 1
        cause = FindingCause.BAD_MESSAGE if others_pass else FindingCause.FAILS
        ended = f"{ending.runaway}: {errors[-1]}"
    elif ending.runaway is not None and code.is_plain:
        cause = FindingCause.NO_END
        ended = ending.runaway
    elif obstacle := code.obstacle(has_failed=bool(refusals) and len(refusals) == len(code.messages)):
        cause = FindingCause.NOTHING_RAN
        ended, remedy = obstacle
    elif ending.saved_state.rows.get(ERRORS):
        cause = FindingCause.FAILS
        ended = errors[-1]
    elif code.is_plain and refusals and len(refusals) == len(code.messages):
        cause = FindingCause.FAILS
        ended = f"{errors[0]}; later attempts were {refusals[-1]}" if errors else refusals[-1]
    elif ending.runaway is None and code.is_plain and not any(b.durable and b.users for b in steps):
        cause = FindingCause.NOTHING_RAN
        ended = "no call has changed anything"
    elif ending.runaway is None and not any(
        b.kind in (FaultPointKind.SQL, FaultPointKind.CALL, FaultPointKind.PUBLISH) for b in steps
    ):
        cause = FindingCause.NOTHING_RAN
        ended = "no message led to a statement or a call"
    else:
        return None
    story = tuple(dict.fromkeys(story_of(recording, {})))
    where = recording.raised_at or code.where
    return Finding(cause, code.name, (), where, story, (ended,), advice=remedy or remedy_for(cause, code.name, code, {}))


def standalone_cause_of(evidence: FailedRunEvidence, code: StandaloneUserCode) -> FindingCause:
    """Returns the likeliest cause of a failing run of the user's own loop or function. It distinguishes a message that was
    never delivered again from one whose second run went wrong."""
    recording = evidence.ending.recording
    verdict = evidence.verdict
    if not recording.applied:
        return FindingCause.OTHER
    struck = recording.applied[-1]
    fault = evidence.plan[struck.number]
    if fault is Fault.UNREADABLE:
        return FindingCause.BAD_MESSAGE
    if verdict.runaway is not None:
        return of_attempts(evidence) or FindingCause.NO_END
    if (cause := of_fault(evidence) or of_attempts(evidence)) is not None:
        return cause
    if fault is Fault.TIMER:
        return FindingCause.TIMER
    evidence = _without_side_effects(evidence)
    verdict = evidence.verdict
    only_events = bool(verdict.differences) and all(d.table.startswith("event ") for d in verdict.differences)
    if only_events and any(len(d.missing) > len(d.surplus) for d in verdict.differences):
        return FindingCause.EVENT_LOST
    calls = [b.call for b in evidence.undisturbed.recording.boundaries if b.call is not None]
    repeatable = {f"call {call.name}" for call in calls if call.effect is not DuplicateCallCountMode.EACH}
    sent = {f"call {call.name}" for call in calls if call.effect is DuplicateCallCountMode.ONCE or call.role is not None}
    only_unsent = bool(verdict.differences) and all(d.table in sent and not d.surplus for d in verdict.differences)
    if only_unsent and _has_copies(evidence):
        return FindingCause.TASK_LOST
    for difference in verdict.differences:
        if difference.table in repeatable and any(d.table not in repeatable for d in verdict.differences):
            continue  # it follows from the other difference
        is_outside = difference.table.startswith("call ") or (only_events and difference.table == PRODUCED)
        if is_outside and len(difference.surplus) > len(difference.missing):
            cause = of_outside(evidence, difference) or FindingCause.OTHER
            is_new = difference.table in repeatable and cause is not FindingCause.BEFORE_COMMIT
            return FindingCause.NEW_IDENTITY if is_new else cause
    if only_files_are_doubled(verdict.differences):
        return FindingCause.FILE_TWICE
    if not _has_copies(evidence) and _is_redone_afterwards(evidence):
        return FindingCause.NO_MARK
    return _of_second_run(evidence, code.is_plain) if _has_copies(evidence) else _of_loss(evidence, struck)


def _has_copies(evidence: FailedRunEvidence) -> bool:
    counts = Counter(b.message for b in evidence.ending.recording.boundaries if b.kind in _GETS)
    return max(counts.values(), default=0) > 1 or bool(evidence.ending.recording.noted("retries"))


def _is_redone_afterwards(evidence: FailedRunEvidence) -> bool:
    """Returns whether the function of ``then=`` has made rows a second time."""
    written = subjects_of(b for b in evidence.ending.recording.boundaries if b.message == AFTERWARDS and is_effect(b))
    return any(subject_named(d.table) in written and len(d.surplus) > len(d.missing) for d in evidence.verdict.differences)


def _of_loss(evidence: FailedRunEvidence, struck: FaultBoundary) -> FindingCause:
    recording = evidence.ending.recording
    stopped = any(occurrence.kind == "dies" and occurrence.after > struck.number for occurrence in recording.occurrences)
    earlier = recording.boundaries[: struck.number]
    is_answered = any(b.kind is FaultPointKind.ACK and b.message == struck.message for b in earlier)
    if not stopped and not (is_answered and recording.noted("raises")):
        return FindingCause.SWALLOWED
    has_timer = any(b.kind is FaultPointKind.STORE for b in recording.boundaries)
    return FindingCause.TIMER if has_timer else FindingCause.ACKNOWLEDGED_FIRST


def _without_side_effects(evidence: FailedRunEvidence) -> FailedRunEvidence:
    """If the last attempt skipped work, returns ``evidence`` without the differences in other tables, such as a log with a row
    for each attempt."""
    left_out = subjects_of(_left_out(evidence))
    kept = evidence.verdict.only(lambda d: subject_named(d.table) in left_out or d.table.startswith((*_OUTSIDE, "event ")))
    is_lost = any(len(d.surplus) <= len(d.missing) for d in kept.differences)
    return replace(evidence, verdict=kept) if is_lost and left_out else evidence


def _left_out(evidence: FailedRunEvidence) -> list[FaultBoundary]:
    """Returns the writes and calls that the last attempt skipped, compared with the undisturbed run, as far as they affect the
    tables or calls that differ."""
    attempts = evidence.attempts
    subjects = evidence.subjects
    return [b for b in (attempts.left_out() if attempts else ()) if not subjects or subjects & subjects_of([b])]


def _of_second_run(evidence: FailedRunEvidence, is_plain: bool) -> FindingCause:
    differences = evidence.verdict.differences
    if differences and all(d.table.startswith(_OUTSIDE) and not d.surplus for d in differences) and not is_plain:
        return FindingCause.CALL_LOST
    if remembers(evidence):
        return FindingCause.MEMORY
    if (attempts := evidence.attempts) is None:
        return FindingCause.OTHER
    if not any(len(d.surplus) > len(d.missing) for d in differences) and (left_out := _left_out(evidence)):
        mark = attempts.find_mark(left_out[0])
        if is_plain and (mark is None or any(d.table.startswith(_OUTSIDE) for d in differences)):
            return FindingCause.MARKED_EARLY
        if mark is not None:
            return FindingCause.OTHER_TRANSACTION
    if _stops_halfway(evidence, attempts):
        return FindingCause.OTHER_TRANSACTION
    if any(
        b.kind is FaultPointKind.SQL and describe_statement(b.text, users=True) == "writes the inbox row"
        for b in attempts.usual
    ):
        return FindingCause.INBOX_UNUSED if all(d.surplus for d in differences) else FindingCause.OTHER
    if Fault.DELAYED_COPY in evidence.plan.values() and not evidence.duplicate_fails:
        return FindingCause.STALE
    return FindingCause.NO_MARK if attempts.repeats(evidence.subjects) else FindingCause.OTHER


def _stops_halfway(evidence: FailedRunEvidence, attempts: RecordedStepsPerAttempt) -> bool:
    """Returns whether an attempt stopped between two commits that both contribute to the difference.

    The second commit contributes if it also writes a table that differs, or the marker that makes a plain duplicate harmless.
    """
    subjects = evidence.subjects
    for done, rest in attempts.halves():
        if done and not subjects:  # the statements do not name what differs
            return True
        if done & subjects and rest & subjects:
            return True
        if done & subjects and rest & _marks(evidence, attempts.usual[0].message):
            return True
    return False


def _marks(evidence: FailedRunEvidence, message: str) -> frozenset[str]:
    """Returns the tables in which the code may keep its "already done" marker: those that a plain duplicate of ``message``
    reads. The set is empty if that duplicate changes the tables that differ."""
    subjects = evidence.subjects
    copy = evidence.trials.with_copy(evidence.consumer, message)
    copied = attempts_at(evidence.undisturbed.recording, copy.recording, evidence.consumer, message)
    if copied is None or subjects & evidence.trials.differing(evidence.undisturbed, copy):
        return frozenset()
    return subjects_of(b for b in copied.made[-1] if not is_effect(b) or subjects & subjects_of([b]))
