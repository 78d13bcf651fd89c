"""Works around two faults of RabbitMQ 3 that leave a queue's messages undelivered."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

from pika.channel import Channel
from pika.data import LongLong
from pika.spec import Basic

from bothends.brokers.rabbitmq.queue_reader import RabbitQueueReader

NO_CREDIT = {"x-credit": {"credit": LongLong(0), "drain": False}}
"""The arguments of a consumer on RabbitMQ 3 that receives no messages until it grants credit."""
_PREFETCH_MAX = 65_535
_CHECK_S = 2.0
"""Seconds between checks whether a classic queue has messages that it does not deliver."""


def register_consumer(
    channel: Channel, queue: str, tag: str, arrive: Callable[..., None], arguments: dict[str, Any]
) -> Basic.Consume:
    """Makes pika accept messages for this consumer, and returns the request that starts it. Call it in the connection's thread.

    The request has ``nowait``, which pika does not offer, so that others can follow it in the same write. Without that flag, a
    server that retries the request on a recreated queue would also answer twice, and then drop the connection.
    """
    channel._consumers[tag] = arrive
    return Basic.Consume(queue=queue, consumer_tag=tag, nowait=True, arguments=arguments)


class Version3QuorumQueueReader(RabbitQueueReader):
    """Makes RabbitMQ 3 cancel the consumer when its quorum queue is deleted.

    If the queue is declared again at once, the server may subscribe the consumer to the new queue without notice, and then
    never delivers the messages that it assigns to it. A quorum queue refuses new consumers on a channel with a global prefetch
    limit, so this reader sets one that is too high to be reached.
    """

    def _subscribe(self, prefetch: int) -> None:
        """Setting the prefetch count removes the global limit. The requests go in one write, so that the limit is not missing
        for several round trips."""
        channel = self._channel

        def send(answer: Callable[[Any], None]) -> None:
            channel.add_callback(lambda _: channel.add_callback(answer, [Basic.QosOk]), [Basic.QosOk])
            self._connection.write_methods(
                channel,
                Basic.Qos(prefetch_count=prefetch),
                register_consumer(channel, self._name, self._consumer, self._arrive, {}),
                Basic.Qos(prefetch_count=_PREFETCH_MAX, global_qos=True),
            )

        self._connection.request(send, channel)


class Version3ClassicQueueReader(RabbitQueueReader):
    """Reads a classic queue on RabbitMQ 3. When its single active consumer is cancelled, such a queue activates the next one,
    but delivers the waiting messages only after a further subscription. So this reader briefly adds a consumer without credit
    when it has replaced its own, and when it wants messages that the queue has but does not deliver."""

    _check_at_s = 0.0

    def consume(self, prefetch: int) -> None:
        replaces = bool(self._consumer)
        super().consume(prefetch)
        self._check_at_s = time.monotonic() + _CHECK_S
        if replaces:
            self._connection.soon(self._resume_deliveries)

    def _subscribe(self, prefetch: int) -> None:
        """Passes an argument that changes nothing, but that a queue of another type refuses if it has replaced this one."""
        self._connection.ask(self._channel, "basic_qos", prefetch_count=prefetch)
        options = {"consumer_tag": self._consumer, "arguments": {"x-cancel-on-ha-failover": False}}
        self._connection.ask(self._channel, "basic_consume", self._name, self._arrive, **options)

    def _request(self, wanted: int) -> None:
        super()._request(wanted)
        if wanted and not self._arrived and time.monotonic() >= self._check_at_s:
            self._check_at_s = time.monotonic() + _CHECK_S
            self._connection.soon(self._check)

    def _check(self) -> None:
        if self._channel.is_open:
            self._channel.queue_declare(self._name, passive=True, callback=self._checked)

    def _checked(self, answer: Any) -> None:
        if answer.method.message_count:
            self._resume_deliveries()

    def _resume_deliveries(self) -> None:
        if self.is_open and self._channel.is_open and not self._stopping:
            self._channel.basic_cancel(self._channel.basic_consume(self._name, self._arrive, arguments=NO_CREDIT))
