"""Limits in the engine: who runs, who waits, and what takes a slot."""

from __future__ import annotations

import json
import threading
import time
import uuid
from dataclasses import dataclass, replace

import pytest

from bothends import ConfigError, Limit, Retry, Service, event
from bothends.admin import status
from bothends.base.system.processes import this_process
from bothends.brokers.memory import MemoryBroker
from bothends.core.capacity import ParkedMessageLimits
from bothends.core.limits import AppliedLimit, RateAndConcurrencyBounds
from bothends.engine.handling.transactions.batch_sizer import BatchSizer
from bothends.engine.handling.transactions.wait_queue_waker import ParkedKeyScheduler
from bothends.features.limits.counters import LimitSlotAllocator
from bothends.features.limits.gate import LimitGate, limit_gates
from bothends.service import check_receivers
from bothends.stores.limits.counter_rows import store_override
from bothends.testing import Harness
from tests.engine.worker.conftest import TOPIC, Desk, Placed
from tests.engine.worker.looking import assigned, paused
from tests.engine.worker.working import Retirement, fast_time, lag, publish, time_out, working
from tests.features.requests.test_expired_requests import Cancel
from tests.waiting import HANG_S, until

HOUR_S = 3_900


def limit(**numbers):
    """Tests share a database, so each has a name of its own."""
    return Limit(f"l{uuid.uuid4().hex}", **numbers)


def limited(desk, *limits, handler=None, **options):
    desk.declare(handler or (lambda event, ctx: desk.note(ctx)), limit=limits, **options)
    desk._config = replace(desk.config, gates=limit_gates(desk.consumer))


def of(desk, tenant, id, key=None):
    """``amount`` stands for the tenant."""
    return desk.record(id, key or id, body=json.dumps({"order": key or id, "amount": tenant}).encode())


def after(desk, seconds):
    desk.forward(seconds)
    desk.run(ParkedKeyScheduler(desk.config).wake_all_lines())
    return [id for id, outcome in desk.retry_keys(forward_s=0.01) if outcome == "processed"]


@pytest.mark.slow
def test_a_tenant_over_its_limit_waits_its_turn_and_others_pass(desk):
    limited(desk, limit(rate="1/h", by="amount"))
    records = [of(desk, 1, "a1"), of(desk, 1, "a2", "z"), of(desk, 1, "a3", "y"), of(desk, 1, "a4", "z"), of(desk, 2, "b1")]
    assert desk.deliver(*records) == ["processed", "parked", "parked", "parked", "processed"]
    assert after(desk, 3_600) == []
    desk.forward(300)
    assert desk.deliver(of(desk, 1, "a5")) == ["parked"], "a slot is free, but not for a newcomer"
    assert [after(desk, HOUR_S) for _ in range(5)] == [["a2"], ["a3"], ["a4"], ["a5"], []]
    assert {attempt for _, attempt in desk.attempts()} == {1}


def test_each_run_takes_a_slot_and_a_duplicate_takes_none(desk):
    def handler(event, ctx):
        if (ctx.message.id, ctx.attempt) == ("b", 1):
            raise ValueError
        desk.note(ctx)

    limited(desk, limit(rate="1/h"), handler=handler, retry=Retry(first_s=1))
    first = desk.record("a", "a")
    desk.deliver(first)
    desk.forward(HOUR_S)
    assert desk.deliver(first, desk.record("b", "b")) == ["duplicate", "parked"]
    assert desk.rows("attempts", "parked") == [(1,)]
    assert after(desk, 60) == []
    assert desk.rows("state", "blocked_keys") == [("waiting",)]
    assert after(desk, HOUR_S) == ["b"]
    assert desk.attempts() == [("a", 1), ("b", 2)]


def test_a_run_that_is_rolled_back_takes_a_new_slot(desk):
    calls = []

    def handler(event, ctx):
        calls.append(ctx.message.id)
        desk.note(ctx)
        if ctx.message.id == "b":
            raise ValueError

    limited(desk, limit(rate="75/d"), handler=handler)  # two may run at once
    assert desk.deliver(desk.record("a", "a"), desk.record("b", "b")) == ["processed", "parked"]
    assert calls == ["a", "b"], "b would run again alone"


