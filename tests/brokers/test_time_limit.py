"""Servers that are slow or silent: a poll ends soon, and finishes the work that it has begun.

The clock is the tests' own wherever time adds up, so that no figure depends on this machine.
"""

from __future__ import annotations

import itertools
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, patch
from urllib.parse import urlsplit

import pytest
from confluent_kafka import KafkaError, KafkaException, TopicPartition
from pika.exceptions import ChannelClosedByBroker

from bothends.brokers import kafka, open_broker, time_limit
from bothends.brokers.contract import Outgoing, Partition, StartAt
from bothends.brokers.embedded import SqliteLogConnection
from bothends.brokers.kafka import KafkaBroker
from bothends.brokers.kafka import client as kafka_client
from bothends.brokers.kafka import positions as kafka_positions
from bothends.brokers.kafka.positions import KafkaGroupOffsetClient, committed
from bothends.brokers.log import subscription
from bothends.brokers.memory import MemoryBroker, MemoryLog
from bothends.brokers.queue import subscription as queue_subscription
from bothends.brokers.rabbitmq import queues, reading
from bothends.brokers.rabbitmq import records as rabbit_records
from bothends.brokers.time_limit import POLL_S, poll_limit, stopping_when, time_left
from bothends.demo.proxies import ProxyProcessController, TcpAddress
from bothends.errors import Blame, PublishError
from bothends.message import Record, RecordPosition
from bothends.runtime.supervisor import SILENCE_S
from bothends.testing.conformance.members import CollectingTestConsumer, publish
from tests.brokers.patience import LONG_S, returned


class Clock:
    """Stands for the module ``time``. ``request`` is a server's answer that takes ``takes_s``."""

    def __init__(self) -> None:
        self.now_s = 1000.0

    def monotonic(self) -> float:
        return self.now_s

    def sleep(self, seconds: float) -> None:
        self.now_s += seconds

    def request(self, takes_s: float) -> None:
        left_s = time_left(3.0)
        self.now_s += min(takes_s, left_s)
        if takes_s > left_s:
            raise PublishError("no answer in time", blame=Blame.BROKER, reason="unavailable")


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    for module in (time_limit, subscription, queue_subscription, kafka, kafka_client, kafka_positions):
        monkeypatch.setattr(module, "time", clock)
    return clock


def longest(clock: Clock, poll: Callable[[], object], done: Callable[[], bool]) -> float:
    """Polls until ``done``, and returns how long the longest poll was."""
    found = 0.0
    for _ in range(1000):
        began_s = clock.now_s
        poll()
        found = max(found, clock.now_s - began_s)
        if done():
            return found
    raise AssertionError("polls make no progress")


# Answers that add up


@pytest.mark.parametrize(("partitions", "requests", "takes_s"), [(64, 1, 0.4), (3, 8, 0.3), (2, 1, 2.9)])
def test_slow_answers_do_not_add_up_in_one_poll(
    clock: Clock, topic_prefix: str, monkeypatch: pytest.MonkeyPatch, partitions: int, requests: int, takes_s: float
) -> None:
    class Slow(MemoryLog):
        def read(self, *asked: Any) -> list[Record]:
            for _ in range(requests):
                clock.request(takes_s)
            return super().read(*asked)

    log = Slow()
    monkeypatch.setattr(MemoryBroker, "open_records", lambda _: log)
    broker = open_broker(f"memory://{topic_prefix}")
    broker.create_topic("t", partitions)
    publish(broker, [Outgoing("t", b"k%d" % n, b"", []) for n in range(500)])
    reader = CollectingTestConsumer(broker, "g", "t")
    assert longest(clock, reader.poll, lambda: len(reader.records) == 500) < SILENCE_S


