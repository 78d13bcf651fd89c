"""Kafka while other programs change its topics and groups, and while a clock is wrong."""

from __future__ import annotations

import time
from contextlib import closing

import pytest
from confluent_kafka import KafkaError, KafkaException, Producer
from confluent_kafka.admin import NewTopic

from bothends.brokers.contract import Partition
from bothends.brokers.kafka import KafkaBroker
from bothends.brokers.kafka.client import publish_error
from bothends.errors import Blame, PositionLost
from bothends.message import RecordPosition
from bothends.testing.conformance.members import CollectingTestConsumer, numbered, publish, values
from tests.brokers.test_kafka_shared import remove, transact
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.usefixtures("patient")
MONTH_MS = 30 * 86_400_000


def producer_of(broker: KafkaBroker, **settings: object) -> Producer:
    return Producer({"bootstrap.servers": broker.url.split("/")[2], "log_level": 0, "retry.backoff.ms": 10, **settings})


def write(broker: KafkaBroker, topic: str, *bodies: bytes, timestamp: int = 0) -> None:
    producer, errors = producer_of(broker), []
    for body in bodies:
        producer.produce(topic, body, partition=0, timestamp=timestamp, on_delivery=lambda error, _: errors.append(error))
    producer.flush(HANG_S)
    assert list(map(str, errors)) == ["None"] * len(bodies)


def make_anew(broker: KafkaBroker, topic: str, partitions: int) -> None:
    broker.delete_topic(topic)
    until(lambda: broker.create_topic(topic, partitions))


@pytest.mark.parametrize("off_ms", [-MONTH_MS, MONTH_MS])
def test_no_producers_clock_decides_when_records_expire(kafka: KafkaBroker, topic: str, off_ms: int) -> None:
    before_ms = int(time.time() * 1000)
    write(kafka, topic, b"0", timestamp=before_ms + off_ms)
    [record] = kafka.read(topic, partition=0, offset=0, max_records=1)
    assert before_ms <= record.timestamp_ms <= time.time() * 1000
    assert "producer-clock" not in [risk.rule for risk in kafka.risks(topic)]


@pytest.mark.parametrize(("settings", "risky"), [({}, True), ({"retention.ms": "-1"}, False)])
def test_a_topic_that_expires_by_the_producers_clock_is_a_risk(
    kafka: KafkaBroker, topic_prefix: str, settings: dict[str, str], risky: bool
) -> None:
    topic = topic_prefix + "theirs"
    kafka._client.create_topics([NewTopic(topic, 1, config={"retention.ms": "86400000"} | settings)])[topic].result(HANG_S)
    until(lambda: kafka.topic(topic).state == "ok")
    found = [risk.rule for risk in kafka.risks(topic)]
    kafka.delete_topic(topic)
    assert ("producer-clock" in found) == risky


def test_a_server_that_refuses_its_own_clock_still_gets_the_topic(
    kafka: KafkaBroker, topic_prefix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bothends.brokers.kafka._OWN_CLOCK", {"no.such.setting": "1"})
    assert kafka.create_topic(topic_prefix + "plain", 1)
    kafka.delete_topic(topic_prefix + "plain")


def test_a_refused_timestamp_is_not_the_fault_of_the_event() -> None:
    error = publish_error(KafkaException(KafkaError(KafkaError.INVALID_TIMESTAMP)), "topic 't'")
    assert error.blame is Blame.TOPIC
    assert "clock" in str(error)


def test_a_topic_that_comes_back_with_fewer_partitions_is_read(kafka: KafkaBroker, topic: str) -> None:
    write(kafka, topic, b"old")
    with closing(CollectingTestConsumer(kafka, topic + "-g", topic)) as reader:
        reader.ready(2)
        reader.ack(reader.read(1))
        make_anew(kafka, topic, 1)
        write(kafka, topic, b"0", b"1", b"2")
        assert values(reader.read(4)) == [b"old", b"0", b"1", b"2"]


@pytest.mark.slow
def test_a_topic_made_anew_just_before_an_assignment_is_read_from_its_start(kafka: KafkaBroker, topic: str) -> None:
    write(kafka, topic, b"old")
    with closing(CollectingTestConsumer(kafka, topic + "-g", topic)) as reader:
        reader.ready(2)
        reader.ack(reader.read(1))
        make_anew(kafka, topic, 3)
        write(kafka, topic, b"0", b"1", b"2")
        reader.subscription._starting_positions([Partition(topic, 2)])  # as when the new partition is assigned
        until(lambda: b"2" in values(reader.records), meanwhile=reader.poll)
        assert values(reader.records) == [b"old", b"0", b"1", b"2"]


def test_events_behind_an_open_transaction_are_lag(kafka: KafkaBroker, topic_prefix: str) -> None:
    topic = topic_prefix + "open"
    kafka.create_topic(topic, 1)
    other = producer_of(kafka, **{"transactional.id": topic, "transaction.timeout.ms": int(HANG_S * 4000)})
    other.init_transactions(HANG_S)
    other.begin_transaction()
    other.produce(topic, b"theirs")
    assert other.flush(HANG_S) == 0
    publish(kafka, numbered(topic, 0, 3))
    [lag] = kafka.lag(topic + "-g", [topic])
    other.abort_transaction(HANG_S)
    kafka.delete_topic(topic)
    assert lag.high == 4


def test_a_loss_that_may_be_only_markers_says_so(kafka: KafkaBroker, topic: str) -> None:
    group = topic + "-g"
    transact(kafka, topic, [b"0", b"1", b"2"])
    kafka.set_position(group, RecordPosition(topic, 0, 3))
    remove(kafka, topic, 0)
    with (
        closing(CollectingTestConsumer(kafka, group, topic)) as reader,
        pytest.raises(PositionLost, match=r"3 to 6 .* markers") as raised,
    ):
        until(reader.poll)
    assert "--to earliest" in str(raised.value)
