"""A handler that moves to another consumer does not get its old messages again."""

import uuid
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from bothends import ConfigError, Service, command
from bothends.admin import resets
from bothends.brokers.contract import Outgoing, StartAt
from bothends.brokers.memory import MemoryBroker
from bothends.engine.repairs.audit import AuditActor, audit, consumer_row
from bothends.message import RecordPosition
from tests.engine.worker.conftest import TOPIC, Booked, Placed
from tests.engine.worker.working import Run, fast_time
from tests.waiting import HANG_S, until

pytestmark = [fast_time, pytest.mark.slow]
TOPICS = ("card.charge", TOPIC, "bookings.events")


@command("card.charge")
@dataclass(frozen=True)
class Charge:
    order: str


@pytest.fixture
def broker():
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        for topic in TOPICS:
            broker.create_topic(topic, 1)
        yield broker


def send(desk, broker, cls, id):
    topic, type_, version = ("card.charge", "card.charge", 1) if cls is Charge else (TOPIC, "order.placed", 2)
    record, publisher = desk.record(id, type=type_, version=version), broker.publisher("test")
    publisher.send(1, [Outgoing(topic, record.key, record.value, list(record.headers))])
    assert [report.failures for report in publisher.close(HANG_S)] == [{}]


def work(desk, broker, name, handlers, function="take", **options):
    """Runs the consumer ``name`` of a release with these ``handlers`` by consumer, and returns the effects so far."""

    def take(_, ctx):
        desk.note(ctx)

    take.__qualname__, service = function, Service(desk.service.name)
    for short, classes in handlers.items():
        consumer = service.consumer(short, **(options if short == name else {}))
        for cls in classes:
            consumer.handle(cls)(take)
    desk.consumer = service.consumers[name]
    run = Run(desk, broker)
    until(
        lambda: (
            run.failed()
            or all(lag.high == max(lag.position, lag.low) for lag in broker.lag(desk.consumer.name, desk.consumer.topics))
        )
    )
    run.stop()
    return desk.effects()


@pytest.mark.parametrize("cls", [Charge, Placed])
def test_a_move_is_refused_until_it_has_a_start(desk, broker, cls):
    send(desk, broker, cls, "1")
    assert work(desk, broker, "all", {"all": [cls, Booked]}) == ["1"]
    moved = {"all": [Booked], "own": [cls]}
    work(desk, broker, "all", moved)  # its row no longer names the topic
    with pytest.raises(ConfigError, match=r"\.own would handle every old .* inbox of .*\.all has a record.*start=datetime"):
        work(desk, broker, "own", moved)
    assert work(desk, broker, "own", moved, start=datetime(2100, 1, 1, tzinfo=UTC)) == ["1"]
    send(desk, broker, cls, "2")
    assert work(desk, broker, "own", moved) == ["1", "2"]
    with pytest.raises(ConfigError, match=r"\.all would handle every old"):  # moved back, it would go on from its old position
        work(desk, broker, "all", {"all": [cls, Booked], "own": [Booked]})
    assert desk.effects() == ["1", "2"]


def test_a_move_to_a_consumer_that_has_run_is_refused_whatever_start_it_declares_now(desk, broker):
    send(desk, broker, Charge, "1")
    before = {"all": [Charge, Placed], "other": [Booked]}
    work(desk, broker, "all", before)
    work(desk, broker, "other", before)
    with pytest.raises(ConfigError, match=r"every old 'card\.charge' again"):
        work(desk, broker, "other", {"all": [Placed], "other": [Booked, Charge]}, start="latest")
    assert desk.effects() == ["1"]


LATER = {"start": datetime(2100, 1, 1, tzinfo=UTC)}


def move(desk, broker, cls):
    """Handles one message in the consumer ``all``, and the next in ``own``."""
    send(desk, broker, cls, "1")
    work(desk, broker, "all", {"all": [cls, Booked]})
    work(desk, broker, "all", moved := {"all": [Booked], "own": [cls, Booked]})
    work(desk, broker, "own", moved, **LATER)
    send(desk, broker, cls, "2")
    assert work(desk, broker, "own", moved) == ["1", "2"]


@pytest.mark.parametrize("cls", [Charge, Placed])
def test_a_move_is_taken_back_with_the_reset_that_the_refusal_names(desk, broker, cls):
    move(desk, broker, cls)
    before, topic = {"all": [cls, Booked]}, "card.charge" if cls is Charge else TOPIC
    with pytest.raises(ConfigError, match=rf"`bothends consumers reset \S+\.all --topic {topic} --to TIME`"):
        work(desk, broker, "all", before)
    row = desk.run(consumer_row(desk.store.admin, desk.consumer.name))
    database = SimpleNamespace(store=desk.store, ask=desk.run, transact=lambda steps: desk.run(steps()))
    latest = StartAt("latest")
    resets.reset(database, broker, row, resets.moves(broker, row, [topic], latest, None), AuditActor("anna", ""), latest)
    send(desk, broker, cls, "3")
    assert work(desk, broker, "all", before) == ["1", "2", "3"]


def test_a_reset_of_so_many_partitions_that_its_audit_row_is_cut_counts_too(desk, broker):
    move(desk, broker, Placed)
    row = desk.run(consumer_row(desk.store.admin, desk.consumer.name.replace(".own", ".all")))
    moves = resets.moves(broker, row, [TOPIC], StartAt("latest"), None)
    for lag, to in moves:
        broker.set_position(row.group, RecordPosition(TOPIC, lag.partition, to))
    detail = {"moves": [one.as_json() for one in moves] * 1_000}
    desk.run(audit(desk.store.admin, AuditActor("anna"), "consumers reset", row.name, detail))
    assert work(desk, broker, "all", {"all": [Placed, Booked]}) == ["1", "2"]


@pytest.mark.parametrize("cls", [Charge, Placed])
def test_a_handler_may_return_to_the_consumer_that_had_it_last(desk, broker, cls):
    move(desk, broker, cls)
    work(desk, broker, "own", {"all": [Booked], "own": [Booked]})
    send(desk, broker, cls, "3")
    assert work(desk, broker, "own", {"all": [Booked], "own": [cls, Booked]}) == ["1", "2", "3"]


def test_another_function_for_an_event_is_no_move(desk, broker):
    send(desk, broker, Placed, "1")
    work(desk, broker, "all", {"all": [Placed, Booked]}, "send_mail")
    assert work(desk, broker, "own", {"all": [Booked], "own": [Placed]}, "count") == ["1", "1"]


def test_a_command_that_was_never_sent_may_move(desk, broker):
    send(desk, broker, Placed, "1")
    work(desk, broker, "all", {"all": [Charge, Placed]})
    assert work(desk, broker, "own", {"all": [Placed], "own": [Charge]}) == ["1"]
    send(desk, broker, Charge, "2")
    assert work(desk, broker, "own", {"all": [Placed], "own": [Charge]}) == ["1", "2"]
