"""Reads queues that other programs have declared and fill. Workers compete for the messages, so there is no order.

A message is acknowledged when its effect is committed. If its handler fails, the message is parked in the database, and not
returned to the queue. When a worker's connection ends, the server returns its unacknowledged messages to the queue.
"""

from __future__ import annotations

import itertools
import time
import uuid
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from typing import Any

from pika.channel import Channel
from pika.data import LongLong
from pika.exceptions import ChannelClosedByBroker
from pika.spec import Basic

from bothends.base.events import queue_of
from bothends.brokers.contract import DatabaseId, Partition, QueueState, Resource, Subscription
from bothends.brokers.queue.contract import ConsumerQueueId, QueueDelivery, QueueLost, Reader
from bothends.brokers.queue.subscription import QueueSubscription
from bothends.brokers.rabbitmq.connection import RabbitClusterConnector, RabbitConnection
from bothends.brokers.rabbitmq.messages import record_of
from bothends.brokers.rabbitmq.reading import RabbitChannelReceiver
from bothends.brokers.time_limit import may_begin
from bothends.errors import Blame, ConfigError, PublishError

PREFETCH = 100
"""The largest prefetch count of a worker. Other workers can take the rest."""
_LATE_S = 2.0
"""Seconds for which a message may wait here before the prefetch count is lowered."""
_EMPTY_S = 0.2
"""Seconds between polls of an empty queue."""
_RENEW_S = 2.0
"""Seconds after which a reader that polls replaces its consumer without credit."""
_POLLED_MAX = 32
"""The most messages that a worker holds from a queue that it polls. Each takes a channel."""
_NO_CREDIT = {"x-credit": {"credit": LongLong(0), "drain": False}}
"""The arguments of a consumer that receives no messages."""
_PREFETCH_MAX = 65_535
_DENIED, _NOT_FOUND = 403, 404
_PERMIT = "deprecated_features.permit.global_qos"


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
        return [Resource("rights", "workers", {"read": _name(topic)})]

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


def _name(topic: str) -> str:
    if (name := queue_of(topic)) is None:
        raise ConfigError(
            f"{topic!r} is a topic, which is read from streams: use separate consumers for this topic and for queue:NAME"
        )
    return name


def _refusal(topic: str, error: ChannelClosedByBroker) -> PublishError:
    if error.reply_code == _NOT_FOUND:
        return PublishError(f"{topic!r}: {error.reply_text}", blame=Blame.TOPIC, reason="unknown_topic")
    if "single active consumer" in error.reply_text:
        return PublishError(
            f"{topic!r} has a single active consumer, so it cannot be polled, which is the only safe way to read a quorum "
            f"queue on RabbitMQ 3.13 with `{_PERMIT} = false`; remove that setting from the server, or upgrade to RabbitMQ 4",
            blame=Blame.TOPIC,
            reason="denied",
        )
    why = f"access denied: {error.reply_text}" if error.reply_code == _DENIED else error.reply_text
    return PublishError(
        f"{topic!r}: {why}; give this user read permission, and let no other program read it exclusively",
        blame=Blame.TOPIC,
        reason="denied",
    )


def _try_consuming(connection: RabbitConnection, queue: str, prefetch: int, arguments: dict[str, Any]) -> str:
    """Returns why the server refuses this consumer, or an empty string. AMQP does not show a queue's type, but refusals do."""
    channel = connection.channel()
    try:
        connection.ask(channel, "basic_qos", prefetch_count=prefetch)
        connection.ask(channel, "basic_consume", queue, lambda *_: None, arguments=arguments)
    except ChannelClosedByBroker as error:
        return str(error.reply_text)
    finally:
        connection.close_channel(channel)
    return ""


def _is_stream(connection: RabbitConnection, queue: str) -> bool:
    """Only a stream accepts an offset, and only a stream requires a prefetch limit. The first test keeps the second from
    taking an ordinary queue's messages."""
    accepts_offset = not _try_consuming(connection, queue, 1, {"x-stream-offset": "next"})
    return accepts_offset and "prefetch count is not set" in _try_consuming(connection, queue, 0, {})


