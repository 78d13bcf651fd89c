"""Queues that other programs have declared and fill, read by workers that compete for the messages."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
import textwrap
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from datetime import UTC, datetime
from typing import Any

import pika
import pytest
from pika.adapters.thread_safe_connection import Connection

from bothends import ConfigError, ForeignJson, Retry, Service
from bothends.brokers import open_broker
from bothends.brokers.contract import Broker, Partition, StartAt
from bothends.brokers.queue.subscription import QueueSubscription
from bothends.brokers.rabbitmq import queues
from bothends.brokers.rabbitmq.connection import RabbitConnection
from bothends.engine.worker import Worker
from bothends.engine.worker.events import BatchHandled
from bothends.features import wiring
from bothends.message import Record, RecordPosition
from bothends.stores import Store
from bothends.stores.consumers import LOST_TOPIC
from bothends.telemetry import outages
from tests.engine.ownership.network import Network
from tests.engine.worker.conftest import Desk
from tests.engine.worker.looking import assigned
from tests.engine.worker.working import Run, working
from tests.waiting import HANG_S, until

WORKER = """
    import os, signal, sys, threading
    from bothends.brokers import open_broker
    from bothends.service import Service
    from bothends.stores import open_store
    from bothends.engine.worker import Worker
    from bothends.features import wiring
    from tests.engine.worker.conftest import Placed

    broker_url, store_url, name, topic, last = sys.argv[1:]
    consumer = Service(name).consumer("stock", topic=topic, ordered=False)

    @consumer.handle(Placed)
    def note(event, ctx):
        ctx.connection.execute(
            "insert into log (consumer, id, attempt) values (%s, %s, %s)", (name, ctx.message.id, ctx.attempt))
        if event.amount == int(last):
            os.kill(os.getpid(), signal.SIGKILL)

    store = open_store(store_url)
    Worker(consumer, store, open_broker(broker_url).grouped(store), features=wiring).run(threading.Event(), threading.Event())
