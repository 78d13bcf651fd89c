"""Decides, at a worker's start, from where the consumer answers for each of its handlers (``stores/answered.py``)."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from bothends.admin.missing import cannot_verify
from bothends.admin.records import pages
from bothends.brokers.contract import Broker
from bothends.codecs.cloudevents import from_record
from bothends.errors import ConfigError, PositionLost, PublishError, Undecodable
from bothends.message import Record
from bothends.service import Consumer, name_of
from bothends.stores import answered, verifying
from bothends.stores.answered import NEVER, Answered, Beginning
from bothends.stores.consumers import Recorded, functions_of, seen
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Run, Steps
from bothends.telemetry import logs
from bothends.worker.comparing import REPORTED_S
from bothends.worker.moved_handlers import declared_as

__all__ = ["Beginnings", "former_types"]

_TAIL, _PARTITIONS_MAX = 200, 256
"""Records before its position that are read of each partition, and the partitions of a topic for which that is done."""
_log = logs.get("worker")


class _Tail(NamedTuple):
    """The last records that a consumer has read of a topic."""

    until: float
    names: list[tuple[str, str]]
    """Source and id of those among them that had no handler. They were published too close to ``until`` for a time to tell."""


class Beginnings:
    """``own`` is the consumer's row before this start, and ``there`` are all rows."""

    def __init__(
        self, admin: AdminSteps, consumer: Consumer, prefix: str, own: Recorded | None, there: Sequence[Recorded]
    ) -> None:
        self._admin, self._consumer, self._prefix, self._own = admin, consumer, prefix, own
        self._others = [one for one in there if one is not own and one.handled and one.service == consumer.service.name]
        self._on_queues = False
        self._tails: dict[str, _Tail] = {}

    def ask_broker(self, broker: Broker, group: str, run: Run) -> None:
        """Finds the consumer's position in the topics for which it has a new handler. Must be called outside a transaction."""
        self._on_queues = not broker.features.positions
        if self._own is None or self._on_queues or cannot_verify(self._consumer):
            return
        was = run(answered.answered(self._admin, self._own.id))
        had = run(self._had_before(self._own))
        for topic in set(self._consumer.topics).intersection(self._own.topics):
            new = {
                type_
                for type_, handler in self._consumer.handlers.items()
                if type_ not in was.handlers.get(topic, had)
                and (self._consumer.declared_topics is not None or handler.event.topic == topic)
            }
            if new and (tail := _tail(broker, group, topic, new)) is not None:
                self._tails[topic] = tail

    def note(self, number: int) -> Steps[None]:
        """Inside, under the lock of the registration, and before the handlers of this start are recorded."""
        consumer, admin = self._consumer, self._admin
        was = yield from answered.answered(admin, number)
        had = set[str]() if self._own is None else (yield from self._had_before(self._own))
        taken_over = yield from self._taken_over(number, was)
        for topic in consumer.topics:
            before = was.handlers.get(topic)
            handlers = {} if cannot_verify(consumer) else self._handlers(was, topic, had, taken_over)
            if handlers != before:
                yield from answered.note_handlers(admin, number, topic, handlers)
            if topic in self._tails:
                yield from answered.note_dropped(admin, number, self._tails[topic].names)
            known = set(before or had).difference(was.ended(topic))
            if handlers and not known.issuperset(consumer.handlers) and (self._on_queues or before is None):
                yield from verifying.verify_from_now(admin, number, topic)  # their events have not waited for a position

    def _handlers(
        self, was: Answered, topic: str, had: Collection[str], taken_over: Mapping[str, float]
    ) -> dict[str, Beginning]:
        handlers = dict(was.handlers.get(topic, {}))
        for type_, began in handlers.items():
            if type_ not in self._consumer.handlers and began.ended is None:
                handlers[type_] = began._replace(after=was.clocked(topic, type_), ended=was.now_s)
        for type_ in self._consumer.handlers:
            began = handlers.get(type_) or self._beginning(was, topic, type_, had)
            handlers[type_] = began._replace(after=max(began.after, taken_over.get(type_, NEVER)), ended=None)
        return handlers

    def _beginning(self, was: Answered, topic: str, type_: str, had: Collection[str]) -> Beginning:
        """Returns it for a handler that has none on record."""
        now_s, ignored = was.now_s, was.ignored.get(type_, NEVER)
        read_before = self._own is not None and topic in self._own.topics
        if read_before and topic not in was.handlers and type_ in had:  # under a release that kept no such record
            return Beginning(now_s, after=max(ignored, was.start(topic).at if self._on_queues else NEVER))
        if self._on_queues or was.handlers.get(topic) == {}:
            return Beginning(now_s, after=now_s)
        if topic in self._tails:
            return Beginning(now_s, read_until=min(self._tails[topic].until, now_s))
        return Beginning(now_s, after=ignored)

    def _had_before(self, row: Recorded) -> Steps[set[str]]:
        """Returns the types for which the workers of this row have had handlers."""
        functions = yield from functions_of(self._admin, row.id)
        return {*functions, *(yield from seen(self._admin, "received", row.id))}

    def _taken_over(self, number: int, was: Answered) -> Steps[dict[str, float]]:
        """Returns by type up to when this handler may have run in another consumer, whose inbox this one does not have."""
        own = yield from functions_of(self._admin, number)
        received = yield from seen(self._admin, "received", number)
        new = {one for one, handler in self._consumer.handlers.items() if name_of(handler.function) not in own.get(one, ())}
        given_up = list((yield from answered.retired(self._admin)).items())
        for other in self._others:
            left = yield from self._left(other, new)
            # Its workers may still run, or have been killed before they reported their last events.
            given_up += [(type_, was.now_s if type_ in new else was.now_s - age_s) for type_, age_s in left.items()]
        found: dict[str, float] = {}
        for type_, at in given_up:
            ran_beside = was.handlers and type_ not in new and was.now_s - received.get(type_, was.now_s) > at - REPORTED_S
            if not ran_beside:  # else it was another handler for the same type
                found[type_] = max(at, found.get(type_, NEVER))
        return found

    def _left(self, other: Recorded, new: Collection[str]) -> Steps[Mapping[str, float]]:
        """Returns the types whose handler has left the other consumer, with the seconds since it last had one of them."""
        functions = yield from functions_of(self._admin, other.id)
        ages_s = {type_: min(by_name.values()) for type_, by_name in functions.items()}
        ages_s |= yield from seen(self._admin, "received", other.id)
        today = {
            type_: name_of(handler.function)
            for one in declared_as(self._consumer.service, self._prefix, other)
            for type_, handler in one.handlers.items()
        }
        ours = {type_: name_of(handler.function) for type_, handler in self._consumer.handlers.items()}
        return {
            type_: ages_s[type_]
            for type_, name in ours.items()
            if type_ in ages_s
            and (type_ not in today or (type_ in new and name != today[type_] and name in functions.get(type_, ())))
        }


