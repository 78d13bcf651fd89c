"""Keeps the version of each entity that a consumer has applied, and wakes messages that wait for it."""

import json
from collections.abc import Iterable, Mapping
from hashlib import sha256
from typing import NamedTuple

from bothends.stores.consumers import WORKER_GONE_S
from bothends.stores.dialect import SqlBuilder
from bothends.stores.rows import OrderingKey
from bothends.stores.steps import Steps


class VersionedEntityKey(NamedTuple):
    """An entity whose events carry version numbers: one key of one topic. A long key must be shortened by ``queue_key``."""

    topic: str
    key: str

    def gap_key(self, version: int, name: tuple[str, str]) -> OrderingKey:
        """Returns the ordering key under which the message ``name`` is parked until earlier versions arrive. Each such message
        gets its own key, so that it does not block those versions. These keys sort by version."""
        message = sha256(ascii(name).encode()).hexdigest()[:12]
        return OrderingKey(self.topic, False, f"{_prefix(self, version)}#{message}".encode())


JOB = VersionedEntityKey("(job)", "runs")
"""The pseudo-entity of a periodic job. Its version number is the Unix time up to which the job's runs are planned."""
_SCHEDULE = "(schedule)"
"""The topic of a periodic job's second row in ``sequences``. That row's key names a schedule, which is valid only while the
row's number equals that of ``JOB``: releases up to 0.3.0 have planned runs without recording the schedule."""


class PeriodicJobState(NamedTuple):
    """How far a periodic job's runs have been planned, and whether one is unfinished. Times are Unix seconds."""

    planned_s: int
    """The time up to which runs are planned; 0 if none ever was."""
    schedule: str | None
    """The key of the schedule that applies after ``planned_s``; None if that is not known."""
    is_open: bool
    """Whether one of its runs is unfinished."""
    now_s: int


def _prefix(entity: VersionedEntityKey, version: int) -> str:
    return f"{entity.key}#{version:019}"


def may_be_parked(texts: SqlBuilder, consumer: int, entity: VersionedEntityKey, version: int) -> Steps[bool]:
    """Returns whether this version of the entity arrived early and is parked, or may be among the parked messages of the
    entity's key, or the dead letter that holds that key."""
    parked = "exists (select 1 from {s}.parked where consumer = :consumer and topic = :topic"
    result = yield texts.sql(
        f"select {parked} and key > :low and key < :high and not keyed) or {parked} and key = :key and keyed) or exists "
        "(select 1 from {s}.blocked_keys where consumer = :consumer and topic = :topic and key = :key and keyed "
        "and state = 'held')",
        consumer=consumer,
        topic=entity.topic,
        key=entity.key.encode(),
        low=_prefix(entity, version).encode(),
        high=f"{_prefix(entity, version)}$".encode(),
    )
    return bool(result.rows[0][0])


def wait_longer(texts: SqlBuilder, consumer: int, seconds: float, most_s: float) -> Steps[None]:
    """Extends the wait of messages that are parked for a missing earlier version by ``seconds``, up to ``most_s`` from now.
    Skips locked keys. Runs in the caller's transaction."""
    where = "where consumer = :consumer and state = 'gap'"
    yield texts.change(
        "update {s}.blocked_keys set next_at = case when {earlier:next_at} < {in:most_s} then {earlier:next_at} "
        f"else {{in:most_s}} end {where} and (topic, keyed, key) in "
        f"(select topic, keyed, key from {{s}}.blocked_keys {where} {{skip}})",
        consumer=consumer,
        by=-seconds,
        most_s=most_s,
    )


def after_absence(texts: SqlBuilder, consumer: int, patience_s: float) -> Steps[None]:
    """Extends the wait of messages that are parked for a missing version by the time in which no worker ran. Runs in the
    caller's transaction, when a worker starts."""
    result = yield texts.sql("select {age:seen_at} from {s}.consumers where id = :id", id=consumer)
    if (away_s := float(result.rows[0][0])) > min(WORKER_GONE_S, patience_s):
        yield from wait_longer(texts, consumer, away_s, patience_s)