def _is_quorum_queue(connection: RabbitConnection, queue: str) -> bool:
    """On RabbitMQ 3, a quorum queue refuses the first of these arguments, and a classic queue the second. The refusal also
    names the type, but that part is cut off if the queue has a long name."""
    refusal = _try_consuming(connection, queue, 1, {"x-cancel-on-ha-failover": True, "x-stream-offset": "next"})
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
        self._last: dict[str, _RabbitQueueReader] = {}

    def _connected(self) -> RabbitConnection:
        if self._connection is None or not self._connection.is_open:
            self._connection = self._nodes.connect()
        return self._connection

    def state(self, place: ConsumerQueueId) -> QueueState | None:
        name, connection = _name(place.topic), self._connected()
        channel = connection.channel()
        try:
            declared = connection.ask(channel, "queue_declare", name, passive=True)
        except ChannelClosedByBroker as error:
            if error.reply_code == _NOT_FOUND:
                return None
            raise _refusal(place.topic, error) from error
        finally:
            connection.close_channel(channel)
        return QueueState(name, ordered=False, waiting=int(declared.method.message_count))

    def set_owner(self, place: ConsumerQueueId, database: DatabaseId) -> None:
        raise ConfigError(f"{place.topic!r} belongs to the program that publishes to it")

    def reader(self, place: ConsumerQueueId, partition: Partition, wake: Callable[[], None]) -> Reader:
        topic, connection = place.topic, self._connected()
        if _is_stream(connection, _name(topic)):
            raise ConfigError(
                f"{topic!r} is a stream, and a worker would miss the messages that arrive while it is down: bind a quorum "
                "queue to the exchange that fills the stream and read that, or read the exchange as a topic"
            )
        before = self._last[topic].problem if topic in self._last else None
        may_need_polling = connection.version.startswith("3.13.") and _is_quorum_queue(connection, _name(topic))
        reader_class = _PollingQueueReader if may_need_polling and self._ignores_global_limit(topic) else _RabbitQueueReader
        reader = self._last[topic] = reader_class(connection, partition, self._offsets[topic], wake)
        # Access was denied last time, so test it now. Otherwise the new assignment would count as the end of the outage.
        if before is not None and before.reason == "denied":
            reader.consume(1)
        return reader

    def _ignores_global_limit(self, topic: str) -> bool:
        """Returns whether the server lets a quorum queue have a consumer on a channel with a global prefetch limit. The test
        has a connection of its own, because a refusal closes the connection."""
        with closing(self._nodes.connect()) as connection:
            channel = connection.channel()
            try:
                connection.ask(channel, "basic_qos", prefetch_count=1, global_qos=True)
                connection.ask(channel, "basic_consume", _name(topic), lambda *_: None, arguments=_NO_CREDIT)
            except ChannelClosedByBroker as error:
                raise _refusal(topic, error) from error
            except PublishError as error:
                if "does not support global qos" in str(error):
                    return False
                raise
        return True

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()


