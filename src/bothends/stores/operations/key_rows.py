"""Reads and changes a consumer's blocked ordering keys (``blocked_keys``), and the messages parked behind them (``parked``)."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from bothends.core.retry_causes import RetryCause, cause_in
from bothends.message import Record, RecordPosition
from bothends.stores.common.parked_messages import KEY
from bothends.stores.dialect import COUNT, AdminSteps
from bothends.stores.message_names import name_in, of_task
from bothends.stores.operations.queries import counted, named
from bothends.stores.operations.retry_rows import IS_FIRST_OF_KEY, RetryingKeySelection, history_end, selects
from bothends.stores.rows import unpack_headers
from bothends.stores.steps import Steps


class ConsumerOrderingKey(NamedTuple):
    """Identifies one ordering key of one consumer, whose parked messages run in order. The fields are the parameters of
    ``KEY``."""

    consumer: int
    topic: str
    keyed: bool
    """False if the message has a key of its own, so that no other message waits behind it."""
    key: bytes | None
    """None only for a dead letter that could not be decoded."""


class WaitingKeyStatus(NamedTuple):
    """A blocked ordering key, and the state that says why it is blocked."""

    queue: ConsumerOrderingKey
    state: str


class ListedBlockedKey(NamedTuple):
    """A blocked ordering key, as shown in the operators' list. ``type`` and ``name`` are only set for a single message without
    a key."""

    topic: str
    keyed: bool
    key: bytes
    state: str
    age_s: float
    next_at: str | None
    waiting: int
    type: str | None
    name: str | None
    attempts: int
    error: str
    cause: RetryCause
    """Like ``attempts`` and ``error``, it describes the key's first message."""


class FirstParkedMessage(NamedTuple):
    """The first parked message of a blocked key, which must succeed or be skipped before the others run."""

    position: int
    id: str
    source: str
    failures: int
    dead_letter: int | None
    """The dead letter from which the message was redriven, if any."""
    hash: bytes


def longest_waiting(
    admin: AdminSteps, consumer: int, selection: RetryingKeySelection, *, state: str | None, limit: int, cap: int
) -> Steps[list[ListedBlockedKey]]:
    """Returns a consumer's blocked keys, the longest blocked first, and those in wait queues last. The messages of each are
    counted up to ``cap``."""
    of_key = "c.consumer = k.consumer and c.topic = k.topic and c.keyed = k.keyed and c.key = k.key"
    order = "order by k.state = 'waiting', k.since"
    selected, params = selects(admin, selection)
    result = yield admin.sql(
        f"""select k.topic, k.keyed, k.key, k.state, {{age:k.since}}, {{at:k.next_at}},
               (select count(*) from (select 1 from {{s}}.parked c where {of_key} limit :cap) counted),
               case when not k.keyed then p.type end, case when not k.keyed then {of_task("headers", "p")} end,
               coalesce(p.attempts, 0), coalesce(p.error, ''), {history_end(admin)}
            from (select * from {{s}}.blocked_keys k where k.consumer = :consumer and {selected}
                  {"" if state is None else "and k.state = :state"} {order} limit :limit) k
            left join {{s}}.parked p on {IS_FIRST_OF_KEY} {order}""",
        consumer=consumer,
        limit=limit,
        cap=cap,
        state=state,
        **params,
    )
    return [_listed_key(row) for row in result.rows]


def _listed_key(row: tuple[Any, ...]) -> ListedBlockedKey:
    key = ListedBlockedKey(*row)
    return key._replace(name=key.type and name_in(key.type, key.name), cause=cause_in(row[-1]))


def find(admin: AdminSteps, consumer: int, key: bytes, topic: str | None, *, lock: bool) -> Steps[list[WaitingKeyStatus]]:
    """Returns the consumer's blocked keys with the value ``key``, in ``topic`` or with None in any. ``lock`` locks the rows
    until the transaction ends."""
    result = yield admin.sql(
        f"select topic, keyed, state from {{s}}.blocked_keys where consumer = :consumer and key = :key "
        f"{'' if topic is None else 'and topic = :topic'} order by topic, keyed {'{lock}' if lock else ''}",
        consumer=consumer,
        key=key,
        topic=topic,
    )
    return [
        WaitingKeyStatus(ConsumerOrderingKey(consumer, key_topic, keyed, key), state) for key_topic, keyed, state in result.rows
    ]


def is_held_once_locked(admin: AdminSteps, queue: ConsumerOrderingKey) -> Steps[bool]:
    """Locks a key, and returns whether a dead letter blocks it until an operator acts. Runs in the caller's transaction."""
    row = yield admin.sql(f"select state from {{s}}.blocked_keys where {KEY} {{lock}}", **queue._asdict())
    return bool(row.rows) and row.rows[0][0] == "held"


