"""Validates a consumer and records it in its database and at its broker, before its worker reads anything.

The poll thread does this, together with the other starting workers of the process (``joint_start.py``).

A declared consumer continues the row of the table ``consumers`` that has its name or an alias. A new name is refused if it
would accidentally make the consumer start from the beginning. A forgotten consumer that returns gets a new row, and the
position that was kept for it (``returning.py``).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Sequence
from contextlib import closing
from dataclasses import dataclass
from datetime import datetime
from functools import partial

from bothends.base.config.urls import address_of
from bothends.base.registry import ConfluentRegistryClient
from bothends.brokers.contract import Broker, DatabaseId, Lag, StartAt
from bothends.brokers.queue.subscription import check_consumer
from bothends.core import consequences
from bothends.engine.handling.running.sqlalchemy_orm import check_factory
from bothends.engine.repairs.inbox_retention import keep_from_windows, note_purgeable
from bothends.engine.repairs.topic_records import has_unread
from bothends.engine.worker.handler_coverage import HandlerActivePeriodRecorder, former_types
from bothends.engine.worker.hooks import LegacyMessageIdScheme, WorkerFeatureHooks
from bothends.engine.worker.joint_start import FROZEN_S, LOCK_S, StartingWorker, StartStage
from bothends.engine.worker.maintenance import process_name
from bothends.engine.worker.moved_handlers import check_moves, declared_as, handler_names
from bothends.engine.worker.returning import restore_position
from bothends.engine.worker.stall_detector import note_start
from bothends.errors import ConfigError, PositionLost, PublishError
from bothends.service import Consumer
from bothends.service.assumed_topic import warn_of_assumed_topic
from bothends.service.verifiable import cannot_verify
from bothends.stores import Store, kept_positions, schema, worker_types
from bothends.stores.common.hosts import ConnectionFactory
from bothends.stores.common.sequences import after_absence
from bothends.stores.consumers import StoredConsumer, by_name, has_inbox_rows, recorded
from bothends.stores.coverage import LostOffsetReplayRange, has_unverified_events, note_no_inbox, note_recovery, recoveries
from bothends.stores.erasure import erased_ids
from bothends.stores.inbox_types import ConsumerRow
from bothends.stores.kept_positions import KeptPosition
from bothends.stores.operations import replay_rows
from bothends.stores.steps import Steps, run
from bothends.telemetry import logs

_PING_S = 5.0
_log = logs.get("worker")


def find_consumer_row(
    consumer: Consumer, prefix: str, database: str, recorded: Sequence[StoredConsumer], services: Collection[str] | None = None
) -> StoredConsumer | None:
    """Returns the row that the consumer continues, found by its name or a former one; None if the consumer is new. In a
    copy of the database the prefix may differ: the copy then has a consumer group of its own, and an inbox that knows
    what was handled. ``services`` are the names of the application's services, if they are known.

    Raises ConfigError if another declared consumer has that row, or if a new name would handle events again that the same
    consumer has handled under its old name.
    """
    name = prefix + consumer.name
    row = by_name(recorded, name, *consumer.former_names(prefix))
    others = [prefix + other.name for other in consumer.service.consumers.values() if other is not consumer]
    if row is not None:
        if taken := sorted(row.names.intersection(others)):
            raise ConfigError(
                f"consumer {name} would share the inbox of {taken[0]}, which was called {name} before, or has that name in its "
                f"aliases: give {consumer.short_name!r} a name of its own, and let only one consumer have an alias"
            )
        return row
    service = consumer.service
    undeclared = [other for other in recorded if other.service == service.name and not declared_as(service, prefix, other)]
    if moved := next((other for other in undeclared if other.name.endswith(consumer.name)), None):
        if moved.is_copy(database) or not moved.topics:
            return moved
        raise _changed_prefix_error(consumer, prefix, moved.name)
    for candidate in recorded:
        if not candidate.handled or set(candidate.topics).isdisjoint(consumer.topics):
            continue
        if candidate in undeclared:
            raise _renamed_consumer_error(consumer, name, candidate.name)
        namesake = candidate.name.endswith(f"{candidate.service}.{consumer.short_name}")
        if namesake and services is not None and candidate.service not in services and consumer.start != "latest":
            raise _renamed_service_error(consumer, name, candidate.name)
    return None


def _renamed_service_error(consumer: Consumer, name: str, known: str) -> ConfigError:
    return ConfigError(
        f"consumer {name} has never run on this database, but {known} has handled the same topics here. If the service was "
        f"renamed, declare consumer({consumer.short_name!r}, ..., aliases=[{known!r}]), or every old event would take effect "
        f'again. If these are two services, give the new consumer another name, or start="latest"'
    )


def _renamed_consumer_error(consumer: Consumer, name: str, known: str) -> ConfigError:
    return ConfigError(
        f"consumer {name} has never run on this database, but {known} has handled the same topics, and the code no longer "
        f"declares it. If {name} is its new name, declare consumer({consumer.short_name!r}, ..., aliases=[{known!r}]): then "
        f"it continues where {known} stopped. If it is another consumer, run `bothends consumers forget {known}` first; if "
        f"{known} is still in use, name the module that declares it in include=. Otherwise events that were handled could be "
        f"handled again. {consequences.FORGET}"
    )


def _changed_prefix_error(consumer: Consumer, prefix: str, known: str) -> ConfigError:
    before = known.removesuffix(consumer.name)
    return ConfigError(
        f"consumer {prefix}{consumer.name} has never run on this database, where it is registered as {known}: group_prefix "
        f"was changed from {before!r} to {prefix!r}, and with an empty inbox every event in its topics would take effect "
        f"again; set group_prefix (BOTHENDS_GROUP_PREFIX) back to {before!r}, or give consumer({consumer.short_name!r}, ...) "
        f"aliases=[{known!r}]: then it takes over the position and the inbox. In a snapshot of another environment's server "
        "run `bothends consumers detach` instead"
    )


@dataclass(frozen=True)
class ConsumerRegistrationResult:
    """What a worker learns from the database when it registers its consumer at the start."""

    row: ConsumerRow
    database: DatabaseId
    inherited: LegacyMessageIdScheme | None
    now_s: float
    """The database's time, in Unix seconds."""
    recovered: dict[str, LostOffsetReplayRange]
    """By topic, the records that are read again because the broker lost the position. ``claim_group`` may add entries before
    any record is read."""
    former_types: dict[str, float]
    has_unverified_events: bool
    read_at: float
    """When ``now_s`` was read, by the monotonic clock."""


