"""Records for which events a consumer answers: if one of them is not in its inbox, it has not run, here or in another consumer.

Only such an event can be missing, and only its copy may run (ADR 56). A consumer answers for a type in a topic from where it
began with a handler for it, until that handler left. Resets, dismissals and purges move the beginning on. Without a record it
answers for nothing.

Times are Unix seconds. Workers and commands of 0.2.0 write the same rows, except those of handlers. Alone or inside.
"""

from __future__ import annotations

import json
import math
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from datetime import datetime
from typing import NamedTuple

from bothends.codecs import manifests
from bothends.codecs.cloudevents import is_name
from bothends.core.times import believable
from bothends.stores import dated_rows, meta
from bothends.stores.consumers import seen
from bothends.stores.dialect import SqlTexts
from bothends.stores.steps import Steps

__all__ = [
    "NEVER",
    "Answered",
    "Reading",
    "Recovery",
    "Stretch",
    "answered",
    "forget_dropped",
    "is_dropped",
    "last_read",
    "note_dropped",
    "note_no_inbox",
    "note_reading",
    "note_recovery",
    "note_retired",
    "note_start",
    "recoveries",
    "retired",
]

NEVER = -1.0
"""A time before every event."""
NO_INBOX_S = 30.0
_ROWS_MAX = 10_000


class Stretch(NamedTuple):
    """The time in which a consumer has had a handler for one type in one topic."""

    function: str
    noted: float
    read_until: float = NEVER
    """The time of the newest record that it had read without the handler. It is its position, in terms that outlast a loss."""
    after: float = NEVER
    """A time by this database's clock, where a position says too little."""
    taken_over: float = NEVER
    """Up to when the handler may have run in another consumer."""
    ended: float | None = None
    """When the handler left."""


class Reading(NamedTuple):
    """What the starts of a consumer's workers have recorded about one topic."""

    stretches: Mapping[str, Stretch]
    """By type."""
    provable: bool = True
    """Whether the last worker that started had an inbox with the producers' ids."""
    oldest: float | None = None
    """When the consumer got the topic, the log had removed no record after this time. None if that is unknown."""


class Start(NamedTuple):
    """When a consumer began to read a topic, or was last moved forward in it."""

    at: float
    skipped_until: float = NEVER
    """Earlier events have no inbox row by an operator's choice, or because the consumer wrote none."""


class Recovery(NamedTuple):
    """Says which records a consumer reads again because the broker has lost its position."""

    until: float
    partitions: Sequence[int]


class Answered(NamedTuple):
    now_s: float
    purged_until: float
    """0 if no row was purged."""
    first_start: float
    declared: str
    """The ``start=`` of the first start, which later releases cannot change."""
    starts: Mapping[str, Start]
    topics: Mapping[str, Reading]
    ignored: Mapping[str, float]
    """By type, when a worker last passed over one."""

    def start(self, topic: str) -> Start:
        return self.starts.get(topic, Start(self.first_start))

    def stretch(self, topic: str, type_: str) -> Stretch | None:
        return self.topics[topic].stretches.get(type_) if topic in self.topics else None

    def since(self, topic: str, type_: str) -> float:
        """Returns the time of publication after which the consumer answers for these events; infinity if for none."""
        if (stretch := self.stretch(topic, type_)) is None or not self.topics[topic].provable:
            return math.inf
        return max(self.purged_until or NEVER, stretch.read_until, self.clocked(topic, type_))

    def clocked(self, topic: str, type_: str) -> float:
        """Returns the part of ``since`` that was read from a clock as it happened, and so may be off by a moment."""
        stretch = self.stretch(topic, type_) or Stretch("", NEVER)
        beside = self.ignored.get(type_, NEVER)  # a worker of the release before may run beside the one with the handler
        return max(stretch.after, beside if beside > stretch.noted else NEVER, self.given_until(topic, type_))

    def given_until(self, topic: str, type_: str) -> float:
        """Returns up to when these events were left to another consumer, skipped on purpose, or run without an inbox."""
        stretch = self.stretch(topic, type_)
        return max(NEVER if stretch is None else stretch.taken_over, self.skipped_until(topic))

    def skipped_until(self, topic: str) -> float:
        """Returns the part of that which holds for all types."""
        start = self.start(topic)
        if topic in self.topics and not self.topics[topic].provable:  # its workers move ``start`` on all the time
            start = Start(self.first_start)
        chosen = NEVER if self.declared in ("", "earliest", "latest") else datetime.fromisoformat(self.declared).timestamp()
        return max(chosen, start.skipped_until, start.at if self.declared == "latest" else NEVER)

    def ended(self, topic: str) -> dict[str, float]:
        """Returns by type when its handler has left."""
        stretches = self.topics[topic].stretches if topic in self.topics else {}
        return {type_: one.ended for type_, one in stretches.items() if one.ended is not None}

    def before_the_end(self) -> Answered:
        """Returns the record for events from before their handler left. What was ignored later says nothing about those."""
        return self._replace(ignored={})

    def without(self, topic: str, types: Container[str]) -> Reading:
        """Returns the topic's record after the handlers of these types have left."""
        stretches = {
            type_: one._replace(after=self.clocked(topic, type_), ended=self.now_s)
            if type_ in types and one.ended is None
            else one
            for type_, one in self.topics[topic].stretches.items()
        }
        return self.topics[topic]._replace(stretches=stretches)


