"""In a rolling release, a worker parks the event types that only another live worker of its consumer handles."""

import uuid
from contextlib import closing
from dataclasses import dataclass
from types import SimpleNamespace

import msgspec

from bothends import Retry, event
from bothends.brokers.memory import MemoryBroker
from bothends.engine.worker import outcome_counts
from bothends.stores import meta, worker_types
from bothends.stores.consumers import seen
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


def unseen_for(desk, seconds, worker="new"):
    """Makes a worker's last start or stop older."""
    name = meta.handles_row(desk.config.number, worker)
    [(value,)] = desk.run(one(desk.store.admin.sql("select value from {s}.meta where name = :name", name=name))).rows
    at, fields = value.split(" ", 1)
    update = "update {s}.meta set value = :value where name = :name"
    desk.run(one(desk.store.admin.change(update, name=name, value=f"{float(at) - seconds} {fields}")))


def start_own_worker(desk, name="own"):
    desk.run(worker_types.note_start(desk.store.admin, desk.config.number, name, desk.consumer.handlers))


def watch_for(desk, seconds):
    desk.run(worker_types.forget_absent(desk.store.admin, desk.config.number, "own", desk.consumer.handlers, watched_s=seconds))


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
    start_own_worker(old_worker(desk, retry=Retry(then="hold")))
    unseen_for(desk, 1, "own")
    start_new_worker(desk)
    assert desk.deliver(returned(desk, "1"), returned(desk, "2"), desk.record("3")) == ["parked"] * 3
    assert not desk.run(desk.store.inbox.wake_schema(desk.config.number, desk.consumer.handlers))
    stop_new_worker(desk)
    start_own_worker(desk, "restarted")
    unseen_for(desk, 500)
    watch_for(desk, 600)
    assert desk.retry_keys(forward_s=601) == [("1", "parked")]
    unseen_for(desk, 101)
    watch_for(desk, 600)
    assert desk.retry_keys(forward_s=101) == [("1", "dead"), ("2", "dead"), ("3", "processed")]
    assert (desk.rows("reason", "dead_letters"), desk.rows("state", "blocked_keys")) == ([("no_handler",)] * 2, [])


def test_an_outage_does_not_count_as_the_new_workers_absence(desk):
    start_new_worker(old_worker(desk))
    unseen_for(desk, 3_600)
    start_own_worker(desk)
    desk.run(desk.store.inbox.works_for(desk.config.number, "shop", "own"))
    assert desk.deliver(returned(desk, "1")) == ["parked"]
    watch_for(desk, 599)
    assert desk.retry_keys() == [("1", "parked")]
    watch_for(desk, 600)
    assert desk.deliver(returned(desk, "2", "o2")) == ["ignored"]


@fast_time
def test_a_worker_forgets_a_killed_one_and_restores_its_own_row(desk, monkeypatch):
    monkeypatch.setattr("bothends.engine.worker.maintenance_thread._APPLICATIONS_S", 0.0)
    start_new_worker(old_worker(desk))
    monkeypatch.setattr(worker_types, "AWAITED_S", 0.0)
    monkeypatch.setattr(worker_types, "note_start", lambda *_: iter_nothing())

    def known():
        return [worker.types for worker in desk.run(worker_types.read(desk.store.admin, desk.config.number)).values()]

    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        with working(desk, broker):
            until(lambda: known() == [["order.placed"]])


def iter_nothing():
    yield from ()


def test_a_removed_handler_blocks_no_key_once_its_workers_have_stopped(desk):
    start_new_worker(old_worker(desk))  # here, the worker with the handler is the earlier release
    unseen_for(desk, 1)
    start_own_worker(desk)
    assert desk.deliver(returned(desk, "1"), desk.record("2"), returned(desk, "3")) == ["parked"] * 3
    stop_new_worker(desk)
    assert desk.retry_keys(forward_s=6) == [("1", "ignored"), ("2", "processed"), ("3", "ignored")]
    assert desk.rows("reason", "dead_letters") == desk.rows("state", "blocked_keys") == []
    assert list(desk.run(seen(desk.store.admin, "ignored", desk.config.number))) == ["order.returned"]
    desk.declare(lambda event, ctx: desk.note(ctx), event=Returned)
    assert desk.deliver(returned(desk, "1")) == ["processed"]  # as after a reset


@fast_time
def test_a_worker_stores_when_it_ignored_an_event_and_not_when_it_reported_that(desk, monkeypatch):
    def record(age_s):
        desk.run(desk.store.inbox.ignored(desk.config.number, {"order.returned": age_s}))

    def ages_s():
        return list(desk.run(seen(desk.store.admin, "ignored", desk.config.number)).values())

    monkeypatch.setattr(outcome_counts, "time", SimpleNamespace(monotonic=lambda: -5_000.0), raising=False)
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        with working(desk.declare(lambda event, ctx: None, event=Returned), broker):
            publish(broker, desk, [("0", "o1")])
            assert until(ages_s)[0] > 4_000
    record(2_000)
    record(3_000)
    assert 1_999 < ages_s()[0] < 3_000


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
