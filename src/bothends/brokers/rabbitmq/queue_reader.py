"""Receives and acknowledges the messages of one queue that another program fills."""

from __future__ import annotations

import time
import uuid
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from pika.channel import Channel
from pika.exceptions import ChannelClosedByBroker

from bothends.base.events import queue_of
from bothends.brokers.contract import Partition
from bothends.brokers.queue.contract import QueueDelivery, QueueLost
from bothends.brokers.rabbitmq.connection import RabbitConnection
from bothends.brokers.rabbitmq.messages import record_of
from bothends.brokers.rabbitmq.reading import RabbitChannelReceiver
from bothends.brokers.time_limit import may_begin
from bothends.errors import Blame, ConfigError, PublishError

PREFETCH = 100
"""The largest prefetch count of a worker. Other workers can take the rest."""
_LATE_S = 2.0
"""Seconds for which a message may wait here before the prefetch count is lowered."""
_REDELIVERIES_MAX = 5
"""The number of redeliveries from which a message is endangered. A quorum queue drops it after 20 by default, which leaves room
for deliveries during which the database is away."""
_DENIED, NOT_FOUND = 403, 404


def queue_name(topic: str) -> str:
    if (name := queue_of(topic)) is None:
        raise ConfigError(
            f"{topic!r} is a topic, which is read from streams: use separate consumers for this topic and for queue:NAME"
        )
    return name


def queue_refusal(topic: str, error: ChannelClosedByBroker) -> PublishError:
    if error.reply_code == NOT_FOUND:
        return PublishError(f"{topic!r}: {error.reply_text}", blame=Blame.TOPIC, reason="unknown_topic")
    why = f"access denied: {error.reply_text}" if error.reply_code == _DENIED else error.reply_text
    return PublishError(
        f"{topic!r}: {why}; give this user read permission, and let no other program read it exclusively",
        blame=Blame.TOPIC,
        reason="denied",
    )


def _is_endangered(method: Any, properties: Any) -> bool:
    count = (properties.headers or {}).get("x-delivery-count")  # on a first delivery, a publisher has forwarded it
    return method.redelivered and isinstance(count, int) and count >= _REDELIVERIES_MAX


class RabbitQueueReader(RabbitChannelReceiver):
    """Reads one RabbitMQ queue. Implements ``Reader``. ``take`` waits for the server only when reading starts or ends, and
    when it changes the prefetch count. That count follows what the worker wants, because a quorum queue counts deliveries."""

    def __init__(
        self,
        connection: RabbitConnection,
        partition: Partition,
        offsets: Iterator[int],
        wake: Callable[[], None],
        choose_class: Callable[[], type[RabbitQueueReader]],
    ) -> None:
        self.problem: PublishError | None = None
        self._partition, self._offsets, self._log = partition, offsets, uuid.uuid4().hex
        self._name, self._stopping = queue_name(partition.topic), False
        self._choose_class = choose_class
        """Tests the queue's type, and returns the class of reader that it needs."""
        self._has_started = self._was_paused = False
        self._consumer, self._prefetch = "", 0
        """The tag and the prefetch count of the current consumer."""
        self._unsettled: dict[int, Any] = {}
        """The method frame of each message that was handed out, by its offset."""
        self._arrived: deque[tuple[Any, Any, bytes, float]] = deque()
        super().__init__(connection, wake, PREFETCH)

    def _arrive(self, _: Channel, method: Any, properties: Any, body: bytes) -> None:
        add = self._arrived.appendleft if _is_endangered(method, properties) else self._arrived.append
        add((method, properties, body, time.monotonic()))
        self._wake()

    def consume(self, prefetch: int) -> None:
        """Starts consuming with this prefetch count. Raises PublishError, and also stores it as ``problem``.

        An AMQP consumer's prefetch count is fixed, so a new consumer replaces the old one. The old one is cancelled afterwards,
        because a queue may be deleted with its last consumer. Its messages stay with the channel.
        """
        before, self._consumer, self._prefetch = self._consumer, f"bothends-{uuid.uuid4().hex}", prefetch
        with self._storing_problem():
            self._subscribe(prefetch)
            if before:
                self._connection.ask(self._channel, "basic_cancel", before)

    def _subscribe(self, prefetch: int) -> None:
        self._connection.ask(self._channel, "basic_qos", prefetch_count=prefetch)
        self._connection.ask(self._channel, "basic_consume", self._name, self._arrive, consumer_tag=self._consumer)

    @contextmanager
    def _storing_problem(self) -> Iterator[None]:
        try:
            yield
        except ChannelClosedByBroker as error:
            self.problem = queue_refusal(self._partition.topic, error)
            raise self.problem from error
        except PublishError as error:
            self.problem = self.problem or error
            raise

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
        self._was_paused |= not most
        if not self._stopping and may_begin():
            try:
                self._check_type_after_pause(most)
                self._request(most)
            except PublishError as error:
                raise QueueLost(str(error), deleted=self._was_deleted()) from error
        taken: list[QueueDelivery] = []
        while self._arrived and (len(taken) < most or _is_endangered(*self._arrived[0][:2])):
            method, properties, body, _ = self._arrived.popleft()
            offset = next(self._offsets)
            self._unsettled[offset] = method
            record = record_of(self._partition, offset, properties, method.routing_key, body, self._log)
            taken.append(QueueDelivery(record, method.delivery_tag, method.redelivered, _is_endangered(method, properties)))
        return taken

    def _check_type_after_pause(self, wanted: int) -> None:
        """Tests the queue's type again if a pause has delayed the first subscription. Without a subscription, the server does
        not report that the queue was replaced."""
        if wanted and not self._has_started:
            self._has_started = True
            with self._storing_problem():
                if self._was_paused and self._choose_class() is not type(self):
                    raise QueueLost("the queue was replaced by one of another type", deleted=True)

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
        held = sum(method.consumer_tag == self._consumer for method in self._unsettled.values())
        return min(PREFETCH, wanted) if held >= self._prefetch else 0

    def stop_taking(self) -> None:
        """Cancels the AMQP consumer. Otherwise the server would answer each of the last acknowledgements with another
        message."""
        self._stopping = True
        if self._consumer:
            self._connection.soon(lambda: self._channel.basic_cancel(self._consumer) if self._channel.is_open else None)

    def settle(self, offsets: Sequence[int]) -> None:
        if tags := [self._unsettled.pop(offset).delivery_tag for offset in offsets if offset in self._unsettled]:
            self._acknowledge(tags)

    def close(self, timeout_s: float = 0.0) -> None:
        """Closes the channel after the pending acknowledgements. The server returns all other messages to the queue."""
        super().close()
