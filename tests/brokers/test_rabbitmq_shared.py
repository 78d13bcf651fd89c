"""RabbitMQ is not ours alone: other programs declare anew, and write what they like."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing
from datetime import UTC, datetime, timedelta
from typing import Any

import pika
import pytest
from pika.adapters.thread_safe_connection import Connection
from pika.channel import Channel
from pika.exceptions import ChannelClosedByBroker, ProbableAccessDeniedError

from bothends.base.codecs.cloudevents import from_record
from bothends.base.codecs.requests import REPLY_QUEUE, TO_QUEUES
from bothends.brokers import open_broker
from bothends.brokers.contract import Broker, Outgoing, Partition, StartAt
from bothends.brokers.log.log import Records, since
from bothends.brokers.rabbitmq.connection import unavailable
from bothends.brokers.rabbitmq.messages import message_of, record_of
from bothends.brokers.rabbitmq.publishing import PublisherConfirmChannel
from bothends.brokers.rabbitmq.topics import RabbitStreamRetention, refusal_of
from bothends.brokers.rabbitmq.wire import frames_of
from bothends.core.retention import inbox_keep_s
from bothends.core.retry import Retry
from bothends.errors import ConfigError, PublishError
from bothends.message import Record, RecordPosition
from bothends.testing.conformance.members import CollectingTestConsumer, log_of, numbered, publish, values
from bothends.testing.conformance.neighbours import NeighbourConformance
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.usefixtures("patient")


@pytest.fixture
def topic(rabbitmq: Broker, topic_prefix: str) -> Iterator[str]:
    name = f"{topic_prefix}shop.events"
    rabbitmq.create_topic(name, 1)
    yield name
    rabbitmq.delete_topic(name)


@pytest.fixture
def records(amqp_url: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Records]:
    """Never looks at its topics again by itself."""
    monkeypatch.setattr("bothends.brokers.rabbitmq.topics._CHECK_S", 10 * HANG_S)
    broker: Any = open_broker(amqp_url)
    with closing(broker.open_records()) as opened:
        yield opened


@pytest.fixture
def plain(amqp_url: str) -> Iterator[Connection]:
    with Connection(pika.URLParameters(amqp_url)) as connection:
        yield connection


def declare_anew(plain: Connection, topic: str) -> None:
    channel = plain.channel()
    channel.exchange_delete(topic)
    channel.exchange_declare(topic, "topic", durable=True)
    channel.queue_bind(channel.queue_declare("", exclusive=True).method.queue, topic, "#")


def foreign(routing_key: str = "key", **properties: Any) -> Record:
    return record_of(Partition("shop.events", 0), 0, pika.BasicProperties(**properties), routing_key, b"{}", "log")


# Exchanges and streams


@pytest.mark.slow
def test_no_event_is_lost_to_an_exchange_that_is_declared_anew(
    rabbitmq: Broker, topic: str, plain: Connection, records: Records
) -> None:
    assert records.append(numbered(topic, 0, 21), HANG_S) == {}
    declare_anew(plain, topic)
    assert records.append(numbered(topic, 21, 49), HANG_S) == {}
    assert values(log_of(rabbitmq, topic)) == [b"%d" % number for number in range(49)]


@pytest.mark.slow
def test_no_event_is_lost_if_another_relay_binds_a_new_exchange_before_the_confirmation(
    rabbitmq: Broker, topic: str, plain: Connection, records: Records, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert records.append(numbered(topic, 0, 1), HANG_S) == {}
    declare_anew(plain, topic)
    watcher, write = plain.channel(), PublisherConfirmChannel._write
    queue = watcher.queue_declare("", exclusive=True).method.queue
    watcher.queue_bind(queue, topic, "#")

    def write_and_let_another_publish(self: PublisherConfirmChannel, messages: Any) -> None:
        monkeypatch.setattr(PublisherConfirmChannel, "_write", write)
        watcher.basic_publish(*message_of(numbered(topic, 1, 2)[0], 0))  # the held thread could not send it
        until(lambda: watcher.basic_get(queue, auto_ack=True)[0] is not None)
        publish(rabbitmq, numbered(topic, 2, 3))
        to_no_queue = Outgoing(TO_QUEUES, None, b"", [(REPLY_QUEUE, b"nobody")])
        write(self, [frames_of(to_no_queue, 0, self._channel.channel_number, 4096)])

    monkeypatch.setattr(PublisherConfirmChannel, "_write", write_and_let_another_publish)
    assert records.append(numbered(topic, 1, 2), HANG_S) == {}
    assert values(log_of(rabbitmq, topic)) == [b"0", b"2", b"1"]


@pytest.mark.slow
def test_nothing_is_confirmed_without_the_exchange_before_the_streams(topic: str, plain: Connection, records: Records) -> None:
    declare_anew(plain, topic)
    assert records.append(numbered(topic, 0, 1), HANG_S) == {}
    plain.channel().exchange_delete(f"{topic}.partitions")
    assert [error.reason for error in records.append(numbered(topic, 1, 2), HANG_S).values()] == ["unknown_topic"]
    assert records.create(topic, 1)
    assert records.append(numbered(topic, 1, 2), HANG_S) == {}


@pytest.mark.slow
@pytest.mark.parametrize("cut", ["unbound", "unbound twice", "declared anew"])
def test_no_event_is_lost_when_the_way_to_the_streams_is_cut(
    rabbitmq: Broker, topic: str, plain: Connection, records: Records, cut: str
) -> None:
    declare_anew(plain, topic)
    assert records.append(numbered(topic, 0, 2), HANG_S) == {}
    channel, partitions = plain.channel(), f"{topic}.partitions"
    channel.exchange_unbind(partitions, topic, "#")
    if cut == "unbound twice":
        channel.exchange_unbind(partitions, f"{topic}.seal.spare", "")
    if cut == "declared anew":
        channel.exchange_delete(partitions)
        channel.exchange_declare(partitions, "headers", durable=True, internal=True)
    assert records.append(numbered(topic, 2, 4), HANG_S) == {}
    assert values(log_of(rabbitmq, topic)) == [b"0", b"1", b"2", b"3"]


@pytest.mark.slow
def test_creating_a_topic_binds_its_streams_again(rabbitmq: Broker, topic: str, plain: Connection) -> None:
    channel = plain.channel()
    channel.queue_unbind(f"{topic}-0", f"{topic}.others", "")
    assert not rabbitmq.create_topic(topic, 1)
    channel.basic_publish(topic, "order.placed", b"foreign")
    until(lambda: values(log_of(rabbitmq, topic)) == [b"foreign"])


def test_a_batch_waits_for_one_answer_beside_its_confirmations(
    topic: str, records: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert records.append(numbered(topic, 0, 1), HANG_S) == {}
    awaited, send, publishing = list[str](), Channel._send_method, records._last.publishing._channel

    def count(self: Channel, method: Any, *content: Any) -> None:
        if method.synchronous and not getattr(method, "nowait", False) and self is publishing:
            awaited.append(method.NAME)
        send(self, method, *content)

    monkeypatch.setattr(Channel, "_send_method", count)
    assert records.append(numbered(topic, 1, 50), HANG_S) == {}
    assert awaited == ["Exchange.Declare"]


@pytest.mark.slow
@pytest.mark.parametrize("made_by", ["this release", "an earlier one"])
def test_no_event_is_lost_to_a_stream_that_is_declared_anew(
    rabbitmq: Broker, topic: str, plain: Connection, records: Records, made_by: str
) -> None:
    channel, before = plain.channel(), rabbitmq.topic_ids([topic])
    if made_by == "an earlier one":
        for queue in (".about", "-0"):
            channel.exchange_delete(f"{topic}{queue}.seal")
        assert not records.create(topic, 1)
    declare_anew(plain, topic)
    assert records.append(numbered(topic, 0, 3), HANG_S) == {}
    channel.queue_delete(f"{topic}-0")
    channel.queue_declare(f"{topic}-0", durable=True, arguments=RabbitStreamRetention(7 * 86_400, 100).arguments())
    assert [error.reason for error in records.append(numbered(topic, 3, 5), HANG_S).values()] == ["unknown_topic"] * 2
    assert records.create(topic, 1)
    assert records.append(numbered(topic, 3, 5), HANG_S) == {}
    until(lambda: rabbitmq.topic_ids([topic]) not in (before, {}))
    assert values(log_of(rabbitmq, topic)) == [b"3", b"4"]


def test_a_deleted_topic_leaves_no_exchange(rabbitmq: Broker, topic: str, plain: Connection) -> None:
    publish(rabbitmq, numbered(topic, 0, 1))
    rabbitmq.delete_topic(topic)
    for name in (".seal.0", ".seal.spare", ".about.seal", "-0.seal", ".about.new", "-0.new"):
        with pytest.raises(ChannelClosedByBroker, match="NOT_FOUND"):
            plain.channel().exchange_declare(topic + name, passive=True)


@pytest.mark.slow
def test_a_topic_that_is_made_anew_after_the_server_closed_its_watcher_has_a_new_id(
    rabbitmq: Broker, topic: str, records: Any
) -> None:
    """The server closes the channel for a wrong request, as it does after its ``consumer_timeout``."""
    before, connection = records.topic(topic), records._session().connection
    for channel in connection.run(lambda: [one for one in connection._pika._channels.values() if one.is_open]):
        with pytest.raises(ChannelClosedByBroker):
            connection.ask(channel, "queue_declare", f"{topic}.nothing", passive=True)
    rabbitmq.delete_topic(topic)
    rabbitmq.create_topic(topic, 1)
    assert records.topic(topic).id == rabbitmq.topic_ids([topic])[topic] != before.id


def test_a_stream_is_not_read_as_a_queue(rabbitmq: Broker, topic: str, topic_prefix: str) -> None:
    reader = CollectingTestConsumer(rabbitmq, f"{topic_prefix}mails", f"queue:{topic}-0")
    with closing(reader), pytest.raises(ConfigError, match=r"is a stream.*quorum queue"):
        until(reader.poll)


def test_the_inbox_must_outlast_the_retention_that_a_topic_was_made_with(amqp_url: str, topic: str) -> None:
    with closing(open_broker(amqp_url, retention_days=1)) as broker:
        windows = [broker.window(topic)]
    for short in (timedelta(seconds=3), timedelta(days=2)):
        with pytest.raises(ConfigError, match="shorter than the 7 days"):
            inbox_keep_s("stock", short, windows, Retry(attempts=1))
    assert inbox_keep_s("stock", timedelta(days=8), windows, Retry(attempts=1)) == 8 * 86_400
    assert inbox_keep_s("stock", None, windows, Retry(attempts=1)) is None


def test_a_node_without_a_replica_is_told_how_to_get_one() -> None:
    text = "PRECONDITION_FAILED - stream queue 'orders-0' in vhost '/' does not have a running replica on the local node"
    assert "rabbitmq-streams add_replica" in str(refusal_of("orders", ChannelClosedByBroker(406, text)))


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("NOT_ALLOWED - access to vhost 'shop' refused for user 'u'", "denied"),
        ("NOT_ALLOWED - access to vhost 'shop' refused for user 'u': connection limit (5) is reached", "unavailable"),
        ("INTERNAL_ERROR - access to vhost 'shop' refused for user 'u': vhost 'shop' is down", "unavailable"),
    ],
)
def test_a_refusal_that_ends_by_itself_is_an_outage(text: str, reason: str) -> None:
    assert unavailable(ProbableAccessDeniedError(text)).reason == reason


@pytest.mark.slow
class TestNeighbours(NeighbourConformance):
    @pytest.fixture
    def broker(self, rabbitmq: Broker) -> Broker:
        return rabbitmq

    def write(self, broker: Broker, topic: str, bodies: Sequence[bytes]) -> None:
        with Connection(pika.URLParameters(broker.url)) as connection:
            channel, odd = connection.channel(), pika.BasicProperties(headers={"bothends-again-": None}, timestamp=1)
            for body in bodies:
                channel.basic_publish(topic, "", body, odd)
            until(lambda: values(log_of(broker, topic))[-len(bodies) :] == list(bodies))


# Times


@pytest.mark.slow
def test_a_message_without_a_time_hides_no_newer_event(rabbitmq: Broker, topic: str, plain: Connection) -> None:
    publish(rabbitmq, numbered(topic, 0, 5))
    plain.channel().basic_publish(topic, "order.placed", b"no time")
    until(lambda: len(log_of(rabbitmq, topic)) == 6)
    publish(rabbitmq, numbered(topic, 5, 9))
    assert rabbitmq.starts([topic], StartAt(datetime(2020, 1, 1, tzinfo=UTC))) == {Partition(topic, 0): 0}


@pytest.mark.parametrize(
    ("log", "first"),
    [
        ("nnnnn?nnnn", 0),
        ("oo???oonn", 7),
        ("oo??nn", 2),
        ("oonnnonnnn", 2),
        ("oonnooooooo", 2),
        ("????", 0),
        ("ooo", 3),
        ("", 0),
    ],
)
def test_the_search_for_a_time_skips_no_new_record(log: str, first: int) -> None:
    """Each letter is a record: old, new, or without a time."""

    class Log:
        def read(self, _: Partition, offset: int, count: int) -> list[Record]:
            return [
                Record(RecordPosition("t", 0, at), None, b"", [], {"o": 1, "n": 9, "?": -1}[log[at]], "log")
                for at in range(offset, min(len(log), offset + count))
            ]

    records: Any = Log()
    assert since(records, Partition("t", 0), 0, len(log), 5) == first


@pytest.mark.parametrize(
    ("properties", "at_ms"),
    [
        ({"timestamp": 1_790_000_000}, 1_790_000_000_000),
        ({"timestamp": 1_790_000_000_123}, 1_790_000_000_123),
        ({"timestamp": 2**64 - 1}, -1),
        ({"headers": {"timestamp_in_ms": 2**63 - 1}}, -1),
        ({}, -1),
    ],
)
def test_the_time_of_a_record_is_a_date_or_unknown(properties: dict[str, Any], at_ms: int) -> None:
    assert foreign(**properties).timestamp_ms == at_ms


# Headers and properties


@pytest.mark.parametrize("text", ["t" * 64, "t" * 255, "é" * 127])
def test_a_long_type_is_the_routing_key_and_a_long_id_the_message_id(text: str) -> None:
    _, key, _, properties = message_of(Outgoing("t", None, b"", [("ce_type", text.encode()), ("ce_id", text.encode())]), 0)
    assert (key, properties.type, properties.message_id) == (text, text, text)


def test_what_has_more_than_255_bytes_is_only_a_header() -> None:
    properties = message_of(Outgoing("t", None, b"", [("ce_id", "é".encode() * 128)]), 0)[3]
    assert (properties.message_id, properties.headers["ce_id"]) == (None, "é" * 128)


def test_a_repeated_name_that_does_not_fit_is_the_messages_fault() -> None:
    with pytest.raises(PublishError, match="more than 255 bytes"):
        message_of(Outgoing("t", None, b"", [("n" * 250, b"1"), ("n" * 250, b"2")]), 0)


@pytest.mark.parametrize("prefix", ["cloudEvents_", "cloudEvents:", "ce-", "Ce-"])
def test_cloudevents_of_other_producers_are_recognised(prefix: str) -> None:
    attributes = {
        "specversion": "1.0",
        "id": "4711",
        "source": "/till",
        "type": "order.placed",
        "partitionkey": "17",
        "time": datetime(2026, 3, 1, tzinfo=UTC),
        "datacontenttype": "application/json",
    }
    record = foreign(message_id="of-the-library", headers={prefix + name: value for name, value in attributes.items()})
    message = from_record(record)
    assert (message.id, message.source, message.type, message.content_type, record.key) == (
        "4711",
        "/till",
        "order.placed",
        "application/json",
        b"17",
    )
    assert dict(record.headers)["ce_time"] == b"2026-03-01T00:00:00+00:00"


def test_a_cloudevent_that_earlier_releases_handled_keeps_its_id() -> None:
    headers = {"ce-specversion": "1.0", "ce-id": "4711", "ce-source": "/till", "ce-type": "order.placed"}
    message = from_record(foreign(message_id="m1", app_id="till", type="order.placed", headers=headers))
    assert (message.id, message.source) == ("m1", "till")


def test_an_empty_header_is_not_the_id_none() -> None:
    assert from_record(foreign(message_id="m1", headers={"ce_id": None, "ce-id": None})).id == "m1"


@pytest.mark.slow
def test_odd_headers_stop_no_reader(rabbitmq: Broker, topic: str, plain: Connection) -> None:
    odd: list[dict[str, Any]] = [
        {"bothends-again-": "x"},
        {"bothends-again-7": 1},
        {"x-stream-offset": "soon"},
        {"x-stream-offset": 700},
        {"timestamp_in_ms": "now"},
        {"bothends-key": 1.5, "x-list": [1, {"a": None}]},
        {"bothends-partition": "two"},
    ]
    channel = plain.channel()
    for number, headers in enumerate(odd):
        channel.basic_publish(topic, "order.placed", b"%d" % number, pika.BasicProperties(headers=headers))
    until(lambda: len(log_of(rabbitmq, topic)) == len(odd))
    assert [(record.origin.offset, record.value) for record in log_of(rabbitmq, topic)] == [
        (number, b"%d" % number) for number in range(len(odd))
    ]


@pytest.mark.slow
@pytest.mark.parametrize("source", ["topic", "queue"])
def test_a_message_whose_headers_nest_deeply_arrives(
    rabbitmq: Broker, topic: str, plain: Connection, topic_prefix: str, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    deep: Any = 1
    for _ in range(40):
        deep = [deep]
    properties = pika.BasicProperties(
        content_type="text/plain", message_id="m1", headers={"a": "b", "x-deep": deep, "deep": {"in": deep}, "z": 7}
    )
    with monkeypatch.context() as lenient:
        lenient.setattr("pika.data._MAX_FIELD_NESTING_DEPTH", 100)
        encoded = properties.encode()
    properties.encode = encoded.copy
    channel, queue = plain.channel(), f"{topic_prefix}mails"
    channel.queue_declare(queue, durable=True)
    channel.queue_bind(queue, topic, "#")
    try:
        channel.basic_publish(topic, "order.placed", b"deep", properties)
        channel.basic_publish(topic, "order.placed", b"next")
        with closing(
            CollectingTestConsumer(rabbitmq, f"{topic_prefix}mails", topic if source == "topic" else f"queue:{queue}")
        ) as reader:
            until(lambda: reader.poll() and reader.records[-1].value == b"next")
    finally:
        channel.queue_delete(queue)
    assert values(reader.records) == [b"deep", b"next"]
    assert {("a", b"b"), ("z", b"7"), ("ce_id", b"m1"), ("content-type", b"text/plain")} <= set(reader.records[0].headers)


# Clusters


@pytest.mark.slow
def test_the_next_host_of_the_url_is_tried(amqp_url: str, nowhere: str, topic: str) -> None:
    with closing(open_broker(amqp_url.replace("@", f"@{nowhere},"))) as broker:
        publish(broker, numbered(topic, 0, 1))
        assert values(log_of(broker, topic)) == [b"0"]
