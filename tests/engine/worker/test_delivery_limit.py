"""A quorum queue drops a message after 20 redeliveries, unless a worker has stored it by then."""

import threading
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pika
import pytest
from pika.adapters.thread_safe_connection import Connection

from bothends.brokers import open_broker
from bothends.brokers.contract import Broker
from bothends.errors import StoreUnavailable
from tests.engine.worker.conftest import Desk
from tests.engine.worker.test_queues import channel as channel
from tests.engine.worker.test_queues import ids, left_in, send
from tests.engine.worker.working import working
from tests.waiting import HANG_S, until

DEFAULT_LIMIT = 20


@pytest.fixture
def broker(amqp_url: str, desk: Desk) -> Iterator[Broker]:
    with closing(open_broker(amqp_url)) as broker:
        yield broker.grouped(desk.store)


@pytest.fixture
def queue(channel: Any, topic_prefix: str) -> Iterator[str]:
    channel.queue_declare(name := f"{topic_prefix}mails", durable=True, arguments={"x-queue-type": "quorum"})
    yield name
    channel.queue_delete(name)


@pytest.fixture
def _all_worn(monkeypatch: pytest.MonkeyPatch) -> None:
    """A test cannot wear a message out while a worker reads the queue."""
    monkeypatch.setattr("bothends.brokers.rabbitmq.queue_reader._is_endangered", lambda *_: True)


def wear(amqp_url: str, queue: str, times: int) -> None:
    """Takes the first message of the queue and returns it, as a worker does that ends with the message in hand."""
    with Connection(pika.URLParameters(amqp_url)) as connection:
        channel = connection.channel()
        for count in range(times):
            method, properties, _ = until(lambda: (taken := channel.basic_get(queue))[0] and taken)
            assert (properties.headers or {}).get("x-delivery-count", 0) == count
            channel.basic_reject(method.delivery_tag, requeue=True)


def test_a_message_at_the_limit_survives_a_stop_during_its_run(
    amqp_url: str, desk: Desk, broker: Broker, channel: Any, queue: str
) -> None:
    running, may_end = threading.Event(), threading.Event()

    def slow(event: Any, ctx: Any) -> None:
        running.set()
        may_end.wait(HANG_S)

    desk.declare(slow, effects=True, topic=f"queue:{queue}", ordered=False)
    send(channel, queue, [1])
    wear(amqp_url, queue, DEFAULT_LIMIT)
    try:
        with working(desk, broker, stop_timeout_s=0.2):
            assert running.wait(HANG_S)
    finally:
        may_end.set()
    assert (left_in(channel, queue), desk.rows("id, attempts", "parked")) == (0, [("m1", 0)])


@pytest.mark.slow
def test_a_count_that_a_publisher_has_forwarded_means_nothing(desk: Desk, broker: Broker, channel: Any, queue: str) -> None:
    parked = []

    def handler(event: Any, ctx: Any) -> None:
        parked.append(desk.rows("id", "parked"))

    desk.declare(handler, effects=True, topic=f"queue:{queue}", ordered=False)
    send(channel, queue, [1], headers={"x-delivery-count": 19})
    with working(desk, broker):
        until(lambda: parked)
    assert parked == [[]]


@pytest.mark.slow
@pytest.mark.usefixtures("_all_worn")
def test_a_message_is_stored_while_no_handler_is_free_and_then_runs_once(
    amqp_url: str, desk: Desk, broker: Broker, channel: Any, queue: str
) -> None:
    running, may_end = threading.Event(), threading.Event()

    def handler(event: Any, ctx: Any) -> None:
        if event.amount == 1:
            running.set()
            may_end.wait(HANG_S)
        ctx.begin()
        desk.note(ctx)

    desk.declare(handler, effects=True, topic=f"queue:{queue}", ordered=False, concurrency=1)
    # The worker acknowledges the first message when it has stored it, and so gets the second while its only thread is busy.
    send(channel, queue, [1])
    with working(desk, broker):
        try:
            assert running.wait(HANG_S)
            send(channel, queue, [2, 3])
            until(lambda: len(desk.rows("id", "parked")) == 3)
        finally:
            may_end.set()
        until(lambda: len(desk.effects()) == 3)
    assert (sorted(desk.attempts()), left_in(channel, queue)) == ([("m1", 1), ("m2", 1), ("m3", 1)], 0)


@pytest.mark.slow
@pytest.mark.usefixtures("_all_worn")
@pytest.mark.parametrize("trouble", ["duplicate", "outage"])
def test_a_message_that_is_not_parked_is_handled_as_usual(
    desk: Desk, broker: Broker, channel: Any, queue: str, monkeypatch: pytest.MonkeyPatch, trouble: str
) -> None:
    def fail(*_: object) -> None:
        raise StoreUnavailable("the database is away")

    desk.declare(lambda event, ctx: desk.note(ctx), topic=f"queue:{queue}", ordered=False)
    if trouble == "outage":
        monkeypatch.setattr("bothends.engine.worker.delivery_limit._park", fail)
    with working(desk, broker):
        for count, numbers in enumerate([[1], [1, 2]], 1):
            send(channel, queue, numbers)
            until(lambda count=count: len(desk.effects()) == count)
    assert sorted(desk.effects()) == ids([1, 2])
