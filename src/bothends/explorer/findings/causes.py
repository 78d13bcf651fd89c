"""Finds the likely cause of a difference, and its remedy, from what happened in the run, never from names."""

from __future__ import annotations

import enum
import re
from collections.abc import Mapping, Set
from dataclasses import dataclass

from bothends.explorer.databases.saved_states import DEAD, KEY, MASKED, NO_KEY, TableDifference, VaryingColumnMasks, date_in
from bothends.explorer.files.changes import FILES, only_files_are_doubled
from bothends.explorer.findings.attempts import RecordedStepsPerAttempt, attempts_at, commits_in, subject_named, subjects_of
from bothends.explorer.findings.calls import effect_of, is_effect, same_keys, too_early
from bothends.explorer.findings.references import RunVerdict, processed
from bothends.explorer.findings.trials import DiagnosticRuns
from bothends.explorer.simulations import SimulatedRunResult
from bothends.explorer.world.boundaries import RELAY, Fault, FaultBoundary, FaultPointKind, Plan
from bothends.explorer.world.meetings import MessageRacePlan
from bothends.explorer.world.recorder import FaultInjectingRunRecorder
from bothends.service import Consumer
from bothends.testing.stand_ins import CommitDependentCallKind


class FindingCause(enum.Enum):
    """The likely cause of a finding. Each has an explanation, a remedy for a handler, and a section in
    docs/reference/causes.md. ``remedies.py`` has the remedies for other code."""

    ENDED_TRANSACTION = (
        "the handler ends the worker's transaction",
        "remove its commit or rollback: the worker commits after the handler has returned",
    )
    FAILS = (
        "the code fails even without an injected fault, so nothing else in this case could be tried",
        "fix the error that the timeline shows",
    )
    NOTHING_RAN = (
        "the code has done nothing in this case, so nothing could be tried",
        "return events that a consumer of the service handles",
    )
    RACE = (
        "the code acts on stale data: a concurrent run changed the data after it was read",
        "before anything is read, lock one row that both need and that exists already: `select 1 from orders where id = %s "
        "for update`",
    )
    SHARED_MEMORY = (
        "two concurrent runs use the same place in the process's memory",
        "keep what belongs to one run in local variables",
    )
    DEADLOCK = (
        "two calls lock the same rows in different orders, so the database ends one of them",
        "lock all rows first, in one order: `select 1 from accounts where id in (%s, %s) order by id for update`",
    )
    CHANGED_BEFORE_RETRY = (
        "an external call depends on data that another run changes before the retry, so the retry makes a different call or "
        "none",
        "emit an event with all arguments of the call, and let that event's handler make the call from the event alone",
    )
    KEY_REUSED = (
        "two different calls have the same idempotency key, so the other side drops or refuses the second",
        "add a value that differs between the calls and stays the same in a retry: "
        '`idempotency_key=f"refund-{ctx.message.id}-{number}"`',
    )
    BEFORE_COMMIT = (
        "a task is queued, or a cache entry or a file is deleted, before a commit that may happen late or never",
        "emit an event instead, `ctx.emit(event)`, and make the call in that event's handler, with `ctx.message.id` as its key",
    )
    ON_COMMIT = (
        "work that on_commit does is lost if it fails, or if the process dies after the commit",
        "emit an event instead, `ctx.emit(event)`, and do the work in that event's handler, which is retried",
    )
    LATE_JOB = (
        "a job reads the date from the clock, so a run that is late or retried after midnight does another day's work",
        "take the date from the run: `run.planned.date()`",
    )
    MISSED_JOB = (
        "the work of a missed run is never done",
        'declare the job with `missed="all"`',
    )
    VERSIONS = (
        "the result depends on the order in which versions of one key arrive",
        'let the consumer wait for earlier versions: `gap="wait"`, with a `sequence=` on each event of that key',
    )
    LATE_CANCEL = (
        "a timer can fire just before it is cancelled or moved, and its event is then handled afterwards",
        "let the handler of the timer's event change its row only if the timer still applies, such as while the order is open",
    )
    REAL_CALL = (
        "the code calls another system, and nothing stands in for it, so the call was refused",
        "wrap a stand-in for the other system in recorded(...)",
    )
    REAL_WRITE = (
        "the code changes something outside of its database, and nothing stands in for it, so the change was refused",
        "wrap a stand-in for what the code changes in recorded(...)",
    )
    LEFT_RUNNING = (
        "work continues after the code has returned: the run counts as done without it, and a crash loses it",
        "wait for the thread or task before the handler returns",
    )
    CALL_WITHOUT_KEY = (
        "an external call without an idempotency key is made again in a retry",
        'make the call first, in a handler with effects=True: `receipt = ctx.once("charge", lambda key: '
        "gateway.charge(order, idempotency_key=key), result=str)`, then `db = ctx.begin()`",
    )
    CALL_WITH_NEW_KEY = (
        "an external call gets a new idempotency key on each attempt, so the other side treats a retry as a new call",
        'derive the key from the event: `gateway.charge(order, idempotency_key=f"charge-{ctx.message.id}")`',
    )
    FILE_TWICE = (
        "a file is appended to again, or saved under a second name, in a retry",
        "write the whole file, and put an id into its path that a retry shares and that no other file has",
    )
    CALL_LOST = (
        "an external call is not made although the work counts as done",
        "let the call's error propagate from the handler: the message is retried",
    )
    EVENT_TWICE = (
        "an event is published outside the transaction, so it is sent even if the transaction is rolled back",
        "emit it, `ctx.emit(event)`: it is written in the handler's transaction and published once that has committed",
    )
    NEW_IDENTITY = (
        "an id, time or random number that changes on each run is used as identity, so the second run does not see the first",
        "derive it from the event's id, `ctx.message.id`",
    )
    MEMORY = (
        "what has been done is remembered in the process's memory, which a crash forgets and a rollback does not undo",
        "keep the inbox (inbox=True), which remembers it in the handler's transaction",
    )
    OTHER_TRANSACTION = (
        "the changes are committed in several transactions, so a fault between them leaves partial changes",
        "write everything on the handler's own connection or session, and leave the commit to the worker",
    )
    NO_MARK = (
        "nothing durable records that the work is done, so each repeat takes effect",
        "keep the inbox (inbox=True, the default)",
    )
    STALE = (
        "a late repeat of older input overwrites what a newer one has written",
        "store the event's version with the row, and change the row only for a newer one",
    )
    ORDER = (
        "the result depends on the order of messages that differ in key, topic or consumer, and no order is promised for them",
        "make both orders give the same result: let a status only move forward, and store what comes early until the rest is "
        "there",
    )
    SWALLOWED = (
        "the code continues after an error, and the work counts as done without its effect",
        "let the error propagate, so that the message is retried: end the except clause with `raise`",
    )
    ACKNOWLEDGED_FIRST = (
        "the work is reported as done before its effect is committed",
        "acknowledge after the commit",
    )
    MARKED_FIRST = (
        "an event is marked as published before the broker has confirmed it",
        "mark it as published only after the confirmation",
    )
    TIMER = (
        "offsets are committed by a timer, whether or not their messages are done",
        'give the Consumer `"enable.auto.commit": False`, and call `consumer.commit(message)` after the database\'s commit',
    )
    BAD_MESSAGE = (
        "one bad message stops the loop, and the messages behind it wait",
        "catch the errors of decoding alone, with `except (ValueError, KeyError, TypeError):`, keep the message in a table "
        "for a person to look at, and continue",
    )
    EVENT_LOST = (
        "an event is never published, although its change is committed",
        "add it to the transaction of the change, and let the relay publish it: `service.outbox.add(db, event)`",
    )
    INBOX_UNUSED = (
        "a duplicate takes effect although the code checks the inbox: it has a different id, or the result is ignored",
        "pass the id that the sender gave the message, not an offset, and make changes only if inbox.add returns True",
    )
    TIMEOUT_AS_FAILURE = (
        "after a timeout the code acts as if the call had not happened, although it may have",
        "after a timeout or a status of 500 or more, undo nothing and try nothing else: `raise`, so that the same call is "
        "made again with the same key",
    )
    MARKED_EARLY = (
        "the work is marked as begun or done before it is, so the next attempt skips it",
        "write the mark (a status, a cursor, a seen id) after the calls, in the transaction of the last change",
    )
    BATCHING = (
        "the result depends on which messages share a batch",
        "make a batch do what its messages do one by one, also where two of them have one key",
    )
    TASK_LOST = (
        "a task, an eviction or a deletion is lost after its commit: the next attempt finds the change, and stops",
        "add an event to the transaction of the change, and let the relay publish it: `service.outbox.add(db, event)`",
    )
    FAILS_AGAIN = (
        "after one fault, or in a repeat, every further attempt fails",
        "treat work that an earlier attempt has done as success, such as a row that exists or an answer of 409, and continue "
        "with the rest",
    )
    HALF_DONE = (
        "a request is left half-done: what it did before the fault stays, and the next request does not finish it",
        "make all changes of a request in one transaction, and commit once, at the end",
    )
    QUEUES_ITSELF = (
        "a task queues itself again in every run, at once and with the same arguments, so it never stops",
        "queue the task only while work remains. If it is meant to run again and again, give it a delay or a schedule",
    )
    INVARIANT = (
        "the invariant does not hold even without an injected fault",
        "compare the invariant with the timeline, and fix the one that is wrong",
    )
    NO_END = ("the run never ends", "look at the last lines of the timeline for what repeats")
    TOO_MANY_ROWS = (
        "a table is too large for the check, which copies and compares whole tables",
        "give the code a database with a few sample rows",
    )
    LASTING_THREAD = (
        "the code hands work to a thread that the check cannot stop and restart with the process",
        "give the check the function that does the thread's work",
    )
    SAGA_RAISES = ("the saga fails on a message that it can receive", "fix the error that the timeline shows")
    SAGA_NEVER_ENDS = (
        "an instance of the saga never ends",
        "let each path wait with `s.send` or `s.expect`, a bounded number of times, until `s.finish` or `s.abort`",
    )
    SAGA_UNDO = (
        "a step of the saga is not compensated exactly once",
        "give each `s.send` an `undo=` that names only that step, and send it in no other way",
    )
    SAGA_IMPURE = (
        "the saga depends on more than its state and its message",
        "remember values in fields of the state, and leave clocks, random values and other systems to a command's receiver",
    )
    SAGA_INVARIANT = (
        "the saga can end in a way that its invariant forbids",
        "correct the first line of the timeline that you did not intend",
    )
    SAGA_UNPROVEN = ("not all states of the saga were visited", "give a sample of each message")
    OTHER = (
        "the run with a fault ends differently from the run without faults",
        "the cause is uncertain; the timeline shows what was done twice or not at all",
    )

    @property
    def meaning(self) -> str:
        return self.value[0]

    @property
    def remedy(self) -> str:
        return self.value[1]


