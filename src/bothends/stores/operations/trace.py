"""Finds the rows of some events, or of one key, in all tables of a database."""

from collections.abc import Sequence
from typing import Literal, NamedTuple

import msgspec

from bothends.base.codecs.cloudevents import unpack_attributes
from bothends.stores.common.parked_messages import KEY
from bothends.stores.dialect import AdminSteps, SqlBuilder
from bothends.stores.message_names import name_in, of_task
from bothends.stores.on_dead import ON_DEAD
from bothends.stores.operations.queries import COUNT_MAX, SCAN_MAX
from bothends.stores.rows import queue_key
from bothends.stores.steps import Steps
from bothends.stores.timers.scheduled_rows import NOT_WITHDRAWN

OutboxTable = Literal["outbox", "held", "delayed", "timers"]
ContentTable = Literal["outbox", "held", "delayed", "timers", "parked", "dead_letters"]

_KEY_EVENTS_MAX = 1_000
"""Largest number of events of one key that are returned from each table and topic."""
_OF_EVENTS = f"{{text:ids}} and consumer = :consumer limit {COUNT_MAX}"
_WAITING: dict[OutboxTable, str] = {
    "outbox": f"case when deliver_at > {{now}} and {NOT_WITHDRAWN} then {{at:deliver_at}} end, null, null, null",
    "held": "null, state, case when error = '' then reason else error end, {at:next_at}",
    "delayed": "{at:deliver_at}, null, null, null",
    "timers": "{at:due_at}, null, error, null",
}
"""The columns for ``due_at``, ``state``, ``error`` and ``next_at`` of a ``TracedOutboxRow``."""
_CONTENT: dict[ContentTable, str] = {
    "outbox": "outbox where id",
    "held": "held where id",
    "delayed": "delayed where id",
    "timers": "timers where id",
    "parked": "parked where consumer = :consumer and id",
    "dead_letters": "dead_letters where consumer = :consumer and message_id",
}


class TracedOutboxRow(NamedTuple):
    """An event that a trace has found in the outbox. In all classes of this module, times are RFC 3339, and ``name`` is a
    task's name, or None for other messages."""

    id: str
    source: str
    type: str
    topic: str
    key: bytes | None
    at: str
    due_at: str | None
    state: str | None
    error: str | None
    next_at: str | None
    correlation_id: str | None
    causation_id: str | None
    name: str | None


class TracedInboxRow(NamedTuple):
    id: str
    source: str
    state: str
    """The inbox state, as the single letter that is stored."""
    at: str


class ParkedMessageLookupRow(NamedTuple):
    id: str
    source: str
    type: str
    topic: str
    partition: int
    offset: int
    attempts: int
    reason: str
    error: str
    at: str
    keyed: bool
    key: bytes
    """The ordering key behind which the message waits, or its id if it is not ``keyed``."""
    state: str | None
    """The state of that key."""
    next_at: str | None
    name: str | None


class DeadLetterLookupRow(NamedTuple):
    id: str
    dead_letter: int
    source: str
    type: str
    key: bytes | None
    state: str
    topic: str
    partition: int
    offset: int
    attempts: int
    redrives: int
    reason: str
    error: str
    at: str
    name: str | None


class ExternalCallStatusRow(NamedTuple):
    id: str
    effect: str
    source: str
    state: str
    key: str
    runs: int
    at: str


class ConsumerReadingState(NamedTuple):
    """The facts about a consumer that explain why its inbox lacks an event."""

    paused: bool
    seen_age_s: float
    knows_since_s: float
    """The Unix time up to which the consumer may have skipped events at its first start, or its inbox rows may be purged."""
    purged_until_s: float


class TracedEventContent(NamedTuple):
    body: bytes | None
    headers: bytes
    """The packed headers, or empty."""


class EventFoundByKey(NamedTuple):
    """An event that a search by key has found, and the table in which it was."""

    id: str
    type: str
    at: str
    where: str


