"""Finds the rows of one event, or of one key, in all tables of a database."""

from collections.abc import Iterable, Sequence
from typing import Any, Literal, NamedTuple

from bothends.core.message_names import TASK_TYPE
from bothends.stores.common.parked_messages import KEY
from bothends.stores.dialect import SqlBuilder
from bothends.stores.message_names import name_in, of_task
from bothends.stores.on_dead import ON_DEAD
from bothends.stores.operations.queries import SCAN_MAX, listed
from bothends.stores.rows import queue_key
from bothends.stores.steps import Steps
from bothends.stores.timers.scheduled_rows import NOT_WITHDRAWN

OutboxTable = Literal["outbox", "held", "delayed", "timers"]
ContentTable = Literal["outbox", "held", "delayed", "timers", "parked", "dead_letters"]

_KEY_EVENTS_MAX = 1_000
"""Largest number of events of one key that are returned from each table and topic."""
_OF_ONE_EVENT = "= :id and consumer = :consumer limit 100"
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
    name: str | None


class TracedInboxRow(NamedTuple):
    source: str
    state: str
    """The inbox state, as the single letter that is stored."""
    at: str


class ParkedMessageLookupRow(NamedTuple):
    source: str
    topic: str
    partition: int
    offset: int
    attempts: int
    reason: str
    error: str
    at: str
    name: str | None


class DeadLetterLookupRow(NamedTuple):
    dead_letter: int
    source: str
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
    effect: str
    source: str
    state: str
    key: str
    runs: int
    at: str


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


# One event


def added_events(texts: SqlBuilder, table: OutboxTable, ids: Sequence[str]) -> Steps[list[TracedOutboxRow]]:
    """Returns the events with these ids in one of the outbox's tables, from any source."""
    params: dict[str, Any] = {}
    not_withdrawn = f" and {NOT_WITHDRAWN}" if table == "delayed" else ""
    result = yield texts.sql(
        f"select id, source, type, topic, key, time, {of_task('attributes')} from {{s}}.{table} "
        f"where id in ({listed(params, 'id', ids)}){not_withdrawn} limit 1000",
        **params,
    )
    return [TracedOutboxRow._make(_decode_task_name(row)) for row in result.rows]


def inbox_rows(texts: SqlBuilder, consumer: int, id: str) -> Steps[list[TracedInboxRow]]:
    query = f"select source, state, {{at:changed_at}} from {{s}}.inbox where id {_OF_ONE_EVENT}"
    result = yield texts.sql(query, consumer=consumer, id=id)
    return [TracedInboxRow._make(row) for row in result.rows]


def parked_rows(texts: SqlBuilder, consumer: int, id: str) -> Steps[list[ParkedMessageLookupRow]]:
    result = yield texts.sql(
        "select source, topic, record_partition, record_offset, attempts, reason, error, {at:parked_at}, "
        f"{of_task('headers')} from {{s}}.parked where id {_OF_ONE_EVENT}",
        consumer=consumer,
        id=id,
    )
    return [ParkedMessageLookupRow._make(_decode_task_name(row)) for row in result.rows]


def dead_letter_rows(texts: SqlBuilder, consumer: int, id: str) -> Steps[list[DeadLetterLookupRow]]:
    result = yield texts.sql(
        "select id, source, state, topic, record_partition, record_offset, attempts, redrives, reason, error, {at:at}, "
        f"{of_task('headers')} from {{s}}.dead_letters where message_id {_OF_ONE_EVENT}",
        consumer=consumer,
        id=id,
    )
    return [DeadLetterLookupRow._make(_decode_task_name(row)) for row in result.rows]


def effect_rows(texts: SqlBuilder, consumer: int, id: str) -> Steps[list[ExternalCallStatusRow]]:
    result = yield texts.sql(
        f"select name, source, state, key, runs, {{at:changed_at}} from {{s}}.effects "
        f"where name <> '{ON_DEAD}' and message_id {_OF_ONE_EVENT}",
        consumer=consumer,
        id=id,
    )
    return [ExternalCallStatusRow._make(row) for row in result.rows]


def _decode_task_name(row: Sequence[Any]) -> Iterable[Any]:
    """Replaces the last column, which ``of_task`` has read, by the task's name."""
    return *row[:-1], name_in(TASK_TYPE, row[-1]) if row[-1] else None


def received_sources(texts: SqlBuilder, consumer: int, ids: Sequence[str]) -> Steps[list[tuple[str, str]]]:
    """Returns (id, source) of those of these events that the consumer's inbox has."""
    params: dict[str, Any] = {}
    query = f"select id, source from {{s}}.inbox where consumer = :consumer and id in ({listed(params, 'id', ids)}) limit 1000"
    result = yield texts.sql(query, consumer=consumer, **params)
    return [(id, source) for id, source in result.rows]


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
        query = f"select {id_}, type, {at} from {{s}}.{table} where {column} = :key limit {_KEY_EVENTS_MAX}"
        rows = yield texts.sql(query, key=key)
        for row in rows.rows:
            events.setdefault(row[0], EventFoundByKey(row[0], row[1], row[2], table))
    return list(events.values())


def key_in_latest_rows(texts: SqlBuilder, key: bytes) -> Steps[list[EventFoundByKey]]:
    """Returns the events of ``key`` among the latest ``SCAN_MAX`` rows of the outbox, and as many held ones."""
    events: list[EventFoundByKey] = []
    for table in ("outbox", "held"):
        rows = yield texts.sql(
            f"select id, type, time, '{table}' from (select id, type, time, key from {{s}}.{table} order by seq desc "
            f"limit {SCAN_MAX}) latest where key = :key limit {_KEY_EVENTS_MAX}",
            key=key,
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