"""


@pytest.fixture
def desk(pg_store: Store) -> Iterator[Desk]:
    desk = Desk(pg_store)
    yield desk
    desk.close()


@pytest.fixture
def broker(amqp_url: str, desk: Desk) -> Iterator[Broker]:
    broker = open_broker(amqp_url)
    yield broker.grouped(desk.store)
    broker.grouped(desk.store).forget(f"{desk.service.name}.stock")
    broker.close()


@pytest.fixture
def channel(amqp_url: str) -> Iterator[Any]:
    """Of a program that knows nothing of bothends."""
    with Connection(pika.URLParameters(amqp_url)) as connection:
        yield connection.channel()


@pytest.fixture(params=["classic", "quorum"])
def kind(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def queue(channel: Any, topic_prefix: str, kind: str) -> Iterator[str]:
    """A quorum queue drops a message that was returned once before."""
    name = f"{topic_prefix}mails"
    declare(channel, name, kind)
    yield name
    channel.queue_delete(name)


def declare(channel: Any, name: str, kind: str) -> None:
    limit = {"x-delivery-limit": 1} if kind == "quorum" else {}
    channel.queue_declare(name, durable=True, arguments={"x-queue-type": kind, **limit})


def send(channel: Any, queue: str, numbers: Sequence[int], **properties: Any) -> None:
    """All have the same key, by which nothing waits here."""
    for number in numbers:
        told = {"message_id": f"m{number}", "type": "order.placed", "headers": {"ce_partitionkey": "same"}} | properties
        channel.basic_publish("", queue, json.dumps({"order": "same", "amount": number}).encode(), pika.BasicProperties(**told))


def ids(numbers: Sequence[int]) -> list[str]:
    return sorted(f"m{number}" for number in numbers)


def is_empty(channel: Any, queue: str) -> bool:
    """Messages that a worker holds are not in it; they come back when it ends."""
    return bool(channel.queue_declare(queue, passive=True).method.message_count == 0)


def left_in(channel: Any, queue: str) -> int:
    """The number of messages once the server has noticed that all readers are gone, and has taken back what they held."""

    def found() -> Any:
        state = channel.queue_declare(queue, passive=True).method
        return state.consumer_count == 0 and state

    return int(until(found).message_count)


def read_out(desk: Desk, broker: Broker, channel: Any, queue: str) -> None:
    """Workers settle all that is left, until nothing comes back when they end."""

    def nothing_was_left() -> bool:
        left, told = left_in(channel, queue), list[object]()
        if left:
            with working(desk, broker, observe=told.append):
                until(lambda: sum(sum(one.outcomes.values()) for one in told if isinstance(one, BatchHandled)) >= left)
        return not left

    until(nothing_was_left)


@pytest.mark.slow
def test_a_killed_worker_loses_nothing_and_repeats_nothing(
    amqp_url: str, desk: Desk, broker: Broker, channel: Any, queue: str
) -> None:
    """It dies in a handler, with messages that it has committed and not acknowledged, and others that it has not begun."""
    topic, count = f"queue:{queue}", 400
    desk.declare(lambda event, ctx: desk.note(ctx), topic=topic, ordered=False)
    send(channel, queue, range(count))
    command = [sys.executable, "-c", textwrap.dedent(WORKER), amqp_url, desk.store.url, desk.service.name, topic, "70"]
    with subprocess.Popen(command) as dying:
        try:
            assert dying.wait(HANG_S) == -signal.SIGKILL
        finally:
            dying.kill()
    assert len(desk.effects()) < count
    with working(desk, broker), working(desk, broker):
        until(lambda: len(desk.effects()) >= count)
    read_out(desk, broker, channel, queue)
    assert sorted(desk.effects()) == ids(range(count))


@pytest.mark.slow
def test_what_was_not_acknowledged_comes_again_and_has_no_second_effect(
    desk: Desk, broker: Broker, channel: Any, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx), topic=f"queue:{queue}", ordered=False)
    send(channel, queue, range(20))
    with monkeypatch.context() as lost:
        lost.setattr(QueueSubscription, "ack", lambda *_: None)
        with working(desk, broker):
            until(lambda: len(desk.effects()) == 20)
    until(lambda: left_in(channel, queue) == 20)  # the server has them back
    read_out(desk, broker, channel, queue)
    assert sorted(desk.effects()) == ids(range(20))


@pytest.mark.slow
def test_a_failed_handler_is_parked_and_retried_while_others_go_on(
    desk: Desk, broker: Broker, channel: Any, queue: str
) -> None:
    """The message is not returned to the queue, which would drop it."""
    failing = True

    def handler(event: Any, ctx: Any) -> None:
        if event.amount == 3 and failing:
            raise ValueError("the mail server says no")
        desk.note(ctx)

    desk.declare(handler, topic=f"queue:{queue}", ordered=False, retry=Retry(attempts=None, first_s=0.0))
    with working(desk, broker):
        send(channel, queue, range(10))
        until(lambda: sorted(desk.effects()) == ids([0, 1, 2, 4, 5, 6, 7, 8, 9]))
        until(lambda: desk.rows("attempts", "parked") >= [(3,)])
        failing = False
        until(lambda: len(desk.effects()) == 10)
    assert dict(desk.attempts())["m3"] > 3


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["classic"], indirect=True)
def test_a_message_without_an_id_is_a_dead_letter_that_says_what_to_declare(
    desk: Desk, broker: Broker, channel: Any, queue: str
) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx), topic=f"queue:{queue}", ordered=False)
    send(channel, queue, [1, 2], message_id=None)
    with working(desk, broker):
        until(lambda: len(desk.rows("reason", "dead_letters")) == 2)
    [(reason, error), _] = desk.rows("reason, error", "dead_letters")
    assert reason == "no_id"
    assert "message_id" in error
    assert "format=ForeignJson(" in error


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["classic"], indirect=True)
def test_a_message_of_a_type_without_handler_is_a_dead_letter(desk: Desk, broker: Broker, channel: Any, queue: str) -> None:
    """A queue forgets what is acknowledged. Without ``type`` a message has the queue's name as its type."""
    desk.declare(lambda event, ctx: desk.note(ctx), topic=f"queue:{queue}", ordered=False)
    send(channel, queue, [1], type=None)
    send(channel, queue, [2])
    with working(desk, broker):
        until(lambda: desk.effects() == ids([2]) and bool(desk.rows("id", "dead_letters")))
    [(id, reason, error)] = desk.rows("message_id, reason, error", "dead_letters")
    assert (id, reason) == ("m1", "no_handler")
    assert (
        f"no handler for the type {queue!r}, only for order.placed; the type is read from the message's type property" in error
    )


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["classic"], indirect=True)
def test_the_body_tells_messages_without_an_id_apart(desk: Desk, broker: Broker, channel: Any, queue: str) -> None:
    desk.declare(
        lambda event, ctx: desk.note(ctx),
        topic=f"queue:{queue}",
        ordered=False,
        format=ForeignJson(id=ForeignJson.BODY_HASH, type="order.placed"),
    )
    send(channel, queue, [1, 1, 2], message_id=None)
    with working(desk, broker):
        until(lambda: len(desk.effects()) == 2)
    read_out(desk, broker, channel, queue)
    assert len(desk.effects()) == 2


