"""Each broker's own client, used for speed alone: no order after a failure, no group, no check of the topic.

``publish`` returns when the broker has confirmed all records. ``read`` tells the meter of each record that has arrived, with
its key, body and headers at hand.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any, NamedTuple, Protocol
from urllib.parse import urlsplit

import paho.mqtt.client as paho
import pika
import psycopg
import redis
from confluent_kafka import Consumer, Producer, TopicPartition
from msgspec import msgpack
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from bothends.brokers.contract import Outgoing
from bothends.brokers.kafka.client import CONSUMER_DEFAULTS, PRODUCER, PRODUCER_DEFAULTS

__all__ = ["BARE", "PARTITIONS", "WAIT_S", "Bare", "Meter", "Speed"]

PARTITIONS = 4
WAIT_S = 120.0
_AT_ONCE = 1_000


class Speed(NamedTuple):
    per_s: float
    cpu_us: float
    """Of this process, per event."""


class Meter:
    """Counts events from ``begin`` on, or else from the first ones, which are then left out: connecting is not timed."""

    def __init__(self, events: int) -> None:
        self.left = events
        self._deadline = time.monotonic() + WAIT_S
        self._began: tuple[int, float, float] | None = None
        self._speed: Speed | None = None

    def begin(self) -> None:
        self._began = self._began or (self.left, time.perf_counter(), time.process_time())

    def count(self, events: int) -> None:
        self.left -= events
        if self._began is None:
            if events:
                self.begin()
        elif self.left <= 0 and self._speed is None:
            timed, at, cpu = self._began
            self._speed = Speed(timed / (time.perf_counter() - at), (time.process_time() - cpu) / timed * 1e6)

    def goes_on(self) -> bool:
        return self.left > 0 and time.monotonic() < self._deadline

    def speed(self) -> Speed:
        if self._speed is None or self.left:
            raise SystemExit(f"nothing was measured: {self.left} events are left")
        return self._speed


class Bare(Protocol):
    def publish(self, records: Sequence[Outgoing], meter: Meter) -> None: ...

    def read(self, meter: Meter) -> None: ...

    def close(self) -> None: ...


class _Kafka:
    def __init__(self, url: str, topic: str) -> None:
        self._servers, self._topic = {"bootstrap.servers": url.removeprefix("kafka://")}, topic

    def publish(self, records: Sequence[Outgoing], meter: Meter) -> None:
        failed: list[Any] = []
        producer: Any = Producer(
            {
                **self._servers,
                **PRODUCER_DEFAULTS,
                **PRODUCER,
                "queue.buffering.max.messages": len(records),
                "log_level": 0,
                "delivery.report.only.error": True,
                "on_delivery": lambda error, _: failed.append(error),
            }
        )
        for some in (records[:1], records[1:]):  # the first one waits for the producer's id
            for topic, key, value, headers in some:
                producer.produce(topic, value, key, headers=headers)
            if producer.flush(WAIT_S) or failed:
                raise SystemExit(f"the bare client failed: {failed[:1]}")
            meter.count(len(some))

    def read(self, meter: Meter) -> None:
        consumer: Any = Consumer({**self._servers, **CONSUMER_DEFAULTS, "group.id": self._topic, "enable.auto.commit": False})
        with closing(consumer):
            consumer.assign([TopicPartition(self._topic, number, 0) for number in range(PARTITIONS)])
            while meter.goes_on():
                found = consumer.consume(min(meter.left, _AT_ONCE // 2), 0.1)
                meter.count(len([(one.key(), one.value(), one.headers()) for one in found if one.error() is None]))

    def close(self) -> None:
        pass


class _PostgreSQL:
    """Copies into one plain table. As the only writer it counts the offsets itself."""

    def __init__(self, url: str, topic: str) -> None:
        self._connection = psycopg.connect(url, autocommit=True)
        self._connection.execute("create table bare (position bigint primary key, key bytea, body bytea, headers bytea)")

    def publish(self, records: Sequence[Outgoing], meter: Meter) -> None:
        meter.begin()
        for start in range(0, len(records), _AT_ONCE):
            some = records[start : start + _AT_ONCE]
            with self._connection.cursor().copy("copy bare from stdin (format binary)") as copying:
                copying.set_types(["int8", "bytea", "bytea", "bytea"])
                for position, (_, key, value, headers) in enumerate(some, start):
                    copying.write_row((position, key, value, msgpack.encode(headers)))
            meter.count(len(some))

    def read(self, meter: Meter) -> None:
        meter.begin()
        after = -1
        while rows := self._connection.execute(
            "select * from bare where position > %s and position <= %s order by 1",
            [after, after + _AT_ONCE],
            binary=True,
        ).fetchall():
            after = rows[-1][0]
            meter.count(len([(key, body, msgpack.decode(headers)) for _, key, body, headers in rows]))

    def close(self) -> None:
        self._connection.close()


class _Redis:
    def __init__(self, url: str, topic: str) -> None:
        self._client: Any = redis.Redis.from_url(url)
        self._client.set_response_callback("XRANGE", lambda entries, **_: entries)
        self._streams = [f"{topic}:{number}" for number in range(PARTITIONS)]

    def publish(self, records: Sequence[Outgoing], meter: Meter) -> None:
        self._client.ping()
        meter.begin()
        for start in range(0, len(records), _AT_ONCE):
            with self._client.pipeline(transaction=False) as pipe:
                for number, (_, key, value, headers) in enumerate(records[start : start + _AT_ONCE]):
                    pipe.execute_command(
                        "XADD",
                        self._streams[number % PARTITIONS],
                        "0-*",
                        b"body",
                        value,
                        b"key",
                        key,
                        *[part for header in headers for part in header],
                    )
                meter.count(len(pipe.execute()))

    def read(self, meter: Meter) -> None:
        meter.begin()
        for stream in self._streams:
            after = b"-"
            while entries := self._client.execute_command("XRANGE", stream, after, "+", "COUNT", _AT_ONCE):
                after = b"(" + entries[-1][0]
                meter.count(len(entries))

    def close(self) -> None:
        self._client.close()


class _RabbitMQ:
    """Runs pika's event loop in this thread, and writes straight to the streams, past the topic's exchanges."""

    def __init__(self, url: str, topic: str) -> None:
        self._parameters = pika.URLParameters(url)
        self._streams = [f"{topic}-{number}" for number in range(PARTITIONS)]

    def _run(self, opened: Callable[[Any], object]) -> None:
        def stop(*_: object) -> None:
            connection.ioloop.stop()

        def connected(_: object) -> None:
            connection.channel(on_open_callback=opened)

        connection = pika.SelectConnection(self._parameters, connected, stop, stop)
        connection.ioloop.call_later(WAIT_S, stop)
        connection.ioloop.start()
        connection.ioloop.close()

    def publish(self, records: Sequence[Outgoing], meter: Meter) -> None:
        waiting: set[int] = set()
        sent = lowest = 0

        def write(channel: Any) -> None:
            nonlocal sent
            for _, key, value, headers in records[sent : sent + _AT_ONCE // 10]:
                waiting.add(sent := sent + 1)
                channel.basic_publish(
                    "",
                    self._streams[sent % PARTITIONS],
                    value,
                    pika.BasicProperties(headers=dict(headers, key=key), delivery_mode=2),
                )
            if sent < len(records):
                channel.connection.ioloop.call_later(0, lambda: write(channel))

        def confirmed(channel: Any, answer: Any) -> None:
            nonlocal lowest
            before, tag = len(waiting), answer.delivery_tag
            if isinstance(answer, pika.spec.Basic.Ack):
                waiting.difference_update(range(lowest, lowest := tag + 1) if answer.multiple else [tag])
            meter.count(before - len(waiting))
            if not meter.left:
                channel.connection.close()

        def opened(channel: Any) -> None:
            channel.confirm_delivery(lambda frame: confirmed(channel, frame.method), lambda _: begin(channel))

        def begin(channel: Any) -> None:
            meter.begin()
            write(channel)

        self._run(opened)

    def read(self, meter: Meter) -> None:
        def take(channel: Any, method: Any, *_: object) -> None:
            meter.count(1)
            if not meter.left:
                channel.connection.close()
            elif method.delivery_tag % (_AT_ONCE // 2) == 0:
                channel.basic_ack(method.delivery_tag, multiple=True)

        def opened(channel: Any) -> None:
            channel.basic_qos(prefetch_count=2 * _AT_ONCE)
            for stream in self._streams:  # the first message describes the stream
                channel.basic_consume(stream, take, arguments={"x-stream-offset": 1})

        self._run(opened)

    def close(self) -> None:
        pass


class _Mqtt:
    """Runs paho's network loop in this thread. A session keeps the messages until they are read."""

    def __init__(self, url: str, topic: str) -> None:
        self._url, self._topic = urlsplit(url), topic
        with self._connected(topic, keep_s=int(10 * WAIT_S)) as client:
            subscribed = Meter(1)
            client.on_subscribe = lambda *_: subscribed.count(1)
            client.subscribe(f"{topic}/+", 1)
            self._loop(client, subscribed)

    @contextmanager
    def _connected(self, name: str, keep_s: int = 0) -> Iterator[Any]:
        client, asked = paho.Client(CallbackAPIVersion.VERSION2, name, protocol=paho.MQTTv5), _properties(PacketTypes.CONNECT)
        asked.SessionExpiryInterval = keep_s
        client.max_inflight_messages_set(0)
        client.connect(self._url.hostname or "", self._url.port or 1883, clean_start=False, properties=asked)
        try:
            yield client
        finally:
            client.disconnect()

    def _loop(self, client: Any, meter: Meter, left: int = 0) -> None:
        while meter.goes_on() and meter.left > left:
            if error := client.loop(1.0):
                raise SystemExit(f"the bare client failed: {paho.error_string(error)}")

    def publish(self, records: Sequence[Outgoing], meter: Meter) -> None:
        with self._connected(f"{self._topic}.publisher") as client:
            client.loop(WAIT_S)  # until the server has accepted the connection
            client.on_publish = lambda _, __, ___, reason, ____: meter.count(not reason.is_failure)
            meter.begin()
            for start in range(0, len(records), _AT_ONCE):
                for number, (topic, key, value, headers) in enumerate(records[start : start + _AT_ONCE]):
                    properties = _properties(PacketTypes.PUBLISH)
                    properties.UserProperty = [(name, text.decode()) for name, text in (("key", key or b""), *headers)]
                    client.publish(f"{topic}/{number % PARTITIONS}", value, 1, properties=properties)
                self._loop(client, meter, left=len(records) - start)
            self._loop(client, meter)

    def read(self, meter: Meter) -> None:
        with self._connected(self._topic) as client:  # the session ends with this connection
            client.on_message = lambda *_: meter.count(1)
            self._loop(client, meter)

    def close(self) -> None:
        pass


_properties: Callable[[int], Any] = Properties
BARE: dict[str, Callable[[str, str], Bare]] = {
    "postgresql": _PostgreSQL,
    "kafka": _Kafka,
    "redis": _Redis,
    "amqp": _RabbitMQ,
    "mqtt": _Mqtt,
}
"""By the name of the service. Each is given its URL, and a topic that the adapter has created."""
