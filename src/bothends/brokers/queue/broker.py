"""Implements ``contract.Broker`` and ``contract.Queues`` for a broker that keeps queues, and no log."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import ClassVar, NoReturn

from bothends.base.config.urls import mask
from bothends.base.events import queue_of
from bothends.base.system.waiting import LockWithDuty
from bothends.brokers.contract import (
    Broker,
    DatabaseId,
    Features,
    Lag,
    Partition,
    Publisher,
    QueueState,
    Resource,
    StartAt,
    Subscription,
    TopicState,
)
from bothends.brokers.queue.contract import ConsumerQueueId, SendBatchSettings, Sender, Server
from bothends.brokers.queue.publisher import QueuePublisher
from bothends.brokers.queue.subscription import QueueSubscription
from bothends.core.retention import TopicRetention
from bothends.core.risks import ConfigurationRisk
from bothends.errors import ConfigError
from bothends.message import Record, RecordPosition
from bothends.stores import Store


class ConsumerQueueManager:
    """Creates, inspects and subscribes to consumers' queues. Implements ``contract.Queues``. Any thread may use it: the threads
    take turns on one ``Server``."""

    def __init__(self, url: str, open_server: Callable[[], Server]) -> None:
        self._url, self._open_server = url, open_server
        self._own: Server | None = None
        self._using = LockWithDuty()

    @contextmanager
    def server(self) -> Iterator[Server]:
        with self._using:
            if self._own is None:
                self._own = self._open_server()
            yield self._own

    def state(self, group: str, topic: str) -> QueueState | None:
        with self.server() as server:
            return server.state(ConsumerQueueId(group, topic))

    def create(self, group: str, topic: str) -> bool:
        if queue_of(topic) is None:
            with self.server() as server:
                return server.create(ConsumerQueueId(group, topic))
        if self.state(group, topic) is None:
            raise ConfigError(f"{topic!r}: there is no such queue; declare it in the program that publishes to it")
        return False

    def unread(self, group: str, topics: Sequence[str]) -> dict[str, QueueState]:
        """Returns the group's queues for topics other than ``topics``, by topic. Needs the permission to list queues."""
        with self.server() as server:
            others = {
                place.topic: state
                for place in server.places(group)
                if place.topic not in topics and (state := server.state(place)) is not None
            }
            # A broker that has shortened a topic's name lists its queue as ``queue:NAME``.
            read = {
                state.name for topic in topics if others and (state := server.state(ConsumerQueueId(group, topic))) is not None
            }
        return {topic: state for topic, state in others.items() if state.name not in read}

    def resources(self, topic: str, groups: Sequence[str]) -> list[Resource]:
        with self.server() as server:
            return server.resources(topic, groups)

    def subscribe(
        self,
        group: str,
        topics: Sequence[str],
        *,
        ordered: bool,
        database: DatabaseId | None,
        assigned: Callable[[Sequence[Partition]], None],
        revoked: Callable[[Sequence[Partition], bool], None],
    ) -> Subscription:
        server = self._open_server()
        return QueueSubscription(
            server, group, topics, url=self._url, ordered=ordered, database=database, assigned=assigned, revoked=revoked
        )

    def close(self) -> None:
        with self._using:
            server, self._own = self._own, None
            if server is not None:
                server.close()


class QueueBroker(ABC):
    """The base class for brokers that have queues and no log. It implements ``contract.Broker``, and a subclass implements
    ``open_server``, ``open_sender`` and ``sending``."""

    features = Features(trim=False, queues=True, positions=False)
    keep_s: ClassVar[float | None] = None
    """The longest retention that the broker allows, which is also the latest that a duplicate can arrive. None means no
    limit."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.queues = ConsumerQueueManager(url, self.open_server)

    @abstractmethod
    def open_server(self) -> Server: ...

    @abstractmethod
    def open_sender(self) -> Sender:
        """Opens a sender for publishing. It is called on the thread that will use the sender."""

    @abstractmethod
    def sending(self) -> SendBatchSettings: ...

    def __repr__(self) -> str:
        return f"{type(self).__name__}({mask(self.url)!r})"

    def cluster_id(self) -> str:
        with self.queues.server() as server:
            return server.identity()

    def ping(self, timeout_s: float) -> None:
        with self.queues.server() as server:
            server.ping(timeout_s)

    def publisher(self, name: str) -> Publisher:
        return QueuePublisher(self.open_sender, self.sending())

    def grouped(self, store: Store) -> Broker:
        return self

    def subscribe(
        self,
        group: str,
        topics: Sequence[str],
        *,
        start: StartAt,
        member: str | None = None,
        assigned: Callable[[Sequence[Partition]], None],
        revoked: Callable[[Sequence[Partition], bool], None],
        at_most_once: bool = False,
        database: DatabaseId | None = None,
    ) -> Subscription:
        if start.at != "earliest" or at_most_once:
            self._no_positions()
        return self.queues.subscribe(group, topics, ordered=True, database=database, assigned=assigned, revoked=revoked)

    def claim(self, group: str, database: DatabaseId, *, adopt: bool = False) -> None:
        """With ``adopt``, makes ``database`` the owner of all the group's queues. Otherwise does nothing: a subscription claims
        each queue as it opens it, and so needs no permission to list them."""
        with self.queues.server() as server:
            if adopt:
                for place in server.places(group):
                    server.set_owner(place, database)

    def topic(self, name: str, timeout_s: float | None = None) -> TopicState:
        if queue_of(name) is None:
            with self.queues.server() as server:
                return server.topic(name)
        if self.queues.state("", name) is None:
            return TopicState("missing", detail="there is no such queue: the program that publishes to it must declare it")
        return TopicState("ok", 1)

    def topic_ids(self, names: Sequence[str]) -> dict[str, str]:
        """Returns an empty dict. Messages wait in queues, not in topics, and a subscription reports the ids of its queues."""
        return {}

    def create_topic(self, name: str, partitions: int) -> bool:
        if queue_of(name) is not None:
            return self.queues.create("", name)
        with self.queues.server() as server:
            return server.create_topic(name)

    def delete_topic(self, name: str) -> None:
        if queue_of(name) is not None:
            raise ConfigError(f"{name!r} belongs to the program that publishes to it; delete it there")
        with self.queues.server() as server:
            server.delete_topic(name)

    def window(self, topic: str) -> TopicRetention:
        return TopicRetention(topic, self.keep_s)

    def risks(self, topic: str | None = None) -> list[ConfigurationRisk]:
        with self.queues.server() as server:
            return server.risks(topic)

    def forget(self, group: str) -> None:
        """Deletes the group's queues with their messages. The broker does not tell whether a worker reads them."""
        with self.queues.server() as server:
            for place in server.places(group):
                server.delete(place)

    def abandoned(self) -> dict[str, int]:
        return {}

    def lag(self, group: str, topics: Sequence[str]) -> list[Lag]:
        self._no_positions()

    def starts(self, topics: Sequence[str], start: StartAt) -> dict[Partition, int]:
        self._no_positions()

    def set_position(self, group: str, position: RecordPosition) -> None:
        self._no_positions()

    def read(self, topic: str, *, partition: int, offset: int, max_records: int) -> list[Record]:
        self._no_positions()

    def _no_positions(self) -> NoReturn:
        raise ConfigError(f"{mask(self.url)} has no positions: a queue deletes acknowledged messages, and delivers all others")

    def close(self) -> None:
        self.queues.close()