class _RabbitQueueReader(RabbitChannelReceiver):
    """Reads one RabbitMQ queue. Implements ``Reader``. ``take`` waits for the server only when reading starts or ends, and
    when it changes the prefetch count. That count follows what the worker wants, because a quorum queue counts deliveries."""

    def __init__(
        self, connection: RabbitConnection, partition: Partition, offsets: Iterator[int], wake: Callable[[], None]
    ) -> None:
        self.problem: PublishError | None = None
        self._partition, self._offsets, self._log = partition, offsets, uuid.uuid4().hex
        self._name, self._stopping = _name(partition.topic), False
        self._consumer, self._prefetch = "", 0
        """The tag and the prefetch count of the current consumer."""
        self._unsettled: dict[int, tuple[Channel, Any]] = {}
        """The channel and the method frame of each message that was handed out, by its offset."""
        self._arrived: deque[tuple[Any, Any, bytes, float, Channel]] = deque()
        super().__init__(connection, wake, PREFETCH)

    def _arrive(self, channel: Channel, method: Any, properties: Any, body: bytes) -> None:
        self._arrived.append((method, properties, body, time.monotonic(), channel))
        self._wake()

    def consume(self, prefetch: int) -> None:
        """Starts consuming with this prefetch count. Raises PublishError, and also stores it as ``problem``.

        An AMQP consumer's prefetch count is fixed, so a new consumer replaces the old one. The old one is cancelled afterwards,
        because a queue may be deleted with its last consumer. Its messages stay with the channel.
        """
        before, self._consumer, self._prefetch = self._consumer, f"bothends-{uuid.uuid4().hex}", prefetch
        with self._storing_problem():
            self._connection.ask(self._channel, "basic_qos", prefetch_count=prefetch)
            self._connection.ask(self._channel, "basic_consume", self._name, self._arrive, consumer_tag=self._consumer)
            self._prevent_silent_resubscription()
            if before:
                self._connection.ask(self._channel, "basic_cancel", before)

    @contextmanager
    def _storing_problem(self) -> Iterator[None]:
        try:
            yield
        except ChannelClosedByBroker as error:
            self.problem = _refusal(self._partition.topic, error)
            raise self.problem from error
        except PublishError as error:
            self.problem = self.problem or error
            raise

    def _prevent_silent_resubscription(self) -> None:
        """Makes RabbitMQ 3 cancel the consumer when its quorum queue is deleted.

        If the queue is declared again at once, the server may subscribe the consumer to the new queue without notice, and then
        never delivers the messages that it assigns to it. A quorum queue refuses new consumers on a channel with a global
        prefetch limit, so this sets one that is too high to be reached. Setting the next consumer's prefetch count removes it.
        """
        if self._connection.version.startswith("3."):
            self._connection.ask(self._channel, "basic_qos", prefetch_count=_PREFETCH_MAX, global_qos=True)

    def _was_deleted(self) -> bool:
        """Returns whether the queue was deleted under this reader, even if there is a new one. The server also cancels a
        reader when the queue's node goes down, and then says so."""
        if not self.is_cancelled:
            return False
        try:
            channel = self._connection.channel()
            self._connection.ask(channel, "queue_declare", self._name, passive=True)
            self._connection.close_channel(channel)
        except ChannelClosedByBroker as error:
            return "no queue" in error.reply_text
        except PublishError:  # the node of this connection has gone down
            return False
        return True

    def take(self, most: int) -> list[QueueDelivery]:
        if not (self.is_open and self._connection.is_open):
            if self.timed_out:
                self.problem = PublishError(
                    f"{self._partition.topic!r}: RabbitMQ has requeued its messages after consumer_timeout, so a handler that "
                    "runs for that long never commits; raise consumer_timeout above the consumer's timeout_s, unless the "
                    "consumer is paused",
                    blame=Blame.TOPIC,
                    reason="unavailable",
                )
            raise QueueLost(
                "the server has cancelled the subscription, or the connection was lost", deleted=self._was_deleted()
            )
        if not self._stopping and may_begin():
            try:
                self._request(most)
            except PublishError as error:
                raise QueueLost(str(error), deleted=self._was_deleted()) from error
        taken: list[QueueDelivery] = []
        while self._arrived and len(taken) < most:
            method, properties, body, _, channel = self._arrived.popleft()
            offset = next(self._offsets)
            self._unsettled[offset] = channel, method
            record = record_of(self._partition, offset, properties, method.routing_key, body, self._log)
            taken.append(QueueDelivery(record, method.delivery_tag, method.redelivered))
        return taken

    def _request(self, wanted: int) -> None:
        if prefetch := self._better_prefetch(wanted):
            self.consume(prefetch)

    def _better_prefetch(self, wanted: int) -> int:
        """Returns the prefetch count to switch to when the worker wants ``wanted`` messages, or 0 to keep the current one."""
        if self._arrived:
            is_late = len(self._arrived) > wanted and time.monotonic() > self._arrived[0][3] + _LATE_S
            return 1 if is_late and self._prefetch > 1 else 0
        if self._prefetch == PREFETCH:
            return 0
        held = sum(method.consumer_tag == self._consumer for _, method in self._unsettled.values())
        return min(PREFETCH, wanted) if held >= self._prefetch else 0

    def stop_taking(self) -> None:
        """Cancels the AMQP consumer. Otherwise the server would answer each of the last acknowledgements with another
        message."""
        self._stopping = True
        if self._consumer:
            self._connection.soon(lambda: self._channel.basic_cancel(self._consumer) if self._channel.is_open else None)

    def settle(self, offsets: Sequence[int]) -> None:
        if tags := [self._unsettled.pop(offset)[1].delivery_tag for offset in offsets if offset in self._unsettled]:
            self._acknowledge(tags)

    def close(self, timeout_s: float = 0.0) -> None:
        """Closes the channel after the pending acknowledgements. The server returns all other messages to the queue."""
        super().close()


