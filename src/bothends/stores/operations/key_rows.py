"""Reads and changes the keys that wait at a consumer (``blocked_keys``), and the messages behind them (``parked``)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from bothends.message import Record, RecordPosition
from bothends.stores.common.parked_messages import KEY
from bothends.stores.dialect import COUNT, AdminSteps
from bothends.stores.message_names import name_in, of_task
from bothends.stores.operations.queries import counted, named
from bothends.stores.rows import unpack_headers
from bothends.stores.steps import Steps

__all__ = [
    "Head",
    "ListedKey",
    "Queue",
    "QueueState",
    "block",
    "count_parked",
    "delete_parked",
    "end_lease",
    "find",
    "go_on",
    "head_record",
    "is_held",
    "is_held_once_locked",
    "lock_head",
    "longest_waiting",
    "park_letter",
    "parked",
    "record_from",
    "replace_body",
    "void_markers",
]


class Queue(NamedTuple):
    """The messages of one consumer that wait for each other. The fields are the parameters of ``KEY``."""

    consumer: int
    topic: str
    keyed: bool
    """False for a message that waits alone."""
    key: bytes | None
    """None only for a dead letter that could not be decoded."""


class QueueState(NamedTuple):
    """One waiting key, and why it waits."""

    queue: Queue
    state: str


class ListedKey(NamedTuple):
    """One waiting key in a list. Only a message that waits alone has a ``type`` and a ``name``."""

    topic: str
    keyed: bool
    key: bytes
    state: str
    age_s: float
    next_at: str | None
    waiting: int
    type: str | None
    name: str | None


class Head(NamedTuple):
    """The first message of a key."""

    position: int
    id: str
    source: str
    failures: int
    dead_letter: int | None
    """The dead letter that was redriven."""
    hash: bytes


def longest_waiting(admin: AdminSteps, consumer: int, *, state: str | None, limit: int, cap: int) -> Steps[list[ListedKey]]:
    """Returns the keys that wait, the longest waiting first, and those in lines last. The messages of each are counted up
    to ``cap``."""
    its = "from {s}.parked p where p.consumer = k.consumer and p.topic = k.topic and p.keyed = k.keyed and p.key = k.key"
    found = yield admin.sql(
        f"""select k.topic, k.keyed, k.key, k.state, {{age:k.since}}, {{at:k.next_at}},
               (select count(*) from (select 1 {its} limit :cap) counted),
               case when not k.keyed then (select p.type {its} order by p.position limit 1) end,
               case when not k.keyed then (select {of_task("headers", "p")} {its} order by p.position limit 1) end
            from {{s}}.blocked_keys k where k.consumer = :consumer {"" if state is None else "and k.state = :state"}
            order by k.state = 'waiting', k.since limit :limit""",
        consumer=consumer,
        limit=limit,
        cap=cap,
        state=state,
    )
    return [_listed_key(row) for row in found.rows]


def _listed_key(row: tuple[Any, ...]) -> ListedKey:
    found = ListedKey(*row)
    return found._replace(name=found.type and name_in(found.type, row[-1]))


def find(admin: AdminSteps, consumer: int, key: bytes, topic: str | None, *, lock: bool) -> Steps[list[QueueState]]:
    """Returns where this key waits: in ``topic``, or with None in any. ``lock`` locks the rows until the transaction ends."""
    found = yield admin.sql(
        f"select topic, keyed, state from {{s}}.blocked_keys where consumer = :consumer and key = :key "
        f"{'' if topic is None else 'and topic = :topic'} order by topic, keyed {'{lock}' if lock else ''}",
        consumer=consumer,
        key=key,
        topic=topic,
    )
    return [QueueState(Queue(consumer, its_topic, keyed, key), state) for its_topic, keyed, state in found.rows]


def is_held(admin: AdminSteps, queue: Queue) -> Steps[bool]:
    """Returns whether a dead letter holds the key. Takes no lock."""
    found = yield admin.sql(f"select 1 from {{s}}.blocked_keys where {KEY} and state = 'held'", **queue._asdict())
    return bool(found.rows)


def is_held_once_locked(admin: AdminSteps, queue: Queue) -> Steps[bool]:
    """Inside. Locks the key, and returns whether a dead letter holds it."""
    row = yield admin.sql(f"select state from {{s}}.blocked_keys where {KEY} {{lock}}", **queue._asdict())
    return bool(row.rows) and row.rows[0][0] == "held"


def block(admin: AdminSteps, queue: Queue) -> Steps[None]:
    """Inside. Blocks the key, and makes it due now."""
    yield from admin.upsert(
        "insert into {s}.blocked_keys (consumer, topic, keyed, key, state, next_at) "
        "values (:consumer, :topic, :keyed, :key, 'retrying', {now})",
        unique="consumer, topic, key, keyed",
        update="state = 'retrying', next_at = {now}",
        returning=COUNT,
        **queue._asdict(),
    )


def go_on(admin: AdminSteps, queue: Queue) -> Steps[None]:
    """Inside. Lets a locked key go on. It is free if no message is parked; else its first message is due now."""
    params = queue._asdict()
    freed = yield admin.sql(
        f"delete from {{s}}.blocked_keys where {KEY} and not exists (select 1 from {{s}}.parked where {KEY})", **params
    )
    if not freed.count:
        yield admin.sql(f"update {{s}}.blocked_keys set state = 'retrying', next_at = {{now}} where {KEY}", **params)


def end_lease(admin: AdminSteps, queue: Queue) -> Steps[None]:
    """Inside. Keeps a worker that is running the key's first message from committing, since that would undo the repair."""
    yield admin.sql(f"update {{s}}.blocked_keys set epoch = epoch + 1 where {KEY} and epoch > 0", **queue._asdict())


