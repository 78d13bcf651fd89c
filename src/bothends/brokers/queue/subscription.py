"""Reads queues as one of a consumer's workers, and refuses consumers that a queue cannot serve. A message is settled when the
database has it: handled, parked or dead."""

import threading
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from itertools import groupby
from operator import itemgetter
from typing import Protocol

from msgspec.structs import replace

from bothends.base.codecs.foreign import ForeignJson
from bothends.base.config.urls import mask
from bothends.base.events import QUEUE_DELETED, queue_of
from bothends.brokers.contract import Broker, DatabaseId, Partition, QueueState
from bothends.brokers.log.log import check_claim
from bothends.brokers.queue.contract import ConsumerQueueId, QueueLost, Reader, StoppableQueueReader, SupportsMessageRelease
from bothends.brokers.time_limit import may_begin, poll_limit
from bothends.errors import Blame, ConfigError, PublishError
from bothends.message import Record, RecordPosition
from bothends.telemetry import logs, outages

_AGAIN_S, _AGAIN_MAX_S = 0.5, 10.0
"""Seconds until a queue that cannot be opened is tried again: at first, and at most. Requests are billed."""
_TICK_S = 0.05
"""Seconds between two calls of a reader while a poll waits."""
_CLOSE_S = 3.0
_log = logs.get("brokers")
DELIVERIES_MIN = 100
"""The lowest delivery limit for an ordered consumer: each kill of a worker counts for all messages that it had taken."""


class QueueReaderFactory(Protocol):
    """The part of ``Server`` that a subscription needs: it inspects a queue, claims it, and opens its reader."""

    def state(self, place: ConsumerQueueId) -> QueueState | None: ...

    def set_owner(self, place: ConsumerQueueId, database: DatabaseId) -> None: ...

    def reader(self, place: ConsumerQueueId, partition: Partition, wake: Callable[[], None]) -> Reader: ...

    def close(self) -> None: ...


