"""Records a consumer's coverage: the events that it must have handled. If a covered event is not in the consumer's inbox, it
has not run, here or in another consumer.

Only a covered event can be reported as missing, and only for such an event may a resent copy run (ADR 56). Coverage of a type
in a topic starts where the consumer began to read with a handler for that type, and ends when the handler is removed. Resets,
dismissals and purges move the start forward. Without a record, a consumer covers nothing.

Times are Unix seconds. Data of release 0.2.0 lacks the rows about handlers. The step functions run in
or outside a transaction.
"""

from __future__ import annotations

import json
import math
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from datetime import datetime
from typing import NamedTuple

from bothends.base.codecs import manifests
from bothends.base.codecs.cloudevents import is_name
from bothends.core.times import plausible_time
from bothends.stores import dated_rows, meta
from bothends.stores.consumers import seen
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps

NEVER = -1.0
"""A timestamp that is earlier than every event."""
NO_INBOX_S = 30.0
_ROWS_MAX = 10_000


class HandlerCoveragePeriod(NamedTuple):
    """The period during which a consumer has had a handler for one event type in one topic."""

    function: str
    noted: float
    read_until: float = NEVER
    """The timestamp of the newest record that the consumer read before it had the handler. Unlike an offset, it stays
    meaningful if the broker loses data."""
    after: float = NEVER
    """The database's time at which coverage starts, for cases in which the consumer's position does not determine that."""
    taken_over: float = NEVER
    """The time up to which the handler may have run in another consumer."""
    ended: float | None = None
    """When the handler was removed; None while it exists."""


class TopicHandlerPeriods(NamedTuple):
    """The coverage of one topic by one consumer, as its workers recorded it when they started."""

    stretches: Mapping[str, HandlerCoveragePeriod]
    """The period in which the consumer had a handler, by event type."""
    provable: bool = True
    """Whether the last worker that started had an inbox that stores the producers' event ids."""
    oldest: float | None = None
    """When the consumer subscribed to the topic, the broker still had every record after this time. None if that is unknown."""


class TopicReadingStartTime(NamedTuple):
    """When a consumer began to read a topic, or was last moved forward in it."""

    at: float
    skipped_until: float = NEVER
    """Events before this time have no inbox row, because an operator skipped them or because the consumer wrote none."""


class LostOffsetReplayRange(NamedTuple):
    """The records that a consumer reads again because the broker has lost its position: those of ``partitions`` up to the time
    ``until``."""

    until: float
    partitions: Sequence[int]


