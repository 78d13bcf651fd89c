"""The step functions with which ``bothends erase`` discards messages and removes their content. They run in the caller's
transaction unless they say otherwise. All are safe to repeat, and leave rows that earlier releases neither publish nor run (ADR
74)."""

import json
from collections import Counter
from collections.abc import Collection, Mapping, Sequence

import msgspec

from bothends.base.codecs import erased
from bothends.core.times import rfc3339
from bothends.stores import Store
from bothends.stores.common import tasks
from bothends.stores.common.parked_messages import KEY, Name
from bothends.stores.dialect import AdminSteps
from bothends.stores.erasure.key_search import AT_REST, DUE_SOON_S, EventTable, RowMentioningKey
from bothends.stores.lost_events.kept_events import now_s
from bothends.stores.operations.dropped_rows import IS_LEASED, LEASE_MAX_S
from bothends.stores.operations.key_rows import ConsumerOrderingKey
from bothends.stores.requests.request_rows import ASK
from bothends.stores.rows import pack_headers
from bothends.stores.sagas import operations
from bothends.stores.steps import Steps

_ID, _TYPE = 3, 5
"""The indexes of the id and the type in a kept event's row."""
_OF_CONSUMERS = "consumer {any:consumers}"
_IS_OWN_KEY = f"name <> '(deadline)' and name <> '{ASK}' || key"
"""Whether ``effects.key`` is the idempotency key of a ``ctx.once``. Other rows have a verdict there, or a request's id."""
_RESULTS = {
    "effects": (
        f"{_OF_CONSUMERS} and (message_id, source) in {{names}} and "
        f"(result is not null or error not in ('', :error) or key <> '' and {_IS_OWN_KEY})",
        f"result = null, outputs = null, error = :error, key = case when {_IS_OWN_KEY} then '' else key end",
    ),
    "inbox": (f"{_OF_CONSUMERS} and (id, source) in {{names}} and result <> :result", "result = :result"),
    "requests": (
        "(id, source) in {names} and (reply is null or reply not in (:reply, :not_begun))",
        "reply = :reply, reply_type = :type, reply_version = :version, replied_at = coalesce(replied_at, {now})",
    ),
}
"""For each table that refers to a message only by its id: the SQL condition for rows with content, and the assignments that
erase it."""
_ERASED = {
    "error": erased.ERROR,
    "result": erased.RESULT,
    "reply": erased.REPLY.body,
    "not_begun": erased.NOT_BEGUN_REPLY.body,
    "type": erased.REPLY.type,
    "version": erased.REPLY.version,
}


# The producer's events


def is_beyond_relays(store: Store, lanes: Mapping[EventTable, Mapping[int, int]]) -> Steps[bool]:
    """Locks unpublished events for erasing; ``lanes`` gives each one's lane, by table and row number. Returns whether all are
    still unpublished, and no relay can have one in its memory before this transaction ends. Their lanes are locked too, so that
    no relay takes one meanwhile."""
    admin = store.admin
    query = "select lane, relay from {s}.relay_lanes where lane {any:lanes} order by lane {lock}"
    owners = yield admin.sql(query, lanes=admin.values({lane for rows in lanes.values() for lane in rows.values()}))
    free = {lane for lane, relay in owners.rows if relay is None}
    for table, rows in lanes.items():
        chosen = f"from {{s}}.{table} e where e.seq {{any:seqs}}"
        yield admin.sql(f"select e.seq {chosen} order by e.seq {{lock}}", seqs=admin.values(rows))
        result = yield admin.sql(f"select e.seq, {AT_REST[table]} {chosen}", seqs=admin.values(rows), soon_s=DUE_SOON_S)
        if {seq for seq, at_rest in result.rows if at_rest or rows[seq] in free} != rows.keys():
            return False
    return "outbox" not in lanes or not (yield from store.erasure.passed_by_relays(list(lanes["outbox"])))


def delete_events(admin: AdminSteps, table: EventTable, seqs: Collection[int]) -> Steps[None]:
    """Deletes events from ``outbox``, ``held`` or ``delayed``, and records their ids so that ``add`` still refuses them as
    duplicates."""
    yield from admin.insert_new(
        f"insert into {{s}}.given_ids (id, source) select id, source from {{s}}.{table} where seq {{any:seqs}} and type <> ''",
        seqs=admin.values(seqs),
    )
    yield admin.change(f"delete from {{s}}.{table} where seq {{any:seqs}}", seqs=admin.values(seqs))


def delete_timer(admin: AdminSteps, source: str, name: str, id: str) -> Steps[bool]:
    """Deletes a timer if it still carries the event ``id``. Returns False if the timer has fired, or was set again with another
    event."""
    query = "delete from {s}.timers where source = :source and name = :name and id = :id"
    deleted = yield admin.sql(query, source=source, name=name, id=id)
    return bool(deleted.count)