@dataclass(frozen=True, slots=True)
class FailedRunEvidence:
    """The facts from which the cause of a failing run is determined: its faults, its result, and how that differs from the
    undisturbed run."""

    plan: Plan
    undisturbed: SimulatedRunResult
    ending: SimulatedRunResult
    verdict: RunVerdict
    masks: VaryingColumnMasks
    consumers: Mapping[str, Consumer]
    trials: DiagnosticRuns
    duplicate_fails: bool = False
    """Whether the run also fails with a second copy that comes at once."""
    own: str | None = None
    """The name of the user's loop or function, if the case has one."""
    remembering: Set[str] = frozenset()
    """The consumers that change the process's memory."""

    @property
    def struck(self) -> FaultBoundary | None:
        """Returns the boundary at which the run's first fault was injected (in a race, the last), or None."""
        applied = self.ending.recording.applied
        return applied[-1 if isinstance(self.plan, MessageRacePlan) else 0] if applied else None

    @property
    def consumer(self) -> str:
        """Returns the name of the consumer that the finding is about: the one that the fault hit, else one with a duplicated
        effect, else one with a missing effect."""
        struck = self.struck
        if struck is not None and struck.consumer:
            return struck.consumer
        return next((name for name, _ in self.repeated), "") or next((name for name, _ in self.lacking), self.own or "")

    @property
    def repeated(self) -> list[tuple[str, str]]:
        """Returns each (consumer, message) that took effect more often than in the undisturbed run."""
        return list(processed(self.ending) - processed(self.undisturbed))

    @property
    def lacking(self) -> list[tuple[str, str]]:
        """Returns each (consumer, message) that took effect less often than in the undisturbed run."""
        return list(processed(self.undisturbed) - processed(self.ending))

    @property
    def attempts(self) -> RecordedStepsPerAttempt | None:
        """Returns the attempts at a message that the consumer has run more than once."""
        message = "" if self.struck is None else self.struck.message
        return attempts_at(self.undisturbed.recording, self.ending.recording, self.consumer, message)

    @property
    def subjects(self) -> frozenset[str]:
        """Returns the tables and outside calls that differ from the undisturbed run, as far as the code's statements name them:
        a trigger's table is not among them."""
        named = subjects_of(self.undisturbed.recording.boundaries)
        return named & {subject_named(difference.table) for difference in self.verdict.differences}

    @property
    def keeps_inbox(self) -> bool:
        consumer = self.consumers.get(self.consumer)
        return consumer is None or consumer.inbox