def block(admin: AdminSteps, queue: ConsumerOrderingKey) -> Steps[None]:
    """Blocks a key, and makes its first parked message due now. Runs in the caller's transaction."""
    yield from admin.upsert(
        "insert into {s}.blocked_keys (consumer, topic, keyed, key, state, next_at) "
        "values (:consumer, :topic, :keyed, :key, 'retrying', {now})",
        unique="consumer, topic, key, keyed",
        update="state = 'retrying', next_at = {now}",
        returning=COUNT,
        **queue._asdict(),
    )


def resume_key(admin: AdminSteps, queue: ConsumerOrderingKey) -> Steps[None]:
    """Resumes a key that the caller's transaction has locked: unblocks it if no message is parked, and otherwise makes its
    first message due now."""
    params = queue._asdict()
    query = f"delete from {{s}}.blocked_keys where {KEY} and not exists (select 1 from {{s}}.parked where {KEY})"
    freed = yield admin.sql(query, **params)
    if not freed.count:
        yield admin.sql(f"update {{s}}.blocked_keys set state = 'retrying', next_at = {{now}} where {KEY}", **params)


def end_lease(admin: AdminSteps, queue: ConsumerOrderingKey) -> Steps[None]:
    """Invalidates any lease on a key, so that a worker that is running its first message cannot commit and undo the repair.
    Runs in the caller's transaction."""
    yield admin.sql(f"update {{s}}.blocked_keys set epoch = epoch + 1 where {KEY} and epoch > 0", **queue._asdict())


def void_markers(admin: AdminSteps, runs: Sequence[int]) -> Steps[None]:
    """Voids start markers, so that their crashes are charged to no message. Skips markers that a worker has locked. Runs in the
    caller's transaction."""
    query = "update {s}.runs set voided = true where id in (select id from {s}.runs where id {any:runs} {skip})"
    yield admin.sql(query, runs=admin.values(runs))


def parked(admin: AdminSteps, queue: ConsumerOrderingKey, limit: int) -> Steps[list[dict[str, Any]]]:
    """Returns the first parked messages of a key, without their bodies and headers."""
    result = yield admin.sql(
        f"""select position, id, source, type, record_partition, record_offset, attempts, crashes, redrives, reason,
               error, {{at:parked_at}}, {of_task("headers")}, {history_end(admin)} from {{s}}.parked p where {KEY}
            order by position limit :limit""",
        **queue._asdict(),
        limit=limit,
    )
    rows = named(result, "position id source type partition offset attempts crashes redrives reason error parked_at name end")
    causes = [cause_in(row.pop("end")) for row in rows]
    return [
        row | {"name": name_in(row["type"], row["name"])} | cause._asdict() for row, cause in zip(rows, causes, strict=True)
    ]


def count_parked(admin: AdminSteps, queue: ConsumerOrderingKey) -> Steps[int]:
    """Counts the parked messages of a key, up to ``COUNT_MAX``."""
    return (yield from counted(admin, f"{{s}}.parked where {KEY}", **queue._asdict()))


def lock_head(admin: AdminSteps, queue: ConsumerOrderingKey) -> Steps[FirstParkedMessage | None]:
    """Locks and returns the first parked message of a key; None if there is none. Runs in the caller's transaction."""
    outages = f"case when reason in ('unavailable', 'waiting') and {admin.contains('history', 'outage')} then 1 else 0 end"
    result = yield admin.sql(
        f"select position, id, source, attempts + crashes + {outages}, dead_letter, hash from {{s}}.parked where {KEY} "
        "order by position limit 1 {lock}",
        **queue._asdict(),
        outage='"outage":',
    )
    return FirstParkedMessage(*result.rows[0]) if result.rows else None


def head_record(admin: AdminSteps, queue: ConsumerOrderingKey) -> Steps[Record | None]:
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


def park_letter(admin: AdminSteps, queue: ConsumerOrderingKey, letter_id: int) -> Steps[None]:
    """Parks the message of a dead letter again, at the position where it first failed. Runs in the caller's transaction."""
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


def replace_body(admin: AdminSteps, queue: ConsumerOrderingKey, position: int, body: bytes | None) -> Steps[None]:
    """Replaces the body of a parked message. Runs in the caller's transaction."""
    query = f"update {{s}}.parked set body = :body where {KEY} and position = :position"
    yield admin.sql(query, **queue._asdict(), position=position, body=body)


def delete_parked(admin: AdminSteps, queue: ConsumerOrderingKey, position: int) -> Steps[None]:
    """Deletes one parked message. Runs in the caller's transaction."""
    yield admin.sql(f"delete from {{s}}.parked where {KEY} and position = :position", **queue._asdict(), position=position)