def check_configuration(
    consumer: Consumer, broker: Broker, registry: ConfluentRegistryClient | None, *, has_loop: bool
) -> None:
    """Raises ConfigError for a consumer that can never work."""
    if not consumer.handlers:
        raise ConfigError(f"consumer {consumer.name} has no handler; is its module named in include=?")
    if consumer.is_async and not has_loop:
        raise ConfigError(f"consumer {consumer.name} has coroutine handlers; give the worker the event loop they run on")
    if consumer.dead_letter_topic in consumer.topics:
        raise ConfigError(f"consumer {consumer.name} reads its own dead letters; give dead_letter_topic= another topic")
    check_consumer(consumer, broker)
    if registry is not None and not registry.url:
        raise ConfigError(f"consumer {consumer.name} reads Avro, which needs a schema registry; set BOTHENDS_REGISTRY_URL")
    check_factory(consumer)
    consumer.check_versions()
    warn_of_assumed_topic(consumer)


def register(
    consumer: Consumer,
    store: Store,
    broker: Broker,
    *,
    prefix: str,
    adopt: bool,
    services: Sequence[str] | None,
    go_on: Callable[[], bool],
    connect: ConnectionFactory | None = None,
    succeeds: bool = False,
    features: WorkerFeatureHooks,
    start: StartingWorker | None = None,
) -> ConsumerRegistrationResult | None:
    """Finds or creates the consumer's row in the database, and records its declaration. Returns None if ``go_on()`` returns
    False while the consumer is being migrated from an earlier release."""
    name = prefix + consumer.name
    start = start or StartingWorker(store, name)
    inherited = None
    connection = (connect or store.connect)(name=f"bothends {consumer.name} start")
    try:
        start.read(schema.needing(store), connection)
        database = DatabaseId(start.read(store.inbox.database(), connection), address_of(store.url))
        find = partial(find_consumer_row, consumer, prefix, database.id, services=services)
        rows = start.read(recorded(store.admin.table), connection)
        if any(stored.is_copy(database.id) for stored in rows):
            start.run(store.admin.repair_sequences(), connection)
        known = find(rows)
        group = name if known is None else known.group_for(name, database.id, adopt=adopt)
        has_backlog = partial(_has_backlog, broker, group) if broker.features.positions else None
        start.run(check_moves(store.admin, consumer, prefix, known, rows, services, has_backlog), connection)
        # Skip this for a detached copy of the database. It must be able to leave the reply topic of its original.
        if known is not None and group == known.group:
            start.run(features.check_restart(store.admin, consumer, known), connection)
        if consumer.topics and (adopt or known is None or not known.topics or group != known.group):
            # Claim the group before anything is recorded, because another database may own it.
            broker.claim(group, database, adopt=adopt)
            start.note_step()
        kept = None
        if known is None and consumer.topics:
            kept = start.read(kept_positions.find(store.admin, {name, *consumer.former_names(prefix)}), connection)
        if kept is not None and broker.features.positions and not consumer.sets_start:
            restore_position(consumer, broker, group, kept, start.note_step)
        if known is not None:
            # Migrate before the topics are recorded, because ``status`` counts the lag of the old retry topics until then.
            upgrade = features.upgrade(
                consumer, name, known, store, connection, broker, partial(start.read, connection=connection)
            )
            if not all(go_on() for _ in upgrade.steps()):
                return None
            inherited = upgrade.inherited()
        periods = HandlerActivePeriodRecorder(store.admin, consumer, prefix, known, rows)
        periods.read_broker_positions(broker, group, start, connection)
        new_topics = set(consumer.topics).difference(known.topics if known else ())
        record = partial(_record_consumer, consumer, store, prefix, database.id, adopt, find, periods, kept, new_topics)
        # A consumer that takes a new name must see the other registrations, because one of them may take the same row.
        keeps_name = not consumer.aliases if known is None else known.name == name
        row = start.write(StartStage.REGISTER, partial(record, is_alone=False), connection) if keeps_name else None
        if row is None:
            connection.begin()
            start.run(store.admin.give_way(LOCK_S, FROZEN_S), connection)
            row = start.run(record(is_alone=True), connection)
            connection.commit()
        keep_s = _read_inbox_keep_s(consumer, broker, start) if row.processed and consumer.topics else None
        note = partial(_note_start_and_load, consumer, store, name, row, database, inherited, keep_s, succeeds=succeeds)
        return start.write(StartStage.NOTE_START, note, connection) or start.run(note(), connection)
    finally:
        connection.rollback()
        connection.close()


