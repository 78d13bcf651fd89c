"""Requests about a group or a partition, while no broker is in charge of it.

A broker names a group's coordinator before that has loaded the group, and the coordinator refuses requests until then. It
happens at the first use of a new cluster, and at each restart of a node.
"""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import cycle
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException

from bothends.brokers.contract import DatabaseId, Lag, Outgoing, Partition
from bothends.brokers.kafka import KafkaBroker
from bothends.brokers.kafka.positions import KafkaGroupOffsetClient
from bothends.errors import Blame, PositionLost, PublishError
from bothends.message import RecordPosition
from bothends.testing.conformance.members import CollectingTestConsumer, publish
from tests.brokers.nodes import KafkaNode, Node
from tests.waiting import HANG_S


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """A busy machine may take long to load groups, or to ask again."""
    monkeypatch.setattr("bothends.brokers.kafka.REQUEST_S", HANG_S)
    monkeypatch.setattr("bothends.brokers.kafka.positions._REQUEST_S", HANG_S)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    """With so many partitions for its groups that it needs about a second to load them."""
    with KafkaNode(tmp_path, "offsets.topic.num.partitions=200\n") as node:
        node.up()
        yield node


def ask_everything_at_once(broker: KafkaBroker, round: int) -> None:
    """With several groups, since Kafka loads some of them sooner than others."""
    groups = [f"group-{n}" for n in range(3)]
    with ThreadPoolExecutor(4 * len(groups)) as pool:
        lags = [pool.submit(broker.lag, f"moved-{round - 1}-{group}", ["t"]) for group in groups]
        others = [
            future
            for group in groups
            for future in (
                pool.submit(broker.claim, f"claimed-{group}", DatabaseId("one", "here")),
                pool.submit(broker.set_position, f"moved-{round}-{group}", RecordPosition("t", 0, 1)),
                pool.submit(broker.forget, f"forgotten-{group}"),
            )
        ]
    assert [future.exception() for future in lags + others if future.exception()] == []
    assert [lag.result() for lag in lags] == [[Lag("t", 0, 1 if round else -1, 0, 2)]] * len(groups)


@pytest.mark.slow
@pytest.mark.needs("kafka")
def test_a_new_kafka_and_a_restarted_one_answer_every_request_about_groups(node: Node) -> None:
    with closing(KafkaBroker(node.url)) as broker:
        broker.create_topic("t", 1)
        publish(broker, [Outgoing("t", b"k", b"", [])] * 2)
        ask_everything_at_once(broker, 0)
    node.stop()
    node.up()
    with closing(KafkaBroker(node.url)) as broker:
        ask_everything_at_once(broker, 1)


def refusing(method: str, code: int, times: int) -> type[Consumer]:
    """Returns a real client whose ``method`` raises the error ``code`` so many times before each call that it lets through."""
    errors = cycle([*[KafkaException(KafkaError(code))] * times, None])

    def ask(self: Consumer, *arguments: object, **options: object) -> object:
        if error := next(errors):
            raise error
        return getattr(Consumer, method)(self, *arguments, **options)

    return type("Refusing", (Consumer,), {method: ask})


@pytest.mark.parametrize(
    "code",
    [
        KafkaError.NOT_COORDINATOR,
        KafkaError.COORDINATOR_NOT_AVAILABLE,
        KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
    ],
    ids=lambda code: KafkaError(code).name(),
)
def test_a_commit_is_read_back_from_a_new_coordinator(
    kafka: KafkaBroker,
    topic: str,
    code: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A member makes it when it gives up a partition. If it failed, the next member would get handled records again."""
    monkeypatch.setattr("bothends.brokers.kafka.Consumer", refusing("committed", code, 2))
    with kafka._client_of(topic + "-g") as client:
        KafkaGroupOffsetClient(client, {}, topic + "-g", None).commit({Partition(topic, 0): 7}, wait=True)
    assert kafka.lag(topic + "-g", [topic])[0].position == 7


def test_reading_outlasts_a_new_leader(kafka: KafkaBroker, topic: str, monkeypatch: pytest.MonkeyPatch) -> None:
    publish(kafka, [Outgoing(topic, b"k", b"v", [])])
    [partition] = [lag.partition for lag in kafka.lag("nobody", [topic]) if lag.high]
    client = refusing("get_watermark_offsets", KafkaError.NOT_LEADER_FOR_PARTITION, 2)
    monkeypatch.setattr("bothends.brokers.kafka.Consumer", client)
    assert [record.value for record in kafka.read(topic, partition=partition, offset=0, max_records=1)] == [b"v"]


def test_a_lost_position_is_reported_with_what_a_new_leader_has(
    kafka: KafkaBroker,
    topic: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    kafka.set_position(topic + "-g", RecordPosition(topic, 0, 7))
    client = refusing("get_watermark_offsets", KafkaError.NOT_LEADER_FOR_PARTITION, 2)
    monkeypatch.setattr("bothends.brokers.kafka.subscription.Consumer", client)
    monkeypatch.setattr("bothends.brokers.time_limit.POLL_S", HANG_S)
    with closing(CollectingTestConsumer(kafka, topic + "-g", topic)) as reader, pytest.raises(PositionLost) as lost:
        reader.read(1)
    assert (lost.value.position, lost.value.high) == (7, 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    "code",
    [
        KafkaError.NOT_LEADER_FOR_PARTITION,
        KafkaError.FENCED_LEADER_EPOCH,
        KafkaError.UNKNOWN_LEADER_EPOCH,
        KafkaError.OFFSET_NOT_AVAILABLE,
        KafkaError.REPLICA_NOT_AVAILABLE,
        KafkaError._UNKNOWN_PARTITION,
        KafkaError._DESTROY_BROKER,
    ],
    ids=lambda code: KafkaError(code).name(),
)
def test_the_lag_outlasts_a_new_leader(kafka: KafkaBroker, topic: str, code: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.brokers.kafka.Consumer", refusing("offsets_for_times", code, 2))
    assert kafka.lag("nobody", [topic]) == [Lag(topic, 0, -1, 0, 0), Lag(topic, 1, -1, 0, 0)]


def test_a_coordinator_that_never_comes_is_the_brokers_fault(
    kafka: KafkaBroker,
    topic: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("bothends.brokers.kafka.Consumer", refusing("committed", KafkaError.NOT_COORDINATOR, 10_000))
    pauses: list[float] = []  # on this clock each takes a tenth of the time that the request has
    clock = SimpleNamespace(sleep=pauses.append, monotonic=lambda: time.monotonic() + len(pauses) * HANG_S / 10)
    monkeypatch.setattr("bothends.brokers.kafka.client.time", clock)
    with pytest.raises(PublishError, match="try again") as refusal:
        kafka.lag(topic + "-g", [topic])
    assert (refusal.value.blame, refusal.value.reason) == (Blame.BROKER, "not_coordinator")


def test_a_refusal_that_will_not_pass_is_not_asked_again() -> None:
    client = Mock(**{"committed.side_effect": KafkaException(KafkaError(KafkaError.GROUP_AUTHORIZATION_FAILED))})
    with pytest.raises(KafkaException):
        KafkaGroupOffsetClient(client, {}, "g", None).commit({Partition("t", 0): 7}, wait=True)
    assert client.committed.call_count == 1
