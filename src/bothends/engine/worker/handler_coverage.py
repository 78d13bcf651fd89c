"""Records the coverage *period* of each handler when a worker starts: the part of a topic whose events the consumer must have
handled, because it had that handler at the time. A period is stored as a ``HandlerCoveragePeriod`` (``stores/coverage.py``)."""

from collections.abc import Collection, Container, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from bothends.base.codecs.cloudevents import from_record
from bothends.base.events import topic_of
from bothends.brokers.contract import Broker, StartAt
from bothends.engine.repairs.topic_records import pages
from bothends.engine.worker.joint_start import StartingWorker
from bothends.engine.worker.moved_handlers import declared_as
from bothends.errors import ConfigError, PositionLost, PublishError, Undecodable
from bothends.message import Record
from bothends.service import Consumer, Service, name_of
from bothends.service.verifiable import cannot_verify
from bothends.stores import coverage
from bothends.stores.connection import Connection
from bothends.stores.consumers import StoredConsumer, functions_of, seen
from bothends.stores.contract import AdminSteps
from bothends.stores.coverage import NEVER, ConsumerCoveredPeriods, HandlerCoveragePeriod, TopicHandlerPeriods
from bothends.stores.steps import Steps
from bothends.telemetry import logs

_TAIL, _PARTITIONS_MAX = 200, 256
"""The number of records before the consumer's position that are read from each partition, and the maximum number of partitions
for which that is done."""
_log = logs.get("worker")


class MustRegisterAlone(Exception):
    """Ends a joint registration in which a consumer would change another consumer's coverage. Two consumers could otherwise
    overwrite each other's change."""


class MovedHandlerFinder:
    """Determines until when a consumer's handlers may have run in another consumer of the same service. ``others`` are the rows
    of those consumers, and ``functions`` are the names of this consumer's handlers by event type."""

    def __init__(
        self, admin: AdminSteps, service: Service, prefix: str, others: Sequence[StoredConsumer], functions: Mapping[str, str]
    ) -> None:
        self._admin = admin
        self._service = service
        self._prefix = prefix
        self._others = others
        self._functions = functions
        self._previous_owners: tuple[dict[str, float], dict[str, float]] | None = None
        """Two mappings by event type: when a consumer that handled the type was forgotten, and the seconds since a consumer
        that has given up the type last handled it."""
        self._is_alone = True

    def begin_transaction(self, *, is_alone: bool) -> None:
        """Forgets what an earlier transaction has read. ``is_alone`` says that this one registers no other consumer."""
        self._previous_owners, self._is_alone = None, is_alone

    def handled_elsewhere_until(self, type_: str, now_s: float, *, is_new: bool) -> Steps[float]:
        """Returns the time until which the handler for ``type_`` may have run in another consumer. Runs in the caller's
        transaction, under the registration's lock.

        For a handler that is new here, that time is now: the other consumer's workers may still be running, or may have been
        killed before they reported.
        """
        if self._previous_owners is None:
            self._previous_owners = (yield from coverage.retired(self._admin)), (yield from self._find_given_up_handlers())
        retired, ages_s = self._previous_owners
        if type_ not in ages_s:
            return retired.get(type_, NEVER)
        return now_s if is_new else max(now_s - ages_s[type_], retired.get(type_, NEVER))

    def _find_given_up_handlers(self) -> Steps[dict[str, float]]:
        """Returns, for each event type whose handler has left another consumer, the seconds since that consumer last had it.
        Also ends that consumer's coverage of the types it has dropped, because this release may start no worker for it."""
        given_up: dict[str, float] = {}
        for other in self._others:
            today = {
                type_: name_of(handler.function)
                for consumer in declared_as(self._service, self._prefix, other)
                for type_, handler in consumer.handlers.items()
            }
            functions = yield from functions_of(self._admin, other.id)
            ages_s = {type_: min(by_name.values()) for type_, by_name in functions.items()}
            ages_s |= yield from seen(self._admin, "received", other.id)
            left = {type_ for type_ in self._functions if type_ in ages_s and type_ not in today}
            replaced = {
                type_
                for type_, name in self._functions.items()
                if today.get(type_) != name and name in functions.get(type_, ())
            }
            for type_ in left | replaced if other.handled else ():
                given_up[type_] = min(ages_s[type_], given_up.get(type_, ages_s[type_]))
            if left:
                yield from self._end_periods(other.id, left)
        return given_up

    def _end_periods(self, consumer: int, types: set[str]) -> Steps[None]:
        record = yield from coverage.answered(self._admin, consumer)
        for topic, reading in record.topics.items():
            if (ended := record.without(topic, types)) != reading:
                if not self._is_alone:
                    raise MustRegisterAlone("a handler has moved between consumers")
                yield from coverage.note_reading(self._admin, consumer, topic, ended)


