"""Follows one event through a database: outbox, inboxes, retries, dead letters, outside calls, and the events that it
caused.

The ids of caused events are derived from the event's own id, so they can be looked up.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import datetime
from typing import Any, NamedTuple

from bothends.admin.console import Console, Database
from bothends.admin.running import traced
from bothends.admin.topics import readable
from bothends.codecs.cloudevents import from_record
from bothends.core.display import shown
from bothends.core.message_names import TASK_TYPE
from bothends.errors import ConfigError, PublishError, Undecodable
from bothends.ids import derived_id
from bothends.legacy.formats import as_carried
from bothends.message import Message, Record
from bothends.repairs.audit import consumer_row
from bothends.repairs.topic_records import newest as newest_records
from bothends.service import Consumer
from bothends.stores.carried_over import carried, id_name
from bothends.stores.common.parked_messages import KEY
from bothends.stores.consumers import Recorded, recorded
from bothends.stores.contract import AdminSteps
from bothends.stores.message_names import name_in, of_task
from bothends.stores.operations.queries import SCAN_MAX, listed, named
from bothends.stores.rows import queue_key, unpack_headers
from bothends.stores.steps import Steps

__all__ = ["Found", "caused_earlier", "content", "in_order", "of_event", "of_key", "trace"]

CAUSED_MAX = 50
"""Largest number of caused events per handler run that are looked up."""
_KEY_EVENTS_MAX = 1_000
"""Largest number of events of one key that are returned from each table and topic."""
_CONSUMERS_MAX = 1_000
_INBOX = {"p": "processed", "k": "parked", "d": "dead", "x": "discarded"}
_AT_CONSUMERS = (
    ("inbox", "{s}.inbox where id", "source, state, {at:changed_at}", "source state at"),
    (
        "parked",
        "{s}.parked where id",
        "source, topic, record_partition, record_offset, attempts, reason, error, {at:parked_at}, " + of_task("headers"),
        "source topic partition offset attempts reason error at name",
    ),
    (
        "dead letter",
        "{s}.dead_letters where message_id",
        "id, source, state, topic, record_partition, record_offset, attempts, redrives, reason, error, {at:at}, "
        + of_task("headers"),
        "dead_letter source state topic partition offset attempts redrives reason error at name",
    ),
    (
        "effect",
        "{s}.effects where message_id",
        "name, source, state, key, runs, {at:changed_at}",
        "effect source state key runs at",
    ),
)
"""Where a consumer has an event: the place, its rows, their columns, and the names of these."""
_CONTENT = {
    "outbox": "outbox where id",
    "outbox (held)": "held where id",
    "outbox (delayed)": "delayed where id",
    "parked": "parked where consumer = :consumer and id",
    "dead letter": "dead_letters where consumer = :consumer and message_id",
}


def trace(admin: AdminSteps, event_id: str) -> Steps[list[dict[str, Any]]]:
    """Returns the history of ``event_id``, one entry per place where it was found, in order of time."""
    found: list[dict[str, Any]] = []
    for table, place in (("outbox", "outbox"), ("held", "outbox (held)"), ("delayed", "outbox (delayed)")):
        found += yield from _added(admin, table, [event_id], {"where": place})
    consumers = sorted((yield from recorded(admin.table)), key=lambda one: one.name)[:_CONSUMERS_MAX]
    for number, name, *_ in consumers:
        for place, rows, columns, names in _AT_CONSUMERS:
            there = yield admin.sql(
                f"select {columns} from {rows} = :id and consumer = :consumer limit 100", consumer=number, id=event_id
            )
            found += [{"where": place, "consumer": name, **_with_task(row)} for row in named(there, names)]
    for source in sorted({str(entry["source"]) for entry in found})[:10]:
        for consumer in consumers:
            ids = yield from _caused(admin, consumer, source, event_id)
            found += yield from _added(admin, "outbox", ids, {"where": "caused", "consumer": consumer.name})
    for entry in found:
        if entry["where"] == "inbox":
            entry["state"] = _INBOX.get(entry["state"], entry["state"])
    return in_order(found)


def _with_task(row: dict[str, Any]) -> dict[str, Any]:
    """Replaces what ``of_task`` has read by the task's ``name``. The entries of other messages have none."""
    stored = row.pop("name", None)
    return row | {"name": name_in(TASK_TYPE, stored)} if stored else row


