"""Creates, finds and removes the exchanges and streams of a topic.

``shop.events`` is a topic exchange, to which any program can bind queues. Behind it, ``shop.events.partitions`` routes by the
partition's number to the streams ``shop.events-0``, ``shop.events-1`` ..., which bothends consumers read.
``shop.events.others`` sends messages without a number to the first stream. The metadata note ``shop.events.about`` has the
topic's id and its number of partitions.

Each stream begins with a message that describes it. So a stream is never empty, and its end can always be found. Each stream
has a sentinel exchange, its seal (see ``publishing.py``), so that a stream that another program has declared again counts as
missing. The note has a seal only if all streams were given theirs, which earlier releases did not do.
"""

from __future__ import annotations

import threading
import time
import uuid
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

import msgspec
import pika
from pika.exceptions import ChannelClosedByBroker

from bothends.brokers.log.log import TopicMetadata
from bothends.brokers.rabbitmq.connection import RabbitConnection, unavailable
from bothends.brokers.rabbitmq.messages import PARTITION, stream
from bothends.brokers.rabbitmq.publishing import seal_of
from bothends.brokers.time_limit import is_polling, time_left
from bothends.errors import Blame, ConfigError, PublishError

_DENIED, _NOT_FOUND, _LOCKED, _OTHERWISE = 403, 404, 405, 406
_BEING_WRITTEN_S = 1.0
"""Seconds that a reader waits for a note's message. Then it acts as if there were no note, and looks again later."""
_WRITTEN_S = 5.0
"""Seconds that a writer waits to read back a note that cannot be empty. After that the server counts as unreachable."""
_LOOK_AGAIN_S = 0.05
_NO_REPLICA = "replica on the local node"
"""Text in the errors of a node that has just started, or that joined the cluster after the stream was created."""
_STARTING = "is down"
"""Text in the errors of a node that has just started, and has not found its queues and streams yet."""
_CHECK_S = 10.0
"""Seconds after which a connection looks again whether a topic still has all its exchanges and streams."""


def refusal_of(name: str, error: ChannelClosedByBroker) -> PublishError | ConfigError:
    """Turns the server's refusal into an error about the topic or group ``name``."""
    code, text = error.reply_code, error.reply_text
    if _NO_REPLICA in text:
        return unavailable(
            f"{error}; unless this node is still starting, give it a replica of that stream with: "
            f"rabbitmq-streams add_replica --vhost VHOST STREAM NODE"
        )
    if _STARTING in text:
        return unavailable(error)
    if code == _NOT_FOUND:
        return PublishError(
            f"topic {name!r} is missing or incomplete ({text}); create it with: bothends topics create",
            blame=Blame.TOPIC,
            reason="unknown_topic",
        )
    if code == _DENIED:
        return PublishError(
            f"{name!r}: access denied: {text}; give this user that permission (rabbitmqctl set_permissions)",
            blame=Blame.TOPIC,
            reason="denied",
        )
    if code == _OTHERWISE:
        return ConfigError(f"{name!r}: RabbitMQ already has an exchange or queue of that name with other settings: {text}")
    return unavailable(error)


@contextmanager
def unless_denied() -> Iterator[None]:
    """Ends the block without an error if the user lacks a permission on a name. A refused login is still raised."""
    try:
        yield
    except PublishError as error:
        if (error.blame, error.reason) != (Blame.TOPIC, "denied"):
            raise


def decoded[T](name: str, note: bytes, kind: type[T]) -> T:
    """Decodes the JSON metadata note ``name`` into the type ``kind``. Raises ConfigError if another program has written it."""
    try:
        return msgspec.json.decode(note, type=kind)
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise ConfigError(
            f"bothends needs the stream {name!r} for its metadata, but another program has written to it ({error}): give one "
            "of the two another name"
        ) from error