class EntityVersionSteps:
    """Step functions that read and advance the last version of each entity that a consumer has applied."""

    def __init__(self, texts: SqlBuilder) -> None:
        self._texts = texts

    def lock(self, consumer: int, entities: Iterable[VersionedEntityKey]) -> Steps[dict[VersionedEntityKey, int]]:
        """Returns the last applied version of each entity, 0 for a new one. In a transaction, it locks these rows until that
        ends; it may also run outside one."""
        result = yield from self._texts.upsert(
            "insert into {s}.sequences as q (consumer, topic, key) select :consumer, t, k from {rows:given t text, k text} "
            "where true order by t, k",
            unique="consumer, topic, key",
            update="reached = q.reached",
            returning="topic, key, reached",
            consumer=consumer,
            given=json.dumps([{"t": topic, "k": key} for topic, key in sorted(set(entities))]),
        )
        return {VersionedEntityKey(topic, key): reached for topic, key, reached in result.rows}

    def read(self, consumer: int, entities: Iterable[VersionedEntityKey]) -> Steps[dict[VersionedEntityKey, int]]:
        """Returns the last applied version of each entity, 0 for a new one, without locking or writing. Runs outside a
        transaction."""
        result = yield self._texts.sql(
            "select t, k, (select reached from {s}.sequences where consumer = :consumer and topic = t and key = k) "
            "from {rows:given t text, k text}",
            consumer=consumer,
            given=json.dumps([{"t": topic, "k": key} for topic, key in set(entities)]),
        )
        return {VersionedEntityKey(topic, key): reached or 0 for topic, key, reached in result.rows}

    def advance(self, consumer: int, entities: Mapping[VersionedEntityKey, int]) -> Steps[None]:
        """Stores each entity's last applied version, and makes parked messages due that waited for that version. Runs in the
        caller's transaction, after ``lock``."""
        for entity, reached in entities.items():
            query = "update {s}.sequences set reached = :reached where consumer = :consumer and topic = :topic and key = :key"
            yield self._texts.change(query, consumer=consumer, topic=entity.topic, key=entity.key, reached=reached)
            yield self._texts.change(
                "update {s}.blocked_keys set state = 'retrying', next_at = {now} where consumer = :consumer "
                "and topic = :topic and key > :low and key < :high and state = 'gap'",
                consumer=consumer,
                topic=entity.topic,
                low=_prefix(entity, 0).encode(),
                high=_prefix(entity, reached + 2).encode(),
            )

    def job(self, consumer: int) -> Steps[PeriodicJobState]:
        """Reads the planning state of a periodic job, without a lock. Runs outside a transaction."""
        result = yield self._texts.sql(
            "select (select reached from {s}.sequences where consumer = :consumer and topic = :topic and key = :key), "
            "(select 1 from {s}.blocked_keys where consumer = :consumer order by topic limit 1), {unix}, "
            "(select max(q.key) from {s}.sequences q where q.consumer = :consumer and q.topic = :schedule and q.reached = "
            "(select reached from {s}.sequences where consumer = :consumer and topic = :topic and key = :key))",
            consumer=consumer,
            schedule=_SCHEDULE,
            **JOB._asdict(),
        )
        reached, is_open, now_s, schedule = result.rows[0]
        return PeriodicJobState(reached or 0, schedule, bool(is_open), int(now_s))

    def advance_job(self, consumer: int, planned_s: int, schedule: str) -> Steps[None]:
        """Stores the time up to which a periodic job's runs are planned, and which schedule applies after it. Runs in the
        caller's transaction, after ``lock`` of ``JOB``."""
        yield from self.advance(consumer, {JOB: planned_s})
        query = "delete from {s}.sequences where consumer = :consumer and topic = :topic"
        yield self._texts.change(query, consumer=consumer, topic=_SCHEDULE)
        query = "insert into {s}.sequences (consumer, topic, key, reached) values (:consumer, :topic, :key, :reached)"
        yield self._texts.change(query, consumer=consumer, topic=_SCHEDULE, key=schedule, reached=planned_s)
