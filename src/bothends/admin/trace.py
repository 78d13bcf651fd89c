"""Follows one event through a database: outbox, inboxes, retries, dead letters, external calls, and the events that it caused.

The ids of caused events are derived from the event's own id, so they can be looked up.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any, NamedTuple

from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.running import traced
from bothends.admin.topics import readable
from bothends.base.codecs.cloudevents import from_record
from bothends.base.codecs.requests import is_reply_topic
from bothends.base.ids import derived_id, instance_id, saga_event_id
from bothends.core.display import as_text, shown
from bothends.engine.repairs.audit import TEXT_MAX, consumer_row
from bothends.engine.repairs.topic_records import newest as newest_records
from bothends.errors import ConfigError, PublishError, Undecodable
from bothends.message import Message, Record
from bothends.service import Consumer
from bothends.service.first_release import as_carried
from bothends.stores.carried_over import carried, id_name
from bothends.stores.consumers import StoredConsumer, recorded
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import trace as traces
from bothends.stores.operations.trace import ContentTable, EventFoundByKey, OutboxTable
from bothends.stores.rows import unpack_headers
from bothends.stores.sagas import operations
from bothends.stores.steps import Steps
from bothends.stores.timers import scheduled_rows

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
"""The table that holds an event's content, by the ``where`` of its trace entry."""
_SCHEDULED_STATES = {"scheduled cancel": "cancelled", "scheduled run": "run_now", "scheduled too late": "too_late"}
"""The state that ``trace`` shows for each audit verb."""


def trace(admin: AdminSteps, event_id: str) -> Steps[list[dict[str, Any]]]:
    """Returns the history of ``event_id``, one entry per place where it was found, in order of time."""
    entries: list[dict[str, Any]] = []
    for place, table in _IN_OUTBOX.items():
        entries += yield from _find_added(admin, table, [event_id], {"where": place})
    entries += yield from _find_scheduled_actions(admin, event_id)
    consumers = sorted((yield from recorded(admin.table)), key=lambda record: record.name)[:_CONSUMERS_MAX]
    for consumer in consumers:
        entries += yield from _find_at_consumer(admin, consumer, event_id)
    for source in sorted({str(entry["source"]) for entry in entries})[:10]:
        for consumer in consumers:
            ids = yield from _caused(admin, consumer, source, event_id)
            entries += yield from _find_added(admin, "outbox", ids, {"where": "caused", "consumer": consumer.name})
    return in_order(entries)


def _find_at_consumer(admin: AdminSteps, consumer: StoredConsumer, event_id: str) -> Steps[list[dict[str, Any]]]:
    inbox = yield from traces.inbox_rows(admin, consumer.id, event_id)
    places: dict[str, Sequence[NamedTuple]] = {
        "inbox": [row._replace(state=_INBOX.get(row.state, row.state)) for row in inbox],
        "parked": (yield from traces.parked_rows(admin, consumer.id, event_id)),
        "dead letter": (yield from traces.dead_letter_rows(admin, consumer.id, event_id)),
        "effect": (yield from traces.effect_rows(admin, consumer.id, event_id)),
    }
    return [{"where": place, "consumer": consumer.name, **_to_entry(row)} for place, rows in places.items() for row in rows]


def _to_entry(row: NamedTuple) -> dict[str, Any]:
    """Converts a row to a trace entry. Omits ``name`` if it is None, since only tasks have one."""
    return {field: value for field, value in row._asdict().items() if field != "name" or value is not None}


def _caused(admin: AdminSteps, consumer: StoredConsumer, source: str, event_id: str) -> Steps[list[str]]:
    """Returns the ids that the first events would have which the consumer emits while handling ``event_id``. The events that
    end a saga instance count as caused by the event that started it."""
    name = id_name((yield from carried(admin, consumer, to_show=True)), consumer.group)
    ids = [derived_id(source, event_id, name, n) for n in range(CAUSED_MAX)]
    if any(map(is_reply_topic, consumer.topics)):
        ids += yield from _saga_end_event_ids(admin, instance_id(source, event_id, name))
    return ids


def _saga_end_event_ids(admin: AdminSteps, instance: str) -> Steps[list[str]]:
    """Returns the ids that the events emitted at the end of a saga instance can have."""
    try:
        rows = yield from operations.find_by_id(admin, instance)
    # The row cannot be read, and `sagas show` says why. The rest of the trace is still useful.
    except ConfigError:
        return []
    ids = []
    for row in rows:
        last = next((entry.emitted for entry in reversed(row.record.timeline) if entry.emitted), ())[-CAUSED_MAX:]
        ids += [saga_event_id(row.id, row.record.instance.stage, type, last[:n].count(type)) for n, type in enumerate(last)]
    return ids


def _find_added(admin: AdminSteps, table: OutboxTable, ids: list[str], about: dict[str, Any]) -> Steps[list[dict[str, Any]]]:
    return [{**about, **_to_entry(row), "key": shown(row.key)} for row in (yield from traces.added_events(admin, table, ids))]


