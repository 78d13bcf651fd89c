"""RabbitMQ as its users know it, beside our consumers; and what is particular to it."""

from __future__ import annotations

import json
import select
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from typing import Any
from urllib.parse import urlsplit

import pika
import pytest
from pika.adapters.thread_safe_connection import Connection
from pika.exceptions import ChannelClosedByBroker

from bothends.base.codecs.cloudevents import from_record
from bothends.brokers import open_broker
from bothends.brokers.contract import Broker, DatabaseId, Outgoing, Partition
from bothends.brokers.log.log import Records
from bothends.brokers.rabbitmq.connection import RabbitConnection
from bothends.brokers.rabbitmq.reading import RabbitMessageWaiter, RabbitStreamReader, ends_of
from bothends.brokers.rabbitmq.topics import RabbitMetadataStore, refusal_of
from bothends.brokers.time_limit import poll_limit
from bothends.demo.proxies import ProxyProcessController, TcpAddress
from bothends.errors import Blame, ConfigError, PositionLost, PublishError
from bothends.stores import Store
from bothends.testing.conformance.members import CollectingTestConsumer, log_of, numbered, publish, reports_of, values
from tests.brokers.patience import returned
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.usefixtures("patient")


@pytest.fixture
def topic(rabbitmq: Broker, topic_prefix: str) -> Iterator[str]:
    name = f"{topic_prefix}shop.events"
    rabbitmq.create_topic(name, 3)
    yield name
    rabbitmq.delete_topic(name)


@pytest.fixture
def records(amqp_url: str) -> Iterator[Records]:
    opened: Any = open_broker(amqp_url).open_records()  # type: ignore[attr-defined]
    yield opened
    opened.close()


@pytest.fixture
def plain(amqp_url: str) -> Iterator[Connection]:
    """A program that knows nothing of bothends."""
    with Connection(pika.URLParameters(amqp_url)) as connection:
        yield connection


def placed(topic: str, number: int, type: bytes = b"order.placed") -> Outgoing:
    return Outgoing(
        topic,
        b"%d" % (number % 7),
        b'{"order_id": %d}' % number,
        [("ce_id", b"%d" % number), ("ce_source", b"shop"), ("ce_type", type), ("content-type", b"application/json")],
    )


# Other people's programs


@pytest.mark.slow
def test_a_plain_consumer_binds_a_queue_of_its_own(rabbitmq: Broker, topic: str, plain: Connection) -> None:
    channel = plain.channel()
    queue = channel.queue_declare("", exclusive=True).method.queue
    channel.queue_bind(queue, topic, "order.*")
    publish(rabbitmq, [placed(topic, 1), placed(topic, 2, b"payment.taken"), placed(topic, 3, b"order.cancelled")])
    got: list[Any] = []
    arrived = threading.Event()

    def take(_: Any, method: Any, properties: pika.BasicProperties, body: bytes) -> None:
        got.append((method.routing_key, properties, json.loads(body)))
        if len(got) == 2:
            arrived.set()

    channel.basic_consume(queue, take, auto_ack=True)
    assert arrived.wait(HANG_S)
    assert [(key, body) for key, _, body in got] == [("order.placed", {"order_id": 1}), ("order.cancelled", {"order_id": 3})]
    properties = got[0][1]
    assert (properties.message_id, properties.type, properties.app_id) == ("1", "order.placed", "shop")
    assert properties.content_type == "application/json"
    assert properties.headers["ce_id"] == "1", "text, as other programs expect it"
    assert len(log_of(rabbitmq, topic)) == 3, "our consumers have all of them as well"


@pytest.mark.slow
def test_messages_of_a_plain_producer_are_handled(rabbitmq: Broker, topic: str, plain: Connection, topic_prefix: str) -> None:
    reader = CollectingTestConsumer(rabbitmq, f"{topic_prefix}stock", topic)
    channel = plain.channel()
    for number in range(20):
        properties = pika.BasicProperties(message_id=f"m{number}", app_id="legacy", content_type="application/json")
        channel.basic_publish(topic, "order.placed", b'{"order_id": %d}' % number, properties, mandatory=True)
    messages = [from_record(record) for record in reader.read(20)]
    reader.close()
    assert [(m.id, m.source, m.type, m.content_type) for m in messages] == [
        (f"m{number}", "legacy", "order.placed", "application/json") for number in range(20)
    ]
    assert {m.partition for m in messages} == {0}, "in one partition, so in order"


