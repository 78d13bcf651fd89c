"""The text beside committed offsets: written by every commit, read from anybody's."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest.mock import Mock

import pytest
from confluent_kafka import Consumer, KafkaException, TopicPartition

from bothends.brokers.contract import Outgoing, Partition, StartAt
from bothends.brokers.kafka import KafkaBroker
from bothends.brokers.kafka.positions import (
    METADATA_BYTES_MAX,
    KafkaGroupOffsetClient,
    OffsetCommitMetadata,
    committed,
    decode,
    encode,
)
from bothends.demo.deployment import address_of
from bothends.demo.proxies import ProxyProcessController
from bothends.errors import ConfigError, PublishError
from bothends.message import RecordPosition
from bothends.testing.conformance.members import CollectingTestConsumer, publish
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.usefixtures("patient")


def test_a_note_survives_its_text() -> None:
    for note in (
        OffsetCommitMetadata(),
        OffsetCommitMetadata("Pf04F3cqSruSV6tLm1frxQ"),
        OffsetCommitMetadata("a", "b"),
        OffsetCommitMetadata(database="é"),
    ):
        assert decode(encode(note)) == note
    assert json.loads(encode(OffsetCommitMetadata("a", "b"))) == {"log": "a", "database": "b"}


@pytest.mark.parametrize("text", [None, "", "NaN", "{", "[]", "[" * 100_000, '"log"', '{"log": 7, "other": {}}', "leader=3"])
def test_the_text_of_another_tool_says_nothing(text: str | None) -> None:
    assert decode(text) == OffsetCommitMetadata()


def test_a_text_that_a_broker_would_refuse_is_not_sent() -> None:
    with pytest.raises(ConfigError, match=f"Kafka allows at most {METADATA_BYTES_MAX}"):
        encode(OffsetCommitMetadata(database="x" * METADATA_BYTES_MAX))


@pytest.mark.slow
@pytest.mark.parametrize("at_most_once", [False, True])
def test_every_commit_names_the_topics_id(kafka: KafkaBroker, topic: str, at_most_once: bool) -> None:
    """At the group's start, while it reads, when it leaves, and when an operator sets the position."""
    group = topic + "-g"
    reading = Consumer({"bootstrap.servers": kafka.url.removeprefix("kafka://"), "group.id": group, "log_level": 0})

    def stored() -> list[tuple[int, OffsetCommitMetadata]]:
        found = reading.committed([TopicPartition(topic, number) for number in (0, 1)], timeout=HANG_S)
        return [(one.offset, decode(one.metadata)) for one in found]

    note = OffsetCommitMetadata(kafka.topic_ids([topic])[topic])
    assert note.log
    reader = CollectingTestConsumer(kafka, group, topic, at_most_once=at_most_once)
    reader.ready(2)
    assert stored() == [(0, note), (0, note)]
    publish(kafka, [Outgoing(topic, b"%d" % n, b"", []) for n in range(20)])
    reader.read(20)
    reader.ack()
    reader.close()
    assert sum(offset for offset, _ in stored()) == 20
    assert {found for _, found in stored()} == {note}
    kafka.set_position(group, RecordPosition(topic, 0, 1))
    assert stored()[0] == (1, note)
    reading.close()


def test_a_position_in_a_topic_of_the_same_name_before_is_none(kafka: KafkaBroker, topic: str) -> None:
    """A member of the old topic that commits late leaves one behind. A commit without an id counts."""
    group = topic + "-g"
    publish(kafka, [Outgoing(topic, b"%d" % n, b"%d" % n, []) for n in range(100)])
    late = Consumer({"bootstrap.servers": kafka.url.removeprefix("kafka://"), "group.id": group, "log_level": 0})
    committed(late, [Partition(topic, 0)], HANG_S)  # waits for the group's coordinator
    late.commit(
        offsets=[TopicPartition(topic, 0, 7, encode(OffsetCommitMetadata("the-one-before"))), TopicPartition(topic, 1, 7, "")],
        asynchronous=False,
    )
    late.close()
    reader = CollectingTestConsumer(kafka, group, topic, start=StartAt("latest"))
    reader.read(93)
    assert {number: min(r.origin.offset for r in reader.records if r.origin.partition == number) for number in (0, 1)} == {
        0: 0,
        1: 7,
    }
    reader.close()


@pytest.mark.slow
@pytest.mark.parametrize("by", ["member", "operator"])
def test_a_commit_ends_if_the_broker_falls_silent_just_before_it(
    kafka_url: str, topic: str, by: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All requests before it are answered. The client alone would wait for minutes."""
    address = address_of(kafka_url)
    assert address is not None
    proxies = ProxyProcessController({"kafka": address}, kafka=["kafka"])
    at, group = proxies.addresses["kafka"], topic + "-g"
    silenced = threading.Event()

    class Silenced(Consumer):
        def commit(self, *arguments: Any, **options: Any) -> Any:
            proxies.silence("kafka", "answers")
            silenced.set()
            monkeypatch.setattr("bothends.brokers.kafka.positions._REQUEST_S", 0.2)
            return super().commit(*arguments, **options)

    monkeypatch.setattr("bothends.brokers.kafka.Consumer", Silenced)
    broker = KafkaBroker(f"kafka://{at.host}:{at.port}")
    alter = broker._alter

    def hasty_alter(*arguments: Any) -> None:
        with monkeypatch.context() as patch:
            patch.setattr("bothends.brokers.kafka.REQUEST_S", 0.3)
            alter(*arguments)

    with broker._client_of(group) as client, ThreadPoolExecutor() as pool:
        try:
            if by == "member":
                commit = pool.submit(
                    KafkaGroupOffsetClient(client, {}, group, None).commit, {Partition(topic, 0): 1}, wait=True
                )
            else:
                monkeypatch.setattr(broker, "_alter", hasty_alter)
                commit = pool.submit(broker.set_position, group, RecordPosition(topic, 0, 1))
            assert isinstance(commit.exception(HANG_S), KafkaException if by == "member" else PublishError)
            assert silenced.wait(HANG_S)
        finally:
            proxies.restore("kafka")
    until(lambda: "bothends-kafka-commit" not in {thread.name for thread in threading.enumerate()})
    broker.close()
    proxies.close()


def test_a_refused_commit_fails_although_another_member_has_stored_the_same_offset(kafka: KafkaBroker, topic: str) -> None:
    """Else two members would both deliver a record that must be handled at most once."""
    group = topic + "-g"
    reader = CollectingTestConsumer(kafka, group, topic)
    reader.ready(2)
    with kafka._client_of(group) as outsider, pytest.raises(KafkaException):
        KafkaGroupOffsetClient(outsider, kafka.topic_ids([topic]), group, None).commit({Partition(topic, 0): 0}, wait=True)
    reader.close()


@pytest.mark.slow
def test_repeated_questions_for_the_lag_share_a_client_and_see_every_change(
    kafka: KafkaBroker,
    topic: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    group, connect = topic + "-g", Mock(wraps=Consumer)
    monkeypatch.setattr("bothends.brokers.kafka.Consumer", connect)
    for count in range(1, 6):
        publish(kafka, [Outgoing(topic, b"k", b"", [])])
        assert sum(lag.high for lag in kafka.lag(group, [topic])) == count
    assert connect.call_count == 2
    kafka.set_position(group, RecordPosition(topic, 0, 0))
    assert kafka.lag(group, [topic])[0].position == 0
    for partitions in (2, 3):
        kafka.delete_topic(topic)
        kafka.create_topic(topic, partitions)
        assert [lag.high for lag in kafka.lag(group, [topic])] == [0] * partitions