def cause_of(evidence: FailedRunEvidence) -> FindingCause:
    """Returns the likeliest cause of a handler's failing run. Causes that were observed directly are checked before those that
    are only inferred."""
    verdict = evidence.verdict
    if verdict.runaway is not None:
        return FindingCause.NO_END
    faults = set(evidence.plan.values())
    if (cause := of_fault(evidence)) is not None:
        return cause
    if verdict.by_order:
        return FindingCause.ORDER
    if _is_after_commit(evidence):
        return FindingCause.ON_COMMIT
    if (cause := _swallowed(evidence) or of_attempts(evidence)) is not None:
        return cause
    for difference in verdict.differences:
        if (cause := of_outside(evidence, difference)) is not None:
            return cause
    if only_files_are_doubled(verdict.differences):
        return FindingCause.FILE_TWICE
    if faults == {Fault.REORDER}:
        return FindingCause.ORDER
    if Fault.DELAYED_COPY in faults and not evidence.duplicate_fails:
        return FindingCause.STALE
    if (cause := _of_loss(evidence)) is not None:
        return cause
    return _of_repetition(evidence)


def of_fault(evidence: FailedRunEvidence) -> FindingCause | None:
    """Returns the cause of a failing run if its injected fault can reveal only one kind of mistake, else None."""
    plan = evidence.plan
    faults = set(evidence.plan.values())
    if isinstance(plan, MessageRacePlan) and plan.task is not None:
        if plan.is_of_follow_up:
            return _of_early_follow_up(evidence.undisturbed.recording, plan.task)
        return FindingCause.BEFORE_COMMIT
    if Fault.MEETS in faults:
        if evidence.verdict.deadlock:
            return FindingCause.DEADLOCK
        return FindingCause.SHARED_MEMORY if _shares_memory(evidence) else FindingCause.RACE
    if Fault.MISSED in faults and not evidence.lacking:  # with missed="all" it is only late
        return FindingCause.LATE_JOB
    return next((_OF_FAULT[fault] for fault in plan.values() if fault in _OF_FAULT), None)