def _caused(admin: AdminSteps, consumer: Recorded, source: str, event_id: str) -> Steps[list[str]]:
    """Returns the ids of the first events that the consumer emits for this one, if it emits any."""
    name = id_name((yield from carried(admin, consumer, to_show=True)), consumer.group)
    return [derived_id(source, event_id, name, n) for n in range(CAUSED_MAX)]


def _added(admin: AdminSteps, table: str, ids: list[str], about: dict[str, Any]) -> Steps[list[dict[str, Any]]]:
    params: dict[str, Any] = {}
    rows = yield admin.sql(
        f"select id, source, type, topic, key, time, {of_task('attributes')} from {{s}}.{table} "
        f"where id in ({listed(params, 'id', ids)}) limit 1000",
        **params,
    )
    return [{**about, **_with_task(row), "key": shown(row["key"])} for row in named(rows, "id source type topic key at name")]


def caused_earlier(databases: list[Database], event_id: str, life: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Returns entries for caused events that have left the outbox: inboxes still have their ids, though not their types."""
    possible: dict[str, dict[str, Any]] = {}
    for database in databases:
        for entry in life:
            if (entry["service"], entry["where"], entry.get("state")) == (database.name, "inbox", "processed"):
                row = database.ask(consumer_row(database.store.admin, entry["consumer"]))
                possible |= dict.fromkeys(database.ask(_caused(database.store.admin, row, entry["source"], event_id)), entry)
    ids = sorted(possible.keys() - {entry.get("id") for entry in life})
    found = {id_: source for one in databases if ids for id_, source in one.ask(_received(one.store.admin, ids))}
    return [
        {
            **{name: entry[name] for name in ("service", "consumer", "at")},
            "where": "caused",
            "id": id_,
            "source": found[id_],
            "type": None,
        }
        for id_, entry in possible.items()
        if id_ in found
    ]


def _received(admin: AdminSteps, ids: list[str]) -> Steps[list[tuple[Any, ...]]]:
    found = list[tuple[Any, ...]]()
    params = dict[str, Any]()
    names = listed(params, "id", ids[:10_000])
    for consumer in (yield from recorded(admin.table)):
        rows = yield admin.sql(
            f"select id, source from {{s}}.inbox where consumer = :consumer and id in ({names}) limit 1000",
            consumer=consumer.id,
            **params,
        )
        found += rows.rows
    return found


def content(admin: AdminSteps, event_id: str, entry: dict[str, Any]) -> Steps[dict[str, Any] | None]:
    """Returns the body and the headers that are stored where an entry of ``trace`` was found. None if none are."""
    if (rows := _CONTENT.get(entry["where"])) is None:
        return None
    number = (yield from consumer_row(admin, entry["consumer"])).id if "consumer" in entry else None
    found = yield admin.sql(
        f"select body, headers from {{s}}.{rows} = :id and source = :source limit 1",
        id=event_id,
        source=entry["source"],
        consumer=number,
    )
    return next(
        (
            {
                "body": None if body is None else bytes(body),
                "headers": [[name, shown(value)] for name, value in unpack_headers(bytes(headers))] if headers else [],
            }
            for body, headers in found.rows
        ),
        None,
    )


def of_event(console: Console, service: str | None, event_id: str) -> list[dict[str, Any]]:
    """Returns the history of ``event_id`` in all databases, as ``trace`` does, and its long runs."""
    return in_order(
        {"service": database.name, **row}
        for database in console.databases(service)
        for row in database.ask(trace(database.store.admin, event_id)) + traced(console, database, event_id)
    )


class Found(NamedTuple):
    """An event of a key, and where it was found."""

    id: str
    type: str
    at: str
    where: str


def _in_tables(admin: AdminSteps, key: bytes) -> Steps[list[Found]]:
    """Returns events of ``key`` that are still in the outbox, or that are parked or dead at a consumer."""
    found: dict[str, Found] = {}
    for table, id_, column, at in (
        ("outbox", "id", "key", "time"),
        ("held", "id", "key", "time"),
        ("delayed", "id", "key", "time"),
        ("parked", "id", "record_key", "{at:parked_at}"),
        ("dead_letters", "message_id", "record_key", "{at:at}"),
    ):
        rows = yield admin.sql(
            f"select {id_}, type, {at} from {{s}}.{table} where {column} = :key limit {_KEY_EVENTS_MAX}", key=key
        )
        for row in rows.rows:
            found.setdefault(row[0], Found(row[0], row[1], row[2], table))
    return list(found.values())


def _waiting(admin: AdminSteps, key: bytes, prefixes: tuple[str, ...]) -> Steps[list[Found]]:
    """Returns the events of ``key`` that are found without reading a whole table: the latest of the outbox, parked ones, and
    open dead letters."""
    found: list[Found] = []
    for table in ("outbox", "held"):
        rows = yield admin.sql(
            f"select id, type, time, '{table}' from (select id, type, time, key from {{s}}.{table} order by seq desc "
            f"limit {SCAN_MAX}) latest where key = :key limit {_KEY_EVENTS_MAX}",
            key=key,
        )
        found += map(Found._make, rows.rows)
    for consumer in (yield from recorded(admin.table)):
        note = yield from carried(admin, consumer, to_show=True)
        topics = dict.fromkeys(consumer.topics + (note.topics if note is not None else ()))
        for topic in topics if consumer.name.startswith(prefixes) else ():
            for select in (
                "id, type, {at:parked_at}, 'parked' from {s}.parked where",
                "message_id, type, {at:at}, 'dead letters' from {s}.dead_letters where state = 'open' and",
            ):
                rows = yield admin.sql(
                    f"select {select} {KEY} limit {_KEY_EVENTS_MAX}",
                    consumer=consumer.id,
                    topic=topic,
                    keyed=True,
                    key=queue_key(key),
                )
                found += map(Found._make, rows.rows)
    return found


def of_key(
    console: Console,
    service: str | None,
    key: bytes,
    newest: int,
    *,
    advance: Callable[[], object],
    note: Callable[[str], object],
    whole_tables: bool = True,
) -> list[Found]:
    """Returns each event of ``key`` once, in order of time: from the tables, and from the ``newest`` records of each
    partition. Calls ``advance`` after each page, and ``note`` for a broker that does not answer."""
    events: dict[str, Found] = {}
    for database in console.databases(service):
        admin = database.store.admin
        for event in database.ask(_in_tables(admin, key) if whole_tables else _waiting(admin, key, console.prefixes(database))):
            events.setdefault(event.id, event)
    read: set[tuple[str, str]] = set()
    for one in console.app.chosen(service):
        readers = {topic: c for c in one.consumers.values() if c.format is not None for topic in c.topics}
        try:
            for broker, topic in readable(console, one):
                if (broker.url, topic) not in read:
                    read.add((broker.url, topic))
                    decode = _decoder(console, readers[topic]) if topic in readers else from_record
                    for page in newest_records(broker, topic, newest):
                        # The position in the log says more than the table.
                        events |= {event.id: event for event in _in_log(page, key, decode)}
                        advance()
        except (ConfigError, PublishError) as error:
            note(f"the topics of {one.name} are not read: {error}")
    return sorted(events.values(), key=lambda event: event.at)


def _decoder(console: Console, consumer: Consumer) -> Callable[[Record], Message]:
    """Returns a function that reads a record as this consumer does, which has a format."""
    database = console.database(consumer.service)
    row = console.recorded(consumer.service, *console.names(consumer))
    note = row and database.ask(carried(database.store.admin, row))
    format = as_carried(consumer, note).format
    assert format is not None
    return format.message if note is None else lambda record: format.message(note.as_then(record))


def _in_log(page: Iterable[Record], key: bytes, decode: Callable[[Record], Message]) -> Iterator[Found]:
    for record in page:
        if record.key == key:
            with suppress(Undecodable):
                message, (topic, partition, offset) = decode(record), record.origin
                yield Found(message.id, message.type, message.time or "", f"{topic} {partition}:{offset}")


def in_order(entries: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Sorts entries by time. Entries without a time come last.

    The time of an outbox entry comes from the application's clock, all others from the database's.
    """
    return sorted(entries, key=_when)


def _when(entry: dict[str, Any]) -> float:
    try:
        return datetime.fromisoformat(entry["at"]).timestamp()
    except (TypeError, ValueError, OverflowError, OSError):
        return math.inf
