"""Brokers whose operators have changed a default. Cases that need a RabbitMQ node are in ``cli/test_rabbitmq_node.py``."""

from contextlib import closing, suppress
from functools import partial

import pytest
from confluent_kafka import Consumer, KafkaError, Message
from confluent_kafka.cimpl import NewTopic
from pika.exceptions import ChannelClosedByBroker

from bothends.brokers import open_broker
from bothends.brokers.contract import DatabaseId, Outgoing, Partition
from bothends.brokers.rabbitmq.reading import RabbitStreamReader
from bothends.brokers.time_limit import poll_limit
from bothends.errors import Blame, ConfigError, PublishError
from bothends.testing.conformance.members import CollectingTestConsumer, publish, reports_of
from bothends.testing.conformance.queue_brokers import Taker
from tests.brokers.test_queue_taking import quorum_queue
from tests.brokers.test_redis import Server
from tests.ports import reserved_port
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.usefixtures("patient")


def failures_of(broker, records):
    publisher = broker.publisher("test")
    try:
        publisher.send(0, records)
        return reports_of(publisher, 1)[0]
    finally:
        publisher.abandon()


# Kafka


@pytest.mark.slow
def test_batches_shrink_to_the_max_message_bytes_of_a_topic(kafka_url, topic_prefix):
    """The limit is one of whole batches. A relay sends each record of a refused batch alone."""
    topic = f"{topic_prefix}small"
    with closing(open_broker(kafka_url, **{"linger.ms": 200})) as kafka:
        kafka._client.create_topics([NewTopic(topic, 1, 1, config={"max.message.bytes": "100000"})])[topic].result(HANG_S)
        until(lambda: kafka.topic(topic).state == "ok")
        records = [Outgoing(topic, b"k", b"%d" % n, [("note", b"x" * 1_000)]) for n in range(600)]
        assert any(not failures_of(kafka, records) for _ in range(5))
        assert "message-size" in [risk.rule for risk in kafka.risks(topic)]
        kafka.delete_topic(topic)


def test_a_session_timeout_out_of_the_servers_bounds_stops_the_worker(kafka_url, topic):
    with closing(open_broker(f"{kafka_url}?session.timeout.ms=2000&heartbeat.interval.ms=500")) as kafka:
        reader = CollectingTestConsumer(kafka, f"{topic}-g", topic)
        with closing(reader), pytest.raises(ConfigError, match=r"session.timeout.ms=2000.*group.min.session.timeout.ms"):
            reader.read(1)


def test_a_note_above_offset_metadata_max_bytes_stops_the_worker(kafka, topic, monkeypatch):
    monkeypatch.setattr("bothends.brokers.kafka.positions.METADATA_BYTES_MAX", 10_000)
    reader = CollectingTestConsumer(kafka, f"{topic}-g", topic, database=DatabaseId("1", "x" * 5_000))
    with closing(reader), pytest.raises(ConfigError, match=r"offset.metadata.max.bytes"):
        reader.read(1)


def test_a_group_that_has_group_max_size_members_is_an_outage_that_names_the_setting(kafka, topic, monkeypatch):
    """The setting needs a restart of the server, so the client is made to tell what it tells of any refused join."""

    class Refused(Consumer):
        def poll(self, _):
            return Message(error=KafkaError(KafkaError.GROUP_MAX_SIZE_REACHED))

    monkeypatch.setattr("bothends.brokers.kafka.subscription.Consumer", Refused)
    with closing(CollectingTestConsumer(kafka, f"{topic}-g", topic)) as reader, pytest.raises(PublishError) as raised:
        reader.subscription.poll(1, 0.0)
    assert (raised.value.blame, "raise the server's group.max.size" in str(raised.value)) == (Blame.BROKER, True)


# RabbitMQ


@pytest.fixture
def stream(rabbitmq, topic_prefix):
    rabbitmq.create_topic(name := f"{topic_prefix}events", 6)
    yield name
    rabbitmq.delete_topic(name)


@pytest.mark.slow
def test_headers_above_frame_max_are_the_events_fault(amqp_url, stream):
    with closing(open_broker(f"{amqp_url}?frame_max=8192")) as broker:
        [error] = failures_of(broker, [Outgoing(stream, b"k", b"1", [("note", b"x" * 9_000)])]).values()
        assert (error.blame, error.reason, "frame_max" in str(error)) == (Blame.MESSAGE, "too_large", True)
        publish(broker, [Outgoing(stream, b"k", b"x" * 20_000, [("note", b"x" * 7_000)])])