# Events by id


def added_events(texts: SqlBuilder, table: OutboxTable, ids: Sequence[str]) -> Steps[list[TracedOutboxRow]]:
    """Returns the events with these ids in one of the outbox's tables, from any source."""
    not_withdrawn = f" and {NOT_WITHDRAWN}" if table == "delayed" else ""
    result = yield texts.sql(
        f"select id, source, type, topic, key, time, {_WAITING[table]}, attributes, {of_task('attributes')} "
        f"from {{s}}.{table} where id {{text:ids}}{not_withdrawn} limit {COUNT_MAX}",
        ids=texts.values(ids),
    )
    rows = [
        (*row[:-2], _attribute(row[-2], "correlationid"), _attribute(row[-2], "causationid"), row[-1]) for row in result.rows
    ]
    return [_with_task_name(TracedOutboxRow._make(row)) for row in rows]


def _attribute(attributes: str | None, name: str) -> str | None:
    """Returns one CloudEvents attribute of an outbox row, or None if it is missing or the column is damaged."""
    try:
        return unpack_attributes(attributes).get(name)
    except msgspec.DecodeError:
        return None


def known_at_consumers(texts: SqlBuilder, consumers: Sequence[int], ids: Sequence[str]) -> Steps[dict[int, list[str]]]:
    """Returns, for each of these consumers that has a row of any of these events, the ids of those events."""
    known: dict[int, set[str]] = {}
    for table, column in (("inbox", "id"), ("parked", "id"), ("dead_letters", "message_id"), ("effects", "message_id")):
        result = yield texts.sql(
            f"select consumer, {column} from {{s}}.{table} where consumer {{any:consumers}} and {column} {{text:ids}} "
            f"limit {SCAN_MAX}",
            consumers=texts.values(consumers),
            ids=texts.values(ids),
        )
        for consumer, id in result.rows:
            known.setdefault(consumer, set()).add(id)
    return {consumer: sorted(found) for consumer, found in known.items()}


def inbox_rows(texts: SqlBuilder, consumer: int, ids: Sequence[str]) -> Steps[list[TracedInboxRow]]:
    query = f"select id, source, state, {{at:changed_at}} from {{s}}.inbox where id {_OF_EVENTS}"
    result = yield texts.sql(query, consumer=consumer, ids=texts.values(ids))
    return [TracedInboxRow._make(row) for row in result.rows]


def parked_rows(texts: SqlBuilder, consumer: int, ids: Sequence[str]) -> Steps[list[ParkedMessageLookupRow]]:
    of_key = (
        "from {s}.blocked_keys k where k.consumer = p.consumer and k.topic = p.topic and k.keyed = p.keyed and k.key = p.key"
    )
    result = yield texts.sql(
        "select id, source, type, topic, record_partition, record_offset, attempts, reason, error, {at:parked_at}, keyed, key, "
        f"(select k.state {of_key}), (select {{at:k.next_at}} {of_key} and k.state not in ('held', 'waiting')), "
        f"{of_task('headers')} from {{s}}.parked p where id {_OF_EVENTS}",
        consumer=consumer,
        ids=texts.values(ids),
    )
    return [_with_task_name(ParkedMessageLookupRow._make(row)) for row in result.rows]


def dead_letter_rows(texts: SqlBuilder, consumer: int, ids: Sequence[str]) -> Steps[list[DeadLetterLookupRow]]:
    result = yield texts.sql(
        "select message_id, id, source, type, record_key, state, topic, record_partition, record_offset, attempts, redrives, "
        f"reason, error, {{at:at}}, {of_task('headers')} from {{s}}.dead_letters where message_id {_OF_EVENTS}",
        consumer=consumer,
        ids=texts.values(ids),
    )
    return [_with_task_name(DeadLetterLookupRow._make(row)) for row in result.rows]