class _RecordsBeforeNewHandler(NamedTuple):
    """Describes the last records that a consumer read from a topic before it got a new handler. ``until`` is their latest
    timestamp."""

    until: float
    names: list[tuple[str, str]]
    """The source and id of each of these records that had no handler. They were published too close to ``until`` to be
    identified by their time."""


class HandlerActivePeriodRecorder:
    """Records, at a worker's start, from when on each handler of a consumer covers the events of each topic. ``own`` is the
    consumer's row before this start, and ``there`` are the rows of all consumers."""

    def __init__(
        self, admin: AdminSteps, consumer: Consumer, prefix: str, own: StoredConsumer | None, there: Sequence[StoredConsumer]
    ) -> None:
        self._admin = admin
        self._consumer = consumer
        self._own_row = own
        self._functions = {type_: name_of(handler.function) for type_, handler in consumer.handlers.items()}
        others = [row for row in there if row is not own and row.service == consumer.service.name]
        self._inherited_handlers = MovedHandlerFinder(admin, consumer.service, prefix, others, self._functions)
        self._is_verifiable = cannot_verify(consumer) is None
        self._on_queues = False
        self._tails: dict[str, _RecordsBeforeNewHandler] = {}
        self._retention_starts: dict[str, float | None] = {}

    def read_broker_positions(self, broker: Broker, group: str, start: StartingWorker, connection: Connection) -> None:
        """Reads the consumer's position from the broker, for each topic that is new or has a new handler. Must be called
        outside a transaction."""
        self._on_queues = not broker.features.positions
        if self._on_queues or not self._is_verifiable or not self._consumer.topics:
            return
        number = 0 if self._own_row is None else self._own_row.id
        covered = start.read(coverage.answered(self._admin, number), connection)
        handled_types = start.read(_read_handled_types(self._admin, number), connection)
        try:
            for topic in self._consumer.topics:
                if topic not in covered.topics and not self._has_read_topic(topic):
                    self._retention_starts[topic] = start.ask(
                        ("retention start", topic), partial(_read_retention_start, broker, topic)
                    )
                    continue
                new = {
                    type_
                    for type_ in self._list_handled_types(topic)
                    if not self._had_handler_until_now(covered, topic, type_, handled_types)
                }
                if new and (tail := _read_tail(broker, group, topic, new)) is not None:
                    self._tails[topic] = tail
                start.note_step()
        except (ConfigError, PositionLost, PublishError) as error:  # the worker reports it when it subscribes
            _log.debug(
                "position_not_read",
                consumer=group,
                error=error,
                effect="the events that new handlers must have handled are determined by time instead of by position",
            )

    def record_periods(self, number: int, *, is_alone: bool) -> Steps[None]:
        """Stores the coverage period of each handler in each topic. Runs in the caller's transaction, under the registration's
        lock, and before the handlers of this start are recorded. Unless the transaction ``is_alone``, it may raise
        MustRegisterAlone."""
        admin = self._admin
        self._inherited_handlers.begin_transaction(is_alone=is_alone)
        covered = yield from coverage.answered(admin, number)
        handled_types = yield from _read_handled_types(admin, number)
        for topic in sorted({*covered.topics, *self._consumer.topics}):
            functions = self._functions if topic in self._consumer.topics else {}
            reading = TopicHandlerPeriods({}, oldest=self._retention_starts.get(topic))
            if topic in covered.topics:
                reading = covered.without(topic, covered.topics[topic].stretches.keys() - functions.keys())
            stretches = dict(reading.stretches)
            for type_ in functions:
                stretches[type_] = yield from self._compute_period(covered, topic, type_, handled_types)
            reading = reading._replace(stretches=stretches, provable=self._is_verifiable)
            if reading != covered.topics.get(topic):
                yield from coverage.note_reading(admin, number, topic, reading)
            if topic in self._tails:
                yield from coverage.note_dropped(admin, number, self._tails[topic].names)
            waited_for_position = topic in covered.topics and not self._on_queues
            if not waited_for_position and not all(
                self._had_handler_until_now(covered, topic, type_, handled_types) for type_ in functions
            ):
                yield from coverage.verify_from_now(admin, number, topic)

    def _has_read_topic(self, topic: str) -> bool:
        return self._own_row is not None and topic in self._own_row.topics

    def _list_handled_types(self, topic: str) -> list[str]:
        consumer = self._consumer
        has_all = consumer.declared_topics is not None or topic == consumer.own_topic
        topics = {type_: topic_of(handler.event, consumer.service.name) for type_, handler in consumer.handlers.items()}
        return [type_ for type_ in topics if has_all or topics[type_] == topic]

    def _had_handler_until_now(
        self, coverage: ConsumerCoveredPeriods, topic: str, type_: str, handled_types: Container[str]
    ) -> bool:
        """Returns whether the consumer has had a handler for the type up to this start."""
        if topic not in coverage.topics:  # releases up to 0.2.0 stored no such record
            return self._has_read_topic(topic) and type_ in handled_types
        return (stretch := coverage.stretch(topic, type_)) is not None and stretch.ended is None

    def _compute_period(
        self, coverage: ConsumerCoveredPeriods, topic: str, type_: str, handled_types: Container[str]
    ) -> Steps[HandlerCoveragePeriod]:
        function = self._functions[type_]
        now_s = coverage.now_s
        ignored = coverage.ignored.get(type_, NEVER)
        stretch = coverage.stretch(topic, type_)
        goes_on = self._had_handler_until_now(coverage, topic, type_, handled_types)
        if goes_on and stretch is None:
            after = max(ignored, coverage.start(topic).at if self._on_queues else NEVER)
            taken_over = yield from self._inherited_handlers.handled_elsewhere_until(type_, now_s, is_new=False)
            return HandlerCoveragePeriod(function, now_s, after=after, taken_over=taken_over)
        if stretch is None or not goes_on:
            stretch = self._begin_period(topic, now_s, ignored, stretch)
        if stretch.function != function:
            taken_over = max(
                stretch.taken_over, (yield from self._inherited_handlers.handled_elsewhere_until(type_, now_s, is_new=True))
            )
            stretch = stretch._replace(function=function, taken_over=taken_over)
        has_turned_inbox_on = self._is_verifiable and topic in coverage.topics and not coverage.topics[topic].provable
        return stretch._replace(after=now_s) if has_turned_inbox_on else stretch

    def _begin_period(
        self, topic: str, now_s: float, ignored: float, former: HandlerCoveragePeriod | None
    ) -> HandlerCoveragePeriod:
        """Returns a new coverage period, whose function name is still empty. It does not reach back before the beginning of a
        ``former`` period."""
        stretch = (former or HandlerCoveragePeriod("", now_s))._replace(function="", noted=now_s, ended=None)
        if self._on_queues:
            return stretch._replace(after=now_s)
        if topic in self._tails:
            return stretch._replace(read_until=max(stretch.read_until, min(self._tails[topic].until, now_s)))
        return stretch._replace(after=max(stretch.after, ignored))


