"""Follows one event through a database: outbox, inboxes, retries, dead letters, outside calls, and the events that it
caused.

The ids of caused events are derived from the event's own id, so they can be looked up.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any, NamedTuple

from bothends.admin.console import Console, Database
from bothends.admin.running import traced
from bothends.admin.steering import fate
from bothends.admin.topics import readable
from bothends.codecs.cloudevents import from_record
from bothends.codecs.requests import is_reply_topic
from bothends.core.display import as_text, shown
from bothends.errors import ConfigError, PublishError, Undecodable
from bothends.ids import derived_id, instance_id, saga_event_id
from bothends.legacy.formats import as_carried
from bothends.message import Message, Record
from bothends.repairs.audit import consumer_row
from bothends.repairs.topic_records import newest as newest_records
from bothends.service import Consumer
from bothends.stores.carried_over import carried, id_name
from bothends.stores.consumers import Recorded, recorded
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import saga_rows
from bothends.stores.operations import trace as traces
from bothends.stores.operations.trace import ContentTable, KeyEvent, OutboxTable
from bothends.stores.rows import unpack_headers
from bothends.stores.steps import Steps

__all__ = ["caused_earlier", "content", "in_order", "of_event", "of_key", "trace"]

CAUSED_MAX = 50
"""Largest number of caused events per handler run that are looked up."""
_CONSUMERS_MAX = 1_000
_INBOX = {"p": "processed", "k": "parked", "d": "dead", "x": "discarded"}
_IN_OUTBOX: dict[str, OutboxTable] = {
    "outbox": "outbox",
    "outbox (held)": "held",
    "outbox (delayed)": "delayed",
    "timer": "timers",
}
_WITH_CONTENT: dict[str, ContentTable] = {**_IN_OUTBOX, "parked": "parked", "dead letter": "dead_letters"}
"""The tables, by the ``where`` of entries."""


def trace(admin: AdminSteps, event_id: str) -> Steps[list[dict[str, Any]]]:
    """Returns the history of ``event_id``, one entry per place where it was found, in order of time."""
    found: list[dict[str, Any]] = []
    for place, table in _IN_OUTBOX.items():
        found += yield from _find_added(admin, table, [event_id], {"where": place})
    found += yield from fate(admin, event_id)
    consumers = sorted((yield from recorded(admin.table)), key=lambda one: one.name)[:_CONSUMERS_MAX]
    for consumer in consumers:
        found += yield from _find_at_consumer(admin, consumer, event_id)
    for source in sorted({str(entry["source"]) for entry in found})[:10]:
        for consumer in consumers:
            ids = yield from _caused(admin, consumer, source, event_id)
            found += yield from _find_added(admin, "outbox", ids, {"where": "caused", "consumer": consumer.name})
    return in_order(found)


def _find_at_consumer(admin: AdminSteps, consumer: Recorded, event_id: str) -> Steps[list[dict[str, Any]]]:
    inbox = yield from traces.inbox_rows(admin, consumer.id, event_id)
    places: dict[str, Sequence[NamedTuple]] = {
        "inbox": [row._replace(state=_INBOX.get(row.state, row.state)) for row in inbox],
        "parked": (yield from traces.parked_rows(admin, consumer.id, event_id)),
        "dead letter": (yield from traces.dead_letter_rows(admin, consumer.id, event_id)),
        "effect": (yield from traces.effect_rows(admin, consumer.id, event_id)),
    }
    return [{"where": place, "consumer": consumer.name, **_to_entry(row)} for place, rows in places.items() for row in rows]


def _to_entry(row: NamedTuple) -> dict[str, Any]:
    """Only the entries of tasks have a ``name``."""
    return {field: value for field, value in row._asdict().items() if field != "name" or value is not None}


def _caused(admin: AdminSteps, consumer: Recorded, source: str, event_id: str) -> Steps[list[str]]:
    """Returns the ids of the first events that the consumer emits for this one, if it emits any. Those that end a saga's
    instance count as caused by its start."""
    name = id_name((yield from carried(admin, consumer, to_show=True)), consumer.group)
    ids = [derived_id(source, event_id, name, n) for n in range(CAUSED_MAX)]
    if any(map(is_reply_topic, consumer.topics)):
        ids += yield from _ending(admin, instance_id(source, event_id, name))
    return ids


def _ending(admin: AdminSteps, instance: str) -> Steps[list[str]]:
    """Returns the ids that the events of an instance's end can have."""
    try:
        rows = yield from saga_rows.find_by_id(admin, instance)
    except ConfigError:  # `sagas show` says why the row cannot be read; the rest of the trace is needed all the more
        return []
    ids = []
    for row in rows:
        last = next((entry.emitted for entry in reversed(row.record.timeline) if entry.emitted), ())[-CAUSED_MAX:]
        ids += [saga_event_id(row.id, row.record.instance.stage, type, last[:n].count(type)) for n, type in enumerate(last)]
    return ids


