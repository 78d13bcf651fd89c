"""Finds what is stored about events: their rows in outboxes and at consumers, and their records in the broker's log.

``story.py`` joins these *entries* into a tree.
"""

import math
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any, NamedTuple

from bothends.admin.console import AdminSession
from bothends.admin.consumer_reader import reader_of
from bothends.admin.topics import readable
from bothends.base.codecs.cloudevents import from_record
from bothends.core.display import as_text, shown
from bothends.core.message_names import task_from
from bothends.engine.repairs.audit import TEXT_MAX, consumer_row
from bothends.engine.repairs.dead_letters import letter_of
from bothends.engine.repairs.topic_records import newest as newest_records
from bothends.errors import ConfigError, PublishError, Undecodable
from bothends.message import Message, Record
from bothends.service import Consumer, Service
from bothends.stores.carried_over import carried_to_show
from bothends.stores.consumers import StoredConsumer, recorded
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import dead_letter_rows, key_rows
from bothends.stores.operations import trace as traces
from bothends.stores.operations.queries import COUNT_MAX
from bothends.stores.operations.trace import ContentTable, EventFoundByKey, OutboxTable
from bothends.stores.rows import unpack_headers
from bothends.stores.steps import Steps
from bothends.stores.timers import scheduled_rows

Entry = dict[str, Any]
"""One fact about an event. Its field ``where`` says which kind of row or record it comes from."""
_INBOX = {"p": "processed", "k": "parked", "d": "dead", "x": "discarded"}
IN_OUTBOX: dict[str, OutboxTable] = {
    "outbox": "outbox",
    "outbox (held)": "held",
    "outbox (delayed)": "delayed",
    "timer": "timers",
}
_WITH_CONTENT: dict[str, ContentTable] = {**IN_OUTBOX, "parked": "parked", "dead letter": "dead_letters"}
"""The table that holds an event's content, by the ``where`` of its trace entry."""
_SCHEDULED_STATES = {"scheduled cancel": "cancelled", "scheduled run": "run_now", "scheduled too late": "too_late"}
"""The state that ``trace`` shows for each audit verb."""
_OPTIONAL = ("name", "due_at", "state", "error", "next_at", "correlation_id", "causation_id")
"""The fields that an entry omits if they are None."""


class LogSearch(NamedTuple):
    """How to read the broker's log."""

    newest: int
    """How many of each partition's newest records are read."""
    advance: Callable[[], object] = lambda: None
    """Called after each page."""


def trace(admin: AdminSteps, event_id: str) -> Steps[list[Entry]]:
    """Returns the entries of one event in one database, in order of time."""
    found = yield from find_entries(admin, (yield from recorded(admin.table)), [event_id])
    found += yield from find_scheduled_actions(admin, [event_id])
    return in_order(entry for _, entry in found)


def find_entries(admin: AdminSteps, consumers: Sequence[StoredConsumer], ids: Sequence[str]) -> Steps[list[tuple[str, Entry]]]:
    """Returns (id, entry) for each row of these events in the outbox and at ``consumers``."""
    found: list[tuple[str, Entry]] = []
    for place, table in IN_OUTBOX.items():
        rows = yield from traces.added_events(admin, table, ids)
        found += [(row.id, {"where": place, **_to_entry(row), "key": shown(row.key)}) for row in rows]
    known = yield from traces.known_at_consumers(admin, [consumer.id for consumer in consumers], ids)
    for consumer in (consumer for consumer in consumers if consumer.id in known):
        for place, fields in (yield from _find_at_consumer(admin, consumer.id, known[consumer.id])):
            found.append((fields.pop("id"), {"where": place, "consumer": consumer.name, **fields}))
    return found


def _find_at_consumer(admin: AdminSteps, consumer: int, ids: Sequence[str]) -> Steps[list[tuple[str, Entry]]]:
    inbox = yield from traces.inbox_rows(admin, consumer, ids)
    found = [("inbox", _to_entry(row) | {"state": _INBOX.get(row.state, row.state)}) for row in inbox]
    for row in (yield from traces.parked_rows(admin, consumer, ids)):
        blocker = yield from _find_blocker(admin, consumer, row)
        found.append(("parked", _to_entry(row) | {"keyed": bool(row.keyed), "key": shown(row.key), "behind": blocker}))
    letters = yield from traces.dead_letter_rows(admin, consumer, ids)
    found += [("dead letter", _to_entry(letter) | {"key": shown(letter.key)}) for letter in letters]
    return found + [("effect", _to_entry(call)) for call in (yield from traces.effect_rows(admin, consumer, ids))]


def _find_blocker(admin: AdminSteps, consumer: int, row: traces.ParkedMessageLookupRow) -> Steps[Entry | None]:
    """Returns the dead letter or the earlier message behind which a parked message waits, or None if it is its key's first."""
    queue = key_rows.ConsumerOrderingKey(consumer, row.topic, bool(row.keyed), bytes(row.key))
    for number in (yield from dead_letter_rows.holding(admin, queue)) if row.state == "held" else ():
        letter = yield from letter_of(admin, number)
        return {"id": letter.message_id, "dead_letter": number, "error": letter.error}
    for first in (yield from key_rows.parked(admin, queue, 1)):
        if (first["source"], first["id"]) != (row.source, row.id):
            return {"id": first["id"], "dead_letter": None, "error": first["error"]}
    return None


def _to_entry(row: NamedTuple) -> Entry:
    return {field: value for field, value in row._asdict().items() if field not in _OPTIONAL or value is not None}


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


