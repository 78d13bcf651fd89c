"""Keeps queues in the memory of this process, shared by name (``memqueue://name``), for tests and models.

They behave as FIFO queues do: while a message of a key is leased, no other message of that key is delivered.
"""

import itertools
import threading
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from bothends.base.config.urls import mask
from bothends.base.events import queue_of
from bothends.brokers.contract import DatabaseId, Outgoing, Partition, QueueState, Resource, TopicState
from bothends.brokers.log.log import refusals
from bothends.brokers.memory import RECORDS_MAX
from bothends.brokers.queue.broker import QueueBroker
from bothends.brokers.queue.contract import (
    ConsumerQueueId,
    EncodedMessage,
    QueueDelivery,
    QueueReceiveSettings,
    Reader,
    SendBatchSettings,
    Ticket,
)
from bothends.brokers.queue.leased import LeasedQueueReader
from bothends.core.risks import ConfigurationRisk
from bothends.errors import Blame, ConfigError, PublishError
from bothends.message import Record, RecordPosition

_WAIT_S = 0.05


@dataclass(slots=True)
class _MemoryQueueMessage:
    sent: Outgoing
    at_ms: int
    deliveries: int = 0
    until_s: float = 0.0


@dataclass(slots=True)
class _MemoryQueueContents:
    state: QueueState
    messages: dict[int, _MemoryQueueMessage] = field(default_factory=dict)