def erase_kept(admin: AdminSteps, page: int, ids: Collection[str]) -> Steps[None]:
    """Removes the events ``ids`` from a page of events kept for resending, and so from manifests that are later built from that
    page."""
    for (packed,) in (yield admin.sql("select events from {s}.kept where id = :page {lock}", page=page)).rows:
        rows = [row for row in msgspec.msgpack.decode(packed) if row[_ID].decode(errors="replace") not in ids]
        by_type: dict[str, list[str]] = {}
        for row in rows:
            by_type.setdefault(row[_TYPE], []).append(row[_ID].decode(errors="replace"))
        events = msgspec.msgpack.encode(rows)
        query = "update {s}.kept set count = :count, size = :size, ids = :ids, events = :events where id = :page"
        yield admin.change(query, page=page, count=len(rows), size=len(events), ids=msgspec.json.encode(by_type), events=events)


# A consumer's messages


def lock_unless_leased(admin: AdminSteps, queue: ConsumerOrderingKey) -> Steps[bool]:
    """Locks a blocked key, so that no worker can lease it. Returns False if a worker has a lease on it already."""
    query = f"select {IS_LEASED} from {{s}}.blocked_keys where {KEY} {{lock}}"
    result = yield admin.sql(query, **queue._asdict(), **admin.lease_clock(), longest_s=LEASE_MAX_S)
    return not any(is_leased for (is_leased,) in result.rows)


def lock_parked(admin: AdminSteps, queue: ConsumerOrderingKey, position: int) -> Steps[tuple[int | None] | None]:
    """Locks a parked message. Returns a 1-tuple with the id of the dead letter from which it was redriven, if any; None if the
    message is no longer parked."""
    query = f"select dead_letter from {{s}}.parked where {KEY} and position = :position {{lock}}"
    result = yield admin.sql(query, **queue._asdict(), position=position)
    return next(((letter,) for (letter,) in result.rows), None)


def add_discarded(admin: AdminSteps, consumer: int, names: Collection[Name]) -> Steps[list[str]]:
    """Inserts inbox rows in the state "discarded" for those of these messages that have none, and returns their ids. The rows
    have no hash, so every later copy counts as a duplicate."""
    added = yield from admin.insert_new(
        "insert into {s}.inbox (consumer, source, id, state, hash) select :consumer, source, id, 'x', cast('' as {type:blob}) "
        "from {rows:names id text, source text} where true order by id, source",
        returning="id",
        consumer=consumer,
        names=json.dumps([{"source": source, "id": id} for source, id in names], ensure_ascii=False),
    )
    return [id for (id,) in added.rows]


def erase_dead_letters(admin: AdminSteps, ids: Sequence[int]) -> Steps[None]:
    """Erases the content of those of these dead letters that are closed. They become ``done``, since a discarded one could be
    redriven. Their rows stay, because they are needed to recognise further copies of a conflict, of an edited message, and of a
    record without an id."""
    yield admin.change(
        "update {s}.dead_letters set state = 'done', body = null, headers = :headers, error = :error, history = '[]', "
        "keyed = false, key = null, record_key = null where id {any:ids} and state in ('done', 'discarded')",
        ids=admin.values(ids),
        headers=pack_headers([]),
        error=erased.ERROR,
    )
    query = "update {s}.audit set reason = '' where target {text:targets} and reason <> ''"
    yield admin.change(query, targets=admin.values(f"dead letter {id}" for id in ids))
    yield from _erase_spent_decisions(admin)


def erase_mention(admin: AdminSteps, mention: RowMentioningKey) -> Steps[None]:
    """Removes an erased key from a row that mentions it, such as an audit row or a saga instance. Skips a row of ``runs`` or
    ``sessions`` that a worker has locked."""
    if mention.table == "audit" and mention.ref[1] == "scheduled":
        yield from _erase_scheduled_act(admin, mention.ref[0])
    elif mention.table == "audit":
        yield admin.change("update {s}.audit set target = 'an erased key', reason = '' where id = :id", id=mention.ref[0])
    elif mention.table == "sagas":
        consumer, key, *steps = mention.ref
        if steps:
            yield from operations.delete_steps(admin, consumer, key, steps)
        else:
            yield from operations.delete(admin, consumer, key)
    elif mention.table == "resent_keys":
        topic, key = mention.ref
        yield admin.change("delete from {s}.resent_keys where topic = :topic and key = :key", topic=topic, key=key)
    else:
        column = "id" if mention.table == "runs" else "name"
        row, call = mention.ref
        yield admin.change(
            f"update {{s}}.{mention.table} set call = '' where {column} = "
            f"(select {column} from {{s}}.{mention.table} where {column} = :row and call = :call {{skip}})",
            row=row,
            call=call,
        )