def test_an_exchange_that_exists_keeps_its_queues(rabbitmq: Broker, topic_prefix: str, plain: Connection) -> None:
    name, channel = f"{topic_prefix}theirs", plain.channel()
    channel.exchange_declare(name, "topic", durable=True)
    queue = channel.queue_declare("", exclusive=True).method.queue
    channel.queue_bind(queue, name, "#")
    assert rabbitmq.create_topic(name, 1)
    publish(rabbitmq, [placed(name, 1)])
    until(lambda: channel.basic_get(queue, auto_ack=True)[0] is not None)
    rabbitmq.delete_topic(name)


def test_an_exchange_of_another_kind_is_refused(rabbitmq: Broker, topic_prefix: str, plain: Connection) -> None:
    name = f"{topic_prefix}fanout"
    plain.channel().exchange_declare(name, "fanout", durable=True)
    with pytest.raises(ConfigError, match="with other settings"):
        rabbitmq.create_topic(name, 1)
    plain.channel().exchange_delete(name)
    assert rabbitmq.create_topic(name, 1)
    rabbitmq.delete_topic(name)


@pytest.mark.slow
def test_a_queue_of_another_program_that_rejects_messages_is_named(
    rabbitmq: Broker, topic: str, plain: Connection, records: Records
) -> None:
    """Its topic waits, and is tried with one event at a time. Otherwise each try would append a copy of the whole batch."""
    channel = plain.channel()
    full = {"x-max-length": 1, "x-overflow": "reject-publish"}
    queue = channel.queue_declare("", exclusive=True, arguments=full).method.queue
    channel.queue_bind(queue, topic, "#")
    other = f"{topic}.other"
    rabbitmq.create_topic(other, 1)
    failures = records.append([placed(other, 0), *(placed(topic, number) for number in range(1, 9))], HANG_S)
    assert [(failures[index].blame, failures[index].reason) for index in range(9)] == [
        (Blame.TOPIC, "not_sent"),
        *[(Blame.TOPIC, "queue_full")] * 8,
    ]
    assert f"bound to the exchange {topic!r}" in str(failures[1])
    channel.queue_delete(queue)
    assert records.append([placed(topic, 1)], HANG_S) == {}
    rabbitmq.delete_topic(other)


def test_queues_of_another_program_with_the_names_of_streams_are_left_alone(
    rabbitmq: Broker, topic_prefix: str, plain: Connection
) -> None:
    """Work is often spread over queues such as ``orders-0`` and ``orders-1``. They were deleted with their messages."""
    name, channel = f"{topic_prefix}orders", plain.channel()
    for number in (1, 3):
        channel.queue_declare(f"{name}-{number}", durable=True)
        channel.basic_publish("", f"{name}-{number}", b"work", mandatory=True)
    with pytest.raises(ConfigError, match=f"{name}-1.* another name"):
        rabbitmq.create_topic(name, 3)
    rabbitmq.delete_topic(name)
    assert channel.basic_get(f"{name}-1", auto_ack=True)[2] == b"work"
    channel.queue_delete(f"{name}-1")
    assert rabbitmq.create_topic(name, 3)
    rabbitmq.delete_topic(name)
    assert channel.basic_get(f"{name}-3", auto_ack=True)[2] == b"work", "the topic had three partitions"
    channel.queue_delete(f"{name}-3")


# Headers


@pytest.mark.slow
def test_headers_that_would_be_orders_to_the_server_are_only_headers(rabbitmq: Broker, topic: str, plain: Connection) -> None:
    queue = plain.channel().queue_declare("", exclusive=True).method.queue
    headers = [
        ("BCC", queue.encode()),
        ("CC", queue.encode()),
        ("bothends-key", b"x"),
        ("timestamp_in_ms", b"soon"),
        ("x-stream-offset", b"7"),
    ]
    publish(rabbitmq, [Outgoing(topic, b"k", b"", headers)])
    [record] = log_of(rabbitmq, topic)
    assert (record.key, sorted(record.headers)) == (b"k", headers)
    assert plain.channel().basic_get(queue)[0] is None