def answered(texts: SqlTexts, consumer: int) -> Steps[Answered]:
    found = yield texts.sql(
        "select {unix}, purged_until, {age:started_at}, start_at from {s}.consumers where id = :id", id=consumer
    )
    now_s, purged_until, age_s, declared = found.rows[0] if found.rows else (0.0, 0.0, 0.0, "")
    by_topic = yield from _read(texts, meta.ANSWERS, consumer)
    return Answered(
        now_s,
        purged_until,
        now_s - float(age_s),
        declared,
        (yield from _starts(texts, consumer)),
        {topic: _reading(row) for topic, row in by_topic.items()},
        {type_: now_s - ago_s for type_, ago_s in (yield from seen(texts, "ignored", consumer)).items()},
    )


def _reading(row: dated_rows.DatedRow) -> Reading:
    """``oldest`` is the timestamp of a record, which any producer may have set."""
    found = Reading({type_: Stretch(*one[:6]) for type_, one in row.fields[0].items()}, *row.fields[1:3])
    return found if found.oldest is None else found._replace(oldest=min(found.oldest, row.at_s))


def _read(texts: SqlTexts, kind: str, consumer: int) -> Steps[dict[str, dated_rows.DatedRow]]:
    prefix = meta.topic_row(kind, consumer, "")
    return {row.name.removeprefix(prefix): row for row in (yield from dated_rows.read(texts, prefix, _ROWS_MAX))}


# Beginnings


def note_reading(texts: SqlTexts, consumer: int, topic: str, reading: Reading) -> Steps[None]:
    """Inside, under the lock of a registration. Replaces what is recorded for the topic."""
    yield from dated_rows.write(texts, meta.topic_row(meta.ANSWERS, consumer, topic), reading)


def note_start(texts: SqlTexts, consumer: int, topic: str, *, skipped: bool = False, ahead_s: float = 0.0) -> Steps[None]:
    """Records the time ``ahead_s`` seconds from now, unless a later one is recorded."""
    was = (yield from _starts(texts, consumer)).get(topic, Start(0.0))
    at = (yield texts.sql("select {unix}")).rows[0][0] + ahead_s
    until = max(was.skipped_until, at if skipped else NEVER)
    yield from dated_rows.write(texts, meta.topic_row(meta.READS, consumer, topic), [until > NEVER, max(was.at, at), until])


def _starts(texts: SqlTexts, consumer: int) -> Steps[dict[str, Start]]:
    """Has no entry for a topic that the consumer has read since its first start, unless the broker has given it an id."""
    return {topic: _start(row.at_s, *row.fields[:3]) for topic, row in (yield from _read(texts, meta.READS, consumer)).items()}


