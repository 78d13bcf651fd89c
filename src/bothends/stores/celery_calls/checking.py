"""Finds the Celery calls that a worker or the broker may have lost, and deletes old rows. Relays run these statements, each in
a transaction and for at most ``most`` rows."""

from collections.abc import Sequence
from typing import NamedTuple

from bothends.stores import Store
from bothends.stores.celery_calls import rows
from bothends.stores.celery_calls.rows import (
    COLUMNS,
    DEAD_CHECK_S,
    END,
    ENDED_KEEP_S,
    LETTER_CLOSED,
    WAIT,
    CallInbox,
    CallRow,
    call_rows,
)
from bothends.stores.steps import Steps

_WORKERS_KEEP_S = 7 * 86_400.0
_SENT = "from {s}.celery_calls where state = 'sent' and queue = :queue"


class QueueWithCalls(NamedTuple):
    """A queue to which calls were sent that have not arrived."""

    name: str
    is_read: bool
    """True if a worker with bothends reads it, or has read it lately."""
    is_busy: bool
    """True if such a worker may have messages that it has not looked at yet."""


def now_s(store: Store) -> Steps[float]:
    return float((yield store.admin.sql("select {unix}")).rows[0][0])


def lock_lapsed(store: Store, state: str, most: int) -> Steps[list[CallRow]]:
    """Locks calls in ``state`` whose deadline has passed."""
    result = yield store.admin.sql(
        f"select {COLUMNS} from {{s}}.celery_calls where state = '{state}' and deadline < {{now}} "
        f"order by deadline limit {most:d} {{skip}}"
    )
    return call_rows(result.rows)


def send_again(store: Store, inbox: CallInbox, ids: Sequence[str]) -> Steps[None]:
    if ids:
        yield store.admin.change(f"update {{s}}.celery_calls set {WAIT} where id {{text:ids}}", ids=store.admin.values(ids))
        yield from rows.forget_arrivals(store, inbox, ids)


def queues_with_calls(store: Store, after: str | None, most: int) -> Steps[list[QueueWithCalls]]:
    """Returns, in the order of their names, the queues after ``after`` that have sent calls. Reads one row for each queue."""
    sent, first = "select queue from {s}.celery_calls where state = 'sent'", "order by queue limit 1"
    workers = "select 1 from {s}.celery_workers w where w.queue = q.name"
    result = yield store.admin.sql(
        f"with recursive q (name, number) as (select ({sent} and queue {'>=' if after is None else '>'} :after {first}), "
        f"1 union all select ({sent} and queue > q.name {first}), number + 1 from q "
        f"where name is not null and number < {most:d}) "
        f"select name, exists ({workers}), exists ({workers} and w.busy_until > {{now}}) from q where name is not null "
        "order by number",
        after=after or "",
    )
    return [QueueWithCalls(name, bool(is_read), bool(is_busy)) for name, is_read, is_busy in result.rows]


def read_queues(store: Store, most: int) -> Steps[list[str]]:
    """Returns the queues that workers with bothends read, or have read lately."""
    result = yield store.admin.sql(f"select distinct queue from {{s}}.celery_workers limit {most:d}")
    return [queue for (queue,) in result.rows]


def find_taken(store: Store, inbox: CallInbox, ids: Sequence[str]) -> Steps[set[str]]:
    """Returns those of the calls that have an inbox row, and so have reached a worker. The inbox row can be older than the
    call's row, for example if a relay has read the call from the outbox again."""
    result = yield store.admin.sql(
        "select id from {s}.inbox where consumer = :consumer and source = :source and id {text:ids}",
        consumer=(yield from store.markers.consumer_number(inbox.key(""))),
        source=inbox.source,
        ids=store.admin.values(ids),
    )
    return {id for (id,) in result.rows}


def lock_missing(store: Store, queue: str, before_s: float, most: int, *, but_last: int = 0) -> Steps[list[CallRow]]:
    """Locks the oldest calls that were sent to a queue before ``before_s``, and have not arrived. Leaves out the ``but_last``
    calls that were sent last."""
    last = f"and deadline <= (select deadline {_SENT} order by deadline desc limit 1 offset :but_last)" if but_last else ""
    result = yield store.admin.sql(
        f"select {COLUMNS} {_SENT} and deadline < {{time:before_s}} {last} order by deadline limit {most:d} {{skip}}",
        queue=queue,
        before_s=before_s,
        but_last=but_last,
    )
    return call_rows(result.rows)


def end_closed(store: Store, inbox: CallInbox, most: int) -> Steps[int]:
    """Ends dead calls whose dead letter was closed without a redrive of this row. Returns how many calls it has looked at."""
    admin = store.admin
    due = yield admin.sql(
        f"select id, letter from {{s}}.celery_calls where state = 'dead' and deadline < {{now}} "
        f"order by deadline limit {most:d} {{skip}}"
    )
    if not due.rows:
        return 0
    letters = yield admin.sql(
        "select message_id, state from {s}.dead_letters where consumer = :consumer and message_id {text:ids}",
        consumer=(yield from store.markers.consumer_number(inbox.key(""))),
        ids=admin.values(letter for _, letter in due.rows),
    )
    pending = {letter for letter, state in letters.rows if state in ("open", "redriven")}
    yield admin.change(
        "update {s}.celery_calls set deadline = {in:check_s} where id {text:ids}",
        ids=admin.values(id for id, letter in due.rows if letter in pending),
        check_s=DEAD_CHECK_S,
    )
    yield admin.change(
        f"update {{s}}.celery_calls set {END}, letter = null where id {{text:ids}}",
        ids=admin.values(id for id, letter in due.rows if letter not in pending),
        note=LETTER_CLOSED,
        keep_s=ENDED_KEEP_S,
    )
    return len(due.rows)


def delete_ended(store: Store, most: int) -> Steps[int]:
    """Deletes ended calls that have been kept for long enough, and returns their number."""
    due = yield store.admin.sql(
        f"select id from {{s}}.celery_calls where state = 'ended' and deadline < {{now}} "
        f"order by deadline limit {most:d} {{skip}}"
    )
    if due.rows:
        ids = store.admin.values(id for (id,) in due.rows)
        yield store.admin.change("delete from {s}.celery_calls where id {text:ids}", ids=ids)
    return len(due.rows)


def delete_old_workers(store: Store) -> Steps[None]:
    """Deletes the rows of workers that have stopped. The last row of each queue stays for seven days, to show who read it."""
    yield store.admin.change(
        "delete from {s}.celery_workers as w where live_until < {ago:keep_s} or (live_until < {now} and exists ("
        "select 1 from {s}.celery_workers later where later.queue = w.queue and later.live_until > w.live_until))",
        keep_s=_WORKERS_KEEP_S,
    )