@pytest.mark.slow
@pytest.mark.parametrize(("headers", "reason"), [([("n" * 256, b"")], "header"), ([("a", b"x" * 130_000)], "too_large")])
def test_headers_that_do_not_fit_are_the_messages_fault(
    rabbitmq: Broker, topic: str, records: Records, headers: list[tuple[str, bytes]], reason: str
) -> None:
    failures = records.append([placed(topic, 1), Outgoing(topic, b"k", b"", headers)], HANG_S)
    assert {index: (error.blame, error.reason) for index, error in failures.items()} == {
        0: (Blame.MESSAGE, "not_sent"),
        1: (Blame.MESSAGE, reason),
    }
    assert records.append([placed(topic, 2)], HANG_S) == {}
    assert len(log_of(rabbitmq, topic)) == 1


# Topics


@pytest.mark.slow
def test_a_creation_that_was_interrupted_is_made_again(rabbitmq: Broker, topic: str, plain: Connection) -> None:
    publish(rabbitmq, numbered(topic, 0, 10))
    plain.channel().queue_delete(f"{topic}.about")
    until(lambda: rabbitmq.topic(topic).state == "missing")
    assert rabbitmq.create_topic(topic, 2)
    assert rabbitmq.topic(topic).partitions == 2
    assert log_of(rabbitmq, topic) == []
    with pytest.raises(Exception, match="NOT_FOUND"):
        plain.channel().queue_declare(f"{topic}-2", passive=True)


@pytest.mark.slow
@pytest.mark.parametrize(("deleted", "asked"), [(None, 2), (None, 5), (0, 3), (1, 3)])
def test_a_note_that_does_not_arrive_costs_no_event(
    rabbitmq: Broker, topic: str, plain: Connection, monkeypatch: pytest.MonkeyPatch, deleted: int | None, asked: int
) -> None:
    """An empty note looks like one that a busy server delivers late."""
    publish(rabbitmq, numbered(topic, 0, 30, keys=30))
    left = [record for record in log_of(rabbitmq, topic) if record.origin.partition != deleted]
    plain.channel().queue_delete(f"{topic}.about")
    plain.channel().queue_declare(f"{topic}.about", durable=True, arguments={"x-queue-type": "stream"})
    if deleted is not None:
        plain.channel().queue_delete(f"{topic}-{deleted}")
    with monkeypatch.context() as patch:
        patch.setattr("bothends.brokers.rabbitmq.topics._BEING_WRITTEN_S", 0.05)
        rabbitmq.create_topic(topic, asked)
    assert rabbitmq.topic(topic).partitions == 3
    assert values(log_of(rabbitmq, topic)) == values(left) != []