def _record_consumer(
    consumer: Consumer,
    store: Store,
    prefix: str,
    database: str,
    adopt: bool,
    find: Callable[[list[StoredConsumer]], StoredConsumer | None],
    periods: HandlerActivePeriodRecorder,
    kept: KeptPosition | None,
    new_topics: Collection[str],
    *,
    is_alone: bool,
) -> Steps[ConsumerRow]:
    """Records the consumer, and the handlers and options with which it starts. Runs in the caller's transaction, which
    registers other consumers too unless it ``is_alone``."""
    yield from store.markers.lock_consumer(consumer.name)
    row = yield from store.inbox.register(
        name=prefix + consumer.name,
        service=consumer.service.name,
        owner=consumer.owner or "",
        start_at=consumer.start.isoformat() if isinstance(consumer.start, datetime) else consumer.start,
        topics=consumer.topics,
        former=consumer.former_names(prefix, own=True),
        database=database,
        adopt=adopt,
        find=find,
    )
    if kept is not None:
        if not consumer.sets_start:
            yield from kept_positions.hand_over(store.admin, kept, row.id)
        yield from kept_positions.delete(store.admin, kept)
    if new_topics and consumer.inbox:
        yield from erased_ids.discard_for(store.admin, row.id, new_topics)
    if consumer.topics:
        yield from periods.record_periods(row.id, is_alone=is_alone)
        yield from worker_types.note_first_starts(store.admin, store.inbox, row.id, consumer.handlers)
        yield from store.inbox.saw(row.id, "handler", handler_names(consumer))
        yield from worker_types.note_start(store.admin, row.id, process_name(), consumer.handlers)
    if consumer.reads_bands:
        yield from store.inbox.saw(row.id, "bands", [process_name()])
    # A release that did not verify deliveries may have run this consumer without an inbox. A replay also leaves it empty.
    if cannot_verify(consumer) or (
        row.processed
        and not (yield from has_inbox_rows(store.admin, row.id))
        and (yield from replay_rows.latest(store.admin, row.id)) is None
    ):
        yield from note_no_inbox(store.admin, row.id, consumer.topics)
    if consumer.sequenced:
        yield from after_absence(store.admin, row.id, consumer.gap_patience.total_seconds())
    return row


