"""Publishes records in order, waits until the server has confirmed them, and detects that another program has deleted a topic's
exchange, even if it has declared it again at once.

The new exchange has no binding to the streams, and if any other queue is bound to it, the server confirms all messages. AMQP
cannot query a binding. But the server deletes an auto-delete exchange together with its last outgoing binding. So each
publisher binds such a sentinel exchange, called a seal, to the topic's exchange. As long as the seal exists, the topic's
exchange was not deleted.

The removal of an outgoing binding of the topic's exchange cannot be detected. So a second route leads to the streams, through
the spare exchange. That is a seal too: it is deleted with the exchange for the partitions. A stream that both routes reach gets
the message once.
"""

from __future__ import annotations

import threading
import zlib
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import takewhile
from operator import is_
from typing import Any

import pika
from pika.exceptions import ChannelClosedByBroker

from bothends.base.codecs.requests import TO_QUEUES
from bothends.brokers.contract import Outgoing
from bothends.brokers.log.log import TopicMetadata, not_sent, refused_topics
from bothends.brokers.rabbitmq.connection import RabbitConnection, unavailable
from bothends.brokers.rabbitmq.wire import EncodedAmqpMessage, frames_of
from bothends.errors import Blame, PublishError
from bothends.telemetry import logs

_log = logs.get("brokers")
_AT_ONCE = 200
"""Messages that are written before the loop reads from the server again."""
_LOCKED = 405
_PUBLISHERS_MAX = 1_000


