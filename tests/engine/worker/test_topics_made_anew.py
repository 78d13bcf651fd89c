"""A topic is deleted and made anew while events wait: the new one is read from its start, and the loss is told."""

import json
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bothends.admin.health import of_consumer
from bothends.admin.status import consumer_status
from bothends.brokers import open_broker
from bothends.brokers.contract import Broker, Outgoing
from tests.engine.worker.conftest import Desk, attentive
from tests.engine.worker.looking import assigned
from tests.engine.worker.working import fast_time, publish, working
from tests.waiting import HANG_S, until

pytestmark = [fast_time, pytest.mark.slow]


@pytest.fixture(params=[pytest.param("kafka", marks=pytest.mark.needs("kafka")), "embedded", "memory"])
def broker(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Broker]:
    url = (
        attentive(request.getfixturevalue("kafka_url"))
        if request.param == "kafka"
        else {"embedded": f"embedded:///{tmp_path}/events.db", "memory": f"memory://{uuid.uuid4().hex}"}[request.param]
    )
    broker = open_broker(url)
    yield broker
    broker.close()


@pytest.fixture
def topic(broker: Broker, topic_prefix: str) -> Iterator[str]:
    name = f"{topic_prefix}orders"
    broker.create_topic(name, 1)
    yield name
    broker.delete_topic(name)


def messages(start: int, stop: int) -> list[tuple[str, str]]:
    return [(str(n), f"k{n % 7}") for n in range(start, stop)]


def topics_lost(desk: Desk) -> list[str]:
    [status] = [one for one in desk.run(consumer_status(desk.store.admin)) if one["consumer"] == desk.consumer.name]
    return [finding.what for finding in of_consumer(status) if "recreated" in finding.what]


@pytest.mark.parametrize("restarted", [False, True])
def test_every_event_of_a_topic_made_anew_is_handled_in_order(desk: Desk, broker: Broker, topic: str, restarted: bool) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx), topic=topic, start="latest" if restarted else "earliest")

    def make_anew() -> None:
        broker.delete_topic(topic)
        broker.create_topic(topic, 1)
        publish(broker, desk, messages(300, 900), topic)

    with working(desk, broker) as worker:
        until(lambda: bool(assigned(worker)))
        publish(broker, desk, messages(0, 300), topic)
        until(lambda: len(desk.effects()) == 300)
        if not restarted:
            make_anew()
            until(lambda: len(desk.effects()) == 900)
            until(lambda: bool(topics_lost(desk)))
    if restarted:
        make_anew()
        with working(desk, broker):
            until(lambda: len(desk.effects()) == 900)
            until(lambda: bool(topics_lost(desk)))
    assert [int(id) for id in desk.effects()[300:] if int(id) % 7 == 0] == [n for n in range(300, 900) if n % 7 == 0]
    assert sorted(map(int, desk.effects())) == list(range(900))
    [told] = topics_lost(desk)
    assert f"topic {topic} was deleted and recreated" in told


def test_an_unreadable_message_where_an_old_one_lay_is_kept(desk: Desk, broker: Broker, topic: str) -> None:
    """Both have the same topic, partition and offset; the topic's id tells them apart."""
    desk.declare(lambda event, ctx: desk.note(ctx), topic=topic)

    def publish_unreadable(body: bytes) -> None:
        publisher = broker.publisher("test")
        publisher.send(1, [Outgoing(topic, b"k", body, [])])
        assert not [report for report in publisher.close(HANG_S) if report.failures]

    def dead() -> list[Any]:
        return desk.rows("body, record_offset, record_log", "dead_letters", "id")

    def details() -> list[tuple[str]]:
        return desk.sql(f"select detail from {desk.table('audit')} where target = :name", name=desk.consumer.name)

    with working(desk, broker):
        publish_unreadable(b"first")
        until(lambda: len(dead()) == 1)
        broker.delete_topic(topic)
        broker.create_topic(topic, 1)
        publish_unreadable(b"second")
        until(lambda: len(dead()) == 2)
        until(lambda: bool(details()))  # the loss is put on record by another thread
    (first, at, log), (second, at_too, other_log) = dead()
    assert (bytes(first), bytes(second), at, at_too) == (b"first", b"second", 0, 0)
    assert log != other_log
    assert [json.loads(detail)["now"] for (detail,) in details()] == [other_log]