def _find_waiting(
    admin: AdminSteps, key: bytes, prefixes: tuple[str, ...], sources: Sequence[str]
) -> Steps[list[EventFoundByKey]]:
    """Returns the events of ``key`` that are found without reading a whole table: the latest of the outbox, parked ones, and
    open dead letters."""
    events = yield from traces.key_in_latest_rows(admin, key, sources)
    consumers = yield from recorded(admin.table)
    notes = yield from carried_to_show(admin, consumers)
    for consumer in consumers:
        note = notes.get(consumer.id)
        topics = dict.fromkeys(consumer.topics + (note.topics if note is not None else ()))
        for topic in topics if consumer.name.startswith(prefixes) else ():
            events += yield from traces.key_at_consumer(admin, consumer.id, topic, key)
    return events


def key_in_tables(
    admin: AdminSteps, key: bytes, prefixes: tuple[str, ...] | None, sources: Sequence[str]
) -> Steps[list[EventFoundByKey]]:
    """Returns the events of ``key`` in one database. Reads whole tables, unless ``prefixes`` names the consumers to search.
    Scheduled events are then returned only from ``sources``."""
    return traces.key_in_all_tables(admin, key) if prefixes is None else _find_waiting(admin, key, prefixes, sources)


def key_in_log(
    console: AdminSession, services: Iterable[Service], key: bytes, search: LogSearch, note: Callable[[str], object]
) -> Iterator[EventFoundByKey]:
    """Yields the events of ``key`` among the newest records. Calls ``note`` for a broker that cannot be read."""
    for record, decode in _read_log(console, services, search, note):
        if record.key == key:
            with suppress(Undecodable):
                message, (topic, partition, offset) = decode(record), record.origin
                yield EventFoundByKey(message.id, message.type, message.time or "", f"{topic} {partition}:{offset}")


def related_in_log(
    console: AdminSession, services: Iterable[Service], ids: Collection[str], search: LogSearch, note: Callable[[str], object]
) -> tuple[list[Entry], float]:
    """Returns entries for the newest records whose id, causation id or correlation id is among ``ids``, and the Unix time up to
    which records may have been left unread."""
    entries: list[Entry] = []
    counts: Counter[tuple[str, int]] = Counter()
    oldest: dict[tuple[str, int], Record] = {}
    for record, decode in _read_log(console, services, search, note):
        partition = record.origin.topic, record.origin.partition
        counts[partition] += 1
        if partition not in oldest or record.origin.offset < oldest[partition].origin.offset:
            oldest[partition] = record
        try:
            message = decode(record)
        except Undecodable:
            continue
        if any(id in ids for id in (message.id, message.causation_id, message.correlation_id)) and len(entries) < COUNT_MAX:
            task = task_from(message.type, message.subject)
            entries.append(
                {"where": "log", "id": message.id, "source": message.source, "type": message.type, "key": shown(record.key)}
                | {"at": message.time, "causation_id": message.causation_id, **record.origin._asdict()}
                | ({} if task is None else {"name": task})
            )
    cut = [oldest[partition].timestamp_ms / 1000 for partition, count in counts.items() if count >= search.newest]
    return entries, max(cut, default=-math.inf)


def _read_log(
    console: AdminSession, services: Iterable[Service], search: LogSearch, note: Callable[[str], object]
) -> Iterator[tuple[Record, Callable[[Record], Message]]]:
    """Yields the newest records of each topic that the services declare, each with the function that decodes it."""
    read: set[tuple[str, str]] = set()
    for service in services:
        readers = {topic: c for c in service.consumers.values() if c.format is not None for topic in c.topics}
        try:
            for broker, topic in readable(console, service):
                if (broker.url, topic) not in read:
                    read.add((broker.url, topic))
                    decode = _decoder(console, readers[topic]) if topic in readers else from_record
                    for page in newest_records(broker, topic, search.newest):
                        yield from ((record, decode) for record in page)
                        search.advance()
        except (ConfigError, PublishError) as error:
            note(f"the topics of {service.name} could not be read: {error}")


def _decoder(console: AdminSession, consumer: Consumer) -> Callable[[Record], Message]:
    """Returns a function that decodes a record as ``consumer`` does."""
    database = console.database(consumer.service)
    row = console.recorded(consumer.service, *console.names(consumer))
    return database.ask(reader_of(database.store.admin, consumer, row)).message


def in_order(entries: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Sorts entries by time. Entries without a time come last.

    The time of an outbox entry comes from the application's clock, all others from the database's.
    """
    return sorted(entries, key=time_of)


def time_of(entry: Entry) -> float:
    """Returns an entry's Unix time, or infinity if it has no valid time."""
    try:
        return datetime.fromisoformat(entry["at"]).timestamp()
    except TypeError, ValueError, OverflowError, OSError:
        return math.inf


def find_scheduled_actions(admin: AdminSteps, ids: Sequence[str]) -> Steps[list[tuple[str, Entry]]]:
    """Returns (id, entry) for what operators have done to these events while they were scheduled."""
    by_target = {event_audit_target(id): id for id in ids}
    return [
        (by_target[target], {"where": "scheduled", "state": state, "source": source, "by": by, "reason": reason, "at": at})
        for target, (verb, at, by, reason, source) in (yield from scheduled_rows.acts_on(admin, list(by_target)))
        if (state := _SCHEDULED_STATES.get(verb))
    ]


def event_audit_target(event_id: str) -> str:
    """Returns the target under which an operator's action on a scheduled event is audited."""
    return f"event {event_id}"[:TEXT_MAX]