def _start(written: float, skipped: bool, at: float, until: float | None = None) -> Start:
    """0.2.0 writes no ``until``, and takes any time from a manifest that is dismissed."""
    if at > written and not believable(at, written):
        at = written
        until = until and min(until, written)
    return Start(at, (at if until is None else until) if skipped else NEVER)


def note_no_inbox(texts: SqlTexts, consumer: int, topics: Sequence[str]) -> Steps[None]:
    """Records that a worker handles events whose ids the inbox will not have, perhaps beside one of the next release.
    Must be called at its start, and every ten seconds while it handles any."""
    for topic in filter(manifests.has_manifests, topics):
        yield from note_start(texts, consumer, topic, skipped=True, ahead_s=NO_INBOX_S)


def note_retired(texts: SqlTexts, types: Iterable[str]) -> Steps[None]:
    """Records that a consumer with handlers for these types is being forgotten. The rows stay for ever."""
    for type_ in sorted(set(types)):
        yield from dated_rows.write(texts, meta.RETIRED + type_, [])


def retired(texts: SqlTexts) -> Steps[dict[str, float]]:
    """Returns by type when a consumer that had a handler for it was last forgotten."""
    return {
        row.name.removeprefix(meta.RETIRED): row.at_s for row in (yield from dated_rows.read(texts, meta.RETIRED, _ROWS_MAX))
    }


# Single events


def note_dropped(texts: SqlTexts, consumer: int, names: Sequence[tuple[str, str]]) -> Steps[None]:
    """Inside. Records messages (source, id) that need no inbox row: an upcaster or an operator has dropped them, or they had
    no handler. Leaves out names that no message can have."""
    yield from texts.insert_new(
        "insert into {s}.dropped (consumer, id, source, at) select :consumer, id, source, {unix} "
        "from {rows:names id text, source text} where true order by id, source",
        consumer=consumer,
        names=json.dumps(
            [{"source": source, "id": id} for source, id in names if is_name(source) and is_name(id)], ensure_ascii=False
        ),
    )


def forget_dropped(texts: SqlTexts, consumer: int, names: Sequence[tuple[str, str]]) -> Steps[None]:
    """Inside. Undoes ``note_dropped`` for messages that the consumer is about to read again."""
    yield texts.change(
        "delete from {s}.dropped where consumer = :consumer and (id, source) in "
        "(select id, source from {rows:names id text, source text})",
        consumer=consumer,
        names=json.dumps([{"source": source, "id": id} for source, id in names], ensure_ascii=False),
    )


def is_dropped(texts: SqlTexts, consumer: int, name: tuple[str, str]) -> Steps[bool]:
    found = yield texts.sql(
        "select 1 from {s}.dropped where consumer = :consumer and id = :id and source = :source",
        consumer=consumer,
        source=name[0],
        id=name[1],
    )
    return bool(found.rows)


# Recoveries


def last_read(texts: SqlTexts, consumer: int) -> Steps[float]:
    """Returns when a worker of the consumer last reported a message."""
    ages_s = [*(yield from seen(texts, "received", consumer)).values(), *(yield from seen(texts, "ignored", consumer)).values()]
    return float((yield texts.sql("select {unix}")).rows[0][0] - min(ages_s)) if ages_s else NEVER


def note_recovery(
    texts: SqlTexts, consumer: int, topic: str, *, lost: Collection[int], chosen: Collection[int] = ()
) -> Steps[None]:
    """Records the partitions whose position was ``lost``, and those in which an operator has since ``chosen`` to go back."""
    was = (yield from recoveries(texts, consumer)).get(topic, Recovery(NEVER, ()))
    if lost or not set(was.partitions).isdisjoint(chosen):
        until = (yield from last_read(texts, consumer)) if lost else was.until
        partitions = sorted({*was.partitions, *lost}.difference(chosen))
        yield from dated_rows.write(texts, meta.topic_row(meta.RECOVERED, consumer, topic), Recovery(until, partitions))


def recoveries(texts: SqlTexts, consumer: int) -> Steps[dict[str, Recovery]]:
    """Returns them by topic."""
    found = yield from _read(texts, meta.RECOVERED, consumer)
    return {topic: Recovery(*row.fields[:2]) for topic, row in found.items() if row.fields[1]}