def test_a_connection_that_is_lost_in_a_poll_is_not_waited_for_twice(
    clock: Clock, topic_prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first partition waits until the loss is noticed, and finds nothing. Each of the others would open a new one."""

    class Lost(MemoryLog):
        def __init__(self) -> None:
            super().__init__()
            self.reads = itertools.count()

        def read(self, *asked: Any) -> list[Record]:
            clock.request(2.9 if next(self.reads) == 0 else 10.0)
            return []

    log = Lost()
    monkeypatch.setattr(MemoryBroker, "open_records", lambda _: log)
    broker = open_broker(f"memory://{topic_prefix}")
    broker.create_topic("t", 3)
    reader = CollectingTestConsumer(broker, "g", "t")
    assert longest(clock, reader.poll, lambda: next(log.reads) > 5) < SILENCE_S


def test_queues_are_opened_in_several_polls(clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    class SlowConnection:
        is_open, version = True, "4.2.5"

        def __init__(self, *_: object) -> None:
            clock.request(0.3)

        def channel(self, **_: object) -> object:
            clock.request(0.3)
            return object()

        def run(self, _: object) -> None:
            clock.request(0.3)

        def ask(self, _: object, method: str, *__: object, **options: Any) -> object:
            clock.request(0.3)
            if options.get("arguments"):
                raise ChannelClosedByBroker(406, "PRECONDITION_FAILED - invalid arg 'x-stream-offset'")
            return SimpleNamespace(method=SimpleNamespace(message_count=0))

        def close_channel(self, _: object) -> None:
            pass

    opened: list[Partition] = []
    nodes: Any = SimpleNamespace(connect=lambda: SlowConnection(None))
    reader: Any = queues.ExternalRabbitQueues("amqp://h", nodes).subscribe(
        "g", [f"queue:{n}" for n in range(20)], ordered=False, database=None, assigned=opened.extend, revoked=lambda *_: None
    )
    monkeypatch.setattr(reader._woken, "wait", clock.sleep)
    assert longest(clock, lambda: reader.poll(10, 0.1), lambda: len(opened) == 20) < SILENCE_S


def test_a_position_is_stored_within_a_second(clock: Clock, topic_prefix: str) -> None:
    """Kafka's members use the same interval."""
    broker = open_broker(f"memory://{topic_prefix}")
    broker.create_topic("t", 1)
    publish(broker, [Outgoing("t", b"k", b"", [])] * 10)
    reader = CollectingTestConsumer(broker, "g", "t")
    reader.ack(reader.read(10)[:7])
    clock.sleep(1.0)
    reader.poll(timeout_s=0)
    assert broker.lag("g", ["t"])[0].position == 7
    assert kafka.subscription.STORE_EVERY_S == subscription.STORE_EVERY_S


# Slow answers cost no work


@pytest.mark.slow
@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize(
    "service",
    [
        pytest.param(fixture, marks=pytest.mark.needs(needs))
        for fixture, needs in [("amqp_url", "amqp"), ("redis_url", "redis"), ("pg_database", "postgresql")]
    ],
)
def test_a_read_succeeds_after_earlier_answers_have_used_up_the_poll(
    service: str, request: pytest.FixtureRequest, clock: Clock, topic_prefix: str
) -> None:
    """A request that times out closes its connection. Each poll would then start over, and fail in the same way."""
    there, topic = urlsplit(request.getfixturevalue(service)), f"{topic_prefix}t"
    with ExitStack() as stack:
        near = stack.enter_context(closing(open_broker(there.geturl())))
        near.create_topic(topic, 1)
        stack.callback(near.delete_topic, topic)
        publish(near, [Outgoing(topic, b"k", b"v", [])])
        proxies = stack.enter_context(
            closing(ProxyProcessController({"broker": TcpAddress(str(there.hostname), there.port or 0)}))
        )
        proxies.delay("broker", 0.01)
        netloc = there.netloc.replace(f"{there.hostname}:{there.port}", "{}:{}".format(*proxies.addresses["broker"]))
        far: Any = stack.enter_context(closing(open_broker(there._replace(netloc=netloc).geturl())))
        records = stack.enter_context(closing(far.open_records()))
        with poll_limit(0.0):
            clock.sleep(LONG_S)
            assert [record.value for record in records.read(Partition(topic, 0), 0, 1)] == [b"v"]


@pytest.mark.usefixtures("patient")
def test_a_slow_consumer_of_rabbitmq_opens_each_stream_once(
    amqp_url: str, topic_prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its handlers take so long that each partition seems unused before it is read again."""
    monkeypatch.setattr(rabbit_records, "_UNUSED_S", 0.0)
    broker: Any = open_broker(amqp_url)
    topic = f"{topic_prefix}t"
    with ExitStack() as stack:
        stack.enter_context(closing(broker)).create_topic(topic, 2)
        stack.callback(broker.delete_topic, topic)
        records = stack.enter_context(closing(broker.open_records()))
        opened = stack.enter_context(patch.object(rabbit_records, "RabbitStreamReader", wraps=reading.RabbitStreamReader))
        with poll_limit(0.0):
            for number in (0, 1, 0, 1):
                records.read(Partition(topic, number), 0, 1)
        assert opened.call_count == 2


def test_a_stream_that_sends_slowly_delivers_what_has_arrived(monkeypatch: pytest.MonkeyPatch) -> None:
    """Closing it would drop these messages, and the next reader would get no further."""
    monkeypatch.setattr(reading, "ANSWER_S", 0.0)
    monkeypatch.setattr(reading, "ends_of", lambda *_: [(0, 100)])
    reader = reading.RabbitStreamReader(Mock(), Partition("t", 0), 0, "log", reading.RabbitMessageWaiter())
    reader._add(1, record := Record(RecordPosition("t", 0, 0), b"k", b"v", [], 0))
    assert reader.read(50) == [record]
    with pytest.raises(PublishError, match="sent nothing"):
        reader.read(50)


# Kafka


def test_the_answers_of_a_poll_share_one_limit_once_the_worker_is_stopping(clock: Clock) -> None:
    stop = threading.Event()
    with stopping_when(stop.is_set), poll_limit(0.0):
        clock.sleep(POLL_S - 1)
        assert time_left(LONG_S) == POLL_S
        stop.set()
        assert time_left(LONG_S) == pytest.approx(1)


def test_a_kafka_member_finds_the_first_positions_of_many_topics_in_one_poll(clock: Clock) -> None:
    """Another member has each partition 0 and stores nothing. It is awaited once, and not for each topic."""
    requests = itertools.count(1)

    def late(timeout: float) -> None:
        if timeout < 0.1:
            raise KafkaException(KafkaError(KafkaError._TIMED_OUT))
        clock.now_s += 0.1
        next(requests)

    stored: list[TopicPartition] = []

    class Client:
        def committed(self, asked: list[TopicPartition], timeout: float) -> list[TopicPartition]:
            late(timeout)
            return [next((one for one in stored if one == other), other) for other in asked]

        def offsets_for_times(self, asked: list[TopicPartition], timeout: float) -> list[TopicPartition]:
            late(timeout)
            return asked

        def commit(self, offsets: list[TopicPartition], **_: object) -> None:
            stored.extend(offsets)

    client: Any = Client()
    given = [Partition(f"t{number}", 7) for number in range(20)]
    with poll_limit(0.1):
        found = KafkaGroupOffsetClient(client, {}, "g", None).starting(
            given, StartAt("latest"), {one.topic: 8 for one in given}
        )
    assert list(found) == given
    assert next(requests) < 6 * len(given)


def test_kafka_requests_that_are_repeated_share_one_limit(clock: Clock) -> None:
    """The coordinator refuses them until the time is nearly over, and is silent then."""
    began_s = clock.now_s

    class Client:
        def committed(self, asked: object, timeout: float) -> None:
            if clock.now_s < began_s + 9:
                raise KafkaException(KafkaError(KafkaError.COORDINATOR_LOAD_IN_PROGRESS))
            clock.now_s += timeout
            raise KafkaException(KafkaError(KafkaError._TIMED_OUT))

    client: Any = Client()
    with pytest.raises(KafkaException, match="_TIMED_OUT"):
        committed(client, [Partition("t", 0)], 10.0)
    assert clock.now_s - began_s == pytest.approx(10.0)


def test_the_wait_for_an_empty_kafka_group_begins_when_its_coordinator_answers(clock: Clock, nowhere: str) -> None:
    """The coordinator loads for 8 s, and then keeps a member that has left for its session of 6 s."""
    began_s, broker = clock.now_s, KafkaBroker(f"kafka://{nowhere}")

    def change() -> None:
        if clock.now_s < began_s + 14:
            loading = clock.now_s < began_s + 8
            raise KafkaException(KafkaError(KafkaError.NOT_COORDINATOR if loading else KafkaError.NON_EMPTY_GROUP))

    with patch.object(broker, "_cluster_id"):
        broker._when_empty(change, "group 'g'")


def test_a_kafka_commit_does_not_wait_for_a_broker_that_is_silent(clock: Clock) -> None:
    """The client's own commit would take minutes."""

    class Client:
        def committed(self, asked: object, timeout: float) -> None:
            clock.now_s += timeout
            raise KafkaException(KafkaError(KafkaError._TIMED_OUT))

        def commit(self, **_: object) -> None:
            clock.now_s += 100.0

    client: Any = Client()
    began_s = clock.now_s
    with poll_limit(0.1), pytest.raises(KafkaException):
        KafkaGroupOffsetClient(client, {}, "g", None).commit({Partition("t", 0): 1}, wait=True)
    assert clock.now_s - began_s < SILENCE_S


# Servers that accept connections and never answer


@pytest.fixture
def silent() -> Iterator[str]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"127.0.0.1:{server.getsockname()[1]}"


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("scheme", ["amqp", "redis", "embedded"])
def test_a_request_takes_no_longer_than_its_poll(
    scheme: str, silent: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Alone the request would hang."""
    monkeypatch.setattr(time_limit, "POLL_S", 0.1)
    holder = SqliteLogConnection(f"{tmp_path}/events.log")
    broker: Any = open_broker(
        {
            "amqp": f"amqp://{silent}/?stack_timeout={LONG_S}",
            "redis": f"redis://{silent}",
            "embedded": f"embedded:///{tmp_path}/events.log",
        }[scheme]
    )
    records = broker.open_records()

    def request() -> None:
        with poll_limit(0.0):
            records.create("t", 1) if scheme == "embedded" else records.topic("t")

    with holder.writing():
        for _ in range(2):
            with pytest.raises(PublishError) as refusal:
                returned(request)
            assert refusal.value.blame is Blame.BROKER
    records.close()
    holder.close()