def _of_early_follow_up(late: FaultInjectingRunRecorder, queued: int) -> FindingCause:
    """Returns the cause of a failure in which a follow-up task, queued at boundary number ``queued``, ran early: before a
    commit of the attempt that queued it, or else before the next attempt."""
    is_soon = (call := late.boundaries[queued].call) is not None and call.role is not None
    rest = late.boundaries[queued : _end_of_attempt(late, queued)]
    if is_soon and any(b.durable and b.kind in (FaultPointKind.COMMIT, FaultPointKind.SQL) for b in rest):
        return FindingCause.BEFORE_COMMIT
    return FindingCause.TIMEOUT_AS_FAILURE if late.applied[-1].kind is FaultPointKind.CALL else FindingCause.RACE


def _end_of_attempt(recording: FaultInjectingRunRecorder, number: int) -> int | None:
    """Returns the number of the first boundary after the attempt that passes boundary ``number``, or None if it never ends."""
    ends = (occurrence.after for occurrence in recording.occurrences if occurrence.kind in _ENDS_AN_ATTEMPT)
    return next((end for end in ends if end > number), None)


_OF_FAULT = {
    Fault.CRASH_MEETS: FindingCause.CHANGED_BEFORE_RETRY,
    Fault.LATE: FindingCause.LATE_JOB,
    Fault.MISSED: FindingCause.MISSED_JOB,
    Fault.OVERTAKEN: FindingCause.VERSIONS,
    Fault.FIRES_FIRST: FindingCause.LATE_CANCEL,
}