class MemoryQueueServer:
    """Keeps topics and queues in memory, with one lock around everything. Implements ``Server`` and ``Sender``.
    Leases end by the clock ``now``."""

    def __init__(self, now: Callable[[], float] = time.monotonic, lease_s: float = 60.0) -> None:
        self.now, self.lease_s = now, lease_s
        self.changed = threading.Condition()
        self._id, self._offsets = uuid.uuid4().hex, itertools.count()
        self._topics: set[str] = set()
        self._queues: dict[ConsumerQueueId, _MemoryQueueContents] = {}

    def identity(self) -> str:
        return self._id

    def ping(self, timeout_s: float) -> None:
        pass

    def topic(self, name: str) -> TopicState:
        return TopicState("ok", 1) if name in self._topics else TopicState("missing", detail="there is no such topic")

    def create_topic(self, name: str) -> bool:
        with self.changed:
            is_new = name not in self._topics
            self._topics.add(name)
            return is_new

    def delete_topic(self, name: str) -> None:
        self._topics.discard(name)

    def stored(self, place: ConsumerQueueId) -> _MemoryQueueContents | None:
        return self._queues.get(place if queue_of(place.topic) is None else ConsumerQueueId("", place.topic))

    def state(self, place: ConsumerQueueId) -> QueueState | None:
        with self.changed:
            if (queue := self.stored(place)) is None:
                return None
            oldest_s = next((time.time() - message.at_ms / 1000 for message in queue.messages.values()), None)
            return queue.state._replace(waiting=len(queue.messages), oldest_s=oldest_s)

    def create(self, place: ConsumerQueueId) -> bool:
        with self.changed:
            if place.topic not in self._topics:
                raise _missing(place.topic)
            if place in self._queues:
                return False
            self.declare(place)
            return True

    def declare(self, place: ConsumerQueueId, **settings: Any) -> None:
        """Makes a queue as another program would, or changes its ``settings``, which are fields of ``QueueState``."""
        with self.changed:
            new = _MemoryQueueContents(QueueState(f"{place.group} {place.topic}".strip(), ordered=True, id=uuid.uuid4().hex))
            queue = self._queues.setdefault(place, new)
            queue.state = queue.state._replace(**settings)

    def places(self, group: str) -> list[ConsumerQueueId]:
        with self.changed:
            return [place for place in self._queues if place.group == group]

    def delete(self, place: ConsumerQueueId) -> None:
        with self.changed:
            self._queues.pop(place, None)
            self.changed.notify_all()

    def set_owner(self, place: ConsumerQueueId, database: DatabaseId) -> None:
        self.declare(place, owner=database)

    def send(self, topic: str, messages: Sequence[Outgoing]) -> Mapping[int, PublishError]:
        with self.changed:
            queues = [queue for place, queue in self._queues.items() if place.topic == topic]
            if topic not in self._topics and (queue_of(topic) is None or not queues):
                raise _missing(topic)
            if any(len(queue.messages) + len(messages) > RECORDS_MAX for queue in queues):
                raise PublishError(
                    f"a queue of {topic!r} has {RECORDS_MAX} messages: read or delete it", blame=Blame.BROKER, reason="full"
                )
            for sent in messages:
                offset = next(self._offsets)
                for queue in queues:
                    queue.messages[offset] = _MemoryQueueMessage(sent, time.time_ns() // 1_000_000)
            self.changed.notify_all()
            return {}

    def reader(self, place: ConsumerQueueId, partition: Partition, wake: Callable[[], None]) -> Reader:
        queue = MemoryQueueClient(self, place)
        taking = QueueReceiveSettings(self.lease_s, _WAIT_S, 100, 100, threads=2)
        return LeasedQueueReader(lambda: queue, taking, wake, now=self.now)

    def risks(self, topic: str | None) -> list[ConfigurationRisk]:
        if topic:
            return []
        return [ConfigurationRisk("error", "persistence", "its events are lost when the process exits", "use it in tests only")]

    def resources(self, topic: str, groups: Sequence[str]) -> list[Resource]:
        return [Resource("topic", topic, {}), *(Resource("queue", f"{group} {topic}", {"topic": topic}) for group in groups)]

    def close(self) -> None:
        """Does nothing: the queues stay for other users in this process."""


class MemoryQueueClient:
    """A client of one in-memory queue. Implements ``Queue``. A ticket is a message's offset with its delivery
    count."""

    def __init__(self, server: MemoryQueueServer, place: ConsumerQueueId) -> None:
        self._server, self._place, self._stored = server, place, server.stored(place)

    def _messages(self) -> dict[int, _MemoryQueueMessage]:
        if self._stored is None or self._server.stored(self._place) is not self._stored:
            raise _missing(self._place.topic)
        return self._stored.messages

    def take(self, most: int, wait_s: float) -> list[QueueDelivery]:
        with self._server.changed:
            return self._server.changed.wait_for(lambda: self._take(most), wait_s)

    def _take(self, most: int) -> list[QueueDelivery]:
        messages, now_s = self._messages(), self._server.now()
        busy = {message.sent.key for message in messages.values() if message.until_s > now_s} - {None}
        free = (
            (offset, message)
            for offset, message in messages.items()
            if message.until_s <= now_s and message.sent.key not in busy
        )
        taken = []
        for offset, message in itertools.islice(free, most):
            message.deliveries, message.until_s = message.deliveries + 1, now_s + self._server.lease_s
            topic, key, value, headers = message.sent
            origin = RecordPosition(topic, 0, offset)
            record = Record(origin, key, value, tuple(headers), message.at_ms, self._server.identity())
            taken.append(QueueDelivery(record, (offset, message.deliveries), message.deliveries > 1))
        return taken

    def _leased(self, tickets: Sequence[Any]) -> dict[Ticket, _MemoryQueueMessage]:
        messages, now_s = self._messages(), self._server.now()
        return {
            (offset, delivery): message
            for offset, delivery in tickets
            if (message := messages.get(offset)) is not None and message.deliveries == delivery and message.until_s > now_s
        }

    def extend(self, tickets: Sequence[Ticket]) -> Sequence[Ticket]:
        with self._server.changed:
            leased = self._leased(tickets)
            for message in leased.values():
                message.until_s = self._server.now() + self._server.lease_s
            return [ticket for ticket in tickets if ticket not in leased]

    def settle(self, tickets: Sequence[Any]) -> Sequence[Ticket]:
        with self._server.changed:
            leased = self._leased(tickets)
            for ticket in tickets:
                if leased.pop(ticket, None) is not None:
                    del self._messages()[ticket[0]]
            self._server.changed.notify_all()
            return []

    def release(self, tickets: Sequence[Ticket]) -> None:
        with self._server.changed:
            for message in self._leased(tickets).values():
                message.until_s = 0.0
            self._server.changed.notify_all()

    def close(self) -> None:
        pass


def _missing(topic: str) -> PublishError:
    return PublishError(
        f"{topic!r} or its queue does not exist; create it with: bothends topics create",
        blame=Blame.TOPIC,
        reason="unknown_topic",
    )


def _encode(record: Outgoing) -> EncodedMessage:
    if refused := refusals([record], bool):
        raise refused[0]
    return EncodedMessage(record, 0)


_SERVERS: dict[str, MemoryQueueServer] = {}


class MemoryQueueBroker(QueueBroker):
    """Opens ``memqueue://name``. The same name is the same server everywhere in this process."""

    def __init__(self, url: str, **options: Any) -> None:
        super().__init__(url)
        parts = urlsplit(url)
        if options or parse_qsl(parts.query):
            raise ConfigError(f"memqueue://name takes no options: {mask(url)!r}")
        self.server = _SERVERS.setdefault(parts.netloc + parts.path, MemoryQueueServer())

    def open_server(self) -> MemoryQueueServer:
        return self.server

    def open_sender(self) -> MemoryQueueServer:
        return self.server

    def sending(self) -> SendBatchSettings:
        return SendBatchSettings(_encode, 1_000, 1, "any", threads=1)
