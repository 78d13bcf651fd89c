"""Reads queues that other programs have declared and fill. Workers compete for the messages, so there is no order.

A message is acknowledged when its effect is committed. If its handler fails, the message is parked in the database, and not
returned to the queue. When a worker's connection ends, the server returns its unacknowledged messages to the queue.
"""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from typing import Any

from pika.exceptions import ChannelClosedByBroker

from bothends.brokers.contract import DatabaseId, Partition, QueueState, Resource, Subscription
from bothends.brokers.queue.contract import ConsumerQueueId, Reader
from bothends.brokers.queue.subscription import QueueSubscription
from bothends.brokers.rabbitmq.connection import RabbitClusterConnector, RabbitConnection
from bothends.brokers.rabbitmq.credit_reader import CreditQueueReader
from bothends.brokers.rabbitmq.queue_reader import NOT_FOUND, RabbitQueueReader, queue_name, queue_refusal
from bothends.brokers.rabbitmq.version3_readers import NO_CREDIT, Version3ClassicQueueReader, Version3QuorumQueueReader
from bothends.errors import ConfigError, PublishError

_PRECONDITION_FAILED = 406


class ExternalRabbitQueues:
    """Inspects and subscribes to RabbitMQ queues that other programs fill (``queue:NAME``). Implements ``contract.Queues``.
    Each call has a connection of its own."""

    def __init__(self, url: str, nodes: RabbitClusterConnector) -> None:
        self._url, self._nodes = url, nodes

    def state(self, group: str, topic: str) -> QueueState | None:
        """Returns the queue's state, or None if it does not exist. Its ``waiting`` counts only messages that no worker has
        taken."""
        with closing(_RabbitQueueReaderFactory(self._nodes)) as queues:
            return queues.state(ConsumerQueueId(group, topic))

    def create(self, group: str, topic: str) -> bool:
        if self.state(group, topic) is None:
            raise ConfigError(f"{topic!r}: there is no such queue; declare it in the program that publishes to it")
        return False

    def resources(self, topic: str, groups: Sequence[str]) -> list[Resource]:
        return [Resource("rights", "workers", {"read": queue_name(topic)})]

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
        factory = _RabbitQueueReaderFactory(self._nodes)
        return QueueSubscription(
            factory, group, topics, url=self._url, ordered=ordered, database=database, assigned=assigned, revoked=revoked
        )


def _try_consuming(connection: RabbitConnection, topic: str, prefetch: int, arguments: dict[str, Any]) -> str:
    """Returns why the queue does not accept this consumer, or an empty string. AMQP does not show a queue's type, but these
    refusals do. Raises PublishError for a refusal that says nothing about the type, as when the queue is being recreated."""
    channel = connection.channel()
    try:
        connection.ask(channel, "basic_qos", prefetch_count=prefetch)
        connection.ask(channel, "basic_consume", queue_name(topic), lambda *_: None, arguments=arguments)
    except ChannelClosedByBroker as error:
        if error.reply_code != _PRECONDITION_FAILED:
            raise queue_refusal(topic, error) from error
        return str(error.reply_text)
    finally:
        connection.close_channel(channel)
    return ""


def _is_stream(connection: RabbitConnection, topic: str) -> bool:
    """Only a stream accepts an offset, and only a stream requires a prefetch limit. The first test keeps the second from
    taking an ordinary queue's messages."""
    accepts_offset = not _try_consuming(connection, topic, 1, {"x-stream-offset": "next"})
    return accepts_offset and "prefetch count is not set" in _try_consuming(connection, topic, 0, {})


def _is_quorum_queue(connection: RabbitConnection, topic: str) -> bool:
    """On RabbitMQ 3, a quorum queue refuses the first of these arguments, and a classic queue the second. The refusal also
    names the type, but that part is cut off if the queue has a long name."""
    refusal = _try_consuming(connection, topic, 1, {"x-cancel-on-ha-failover": True, "x-stream-offset": "next"})
    return refusal.startswith("PRECONDITION_FAILED - invalid arg 'x-cancel-on-ha-failover'")


class _RabbitQueueReaderFactory:
    """Opens the readers of one subscription to RabbitMQ queues, on a connection that they share. Implements
    ``QueueReaderFactory``."""

    def __init__(self, nodes: RabbitClusterConnector) -> None:
        self._nodes = nodes
        self._connection: RabbitConnection | None = None
        self._offsets: dict[str, Iterator[int]] = defaultdict(itertools.count)
        """An offset counter for each queue. It continues when the queue is reopened, so that a late acknowledgement cannot
        settle a different message."""
        self._last: dict[str, RabbitQueueReader] = {}

    def _connected(self) -> RabbitConnection:
        if self._connection is None or not self._connection.is_open:
            self._connection = self._nodes.connect()
        return self._connection

    def state(self, place: ConsumerQueueId) -> QueueState | None:
        name, connection = queue_name(place.topic), self._connected()
        channel = connection.channel()
        try:
            declared = connection.ask(channel, "queue_declare", name, passive=True)
        except ChannelClosedByBroker as error:
            if error.reply_code == NOT_FOUND:
                return None
            raise queue_refusal(place.topic, error) from error
        finally:
            connection.close_channel(channel)
        return QueueState(name, ordered=False, waiting=int(declared.method.message_count))

    def set_owner(self, place: ConsumerQueueId, database: DatabaseId) -> None:
        raise ConfigError(f"{place.topic!r} belongs to the program that publishes to it")

    def reader(self, place: ConsumerQueueId, partition: Partition, wake: Callable[[], None]) -> Reader:
        topic, connection = place.topic, self._connected()
        before = self._last[topic].problem if topic in self._last else None
        choose_class = partial(self._reader_class, connection, topic)
        reader = self._last[topic] = choose_class()(connection, partition, self._offsets[topic], wake, choose_class)
        # Access was denied last time, so test it now. Otherwise the new assignment would count as the end of the outage.
        if before is not None and before.reason == "denied":
            reader.consume(1)
        return reader

    def _reader_class(self, connection: RabbitConnection, topic: str) -> type[RabbitQueueReader]:
        if _is_stream(connection, topic):
            raise ConfigError(
                f"{topic!r} is a stream, and a worker would miss the messages that arrive while it is down: bind a quorum "
                "queue to the exchange that fills the stream and read that, or read the exchange as a topic"
            )
        if not connection.version.startswith("3."):
            return RabbitQueueReader
        if not _is_quorum_queue(connection, topic):
            return Version3ClassicQueueReader
        if connection.version.startswith("3.13.") and self._ignores_global_limit(topic):
            return CreditQueueReader
        return Version3QuorumQueueReader

    def _ignores_global_limit(self, topic: str) -> bool:
        """Returns whether the server lets a quorum queue have a consumer on a channel with a global prefetch limit. The test
        has a connection of its own, because a refusal closes the connection."""
        with closing(self._nodes.connect()) as connection:
            channel = connection.channel()
            try:
                connection.ask(channel, "basic_qos", prefetch_count=1, global_qos=True)
                connection.ask(channel, "basic_consume", queue_name(topic), lambda *_: None, arguments=NO_CREDIT)
            except ChannelClosedByBroker as error:
                raise queue_refusal(topic, error) from error
            except PublishError as error:
                if "does not support global qos" in str(error):
                    return False
                raise
        return True

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