class ConsumerCoveredPeriods(NamedTuple):
    """The record from which a consumer's coverage is computed: for each topic and event type, the time after which the consumer
    must have handled every event."""

    now_s: float
    purged_until: float
    """The time up to which inbox rows were purged; 0 if none was."""
    first_start: float
    declared: str
    """The consumer's ``start=`` option at its first start, which later releases cannot change."""
    starts: Mapping[str, TopicReadingStartTime]
    topics: Mapping[str, TopicHandlerPeriods]
    ignored: Mapping[str, float]
    """By event type, when a worker last skipped an event for lack of a handler."""

    def start(self, topic: str) -> TopicReadingStartTime:
        return self.starts.get(topic, TopicReadingStartTime(self.first_start))

    def stretch(self, topic: str, type_: str) -> HandlerCoveragePeriod | None:
        return self.topics[topic].stretches.get(type_) if topic in self.topics else None

    def since(self, topic: str, type_: str) -> float:
        """Returns the publication time after which the consumer must have handled events of this topic and type; infinity if it
        covers none."""
        if (stretch := self.stretch(topic, type_)) is None or not self.topics[topic].provable:
            return math.inf
        return max(self.purged_until or NEVER, stretch.read_until, self.clocked(topic, type_))

    def clocked(self, topic: str, type_: str) -> float:
        """Returns the latest of the bounds in ``since`` that were read from a clock, not from a record, and so may be slightly
        off."""
        stretch = self.stretch(topic, type_) or HandlerCoveragePeriod("", NEVER)
        # During a deployment, an old worker without the handler may still skip events after a new worker has recorded the
        # handler.
        ignored_at = self.ignored.get(type_, NEVER)
        return max(stretch.after, ignored_at if ignored_at > stretch.noted else NEVER, self.given_until(topic, type_))

    def given_until(self, topic: str, type_: str) -> float:
        """Returns the time up to which events of this topic and type were left to another consumer, skipped on purpose, or run
        without an inbox."""
        stretch = self.stretch(topic, type_)
        return max(NEVER if stretch is None else stretch.taken_over, self.skipped_until(topic))

    def skipped_until(self, topic: str) -> float:
        """Returns the time up to which events of every type in the topic were skipped on purpose or run without an inbox."""
        start = self.start(topic)
        # Workers without a usable inbox keep moving ``start`` forward, so use the consumer's first start instead.
        if topic in self.topics and not self.topics[topic].provable:
            start = TopicReadingStartTime(self.first_start)
        chosen = NEVER if self.declared in ("", "earliest", "latest") else datetime.fromisoformat(self.declared).timestamp()
        return max(chosen, start.skipped_until, start.at if self.declared == "latest" else NEVER)

    def ended(self, topic: str) -> dict[str, float]:
        """Returns when each removed handler of the topic was removed, by event type."""
        stretches = self.topics[topic].stretches if topic in self.topics else {}
        return {type_: period.ended for type_, period in stretches.items() if period.ended is not None}

    def before_the_end(self) -> ConsumerCoveredPeriods:
        """Returns the coverage that applies to events published before their handler was removed. Events that workers ignored
        after the removal say nothing about the earlier ones, so they are left out."""
        return self._replace(ignored={})

    def without(self, topic: str, types: Container[str]) -> TopicHandlerPeriods:
        """Returns the topic's coverage with the handlers of ``types`` marked as removed now."""
        stretches = {
            type_: period._replace(after=self.clocked(topic, type_), ended=self.now_s)
            if type_ in types and period.ended is None
            else period
            for type_, period in self.topics[topic].stretches.items()
        }
        return self.topics[topic]._replace(stretches=stretches)


def answered(texts: SqlBuilder, consumer: int) -> Steps[ConsumerCoveredPeriods]:
    """Reads the consumer's coverage from the database."""
    query = "select {unix}, purged_until, {age:started_at}, start_at from {s}.consumers where id = :id"
    result = yield texts.sql(query, id=consumer)
    now_s, purged_until, age_s, declared = result.rows[0] if result.rows else (0.0, 0.0, 0.0, "")
    by_topic = yield from _read(texts, meta.ANSWERS, consumer)
    return ConsumerCoveredPeriods(
        now_s,
        purged_until,
        now_s - float(age_s),
        declared,
        (yield from _starts(texts, consumer)),
        {topic: _reading(row) for topic, row in by_topic.items()},
        {type_: now_s - ago_s for type_, ago_s in (yield from seen(texts, "ignored", consumer)).items()},
    )


def _reading(row: dated_rows.TimestampedMetaRow) -> TopicHandlerPeriods:
    """Builds a topic's coverage from its row in ``meta``. Caps ``oldest`` at the time of the row, because it is a record's
    timestamp, which any producer may have set."""
    periods = {type_: HandlerCoveragePeriod(*fields[:6]) for type_, fields in row.fields[0].items()}
    coverage = TopicHandlerPeriods(periods, *row.fields[1:3])
    return coverage if coverage.oldest is None else coverage._replace(oldest=min(coverage.oldest, row.at_s))


def _read(texts: SqlBuilder, kind: str, consumer: int) -> Steps[dict[str, dated_rows.TimestampedMetaRow]]:
    prefix = meta.topic_row(kind, consumer, "")
    return {row.name.removeprefix(prefix): row for row in (yield from dated_rows.read(texts, prefix, _ROWS_MAX))}


# Where coverage starts


def note_reading(texts: SqlBuilder, consumer: int, topic: str, reading: TopicHandlerPeriods) -> Steps[None]:
    """Replaces the coverage that is stored for a consumer and topic. Runs in the caller's transaction, which must hold the
    registration lock."""
    yield from dated_rows.write(texts, meta.topic_row(meta.ANSWERS, consumer, topic), reading)


