"""The worker on a real Kafka: rebalances, slow handlers, and an offset that never runs ahead."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from typing import Any

import pytest

from bothends import Permanent
from bothends.brokers import open_broker
from bothends.brokers.contract import Broker, Outgoing
from bothends.engine.relay import Relay
from bothends.engine.relay.settings import RelaySettings
from bothends.message import Record
from tests.engine.worker.conftest import Desk, Placed, attentive
from tests.engine.worker.working import Run, fast_time, join, publish
from tests.waiting import HANG_S, until
from tests.wired import relay_hooks

pytestmark = [fast_time, pytest.mark.slow]


@pytest.fixture
def topic(topic_prefix: str) -> str:
    return f"{topic_prefix}orders"


@pytest.fixture
def broker(kafka_url: str, topic: str) -> Iterator[Broker]:
    broker = open_broker(attentive(kafka_url))
    broker.create_topic(topic, 4)
    yield broker
    broker.delete_topic(topic)
    broker.close()


def lag(desk: Desk, broker: Broker, topic: str) -> int:
    return sum(row.high - max(row.position, row.low) for row in broker.lag(desk.consumer.name, [topic]))


def test_members_come_and_go_and_every_effect_is_there_once_and_in_order(desk: Desk, broker: Broker, topic: str) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx), topic=topic, concurrency=2)
    publish(broker, desk, [(str(n), f"k{n % 31}") for n in range(400)], topic)
    first = Run(desk, broker, member="m-0")
    until(lambda: len(desk.effects()) > 50)
    second = Run(desk, broker, member="m-1")
    publish(broker, desk, [(str(n), f"k{n % 31}") for n in range(400, 800)], topic)
    until(lambda: bool(second.worker.in_flight_lock.in_flight.partitions))
    first.stop()
    publish(broker, desk, [(str(n), f"k{n % 31}") for n in range(800, 1000)], topic)
    until(lambda: len(desk.effects()) >= 1000)
    until(lambda: lag(desk, broker, topic) == 0)
    second.stop()
    effects = desk.effects()
    assert sorted(map(int, effects)) == list(range(1000))
    for key in range(31):
        mine = [int(id) for id in effects if int(id) % 31 == key]
        assert mine == sorted(mine)


@pytest.mark.parametrize("store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True)
def test_a_partition_that_is_taken_from_a_slow_handler_doubles_nothing(desk: Desk, broker: Broker, topic: str) -> None:
    entered, release = threading.Event(), threading.Event()

    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        if event.order == "slow" and not release.is_set():
            entered.set()
            release.wait(2 * HANG_S)  # a stop that waited for it would hang

    desk.declare(handler, topic=topic, concurrency=2, timeout_s=2 * HANG_S)
    first = Run(desk, broker, member="m-0", stop_timeout_s=1.0)
    publish(broker, desk, [("0", "slow"), *((str(n), f"k{n}") for n in range(1, 40))], topic)
    assert entered.wait(HANG_S)
    first.ask_to_stop()
    second = Run(desk, broker, member="m-1")
    first.stop()
    release.set()
    until(lambda: lag(desk, broker, topic) == 0)
    second.stop()
    assert sorted(map(int, desk.effects())) == list(range(40))
    assert {attempt for _, attempt in desk.attempts()} == {1}


def test_a_dead_letter_goes_to_its_topic_and_comes_back(desk: Desk, broker: Broker, topic: str) -> None:
    """The tool in between knows nothing of bothends: it copies records."""
    dead = f"{topic}.dead"
    broker.create_topic(dead, 1)
    broken = [True]

    def handler(event: Placed, ctx: Any) -> None:
        if broken[0] and event.order == "a":
            raise Permanent("no")
        desk.note(ctx)

    def copies() -> list[Record]:
        return list(broker.read(dead, partition=0, offset=0, max_records=10))

    desk.declare(handler, topic=topic, dead_letter_topic=dead)
    publish(broker, desk, [("1", "a"), ("2", "b")], topic)
    stop = threading.Event()
    relay = Relay(desk.store, broker, name="relay", settings=RelaySettings(adopt=True), hooks=relay_hooks)
    relaying = threading.Thread(target=relay.run, args=(stop, threading.Event()), daemon=True)
    relaying.start()
    run = Run(desk, broker)
    until(lambda: bool(copies()))
    [copy] = copies()
    broken[0] = False
    publisher = broker.publisher("tool")
    publisher.send(1, [Outgoing(topic, copy.key, copy.value, list(copy.headers))] * 2)
    until(lambda: publisher.poll(HANG_S))
    publisher.close(HANG_S)
    until(lambda: lag(desk, broker, topic) == 0 and not desk.rows("id", "parked"))
    run.stop()
    stop.set()
    join(relaying)
    assert sorted(desk.effects()) == ["1", "2"]
    assert desk.rows("message_id, state", "dead_letters") == [("1", "done")]
    broker.delete_topic(dead)