class RabbitMetadataStore:
    """Stores short metadata notes in RabbitMQ. Each note is the first message of its own stream, where it stays when it is
    read."""

    def __init__(self, connection: RabbitConnection) -> None:
        self._connection = connection

    def read(self, name: str, gone: Callable[[], object] | None = None, *, written: bool = False) -> bytes | None:
        """Returns the metadata note ``name``, or None if its stream is missing or empty. ``gone`` is called in the event loop's
        thread when the note is later removed, or can no longer be watched. A late message looks like an empty stream, so a
        caller that has just ``written`` the note waits longer."""
        connection, bodies, arrived = self._connection, list[bytes](), threading.Event()

        def ended(*_: object) -> None:
            if gone is not None:
                gone()

        channel = connection.channel(closed=ended)

        def take(_: object, method: Any, __: object, body: bytes) -> None:
            bodies.append(body)
            if gone is not None and channel.is_open:  # else the server closes the channel after its consumer_timeout
                channel.basic_ack(method.delivery_tag)
            arrived.set()

        def cancelled(_: object) -> None:
            ended()
            if channel.is_open:
                channel.close()

        try:
            connection.run(lambda: channel.add_on_cancel_callback(cancelled))
            connection.ask(channel, "basic_qos", prefetch_count=1)
            connection.ask(channel, "basic_consume", name, take, arguments={"x-stream-offset": "first"})
        except ChannelClosedByBroker as error:
            refusal = refusal_of(name, error)
            if isinstance(refusal, PublishError) and refusal.reason == "unknown_topic":
                return None
            raise refusal from error
        if not arrived.wait(_WRITTEN_S if written else time_left(_BEING_WRITTEN_S)) or gone is None:
            connection.close_channel(channel)
        return bodies[0] if bodies else None

    def exists(self, name: str, method: str = "queue_declare") -> bool:
        """Returns whether the stream or queue ``name`` exists, even if it is empty. With the method ``exchange_declare``,
        checks for an exchange instead."""
        try:
            with self.asking(name) as ask:
                ask(method, name, passive=True)
        except PublishError as error:
            if error.reason != "unknown_topic":
                raise
            return False
        return True

    def write(self, name: str, body: bytes) -> None:
        """Replaces the metadata note ``name`` with ``body``. The caller must hold the lock of ``alone``."""
        with self.asking(name) as ask:
            ask("queue_delete", name)
            ask("queue_declare", name, durable=True, arguments={"x-queue-type": "stream"})
        self.publish(name, body)

    def settle(self, name: str, body: bytes) -> bytes:
        """Writes the metadata note unless it exists, and returns its stored content. Concurrent callers get the same answer."""
        with self.alone(name):
            return self.read(name) or self.fill(name, body)

    def fill(self, name: str, body: bytes) -> bytes:
        """Appends ``body`` to a note's stream that seems missing or empty, and returns the stream's first message. An existing
        note that was only slow to arrive thus stays valid. The caller must hold the lock of ``alone``."""
        if not self.exists(name):
            self.write(name, body)
            return body
        self.publish(name, body)
        if (note := self.read(name, written=True)) is None:
            raise unavailable(f"the metadata in {name!r} has not arrived within {_WRITTEN_S:g} s")
        return note

    def remove(self, name: str) -> None:
        with self.asking(name) as ask:
            ask("queue_delete", name)

    def publish(self, queue: str, body: bytes) -> None:
        """Sends a message to a queue through a temporary exchange, because the permission to write to the default exchange
        would open every queue of the vhost. The caller must hold the lock of ``alone``."""
        exchange = f"{queue}.new"
        with self.asking(queue) as ask:
            ask("exchange_declare", exchange, "fanout", durable=True, auto_delete=True)
            ask("queue_bind", queue, exchange, "")
            self.send(exchange, body)
            ask("exchange_delete", exchange)

    def send(self, exchange: str, *bodies: bytes) -> None:
        """Sends messages to an exchange and waits until the last one is confirmed."""
        connection, answered, refusals = self._connection, threading.Event(), list[object]()

        def refused(_: object, why: object) -> None:
            refusals.append(why)
            answered.set()

        def confirmed(frame: Any) -> None:
            if isinstance(frame.method, pika.spec.Basic.Nack):
                refused(None, f"a message for {exchange!r} could not be stored")
            elif frame.method.delivery_tag == len(bodies):
                answered.set()

        def write() -> None:
            for body in bodies:
                channel.basic_publish(exchange, "", body, pika.BasicProperties(delivery_mode=2))

        channel = connection.channel(closed=refused)
        connection.ask(channel, "confirm_delivery", confirmed)
        connection.run(write)
        if not answered.wait(connection.answer_s):
            raise unavailable(
                connection.blocked_by or f"a message for {exchange!r} was not confirmed within {connection.answer_s:g} s"
            )
        why = next(iter(refusals), None)
        connection.close_channel(channel)
        if why is not None:
            raise refusal_of(exchange, why) if isinstance(why, ChannelClosedByBroker) else unavailable(why)

    @contextmanager
    def asking(self, name: str) -> Iterator[Callable[..., Any]]:
        """Yields a function that sends requests about ``name``, on a channel that is closed afterwards."""
        channel = self._connection.channel()
        try:
            yield lambda method, *arguments, **options: self._connection.ask(channel, method, *arguments, **options)
        except ChannelClosedByBroker as error:
            raise refusal_of(name, error) from error
        finally:
            self._connection.close_channel(channel)

    @contextmanager
    def alone(self, name: str) -> Iterator[None]:
        """Holds a lock on ``name`` across processes while the block runs. The lock is an exclusive queue, so it ends with this
        connection."""
        deadline = time.monotonic() + 2 * self._connection.answer_s
        lock = f"{name}.lock"
        while True:
            channel = self._connection.channel()
            try:
                self._connection.ask(channel, "queue_declare", lock, exclusive=True)
                break
            except ChannelClosedByBroker as error:
                if error.reply_code != _LOCKED or time.monotonic() > deadline:
                    raise refusal_of(name, error) from error
                time.sleep(_LOOK_AGAIN_S)
        try:
            yield
        finally:
            if self._connection.is_open:
                self._connection.ask(channel, "queue_delete", lock)
                self._connection.close_channel(channel)