@pytest.mark.slow
def test_a_known_topic_does_not_seem_deleted_when_its_note_comes_late(
    topic: str, records: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its consumers would lose their partitions, and repeat what they were handling."""
    known = records.topic(topic)
    records._last.topics.forget(topic)  # as after a while: it asks anew
    with monkeypatch.context() as late:
        late.setattr(RabbitMetadataStore, "read", lambda *_: None)
        assert records.topic(topic) == known is not None


def test_a_poll_checks_a_known_topic_with_one_request(topic: str, records: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    known, session, asked = records.topic(topic), records._last, list[str]()
    ask = session.connection.ask
    monkeypatch.setattr(session.connection, "ask", lambda *given, **options: asked.append(given[1]) or ask(*given, **options))
    session.topics.forget(topic)  # as after a while: it asks anew
    with poll_limit(0.0):
        assert (records.topic(topic), asked) == (known, ["queue_declare"])


@pytest.mark.slow
def test_a_note_that_comes_late_is_not_replaced(
    rabbitmq: Broker, topic: str, records: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read(notes: RabbitMetadataStore, name: str, *given: Any, **options: Any) -> bytes | None:
        """Finds nothing until the caller has written, or has given up."""
        return in_time(notes, name, *given, **options) if name in written else None

    def send(notes: RabbitMetadataStore, exchange: str, *bodies: bytes) -> None:
        plain_send(notes, exchange, *bodies)
        written.add(exchange.removesuffix(".new"))

    group, first, written = f"{topic}.g", DatabaseId("a", "one"), set[str]()
    before, in_time, plain_send = (
        (rabbitmq.topic_ids([topic]), records.owner(group, first)),
        RabbitMetadataStore.read,
        RabbitMetadataStore.send,
    )
    with monkeypatch.context() as late:
        late.setattr(RabbitMetadataStore, "read", read)
        late.setattr(RabbitMetadataStore, "send", send)
        said = rabbitmq.create_topic(topic, 8), records.owner(group, DatabaseId("b", "other"))
    after = {topic: records.topic(topic).id}, records.owner(group, first)
    records.disown(group)
    assert (said, after) == ((False, first), before)


@pytest.mark.slow
def test_a_new_topic_has_nothing_of_an_old_one_that_was_deleted_in_part(
    rabbitmq: Broker, topic: str, plain: Connection
) -> None:
    publish(rabbitmq, numbered(topic, 0, 30))
    plain.channel().queue_delete(f"{topic}-0")
    rabbitmq.delete_topic(topic)
    with pytest.raises(Exception, match="NOT_FOUND"):
        plain.channel().queue_declare(f"{topic}-2", passive=True)
    assert rabbitmq.create_topic(topic, 3)
    publish(rabbitmq, numbered(topic, 30, 40))
    plain.channel().queue_delete(f"{topic}.about")
    plain.channel().queue_delete(f"{topic}-0")
    assert rabbitmq.create_topic(topic, 3)
    assert log_of(rabbitmq, topic) == []


@pytest.mark.slow
def test_of_two_who_create_a_topic_one_makes_it(amqp_url: str, rabbitmq: Broker, topic_prefix: str) -> None:
    name, made = f"{topic_prefix}both", list[bool]()

    def create() -> None:
        broker = open_broker(amqp_url)
        made.append(broker.create_topic(name, 2))
        broker.close()

    threads = [threading.Thread(target=create) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(HANG_S)
        assert not thread.is_alive()
    assert sorted(made) == [False, False, False, True]
    assert [(lag.low, lag.high) for lag in rabbitmq.lag("nobody", [name])] == [(0, 0), (0, 0)]
    rabbitmq.delete_topic(name)


@pytest.mark.slow
def test_what_retention_removes_before_it_is_read_is_reported(amqp_url: str, rabbitmq: Broker, topic_prefix: str) -> None:
    """A stream loses whole segments, a moment after another is full. Here only the first can go, so the loss is known."""
    name = f"{topic_prefix}short"
    short = open_broker(amqp_url, retention_days=1 / 86_400, segment_mb=0.02)
    assert short.create_topic(name, 1)
    reader = CollectingTestConsumer(rabbitmq, f"{topic_prefix}slow", name)
    publish(rabbitmq, numbered(name, 0, 3))
    reader.ack(reader.read(3)[:1])
    reader.close()
    filling = [Outgoing(name, b"k", b"x" * 30_000, [])]
    publish(rabbitmq, filling)
    too_old_at = time.time() + 1.1  # the first segment is full, and gets older than its retention by the server's clock
    until(lambda: time.time() > too_old_at)
    publish(rabbitmq, filling)

    def cut() -> bool:
        try:
            return short.lag("nobody", [name])[0].low > 1
        except PublishError as error:
            if error.blame is Blame.BROKER and "INTERNAL_ERROR" in str(error):
                return False  # RabbitMQ 3.10 ends a connection that opens a segment while it is removed
            raise

    until(cut)
    [left] = log_of(rabbitmq, name)
    again = CollectingTestConsumer(rabbitmq, f"{topic_prefix}slow", name)
    with pytest.raises(PositionLost) as loss:
        until(lambda: again.poll() != [])
    assert (loss.value.position, loss.value.low) == (1, left.origin.offset)
    again.close()
    short.delete_topic(name)
    short.close()


@pytest.mark.slow
def test_the_border_of_two_segments_is_no_loss(amqp_url: str, rabbitmq: Broker, topic_prefix: str) -> None:
    """The server begins each segment with notes of its own, which take an offset and are never delivered."""
    name, bodies = f"{topic_prefix}segments", [b"%d" % n * 12_000 for n in range(7)]
    with closing(open_broker(amqp_url, segment_mb=0.02)) as small:
        assert small.create_topic(name, 1)
    with closing(CollectingTestConsumer(rabbitmq, f"{topic_prefix}running", name)) as running:
        for count, body in enumerate(bodies, 1):
            publish(rabbitmq, [Outgoing(name, b"k", body, [])])
            running.read(count)
            with closing(CollectingTestConsumer(rabbitmq, f"{topic_prefix}restarted", name)) as restarted:
                assert values(restarted.read(1)) == [body]
                restarted.ack()
    assert values(running.records) == values(log_of(rabbitmq, name)) == bodies
    assert [lag.high - lag.position for lag in rabbitmq.lag(f"{topic_prefix}restarted", [name])] == [0]
    rabbitmq.delete_topic(name)


def test_a_message_that_is_read_while_it_arrives_breaks_no_connection(amqp_url: str, rabbitmq: Broker, topic: str) -> None:
    """The connection's thread is held at the point where it has handed over the message."""
    was_read = threading.Event()

    class Held(RabbitMessageWaiter):
        def add(self) -> None:
            super().add()
            was_read.wait(HANG_S)

    with closing(RabbitConnection(pika.URLParameters(amqp_url))) as connection:
        reader = RabbitStreamReader(connection, Partition(topic, 1), 0, "log", Held())
        publish(rabbitmq, [Outgoing(topic, b"k", b"paid", [])])
        until(lambda: values(reader.read(1)) == [b"paid"])
        was_read.set()
        assert ends_of(connection, topic, [1]) == [(0, 1)]


def test_a_note_that_is_removed_as_its_reader_leaves_breaks_no_connection(
    amqp_url: str, plain: Connection, topic_prefix: str
) -> None:
    """The connection's thread is held until the server has told of the removal, and closes the channel before it reads that."""
    name, closed = f"{topic_prefix}note", threading.Event()

    class Held(RabbitConnection):
        def close_channel(self, channel: Any) -> None:
            def close() -> None:
                plain.channel().queue_delete(name)
                transport: Any = self._pika._transport
                select.select([transport._sock], [], [], HANG_S)
                channel.close()
                closed.set()

            self.soon(close)

    with closing(RabbitConnection(pika.URLParameters(amqp_url), 20.0)) as writer:
        RabbitMetadataStore(writer).write(name, b"text")
    with closing(Held(pika.URLParameters(amqp_url))) as connection:
        assert RabbitMetadataStore(connection).read(name) == b"text"
        assert closed.wait(HANG_S)
        assert RabbitMetadataStore(connection).read(name) is None


@pytest.mark.slow
def test_a_stream_that_is_deleted_by_hand_is_named(rabbitmq: Broker, topic: str, plain: Connection, records: Records) -> None:
    """consumer-cancelled-by-the-broker: nobody waits in silence for a queue that is gone."""
    publish(rabbitmq, numbered(topic, 0, 30))
    assert values(records.read(Partition(topic, 1), 0, 1))
    plain.channel().queue_delete(f"{topic}-1")

    def refusal() -> PublishError | None:
        try:
            records.read(Partition(topic, 1), 1, 1000)
        except PublishError as error:
            return error
        return None

    found: list[PublishError] = []
    until(lambda: (error := refusal()) is not None and not found.append(error))
    assert found[0].blame is Blame.TOPIC
    assert f"{topic}-1" in str(found[0])


@pytest.fixture
def bound(topic: str, plain: Connection) -> None:
    """A queue of another program, for which the server confirms messages that reach no stream of ours."""
    channel = plain.channel()
    channel.queue_bind(channel.queue_declare("", exclusive=True).method.queue, topic, "#")


@pytest.mark.slow
@pytest.mark.usefixtures("bound")
def test_nothing_is_published_to_a_topic_without_one_of_its_streams(
    rabbitmq: Broker, topic: str, plain: Connection, records: Records, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bothends.brokers.rabbitmq.topics._CHECK_S", 0.0)
    assert records.append([placed(topic, number) for number in range(14)], HANG_S) == {}
    before = rabbitmq.topic_ids([topic])
    others = [record.value for record in log_of(rabbitmq, topic) if record.origin.partition]
    plain.channel().queue_delete(f"{topic}-0")
    failures = records.append([placed(topic, number) for number in range(14, 28)], HANG_S)
    assert {failure.reason for failure in failures.values()} == {"unknown_topic"}
    assert rabbitmq.topic(topic).state == "missing"
    assert rabbitmq.create_topic(topic, 1), "what the error says helps"
    assert rabbitmq.topic_ids([topic]).keys() == before.keys()
    assert rabbitmq.topic_ids([topic]) != before, "so consumers read it from its start"
    assert [record.value for record in log_of(rabbitmq, topic)] == others
    assert records.append([placed(topic, number) for number in range(14, 28)], HANG_S) == {}
    assert len(log_of(rabbitmq, topic)) == len(others) + 14
    assert not rabbitmq.create_topic(topic, 3)


@pytest.mark.slow
def test_an_exchange_that_another_program_makes_anew_leads_to_the_streams_again(
    rabbitmq: Broker, topic: str, plain: Connection, records: Records, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bothends.brokers.rabbitmq.topics._CHECK_S", 0.0)
    assert records.append([placed(topic, 1)], HANG_S) == {}
    channel = plain.channel()
    channel.exchange_delete(topic)
    channel.exchange_declare(topic, "topic", durable=True)
    channel.queue_bind(channel.queue_declare("", exclusive=True).method.queue, topic, "#")
    assert records.append([placed(topic, 2)], HANG_S) == {}
    assert {record.value for record in log_of(rabbitmq, topic)} == {placed(topic, 1).value, placed(topic, 2).value}


# URLs


@pytest.mark.parametrize(
    ("url", "why"),
    [
        ("amqp://shop:hunter2@h:x", "each port as a number"),
        ("amqp://shop:hunter2@h/?colour=red", "colour"),
        ("amqp://shop:hunter2@h/?retention_days=-1", "retention_days"),
        ("amqp://shop:hunter2@h/?segment_mb=0", "segment_mb"),
    ],
)
def test_urls_that_mean_nothing_are_refused(url: str, why: str) -> None:
    with pytest.raises(ConfigError, match=why) as refusal:
        open_broker(url)
    assert "hunter2" not in str(refusal.value)


def test_a_server_that_is_away_is_said_in_time(nowhere: str, caplog: pytest.LogCaptureFixture) -> None:
    broker = open_broker(f"amqp://{nowhere}")
    with pytest.raises(PublishError) as refusal:
        broker.ping(0.5)
    assert refusal.value.blame is Blame.BROKER
    assert caplog.records == [], "the client's own lines would be a flood"
    broker.close()


# Networks


@pytest.mark.slow
def test_a_network_that_swallows_everything_hangs_nobody(
    amqp_url: str, groups_store: Store, rabbitmq: Broker, topic: str, topic_prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A poll that hangs looks like a handler that hangs, and costs a message its life. So each wait ends with its poll."""
    lost: list[str] = []
    there = urlsplit(amqp_url)
    proxies = ProxyProcessController({"broker": TcpAddress(str(there.hostname), there.port or 5672)})
    try:
        host, port = proxies.addresses["broker"]
        far = open_broker(there._replace(netloc=f"{there.username}:{there.password}@{host}:{port}").geturl())
        reader, publisher = (
            CollectingTestConsumer(far.grouped(groups_store), f"{topic_prefix}stock", topic),
            far.publisher("test"),
        )
        publisher.send(0, numbered(topic, 0, 20))
        assert reports_of(publisher, 1) == {0: {}}
        reader.read(20)
        proxies.silence("broker", "answers")
        publisher.send(1, numbered(topic, 20, 40))
        with monkeypatch.context() as patch:
            patch.setattr("bothends.brokers.time_limit.POLL_S", 0.1)
            patch.setattr("bothends.telemetry.outages.lost", lambda _, user, __, **how: lost.append(user))
            assert returned(lambda: publisher.poll(0.05)) == []
            reader.subscription._records._last.topics.forget(topic)  # as after a while: it asks anew
            until(lambda: lost.count(f"{topic_prefix}stock") > 2, meanwhile=lambda: returned(reader.poll))
            assert returned(lambda: publisher.poll(0.05)) == []
        proxies.restore("broker")
        assert reports_of(publisher, 1) == {1: {}}
        until(lambda: reader.poll() is not None and len({r.value for r in reader.records}) == 40)
        reader.close()
        publisher.close(HANG_S)
        far.close()
    finally:
        proxies.close()


@pytest.mark.parametrize(
    ("code", "text"),
    [
        (404, "NOT_FOUND - home node 'rabbit@one' of durable queue 'orders.0' in vhost '/' is down or inaccessible"),
        (406, "PRECONDITION_FAILED - queue 'orders.0' in vhost '/' does not have a replica on the local node"),
    ],
)
def test_a_node_that_is_starting_is_away_and_its_streams_are_not_missing(code: int, text: str) -> None:
    refusal = refusal_of("orders", ChannelClosedByBroker(code, text))
    assert isinstance(refusal, PublishError)
    assert refusal.blame is Blame.BROKER