class PublisherConfirmChannel:
    """Publishes on one RabbitMQ channel and waits for publisher confirms. It remembers records that were sent and are not
    confirmed yet. If they are published again, it only waits for their confirmation, so a slow server gets no record twice. A
    confirmation counts only if the topic's sentinel exchanges (see the module's docstring) still exist afterwards."""

    def __init__(
        self, connection: RabbitConnection, topic_of: Callable[[str], TopicMetadata | None], seals: ExchangeDeletionDetector
    ) -> None:
        self._connection, self._topic_of, self._seals = connection, topic_of, seals
        self._sealed: dict[str, tuple[str, ...]] = {TO_QUEUES: ()}
        """For each topic, the exchanges that are checked after its messages."""
        self._checks_asked = self._checks_passed = 0
        self._sent: deque[Outgoing] = deque()
        """Records that were sent and not reported. The first one has the delivery tag ``_reported + 1``."""
        self._reported = 0
        self._confirmed = 0
        """All delivery tags up to this one are confirmed."""
        self._early: set[int] = set()
        """Tags that were confirmed before a lower one."""
        self._wanted = 0
        self._answered = threading.Event()
        self._turn = 0
        self._rejected = 0
        """A delivery tag that the server has rejected."""
        self._written = 0
        self._replies: set[int] = set()
        """Delivery tags of replies to other programs' queues that are not confirmed yet."""
        self.refused: BaseException | str = ""
        """Why this channel can publish no more. Empty: it can."""
        self._channel = connection.channel()
        connection.run(self._listen)
        connection.ask(self._channel, "confirm_delivery", self._on_confirm)

    def _listen(self) -> None:
        self._channel.add_on_return_callback(self._on_return)
        self._channel.add_on_close_callback(lambda _, error: self._refuse(error))

    def _refuse(self, why: BaseException | str) -> None:
        self.refused = self.refused or why
        self._answered.set()

    def _on_return(self, _: Any, method: Any, properties: Any, __: bytes) -> None:
        """Handles a message that was routed to no queue. The server confirms such a message too, after returning it."""
        if not method.exchange:
            _log.warning(
                "reply_undeliverable",
                request=properties.correlation_id,
                to=method.routing_key,
                effect="the reply queue no longer exists; the caller gets the stored reply if it repeats the request",
            )
            return
        self._refuse(
            f"exchange {method.exchange!r} is no longer bound to a stream; if this persists, run: bothends topics create"
        )

    def _on_confirm(self, frame: Any) -> None:
        tag = frame.method.delivery_tag
        if isinstance(frame.method, pika.spec.Basic.Nack) and not self._only_replies(tag, frame.method.multiple):
            self._rejected = self._rejected or tag
            self._refuse("the server could not store a message")
            return
        if frame.method.multiple:
            self._confirmed = max(self._confirmed, tag)
        else:
            self._early.add(tag)
        if self._early:
            while self._confirmed + 1 in self._early:
                self._confirmed += 1
                self._early.remove(self._confirmed)
            if frame.method.multiple:
                self._early = {early_tag for early_tag in self._early if early_tag > self._confirmed}
        if self._confirmed >= self._wanted:
            self._replies = {reply_tag for reply_tag in self._replies if reply_tag > self._confirmed}
        self._wake_if_done()

    def _on_checked(self, _: object) -> None:
        self._checks_passed += 1
        self._wake_if_done()

    def _is_done(self) -> bool:
        return self._confirmed >= self._wanted and self._checks_passed >= self._checks_asked

    def _wake_if_done(self) -> None:
        if self._is_done():
            self._answered.set()

    def _only_replies(self, tag: int, multiple: bool) -> bool:
        """Returns whether the server's nack covers only replies to other programs' queues. Those are dropped with a warning,
        because one caller's full queue must not hold back the replies to all others."""
        rejected = set(range(self._confirmed + 1, tag + 1)) - self._early if multiple else {tag}
        if rejected <= self._replies:
            _log.warning(
                "reply_undeliverable",
                replies=len(rejected),
                effect="the reply queue is full; the caller gets the stored reply if it repeats the request",
            )
        return rejected <= self._replies

    def publish(self, records: Sequence[Outgoing], timeout_s: float) -> dict[int, PublishError]:
        """Returns when all records are confirmed, or returns the errors if one of them cannot be sent at all, or was rejected.

        Raises PublishError (BROKER) if the outcome is not known in time, and ChannelClosedByBroker if the server refuses a
        record; then this object cannot be used any more.
        """
        known = self._sent_before(records)
        messages: list[EncodedAmqpMessage] = []
        counts = {topic: self._count_partitions(topic) for topic in {record.topic for record in records[known:]}}
        channel, frame_max = self._channel.channel_number, self._connection.frame_max
        for index, record in enumerate(records[known:], known):
            try:
                messages.append(frames_of(record, self._partition(record.key, counts[record.topic]), channel, frame_max))
            except PublishError as error:
                return {other: error if other == index else not_sent(error) for other in range(len(records))}
        exchanges = self._to_check(records[known:])
        if exchanges:
            self._checks_asked += 1
        self._sent += records[known:]
        self._wanted = self._reported + len(records)
        self._answered.clear()
        for start in range(0, len(messages), _AT_ONCE):
            self._connection.soon(partial(self._write, messages[start : start + _AT_ONCE]))
        if exchanges:
            self._connection.soon(partial(self._check, exchanges))
        if not self._is_done() and not self.refused:
            self._answered.wait(timeout_s)
        done = self._is_done()  # before ``refused`` is read: the server returns a message, then confirms it
        if isinstance(self.refused, ChannelClosedByBroker):
            raise self.refused
        if self._rejected > self._reported:
            # Streams reject nothing: a queue of another program did.
            topic = self._sent[self._rejected - self._reported - 1].topic
            refusal = PublishError(
                f"a queue that another program has bound to the exchange {topic!r} rejects messages, since it is full and "
                f"has x-overflow reject-publish: read it; or, if that program can lose messages, delete it or declare it "
                "with drop-head",
                blame=Blame.TOPIC,
                reason="queue_full",
            )
            return refused_topics(records, [topic], refusal)
        if self.refused:
            raise unavailable(self.refused)
        if not done:
            missing = self._wanted - self._confirmed
            raise unavailable(
                self._connection.blocked_by or f"{missing if missing > 0 else len(records)} messages are not confirmed yet"
            )
        for _ in records:
            self._sent.popleft()
        self._reported = self._wanted
        return {}

    def awaits(self, records: Sequence[Outgoing]) -> bool:
        """Returns whether all of ``records`` were sent already, so that ``publish`` would only wait for their confirmation."""
        return not self.refused and len(records) <= len(self._sent) and all(map(is_, self._sent, records, strict=False))

    def close(self) -> None:
        self._connection.close_channel(self._channel)

    def _to_check(self, records: Sequence[Outgoing]) -> list[str]:
        """Returns the sentinel exchanges that must still exist after ``records`` are sent. Creates those of topics that are new
        to this channel."""
        topics = {record.topic for record in records}
        for topic in topics - self._sealed.keys():
            self._sealed[topic] = self._seals.make(topic)
        return [exchange for topic in topics for exchange in self._sealed[topic]]

    def _check(self, exchanges: Sequence[str]) -> None:
        """Asks the server whether the exchanges exist, without waiting. The server routes the channel's earlier messages first,
        and closes the channel if an exchange is missing. So only the last request needs an answer, which arrives with the
        confirmations."""
        try:
            for exchange in exchanges[:-1]:
                self._channel.exchange_declare(exchange, passive=True)
            self._channel.exchange_declare(exchanges[-1], passive=True, callback=self._on_checked)
        except Exception as error:  # the channel was closed
            self._refuse(error)

    def _sent_before(self, records: Sequence[Outgoing]) -> int:
        """Returns how many of ``records``, from the first one on, were sent already."""
        if not self._sent:
            return 0
        known = sum(takewhile(bool, map(is_, self._sent, records, strict=False)))
        if known < min(len(self._sent), len(records)):  # other records than before: the old ones are no longer asked for
            self._reported += len(self._sent)
            self._sent.clear()
            return 0
        return known

    def _count_partitions(self, name: str) -> int:
        topic = self._topic_of(name)
        return topic.partitions if topic else 1

    def _partition(self, key: bytes | None, count: int) -> int:
        if key is not None:
            return zlib.crc32(key) % count
        self._turn += 1
        return self._turn % count

    def _write(self, messages: Sequence[EncodedAmqpMessage]) -> None:
        self._replies.update(tag for tag, message in enumerate(messages, self._written + 1) if message.is_reply)
        self._written += len(messages)
        try:
            self._connection.write(self._channel, b"".join([message.frames for message in messages]))
        except Exception as error:  # the channel was closed: later messages must not be sent either
            self._refuse(error)


