"""Reads quorum queues on RabbitMQ 3.13 with ``deprecated_features.permit.global_qos = false``.

That server may resubscribe a consumer to a recreated queue without notice, and the ordinary reader cannot prevent it. The stale
consumer receives nothing, and only closing its channel frees the messages that the server has assigned to it. Moreover, once
the channel has made any request to the new queue, its acknowledgements for the old queue remove messages from the new one.
"""

from __future__ import annotations

import time
import uuid
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

from pika.channel import Channel
from pika.data import LongLong
from pika.exceptions import ChannelClosedByBroker
from pika.spec import Basic

from bothends.brokers.contract import Partition
from bothends.brokers.queue.contract import QueueLost
from bothends.brokers.rabbitmq.connection import RabbitConnection
from bothends.brokers.rabbitmq.queue_reader import RabbitQueueReader, queue_refusal
from bothends.brokers.time_limit import may_begin
from bothends.errors import PublishError

_EMPTY_S = 0.2
"""Seconds between polls of an empty queue."""
_RENEW_S = 2.0
"""Seconds after which a reader that polls replaces its consumer without credit."""
_HELD_MAX = 32
"""The most messages that a reader holds."""
_SILENT_S = 60.0
"""Seconds without a message after which a queue that cannot be polled is opened again."""
NO_CREDIT = {"x-credit": {"credit": LongLong(0), "drain": False}}
"""The arguments of a consumer that receives no messages."""
_LOCKED = 405


class PollingQueueReader(RabbitQueueReader):
    """Requests each message separately, and holds only one message at a time on each channel."""

    def __init__(
        self, connection: RabbitConnection, partition: Partition, offsets: Iterator[int], wake: Callable[[], None]
    ) -> None:
        self._channels: list[Channel] = []
        self._free: deque[Channel] = deque()
        self._unanswered: set[Channel] = set()
        self._ready, self._next_at_s = 0, 0.0
        """How many messages the queue had at the last answer, and when to poll it again if it had none."""
        self._renew_at_s = 0.0
        self.has_single_active_consumer = False
        """Whether the server has refused a request for that reason."""
        super().__init__(connection, partition, offsets, wake)
        try:
            self._add_channel()
        except PublishError:
            self.close()
            raise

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
        subscribe = partial(self._channel.basic_consume, consumer_tag=self._consumer, arguments=NO_CREDIT)
        self._send(self._channel, subscribe, self._name, lambda *_: None)
        if before:
            self._send(self._channel, self._channel.basic_cancel, before)
        self._renew_at_s = time.monotonic() + _RENEW_S

    def _may_add_channel(self) -> bool:
        """Leaves half of the connection's channels for other queues, and so never runs out of channels itself."""
        return len(self._channels) < _HELD_MAX and self._connection.channel_count < self._connection.channel_max // 2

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
            if why.reply_code == _LOCKED:
                self.has_single_active_consumer = True
            else:
                self.problem = queue_refusal(self._partition.topic, why)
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


class SingleConsumerQueueReader(RabbitQueueReader):
    """Reads a queue with ``x-single-active-consumer``, which cannot be polled. It never replaces or cancels its consumer while
    it holds a message. A consumer that has been silent for long may be stale, so the reader then has the queue reopened."""

    _heard_at_s = 0.0
    _is_ending = False

    def _arrive(self, channel: Channel, method: Any, properties: Any, body: bytes) -> None:
        self._heard_at_s = time.monotonic()
        super()._arrive(channel, method, properties, body)

    def _request(self, wanted: int) -> None:
        if not wanted or self._arrived or self._unsettled:
            return
        if self._is_ending:
            raise QueueLost(f"no message for {_SILENT_S:g} s, which on this server can mean that the queue was recreated")
        if not self._consumer:
            self._heard_at_s = time.monotonic()
            self.consume(_HELD_MAX)
        elif time.monotonic() >= self._heard_at_s + _SILENT_S:
            self._is_ending = True
            self._connection.ask(self._channel, "basic_cancel", self._consumer)

    def stop_taking(self) -> None:
        if self._arrived or self._unsettled or self._is_ending:
            self._stopping = True
        else:
            super().stop_taking()