def _erase_scheduled_act(admin: AdminSteps, id: int) -> Steps[None]:
    """Removes the timer's name and the operator's reason from an audit row about a scheduled event. ``trace`` can still show
    what became of the event."""
    for (text,) in (yield admin.sql("select detail from {s}.audit where id = :id", id=id)).rows:
        detail = json.loads(text) | {"name": None, "timer": None, "key_digest": None}
        query = "update {s}.audit set detail = :detail, reason = '' where id = :id"
        yield admin.change(query, id=id, detail=json.dumps(detail))


def _erase_spent_decisions(admin: AdminSteps) -> Steps[None]:
    """Removes the call results that operators have typed in from all redrive jobs that have nothing left to send. Nothing reads
    these results any more, and nothing ties them to a key once they were refused or replaced."""
    yield admin.change(
        "update {s}.redrive_jobs set decisions = '[]' where decisions <> '[]' "
        "and (next_at is null or id not in (select job from {s}.redrive_letters where sent = 0))"
    )


# Rows that have only a message's id


def count_results(admin: AdminSteps, consumers: Collection[int], names: Sequence[Name]) -> Steps[Counter[str]]:
    """Counts, by table, the rows that ``erase_results`` would change. Runs outside a transaction."""
    counts = Counter[str]()
    for table, (condition, _) in _RESULTS.items():
        query = f"select count(*) from {{s}}.{table} where {condition}"
        result = yield admin.sql(query, consumers=admin.values(consumers), **admin.names(names), **_ERASED)
        counts[table] = result.rows[0][0]
    return +counts


def erase_results(admin: AdminSteps, consumers: Collection[int], names: Sequence[Name]) -> Steps[None]:
    """Erases the stored results of these messages: those of external calls and handlers, and replies to requests. States and
    hashes stay."""
    params = {"consumers": admin.values(consumers), **admin.names(names), **_ERASED}
    decided = f"select 1 from {{s}}.effects where {_RESULTS['effects'][0]} and decided_by = 'done' limit 1"
    if (yield admin.sql(decided, **params)).rows:
        yield from _erase_spent_decisions(admin)
    for table, (condition, change) in _RESULTS.items():
        yield admin.change(f"update {{s}}.{table} set {change} where {condition}", **params)


def fail_not_begun(admin: AdminSteps, names: Sequence[Name]) -> Steps[None]:
    """Stores a failure reply for each of these requests that has no reply, so that waiting callers learn that it was not
    carried out."""
    params = _ERASED | admin.names(names) | {"reply": erased.NOT_BEGUN_REPLY.body}
    query = f"update {{s}}.requests set {_RESULTS['requests'][1]} where (id, source) in {{names}} and reply is null"
    yield admin.change(query, **params)


def waiting_requests(admin: AdminSteps, names: Sequence[Name]) -> Steps[list[Name]]:
    """Returns those of these messages (source, id) that are requests for whose reply a caller still waits. Runs outside a
    transaction."""
    query = "select source, id from {s}.requests where (id, source) in {names} and replied_at is null and deadline > {now}"
    result = yield admin.sql(query, **admin.names(names))
    return [(source, id) for source, id in result.rows]


def erase_task(store: Store, source: str, id: str) -> Steps[None]:
    """Erases the arguments and errors of a Django task call, and cancels it if it is waiting. Does nothing if it is running.
    The row of a call that has succeeded is deleted, since without its value it would be a wrong result."""
    admin = store.admin
    where = "where id = :id and source = :source"
    yield admin.sql(f"select 1 from {{s}}.tasks {where} {{lock}}", id=id, source=source)
    if (stored := (yield from tasks.read(store, source, id))) is None:
        return
    call, progress, markers = stored
    if any(marker.worker_lives is not False for marker in markers):
        return
    if progress.status == "succeeded":
        yield admin.change(f"delete from {{s}}.tasks {where}", id=id, source=source)
        return
    at = progress.finished_at or rfc3339((yield from now_s(admin)))
    history = [{"at": at, "error": erased.ERROR}]
    yield admin.change(
        f"update {{s}}.tasks set call = :call, state = :state, outcome = :outcome, unique_key = null {where}",
        id=id,
        source=source,
        call=json.dumps(json.loads(call.call) | {"args": [], "kwargs": {}, "erased": True}),
        state="cancelled" if progress.status == "waiting" else call.state,
        outcome=tasks.DjangoTaskStatusRecord(
            "failed" if progress.status == "failed" else "cancelled", 1, history, finished_at=at
        ).text(),
    )
