"""Reads quorum queues on RabbitMQ 3.13 with ``deprecated_features.permit.global_qos = false``.

That server may resubscribe a consumer to a recreated queue without notice, and no prefetch limit can prevent it. Such a
stale consumer never receives the messages that the server assigns to it. Moreover, once its channel has made a request to the
new queue, acknowledgements for the old queue can remove those messages.

The server assigns nothing to a consumer without credit, and it resubscribes with the original arguments. So each consumer here
subscribes without credit, and grants credit only once, together with the subscription. Polling with ``basic.get`` is no
alternative, because a queue with a single active consumer refuses it.
"""

from __future__ import annotations

import math
import struct
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Self

from pika import amqp_object, spec
from pika.channel import Channel
from pika.exceptions import ChannelClosedByBroker

from bothends.brokers.contract import Partition
from bothends.brokers.rabbitmq.connection import RabbitConnection
from bothends.brokers.rabbitmq.queue_reader import PREFETCH, RabbitQueueReader, queue_refusal
from bothends.brokers.rabbitmq.version3_readers import NO_CREDIT, register_consumer
from bothends.errors import Blame, PublishError

_CHECK_S = 2.0
"""Seconds between checks whether a consumer that expects messages has become stale."""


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


class CreditQueueReader(RabbitQueueReader):
    """Starts a new consumer whenever the worker wants messages and the current consumer has no credit left.

    A consumer is cancelled only when it has no credit, because the server returns the messages that are on their way to a
    cancelled consumer, which uses one of their deliveries. Requests are made in the connection's thread, and ``take`` does not
    wait for them, since an answer can be held up behind large messages for longer than a poll may take.
    """

    def __init__(
        self,
        connection: RabbitConnection,
        partition: Partition,
        offsets: Iterator[int],
        wake: Callable[[], None],
        choose_class: Callable[[], type[RabbitQueueReader]],
    ) -> None:
        self._credit = 0
        """How many more messages the current consumer may receive."""
        self._is_granting = self._is_revoking = False
        """Which request for credit awaits its answer. There is only one at a time."""
        self._answer_due_s = math.inf
        self._check_at_s = 0.0
        self._replaced = ""
        """The tag of the previous consumer, until the server has confirmed the current one."""
        self._acknowledged: list[int] = []
        """The delivery tags whose acknowledgements have not been sent yet."""
        super().__init__(connection, partition, offsets, wake, choose_class)
        self._soon(lambda: self._channel.add_callback(self._answered, [_CreditOk], one_shot=False))

    def _request(self, wanted: int) -> None:
        # The connection's thread changes these in this order, so reading them in another order could miss all three.
        if self._is_granting or self._credit or self._is_revoking:
            if time.monotonic() >= self._check_at_s:
                self._check_at_s = time.monotonic() + _CHECK_S
                self._soon(partial(self._channel.queue_declare, self._name, passive=True, callback=self._checked))
        elif (missing := wanted - len(self._arrived)) > 0:
            self.consume(min(PREFETCH, missing))

    def consume(self, prefetch: int) -> None:
        """Requests up to ``prefetch`` more messages. A refusal makes a later ``take`` raise QueueLost."""
        self._is_granting, self._check_at_s = True, time.monotonic() + _CHECK_S
        self._soon(partial(self._subscribe, prefetch))

    def _subscribe(self, prefetch: int) -> None:
        if self.is_open:
            self._replaced, self._consumer, self._credit = self._consumer, f"bothends-{uuid.uuid4().hex}", prefetch
            subscription = register_consumer(self._channel, self._name, self._consumer, self._arrive, NO_CREDIT)
            self._connection.write_methods(self._channel, subscription, _Credit(self._consumer, prefetch))

    def _arrive(self, channel: Channel, method: Any, properties: Any, body: bytes) -> None:
        self._arrived.append((method, properties, body, time.monotonic()))
        self._credit = max(0, self._credit - 1)
        self._wake()

    def _checked(self, answer: Any) -> None:
        """Revokes the credit if the queue has ready messages or no consumer. Then this consumer is stale, unless another one
        is the single active consumer.

        Ends the reader if a responsive server leaves a request for credit unanswered. That happens after a recreation, and only
        closing the channel frees any messages that the request has taken from the new queue.
        """
        if self._is_granting or self._is_revoking:
            self._answer_due_s = min(self._answer_due_s, time.monotonic() + self._connection.answer_s)
            if time.monotonic() > self._answer_due_s:
                self.problem = PublishError(
                    f"{self._partition.topic!r}: RabbitMQ has not answered a request for messages, probably because the queue "
                    "was recreated; the worker subscribes again, and the server counts a delivery for its unfinished messages",
                    blame=Blame.TOPIC,
                    reason="unavailable",
                )
                self._ended()
        elif self._credit and self.is_open and (answer.method.message_count or not answer.method.consumer_count):
            self._revoke()

    def _revoke(self) -> None:
        self._is_revoking = True
        self._connection.write_methods(self._channel, _Credit(self._consumer, 0))

    def _answered(self, _: Any) -> None:
        if not self.is_open:
            return
        # Granting credit puts a consumer first in line, so this worker usually remains a queue's single active consumer.
        if self._replaced:
            self._channel.basic_cancel(self._replaced)
        if self._is_revoking:
            self._credit = 0
        self._replaced, self._answer_due_s = "", math.inf
        self._is_granting = self._is_revoking = False
        self._send_acknowledgements()
        self._unsubscribe_if_stopping()
        self._wake()

    def _acknowledge(self, tags: Sequence[int], *, multiple: bool = False) -> None:
        self._soon(partial(self._send_acknowledgements, tags))

    def _send_acknowledgements(self, tags: Sequence[int] = (), *, closing: bool = False) -> None:
        """Holds them back while a new consumer is unconfirmed. It may have subscribed to a classic queue that has replaced this
        one, which would apply them to its own messages. In that case the server cancels the previous consumer first."""
        self._acknowledged += tags
        if not self._replaced or (closing and not self.is_cancelled):
            for tag in self._acknowledged:
                self._channel.basic_ack(tag)
            self._acknowledged.clear()

    def stop_taking(self) -> None:
        self._stopping = True
        self._soon(self._unsubscribe_if_stopping)

    def _unsubscribe_if_stopping(self) -> None:
        if not (self._stopping and self._consumer and self.is_open) or self._is_granting or self._is_revoking:
            return
        if self._credit:
            self._revoke()
        else:
            self._channel.basic_cancel(self._consumer)
            self._consumer = ""

    def _soon(self, work: Callable[[], object]) -> None:
        self._connection.soon(lambda: work() if self._channel.is_open else None)

    def _ended(self, _: Any = None, why: Exception | None = None) -> None:
        if isinstance(why, ChannelClosedByBroker):
            self.problem = queue_refusal(self._partition.topic, why)
        super()._ended(_, why)

    def _was_deleted(self) -> bool:
        return "no queue" in str(self.problem) or super()._was_deleted()

    def close(self, timeout_s: float = 0.0) -> None:
        self._soon(partial(self._send_acknowledgements, closing=True))
        super().close()
