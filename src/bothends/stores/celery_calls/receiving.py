"""Records that a Celery worker has received, started or returned a call, renews its leases, and lists the queues it reads."""

import json
from collections.abc import Sequence
from typing import NamedTuple

from bothends.stores import Store
from bothends.stores.celery_calls import rows
from bothends.stores.celery_calls.rows import CallInbox
from bothends.stores.steps import Steps

STARTS_MAX = 5
_ARRIVE = (
    "update {s}.celery_calls set state = 'arrived', worker = :worker, uses_inbox = :uses_inbox, deliveries = deliveries + 1, "
    "note = null, deadline = {in:lease_s}, changed_at = {now} where id = :id"
)
_IS_OPEN = "state <> 'ended' and not failed"


class Arrival(NamedTuple):
    """A message of a call that a worker has received."""

    id: str
    publish_id: bytes
    worker: str
    uses_inbox: bool
    is_redelivery: bool


class Admission(NamedTuple):
    """Tells a worker what to do with a message that has arrived."""

    delivery: int | None = None
    """The number of this delivery, if the worker has taken the lease. None if the call has no row, or has ended."""
    queue: str = ""
    is_copy: bool = False
    """True if the message must be dropped: another has arrived first, or an operator has discarded or erased the call."""
    is_exhausted: bool = False
    """True if the call has been started too often."""


def arrive_first(store: Store, inbox: CallInbox, arrival: Arrival, lease_s: float, keep_s: float) -> Steps[Admission | None]:
    """Does in one statement what ``arrive`` does for the usual message. Returns None if ``arrive`` must decide."""
    marked = store.admin.with_inserted(
        "marked",
        "insert into {s}.inbox (consumer, source, id, hash, expires) "
        "select id, :source, :id, :hash, {unix} + :keep_s from {s}.consumers where group_name = :group",
    )
    result = yield from store.admin.change_returning(
        f"{marked} {_ARRIVE} and state not in ('dead', 'ended') and starts < {STARTS_MAX} and exists (select 1 from marked)",
        returning="deliveries, queue",
        **store.markers.parameters(inbox.key(arrival.id)),
        hash=arrival.publish_id,
        worker=arrival.worker,
        uses_inbox=arrival.uses_inbox,
        lease_s=float(lease_s),
        keep_s=keep_s,
    )
    return Admission(*result.rows[0]) if result.rows else None


def arrive(store: Store, inbox: CallInbox, arrival: Arrival, lease_s: float, keep_s: float) -> Steps[Admission]:
    """Writes the inbox row against copies, and takes the lease. Runs in the caller's transaction.

    The first message of a call to arrive wins. Its redeliveries by the broker pass, since ``acks_late`` relies on them.
    """
    call = yield from rows.lock(store, arrival.id)
    if call is not None and call.note in (rows.DISCARDED, rows.ERASED):
        return Admission(is_copy=True)
    first = yield from store.markers.add(inbox.key(arrival.id), arrival.publish_id, None, keep_s=keep_s, wait=True)
    if first is not None and first.hash != arrival.publish_id:
        if call is not None and call.state in ("waiting", "sent"):  # the first message arrived before this row existed
            yield from rows.end(store, inbox, [call.id], rows.TAKEN)
        return Admission(is_copy=True)
    if call is None or call.state == "ended" or call.failed:
        return Admission()
    if arrival.is_redelivery and call.starts >= STARTS_MAX:  # a broadcast has many starts, but they are no redeliveries
        return Admission(is_exhausted=True)
    yield from rows.close_letters(store, inbox, [call.letter])
    result = yield from store.admin.change_returning(
        _ARRIVE,
        returning="deliveries",
        id=arrival.id,
        worker=arrival.worker,
        uses_inbox=arrival.uses_inbox,
        lease_s=float(lease_s),
    )
    return Admission(result.rows[0][0], call.queue)


def start(store: Store, id: str, worker: str, lease_s: float) -> Steps[None]:
    """Records a start. A call that has been reported as lost stays dead until ``renew`` or its end closes the dead letter.

    A crash of the database may undo the start. The lease from the arrival remains, and ``renew`` restores the state.
    """
    yield store.admin.change(
        "update {s}.celery_calls set state = 'started', starts = starts + 1, worker = :worker, deadline = {in:lease_s}, "
        "changed_at = {now} where id = :id and state not in ('dead', 'ended') and {noflush}",
        id=id,
        worker=worker,
        lease_s=float(lease_s),
    )


def renew(
    store: Store, inbox: CallInbox, ids: Sequence[str], state: str, worker: str, lease_s: float, *, only_own: bool = False
) -> Steps[None]:
    """Extends the leases of calls that a worker has in ``state``, or takes them again. With ``only_own``, it leaves out those
    that have since arrived at another worker. Runs in the caller's transaction."""
    own = " and worker = :worker" if only_own else ""
    if not ids:
        return
    renewed = yield from store.admin.change_returning(
        "update {s}.celery_calls set changed_at = case when state = :state then changed_at else {now} end, state = :state, "
        f"worker = :worker, note = null, deadline = {{in:lease_s}} where id {{text:ids}} and {_IS_OPEN}{own}",
        returning="letter",
        ids=store.admin.values(ids),
        state=state,
        worker=worker,
        lease_s=float(lease_s),
    )
    yield from rows.close_letters(store, inbox, [letter for (letter,) in renewed.rows])


def release(store: Store, inbox: CallInbox, id: str, worker: str, delivery: int | None, *, more_starts: int) -> Steps[None]:
    """Gives up the lease of a message that returns to the broker, unless it has been delivered again since. Corrects the
    count of starts by ``more_starts``. Runs in the caller's transaction."""
    if more_starts:
        correct = "update {s}.celery_calls set starts = starts + :more where id = :id and starts + :more >= 0"
        yield store.admin.change(correct, id=id, more=more_starts)
    released = yield from store.admin.change_returning(
        "update {s}.celery_calls set state = 'sent', deadline = {now}, changed_at = {now} where id = :id and worker = :worker "
        "and deliveries = coalesce(:delivery, deliveries) and state not in ('waiting', 'held', 'sent', 'dead', 'ended')",
        returning="id",
        id=id,
        worker=worker,
        delivery=delivery,
    )
    # With its inbox row, the call would never be reported if the broker lost it now.
    yield from rows.forget_arrivals(store, inbox, [id for (id,) in released.rows])


def register(store: Store, worker: str, queues: Sequence[str], *, live_s: float, busy_s: float) -> Steps[None]:
    """Records that a worker reads these queues for the next ``live_s`` seconds, and may not be reading for ``busy_s``."""
    yield from store.admin.upsert(
        "insert into {s}.celery_workers as w (queue, name, live_until, busy_until) "
        "select queue, :worker, {in:live_s}, {in:busy_s} from {rows:queues queue text} where true",
        unique="queue, name",
        update="live_until = excluded.live_until, "
        "busy_until = case when w.busy_until > excluded.busy_until then w.busy_until else excluded.busy_until end",
        worker=worker,
        queues=json.dumps([{"queue": queue} for queue in sorted(set(queues))]),
        live_s=float(live_s),
        busy_s=float(busy_s),
    )
