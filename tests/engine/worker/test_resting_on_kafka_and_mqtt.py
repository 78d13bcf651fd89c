"""An idle consumer on Kafka or MQTT rests until it is needed, here for longer than any test waits."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Any, NamedTuple

import pytest

from bothends import Retry
from bothends.brokers import open_broker
from bothends.brokers.mqtt import subscription as mqtt
from bothends.engine.worker import Worker
from tests.brokers.mosquitto import be_patient_with_mqtt
from tests.brokers.patience import LONG_S
from tests.engine.worker.conftest import Desk, Placed, prepared
from tests.engine.worker.looking import assigned, paused, unacknowledged
from tests.engine.worker.test_resting import until_it_rests
from tests.engine.worker.working import Run, publish, working
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

PARTITIONS = 2
KAFKA, MQTT = (pytest.param(name, marks=pytest.mark.needs(name)) for name in ("kafka", "mqtt"))
on_both = pytest.mark.parametrize("place", [KAFKA, MQTT], indirect=True)
on_kafka = pytest.mark.parametrize("place", [KAFKA], indirect=True)
on_mqtt = pytest.mark.parametrize("place", [MQTT], indirect=True)


class Place(NamedTuple):
    desk: Desk
    broker: Any
    topic: str

    def handle(self, id: str) -> None:
        publish(self.broker, self.desk, [(id, "a")], self.topic)
        until(lambda: id in self.desk.effects())


@pytest.fixture
def place(
    request: pytest.FixtureRequest, pg_database: str, topic_prefix: str, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Place]:
    be_patient_with_mqtt(monkeypatch)
    monkeypatch.setattr("bothends.engine.worker.worker._IDLE_SLEEP_S", LONG_S)
    monkeypatch.setattr(mqtt, "_REST_S", LONG_S, raising=False)
    url = request.getfixturevalue(f"{request.param}_url") + ("?probe=0&lease_s=3600" if request.param == "mqtt" else "")
    topic = f"{topic_prefix}orders"
    with closing(Desk(prepared(pg_database))) as desk, closing(open_broker(url)) as opened:
        desk.declare(lambda event, ctx: desk.note(ctx), topic=topic)
        broker: Any = opened.grouped(desk.store)
        broker.create_topic(topic, PARTITIONS)
        if request.param == "mqtt":
            broker.queues.create(desk.consumer.name, topic)
        yield Place(desk, broker, topic)
        broker.forget(desk.consumer.name)
        broker.delete_topic(topic)


def until_all_rest(*workers: Worker) -> None:
    until(lambda: all(len(assigned(worker)) == PARTITIONS // len(workers) for worker in workers))
    for worker in workers:
        until_it_rests(worker)


@on_both
def test_an_event_a_pause_and_a_stop_end_the_rest(place: Place) -> None:
    desk = place.desk
    with working(desk, place.broker) as worker:
        until_all_rest(worker)
        place.handle("1")
        until(lambda: not unacknowledged(worker))
        until_it_rests(worker)
        desk.sql(f"update {desk.table('consumers')} set paused = true returning id")
        until(lambda: paused(worker) == assigned(worker))
        publish(place.broker, desk, [("2", "a")], place.topic)
        desk.sql(f"update {desk.table('consumers')} set paused = false returning id")
        until(lambda: desk.effects() == ["1", "2"])
        until_it_rests(worker)


@on_both
def test_resting_workers_share_the_partitions_and_take_them_over(place: Place) -> None:
    with working(place.desk, place.broker) as first:
        until_all_rest(first)
        with working(place.desk, place.broker) as second:
            until_all_rest(first, second)
        until_all_rest(first)
        place.handle("1")


@on_both
def test_a_retry_runs_while_the_poll_thread_rests(place: Place) -> None:
    desk = place.desk

    def handler(event: Placed, ctx: Any) -> None:
        assert ctx.attempt > 1
        desk.note(ctx)

    desk.declare(handler, topic=place.topic, retry=Retry(first_s=HANG_S / 3))
    with working(desk, place.broker) as worker:
        until_all_rest(worker)
        publish(place.broker, desk, [("1", "a")], place.topic)
        until(lambda: desk.sql(f"select 1 from {desk.table('parked')}"))
        until_it_rests(worker)
        desk.forward(HANG_S / 3)
        until(lambda: desk.effects() == ["1"])


@on_both
def test_the_error_of_another_thread_ends_the_rest(place: Place) -> None:
    run = Run(place.desk, place.broker)
    try:
        until_all_rest(run.worker)
        run.worker.fail(ZeroDivisionError())
        until(run.failed)
    finally:
        with pytest.raises(ZeroDivisionError):
            run.stop()


@on_kafka
def test_the_position_is_stored_and_a_topic_that_is_created_again_is_read_from_its_start(place: Place) -> None:
    desk, broker, topic = place
    with working(desk, broker) as worker:
        place.handle("1")
        place.handle("2")
        until(lambda: sum(row.position for row in broker.lag(desk.consumer.name, [topic])) == 2)
        until_all_rest(worker)
        broker.delete_topic(topic)
        until(lambda: broker.create_topic(topic, PARTITIONS))
        publish(broker, desk, [(id, "a") for id in "345"], topic)
        until(lambda: len(desk.effects()) == 5)
    assert desk.effects() == list("12345")


@on_mqtt
def test_a_rest_ends_well_within_the_lease(place: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    timeouts, wait = list[float](), mqtt.wait_for_any
    monkeypatch.setattr(mqtt, "wait_for_any", lambda each, s, wakeup: (timeouts.append(s), wait(each, s, wakeup))[1])
    with working(place.desk, place.broker) as worker:
        until_all_rest(worker)
        subscription: Any = worker._subscription
        monkeypatch.setattr(subscription, "_lease_s", HANG_S)
        worker.request_poll()
        until(lambda: timeouts[-1] == HANG_S / 4)
