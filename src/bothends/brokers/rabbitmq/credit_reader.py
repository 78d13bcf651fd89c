"""Reads quorum queues on RabbitMQ 3.13 with ``deprecated_features.permit.global_qos = false``.

That server may resubscribe a consumer to a recreated queue without notice, and the ordinary reader cannot prevent it. Such a
stale consumer never receives the messages that the server assigns to it. Moreover, once its channel has made a request to the
new queue, acknowledgements for the old queue can remove messages from the new one.

Both are harmless if the stale consumer has no credit, and the server resubscribes with the original arguments. So each consumer
here has a new channel, subscribes without credit, and grants credit once, right after subscribing. Polling with ``basic.get``
is no alternative, because a queue with a single active consumer refuses it.
"""

from __future__ import annotations

import struct
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Self

from pika import amqp_object, frame, spec
from pika.channel import Channel
from pika.data import LongLong
from pika.exceptions import AMQPError, ChannelClosedByBroker, ChannelClosedByClient

from bothends.brokers.contract import Partition
from bothends.brokers.rabbitmq.connection import RabbitConnection, unavailable
from bothends.brokers.rabbitmq.queue_reader import PREFETCH, RabbitQueueReader, queue_refusal

_CHECK_S = 2.0
"""Seconds between checks whether the queue has messages that a consumer with credit does not receive."""
NO_CREDIT = {"x-credit": {"credit": LongLong(0), "drain": False}}
"""The arguments of a consumer that receives no messages until it grants credit."""


class _Credit(amqp_object.Method):
    """Sets how many more messages a consumer may receive. This method is an extension of RabbitMQ 3, which pika lacks."""

    INDEX, NAME = 0x003C00C8, "Basic.Credit"

    def __init__(self, tag: str, credit: int) -> None:
        self._tag, self._credit = tag.encode(), credit

    def encode(self) -> list[bytes]:
        return [bytes([len(self._tag)]), self._tag, struct.pack(">I?", self._credit, False)]


class _CreditOk(amqp_object.Method):
    """The server's answer to ``_Credit``. It follows the messages that the earlier credit has allowed."""

    INDEX, NAME = 0x003C00C9, "Basic.CreditOk"

    def decode(self, encoded: bytes, offset: int = 0) -> Self:
        return self


spec.methods.setdefault(_CreditOk.INDEX, _CreditOk)


class _CreditConsumer:
    """An AMQP consumer that receives at most ``credit`` messages. Call its methods in the connection's thread.

    It is cancelled only when it has no credit left, because the server returns the messages that are on their way to a
    cancelled consumer, which uses one of their deliveries.
    """

    def __init__(
        self, connection: RabbitConnection, channel: Channel, queue: str, credit: int, arrive: Callable[..., None]
    ) -> None:
        self.credit, self.is_ending = credit, False
        self._connection, self._channel, self._queue, self._pass_on = connection, channel, queue, arrive
        self._held, self._unanswered = 0, 1
        """The numbers of unacknowledged messages, and of credit requests without an answer."""
        self._is_revoked = False
        channel.add_callback(self._answered, [_CreditOk], one_shot=False)
        # pika cannot subscribe with nowait. Without it, a server that retries the request on a recreated queue answers twice
        # and then drops the connection, which returns the new queue's messages.
        self._tag = f"bothends-{uuid.uuid4().hex}"
        channel._consumers[self._tag] = self._arrive
        subscribe = spec.Basic.Consume(queue=queue, consumer_tag=self._tag, nowait=True, arguments=NO_CREDIT)
        self._send(subscribe, _Credit(self._tag, credit))

    def _send(self, *methods: amqp_object.Method) -> None:
        frames = (frame.Method(self._channel.channel_number, method).marshal() for method in methods)
        self._connection.write(self._channel, b"".join(frames))

    def _arrive(self, *message: Any) -> None:
        self._held += 1
        self._pass_on(*message)
        self.credit = max(0, self.credit - 1)

    def acknowledge(self, delivery_tag: int) -> None:
        if self._channel.is_open:
            self._channel.basic_ack(delivery_tag)
            self._held -= 1
            self._finish()

    def check(self) -> None:
        """Gives up the remaining credit if the queue has ready messages. Either this consumer is then stale, or another one is
        the single active consumer."""
        if self._is_revoked:  # a queue that does not know the consumer never answers
            self.credit = 0
        elif self._channel.is_open:
            self._channel.queue_declare(self._queue, passive=True, callback=self._checked)

    def _checked(self, answer: Any) -> None:
        if answer.method.message_count:
            self._revoke()

    def _revoke(self) -> None:
        if self.credit and not self._is_revoked and self._tag in self._channel.consumer_tags and self._channel.is_open:
            self._is_revoked = True
            self._unanswered += 1
            self._send(_Credit(self._tag, 0))

    def _answered(self, _: Any) -> None:
        self._unanswered -= 1
        if self._is_revoked and not self._unanswered:
            self.credit = 0
            self._finish()

    def end(self) -> None:
        """Cancels the consumer, and closes its channel as soon as all its messages are acknowledged."""
        self.is_ending = True
        self._revoke()
        self._finish()

    def _finish(self) -> None:
        if not self.is_ending or self.credit or not self._channel.is_open:
            return
        if not self._held:
            self._channel.close()
        elif self._tag:
            self._channel.basic_cancel(self._tag)
            self._tag = ""