def of_attempts(evidence: FailedRunEvidence) -> FindingCause | None:
    """Returns the cause of a failing run if the code acts wrongly after a timeout, or if all further attempts fail. Otherwise
    returns None."""
    recording = evidence.ending.recording
    struck = evidence.struck
    if struck is None:
        return None
    usual = [b for b in evidence.undisturbed.recording.boundaries if b.message == struck.message and is_effect(b)]
    fault = evidence.plan[struck.number]
    if struck.kind is FaultPointKind.CALL and fault.is_error and FILES not in subjects_of([struck]):
        rest = recording.boundaries[struck.number + 1 : _end_of_attempt(recording, struck.number)]
        if any(b.number in recording.followed for b in rest):
            rest = [b for b in rest + recording.boundaries[recording.follow_ups_from :] if b.number not in recording.followed]
        if {effect_of(b) for b in rest if is_effect(b) and b.message == struck.message} - set(map(effect_of, usual)):
            return FindingCause.TIMEOUT_AS_FAILURE
    is_dead = any(d.table == DEAD and len(d.surplus) > len(d.missing) for d in evidence.verdict.differences)
    errors = sum(occurrence.kind == "raises" for occurrence in recording.occurrences)
    has_expired = errors > _ERRORS_MAX and any(occurrence.text.startswith("refused") for occurrence in recording.occurrences)
    if not (is_dead or has_expired or (evidence.verdict.runaway and errors)):
        return None
    deletes = any(b.call is not None and b.call.role is CommitDependentCallKind.DELETION for b in usual[:-1])
    return FindingCause.BEFORE_COMMIT if deletes and not _is_completed(evidence, struck.message) else FindingCause.FAILS_AGAIN


def _is_completed(evidence: FailedRunEvidence, message: str) -> bool:
    """Returns whether an attempt has made the commit with which the message ends in the undisturbed run."""

    def commits(recording: FaultInjectingRunRecorder) -> list[frozenset[str]]:
        steps = (b for b in recording.boundaries if b.message == message)
        return [commit.subjects for commit in commits_in(steps, recording.plan)]

    usual = commits(evidence.undisturbed.recording)
    return bool(usual) and commits(evidence.ending.recording).count(usual[-1]) >= usual.count(usual[-1])


_IF_NEW = re.compile(r"\b(conflict|ignore|replace|exists)\b", re.IGNORECASE)
_ERRORS_MAX = 5
"""Errors in a run after which a refusal is no longer the cause: the request has expired while it kept failing."""
_ENDS_AN_ATTEMPT = ("raises", "retries", "outcome", "undone")


def _shares_memory(evidence: FailedRunEvidence) -> bool:
    """Returns whether shared process memory explains a race: memory had changed when the second message started, and that
    message changes nothing that the first had read or committed until then."""
    recording = evidence.ending.recording
    struck = evidence.struck
    assert struck is not None
    before = [b for b in recording.boundaries[: struck.number + 1] if b.message == struck.message]
    known = subjects_of(b for b in before if not is_effect(b)).union(*(commit.subjects for commit in commits_in(before, {})))
    changes = [b for b in recording.boundaries if b.beside and is_effect(b)]
    has_asked = any(b.call is not None and b.call.reads for b in before) and any(b.call is not None for b in changes)
    is_stale = has_asked or any(b.call is None and known & subjects_of([b]) for b in changes)
    return not is_stale and any(occurrence.kind == "shares" for occurrence in recording.occurrences)


def _is_after_commit(evidence: FailedRunEvidence) -> bool:
    """Returns whether an effect is missing at the end of the run, and the user's code acts right after the worker's commit, as
    in ``on_commit``."""
    if evidence.repeated or not any(d.missing for d in evidence.verdict.differences):
        return False
    return any(b.on_commit and b.consumer == evidence.consumer for b in evidence.undisturbed.recording.boundaries)


def _swallowed(evidence: FailedRunEvidence) -> FindingCause | None:
    """Returns the cause ``SWALLOWED`` if a call or statement of the user's code failed, and the same attempt still finished the
    message. Otherwise returns None."""
    struck = evidence.struck
    if struck is None or not evidence.plan[struck.number].is_failure or not struck.users:
        return None
    for occurrence in evidence.ending.recording.occurrences:
        if occurrence.after <= struck.number or occurrence.consumer != struck.consumer:
            continue
        # The error was not swallowed. It left a batch handler, for example, whose messages then ran one by one.
        if occurrence.kind == "undone":
            return None
        if occurrence.kind == "outcome" and occurrence.message in evidence.ending.recording.members(struck.message):
            return FindingCause.SWALLOWED if occurrence.text == "processed" else None
    return None