def seal_of(queue: str) -> str:
    """Returns the name of the sentinel exchange that disappears when this stream is deleted. All publishers share it, because
    it is declared only when the topic is created."""
    return f"{queue}.seal"


class ExchangeDeletionDetector:
    """Creates one connection's sentinel exchanges (seals), which the server deletes together with a topic's exchange.

    No other publisher may declare the same seal again, so an exclusive queue of that name reserves it until the connection
    ends. The next publisher then reuses it, so that seals do not pile up. ``bind`` binds a topic's exchange to its streams, and
    returns further seals to check.
    """

    def __init__(self, connection: RabbitConnection, bind: Callable[[Callable[..., Any], str], list[str]]) -> None:
        self._connection, self._bind = connection, bind
        self._names: dict[str, str] = {}

    def make(self, topic: str) -> tuple[str, ...]:
        """Binds a sentinel exchange to the topic's exchange, and then binds that to the streams. Returns the sentinels, which
        exist as long as messages reach the streams. Raises ChannelClosedByBroker if the server refuses."""
        if topic not in self._names:
            self._names[topic] = self._reserve(topic)
        seal, spare, channel = self._names[topic], f"{topic}.seal.spare", self._connection.channel()
        ask = partial(self._connection.ask, channel)
        try:
            # Check first that the topic's exchange exists. A seal that was never bound would never be deleted.
            ask("exchange_declare", topic, passive=True)
            ask("exchange_declare", seal, "fanout", durable=True, auto_delete=True, internal=True)
            ask("exchange_bind", topic, seal, "")
            of_streams = self._bind(ask, topic)  # before the spare exists, since other publishers rely on it too
            ask("exchange_declare", spare, "fanout", durable=True, auto_delete=True, internal=True)
            ask("exchange_bind", f"{topic}.partitions", spare, "")
            ask("exchange_bind", spare, topic, "#")
        finally:
            self._connection.close_channel(channel)
        return seal, spare, *of_streams

    def _reserve(self, topic: str) -> str:
        for number in range(_PUBLISHERS_MAX):
            name, channel = f"{topic}.seal.{number}", self._connection.channel()
            try:
                self._connection.ask(channel, "queue_declare", name, exclusive=True, arguments={"x-max-length": 0})
                return name
            except ChannelClosedByBroker as error:
                if error.reply_code != _LOCKED:
                    raise
            finally:
                self._connection.close_channel(channel)
        raise unavailable(f"{_PUBLISHERS_MAX} relays publish to {topic!r} already: stop some")