class QueueSubscription:
    """Reads a consumer's queues. Implements ``contract.Subscription``. Each queue appears as one partition that every worker
    holds. If a reader loses a message, the whole partition is revoked, so that no more of its messages start, and is then
    assigned again with a new reader."""

    def __init__(
        self,
        server: QueueReaderFactory,
        group: str,
        topics: Sequence[str],
        *,
        url: str,
        ordered: bool,
        database: DatabaseId | None,
        assigned: Callable[[Sequence[Partition]], None],
        revoked: Callable[[Sequence[Partition], bool], None],
    ) -> None:
        self._server, self._group, self._topics, self._url = server, group, tuple(dict.fromkeys(topics)), url
        self._ordered, self._database = ordered, database
        self._assigned, self._revoked = assigned, revoked
        self._readers: dict[Partition, Reader] = {}
        """The open readers, in the order in which they are read next."""
        self._states: dict[str, QueueState] = {}
        self._paused: set[Partition] = set()
        self._limits: Mapping[str, int] = {}
        self._tries: dict[Partition, tuple[float, float]] = {}
        """For queues that could not be opened: when to try again, and the pause before that."""
        self._refusals: dict[Partition, PublishError] = {}
        self._ids: dict[str, str] = {}
        self.endangered: set[RecordPosition] = set()
        """The records of the latest poll that their queue may soon drop. They may exceed the poll's limits."""
        self._woken = threading.Event()
        self._must_return = self._stopping = self._closed = False

    def poll(self, max_records: int, timeout_s: float) -> list[Record]:
        if self._closed:
            raise RuntimeError("this subscription is closed")
        with poll_limit(timeout_s) as deadline:
            while True:
                self._woken.clear()
                for partition in self._wanted():
                    if partition not in self._readers and not self._stopping and may_begin():
                        self._open(partition)
                records = self._take(max_records)
                self._report()
                if records or self._must_return or (left_s := deadline - time.monotonic()) <= 0:
                    self._must_return = False
                    return records
                self._woken.wait(min(left_s, _TICK_S))

    def wake(self) -> None:
        """Makes the current poll, or else the next one, return without waiting. Any thread may call it."""
        self._must_return = True
        self._woken.set()

    def _wanted(self) -> list[Partition]:
        """Returns the partitions that this worker should read now."""
        return [Partition(topic, 0) for topic in self._topics]

    def _open(self, partition: Partition) -> None:
        at_s, pause_s = self._tries.get(partition, (0.0, _AGAIN_S / 2))
        if time.monotonic() < at_s:
            return
        place = ConsumerQueueId(self._group, partition.topic)
        try:
            if (state := self._server.state(place)) is None:
                raise PublishError(f"there is no queue for {partition.topic!r}", blame=Blame.TOPIC, reason="unknown_topic")
            state = self._checked(place, state)
            self._readers[partition] = self._server.reader(place, partition, self._woken.set)
        except PublishError as error:
            pause_s = min(2 * pause_s, _AGAIN_MAX_S) if error.blame is Blame.TOPIC else _AGAIN_S
            self._tries[partition] = time.monotonic() + pause_s, pause_s
            self._refused(partition, error)
            return
        self._tries.pop(partition, None)
        self._refusals.pop(partition, None)
        self._states[partition.topic] = state
        if state.id:
            self._ids[partition.topic] = state.id
        self._assigned([partition])

    def _checked(self, place: ConsumerQueueId, state: QueueState) -> QueueState:
        """Validates a queue and returns its state. Raises ConfigError if it is broken, cannot keep a required order, or belongs
        to another database. Claims a queue that has no owner, which may give it an id."""
        if state.broken:
            raise ConfigError(f"consumer {place.group}: {state.name!r}: {state.broken}")
        if self._ordered:
            check_order(place.group, place.topic, state)
        if self._database is not None and queue_of(place.topic) is None:
            check_claim(place.group, state.owner, self._database)
            if state.owner is None:
                self._server.set_owner(place, self._database)
                return state if state.id else self._server.state(place) or state
        return state

    def _refused(self, partition: Partition, error: PublishError) -> None:
        before, self._refusals[partition] = self._refusals.get(partition), error
        if error.blame is Blame.TOPIC and (before is None or before.blame is not Blame.TOPIC):
            if error.reason == "unavailable":
                fix = "see the reason field"
            elif queue_of(partition.topic) is None:
                fix = "bothends topics create"
            else:
                fix = "declare the queue in the program that publishes to it, and let this user read it"
            _log.warning("topic_unavailable", consumer=self._group, topic=partition.topic, reason=str(error), do=fix)

    def _take(self, max_records: int) -> list[Record]:
        records: list[Record] = []
        again, left = False, dict(self._limits)
        self.endangered = set()
        for partition, reader in list(self._readers.items()):
            paused = partition in self._paused or (self._stopping and not isinstance(reader, StoppableQueueReader))
            most = min(max_records - len(records), left.get(partition.topic, max_records))
            try:
                deliveries = reader.take(0 if paused else max(0, most))
            except QueueLost as lost:
                self._lose(partition, lost)
                continue
            if deliveries:
                if partition.topic in left:
                    left[partition.topic] -= len(deliveries)
                self._readers[partition] = self._readers.pop(partition)
                again = again or any(delivery.again for delivery in deliveries)
                self.endangered.update(delivery.record.origin for delivery in deliveries if delivery.is_endangered)
                if self._states[partition.topic].ordered:
                    records += [delivery.record for delivery in deliveries]
                # The queue keeps no order, so drop the key. It would make later messages wait for a failed one.
                else:
                    records += [replace(delivery.record, key=None) for delivery in deliveries]
        if again:
            self._assigned([])
        return records

    def _lose(self, partition: Partition, lost: QueueLost) -> None:
        _log.info("queue_opened_again", consumer=self._group, topic=partition.topic, reason=str(lost))
        if (problem := self._readers[partition].problem) is not None:
            self._refused(partition, problem)
            self._tries[partition] = time.monotonic() + _AGAIN_S, _AGAIN_S
        self._drop([partition], lost=True)
        if lost.deleted and not self._states[partition.topic].id:
            self._ids[partition.topic] = QUEUE_DELETED + uuid.uuid4().hex
            self._assigned([])  # makes the worker look at the ids

    def _drop(self, partitions: Sequence[Partition], *, lost: bool) -> None:
        """Revokes partitions, and gives their unsettled messages back."""
        try:
            self._revoked(partitions, lost)
        finally:
            deadline = time.monotonic() + (_TICK_S if lost else _CLOSE_S)
            self._paused.difference_update(partitions)
            for partition in partitions:
                self._readers.pop(partition).close(max(0.0, deadline - time.monotonic()))

    def _report(self) -> None:
        """Reports an outage while any queue fails. ``status`` finds a missing one by itself."""
        problems = (*self._refusals.values(), *(reader.problem for reader in self._readers.values()))
        problem = next((error for error in problems if error is not None and error.reason != "unknown_topic"), None)
        if problem is not None:
            outages.lost(self._url, self._group, problem)
        else:
            outages.back(self._url, self._group)

    def state(self, topic: str) -> QueueState:
        """Returns the state of a topic's queue, as of when it was opened. The topic must have delivered a message."""
        return self._states[topic]

    def must_spare_keys(self) -> bool:
        """Returns whether the worker should request only as many messages at a time as one thread will soon handle. That holds
        for an ordered queue with a low delivery limit, because all messages of an answer may have the same key."""
        return any(state.ordered and has_low_limit(state) for state in self._states.values())

    def limit(self, limits: Mapping[str, int]) -> None:
        """Sets the most messages that each later poll returns for each of these topics."""
        self._limits = limits

    def stop_taking(self) -> None:
        """Stops requesting messages. Later polls return only those that were requested before."""
        self._stopping = True
        for reader in self._readers.values():
            if isinstance(reader, StoppableQueueReader):
                reader.stop_taking()

    def keep_only(self, positions: Sequence[RecordPosition]) -> None:
        """Gives unsettled messages back to their queues, where the broker supports it, so that other workers handle them. Keeps
        those at ``positions`` and others with the same keys. Call it after ``stop_taking``."""
        for partition, reader in self._readers.items():
            if isinstance(reader, SupportsMessageRelease):
                reader.keep_only([position.offset for position in positions if position[:2] == partition])

    def ack(self, positions: Sequence[RecordPosition]) -> None:
        for partition, run in groupby(positions, itemgetter(0, 1)):
            if (reader := self._readers.get(Partition(*partition))) is not None:
                reader.settle([position.offset for position in run])

    def pause(self, partitions: Sequence[Partition]) -> None:
        self._paused.update(partitions)

    def resume(self, partitions: Sequence[Partition]) -> None:
        self._paused.difference_update(partitions)

    def rewind(self, position: RecordPosition) -> None:
        raise ConfigError(f"{position.topic!r} cannot be read again: a queue deletes acknowledged messages")

    def topic_ids(self) -> dict[str, str]:
        return dict(self._ids)

    def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        try:
            if self._readers:
                self._drop(list(self._readers), lost=False)
        finally:
            self._server.close()