class RabbitStreamRetention(NamedTuple):
    """Says how long new topics keep their messages. RabbitMQ removes whole segments of a stream, and never the last one."""

    keep_s: float | None
    """None: for ever."""
    segment_mb: float

    def arguments(self) -> dict[str, Any]:
        age = {"x-max-age": f"{max(1, round(self.keep_s))}s"} if self.keep_s else {}
        return {"x-queue-type": "stream", "x-stream-max-segment-size-bytes": round(self.segment_mb * 1_000_000)} | age


def _bind(ask: Callable[..., Any], name: str, partitions: int) -> None:
    """Makes the bindings from a topic's exchange to its streams."""
    for number in range(partitions):
        ask("queue_bind", stream(name, number), f"{name}.partitions", "", {"x-match": "all", PARTITION: number})
    ask("queue_bind", stream(name, 0), f"{name}.others", "")
    ask("exchange_bind", f"{name}.partitions", name, "#")


class RabbitTopicManager:
    """Creates, deletes and looks up RabbitMQ topics, and caches them for one connection. A deleted topic leaves the cache at
    once, because the server notifies the readers of its metadata note. A topic that has lost a stream or an exchange leaves it
    within ``_CHECK_S``."""

    def __init__(self, connection: RabbitConnection, retention: RabbitStreamRetention) -> None:
        self._connection, self._notes, self._retention = connection, RabbitMetadataStore(connection), retention
        self._known: dict[str, TopicMetadata] = {}
        self._check_at: dict[str, float] = {}
        self._sealed: dict[str, bool] = {}
        """For each topic id, whether its streams have seals. This is asked once, because the server logs each request for a
        missing exchange."""

    def find(self, name: str) -> TopicMetadata | None:
        """Returns the topic's metadata, or None if it is missing. An incomplete topic counts as missing: if another program has
        bound a queue, the server would confirm messages that reach none of the topic's streams.

        A poll only checks that a known topic still exists. ``LogBrokerTopicWatcher`` checks its parts, once for all members.
        """
        topic = self._known.get(name)
        if topic is None or time.monotonic() >= self._check_at.get(name, 0.0):
            if topic is not None and is_polling() and self._notes.exists(f"{name}.about"):
                self._check_at[name] = time.monotonic() + _CHECK_S
                return self._known.get(name)
            self.forget(name)
            topic = self._read(name)
            if topic is None and name in self._known and self._notes.exists(f"{name}.about"):  # its message is only late
                topic = self._known.get(name)
            if topic is None or self._missing(name, topic.partitions) or self._unsealed(name, topic):
                return None
            self._check_at[name] = time.monotonic() + _CHECK_S
            if self._known.get(name) != topic:
                topic = self._watch(name)
        return topic

    def forget(self, name: str) -> None:
        """Makes the next ``find`` ask the server."""
        self._check_at.pop(name, None)

    def bind(self, ask: Callable[..., Any], name: str) -> list[str]:
        """Binds a known topic's streams again. Returns the sentinel exchange of the first stream, if it has one. That stream
        gets the messages that the others cannot take."""
        topic = self._known.get(name)
        _bind(ask, name, topic.partitions if topic else 1)
        return [seal_of(stream(name, 0))] if topic is not None and self._sealed.get(topic.id) else []

    def _unsealed(self, name: str, topic: TopicMetadata) -> set[str]:
        """Returns the topic's streams whose sentinel exchange is gone, which means that they were deleted."""
        if topic.id not in self._sealed:
            self._sealed[topic.id] = self._notes.exists(seal_of(f"{name}.about"), "exchange_declare")
        streams = [stream(name, number) for number in range(topic.partitions if self._sealed[topic.id] else 0)]
        seals = {seal_of(queue): queue for queue in streams}
        return {seals[seal] for seal in self._absent(name, [("exchange_declare", seal) for seal in seals])}

    def _seal(self, name: str, partitions: int) -> None:
        with self._notes.asking(name) as ask:
            for queue in [*(stream(name, number) for number in range(partitions)), f"{name}.about"]:
                ask("exchange_declare", seal_of(queue), "fanout", durable=True, auto_delete=True, internal=True)
                ask("queue_bind", queue, seal_of(queue), "")

    def _read(self, name: str, gone: Callable[[], object] | None = None) -> TopicMetadata | None:
        note = self._notes.read(f"{name}.about", gone)
        return None if note is None else decoded(f"{name}.about", note, TopicMetadata)

    def _read_or_repair(self, name: str, expected: int) -> TopicMetadata | None:
        """Reads the topic's metadata. If its note exists but is empty, writes it again with a new id. The note's stream is
        created only after all the others, so they may have events and must be kept. The caller must hold the lock of
        ``alone``."""
        about = f"{name}.about"
        if (note := self._notes.read(about)) is not None:
            return decoded(about, note, TopicMetadata)
        if not self._notes.exists(about):
            return None
        count = self._count(name, expected)
        missing = self._missing(name, count)
        if not (existing := [number for number in range(count) if stream(name, number) not in missing]):
            return None
        note = self._notes.fill(about, msgspec.json.encode(TopicMetadata(uuid.uuid4().hex, existing[-1] + 1)))
        return decoded(about, note, TopicMetadata)

    def _watch(self, name: str) -> TopicMetadata | None:
        gone: list[str] = []

        def forget() -> None:
            gone.append(name)
            self._known.pop(name, None)

        self._known.pop(name, None)
        topic = self._read(name, forget)
        if topic is not None:
            self._known[name] = topic
            if gone:
                forget()
        return topic

    def _missing(self, name: str, partitions: int) -> set[str]:
        """Returns the names of the topic's exchanges and streams that do not exist. If all do, binds the first exchange again:
        another program may have deleted it and made it anew."""
        parts = [("exchange_declare", f"{name}{part}") for part in ("", ".partitions", ".others")]
        parts += [("queue_declare", stream(name, number)) for number in range(partitions)]
        if not (missing := self._absent(name, parts)):
            with self._notes.asking(name) as ask:
                ask("exchange_bind", f"{name}.partitions", name, "#")
        return missing

    def _absent(self, name: str, parts: list[tuple[str, str]]) -> set[str]:
        """Returns the names of the ``parts`` that do not exist. Each is the method that declares it, and its name."""
        missing, left = set[str](), deque(parts)
        while left:
            try:
                with self._notes.asking(name) as ask:
                    while left:
                        ask(*left[0], passive=True)
                        left.popleft()
            except PublishError as error:
                if error.reason != "unknown_topic":
                    raise
                missing.add(left.popleft()[1])
        return missing

    def create(self, name: str, partitions: int) -> bool:
        """Creates the topic, or those parts of it that were deleted by hand. Returns False if it was complete. If a stream was
        missing, the topic gets a new id, so that consumers read it from its start and report the loss."""
        with self._notes.alone(name):
            topic = self._read_or_repair(name, partitions)
            partitions = topic.partitions if topic else partitions
            streams = {stream(name, number) for number in range(partitions)}
            missing = self._missing(name, partitions) | (self._unsealed(name, topic) if topic else set())
            if topic is not None and not missing:
                with self._notes.asking(name) as ask:
                    _bind(ask, name, partitions)
                if not self._sealed[topic.id]:
                    self._seal(name, partitions)
                return False
            if topic is None:
                if f"{name}.partitions" in missing and (taken := sorted(streams - missing)):
                    raise ConfigError(
                        f"topic {name!r} needs a stream {taken[0]!r}, and another program has a queue of that "
                        f"name: give the topic another name"
                    )
                self._remove_streams(name)  # left over from a creation that was interrupted
                missing = streams
            with self._notes.asking(name) as ask:
                ask("exchange_declare", name, "topic", durable=True)
                ask("exchange_declare", f"{name}.others", "fanout", durable=True, internal=True)
                fallback = {"alternate-exchange": f"{name}.others"}
                ask("exchange_declare", f"{name}.partitions", "headers", durable=True, internal=True, arguments=fallback)
                for number in range(partitions):
                    queue = stream(name, number)
                    if topic is None:
                        ask("queue_delete", queue)  # left over from a topic without its first streams
                    if queue in missing:
                        ask("queue_declare", queue, durable=True, arguments=self._retention.arguments())
                        self._notes.publish(
                            queue, b"This stream holds partition %d of a topic, from the next message on." % number
                        )
                _bind(ask, name, partitions)
            if missing & streams:
                least_s = topic.least_s if topic else self._retention.keep_s or 0.0
                metadata = TopicMetadata(uuid.uuid4().hex, partitions, least_s=least_s)
                self._notes.write(f"{name}.about", msgspec.json.encode(metadata))
            self._seal(name, partitions)
            return True

    def delete(self, name: str) -> None:
        with self._notes.alone(name):
            self._remove_streams(name)
            with self._notes.asking(name) as ask:
                ask("exchange_delete", name)
        self.forget(name)

    def _remove_streams(self, name: str) -> None:
        """Deletes the topic's metadata note, then its streams from the last to the first, then its internal exchanges. If that
        is interrupted, the next call continues: while the exchange for the partitions exists, queues with these names belong to
        bothends."""
        topic = self._read(name)
        if topic is None and f"{name}.partitions" in self._missing(name, 0):
            return
        count = topic.partitions if topic else self._count(name)
        self._notes.remove(f"{name}.about")
        with self._notes.asking(name) as ask:
            ask("exchange_unbind", f"{name}.partitions", name, "#")
            for number in reversed(range(count)):
                ask("queue_delete", stream(name, number))
            for exchange in ("others", "partitions"):
                ask("exchange_delete", f"{name}.{exchange}")

    def _count(self, name: str, first: int = 0) -> int:
        """Counts the topic's streams without reading its metadata: returns the first partition number from ``first`` on that
        has no stream."""
        number, channel = first, self._connection.channel()
        try:
            while True:
                self._connection.ask(channel, "queue_declare", stream(name, number), passive=True)
                number += 1
        except ChannelClosedByBroker as error:
            refusal = refusal_of(name, error)
            if isinstance(refusal, PublishError) and refusal.reason == "unknown_topic":
                return number
            raise refusal from error