def effect_rows(texts: SqlBuilder, consumer: int, ids: Sequence[str]) -> Steps[list[ExternalCallStatusRow]]:
    result = yield texts.sql(
        f"select message_id, name, source, state, key, runs, {{at:changed_at}} from {{s}}.effects "
        f"where name <> '{ON_DEAD}' and message_id {_OF_EVENTS}",
        consumer=consumer,
        ids=texts.values(ids),
    )
    return [ExternalCallStatusRow._make(row) for row in result.rows]


def _with_task_name[NamedRow: (TracedOutboxRow, ParkedMessageLookupRow, DeadLetterLookupRow)](row: NamedRow) -> NamedRow:
    """Replaces the field ``name``, which ``of_task`` has read, by the task's name."""
    return row._replace(name=name_in(row.type, row.name) if row.name else None)


def dropped_ids(texts: SqlBuilder, consumer: int, ids: Sequence[str]) -> Steps[list[str]]:
    """Returns those of these events that the consumer has skipped on purpose, and that therefore have no inbox row."""
    result = yield texts.sql(f"select id from {{s}}.dropped where id {_OF_EVENTS}", consumer=consumer, ids=texts.values(ids))
    return [id for (id,) in result.rows]


def reading_state(texts: SqlBuilder, consumer: int) -> Steps[ConsumerReadingState | None]:
    result = yield texts.sql(
        "select paused, {age:seen_at}, purged_until, case when start_at = 'earliest' then 0 else {unixof:started_at} end "
        "from {s}.consumers where id = :consumer",
        consumer=consumer,
    )
    if not result.rows:
        return None
    paused, seen_age_s, purged_until_s, started_s = result.rows[0]
    return ConsumerReadingState(
        bool(paused), float(seen_age_s), max(float(purged_until_s), float(started_s)), float(purged_until_s)
    )


def unpublished_ids(texts: AdminSteps, ids: Sequence[str]) -> Steps[list[str]]:
    """Returns those of these events that are in the outbox, and that no relay has published."""
    query = f"select id from {texts.unread_events('id {text:ids}')} e where id {{text:ids}} limit {COUNT_MAX}"
    return [id for (id,) in (yield texts.sql(query, ids=texts.values(ids))).rows]


def causes_in_outbox(texts: AdminSteps, ids: Sequence[str], roots: Sequence[str]) -> Steps[list[tuple[str, str]]]:
    """Returns (id, causation id) of the events that name one of ``ids`` as their cause. Searches the latest ``SCAN_MAX`` rows
    of the outbox, and as many held, delayed and timer events.

    If this outbox has all ``roots``, from which the other events have followed, no earlier row is read, and the ``SCAN_MAX``
    rows after the first root are searched too.
    """
    query = f"select id, seq from {{s}}.outbox where id {{text:ids}} limit {COUNT_MAX}"
    numbers = dict((yield texts.sql(query, ids=texts.values(roots))).rows)
    parts = ["outbox order by seq desc"]
    if numbers.keys() >= set(roots):
        parts = ["outbox where seq >= :first order by seq", "outbox where seq >= :later order by seq desc"]
    first = min(numbers.values(), default=0)
    causes = texts.values({*ids, *(msgspec.json.encode(id).decode().split('"')[1] for id in ids)} - {""})
    links: list[tuple[str, str]] = []
    for rows in (*parts, "held", "delayed", "timers"):
        result = yield texts.sql(
            f"select id, attributes from (select id, attributes from {{s}}.{rows} limit {SCAN_MAX}) searched "
            f"where {texts.attribute('attributes', 'causationid')} {{text:causes}} limit {COUNT_MAX}",
            causes=causes,
            first=first,
            later=first + SCAN_MAX,
        )
        links += [(id, cause) for id, attributes in result.rows if (cause := _attribute(attributes, "causationid"))]
    return links