def void_markers(admin: AdminSteps, runs: Sequence[int]) -> Steps[None]:
    """Inside. Voids start markers, so that their crashes are charged to no message. Skips those that a worker has locked."""
    yield admin.sql(
        "update {s}.runs set voided = true where id in (select id from {s}.runs where id {any:runs} {skip})",
        runs=admin.values(runs),
    )


def parked(admin: AdminSteps, queue: Queue, limit: int) -> Steps[list[dict[str, Any]]]:
    """Returns the first messages of a key, without their bodies and headers."""
    found = yield admin.sql(
        f"""select position, id, source, type, record_partition, record_offset, attempts, crashes, redrives, reason,
               error, {{at:parked_at}}, {of_task("headers")} from {{s}}.parked where {KEY} order by position limit :limit""",
        **queue._asdict(),
        limit=limit,
    )
    rows = named(found, "position id source type partition offset attempts crashes redrives reason error parked_at name")
    return [one | {"name": name_in(one["type"], one["name"])} for one in rows]


def count_parked(admin: AdminSteps, queue: Queue) -> Steps[int]:
    """Counts the messages of a key, up to ``COUNT_MAX``."""
    return (yield from counted(admin, f"{{s}}.parked where {KEY}", **queue._asdict()))


def lock_head(admin: AdminSteps, queue: Queue) -> Steps[Head | None]:
    """Inside. Locks the first message of a key, and returns it. None if no message waits."""
    excused = f"case when reason in ('unavailable', 'waiting') and {admin.contains('history', 'outage')} then 1 else 0 end"
    found = yield admin.sql(
        f"select position, id, source, attempts + crashes + {excused}, dead_letter, hash from {{s}}.parked where {KEY} "
        "order by position limit 1 {lock}",
        **queue._asdict(),
        outage='"outage":',
    )
    return Head(*found.rows[0]) if found.rows else None


def head_record(admin: AdminSteps, queue: Queue) -> Steps[Record | None]:
    """Returns the record of a key's first message. None if no message waits."""
    row = yield admin.sql(
        f"select topic, record_log, record_partition, record_offset, record_key, body, headers, timestamp_ms "
        f"from {{s}}.parked where {KEY} order by position limit 1",
        **queue._asdict(),
    )
    return record_from(*row.rows[0]) if row.rows else None


def record_from(
    topic: str,
    log: str,
    partition: int,
    offset: int,
    key: bytes | None,
    body: bytes | None,
    headers: bytes,
    timestamp_ms: int,
) -> Record:
    """Makes a record from the columns of a parked message or a dead letter."""
    raw_key, raw_body = (None if value is None else bytes(value) for value in (key, body))
    position = RecordPosition(topic, partition, offset)
    return Record(position, raw_key, raw_body, unpack_headers(bytes(headers)), timestamp_ms, log)


def park_letter(admin: AdminSteps, queue: Queue, letter_id: int) -> Steps[None]:
    """Inside. Parks the message of a dead letter, at the position where it first failed."""
    # The hash stays that of the original body, with which copies from the broker's log are compared.
    yield from admin.insert_new(
        """insert into {s}.parked (consumer, topic, keyed, key, position, source, id, type, hash, record_log,
               record_partition, record_offset, timestamp_ms, record_key, body, headers, attempts, crashes, redrives,
               dead_letter, reason, error, history)
           select consumer, topic, :keyed, :key, position, source, message_id, type, coalesce(hash, cast('' as {type:blob})),
               record_log, record_partition, record_offset, timestamp_ms, record_key, body, headers, 0, 0, redrives + 1, id,
               reason, error, history
           from {s}.dead_letters where id = :id""",
        returning=COUNT,
        **queue._asdict(),
        id=letter_id,
    )


def replace_body(admin: AdminSteps, queue: Queue, position: int, body: bytes | None) -> Steps[None]:
    """Inside. Gives a parked message another body."""
    yield admin.sql(
        f"update {{s}}.parked set body = :body where {KEY} and position = :position",
        **queue._asdict(),
        position=position,
        body=body,
    )


def delete_parked(admin: AdminSteps, queue: Queue, position: int) -> Steps[None]:
    """Inside. Deletes one parked message."""
    yield admin.sql(f"delete from {{s}}.parked where {KEY} and position = :position", **queue._asdict(), position=position)