def note_start(texts: SqlBuilder, consumer: int, topic: str, *, skipped: bool = False, ahead_s: float = 0.0) -> Steps[None]:
    """Records that the consumer reads the topic from ``ahead_s`` seconds after now, unless a later time is recorded. With
    ``skipped``, earlier events count as skipped on purpose."""
    previous = (yield from _starts(texts, consumer)).get(topic, TopicReadingStartTime(0.0))
    at = (yield texts.sql("select {unix}")).rows[0][0] + ahead_s
    until = max(previous.skipped_until, at if skipped else NEVER)
    name = meta.topic_row(meta.READS, consumer, topic)
    yield from dated_rows.write(texts, name, [until > NEVER, max(previous.at, at), until])


def _starts(texts: SqlBuilder, consumer: int) -> Steps[dict[str, TopicReadingStartTime]]:
    """Returns when the consumer began to read each topic. A topic that it has read since its first start has no entry, unless
    the broker has given that topic an id."""
    return {topic: _start(row.at_s, *row.fields[:3]) for topic, row in (yield from _read(texts, meta.READS, consumer)).items()}


def _start(written: float, skipped: bool, at: float, until: float | None = None) -> TopicReadingStartTime:
    """Builds a ``TopicReadingStartTime`` from the stored fields, and caps implausible future times. Rows of release 0.2.0
    have no ``until``, and may have the unchecked time of a dismissed manifest."""
    if at > written and not plausible_time(at, written):
        at = written
        until = until and min(until, written)
    return TopicReadingStartTime(at, (at if until is None else until) if skipped else NEVER)


def note_no_inbox(texts: SqlBuilder, consumer: int, topics: Sequence[str]) -> Steps[None]:
    """Records that a worker handles events of these topics without storing their ids in the inbox, so that a worker of the next
    release does not take them for lost. Must be called when the worker starts, and every ten seconds while it handles
    events."""
    for topic in filter(manifests.has_manifests, topics):
        yield from note_start(texts, consumer, topic, skipped=True, ahead_s=NO_INBOX_S)


def note_retired(texts: SqlBuilder, types: Iterable[str]) -> Steps[None]:
    """Records that an operator is removing a consumer that had handlers for these event types. The rows are never deleted."""
    for type_ in sorted(set(types)):
        yield from dated_rows.write(texts, meta.RETIRED + type_, [])


def retired(texts: SqlBuilder) -> Steps[dict[str, float]]:
    """Returns, by event type, when an operator last removed a consumer that had a handler for that type."""
    rows = yield from dated_rows.read(texts, meta.RETIRED, _ROWS_MAX)
    return {row.name.removeprefix(meta.RETIRED): row.at_s for row in rows}


# Single events


def note_dropped(texts: SqlBuilder, consumer: int, names: Sequence[tuple[str, str]]) -> Steps[None]:
    """Records messages (source, id) that need no inbox row, because an upcaster or an operator dropped them or they had no
    handler. Skips invalid sources and ids. Runs in the caller's transaction."""
    yield from texts.insert_new(
        "insert into {s}.dropped (consumer, id, source, at) select :consumer, id, source, {unix} "
        "from {rows:names id text, source text} where true order by id, source",
        consumer=consumer,
        names=json.dumps(
            [{"source": source, "id": id} for source, id in names if is_name(source) and is_name(id)], ensure_ascii=False
        ),
    )


def forget_dropped(texts: SqlBuilder, consumer: int, names: Sequence[tuple[str, str]]) -> Steps[None]:
    """Undoes ``note_dropped`` for messages (source, id) that the consumer is about to read again. Runs in the caller's
    transaction."""
    yield texts.change(
        "delete from {s}.dropped where consumer = :consumer and (id, source) in "
        "(select id, source from {rows:names id text, source text})",
        consumer=consumer,
        names=json.dumps([{"source": source, "id": id} for source, id in names], ensure_ascii=False),
    )