@pytest.mark.slow
def test_a_queue_that_is_deleted_and_made_again_is_read_on(
    desk: Desk, broker: Broker, channel: Any, queue: str, kind: str
) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx), topic=f"queue:{queue}", ordered=False)
    with working(desk, broker) as worker:
        send(channel, queue, [1])
        until(lambda: len(desk.effects()) == 1)
        channel.queue_delete(queue)
        until(lambda: not assigned(worker))
        declare(channel, queue, kind)
        send(channel, queue, [2, 3])
        until(lambda: len(desk.effects()) == 3 and losses(desk) == [f"queue:{queue}"])


def losses(desk: Desk) -> list[str]:
    found = desk.sql(
        f"select detail from {desk.table('audit')} where verb = :verb and target = :name",
        verb=LOST_TOPIC,
        name=desk.consumer.name,
    )
    return [(json.loads(detail) if isinstance(detail, str) else detail)["topic"] for (detail,) in found]


@pytest.mark.slow
def test_a_queue_that_is_declared_anew_at_once_is_reported_as_lost(
    desk: Desk, broker: Broker, channel: Any, queue: str, kind: str
) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx), topic=f"queue:{queue}", ordered=False)
    with working(desk, broker):
        send(channel, queue, [1])
        until(lambda: len(desk.effects()) == 1)
        assert losses(desk) == []
        for number in (2, 3, 4):  # RabbitMQ 3 resubscribes the reader only if the declaration wins a race
            channel.queue_delete(queue)
            declare(channel, queue, kind)
            send(channel, queue, [number])
            until(lambda count=number: len(desk.effects()) == count)
        until(lambda: set(losses(desk)) == {f"queue:{queue}"})


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["classic"], indirect=True)
def test_a_queue_that_another_program_reads_exclusively_is_a_trouble(
    desk: Desk, broker: Broker, channel: Any, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The outage lasts across the worker's tries, so it becomes ``worker_cut_off``."""
    monkeypatch.setattr("bothends.brokers.queue.subscription._AGAIN_S", 0.02)
    monkeypatch.setattr("bothends.brokers.queue.subscription._AGAIN_MAX_S", 0.02)
    desk.declare(lambda event, ctx: desk.note(ctx), topic=f"queue:{queue}", ordered=False)
    tag = channel.basic_consume(queue, lambda *_: None, exclusive=True)
    with working(desk, broker) as worker:
        _, error = until(lambda: outages.lasting({worker.group}, 0.2))
        assert "in exclusive use" in str(error)
        channel.basic_cancel(tag)
        send(channel, queue, [1])
        until(lambda: len(desk.effects()) == 1)
        assert outages.lasting({worker.group}, 0.0) is None
    assert losses(desk) == []


# Members, without a worker


class Reader:
    """One subscription. ``calls`` has what was assigned and revoked, and how many messages each poll brought."""

    def __init__(self, broker: Broker, *topics: str) -> None:
        self.calls: list[object] = []
        self.got: list[Record] = []
        self.subscription = broker.subscribe(
            "g",
            topics,
            start=StartAt(),
            assigned=lambda given: self.calls.append(list(given)),
            revoked=lambda gone, lost: self.calls.append((list(gone), lost)),
        )

    def poll(self) -> int:
        found = self.subscription.poll(500, 0.1)
        self.got += found
        if found:
            self.calls.append(len(found))
        return len(self.got)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["quorum"], indirect=True)