class _ConsumerSettingsProtocol(Protocol):
    @property
    def name(self) -> str: ...
    @property
    def topics(self) -> Sequence[str]: ...
    @property
    def start(self) -> str | datetime: ...
    @property
    def format(self) -> ForeignJson | None: ...

    ordered: bool
    at_most_once: bool
    built_in: bool


def check_consumer(consumer: _ConsumerSettingsProtocol, broker: Broker) -> None:
    """Raises ConfigError if the consumer needs a feature that this broker lacks. Makes no request to the broker."""
    name, url, format = consumer.name, mask(broker.url), consumer.format
    foreign = [topic for topic in consumer.topics if queue_of(topic) is not None]
    if foreign and not broker.features.queues:
        raise ConfigError(
            f"consumer {name} reads {', '.join(foreign)}, but bothends cannot read queues at {url}; give the consumer a "
            "topic, or use a broker with queues, such as RabbitMQ (amqp://)"
        )
    if broker.features.positions:
        if foreign and consumer.ordered:
            raise _no_order(name, foreign[0])
    elif consumer.topics and (consumer.start != "earliest" or consumer.at_most_once):
        raise ConfigError(
            f"consumer {name}: {url} has no positions, and a queue receives the events that are published after its creation; "
            "remove start= and at_most_once="
        )
    elif format is not None and not consumer.built_in and (format.key is not None or format.id is ForeignJson.POSITION):
        raise ConfigError(
            f"consumer {name}: {url} has no positions, and orders messages only by its own keys; remove key= from the format, "
            "and set its id= to a field or to ForeignJson.BODY_HASH"
        )


def check_order(group: str, topic: str, state: QueueState) -> None:
    """Raises ConfigError if a later message of a key can overtake an earlier one in this queue."""
    if not state.ordered:
        raise _no_order(group, state.name)
    if state.disorder:
        otherwise = "" if queue_of(topic) is None else ", or set ordered=False if the handlers do not need ordering"
        raise ConfigError(f"consumer {group}: {state.disorder}{otherwise}")
    if has_low_limit(state):
        raise ConfigError(
            f"consumer {group}: {state.name!r} removes a message after {state.deliveries_max} deliveries, and a worker crash "
            f"counts as a delivery for every message that the worker had fetched; raise that limit to {DELIVERIES_MIN} or "
            "more, or remove it"
        )


def has_low_limit(state: QueueState) -> bool:
    return state.deliveries_max is not None and state.deliveries_max < DELIVERIES_MIN


def _no_order(consumer: str, queue: str) -> ConfigError:
    return ConfigError(
        f"consumer {consumer}: workers that share {queue!r} do not preserve order, even within one key; if the handlers do "
        "not need ordering, set ordered=False"
    )