def _read_handled_types(admin: AdminSteps, consumer: int) -> Steps[set[str]]:
    """Returns the types for which the consumer's workers have reported handlers."""
    return {*(yield from functions_of(admin, consumer)), *(yield from seen(admin, "received", consumer))}


def former_types(admin: AdminSteps, consumer: Consumer, number: int) -> Steps[dict[str, float]]:
    """Returns the event types that only another release of the consumer had a handler for, each with the time at which that
    handler was removed."""
    record = yield from coverage.answered(admin, number)
    removed_at = dict.fromkeys((yield from functions_of(admin, number)).keys() - consumer.handlers.keys(), NEVER)
    for topic in consumer.topics:
        removed_at |= record.ended(topic)
    return removed_at


def _read_tail(broker: Broker, group: str, topic: str, types: Collection[str]) -> _RecordsBeforeNewHandler | None:
    """Reads the last records that the group has consumed from a topic, and notes those of the given types. Returns None if the
    broker no longer has any record that the group has read."""
    until = NEVER
    names = list[tuple[str, str]]()
    lags = broker.lag(group, [topic])
    for lag in lags if len(lags) <= _PARTITIONS_MAX else ():
        if lag.low < lag.position <= lag.high:
            for page in pages(broker, topic, lag.partition, lag.back(lag.position, _TAIL), lag.position):
                until = max([until, *(record.timestamp_ms / 1000 for record in page)])
                names += filter(None, (_decode_source_and_id(record, types) for record in page))
    return _RecordsBeforeNewHandler(until, names) if until > 0 else None


def _read_retention_start(broker: Broker, topic: str) -> float | None:
    """Returns the time from which the broker's retention has removed no record of the topic. Returns None if that is unknown,
    for example because a trimmed partition is empty."""
    lows = broker.starts([topic], StartAt()) if broker.topic_ids([topic]) else {}
    trimmed = [(number, low) for (_, number), low in lows.items() if low]
    firsts = [broker.read(topic, partition=number, offset=low, max_records=1) for number, low in trimmed[:_PARTITIONS_MAX]]
    if len(firsts) < len(trimmed) or not all(records and records[0].timestamp_ms > 0 for records in firsts):
        return None
    return max((records[0].timestamp_ms / 1000 for records in firsts), default=NEVER)


def _decode_source_and_id(record: Record, types: Collection[str]) -> tuple[str, str] | None:
    try:
        message = from_record(record)
    except Undecodable:
        return None
    return (message.source, message.id) if message.type in types else None