@pytest.mark.parametrize("last_kind", ["classic", "quorum"])
def test_a_reader_that_holds_messages_of_a_recreated_queue_gets_and_keeps_the_new_ones(
    broker: Broker, channel: Any, queue: str, last_kind: str
) -> None:
    reader = Reader(broker, f"queue:{queue}")
    for count in (1, 2, 3, 4):  # RabbitMQ 3 resubscribes the reader only if the declaration wins a race
        channel.queue_delete(queue)
        declare(channel, queue, last_kind if count == 4 else "quorum")
        send(channel, queue, [count])
        until(lambda count=count: reader.poll() == count)
    reader.subscription.stop_taking()
    reader.subscription.ack([record.origin for record in reader.got[:-1]])
    reader.subscription.close()
    until(lambda: left_in(channel, queue) == 1)


SINGLE = {"x-queue-type": "quorum", "x-single-active-consumer": True, "x-delivery-limit": 0}
"""The arguments of a queue that serves one consumer at a time, and drops every message that is returned to it."""


@pytest.fixture
def single(channel: Any, topic_prefix: str) -> Iterator[str]:
    channel.queue_declare(name := f"{topic_prefix}single", durable=True, arguments=SINGLE)
    yield name
    channel.queue_delete(name)


@pytest.mark.slow
def test_a_queue_with_a_single_active_consumer_is_read_also_after_it_is_recreated(
    broker: Broker, channel: Any, single: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bothends.brokers.rabbitmq.credit_reader._CHECK_S", 0.1)
    reader = Reader(broker, f"queue:{single}")
    for count in (1, 2, 3, 4):  # RabbitMQ 3 resubscribes the reader only if the declaration wins a race
        channel.queue_delete(single)
        channel.queue_declare(single, durable=True, arguments=SINGLE)
        send(channel, single, [count])
        until(lambda count=count: reader.poll() == count)
    reader.subscription.close()


@pytest.mark.slow
def test_a_recreation_while_the_prefetch_count_changes_loses_nothing_in_silence(
    broker: Broker, channel: Any, single: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A reader that notices the deletion may return the new message, which this queue then drops."""
    due, wait = list[int](), RabbitConnection._await

    def recreate_if_due() -> None:
        if due:
            channel.queue_delete(single)
            channel.queue_declare(single, durable=True, arguments=SINGLE)
            send(channel, single, [due.pop()])

    monkeypatch.setattr(RabbitConnection, "_await", lambda *given: (wait(*given), recreate_if_due())[0])
    for _ in range(3):  # RabbitMQ 3 resubscribes the reader only if the declaration wins a race
        due.append(0)
        recreate_if_due()
        with closing(Reader(broker, f"queue:{single}").subscription) as reading:
            until(lambda: reading.poll(1, 0.1))
            due.append(1)
            found = reading.poll(1, 0.1)
            recreate_if_due()  # if the reader did not wait for the server
            assert found or until(lambda: reading.poll(1, 0.1) or reading.topic_ids())


@pytest.mark.slow
def test_an_idle_reader_subscribes_to_a_queue_that_is_recreated_repeatedly(
    broker: Broker, channel: Any, single: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """RabbitMQ 3 may resubscribe the reader after one recreation, and then forget it after the next."""
    monkeypatch.setattr("bothends.brokers.rabbitmq.credit_reader._CHECK_S", 0.1)
    reader = Reader(broker, f"queue:{single}")
    for _ in range(5):
        channel.queue_delete(single)
        channel.queue_declare(single, durable=True, arguments=SINGLE)
        until(lambda: reader.poll() == 0 and channel.queue_declare(single, passive=True).method.consumer_count == 1)
    send(channel, single, [1])
    until(lambda: reader.poll() == 1)
    reader.subscription.close()


@pytest.mark.slow
@pytest.mark.parametrize("cancelled", ["own", "other"])
def test_a_classic_queue_goes_on_delivering_when_its_active_consumer_is_cancelled(
    broker: Broker, channel: Any, single: str, cancelled: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The reader cancels its own consumer when it changes the prefetch count, and must then not wait for its next check."""
    monkeypatch.setattr("bothends.brokers.rabbitmq.version3_readers._CHECK_S", 0.1 if cancelled == "other" else 10 * HANG_S)
    channel.queue_delete(single)
    channel.queue_declare(single, durable=True, arguments={"x-queue-type": "classic", "x-single-active-consumer": True})
    send(channel, single, range(5))
    reader = Reader(broker, f"queue:{single}")
    if cancelled == "own":
        until(lambda: channel.queue_declare(single, passive=True).method.message_count == 5)
        until(lambda: reader.subscription.poll(1, 0.1))
    else:
        channel.basic_qos(prefetch_count=1)
        tag = channel.basic_consume(single, lambda *_: None)
        until(lambda: reader.poll() == 0 and channel.queue_declare(single, passive=True).method.consumer_count == 2)
        channel.basic_cancel(tag)
    until(lambda: reader.poll() == 4)
    reader.subscription.close()


def reader_after_a_pause(broker: Broker, queue: str) -> Reader:
    """Returns a reader that has opened the queue while it was paused, and so has not subscribed yet."""
    reader, partitions = Reader(broker, f"queue:{queue}"), [Partition(f"queue:{queue}", 0)]
    reader.subscription.pause(partitions)
    until(lambda: reader.poll() == 0 and reader.calls)
    reader.subscription.resume(partitions)
    return reader


@pytest.mark.slow
def test_a_quorum_queue_that_becomes_a_classic_queue_during_a_pause_goes_on_delivering(
    broker: Broker, channel: Any, single: str
) -> None:
    reader = reader_after_a_pause(broker, single)
    channel.queue_delete(single)
    channel.queue_declare(single, durable=True, arguments={"x-queue-type": "classic", "x-single-active-consumer": True})
    send(channel, single, range(5))
    until(lambda: channel.queue_declare(single, passive=True).method.message_count == 5)
    until(lambda: reader.subscription.poll(1, 0.1))
    until(lambda: reader.poll() == 4)
    reader.subscription.close()


@pytest.mark.slow
def test_a_queue_that_becomes_a_stream_during_a_pause_is_refused(
    broker: Broker, channel: Any, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as slow:  # opening the queue uses up the poll's time
        slow.setattr("bothends.brokers.rabbitmq.queue_reader.may_begin", lambda: False)
        reader = reader_after_a_pause(broker, queue)
    channel.queue_delete(queue)
    declare(channel, queue, "stream")
    send(channel, queue, [1])
    with closing(reader.subscription), pytest.raises(ConfigError, match="is a stream"):
        until(reader.poll)


@pytest.mark.parametrize("kind", ["classic"], indirect=True)
def test_a_queue_that_changes_its_type_before_it_is_read_is_read_as_the_new_type(
    broker: Broker, channel: Any, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def replace_afterwards(*arguments: Any) -> bool:
        once.undo()
        try:
            return queues._is_quorum_queue(*arguments)
        finally:
            channel.queue_delete(queue)
            declare(channel, queue, "quorum")

    reader = Reader(broker, f"queue:{queue}")
    with monkeypatch.context() as once:
        once.setattr(queues, "_is_quorum_queue", replace_afterwards)
        until(lambda: reader.poll() == 0 and reader.calls)
    for count in (1, 2, 3, 4):  # RabbitMQ 3 resubscribes the reader only if the declaration wins a race
        channel.queue_delete(queue)
        declare(channel, queue, "quorum")
        send(channel, queue, [count])
        until(lambda count=count: reader.poll() == count)
    reader.subscription.close()


def test_an_idle_reader_stays_the_active_consumer(
    broker: Broker, channel: Any, single: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Subscribing again could return a message that arrives at that moment."""
    monkeypatch.setattr("bothends.brokers.rabbitmq.credit_reader._CHECK_S", 0.0)
    reader, standby = Reader(broker, f"queue:{single}"), list[object]()
    send(channel, single, [1])
    until(lambda: reader.poll() == 1)
    reader.subscription.ack([reader.got[0].origin])
    channel.basic_consume(single, lambda *message: standby.append(message))
    assert [reader.poll() for _ in range(3)] == [1] * 3
    send(channel, single, [2])
    until(lambda: reader.poll() == 2 or standby)
    assert standby == []
    reader.subscription.close()


def test_a_stopping_reader_that_holds_messages_leaves_the_rest_to_others(broker: Broker, channel: Any, single: str) -> None:
    stopping, other = Reader(broker, f"queue:{single}"), Reader(broker, f"queue:{single}")
    send(channel, single, [0])
    until(lambda: stopping.poll() == 1)
    stopping.subscription.stop_taking()
    until(lambda: other.poll() == 0 and channel.queue_declare(single, passive=True).method.consumer_count == 2)
    send(channel, single, range(1, 6))
    until(lambda: other.poll() == 5)
    assert stopping.poll() == 1
    stopping.subscription.close()
    other.subscription.close()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["quorum"], indirect=True)
def test_no_acknowledgement_of_a_backlog_is_lost(broker: Broker, channel: Any, queue: str) -> None:
    """The server holds back a burst of acknowledgements, and discards them if their channel closes."""
    send(channel, queue, range(1000))
    reader = Reader(broker, f"queue:{queue}")

    def has_read_all() -> bool:
        earlier = [record.origin for record in reader.got]
        reader.poll()
        reader.subscription.ack(earlier)
        return len(reader.got) >= 1000

    until(has_read_all)
    assert len({record.value for record in reader.got}) == len(reader.got)
    reader.subscription.close()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["quorum"], indirect=True)
def test_a_reader_that_holds_many_batches_needs_one_channel(
    broker: Broker, channel: Any, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server closes the connection of a user who exceeds a limit on channels, and does not announce that limit."""
    send(channel, queue, range(20))
    reader = Reader(broker, f"queue:{queue}")
    until(lambda: reader.subscription.poll(1, 0.1))
    opened, open_channel = [], pika.SelectConnection.channel
    monkeypatch.setattr(
        pika.SelectConnection, "channel", lambda *given, **named: opened.append(1) or open_channel(*given, **named)
    )
    for _ in range(19):
        until(lambda: reader.subscription.poll(1, 0.1))
    assert opened == []
    reader.subscription.close()


@pytest.mark.parametrize("kind", ["stream"], indirect=True)
def test_a_queue_that_is_missing_during_the_test_of_its_type_is_tested_again(
    broker: Broker, channel: Any, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def while_recreated(*arguments: Any) -> str:
        once.undo()
        channel.queue_delete(queue)
        try:
            return queues._try_consuming(*arguments)
        finally:
            declare(channel, queue, "stream")

    reader = Reader(broker, f"queue:{queue}")
    with monkeypatch.context() as once, closing(reader.subscription):
        once.setattr(queues, "_try_consuming", while_recreated)
        with pytest.raises(ConfigError, match="is a stream"):
            until(lambda: reader.poll() or reader.calls)


def test_an_auto_delete_queue_with_a_long_name_is_read(broker: Broker, channel: Any, topic_prefix: str) -> None:
    """The server cuts off a refusal that quotes such a name, and deletes the queue if a test of its type consumes from it."""
    queue = topic_prefix.ljust(200, "x")
    channel.queue_declare(queue, durable=True, auto_delete=True)
    send(channel, queue, [1])
    reader = Reader(broker, f"queue:{queue}")
    until(lambda: reader.poll() == 1)
    reader.subscription.close()


@pytest.mark.parametrize("kind", ["quorum"], indirect=True)
def test_a_paused_reader_counts_as_a_consumer_so_that_its_queue_does_not_expire(
    broker: Broker, channel: Any, queue: str
) -> None:
    reader = Reader(broker, f"queue:{queue}")
    until(lambda: reader.poll() == 0 and reader.calls)
    reader.subscription.pause([Partition(f"queue:{queue}", 0)])
    until(lambda: reader.poll() == 0 and channel.queue_declare(queue, passive=True).method.consumer_count == 1)
    reader.subscription.close()


@pytest.mark.parametrize("kind", ["quorum"], indirect=True)
def test_a_poll_does_not_wait_for_a_message_that_is_slow_to_arrive(amqp_url: str, desk: Desk, channel: Any, queue: str) -> None:
    with closing(Network(amqp_url)) as network, closing(open_broker(network.url.partition("?")[0])) as distant:
        reader = Reader(distant.grouped(desk.store), f"queue:{queue}")
        send(channel, queue, [1])
        until(lambda: reader.poll() == 1)
        network.flows.clear()
        send(channel, queue, [2])
        assert [reader.poll() for _ in range(4)] == [1] * 4
        network.flows.set()
        until(lambda: reader.poll() == 2)
        assert reader.calls == [[Partition(f"queue:{queue}", 0)], 1, 1]
        reader.subscription.close()


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 7])
def test_a_reader_with_few_channels_gives_no_message_back(
    amqp_url: str, desk: Desk, channel: Any, topic_prefix: str, count: int, request: pytest.FixtureRequest
) -> None:
    names = [f"{topic_prefix}mails{number}" for number in range(count)]
    for name in names:
        declare(channel, name, "quorum")
        request.addfinalizer(lambda name=name: channel.queue_delete(name))
        send(channel, name, range(40))
    with closing(open_broker(f"{amqp_url}?channel_max=16")) as narrow:
        reader = Reader(narrow.grouped(desk.store), *(f"queue:{name}" for name in names))

        def revocations() -> list[object]:
            return [call for call in reader.calls if isinstance(call, tuple)]

        def has_read_all() -> bool:
            reader.subscription.ack([record.origin for record in reader.got])
            return reader.poll() >= 40 * count

        until(lambda: has_read_all() or revocations())
        assert revocations() == []
        reader.subscription.close()


@pytest.mark.parametrize("kind", ["classic"], indirect=True)
def test_the_next_worker_is_told_that_it_gets_what_another_had(broker: Broker, channel: Any, queue: str) -> None:
    """The other one may have died of it: the marks that it left are read before the message runs."""
    topic = f"queue:{queue}"
    first, second = Reader(broker, topic), Reader(broker, topic)
    send(channel, queue, [1])
    until(lambda: first.poll() == 1)
    until(lambda: second.poll() == 0 and second.calls == [[Partition(topic, 0)]])
    first.subscription.close()
    until(lambda: second.poll() == 1)
    assert second.calls == [[Partition(topic, 0)], [], 1]
    second.subscription.close()


@pytest.mark.parametrize("kind", ["classic"], indirect=True)
def test_a_late_acknowledgement_meets_no_other_message(broker: Broker, channel: Any, queue: str) -> None:
    """The queue was opened again meanwhile, and the server counts from one again."""
    reader = Reader(broker, f"queue:{queue}")
    send(channel, queue, [1])
    until(lambda: reader.poll() == 1)
    channel.queue_delete(queue)
    declare(channel, queue, "classic")
    send(channel, queue, [2])
    until(lambda: reader.poll() == 2)
    reader.subscription.ack([reader.got[0].origin])
    reader.subscription.close()
    until(lambda: not is_empty(channel, queue))


@pytest.mark.parametrize("kind", ["classic"], indirect=True)
def test_a_worker_that_is_paused_takes_no_messages(broker: Broker, channel: Any, queue: str) -> None:
    topic = f"queue:{queue}"
    reader, other = Reader(broker, topic), Reader(broker, topic)
    reader.subscription.pause([Partition(topic, 0)])
    until(lambda: reader.poll() == 0 and reader.calls)
    send(channel, queue, range(20))
    until(lambda: other.poll() == 20)
    assert reader.poll() == 0
    reader.subscription.close()
    other.subscription.close()


@pytest.mark.parametrize("kind", ["classic"], indirect=True)
def test_operators_see_a_queue_and_cannot_move_in_it(broker: Broker, channel: Any, queue: str, topic_prefix: str) -> None:
    topic, missing = f"queue:{queue}", f"queue:{topic_prefix}missing"
    send(channel, queue, range(3))
    until(lambda: [lag.high - lag.position for lag in broker.lag("g", [topic, missing])] == [3])
    assert (broker.topic(topic).state, broker.topic(missing).state) == ("ok", "missing")
    assert broker.read(topic, partition=0, offset=0, max_records=10) == []
    assert not broker.create_topic(topic, 1)
    refused: list[Callable[[], object]] = [
        lambda: broker.create_topic(missing, 1),
        lambda: broker.starts([topic], StartAt()),
        lambda: broker.set_position("g", RecordPosition(topic, 0, 0)),
    ]
    for command in refused:
        with pytest.raises(ConfigError, match="queue"):
            command()


# What is refused


@pytest.mark.parametrize(
    ("options", "way_out"),
    [
        ({"topic": "mails", "ordered": False}, "topic='queue:NAME'"),
        ({"topic": ["queue:mails", "mails"], "ordered": False}, "one consumer for the queues and another"),
        ({"topic": "queue:mails", "ordered": False, "at_most_once": True}, "no positions"),
        ({"topic": "queue:mails", "ordered": False, "start": datetime(2026, 1, 1, tzinfo=UTC)}, "no positions"),
        ({"topic": "queue:mails", "ordered": False, "format": ForeignJson(id=ForeignJson.POSITION, type="t")}, "BODY_HASH"),
        ({"topic": "queue:mails", "ordered": False, "format": ForeignJson(id="id", key="no", type="t")}, "must not have key="),
    ],
)
def test_a_declaration_that_a_queue_cannot_keep_names_the_way_out(options: dict[str, Any], way_out: str) -> None:
    service = Service("shop")
    with pytest.raises(ConfigError, match=way_out):
        service.consumer("mails", **options)
    assert not service.consumers


@pytest.mark.parametrize("kind", ["classic"], indirect=True)
def test_an_ordered_consumer_is_refused_before_it_takes_a_message(desk: Desk, broker: Broker, channel: Any, queue: str) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx), topic=f"queue:{queue}")
    send(channel, queue, [1])
    with pytest.raises(ConfigError, match="set ordered=False"):
        Worker(desk.consumer, desk.store, broker, features=wiring).run(threading.Event(), threading.Event())
    until(lambda: left_in(channel, queue) == 1)
    assert desk.effects() == []


def test_a_second_consumer_of_a_queue_is_refused() -> None:
    service = Service("shop")
    service.consumer("mails", topic=["queue:mails", "queue:letters"], ordered=False)
    service.consumer("calls", topic="queue:calls", ordered=False)
    with pytest.raises(ConfigError, match=r"shop\.mails and shop\.sms both read 'queue:mails'.* a second queue"):
        service.consumer("sms", topic="queue:mails", ordered=False)


def test_a_broker_without_queues_is_refused(desk: Desk) -> None:
    desk.declare(lambda event, ctx: None, topic="queue:mails", ordered=False)
    run = Run(desk, open_broker("memory://no-queues"))
    with pytest.raises(ConfigError, match="RabbitMQ"):
        run.stop()