@pytest.mark.slow
def test_channel_max_is_named_and_partitions_that_were_given_away_free_their_channels(amqp_url, stream, monkeypatch):
    with closing(open_broker(f"{amqp_url}?channel_max=5")) as broker, closing(broker.open_records()) as records:

        def read_all():
            for number in range(6):
                assert records.read(Partition(stream, number), 0, 1) == []
            return True

        monkeypatch.setattr("bothends.brokers.rabbitmq.records._UNUSED_S", HANG_S)
        with pytest.raises(PublishError, match="channel_max") as raised:
            read_all()
        assert raised.value.lasts
        monkeypatch.setattr("bothends.brokers.rabbitmq.records._UNUSED_S", 0.0)

        def has_room():
            with suppress(PublishError):  # a channel is free only when the server has answered its close
                return read_all()

        def polls(number):
            with suppress(PublishError), poll_limit(0.0):
                return records.read(Partition(stream, number), 0, 1) == []

        until(has_room)
        for number in range(6):
            until(partial(polls, number))


@pytest.mark.slow
def test_the_last_messages_of_an_idle_stream_are_acknowledged(rabbitmq, stream, monkeypatch):
    """Else the server's ``consumer_timeout`` closes the channel."""
    acknowledged = []
    monkeypatch.setattr(RabbitStreamReader, "_acknowledge", lambda _, tags, **__: acknowledged.extend(tags))
    monkeypatch.setattr("bothends.brokers.rabbitmq.reading._OWED_S", 0.0)
    publish(rabbitmq, [Outgoing(stream, b"k", b"1", [])])
    with closing(CollectingTestConsumer(rabbitmq, f"{stream}-g", stream)) as reader:
        reader.read(1)
    rabbitmq.forget(f"{stream}-g")
    assert acknowledged == [1]


def test_consumer_timeout_is_named_with_no_other_advice(amqp_url, topic_prefix, caplog):
    """The server looks only once a minute, so the test closes the channel in its stead."""
    with (
        closing(open_broker(amqp_url)) as broker,
        quorum_queue(amqp_url, f"{topic_prefix}mails", [b"1"]) as topic,
        closing(Taker(broker, "g", topic, ordered=False)) as taker,
    ):
        until(taker.poll)
        [reader] = taker.subscription._readers.values()
        reader._ended(None, ChannelClosedByBroker(406, "PRECONDITION_FAILED - delivery acknowledgement on channel 1 timed out"))
        until(taker.poll)
    assert ("raise consumer_timeout" in caplog.text, "declare the queue" in caplog.text) == (True, False)


# Redis


@pytest.fixture
def strict_redis(tmp_path):
    """It closes the connection of a client that needs more than 4 MB, or is idle for a second."""
    options = "--maxmemory-clients 4mb --proto-max-bulk-len 1mb --client-query-buffer-limit 1mb --timeout 1"
    with (
        reserved_port() as port,
        closing(Server(tmp_path, port, *options.split())) as server,
        closing(open_broker(server.url)) as broker,
    ):
        broker.create_topic("t", 1)
        yield server, broker


@pytest.mark.needs("redis")
def test_transactions_and_pages_shrink_to_what_redis_allows_a_client(strict_redis):
    _, broker = strict_redis
    bodies = [b"small"] * 11 + [bytes([n]) * 890_000 for n in range(12)]
    with closing(broker.open_records()) as records:
        refusals, found = [], []

        def attempt(act):
            try:
                return act()
            except PublishError as error:
                refusals.append(error)
            assert len(refusals) < 20, refusals[-1]

        until(lambda: attempt(lambda: records.append([Outgoing("t", b"k", body, []) for body in bodies], HANG_S) == {}))
        [(_, end)] = records.ends("t")
        until(lambda: attempt(lambda: found.extend(records.read(Partition("t", 0), len(found), 500))) or len(found) == end)
    assert list(dict.fromkeys(one.value for one in found)) == list(dict.fromkeys(bodies))


@pytest.mark.needs("redis")
def test_a_connection_that_redis_has_closed_as_idle_is_no_failure(strict_redis):
    server, broker = strict_redis
    with closing(broker.open_records()) as records:
        assert records.append([Outgoing("t", b"k", b"1", [])], HANG_S) == {}
        until(lambda: server.client.info("clients")["connected_clients"] == 1)
        assert records.append([Outgoing("t", b"k", b"2", [])], HANG_S) == {}
