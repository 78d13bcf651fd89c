"""Resets a consumer's positions at the broker, and predicts the effects of a reset."""

import time
from collections import Counter
from collections.abc import Callable, Sequence
from datetime import datetime
from functools import partial
from typing import NamedTuple

from bothends.admin.console import AdminDatabase
from bothends.admin.consumer_reader import ConsumerReader, reader_of
from bothends.admin.topics import has_manifests
from bothends.base.codecs import resent
from bothends.base.codecs.cloudevents import from_record
from bothends.brokers.contract import Broker, Lag, Partition, StartAt
from bothends.core.liveness import FrozenSessionDetector
from bothends.engine.repairs.audit import AuditActor, audit
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.engine.repairs.topic_records import pages
from bothends.errors import ConfigError, Undecodable
from bothends.message import Message, Record, RecordPosition
from bothends.service import Consumer
from bothends.stores import Store, coverage
from bothends.stores.consumers import StoredConsumer
from bothends.stores.coverage import verify_from_now
from bothends.stores.erasure import erased_ids
from bothends.stores.steps import Steps

LOOKED_AT_MAX = 100_000
"""Largest number of records that are read to predict the result of a reset."""
_LOOK_S, _WATCH_LEASE_S = 0.1, 4.0
"""Seconds between two reads of the workers' heartbeats, and the lease of the session watch that reads them."""
Note = Callable[[], Steps[None]]


class PartitionOffsetChange(NamedTuple):
    """One partition, and the offset to which its position moves."""

    lag: Lag
    to: int

    @property
    def is_move(self) -> bool:
        return self.lag.position != self.to

    def as_json(self) -> dict[str, object]:
        return self.lag.as_json() | {"to": self.to}

    def recovers(self, consumer: StoredConsumer) -> bool:
        """Returns whether this change recovers from a position that the broker has lost, so that it is unknown which records
        the consumer has read."""
        position = self.lag.position
        return self.lag.topic in consumer.topics and (position < 0 or (self.to < position and not self.lag.has(position)))


class OffsetResetPreview(NamedTuple):
    """Counts what a reset would do with the records between the old and the new positions."""

    again: int = 0
    """Records that will be handled, although they are before the old position."""
    dropped: int = 0
    """Records that will be read again and dropped as duplicates, since the inbox has them."""
    skipped: int = 0
    """Records that will never be handled."""
    whole: bool = True
    """Whether all records were counted before ``LOOKED_AT_MAX`` was reached."""
    forgotten: int = 0
    """Records in ``again`` that are so old that their inbox rows may have been purged."""
    doubtful: int = 0
    """Records that are as old as those in ``forgotten``, but become dead letters because the position was lost."""
    ignored: int = 0
    """Records without a handler. They are in none of the other counts."""


def target(text: str) -> StartAt | int:
    """Parses ``earliest``, ``latest``, an offset, or a time with its zone. Raises ConfigError for anything else."""
    if text == "earliest" or text == "latest":
        return StartAt("earliest" if text == "earliest" else "latest")
    if text.isascii() and text.isdecimal() and len(text) < 19:
        return int(text)
    try:
        at = datetime.fromisoformat(text)
    except ValueError:
        at = None
    if at is None or at.tzinfo is None:
        raise ConfigError(
            f"{text!r} is not a valid position; use earliest, latest, an offset, or a time with a time zone, such as "
            "2026-03-01T12:00:00Z"
        )
    return StartAt(at)


def moves(
    broker: Broker, consumer: StoredConsumer, topics: Sequence[str], to: StartAt | int, partition: int | None
) -> list[PartitionOffsetChange]:
    """Returns the old and the new position of each partition that is not yet at the target."""
    return [move for move in targets(broker, consumer, topics, to, partition) if move.is_move]


def targets(
    broker: Broker, consumer: StoredConsumer, topics: Sequence[str], to: StartAt | int, partition: int | None
) -> list[PartitionOffsetChange]:
    """Returns the old and the new position of each partition, even if they are equal."""
    lags = [lag for lag in broker.lag(consumer.group, topics) if partition in (None, lag.partition)]
    if not lags:
        raise ConfigError(f"the broker has no such partition of {', '.join(topics) or 'any topic'}")
    if isinstance(to, int):
        if len(lags) > 1:
            raise ConfigError("an offset applies to a single partition; add --topic and --partition")
        [lag] = lags
        if not lag.low <= to <= lag.high:
            raise ConfigError(f"{lag.topic}[{lag.partition}] has the offsets {lag.low} to {lag.high}, not {to}")
        for first, end in lag.gaps:
            if first < to < end:
                raise ConfigError(f"{lag.topic}[{lag.partition}] has no offset {to}: its offsets jump from {first} to {end}")
        starts = {Partition(lag.topic, lag.partition): to}
    else:
        starts = broker.starts(topics, to)
    return [PartitionOffsetChange(lag, starts[Partition(lag.topic, lag.partition)]) for lag in lags]


