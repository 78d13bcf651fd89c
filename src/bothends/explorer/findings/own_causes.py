"""Finds the likely cause of a difference in a loop or a function of the user's, and has remedies for code without ``ctx``."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from bothends.explorer.findings.causes import Cause, Evidence, of_outside, remembers
from bothends.explorer.findings.reports import Finding
from bothends.explorer.findings.stories import story_of
from bothends.explorer.loops.code import PRODUCED, OwnCode
from bothends.explorer.simulations import Ending
from bothends.explorer.world.boundaries import Boundary, Fault, Kind
from bothends.explorer.world.statements import said, writes

__all__ = ["REMEDIES", "own_cause_of", "without_faults"]

_GETS = (Kind.RECEIVE, Kind.POLL)
_KEY = (
    "derive a key from the message's id, since no rollback undoes a call: "
    "`gateway.charge(order, idempotency_key=f\"charge-{id}\")`"
)
_INBOX = (
    "make all changes under `if service.inbox.add(db, \"payments\", id=id):`, in the same transaction, with an id that each "
    "copy has, and commit once, at the end"
)
REMEDIES: Mapping[Cause, str] = {
    Cause.CALL_WITHOUT_KEY: _KEY,
    Cause.CALL_WITH_NEW_KEY: _KEY,
    Cause.CALL_LOST: "make the call before the inbox row is committed, and " + _KEY,
    Cause.NEW_IDENTITY: "derive it from the message, so that each run makes the same call",
    Cause.EVENT_TWICE: Cause.EVENT_LOST.remedy,
    Cause.OTHER_TRANSACTION: _INBOX,
    Cause.NO_MARK: _INBOX,
    Cause.MEMORY: _INBOX,
    Cause.STALE: _INBOX,
    Cause.SWALLOWED: "end the except clause with `raise`, so that the message comes again; a loop that only leaves out the "
                     "commit loses it too, since the next commit covers it",
    Cause.FAILS: "fix the error; a function that is meant to refuse this message can `raise Permanent(\"not for us\")`",
    Cause.NOTHING_RAN: "return messages from the case (for a loop: of a topic that it subscribes to), and open the database "
                       "connection in the function, not at import; loop= needs a confluent-kafka Consumer, so for any other "
                       "loop pass the function that takes one message as calls=",
}


def without_faults(code: OwnCode, ending: Ending) -> Finding | None:
    """Returns a finding if the code gets stuck, or does nothing that can be disturbed, in the undisturbed run."""
    recording = ending.recording
    own = [b for b in recording.boundaries if b.consumer == code.name and b.message]
    errors = [one.text for one in recording.occurrences if one.kind == "raises"]
    if ending.runaway is not None and errors:
        others_pass = code.is_loop and len({b.message for b in own}) > 1
        cause, ended = Cause.BAD_MESSAGE if others_pass else Cause.FAILS, f"{ending.runaway}: {errors[-1]}"
    elif ending.runaway is None and not any(b.kind in (Kind.SQL, Kind.CALL, Kind.PUBLISH) for b in own):
        cause, ended = Cause.NOTHING_RAN, "no message led to a statement or a call"
    else:
        return None
    story = tuple(dict.fromkeys(story_of(recording, {})))
    return Finding(cause, code.name, (), recording.raised_at or code.where, story, (ended,), advice=REMEDIES.get(cause, ""))


def own_cause_of(evidence: Evidence) -> Cause:
    """Returns the likeliest cause. A message that never came again is told from one whose second run went wrong."""
    recording, verdict = evidence.ending.recording, evidence.verdict
    if not recording.applied:
        return Cause.OTHER
    struck = recording.applied[-1]
    fault = evidence.plan[struck.number]
    if fault is Fault.UNREADABLE:
        return Cause.BAD_MESSAGE
    if verdict.runaway is not None:
        return Cause.NO_END
    if fault is Fault.TIMER:
        return Cause.TIMER
    only_events = bool(verdict.differences) and all(d.table.startswith("event ") for d in verdict.differences)
    if only_events and any(len(d.missing) > len(d.surplus) for d in verdict.differences):
        return Cause.EVENT_LOST
    for difference in verdict.differences:
        is_outside = difference.table.startswith("call ") or (only_events and difference.table == PRODUCED)
        if is_outside and len(difference.surplus) > len(difference.missing):
            return of_outside(evidence, difference) or Cause.OTHER
    return _of_second_run(evidence) if _has_copies(evidence) else _of_loss(evidence, struck)


def _has_copies(evidence: Evidence) -> bool:
    counts = Counter(b.message for b in evidence.ending.recording.boundaries if b.kind in _GETS)
    return max(counts.values(), default=0) > 1


def _of_loss(evidence: Evidence, struck: Boundary) -> Cause:
    recording = evidence.ending.recording
    stopped = any(one.kind == "dies" and one.after > struck.number for one in recording.occurrences)
    if not stopped:
        return Cause.SWALLOWED
    has_timer = any(b.kind is Kind.STORE for b in recording.boundaries)
    return Cause.TIMER if has_timer else Cause.ACKNOWLEDGED_FIRST


def _of_second_run(evidence: Evidence) -> Cause:
    differences = evidence.verdict.differences
    if differences and all(d.table.startswith("call ") and not d.surplus for d in differences):
        return Cause.CALL_LOST
    own = [b for b in evidence.undisturbed.recording.boundaries if b.consumer == evidence.own]
    commits: Counter[str] = Counter()
    has_written = False
    for b in own:
        has_written = has_written or (b.kind is Kind.SQL and writes(b.text))
        if has_written and b.durable and b.kind in (Kind.COMMIT, Kind.SQL):
            commits[b.message] += 1
            has_written = False
    if max(commits.values(), default=0) > 1:
        return Cause.OTHER_TRANSACTION
    if any(b.kind is Kind.SQL and said(b.text, users=True) == "writes the inbox row" for b in own):
        return Cause.INBOX_UNUSED if all(d.surplus for d in differences) else Cause.OTHER
    if Fault.DELAYED_COPY in evidence.plan.values() and not evidence.duplicate_fails:
        return Cause.STALE
    return Cause.MEMORY if remembers(evidence) else Cause.NO_MARK