def caused_earlier(databases: list[AdminDatabase], event_id: str, life: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Returns entries for caused events that have left the outbox: inboxes still have their ids, though not their types."""
    possible: dict[str, dict[str, Any]] = {}
    for database in databases:
        for entry in life:
            if (entry["service"], entry["where"], entry.get("state")) == (database.name, "inbox", "processed"):
                row = database.ask(consumer_row(database.store.admin, entry["consumer"]))
                possible |= dict.fromkeys(database.ask(_caused(database.store.admin, row, entry["source"], event_id)), entry)
    ids = sorted(possible.keys() - {entry.get("id") for entry in life})
    sources = {
        id_: source for database in databases if ids for id_, source in database.ask(_find_received(database.store.admin, ids))
    }
    return [
        {
            **{name: entry[name] for name in ("service", "consumer", "at")},
            "where": "caused",
            "id": id_,
            "source": sources[id_],
            "type": None,
        }
        for id_, entry in possible.items()
        if id_ in sources
    ]


def _find_received(admin: AdminSteps, ids: list[str]) -> Steps[list[tuple[str, str]]]:
    received: list[tuple[str, str]] = []
    for consumer in (yield from recorded(admin.table)):
        received += yield from traces.received_sources(admin, consumer.id, ids[:10_000])
    return received


def content(admin: AdminSteps, event_id: str, entry: dict[str, Any]) -> Steps[dict[str, Any] | None]:
    """Returns the body and the headers of an event from the table in which its trace ``entry`` was found, or None if none are
    stored there."""
    if (table := _WITH_CONTENT.get(entry["where"])) is None:
        return None
    number = (yield from consumer_row(admin, entry["consumer"])).id if "consumer" in entry else None
    stored = yield from traces.content_of(admin, table, entry["source"], event_id, number)
    if stored is None:
        return None
    headers = unpack_headers(stored.headers) if stored.headers else []
    return {"body": stored.body, "headers": [[name, as_text(value) or shown(value)] for name, value in headers]}


def of_event(console: AdminSession, service: str | None, event_id: str) -> list[dict[str, Any]]:
    """Returns the history of ``event_id`` in all databases, as ``trace`` does, and its long runs."""
    return in_order(
        {"service": database.name, **row}
        for database in console.databases(service)
        for row in database.ask(trace(database.store.admin, event_id)) + traced(console, database, event_id)
    )


def _find_waiting(admin: AdminSteps, key: bytes, prefixes: tuple[str, ...]) -> Steps[list[EventFoundByKey]]:
    """Returns the events of ``key`` that are found without reading a whole table: the latest of the outbox, parked ones, and
    open dead letters."""
    events = yield from traces.key_in_latest_rows(admin, key)
    for consumer in (yield from recorded(admin.table)):
        note = yield from carried(admin, consumer, to_show=True)
        topics = dict.fromkeys(consumer.topics + (note.topics if note is not None else ()))
        for topic in topics if consumer.name.startswith(prefixes) else ():
            events += yield from traces.key_at_consumer(admin, consumer.id, topic, key)
    return events


def of_key(
    console: AdminSession,
    service: str | None,
    key: bytes,
    newest: int,
    *,
    advance: Callable[[], object],
    note: Callable[[str], object],
    whole_tables: bool = True,
) -> list[EventFoundByKey]:
    """Returns each event of ``key`` once, in order of time: from the tables, and from the ``newest`` records of each
    partition. Calls ``advance`` after each page, and ``note`` for a broker that does not answer."""
    events: dict[str, EventFoundByKey] = {}
    for database in console.databases(service):
        admin = database.store.admin
        search = traces.key_in_all_tables(admin, key) if whole_tables else _find_waiting(admin, key, console.prefixes(database))
        for event in database.ask(search):
            events.setdefault(event.id, event)
    read: set[tuple[str, str]] = set()
    for chosen in console.app.chosen(service):
        readers = {topic: c for c in chosen.consumers.values() if c.format is not None for topic in c.topics}
        try:
            for broker, topic in readable(console, chosen):
                if (broker.url, topic) not in read:
                    read.add((broker.url, topic))
                    decode = _decoder(console, readers[topic]) if topic in readers else from_record
                    for page in newest_records(broker, topic, newest):
                        # An entry from the broker's log replaces one from a table, since it has the position.
                        events |= {event.id: event for event in _in_log(page, key, decode)}
                        advance()
        except (ConfigError, PublishError) as error:
            note(f"the topics of {chosen.name} could not be read: {error}")
    return sorted(events.values(), key=lambda event: event.at)


def _decoder(console: AdminSession, consumer: Consumer) -> Callable[[Record], Message]:
    """Returns a function that decodes a record as ``consumer`` does. The consumer must have a ``format``."""
    database = console.database(consumer.service)
    row = console.recorded(consumer.service, *console.names(consumer))
    note = row and database.ask(carried(database.store.admin, row))
    format = as_carried(consumer, note).format
    assert format is not None
    return format.message if note is None else lambda record: format.message(note.as_then(record))


def _in_log(page: Iterable[Record], key: bytes, decode: Callable[[Record], Message]) -> Iterator[EventFoundByKey]:
    for record in page:
        if record.key == key:
            with suppress(Undecodable):
                message, (topic, partition, offset) = decode(record), record.origin
                yield EventFoundByKey(message.id, message.type, message.time or "", f"{topic} {partition}:{offset}")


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


def _find_scheduled_actions(admin: AdminSteps, event_id: str) -> Steps[list[dict[str, Any]]]:
    """Returns what operators have done to this event while it was scheduled, as entries of ``trace``."""
    return [
        {"where": "scheduled", "state": _SCHEDULED_STATES[verb], "source": source, "by": by, "reason": reason, "at": at}
        for verb, at, by, reason, source in (yield from scheduled_rows.acts_on(admin, event_audit_target(event_id)))
        if verb in _SCHEDULED_STATES
    ]


def event_audit_target(event_id: str) -> str:
    """Returns the target under which an operator's action on a scheduled event is audited."""
    return f"event {event_id}"[:TEXT_MAX]