def _note_start_and_load(
    consumer: Consumer,
    store: Store,
    name: str,
    row: ConsumerRow,
    database: DatabaseId,
    inherited: LegacyMessageIdScheme | None,
    keep_s: float | None,
    *,
    succeeds: bool,
) -> Steps[ConsumerRegistrationResult]:
    """Records the start of a registered consumer's worker, reads what the worker needs to know, and writes its first progress
    report. Runs in or outside a transaction."""
    if keep_s is not None:
        yield from note_purgeable(store.admin, row.id, keep_s)
    yield from store.inbox.wake_schema(row.id)
    yield from note_start(store, row.id, name, database, succeeds=succeeds)
    recovered = yield from recoveries(store.admin, row.id)
    former = yield from former_types(store.admin, consumer, row.id)
    is_open = yield from has_unverified_events(store.admin, row.id)
    now_s = (yield from store.inbox.consumed(row.id, 0)).now_s
    return ConsumerRegistrationResult(row, database, inherited, now_s, recovered, former, is_open, time.monotonic())


def _has_backlog(broker: Broker, group: str, topic: str) -> bool:
    return any(has_unread(broker, lag, lag.high) for lag in broker.lag(group, [topic]))


def _read_inbox_keep_s(consumer: Consumer, broker: Broker, start: StartingWorker) -> float | None:
    try:
        return keep_from_windows(consumer, lambda topic: start.ask(("window", topic), partial(broker.window, topic)))
    except (ConfigError, PublishError) as error:  # a purge fails in the same way, and reports it
        _log.debug("retention_not_checked", error=error, consumer=consumer.name)
        return None


def claim_group(
    registration: ConsumerRegistrationResult,
    consumer: Consumer,
    store: Store,
    broker: Broker,
    connect: ConnectionFactory,
    start: StartingWorker,
) -> tuple[str, StartAt]:
    """Claims the consumer group. Returns the id of the broker's cluster, and where partitions without a position begin.
    Raises PositionLost if the broker has forgotten the positions of a consumer that has run."""
    row = registration.row
    topics = consumer.topics
    # Ping first, because a client subscribes to an unavailable broker without raising an error.
    start.ask("ping", partial(broker.ping, _PING_S))
    broker.claim(row.group, registration.database)
    cluster = start.ask("cluster", broker.cluster_id)
    has_run = broker.features.positions and row.processed and not row.first
    lags = start.read_lag(broker, row.group, topics if has_run else ())
    # Queue ids belong to one group, and a detached copy of the database has different ones.
    if not broker.features.positions:
        cluster = f"{cluster} {row.group}"
    elif has_run:
        if lags and all(lag.position < 0 for lag in lags):
            # Deleting a topic deletes its positions. If it is still the same topic, the reason for their loss is unknown.
            before = row.topic_ids
            now = broker.topic_ids(topics)
            for lag in lags:
                if row.broker not in ("", cluster) or not before or before.get(lag.topic) == now.get(lag.topic):
                    raise PositionLost(lag.topic, lag.partition, position=-1, low=lag.low, high=lag.high)
        if consumer.inbox:
            _note_lost_topics(registration, store, lags, connect)
    known = frozenset(() if row.first else row.topic_ids)
    if row.start_at in ("earliest", "latest"):
        return cluster, StartAt("earliest" if row.start_at == "earliest" else "latest", known)
    return cluster, StartAt(datetime.fromisoformat(row.start_at), known)


def _note_lost_topics(
    registration: ConsumerRegistrationResult, store: Store, lags: Sequence[Lag], connect: ConnectionFactory
) -> None:
    """Records a recovery for each topic that the consumer has read before, but has no position in. Such a topic is read from
    its start. It may have been empty until now, or a restore may have removed the position, so its records are treated as old
    copies."""
    row = registration.row
    placed = {lag.topic for lag in lags if lag.position >= 0}
    if lost := [lag for lag in lags if lag.unread and lag.topic not in placed and lag.topic in row.topic_ids]:
        with closing(connect(name=f"bothends {row.group} start")) as connection:
            for topic in sorted({lag.topic for lag in lost}):
                partitions = [lag.partition for lag in lost if lag.topic == topic]
                run(note_recovery(store.admin, row.id, topic, lost=partitions), connection)
            registration.recovered.update(run(recoveries(store.admin, row.id), connection))
