"""Determines the position that ``consumers forget`` keeps, and removes the consumer's group without losing it."""

from collections.abc import Iterator
from functools import partial

from bothends.admin.console import AdminDatabase
from bothends.admin.topics import forget_manifests
from bothends.base.codecs.cloudevents import from_record
from bothends.base.events import queue_of
from bothends.brokers.contract import Broker, Lag
from bothends.engine.repairs.topic_records import pages
from bothends.errors import Blame, PublishError, Undecodable
from bothends.message import Record
from bothends.stores import kept_positions
from bothends.stores.consumers import StoredConsumer, reading_history
from bothends.stores.kept_positions import KeptOffsets, KeptPosition

_SETTLED_MAX = 10_000
"""Largest number of settled messages beyond the position that are kept for one topic."""
_UNREAD_PAGES = 10
"""After this many pages in a row without a message of the inbox, the rest of a partition counts as unread."""


def last_position(database: AdminDatabase, broker: Broker, row: StoredConsumer) -> KeptPosition:
    """Returns where the consumer has stopped. Changes nothing."""
    admin = database.store.admin
    earlier = database.ask(kept_positions.find(admin, row.names))  # a command was interrupted after it had deleted the group
    has_read = database.ask(reading_history(admin, row.id)).topics if row.handled else []
    kept = KeptPosition([row.name, *row.former], {}, [], [])
    for topic in (topic for topic in row.topics if queue_of(topic) is None):
        try:
            lags = broker.lag(row.group, [topic])
            topic_id = broker.topic_ids([topic]).get(topic, "")
            offsets = {lag.partition: lag.position for lag in lags if lag.position >= 0}
            if not offsets and earlier and topic in earlier.topics and earlier.topics[topic].topic_id == topic_id:
                offsets = earlier.topics[topic].offsets
            placed = [lag._replace(position=offsets[lag.partition]) for lag in lags if lag.partition in offsets]
            settled = _settled_beyond(database, broker, row.id, placed)
        except PublishError as error:
            if error.blame is not Blame.TOPIC:
                raise
            lags, offsets, topic_id, settled = [], {}, "", None  # for example, the right to read it was withdrawn
        if offsets and settled is not None:
            kept.topics[topic] = KeptOffsets(topic_id, offsets)
            kept.settled.extend(settled)
        elif topic in has_read and (settled is None or any(lag.unread for lag in lags)):
            kept.unknown.append(topic)
    return kept


def _settled_beyond(database: AdminDatabase, broker: Broker, consumer: int, lags: list[Lag]) -> list[tuple[str, str]] | None:
    """Returns the messages beyond the position that are in the inbox, or None if they are too many. The position waits for the
    oldest unfinished record, a killed worker has not stored it, and a relay may have published an event twice."""
    settled = set[tuple[str, str]]()
    for lag in lags:
        unread_pages = 0
        for page in pages(broker, lag.topic, lag.partition, max(lag.position, lag.low), lag.high):
            known = database.ask(database.store.inbox.known(consumer, list(_names(page))))
            settled.update(known)
            if len(settled) > _SETTLED_MAX:
                return None
            if (unread_pages := 0 if known else unread_pages + 1) == _UNREAD_PAGES:
                break
    return sorted(settled)


def _names(records: list[Record]) -> Iterator[tuple[str, str]]:
    for record in records:
        try:
            message = from_record(record)
        except Undecodable:  # only the consumer's ``format=``, which the code no longer has, could tell its id
            continue
        yield message.source, message.id


def remove_group(database: AdminDatabase, broker: Broker, row: StoredConsumer) -> None:
    """Deletes the consumer's groups or queues at the broker, and keeps its position in the database. Raises ConfigError while
    it has a live worker."""

    def keep() -> None:
        if broker.features.positions:
            kept = last_position(database, broker, row)
            database.transact(partial(kept_positions.save, database.store.admin, kept))

    keep()
    broker.forget(row.group)
    keep()  # the broker has waited for the last worker, which may have handled more meanwhile
    forget_manifests(broker, row.group, row.topics)