def former_types(admin: AdminSteps, consumer: Consumer, number: int) -> Steps[dict[str, float]]:
    """Returns the types for which only another release of the consumer has had a handler, each with the time when it left."""
    record = yield from answered.answered(admin, number)
    found = dict.fromkeys((yield from functions_of(admin, number)).keys() - consumer.handlers.keys(), NEVER)
    for topic in consumer.topics:
        found |= record.ended(topic)
    return found


def _tail(broker: Broker, group: str, topic: str, types: Collection[str]) -> _Tail | None:
    """Returns None if the broker does not tell, or has none of the records that the group has read."""
    until, names = NEVER, list[tuple[str, str]]()
    try:
        lags = broker.lag(group, [topic])
        for lag in lags if len(lags) <= _PARTITIONS_MAX else ():
            if lag.low < lag.position <= lag.high:
                for page in pages(broker, topic, lag.partition, lag.back(lag.position, _TAIL), lag.position):
                    until = max([until, *(record.timestamp_ms / 1000 for record in page)])
                    names += filter(None, (_name(record, types) for record in page))
    except (ConfigError, PositionLost, PublishError) as error:
        _log.debug("position_not_read", topic=topic, error=error, effect="the new handler answers from the last ignored event")
        return None
    return _Tail(until, names) if until > 0 else None


def _name(record: Record, types: Collection[str]) -> tuple[str, str] | None:
    try:
        message = from_record(record)
    except Undecodable:
        return None
    return (message.source, message.id) if message.type in types else None
