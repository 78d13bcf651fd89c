"""In a rolling release, a worker parks the event types that only another live worker of its consumer handles."""

import uuid
from contextlib import closing
from dataclasses import dataclass

import msgspec

from bothends import Retry, event
from bothends.brokers.memory import MemoryBroker
from bothends.stores import meta, worker_types
from tests.engine.worker.conftest import TOPIC, Desk
from tests.engine.worker.working import fast_time, publish, working
from tests.waiting import until

TYPES = ["order.placed", "order.returned"]


@event("order.returned", key="order", topic=TOPIC)
@dataclass(frozen=True)
class Returned:
    order: str


def returned(desk, id, order="o1"):
    return desk.record(id, order, type="order.returned", version=1)


def old_worker(desk, **options):
    return desk.declare(lambda event, ctx: desk.note(ctx), **options)


def start_new_worker(desk):
    desk.run(worker_types.note_start(desk.store.admin, desk.config.number, "new", TYPES))


def stop_new_worker(desk):
    desk.run(worker_types.note_stop(desk.store.admin, desk.config.number, "new", TYPES))


def unseen_for(desk, seconds):
    """Makes the new worker's last start or stop older."""
    name = meta.handles_row(desk.config.number, "new")
    [(value,)] = desk.run(one(desk.store.admin.sql("select value from {s}.meta where name = :name", name=name))).rows
    at, fields = value.split(" ", 1)
    update = "update {s}.meta set value = :value where name = :name"
    desk.run(one(desk.store.admin.change(update, name=name, value=f"{float(at) - seconds} {fields}")))


def one(statement):
    return (yield statement)


@fast_time
def test_a_new_worker_handles_what_an_old_one_has_parked_for_it(desk, monkeypatch):
    monkeypatch.setattr("bothends.engine.worker.maintenance._OWN_TYPES_S", 0.0, raising=False)
    monkeypatch.setattr("bothends.engine.worker.maintenance._NEWER_S", 1e9)
    old_worker(desk).consumer.handle(Returned)(lambda event, ctx: desk.note(ctx))
    with closing(Desk(desk.store, "old")) as old, closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        old.service = type(desk.service)(desk.service.name)
        old_worker(old)
        broker.create_topic(TOPIC, 1)
        with working(desk, broker):
            publish(broker, desk, [("0", "o1")])
            until(desk.effects)
            records = [returned(old, "1"), old.record("2"), old.record("3", "o2", type="order.noted")]
            assert old.deliver(*records) == ["parked", "parked", "ignored"]
            until(lambda: len(desk.effects()) == 3)
        assert desk.effects() == ["0", "1", "2"]
        assert old.deliver(returned(old, "4")) == ["ignored"]  # as after a rollback, or a handler's removal


def test_without_the_new_worker_parked_events_die_after_ten_minutes_and_free_their_keys(desk):
    start_new_worker(old_worker(desk, retry=Retry(then="hold")))
    assert desk.deliver(returned(desk, "1"), returned(desk, "2"), desk.record("3")) == ["parked"] * 3
    assert not desk.run(desk.store.inbox.wake_schema(desk.config.number, desk.consumer.handlers))
    stop_new_worker(desk)
    unseen_for(desk, 500)
    assert desk.retry_keys(forward_s=601) == [("1", "parked")]
    unseen_for(desk, 101)
    assert desk.retry_keys(forward_s=101) == [("1", "dead"), ("2", "dead"), ("3", "processed")]
    assert (desk.rows("reason", "dead_letters"), desk.rows("state", "blocked_keys")) == ([("no_handler",)] * 2, [])


def test_a_killed_worker_is_live_only_while_its_heartbeat_is_recent(desk):
    start_new_worker(old_worker(desk))
    unseen_for(desk, 31)
    assert desk.deliver(returned(desk, "1")) == ["ignored"]
    desk.run(desk.store.inbox.works_for(desk.config.number, "shop", "new"))
    assert desk.deliver(returned(desk, "2")) == ["parked"]


def test_a_retry_and_a_message_from_a_queue_wait_for_the_new_worker_too(desk):
    desk.declare(lambda event, ctx: 1 / 0, event=Returned)
    assert desk.deliver(returned(desk, "1")) == ["parked"]
    start_new_worker(old_worker(desk))
    assert desk.retry_keys() == [("1", "parked")]
    record = returned(desk, "2", "o2")
    assert desk.deliver(msgspec.structs.replace(record, origin=record.origin._replace(topic="queue:returns"))) == ["parked"]
    assert desk.rows("id, attempts, reason", "parked") == [("1", 1, "no_handler"), ("2", 0, "no_handler")]


def test_only_a_batch_with_unknown_types_costs_a_statement(desk, monkeypatch):
    reads, read = [], worker_types.read
    monkeypatch.setattr(worker_types, "read", lambda *arguments: reads.append(1) or read(*arguments))
    assert old_worker(desk).deliver(desk.record("1")) == ["processed"]
    assert reads == []
    assert desk.deliver(*(desk.record(f"n{n}", type=f"noted.{n}") for n in range(5))) == ["ignored"] * 5
    assert reads == [1]
