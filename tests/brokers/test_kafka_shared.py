"""Kafka beside other programs, and servers that only speak its protocol."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from concurrent.futures import Future
from contextlib import closing
from types import SimpleNamespace

import pytest
from confluent_kafka import Producer, TopicPartition

from bothends.brokers.contract import Broker
from bothends.brokers.kafka import KafkaBroker
from bothends.testing.conformance.members import CollectingTestConsumer, numbered, publish, values
from bothends.testing.conformance.neighbours import NeighbourConformance
from tests.waiting import HANG_S, until

pytestmark = [pytest.mark.usefixtures("patient"), pytest.mark.slow]


def transact(broker: Broker, topic: str, bodies: Sequence[bytes]) -> None:
    """Commits the records, and then aborts two more."""
    producer = Producer(
        {"bootstrap.servers": broker.url.split("/")[2], "transactional.id": topic, "log_level": 0, "retry.backoff.ms": 10}
    )
    producer.init_transactions(HANG_S)
    for batch, end in ((bodies, producer.commit_transaction), ([b"no", b"no"], producer.abort_transaction)):
        producer.begin_transaction()
        for body in batch:
            producer.produce(topic, body, partition=0)
        assert producer.flush(HANG_S) == 0
        end(HANG_S)
    until(lambda: broker.lag("unused", [topic])[0].high == len(bodies) + 4)  # the markers are written after the answer


def remove(broker: KafkaBroker, topic: str, keep: int) -> None:
    end = broker.lag("unused", [topic])[0].high
    for done in broker._client.delete_records([TopicPartition(topic, 0, end - keep)]).values():
        done.result(HANG_S)


class TestKafka(NeighbourConformance):
    @pytest.fixture
    def broker(self, kafka: KafkaBroker) -> Broker:
        return kafka

    write, cut = staticmethod(transact), staticmethod(remove)

    def declare_anew(self, broker: Broker, topic: str) -> None:
        broker.delete_topic(topic)
        broker.create_topic(topic, 1)


@pytest.mark.parametrize("at_most_once", [False, True])
def test_markers_and_aborted_records_are_neither_lag_nor_loss(kafka: KafkaBroker, topic: str, at_most_once: bool) -> None:
    group = topic + "-g"
    transact(kafka, topic, [b"0", b"1", b"2"])
    with closing(CollectingTestConsumer(kafka, group, topic, at_most_once=at_most_once)) as reader:
        reader.ack(reader.read(3))
        until(lambda: kafka.lag(group, [topic])[0].position == 7, meanwhile=reader.poll)
    remove(kafka, topic, 0)
    publish(kafka, numbered(topic, 3, 9))
    with closing(CollectingTestConsumer(kafka, group, topic)) as reader:
        assert set(values(reader.read(6))) == {b"%d" % n for n in range(3, 9)}


@pytest.mark.parametrize("held_back", ["unsettled", "undelivered", "rewound"])
def test_the_position_passes_no_record_on_its_way_over_markers(kafka: KafkaBroker, topic: str, held_back: str) -> None:
    group = topic + "-g"
    transact(kafka, topic, [b"0", b"1", b"2"])
    with closing(CollectingTestConsumer(kafka, group, topic)) as reader:
        until(lambda: reader.poll(1) and len(reader.records) == (2 if held_back == "undelivered" else 3))
        reader.ack(reader.records[:2])
        reader.subscription.pause(list(reader.held))
        member = reader.subscription
        until(lambda: member._ends.get((topic, 0)) or member._offsets.next((topic, 0)) == 7, meanwhile=reader.poll)
        if held_back == "rewound":
            member.rewind(reader.records[2].origin)
    assert kafka.lag(group, [topic])[0].position == 2


class Sparse:
    """Stands in for the admin client of a server with three replicas that shows only these settings."""

    def __init__(self, settings: dict[str, str | None]) -> None:
        self._answer: Future[object] = Future()
        self._answer.set_result({name: SimpleNamespace(value=value) for name, value in settings.items()})

    def describe_configs(self, *_: object, **__: object) -> dict[str, Future[object]]:
        return {"t": self._answer}

    def list_topics(self, *_: object, **__: object) -> object:
        return SimpleNamespace(topics={"t": SimpleNamespace(partitions={0: SimpleNamespace(replicas=[1, 2, 3])})})


@pytest.fixture
def unconnected(nowhere: str) -> Iterator[KafkaBroker]:
    with closing(KafkaBroker(f"kafka://{nowhere}")) as broker:
        yield broker


@pytest.mark.parametrize("without_value", [False, True])
@pytest.mark.parametrize(
    ("missing", "keep_s"),
    [
        ("min.insync.replicas", 60),
        ("retention.bytes", 60),
        ("retention.ms", None),
        ("segment.ms", None),
        ("cleanup.policy", None),
    ],
)
def test_any_setting_may_be_missing(unconnected: KafkaBroker, missing: str, keep_s: int | None, without_value: bool) -> None:
    settings = {
        "min.insync.replicas": "2",
        "retention.bytes": "-1",
        "retention.ms": "60000",
        "segment.ms": "1000",
        "cleanup.policy": "delete",
        missing: None,
    }
    unconnected._open = Sparse({name: value for name, value in settings.items() if value or without_value})
    assert unconnected.risks("t") == []
    assert unconnected.window("t").keep_s == keep_s