def is_dropped(texts: SqlBuilder, consumer: int, name: tuple[str, str]) -> Steps[bool]:
    query = "select 1 from {s}.dropped where consumer = :consumer and id = :id and source = :source"
    result = yield texts.sql(query, consumer=consumer, source=name[0], id=name[1])
    return bool(result.rows)


# Recoveries


def last_read(texts: SqlBuilder, consumer: int) -> Steps[float]:
    """Returns the Unix time at which a worker of the consumer last reported a received or ignored message, or ``NEVER``."""
    ages_s = [*(yield from seen(texts, "received", consumer)).values(), *(yield from seen(texts, "ignored", consumer)).values()]
    return float((yield texts.sql("select {unix}")).rows[0][0] - min(ages_s)) if ages_s else NEVER


def note_recovery(
    texts: SqlBuilder, consumer: int, topic: str, *, lost: Collection[int], chosen: Collection[int] = ()
) -> Steps[None]:
    """Records that the broker has lost the consumer's position in the partitions ``lost``. Removes from that record the
    partitions ``chosen``, which an operator has since rewound on purpose."""
    previous = (yield from recoveries(texts, consumer)).get(topic, LostOffsetReplayRange(NEVER, ()))
    if lost or not set(previous.partitions).isdisjoint(chosen):
        until = (yield from last_read(texts, consumer)) if lost else previous.until
        partitions = sorted({*previous.partitions, *lost}.difference(chosen))
        name = meta.topic_row(meta.RECOVERED, consumer, topic)
        yield from dated_rows.write(texts, name, LostOffsetReplayRange(until, partitions))


def recoveries(texts: SqlBuilder, consumer: int) -> Steps[dict[str, LostOffsetReplayRange]]:
    """Returns, by topic, the partitions that the consumer reads again because the broker lost its position."""
    rows = yield from _read(texts, meta.RECOVERED, consumer)
    return {topic: LostOffsetReplayRange(*row.fields[:2]) for topic, row in rows.items() if row.fields[1]}


def has_unverified_events(texts: SqlBuilder, consumer: int) -> Steps[bool]:
    """Returns whether any of the consumer's manifests still awaits its check, or has missing events."""
    text = "select 1 from {s}.manifests where consumer = :consumer order by missing limit 1"
    return bool((yield texts.sql(text, consumer=consumer)).rows)


def verify_from_now(texts: SqlBuilder, consumer: int, topic: str) -> Steps[None]:
    """Records that the consumer's events of this topic are only verified from now on, because earlier checks left out events
    that it may yet get. Runs in the caller's transaction."""
    query = "update {s}.sources set since = until where consumer = :consumer and topic = :topic and since < until"
    yield texts.change(query, consumer=consumer, topic=topic)


def record_probe(
    texts: SqlBuilder, consumer: int, resend: str, topic: str, key: bytes, number: int, newest: int
) -> Steps[None]:
    """Records that probe message ``number`` of a resend has arrived for this key, and the ``newest`` event that it found. A
    probe that follows a lost one is not counted. Runs in the caller's transaction. Safe to repeat."""
    yield from texts.upsert(
        "insert into {s}.resent_keys as k (consumer, resend, topic, key, probes, newest, at) "
        "values (:consumer, :resend, :topic, :key, :first, :newest, {unix})",
        unique="consumer, resend, topic, key",
        update="probes = case when k.probes + 1 = :number then k.probes + 1 else k.probes end, "
        "newest = case when k.newest > excluded.newest then k.newest else excluded.newest end",
        consumer=consumer,
        resend=resend,
        topic=topic,
        key=key,
        first=int(number == 1),
        number=number,
        newest=newest,
    )


def probed(texts: SqlBuilder, consumer: int, resend: str, topic: str, key: bytes) -> Steps[tuple[int, int]]:
    """Returns how many probe messages of a resend have arrived for this key, and the place of the newest event that they found
    in the inbox. Runs in the caller's transaction."""
    result = yield texts.sql(
        "select probes, newest from {s}.resent_keys where consumer = :consumer and resend = :resend and topic = :topic "
        "and key = :key",
        consumer=consumer,
        resend=resend,
        topic=topic,
        key=key,
    )
    return (result.rows[0][0], result.rows[0][1]) if result.rows else (0, 0)