class _PollingQueueReader(_RabbitQueueReader):
    """Requests each message of a quorum queue separately, on a server where ``_prevent_silent_resubscription`` has no effect.

    A consumer there receives nothing after the queue is recreated. Moreover, once a channel has used the new queue, its
    acknowledgements for the old queue remove messages from the new one. So each channel holds only one message at a time.
    """

    def __init__(
        self, connection: RabbitConnection, partition: Partition, offsets: Iterator[int], wake: Callable[[], None]
    ) -> None:
        self._channels: list[Channel] = []
        self._free: deque[Channel] = deque()
        self._unanswered: set[Channel] = set()
        self._ready, self._next_at_s = 0, 0.0
        """How many messages the queue had at the last answer, and when to poll it again if it had none."""
        self._renew_at_s = 0.0
        super().__init__(connection, partition, offsets, wake)
        try:
            self._add_channel()
        except PublishError:
            self.close()
            raise

    def consume(self, prefetch: int) -> None:
        """Requests the first message, and raises PublishError if the server refuses."""
        try:
            with self._storing_problem():
                self._request(1)
                for channel in self._channels:  # the server answers the requests of a channel in order
                    self._connection.ask(channel, "basic_qos")
        except PublishError as error:
            self.close()
            raise self.problem or error from None

    def _request(self, wanted: int) -> None:
        """Does not wait for the answers, since a large message can take longer than a poll may."""
        if time.monotonic() >= self._renew_at_s:
            self._renew_consumer()
        if self._unanswered or time.monotonic() < self._next_at_s:
            return
        missing = min(wanted - len(self._arrived), max(1, self._ready))
        while len(self._free) < missing and self._may_add_channel() and may_begin():
            self._add_channel()
        for _ in range(min(missing, len(self._free))):
            self._unanswered.add(channel := self._free.pop())
            self._send(channel, channel.basic_get, self._name, self._got)

    def _renew_consumer(self) -> None:
        """Keeps a consumer without credit on the queue, so that ``x-expires`` does not delete it while the worker is paused or
        busy. That consumer also notices most deletions. It is replaced regularly, since a recreated queue may lack it."""
        before, self._consumer = self._consumer, f"bothends-{uuid.uuid4().hex}"
        subscribe = partial(self._channel.basic_consume, consumer_tag=self._consumer, arguments=_NO_CREDIT)
        self._send(self._channel, subscribe, self._name, lambda *_: None)
        if before:
            self._send(self._channel, self._channel.basic_cancel, before)
        self._renew_at_s = time.monotonic() + _RENEW_S

    def _may_add_channel(self) -> bool:
        """Leaves half of the connection's channels for other queues. A new channel gets the lowest free number."""
        return len(self._channels) < _POLLED_MAX and self._channels[-1].channel_number < self._connection.channel_max // 2

    def _add_channel(self) -> None:
        self._channels.append(channel := self._connection.channel(closed=self._ended))
        self._send(channel, channel.add_callback, partial(self._got_none, channel), [Basic.GetEmpty], False)
        self._free.append(channel)

    def _send(self, channel: Channel, method: Callable[..., object], *arguments: Any) -> None:
        self._connection.soon(lambda: method(*arguments) if channel.is_open else None)

    def _got(self, channel: Channel, method: Any, properties: Any, body: bytes) -> None:
        self._ready = method.message_count
        self._arrive(channel, method, properties, body)
        self._unanswered.discard(channel)
        self._wake()

    def _got_none(self, channel: Channel, _: Any) -> None:
        self._ready, self._next_at_s = 0, time.monotonic() + _EMPTY_S
        self._free.append(channel)
        self._unanswered.discard(channel)

    def _ended(self, _: Any = None, why: Exception | None = None) -> None:
        if isinstance(why, ChannelClosedByBroker):
            self.problem = _refusal(self._partition.topic, why)
        super()._ended(_, why)

    def _was_deleted(self) -> bool:
        return "no queue" in str(self.problem) or super()._was_deleted()

    def settle(self, offsets: Sequence[int]) -> None:
        for channel, method in (self._unsettled.pop(offset) for offset in offsets if offset in self._unsettled):
            self._send(channel, channel.basic_ack, method.delivery_tag)
            self._free.append(channel)

    def close(self, timeout_s: float = 0.0) -> None:
        super().close()
        for channel in self._channels:
            self._connection.close_channel(channel)