class CreditQueueReader(RabbitQueueReader):
    """Starts a new consumer whenever the worker wants messages and the last consumer has no credit left. It never waits for the
    server, since an answer can be held up behind large messages for longer than a poll may take."""

    def __init__(
        self, connection: RabbitConnection, partition: Partition, offsets: Iterator[int], wake: Callable[[], None]
    ) -> None:
        self._consumers: dict[Channel, _CreditConsumer] = {}
        """The consumers whose channels have not closed yet."""
        self._latest: _CreditConsumer | None = None
        self._is_subscribing, self._check_at_s = False, 0.0
        super().__init__(connection, partition, offsets, wake)

    def _request(self, wanted: int) -> None:
        if self._is_subscribing:
            return
        latest = self._latest
        if latest is None or not latest.credit:
            missing = max(0, wanted - len(self._arrived))
            # Even a paused worker keeps a consumer, so that x-expires does not delete the queue.
            if missing or (latest is not None and latest.is_ending):
                self.consume(min(PREFETCH, missing))
        elif wanted and time.monotonic() >= self._check_at_s:
            self._check_at_s = time.monotonic() + _CHECK_S
            self._connection.soon(latest.check)

    def consume(self, prefetch: int) -> None:
        """Requests up to ``prefetch`` more messages. A refusal makes a later ``take`` raise QueueLost."""
        self._is_subscribing, self._check_at_s = True, time.monotonic() + _CHECK_S
        self._connection.soon(partial(self._replace_consumer, prefetch))

    def _replace_consumer(self, credit: int) -> None:
        if self._latest is None:
            self._subscribe(credit, self._channel)
            return
        if self._consumers and self._connection.channel_count >= self._connection.channel_max // 2:
            self._end_consumers()  # leaves the remaining channels to other queues, and waits for one of its own
            self._is_subscribing = False
            return
        try:
            self._connection.open_channel(partial(self._opened, credit), self._ended)
        except AMQPError as error:
            self.problem = unavailable(error)
            self._ended()

    def _opened(self, credit: int, channel: Channel) -> None:
        channel.add_on_cancel_callback(self._cancelled)
        self._subscribe(credit, channel)

    def _subscribe(self, credit: int, channel: Channel) -> None:
        if self._stopping or not self.is_open:
            self._connection.close_channel(channel)
        elif channel.is_open:
            consumer = _CreditConsumer(self._connection, channel, self._name, credit, self._arrive)
            self._latest = self._consumers[channel] = consumer
            self._is_subscribing = False
            # Granting credit puts a consumer first in line, so this worker remains a queue's single active consumer.
            channel.add_callback(lambda _: self._end_consumers(but=self._latest), [_CreditOk])

    def _end_consumers(self, but: _CreditConsumer | None = None) -> None:
        for consumer in list(self._consumers.values()):
            if consumer is not but:
                consumer.end()

    def _ended(self, channel: Any = None, why: Exception | None = None) -> None:
        self._consumers.pop(channel, None)
        if isinstance(why, ChannelClosedByClient):
            self._wake()
            return
        if isinstance(why, ChannelClosedByBroker):
            self.problem = queue_refusal(self._partition.topic, why)
        super()._ended(channel, why)

    def _was_deleted(self) -> bool:
        return "no queue" in str(self.problem) or super()._was_deleted()

    def stop_taking(self) -> None:
        self._stopping = True
        self._connection.soon(self._end_consumers)

    def settle(self, offsets: Sequence[int]) -> None:
        settled = [self._unsettled.pop(offset) for offset in offsets if offset in self._unsettled]

        def acknowledge() -> None:
            for channel, method in settled:
                if (consumer := self._consumers.get(channel)) is not None:
                    consumer.acknowledge(method.delivery_tag)

        self._connection.soon(acknowledge)

    def close(self, timeout_s: float = 0.0) -> None:
        def close_channels() -> None:
            for channel in list(self._consumers):
                if channel.is_open:
                    channel.close()

        super().close()
        self._connection.soon(close_channels)