def _find_added(admin: AdminSteps, table: OutboxTable, ids: list[str], about: dict[str, Any]) -> Steps[list[dict[str, Any]]]:
    return [{**about, **_to_entry(row), "key": shown(row.key)} for row in (yield from traces.added_events(admin, table, ids))]


def caused_earlier(databases: list[Database], event_id: str, life: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Returns entries for caused events that have left the outbox: inboxes still have their ids, though not their types."""
    possible: dict[str, dict[str, Any]] = {}
    for database in databases:
        for entry in life:
            if (entry["service"], entry["where"], entry.get("state")) == (database.name, "inbox", "processed"):
                row = database.ask(consumer_row(database.store.admin, entry["consumer"]))
                possible |= dict.fromkeys(database.ask(_caused(database.store.admin, row, entry["source"], event_id)), entry)
    ids = sorted(possible.keys() - {entry.get("id") for entry in life})
    found = {id_: source for one in databases if ids for id_, source in one.ask(_find_received(one.store.admin, ids))}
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


def _find_received(admin: AdminSteps, ids: list[str]) -> Steps[list[tuple[str, str]]]:
    found: list[tuple[str, str]] = []
    for consumer in (yield from recorded(admin.table)):
        found += yield from traces.received_sources(admin, consumer.id, ids[:10_000])
    return found


def content(admin: AdminSteps, event_id: str, entry: dict[str, Any]) -> Steps[dict[str, Any] | None]:
    """Returns the body and the headers that are stored where an entry of ``trace`` was found. None if none are."""
    if (table := _WITH_CONTENT.get(entry["where"])) is None:
        return None
    number = (yield from consumer_row(admin, entry["consumer"])).id if "consumer" in entry else None
    found = yield from traces.content_of(admin, table, entry["source"], event_id, number)
    if found is None:
        return None
    headers = unpack_headers(found.headers) if found.headers else []
    return {"body": found.body, "headers": [[name, as_text(value) or shown(value)] for name, value in headers]}


def of_event(console: Console, service: str | None, event_id: str) -> list[dict[str, Any]]:
    """Returns the history of ``event_id`` in all databases, as ``trace`` does, and its long runs."""
    return in_order(
        {"service": database.name, **row}
        for database in console.databases(service)
        for row in database.ask(trace(database.store.admin, event_id)) + traced(console, database, event_id)
    )


def _find_waiting(admin: AdminSteps, key: bytes, prefixes: tuple[str, ...]) -> Steps[list[KeyEvent]]:
    """Returns the events of ``key`` that are found without reading a whole table: the latest of the outbox, parked ones, and
    open dead letters."""
    found = yield from traces.key_in_latest_rows(admin, key)
    for consumer in (yield from recorded(admin.table)):
        note = yield from carried(admin, consumer, to_show=True)
        topics = dict.fromkeys(consumer.topics + (note.topics if note is not None else ()))
        for topic in topics if consumer.name.startswith(prefixes) else ():
            found += yield from traces.key_at_consumer(admin, consumer.id, topic, key)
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
) -> list[KeyEvent]:
    """Returns each event of ``key`` once, in order of time: from the tables, and from the ``newest`` records of each
    partition. Calls ``advance`` after each page, and ``note`` for a broker that does not answer."""
    events: dict[str, KeyEvent] = {}
    for database in console.databases(service):
        admin = database.store.admin
        search = traces.key_in_all_tables(admin, key) if whole_tables else _find_waiting(admin, key, console.prefixes(database))
        for event in database.ask(search):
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


def _in_log(page: Iterable[Record], key: bytes, decode: Callable[[Record], Message]) -> Iterator[KeyEvent]:
    for record in page:
        if record.key == key:
            with suppress(Undecodable):
                message, (topic, partition, offset) = decode(record), record.origin
                yield KeyEvent(message.id, message.type, message.time or "", f"{topic} {partition}:{offset}")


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