def stuck_at_saga(texts: AdminSteps, consumer: int, instance: str) -> Steps[list[str]]:
    """Returns the ids of the replies and deadlines of a saga instance that are parked or are open dead letters. Their headers
    contain the instance's id."""
    ids: list[str] = []
    for column, rows in (("id", "parked where"), ("message_id", "dead_letters where state = 'open' and")):
        result = yield texts.sql(
            f"select {column} from (select {column}, headers from {{s}}.{rows} consumer = :consumer limit {SCAN_MAX}) stuck "
            f"where {texts.contains('headers', 'instance')} limit {_KEY_EVENTS_MAX}",
            consumer=consumer,
            instance=f"{instance}.".encode(),
        )
        ids += [id for (id,) in result.rows if id]
    return ids


def content_of(
    texts: SqlBuilder, table: ContentTable, source: str, id: str, consumer: int | None
) -> Steps[TracedEventContent | None]:
    """Returns the body and headers of an event in ``table``, or None if it is not there. The tables of the outbox need no
    ``consumer``."""
    query = f"select body, headers from {{s}}.{_CONTENT[table]} = :id and source = :source limit 1"
    result = yield texts.sql(query, id=id, source=source, consumer=consumer)
    if not result.rows:
        return None
    body, headers = result.rows[0]
    return TracedEventContent(None if body is None else bytes(body), bytes(headers or b""))


# One key


def key_in_all_tables(texts: SqlBuilder, key: bytes) -> Steps[list[EventFoundByKey]]:
    """Returns events of ``key`` that are still in the outbox, or that are parked or dead at a consumer. Reads whole tables."""
    events: dict[str, EventFoundByKey] = {}
    for table, id_, column, at in (
        ("outbox", "id", "key", "time"),
        ("held", "id", "key", "time"),
        ("delayed", "id", "key", "time"),
        ("timers", "id", "key", "time"),
        ("parked", "id", "record_key", "{at:parked_at}"),
        ("dead_letters", "message_id", "record_key", "{at:at}"),
    ):
        query = f"select {id_}, type, {at} from {{s}}.{table} where {column} = :key order by 3 desc limit {_KEY_EVENTS_MAX}"
        rows = yield texts.sql(query, key=key)
        for row in rows.rows:
            events.setdefault(row[0], EventFoundByKey(row[0], row[1], row[2], table))
    return list(events.values())


def key_in_latest_rows(texts: SqlBuilder, key: bytes, sources: Sequence[str]) -> Steps[list[EventFoundByKey]]:
    """Returns the events of ``key`` among the latest ``SCAN_MAX`` rows of the outbox and as many held ones, and among the
    delayed events and timers of ``sources``."""
    events: list[EventFoundByKey] = []
    for table in ("outbox", "held", "delayed", "timers"):
        chosen = "where key = :key" if table == "timers" else "order by seq desc"
        own = " and source {text:sources}" if table in ("delayed", "timers") else ""
        rows = yield texts.sql(
            f"select id, type, time, '{table}' from (select id, type, time, key, source from {{s}}.{table} {chosen} "
            f"limit {SCAN_MAX}) latest where key = :key{own} order by time desc limit {_KEY_EVENTS_MAX}",
            key=key,
            sources=texts.values(sources),
        )
        events += map(EventFoundByKey._make, rows.rows)
    return events


def key_at_consumer(texts: SqlBuilder, consumer: int, topic: str, key: bytes) -> Steps[list[EventFoundByKey]]:
    """Returns the parked messages and open dead letters of ``key`` in one topic, which an index finds."""
    events: list[EventFoundByKey] = []
    for select in (
        "id, type, {at:parked_at}, 'parked' from {s}.parked where",
        "message_id, type, {at:at}, 'dead letters' from {s}.dead_letters where state = 'open' and",
    ):
        query = f"select {select} {KEY} limit {_KEY_EVENTS_MAX}"
        rows = yield texts.sql(query, consumer=consumer, topic=topic, keyed=True, key=queue_key(key))
        events += map(EventFoundByKey._make, rows.rows)
    return events