def effect(
    database: AdminDatabase,
    broker: Broker,
    consumer: StoredConsumer,
    declared: Consumer | None,
    moves: Sequence[PartitionOffsetChange],
) -> OffsetResetPreview:
    """Predicts what a position reset would do. Reads the records between the old and the new positions, at most
    ``LOOKED_AT_MAX``, and looks them up in the inbox."""
    admin = database.store.admin
    counts = Counter[str]()
    looked_at = 0
    reader = None if declared is None else database.ask(reader_of(admin, declared, consumer))
    forgotten_until = database.ask(coverage.answered(admin, consumer.id)).purged_until
    if declared is not None and not declared.inbox:
        forgotten_until = database.ask(coverage.last_read(admin, consumer.id))
    for move in moves:
        lag = move.lag
        to = move.to
        recovers = move.recovers(consumer)
        before = min(max(lag.position, lag.low), lag.high)
        if recovers and to <= before and consumer.handled:
            before = lag.high
        for page in pages(broker, lag.topic, lag.partition, min(before, to), max(before, to)):
            if looked_at >= LOOKED_AT_MAX:
                return OffsetResetPreview(whole=False, **counts)
            looked_at += len(page)
            messages = [_message(reader, record) for record in page]
            names = [None if message is None else (message.source, message.id) for message in messages]
            known = database.ask(database.store.inbox.known(consumer.id, [name for name in names if name is not None]))
            new = [(record, message) for record, message, name in zip(page, messages, names, strict=True) if name not in known]
            unknown = [
                record for record, message in new if declared is None or message is None or message.type in declared.handlers
            ]
            counts.update(ignored=len(new) - len(unknown))
            old = sum(0 < record.timestamp_ms <= 1000 * forgotten_until for record in unknown)
            if to > before:
                counts.update(skipped=len(unknown))
            elif recovers:
                counts.update(dropped=len(page) - len(new), again=len(unknown) - old, doubtful=old)
            else:
                counts.update(dropped=len(page) - len(new), again=len(unknown), forgotten=old)
    return OffsetResetPreview(whole=True, **counts)


def _message(reader: ConsumerReader | None, record: Record) -> Message | None:
    """Returns the message as the consumer reads it, or None if the record cannot be decoded."""
    try:
        return from_record(record) if reader is None else reader.message(record)
    except Undecodable:
        return None


def reset(
    database: AdminDatabase,
    broker: Broker,
    consumer: StoredConsumer,
    changes: Sequence[PartitionOffsetChange],
    actor: AuditActor,
    to: StartAt | int,
) -> None:
    """Sets a consumer's positions, and writes the audit row. Erased events stay erased. Skipped events do not count as missing.
    Records that are read again after their position was lost are marked as old copies. ``to`` is the target of the ``changes``.
    The audit row also lists those that move nothing, since workers and ``health`` learn from it that an operator has chosen the
    position.

    Raises OperatorCommandRefused while a handler runs, even if its worker has left the group. A run that this check misses,
    such as that of a frozen worker, is prevented from committing afterwards, since it would commit out of order.
    """
    refuse_running_handlers(database, consumer)
    admin = database.store.admin
    moves = [change for change in changes if change.is_move]
    database.transact(partial(erased_ids.discard_for, admin, consumer.id, {move.lag.topic for move in moves}))
    notes = list[Note]()
    for topic in sorted({move.lag.topic for move in moves}):
        topic_moves = [move for move in moves if move.lag.topic == topic]
        lost = [move.lag.partition for move in topic_moves if move.recovers(consumer)]
        back = [move for move in topic_moves if not move.recovers(consumer) and move.to < move.lag.position]
        chosen = [move.lag.partition for move in back]
        database.transact(partial(coverage.note_recovery, admin, consumer.id, topic, lost=lost, chosen=chosen))
        notes += _steps_for_skipped_events(database, broker, consumer, topic_moves, to)
        if back:
            notes += _steps_for_rewind(database, broker, consumer, back)
    for move in moves:
        broker.set_position(consumer.group, RecordPosition(move.lag.topic, move.lag.partition, move.to))
        # Void the start markers after each move, since the next move may fail.
        database.transact(partial(void_markers, database.store, consumer))
    for note in notes:
        database.transact(note)
    detail = {"moves": [change.as_json() for change in sorted(changes, key=lambda one: not one.is_move)[:100]]}
    database.transact(lambda: audit(database.store.admin, actor, "consumers reset", consumer.name, detail))