def test_running_counts_the_runs_of_live_workers_and_ends_with_the_commit(desk, monkeypatch):
    seen = []

    def handler(event, ctx):
        if ctx.message.id == "a1":
            seen.extend(desk.deliver(of(desk, 1, "a2"), of(desk, 2, "b1")))
            monkeypatch.setattr("bothends.stores.limits.counter_rows.lives", lambda *_: False)
            seen.extend(after(desk, 1))
            monkeypatch.undo()
        ctx.begin()
        desk.note(ctx)

    desk.worker = this_process(desk.store.dialect.has_server)
    limited(desk, limit(running=1, by="amount"), handler=handler, effects=True)
    desk.run(desk.store.sessions.open(desk.connection.driver, 60.0))
    assert desk.deliver(of(desk, 1, "a1")) == ["processed"]
    assert seen == ["parked", "processed", "a2"]
    assert desk.deliver(of(desk, 1, "a3")) == ["processed"]


@pytest.mark.parametrize("store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True)
def test_a_slot_outlasts_its_workers_connections_by_half_a_lease(desk):
    """A restart of the database ends the connections of all workers, and none of their runs."""
    desk.declare(lambda event, ctx: None, limit=(one := limit(running=1)))
    counters, inbox, now_s = LimitSlotAllocator(desk.consumer, may_pause=True), desk.store.inbox, 100.0
    config = replace(desk.config, lease_s=10.0, batch_sizer=BatchSizer(clock=lambda: now_s))
    line = AppliedLimit(one.name).line
    marker = desk.run(inbox.mark_start(config.number, "on another host", '[["shop","a"]]'))
    desk.run(inbox.note_running(marker, [AppliedLimit.of_line(line).counter]))
    free = []
    for now_s in (100.0, 104.9, 105.0):  # noqa: B007
        free.append(desk.run(counters.find_room(config, [line]))[line].keys)
    assert free == [0, 0, 1]


def test_an_operators_numbers_count_at_once_and_old_counters_go(desk):
    limited(desk, hourly := limit(rate="1/h"))
    desk.deliver(desk.record("a", "a"), desk.record("b", "b"))
    desk.run(store_override(desk.store.admin, hourly.name, RateAndConcurrencyBounds("1/s")))
    assert after(desk, 2) == ["b"]
    counters = f"select name from {desk.table('limit_counters')} where name = '{hourly.name}:'"
    desk.run(desk.store.inbox.sweep_counters())
    assert desk.sql(counters)
    desk.forward(100)
    desk.run(desk.store.inbox.sweep_counters())
    assert not desk.sql(counters)


@pytest.mark.parametrize("by", [lambda event: 1 / 0, lambda event: [1]], ids=["raises", "list"])
def test_a_message_whose_value_cannot_be_read_is_dead(desk, by):
    limited(desk, limit(rate="1/h", by=by))
    assert desk.deliver(desk.record("a")) == ["dead"]
    [(reason, error)] = desk.rows("reason, error", "dead_letters")
    assert (reason, "by= of the limit" in error) == ("schema", True)


@pytest.mark.parametrize(("redact", "is_stored"), [([], True), (["email"], True), (["amount"], False)])
def test_a_redacted_value_is_not_stored_with_its_line(desk, redact, is_stored):
    desk.service = Service(desk.service.name, redact=redact)
    limited(desk, limit(rate="1/h", by="amount"))
    desk.deliver(of(desk, 123456789012, "a"), of(desk, 123456789012, "b"))
    [(line,)] = desk.rows("line", "blocked_keys")
    assert ("123456789012" in line) is is_stored


def test_what_cannot_work_is_refused():
    service, hourly = Service("shop"), Limit("api", rate="1/h")
    with pytest.raises(ConfigError, match="at_most_once"):
        service.consumer("a", at_most_once=True, limit=hourly).handle(Placed)(lambda event: None)
    with pytest.raises(ConfigError, match="'tenant' is not an attribute of Placed"):
        service.consumer("b").handle(Placed, limit=Limit("t", running=1, by="tenant"))(lambda event: None)
    with pytest.raises(ConfigError, match="is not a Limit"):
        service.consumer("c", limit="100/s")
    service.consumer("d", limit=Limit("api", rate="2/h"))
    with pytest.raises(ConfigError, match=r"api is 1/h in shop\.a, but 2/h in shop\.d"):
        check_receivers([service])


def test_a_harness_moves_its_clock_until_all_have_run():
    @event("limits.synced", topic="syncs")
    @dataclass
    class Synced:
        number: int

    service, ran = Service("crm"), []

    @service.consumer("sync", limit=Limit("api", rate="1/min")).handle(Synced)
    async def sync(synced):
        ran.append(synced.number)

    with Harness(service) as harness:
        db = harness.connection()
        db.execute("begin")
        for number in range(110):
            service.outbox.add(db, Synced(number))
        db.commit()
        harness.settle()
        assert harness._stage.clock.forwarded_s > 109 * 60
    assert ran == list(range(110))


@pytest.fixture
def broker():
    broker = MemoryBroker(f"memory://{uuid.uuid4().hex}")
    broker.create_topic(TOPIC, 2)
    yield broker
    broker.close()


def numbers(desk):
    return next(row for row in desk.run(status.consumer_status(desk.store.admin)) if row["consumer"] == desk.consumer.name)


@fast_time
@pytest.mark.parametrize("by", [None, "amount"])
@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_a_worker_uses_a_rate_and_does_not_exceed_it(desk, broker, by):
    """The time is simulated."""
    times = []
    desk.declare(lambda event, ctx: times.append(time.monotonic()), limit=limit(rate="10/s", by=by))
    publish(broker, desk, [(str(n), f"k{n % 7}") for n in range(30)])
    with working(desk, broker):
        until(lambda: len(times) == 15)
        assert (numbers(desk)["waiting"] > 0) is (by is not None)
        until(lambda: len(times) == 30)
    assert min(later - earlier for earlier, later in zip(times, times[10:], strict=False)) >= 1
    assert times[-1] - times[0] <= 29 / 9


@fast_time
@pytest.mark.parametrize("kind", ["transaction", "effects", "once"])
def test_a_timed_out_thread_keeps_its_slot_until_it_ends(desk, broker, monkeypatch, kind):
    monkeypatch.setattr("bothends.engine.worker.abandoned_threads._GRACE_S", 0.1)
    may_end, seen, retirement = threading.Event(), [], Retirement()

    def call(id):
        seen.append(id)
        return id != "slow" or may_end.wait(10 * HANG_S)

    def handler(event, ctx):
        ctx.once("call", lambda key: call(ctx.message.id), result=bool) if kind == "once" else call(ctx.message.id)

    one = limit(running=1, by="amount")
    desk.declare(handler, effects=kind != "transaction", limit=one, timeout_s=HANG_S, retry=Retry(attempts=1))
    number = desk.config.number  # registers the consumer, which the slow handler's lock on SQLite would prevent
    publish(broker, desk, [("slow", "a")])
    with working(desk, broker, retire_process=retirement) as worker:
        try:
            until(lambda: seen)
            time_out(worker)
            until(lambda: desk.rows("id", "dead_letters"))
            assert desk.run(desk.store.inbox.open_runs(number, "a worker that joins")) == []
            assert desk.run(desk.store.running.begun([number])) == []
            publish(broker, desk, [("next", "b")])
            until(lambda: len(seen) > 1 or desk.rows("id", "parked"))
            assert seen == ["slow"]
            until(lambda: retirement.is_asked is (kind != "once"))
        finally:
            may_end.set()
        until(lambda: len(seen) > 1)
    assert desk.rows("id", "runs") == []


def test_the_slots_of_a_dead_workers_threads_are_deleted(desk):
    desk.run(desk.store.inbox.mark_start(desk.config.number, "on another host", "[]", alone=True))
    desk.run(desk.store.inbox.open_runs(desk.config.number, desk.worker))
    assert desk.rows("id", "runs") == []


@pytest.mark.slow
@fast_time
def test_waiting_messages_have_a_limit_of_their_own(desk, broker):
    desk.declare(lambda event, ctx: desk.note(ctx), limit=limit(rate="1/h", by="amount"))
    publish(broker, desk, [(str(n), f"k{n}") for n in range(21)])
    with working(desk, broker, room=ParkedMessageLimits(messages=5)):
        until(lambda: lag(desk, broker) == 0)
        assert [numbers(desk)[name] for name in ("waiting", "parked", "parked_keys", "parked_full")] == [20, 0, 0, False]
        publish(broker, desk, [(str(n), f"k{n}") for n in range(21, 51)])
        until(lambda: numbers(desk)["parked_full"])


@pytest.mark.slow
@fast_time
def test_a_line_that_is_older_than_a_day_does_not_become_due_as_a_whole(desk, broker):
    desk.declare(lambda event, ctx: desk.note(ctx), limit=limit(rate="1/30d", by="amount"))
    desk._config = replace(desk.config, gates=limit_gates(desk.consumer))
    assert desk.deliver(*(desk.record(str(n), f"k{n}") for n in range(3))) == ["processed", "parked", "parked"]
    desk.forward(80_000)
    before = desk.rows("next_at", "blocked_keys")
    with working(desk, broker):
        until(lambda: desk.rows("next_at", "blocked_keys")[0] > before[-1])
    assert desk.retry_keys(forward_s=80_000) == []


@pytest.mark.slow
@fast_time
def test_a_consumer_whose_slow_limit_all_messages_share_leaves_the_rest_with_the_broker(desk, broker, monkeypatch):
    monkeypatch.setattr("bothends.engine.worker.wait_queue_maintenance.PAUSING_KEYS", 3)
    desk.declare(lambda event, ctx: desk.note(ctx), limit=(hourly := limit(rate="1/h")))
    publish(broker, desk, [(str(n), f"k{n}") for n in range(4)])
    with working(desk, broker) as worker:
        until(lambda: assigned(worker) == paused(worker) != set())
        assert desk.rows("id", "runs") == []
        publish(broker, desk, [("later", "later")])
        desk.run(store_override(desk.store.admin, hourly.name, RateAndConcurrencyBounds("1000/s")))
        until(lambda: len(desk.effects()) == 5)


@pytest.mark.slow
@pytest.mark.parametrize("effects", [False, True])
def test_an_expired_request_takes_no_slot(desk, effects):
    """Else a backlog of them would use up the rate, while those behind it expire too."""
    ran = []
    limited(desk, limit(rate="1/h"), handler=lambda _, ctx: ran.append(ctx.message.id), event=Cancel, effects=effects)
    records = [
        desk.record(id, id, type="order.cancel", version=1, headers=[("ce_deadline", b"%d-01-01T00:00:00Z" % year)])
        for id, year in [("late", 2020), ("timely", 2030), ("later", 2020)]
    ]
    assert [desk.deliver(record) for record in records] == [["processed"]] * 3
    assert ran == ["timely"]


@pytest.fixture
def sharing(desk, monkeypatch):
    """Returns a function that gives two consumers one limit, with the gates of a worker."""
    monkeypatch.setattr("bothends.stores.limits.counter_rows.WAIT_LAPSES_S", 1e6)
    other = Desk(desk.store)

    def share(shared, handler=None, **options):
        for one in (desk, other):
            one.declare(handler or (lambda event, ctx: None), limit=shared, **options)
            one._config = replace(one.config, gates=limit_gates(one.consumer, lambda: False))
        return desk, other

    yield share
    other.close()


@pytest.mark.slow
def test_consumers_take_turns_at_a_rate_whoever_asks_first(sharing):
    greedy, other = sharing(limit(rate="1/h", by="amount"))
    assert greedy.deliver(*(of(greedy, 1, f"g{n}") for n in range(4))) == ["processed", *["parked"] * 3]
    assert other.deliver(*(of(other, 1, f"o{n}") for n in range(2))) == ["parked"] * 2
    ran = []
    for _ in range(5):
        ran += after(greedy, HOUR_S) + after(other, 0)
        assert after(other, 0) + after(greedy, 0) == []
    assert ran == ["o0", "g1", "o1", "g2", "g3"]


@pytest.mark.slow
@pytest.mark.parametrize("comes", [True, False])
def test_a_slot_of_running_is_left_for_a_consumer_that_was_refused_but_not_for_long(sharing, monkeypatch, comes):
    def handler(event, ctx):
        if ctx.message.id == "g1":
            assert other.deliver(of(other, 1, "o1")) == ["parked"]

    greedy, other = sharing(limit(running=1, by="amount"), handler, effects=True)
    greedy._config = replace(greedy.config, worker=this_process(greedy.store.dialect.has_server))
    greedy.run(greedy.store.sessions.open(greedy.connection.driver, 60.0))
    assert greedy.deliver(of(greedy, 1, "g1")) + greedy.deliver(of(greedy, 1, "g2")) == ["processed", "parked"]
    assert after(greedy, 0) == []
    if comes:
        assert after(other, 0) == ["o1"]
    else:
        monkeypatch.setattr("bothends.stores.limits.counter_rows.WAIT_LAPSES_S", 0)
    assert after(greedy, 0) == ["g2"]


@pytest.mark.slow
@pytest.mark.parametrize(("delays", "slots"), [(0, 1), (1, 2), (100, 3)])
@pytest.mark.parametrize("effects", [False, True])
def test_a_run_that_is_delayed_after_its_start_marker_takes_a_new_slot_at_most_twice(
    sharing, monkeypatch, effects, delays, slots
):
    calls, taken = [], []
    desk, _ = sharing(limit(rate="1000/h"), lambda event, ctx: calls.append(ctx.attempt), effects=effects)
    desk.config.batch_sizer.clock = lambda: 1_000.0 * min(len(taken), delays)
    confirm = LimitGate.confirm

    def confirm_slowly(*arguments):
        part = yield from confirm(*arguments)
        taken.append(part)
        return part

    monkeypatch.setattr(LimitGate, "confirm", confirm_slowly)
    assert desk.deliver(desk.record("a")) == ["processed"]
    assert (len(taken), calls, desk.rows("id", "runs")) == (slots, [1], [])