def of_outside(evidence: FailedRunEvidence, difference: TableDifference) -> FindingCause | None:
    """Returns the cause of a ``difference`` in which outside calls or events are missing or duplicated, or None for any other
    difference."""
    excess = len(difference.surplus) - len(difference.missing)
    if difference.table.startswith("call ") and excess:
        if excess < 0:
            return FindingCause.CALL_LOST
        if any(b.call and f"call {b.call.name}" == difference.table for b in too_early(evidence.undisturbed.recording)):
            return FindingCause.BEFORE_COMMIT
        if any(first.call != second.call for first, second in same_keys(evidence.ending.recording)):
            is_overtaken = list(processed(evidence.ending)) != list(processed(evidence.undisturbed))
            varies = any(MASKED in row for row in difference.surplus)
            return FindingCause.CHANGED_BEFORE_RETRY if is_overtaken and not varies else FindingCause.NEW_IDENTITY
        place = difference.columns.index(KEY)
        known = evidence.masks.apply(evidence.undisturbed.saved_state, difference.table)
        keys = {row[place] for row in difference.surplus if row[place] == MASKED or row not in known}
        if not keys and any(row[place] != NO_KEY and MASKED in row for row in difference.surplus):
            return FindingCause.NEW_IDENTITY  # the key is the same, but other arguments differ
        return FindingCause.CALL_WITH_NEW_KEY if keys and NO_KEY not in keys else FindingCause.CALL_WITHOUT_KEY
    if difference.table.startswith("event ") and excess > 0 and not evidence.repeated:
        return FindingCause.EVENT_TWICE
    return None


def _of_loss(evidence: FailedRunEvidence) -> FindingCause | None:
    """Returns the cause of a message that never took effect, if the run shows whether the worker or the relay dropped it."""
    recording = evidence.ending.recording
    if evidence.repeated:
        return None
    ended = {(occurrence.consumer, occurrence.message) for occurrence in recording.noted("outcome")}
    delivered = {(b.consumer, b.message) for b in recording.boundaries if b.kind is FaultPointKind.DELIVER}
    for pair in evidence.lacking:
        if pair in delivered and pair not in ended:
            return FindingCause.ACKNOWLEDGED_FIRST
        if pair not in delivered and evidence.struck is not None and evidence.struck.process == RELAY:
            return FindingCause.MARKED_FIRST
    return None


def _of_repetition(evidence: FailedRunEvidence) -> FindingCause:
    if any(_has_masked_identity(evidence, d) for d in evidence.verdict.differences):
        return FindingCause.NEW_IDENTITY
    if remembers(evidence):
        return FindingCause.MEMORY
    if _commits_apart(evidence):
        return FindingCause.OTHER_TRANSACTION
    if evidence.repeated and not evidence.keeps_inbox:
        return FindingCause.NO_MARK
    return FindingCause.OTHER


def _commits_apart(evidence: FailedRunEvidence) -> bool:
    """Returns whether a handler made a commit of its own that wrote the differing rows, or the marker that made its last
    attempt stop early."""
    subjects = evidence.subjects
    steps = (b for b in evidence.ending.recording.boundaries if b.consumer != evidence.own)
    commits = commits_in(steps, evidence.plan)
    handler_commits = [commit for commit in commits if commit.step.users and not (commit.step.on_commit or commit.step.call)]
    if any(not subjects or commit.subjects & subjects for commit in handler_commits):
        return True
    attempts = evidence.attempts
    if not handler_commits or attempts is None:
        return False
    return any(attempts.find_mark(b) in handler_commits for b in attempts.left_out() if subjects & subjects_of([b]))


def remembers(evidence: FailedRunEvidence) -> bool:
    """Returns whether the differences of a failing run depend on data in the process's memory.

    That is tested in runs with a plain duplicate of the first message and of the message that the fault hit. It is also tested
    in the failing run itself, unless a crash has cleared the memory anyway.
    """
    if evidence.consumer not in evidence.remembering:
        return False
    trials = evidence.trials
    subjects = {subject_named(difference.table) for difference in evidence.verdict.differences}
    for message in ("", "" if evidence.struck is None else evidence.struck.message):
        if trials.depends_on_memory(trials.with_copy(evidence.consumer, message), subjects):
            return True
    has_died = any(occurrence.kind == "dies" for occurrence in evidence.ending.recording.occurrences)
    return not has_died and trials.depends_on_memory(evidence.ending, subjects)


def _has_masked_identity(evidence: FailedRunEvidence, difference: TableDifference) -> bool:
    """Returns whether there are too many rows in a table with values that differ on each run, such as random ids. A time only
    counts if the code looks for an equal row: most just say when a row was made."""
    places = [place for table, place in evidence.masks.varying if table == difference.table]
    if not places or len(difference.surplus) <= len(difference.missing):
        return False
    usual = evidence.undisturbed
    steps = (b for b in usual.recording.boundaries if subject_named(difference.table) in subjects_of([b]))
    if any(not is_effect(b) or _IF_NEW.search(b.text) for b in steps):
        return True
    return not all(date_in(value) for place in places for value in usual.saved_state.column(difference.table, place).values)