def refuse_running_handlers(database: AdminDatabase, consumer: StoredConsumer) -> None:
    """Raises OperatorCommandRefused if a handler of the consumer is running."""
    if busy := _busy_workers(database, consumer):
        raise OperatorCommandRefused(
            f"a handler of {consumer.name} is still running in {', '.join(busy[:3])} (host:process:start); stop the "
            "consumer's workers, and wait until they have exited"
        )


def _busy_workers(database: AdminDatabase, consumer: StoredConsumer) -> list[str]:
    """Returns the workers that are running a handler of the consumer.

    Behind a pooler, a killed worker looks busy until some process has observed that its heartbeat has stopped. All other
    observers may be stopped, so this function watches until each heartbeat has changed or is gone.
    """
    store = database.store
    watch = FrozenSessionDetector(_WATCH_LEASE_S)
    began_s = time.monotonic()
    still = set(database.ask(store.sessions.heartbeats()))
    while True:
        busy = sorted({run.worker for run in database.ask(store.inbox.markers(consumer.id, "")) if run.is_working})
        watched_s = time.monotonic() - began_s
        if not (busy and still) or watched_s > 2 * max(heartbeat.lease_s for heartbeat in still) + _WATCH_LEASE_S:
            return busy
        database.ask(store.sessions.end_frozen(watch, time.monotonic))
        time.sleep(_LOOK_S)
        still &= set(database.ask(store.sessions.heartbeats()))


def void_markers(store: Store, consumer: StoredConsumer) -> Steps[None]:
    """Keeps the runs that have begun, such as those of a frozen worker, from committing."""
    runs = yield from store.inbox.markers(consumer.id, "")
    for worker in sorted({run.worker for run in runs}):
        yield from store.inbox.void(worker, [run.id for run in runs if run.worker == worker])


def _steps_for_skipped_events(
    database: AdminDatabase,
    broker: Broker,
    consumer: StoredConsumer,
    moves: Sequence[PartitionOffsetChange],
    target: StartAt | int,
) -> list[Note]:
    """Returns the steps that record which events of one topic are skipped: their ids, or the time if they are too many.
    In a topic that is new to the consumer, the events before ``target`` that the broker has lost or removed are skipped too."""
    at = target.at if isinstance(target, StartAt) else "latest"
    if at == "earliest":
        return []
    admin = database.store.admin
    topic = moves[0].lag.topic
    now_s = database.ask(coverage.answered(admin, consumer.id)).now_s
    ago_s = max(0.0, now_s - at.timestamp()) if isinstance(at, datetime) else 0.0
    spans = [(lag.partition, begin, to) for lag, to in moves if to > (begin := max(lag.position, lag.low))]
    by_time: list[Note] = [partial(coverage.note_start, admin, consumer.id, topic, skipped=True, ahead_s=-ago_s)]
    if topic not in consumer.topics or (spans and not has_manifests(broker, topic)):
        return by_time
    names, whole = _names_in(broker, topic, spans)
    return [partial(coverage.note_dropped, admin, consumer.id, page) for page in names] if whole else by_time


def _steps_for_rewind(
    database: AdminDatabase, broker: Broker, consumer: StoredConsumer, moves: Sequence[PartitionOffsetChange]
) -> list[Note]:
    """Returns the steps that record that events of one topic are no longer skipped after a rewind. Events without a handler
    were never looked up in the inbox, so if there were any, verification starts again from now."""
    admin = database.store.admin
    topic = moves[0].lag.topic
    names, _ = _names_in(broker, topic, [(lag.partition, to, lag.position) for lag, to in moves])
    notes: list[Note] = [partial(coverage.forget_dropped, admin, consumer.id, page) for page in names]
    if database.ask(coverage.answered(admin, consumer.id)).ignored:
        notes.append(partial(verify_from_now, admin, consumer.id, topic))
    return notes


def _names_in(broker: Broker, topic: str, spans: Sequence[tuple[int, int, int]]) -> tuple[list[list[tuple[str, str]]], bool]:
    """Returns the (source, id) of the events in these offset ranges, in pages, and whether all were read. Resent copies are
    left out, since a copy may be addressed to another consumer."""
    names: list[list[tuple[str, str]]] = []
    looked_at = 0
    for page in (page for span in spans for page in pages(broker, topic, *span)):
        looked_at += len(page)
        if looked_at > LOOKED_AT_MAX:
            return names, False
        messages = (_message(None, record) for record in page if resent.HEADER not in dict(record.headers))
        names.append([(message.source, message.id) for message in messages if message is not None])
    return names, True
