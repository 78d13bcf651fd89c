"""Ends a Celery call, stores it as dead, and redrives it. Relays and Celery's workers share these changes.

All functions run in the caller's transaction.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

from bothends.stores import Store
from bothends.stores.common.markers import StandaloneInboxKey
from bothends.stores.rows import ParkedOrDeadMessage
from bothends.stores.steps import Steps

ENDED_KEEP_S = 86_400.0
DEAD_CHECK_S = 3_600.0
"""How often a relay checks whether the dead letter of a dead call has been closed."""
END = "state = 'ended', message = null, stamps = null, note = :note, changed_at = {now}, deadline = {in:keep_s}"
WAIT = "state = 'waiting', attempts = 0, refusals = 0, note = null, changed_at = {now}, deadline = {now}"
COLUMNS = (
    "id, task_id, task, queue, state, message, worker, starts, attempts, refusals, uses_inbox, revoked, failed, letter, note"
)
DISCARDED, ERASED = "discarded", "erased"
"""The notes of the calls that an operator has ended."""
TAKEN = "its arrival is recorded only in the inbox"
"""The note of a call that a worker has received without changing its row. Migration 15 writes it too."""
LETTER_CLOSED = "its dead letter was closed"
"""The note of a dead call whose dead letter was closed without a change to this row."""


class CallInbox(NamedTuple):
    """The consumer that has the dead letters of Celery calls, and the source of its inbox rows."""

    consumer: str
    source: str

    def key(self, id: str) -> StandaloneInboxKey:
        return StandaloneInboxKey(self.consumer, self.source, id)


class CallRow(NamedTuple):
    """One row of ``celery_calls``. The migration explains the columns."""

    id: str
    task_id: str
    task: str
    queue: str
    state: str
    message: bytes | None
    worker: str | None = None
    starts: int = 0
    attempts: int = 0
    refusals: int = 0
    uses_inbox: bool = False
    revoked: bool = False
    failed: bool = False
    letter: str | None = None
    note: str | None = None


def call_rows(rows: Sequence[Sequence[Any]]) -> list[CallRow]:
    """Converts the result of a query for ``COLUMNS``."""
    calls = (CallRow(*row) for row in rows)
    return [call._replace(message=None if call.message is None else bytes(call.message)) for call in calls]


def lock(store: Store, id: str) -> Steps[CallRow | None]:
    result = yield store.admin.sql(f"select {COLUMNS} from {{s}}.celery_calls where id = :id {{lock}}", id=id)
    return next(iter(call_rows(result.rows)), None)


def end(store: Store, inbox: CallInbox, ids: Sequence[str], note: str) -> Steps[None]:
    """Ends calls, and closes the dead letters that have reported them as lost. The dead letter of a failure stays open."""
    if not ids:
        return
    ended = yield from store.admin.change_returning(
        f"update {{s}}.celery_calls set {END} where id {{text:ids}} and state <> 'ended' and not failed",
        returning="letter",
        ids=store.admin.values(ids),
        note=note,
        keep_s=ENDED_KEEP_S,
    )
    yield from close_letters(store, inbox, [letter for (letter,) in ended.rows])


def close_letters(store: Store, inbox: CallInbox, letters: Sequence[str | None]) -> Steps[None]:
    if ids := [letter for letter in letters if letter]:
        yield store.admin.change(
            "update {s}.dead_letters set state = 'done', changed_at = {now} "
            "where consumer = :consumer and message_id {text:ids} and state not in ('redriven', 'done', 'discarded')",
            consumer=(yield from store.markers.consumer_number(inbox.key(""))),
            ids=store.admin.values(ids),
        )


def store_dead(store: Store, inbox: CallInbox, call: CallRow, letter: ParkedOrDeadMessage) -> Steps[None]:
    """Stores a dead letter with its call, and closes the call's earlier one. ``call.message`` is used only if the table has no
    message, as for a direct call."""
    earlier = yield from lock(store, call.id)
    if earlier is not None and earlier.letter == letter.id:
        return  # an earlier try has committed, but its answer was lost
    if earlier is not None and earlier.note == ERASED:
        return  # the call was reported as lost, but a worker still had it
    if earlier is not None:
        yield from close_letters(store, inbox, [earlier.letter])
    consumer = yield from store.markers.consumer_number(inbox.key(call.id))
    yield from store.inbox.dead_letter(consumer, "", [letter])
    yield from store.admin.upsert(
        "insert into {s}.celery_calls as c (id, task_id, task, queue, state, message, due_at, deadline, changed_at, failed, "
        "letter) values (:id, :task_id, :task, :queue, 'dead', :message, {now}, {in:check_s}, {now}, :failed, :letter)",
        unique="id",
        update="state = 'dead', message = coalesce(c.message, excluded.message), deadline = excluded.deadline, note = null, "
        "changed_at = excluded.changed_at, failed = c.failed or excluded.failed, letter = excluded.letter",
        **{name: getattr(call, name) for name in ("id", "task_id", "task", "queue", "message", "failed")},
        letter=letter.id,
        check_s=DEAD_CHECK_S,
    )


def redrive(store: Store, inbox: CallInbox, call: CallRow, message: bytes) -> Steps[None]:
    """Makes a locked, dead call wait again with this message."""
    yield from close_letters(store, inbox, [call.letter])
    yield store.admin.change(
        f"update {{s}}.celery_calls set {WAIT}, message = :message, due_at = {{now}}, starts = 0, revoked = false, "
        "failed = false, letter = null where id = :id",
        id=call.id,
        message=message,
    )
    yield from forget_arrivals(store, inbox, [call.id])


def forget_arrivals(store: Store, inbox: CallInbox, ids: Sequence[str]) -> Steps[None]:
    """Deletes the inbox rows of calls, so that the next copy of each to arrive at a worker runs."""
    if ids:
        yield store.admin.change(
            "delete from {s}.inbox where consumer = :consumer and source = :source and id {text:ids}",
            consumer=(yield from store.markers.consumer_number(inbox.key(""))),
            source=inbox.source,
            ids=store.admin.values(ids),
        )
