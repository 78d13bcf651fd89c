"""Lists, pauses, resumes, resets and forgets consumers."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import Any, NamedTuple

from bothends.admin.audit import Actor, Refused, audit, consumer_row, counted, named
from bothends.admin.console import Console, Database
from bothends.admin.records import pages
from bothends.admin.text import amount
from bothends.admin.topics import has_manifests
from bothends.brokers.contract import Broker, Lag, Partition, StartAt
from bothends.codecs import resent
from bothends.codecs.cloudevents import from_record
from bothends.errors import ConfigError, PublishError, Undecodable
from bothends.foreign import for_every_record
from bothends.message import Record, RecordPosition
from bothends.service import Consumer, Service
from bothends.service.rules import GAP_PATIENCE_MAX
from bothends.stores.carried_over import Carried, carried
from bothends.stores.common.sequences import wait_longer
from bothends.stores.consumers import WORKER_GONE_S, Recorded, seen
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps
from bothends.stores.verifying import note_dropped, note_start

__all__ = [
    "LOOKED_AT_MAX",
    "Effect",
    "Move",
    "as_carried",
    "belongings",
    "check_handled",
    "consumers",
    "detach",
    "effect",
    "forget",
    "forgettable",
    "moves",
    "of_worker",
    "reset",
    "set_paused",
    "target",
    "unread_retries",
    "workers",
]

_LIST_MAX = 1_000
LOOKED_AT_MAX = 100_000
"""Largest number of records that are read to predict the result of a reset."""


def consumers(admin: AdminSteps, services: Sequence[str]) -> Steps[list[dict[str, Any]]]:
    """Returns the consumers of these services that have run on this database, by name. Only workers count
    ``processed``: it is None for a consumer that only ``inbox.add`` has used."""
    found = yield admin.sql(
        "select name, group_name, service, owner, topics, start_at, {at:started_at}, paused, processed from {s}.consumers "
        f"order by name limit {_LIST_MAX}"
    )
    rows = named(found, "consumer group service owner topics start started_at paused processed")
    return [
        row
        | {"paused": bool(row["paused"]), "processed": None if row["topics"] == "[]" and not row["start"] else row["processed"]}
        for row in rows
        if row["service"] in services
    ]


def workers(admin: AdminSteps, name: str) -> Steps[list[dict[str, Any]]]:
    """Returns the live workers of a consumer, with the seconds since the last report of each."""
    found = yield from seen(admin, "worker", (yield from consumer_row(admin, name)).id)
    return [{"worker": worker, "age_s": round(age_s, 1)} for worker, age_s in sorted(found.items()) if age_s <= WORKER_GONE_S]


def of_worker(console: Console, name: str) -> tuple[Service, str]:
    """Returns what ``console.consumer`` does. Raises ConfigError for a consumer whose messages no worker fetches."""
    service, full = console.consumer(name)
    if console.loop(service, full) is not None:
        raise ConfigError(
            f"no worker has run {full}, only inbox.add has used it; stop, start or rewind the program that calls inbox.add"
        )
    return service, full


def as_carried(consumer: Consumer, note: Carried | None) -> Consumer:
    """Returns the consumer with the format by which it reads its records. ``note`` says whether it was carried over."""
    if note is None or not note.foreign or consumer.format is None:
        return consumer
    return replace(consumer, format=for_every_record(consumer.format))


def set_paused(admin: AdminSteps, name: str, paused: bool, actor: Actor) -> Steps[bool]:
    """Pauses or resumes a consumer. Returns False, and writes no audit row, if it was in that state already."""
    number = (yield from consumer_row(admin, name)).id
    done = yield admin.sql(
        "update {s}.consumers set paused = :paused where id = :id and paused <> :paused", id=number, paused=paused
    )
    if done.count != 1:
        return False
    if not paused:  # no missing version could come meanwhile
        since = yield admin.sql(
            "select {age:at} from {s}.audit where verb = 'consumers pause' and target = :target order by at desc limit 1",
            target=name,
        )
        for (paused_s,) in since.rows:
            yield from wait_longer(admin, number, max(0.0, float(paused_s)), GAP_PATIENCE_MAX.total_seconds())
    yield from audit(admin, actor, "consumers pause" if paused else "consumers resume", name, {})
    return True


def detach(admin: AdminSteps, name: str, actor: Actor) -> Steps[None]:
    """Gives a copied database a new identity, since the consumer groups belong to the original."""
    yield admin.sql(
        "insert into {s}.meta (name, value) values ('id', :id) on conflict (name) do update set value = excluded.value",
        id=uuid.uuid4().hex[:16],
    )
    # A consumer that was carried over, and has not run since, names no database yet.
    yield admin.sql("update {s}.consumers set database = 'original' where database = '' and topics <> '[]'")
    yield from audit(admin, actor, "consumers detach", name, {})


def belongings(admin: AdminSteps, consumer: int) -> Steps[dict[str, int]]:
    """Counts the rows that ``forget`` would remove, by kind. Counts stop at 10,000."""
    counts = {}
    for kind, rows in (
        ("inbox", "inbox where"),
        ("effects", "effects where"),
        ("parked", "parked where"),
        ("dead", "dead_letters where state = 'open' and"),
    ):
        counts[kind] = yield from counted(admin, f"{{s}}.{rows} consumer = :consumer", consumer=consumer)
    lost = yield admin.sql(
        "select cast(sum(count) as bigint) from {s}.manifests where consumer = :consumer and missing = true", consumer=consumer
    )
    return counts | ({"missing": lost.rows[0][0]} if lost.rows[0][0] else {})


def unread_retries(console: Console, service: Service, row: Recorded) -> dict[str, int | None]:
    """Counts as ``retries`` the records in the retry topics of the release ``deacb9c`` that no worker has read or taken over.
    The count is None if the broker does not tell. Returns no count for a consumer without such topics."""
    database = console.database(service)
    note = database.ask(carried(database.store.admin, row))
    if note is None or note.done or not (topics := note.retry_topics()):
        return {}
    try:
        broker = console.answering_broker(service)
        lags = broker.lag(note.group, there) if (there := list(broker.topic_ids(topics))) else []
    except (ConfigError, PublishError):
        return {"retries": None}
    return {
        "retries": sum(
            lag._replace(position=max(lag.position, note.positions.get(f"{lag.topic}:{lag.partition}", -1))).unread
            for lag in lags
        )
    }


def check_handled(name: str, counts: Mapping[str, int | None]) -> None:
    """Raises Refused if the consumer has messages that would never be handled after ``forget``."""
    if (retries := counts.get("retries", 0)) != 0:
        raise Refused(
            f"{name} has {'an unknown number of' if retries is None else retries} unread messages in its retry topics, which "
            f"would never be handled; start a worker of it once, which takes them over, or add --unhandled"
        )
    if (queued := counts.get("queued", 0)) != 0:
        raise Refused(
            f"{name} has {'an unknown number of' if queued is None else queued} messages in its queues, which would "
            f"be deleted; let a worker of it finish them, or add --unhandled"
        )
    if lost := counts.get("missing"):
        raise Refused(
            f"{name} is missing {amount(lost, 'event')}, which would never be handled; `bothends missing list` shows "
            f"them: let another consumer have them, or add --unhandled"
        )
    if counts["parked"] or counts["dead"]:
        raise Refused(
            f"{name} has {amount(counts['parked'] or 0, 'parked message')} and "
            f"{amount(counts['dead'] or 0, 'open dead letter')}, which would never be handled. If another consumer goes on "
            f"with its work, give that one aliases=[{name!r}]; else discard them (`bothends dead discard ID --consumer {name}`)"
            f", or add --unhandled"
        )


def forget(admin: AdminSteps, name: str, actor: Actor, *, unhandled: bool = False) -> Steps[None]:
    """Marks a consumer as forgotten. From then on no name leads to it, and ``purge_forgotten`` removes its rows.

    Events that it emitted and audit rows stay. Raises Refused if it has parked messages or open dead letters, unless
    ``unhandled`` is true.
    """
    row = yield from consumer_row(admin, name)
    counts = yield from belongings(admin, row.id)
    if not unhandled:
        check_handled(row.name, counts)
    yield admin.sql(
        "update {s}.consumers set service = '', name = :mark, group_name = :mark, former = '[]' where id = :id",
        id=row.id,
        mark=f"forgotten:{row.id}",
    )
    yield from audit(admin, actor, "consumers forget", row.name, {"group": row.group, **counts})


def forgettable(console: Console, name: str) -> tuple[Service, Recorded | None]:
    """Returns the record of a consumer by its name, or None for a consumer group that only the broker knows.

    Raises ConfigError if there is neither, and if the code still declares the consumer.
    """
    for service in console.app.services:
        full = console.app.settings[service.name].group_prefix + name
        row = console.recorded(service, name, full)
        if row is not None and row.service != service.name:
            continue
        names = row.names if row is not None and not row.loop else {name, full}
        if any(names.intersection(console.names(consumer)) for consumer in service.consumers.values()):
            raise ConfigError(
                f"{name} is declared in {console.app.name}, and would handle every event again at its next start: remove it "
                f"from the code first"
            )
        if row is not None or (console.app.settings[service.name].broker_url and name in console.broker(service).abandoned()):
            return service, row
    console.consumer(name)  # raises an error that lists the consumers
    raise ConfigError(f"no consumer {name!r}")


class Move(NamedTuple):
    """One partition, and the offset to which its position moves."""

    lag: Lag
    to: int

    def as_json(self) -> dict[str, object]:
        return self.lag.as_json() | {"to": self.to}


class Effect(NamedTuple):
    """Counts what a reset would do with the records between the old and the new positions."""

    again: int = 0
    """Will be handled, although they are before the old position."""
    dropped: int = 0
    """Will be read again and dropped, since the inbox has them."""
    skipped: int = 0
    """Will never be handled."""
    whole: bool = True
    """Whether all records were read, within the limit."""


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
            f"a position is earliest, latest, an offset, or a time with its zone, as 2026-03-01T12:00:00Z; not {text!r}"
        )
    return StartAt(at)


def moves(broker: Broker, consumer: Recorded, topics: Sequence[str], to: StartAt | int, partition: int | None) -> list[Move]:
    """Returns the old and the new position of each partition that is not yet at the target."""
    lags = [lag for lag in broker.lag(consumer.group, topics) if partition in (None, lag.partition)]
    if not lags:
        raise ConfigError(f"the broker has no such partition of {', '.join(topics) or 'any topic'}")
    if isinstance(to, int):
        if len(lags) > 1:
            raise ConfigError("an offset means one partition: add --topic and --partition")
        [lag] = lags
        if not lag.low <= to <= lag.high:
            raise ConfigError(f"{lag.topic}[{lag.partition}] has the offsets {lag.low} to {lag.high}, not {to}")
        for first, end in lag.gaps:
            if first < to < end:
                raise ConfigError(f"{lag.topic}[{lag.partition}] has no offset {to}: its offsets leap from {first} to {end}")
        starts = {Partition(lag.topic, lag.partition): to}
    else:
        starts = broker.starts(topics, to)
    found = [Move(lag, starts[Partition(lag.topic, lag.partition)]) for lag in lags]
    return [move for move in found if move.lag.position != move.to]


def effect(database: Database, broker: Broker, consumer: Recorded, declared: Consumer | None, moves: Sequence[Move]) -> Effect:
    """Reads the records between the positions, at most ``LOOKED_AT_MAX``, and looks them up in the inbox."""
    again = dropped = skipped = looked_at = 0
    note = database.ask(carried(database.store.admin, consumer))
    declared = declared and as_carried(declared, note)
    for lag, to in moves:
        before = min(max(lag.position, lag.low), lag.high)
        for page in pages(broker, lag.topic, lag.partition, min(before, to), max(before, to)):
            if looked_at >= LOOKED_AT_MAX:
                return Effect(again, dropped, skipped, whole=False)
            looked_at += len(page)
            names = [_name(declared, record if note is None else note.as_then(record)) for record in page]
            known = database.ask(database.store.inbox.known(consumer.id, [name for name in names if name is not None]))
            handled = sum(name in known for name in names)
            if to < before:
                again, dropped = again + len(page) - handled, dropped + handled
            else:
                skipped += len(page) - handled
    return Effect(again, dropped, skipped)


def _name(declared: Consumer | None, record: Record) -> tuple[str, str] | None:
    """Returns (source, id) as the inbox stores them, or None if the record cannot be decoded."""
    try:
        format = declared.format if declared is not None else None
        message = from_record(record) if format is None else format.message(record)
    except Undecodable:
        return None
    return message.source, message.id


def reset(database: Database, broker: Broker, consumer: Recorded, moves: Sequence[Move], actor: Actor) -> None:
    """Sets the positions, and writes the audit row. Events that it skips do not count as missing."""
    forward = [move for move in moves if move.to > max(move.lag.position, move.lag.low)]
    notes = [
        note
        for topic in sorted({move.lag.topic for move in forward})
        for note in _skipping(database.store.admin, broker, consumer, [one for one in forward if one.lag.topic == topic])
    ]
    for move in moves:
        broker.set_position(consumer.group, RecordPosition(move.lag.topic, move.lag.partition, move.to))
    for note in notes:
        database.transact(note)
    detail = {"moves": [move.as_json() for move in moves[:100]]}
    database.transact(lambda: audit(database.store.admin, actor, "consumers reset", consumer.name, detail))


def _skipping(admin: AdminSteps, broker: Broker, consumer: Recorded, moves: Sequence[Move]) -> list[Callable[[], Steps[None]]]:
    """Returns the steps that record which events of one topic are skipped: their ids, or the time if they are too many.
    A resent copy says nothing about its event: it may be for another consumer."""
    topic, spans = moves[0].lag.topic, [(move.lag.partition, max(move.lag.position, move.lag.low), move.to) for move in moves]
    by_time: list[Callable[[], Steps[None]]] = [partial(note_start, admin, consumer.id, topic, skipped=True)]
    if not has_manifests(broker, topic):
        return by_time
    by_id: list[Callable[[], Steps[None]]] = []
    looked_at = 0
    for page in (page for span in spans for page in pages(broker, topic, *span)):
        looked_at += len(page)
        if looked_at > LOOKED_AT_MAX:
            return by_time
        names = [_name(None, record) for record in page if resent.find(record.headers) is None]
        by_id.append(partial(note_dropped, admin, consumer.id, list(filter(None, names))))
    return by_id
