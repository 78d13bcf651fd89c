"""The whole worker: threads, a memory broker, a real database."""

from __future__ import annotations

import asyncio
import threading
import uuid
import zlib
from collections.abc import Iterator
from typing import Any

import pytest

from bothends import ConfigError, Retry, Transient
from bothends.brokers.contract import Broker
from bothends.brokers.memory import MemoryBroker
from bothends.engine.worker import Worker
from bothends.engine.worker.abandoned_threads import ABANDONED_MAX
from bothends.engine.worker.events import MessageFailed
from bothends.engine.worker.in_flight import InFlightTracker, WorkerPhase
from bothends.errors import PositionLost
from bothends.features import wiring
from tests.engine.worker.conftest import TOPIC, Desk, Placed
from tests.engine.worker.looking import assigned, look, paused, unacknowledged
from tests.engine.worker.simulated import Stage
from tests.engine.worker.working import Retirement, Run, fast_time, join, lag, publish, real_time, set_back, working
from tests.waiting import HANG_S, until

pytestmark = fast_time


@pytest.fixture
def broker() -> Iterator[Broker]:
    broker = MemoryBroker(f"memory://{uuid.uuid4().hex}")
    broker.create_topic(TOPIC, 4)
    yield broker
    broker.close()


@pytest.mark.slow
def test_everything_is_handled_once_and_acknowledged(desk: Desk, broker: Broker) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx), concurrency=3)
    messages = [(str(n), f"k{n % 17}") for n in range(300)]
    publish(broker, desk, messages)
    publish(broker, desk, messages[:100])
    with working(desk, broker):
        until(lambda: lag(desk, broker) == 0)
    effects = desk.effects()
    assert sorted(effects, key=int) == [id for id, _ in messages]
    for key in range(17):
        mine = [int(id) for id in effects if int(id) % 17 == key]
        assert mine == sorted(mine)
    assert desk.rows("id", "runs") == []


@pytest.mark.slow
def test_a_failing_key_waits_and_comes_back_in_order(desk: Desk, broker: Broker) -> None:
    fails = 2

    def handler(event: Placed, ctx: Any) -> None:
        if ctx.message.id == "1" and ctx.attempt <= fails:
            raise Transient("not yet")
        desk.note(ctx)

    desk.declare(handler, retry=Retry(attempts=5, first_s=0.05))
    publish(broker, desk, [("1", "k"), ("2", "k"), ("3", "other"), ("4", "k")])
    with working(desk, broker):
        until(lambda: len(desk.effects()) == 4)
        publish(broker, desk, [("5", "k")])
        until(lambda: len(desk.effects()) == 5)
    effects = desk.effects()
    assert [id for id in effects if id != "3"] == ["1", "2", "4", "5"]
    assert dict(desk.attempts())["1"] == 3


def test_each_failed_run_is_told_with_its_error(desk: Desk, broker: Broker) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        if ctx.message.id == "1":
            raise ValueError("no such shelf")
        desk.note(ctx)

    told: list[object] = []
    desk.declare(handler, retry=Retry(attempts=2, first_s=0.05, then="hold"))
    publish(broker, desk, [("1", "k"), ("2", "k"), ("3", "other")])
    with working(desk, broker, observe=told.append):
        until(lambda: any(isinstance(record, MessageFailed) and record.outcome == "dead" for record in told))
        until(lambda: desk.effects() == ["3"])
    failed = [record for record in told if isinstance(record, MessageFailed)]
    assert [(f.id, f.outcome, f.attempts) for f in failed] == [("1", "parked", 1), ("1", "dead", 2)]
    assert all("no such shelf" in f.error and f.fingerprint for f in failed)


@pytest.mark.slow
@real_time
def test_coroutine_handlers_run_on_the_one_loop(desk: Desk, broker: Broker) -> None:
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    loops: set[Any] = set()

    async def handler(event: Placed, ctx: Any) -> None:
        loops.add(asyncio.get_running_loop())
        mark = "%s" if desk.store.dialect.name == "postgresql" else "?"
        await ctx.connection.execute(
            f"insert into log (consumer, id, attempt) values ({mark}, {mark}, {mark})",
            (desk.service.name, ctx.message.id, ctx.attempt),
        )

    desk.declare(handler)
    publish(broker, desk, [(str(n), f"k{n % 7}") for n in range(100)])
    with working(desk, broker, loop=loop):
        until(lambda: lag(desk, broker) == 0)
    assert sorted(map(int, desk.effects())) == list(range(100))
    assert loops == {loop}
    loop.call_soon_threadsafe(loop.stop)
    join(thread)
    loop.close()


@pytest.mark.slow
@pytest.mark.alone
@real_time
def test_a_sync_handler_that_is_stuck_is_abandoned_and_the_others_go_on(desk: Desk, broker: Broker) -> None:
    release = threading.Event()
    retirement = Retirement()

    def handler(event: Placed, ctx: Any) -> None:
        if event.order == "stuck" and ctx.attempt == 1:
            desk.note(ctx)
            release.wait(30)
        desk.note(ctx)

    desk.declare(handler, timeout_s=0.3, concurrency=1, retry=Retry(attempts=3, first_s=0.05))
    publish(broker, desk, [("1", "a"), ("2", "stuck"), ("3", "b"), ("4", "stuck")])
    with working(desk, broker, retire_process=retirement):
        until(lambda: len(desk.effects()) == 4)
        release.set()
        until(lambda: lag(desk, broker) == 0)
    assert sorted(desk.effects()) == ["1", "2", "3", "4"]
    assert dict(desk.attempts())["2"] == 2
    assert not retirement.is_asked


@pytest.mark.slow
@pytest.mark.alone
@real_time
def test_handlers_that_ended_after_their_timeout_do_not_add_up_to_a_restart(desk: Desk, broker: Broker) -> None:
    retirement = Retirement()
    told: list[object] = []

    def handler(event: Placed, ctx: Any) -> None:
        until(
            lambda: sum(isinstance(one, MessageFailed) for one in told) > int(ctx.message.id)
        )  # until its own timeout is reported

    desk.declare(handler, timeout_s=0.1, concurrency=1, retry=Retry(attempts=1, then="pass"))
    publish(broker, desk, [(str(n), "k") for n in range(ABANDONED_MAX + 1)])
    with working(desk, broker, retire_process=retirement, observe=told.append) as worker:
        until(lambda: lag(desk, broker) == 0)
        assert not retirement.is_asked
        until(lambda: not worker._slots.abandoned_threads.by_slot)
    assert desk.rows("reason", "dead_letters") == [("handler_timeout",)] * (ABANDONED_MAX + 1)


@pytest.mark.slow
@pytest.mark.alone
@real_time
def test_with_four_stuck_handlers_the_process_retires(desk: Desk, broker: Broker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.engine.worker.abandoned_threads._GRACE_S", 0.1)
    release = threading.Event()
    retirement = Retirement()
    desk.declare(lambda event, ctx: release.wait(30), timeout_s=0.1, concurrency=1, retry=Retry(attempts=1))
    publish(broker, desk, [(str(n), f"k{n}") for n in range(ABANDONED_MAX)])
    with working(desk, broker, retire_process=retirement):
        until(lambda: retirement.is_asked)
    release.set()
    assert {reason for (reason,) in desk.rows("reason", "dead_letters")} == {"handler_timeout"}


@pytest.mark.slow
@pytest.mark.alone
@real_time
def test_many_timeouts_in_a_row_retire_the_process_before_their_threads_count_as_stuck(
    desk: Desk,
    broker: Broker,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("bothends.engine.worker.abandoned_threads._GRACE_S", 1000.0)
    monkeypatch.setattr("bothends.engine.worker.abandoned_threads._ENDING_MAX", 2)
    release = threading.Event()
    retirement = Retirement()
    desk.declare(lambda event, ctx: release.wait(30), timeout_s=0.1, concurrency=1, retry=Retry(attempts=1))
    publish(broker, desk, [(str(n), f"k{n}") for n in range(3)])
    with working(desk, broker, retire_process=retirement):
        until(lambda: retirement.is_asked)
    release.set()


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_without_a_supervisor_stuck_handlers_stop_the_intake_until_they_end(desk: Desk, broker: Broker) -> None:
    release = threading.Event()

    def handler(event: Placed, ctx: Any) -> None:
        if event.order == "stuck":
            assert release.wait(2 * HANG_S)
        desk.note(ctx)

    desk.declare(handler, timeout_s=0.1, batch_max=1, retry=Retry(attempts=1, then="pass"))
    publish(broker, desk, [(str(n), "stuck") for n in range(ABANDONED_MAX)])
    with working(desk, broker) as worker:
        assert until(worker.problem).startswith("too many handlers are stuck")
        publish(broker, desk, [("later", "a")])
        turn = worker.loop_count
        until(lambda: worker.loop_count > turn + 10)
        assert paused(worker) == assigned(worker) != set()
        assert (desk.effects(), lag(desk, broker)) == ([], 1)
        release.set()
        until(lambda: lag(desk, broker) == 0)
        assert worker.problem() is None
    assert desk.effects() == ["later"]
    assert desk.rows("reason", "dead_letters") == [("handler_timeout",)] * ABANDONED_MAX
    assert Stage.current.errors.pop().startswith("too_many_handlers_stuck")  # the stage allows no other critical line


def test_stopping_finishes_what_runs_and_leaves_the_rest(desk: Desk, broker: Broker) -> None:
    entered, release = threading.Event(), threading.Event()

    def handler(event: Placed, ctx: Any) -> None:
        entered.set()
        assert release.wait(HANG_S)
        desk.note(ctx)

    desk.declare(handler, concurrency=1, batch_max=1)
    publish(broker, desk, [("1", "a"), ("2", "a"), ("3", "a")])
    run_ = Run(desk, broker)
    assert entered.wait(HANG_S)
    run_.ask_to_stop()
    until(lambda: look(run_.worker, lambda in_flight: in_flight.phase is WorkerPhase.STOPPING))
    release.set()
    run_.stop()
    assert desk.effects() == ["1"]
    assert desk.rows("id", "runs") == []
    with working(desk, broker):
        until(lambda: lag(desk, broker) == 0)
    assert desk.attempts() == [("1", 1), ("2", 1), ("3", 1)]


@pytest.mark.slow
def test_a_handler_longer_than_the_stop_is_released_uncounted_and_never_commits(desk: Desk, broker: Broker) -> None:
    entered, release = threading.Event(), threading.Event()

    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        if not release.is_set():
            entered.set()
            release.wait(2 * HANG_S)  # a stop that waited for it would hang

    desk.declare(handler, concurrency=1, timeout_s=2 * HANG_S)
    publish(broker, desk, [("1", "a")])
    run_ = Run(desk, broker, stop_timeout_s=0.2)
    assert entered.wait(HANG_S)
    run_.stop()
    release.set()
    assert desk.effects() == []
    assert desk.run(desk.store.inbox.open_runs(desk.config.number, "next")) == []  # a stop is no crash
    with working(desk, broker):
        until(lambda: lag(desk, broker) == 0)
    assert desk.attempts() == [("1", 1)]


@pytest.mark.slow
def test_two_workers_share_the_partitions_and_a_hand_over_doubles_nothing(desk: Desk, broker: Broker) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx), concurrency=2)
    publish(broker, desk, [(str(n), f"k{n % 29}") for n in range(400)])
    first = Run(desk, broker, member="m-0")
    second = Run(desk, broker, member="m-1")
    publish(broker, desk, [(str(n), f"k{n % 29}") for n in range(400, 800)])
    first.stop()
    until(lambda: lag(desk, broker) == 0)
    second.stop()
    effects = desk.effects()
    assert sorted(map(int, effects)) == list(range(800))
    for key in range(29):
        mine = [int(id) for id in effects if int(id) % 29 == key]
        assert mine == sorted(mine)


def test_the_position_never_passes_a_message_that_is_not_committed(desk: Desk, broker: Broker) -> None:
    entered, release = threading.Event(), threading.Event()

    def handler(event: Placed, ctx: Any) -> None:
        if event.order == "slow":
            entered.set()
            assert release.wait(HANG_S)
        desk.note(ctx)

    desk.declare(handler, concurrency=4, batch_max=1, timeout_s=HANG_S)
    single = MemoryBroker(f"memory://{uuid.uuid4().hex}")
    single.create_topic(TOPIC, 1)
    publish(single, desk, [("0", "slow"), *((str(n), f"k{n}") for n in range(1, 30))])
    quick = 30 - sum(1 for n in range(30) if n == 0 or _thread(desk, f"k{n}", 4) == _thread(desk, "slow", 4))
    if desk.store.dialect.name == "sqlite":
        quick = 0  # one writer: the slow handler holds the file
    run_ = Run(desk, single)
    assert entered.wait(HANG_S)
    until(lambda: len(desk.effects()) >= quick)
    assert [row.position for row in single.lag(desk.consumer.name, [TOPIC])] == [0]
    release.set()
    until(lambda: lag(desk, single) == 0)
    run_.stop()
    assert sorted(map(int, desk.effects())) == list(range(30))
    single.close()


def _thread(desk: Desk, key: str, count: int) -> int:
    return zlib.crc32(key.encode(), zlib.crc32(TOPIC.encode())) % count


@pytest.mark.slow
def test_everything_redelivered_changes_nothing(desk: Desk, broker: Broker) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx))
    publish(broker, desk, [(str(n), f"k{n % 5}") for n in range(50)])
    with working(desk, broker):
        until(lambda: lag(desk, broker) == 0)
    set_back(desk, broker)
    assert lag(desk, broker) == 50
    with working(desk, broker) as worker:
        until(lambda: lag(desk, broker) == 0)
        assert worker.group == desk.consumer.name
    assert sorted(map(int, desk.effects())) == list(range(50))


@pytest.mark.slow
def test_a_retry_changes_neither_body_nor_headers(desk: Desk, broker: Broker) -> None:
    seen: list[tuple[int, Any, bytes | None]] = []

    def handler(event: Placed, ctx: Any) -> None:
        if event.order == "bad":
            seen.append((ctx.attempt, tuple(ctx.message.headers), ctx.message.body))
            if ctx.attempt < 6:
                raise ValueError("x" * 10_000)
        desk.note(ctx)

    desk.declare(handler, retry=Retry(attempts=6, first_s=0.02))
    publish(broker, desk, [("1", "bad"), ("2", "bad-not"), ("3", "c")])
    with working(desk, broker):
        until(lambda: len(desk.effects()) == 3)
    attempts = [attempt for attempt, _, _ in seen]
    assert attempts[-6:] == [1, 2, 3, 4, 5, 6]
    assert attempts[:-6] in ([], [1])  # where it ran behind another one first
    assert len({(headers, body) for _, headers, body in seen}) == 1
    assert desk.rows("id", "parked") == []


def test_nothing_runs_before_the_start_markers_of_dead_workers_are_read(
    desk: Desk,
    broker: Broker,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Meanwhile the crew looks for work, and must not find the message that ended the last process."""
    ran: list[str] = []
    early: list[bool] = []
    looks: list[tuple[InFlightTracker, int, object]] = []
    inbox = type(desk.store.inbox)
    read, next_slot = inbox.open_runs, InFlightTracker.next_slot

    def look(in_flight: InFlightTracker) -> int | None:
        place = next_slot(in_flight)
        looks.append((in_flight, len(in_flight), place is not None))
        return place

    def open_runs(self: Any, *arguments: Any) -> Any:
        until(lambda: bool(looks))
        if looks[0][0].partitions:
            until(lambda: any(waiting for _, waiting, _ in looks))
            early.append(any(work for _, _, work in looks))
        return (yield from read(self, *arguments))

    monkeypatch.setattr(InFlightTracker, "next_slot", look)
    monkeypatch.setattr(inbox, "open_runs", open_runs)
    desk.declare(lambda event, ctx: ran.append(ctx.message.id), concurrency=1)
    publish(broker, desk, [("1", "a")])
    with working(desk, broker):
        until(lambda: lag(desk, broker) == 0)
    assert (ran, set(early)) == (["1"], {False})


def test_a_consumer_that_an_operator_paused_takes_nothing(desk: Desk, broker: Broker) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx))
    number = desk.config.number
    true = "true" if desk.store.dialect.name == "postgresql" else "1"
    desk.sql(f"update {desk.table('consumers')} set paused = {true} where id = :id returning id", id=number)
    with working(desk, broker) as worker:
        until(lambda: assigned(worker) == paused(worker) != set())
        publish(broker, desk, [("1", "a")])
        false = "false" if desk.store.dialect.name == "postgresql" else "0"
        assert desk.effects() == []
        desk.sql(f"update {desk.table('consumers')} set paused = {false} where id = :id returning id", id=number)
        until(lambda: lag(desk, broker) == 0)
    assert desk.effects() == ["1"]


@pytest.mark.slow
@pytest.mark.parametrize("reports", [True, False], ids=["quick maintenance", "late maintenance"])
def test_a_restart_does_not_let_a_paused_consumer_take_its_backlog(
    desk: Desk,
    broker: Broker,
    reports: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx))
    desk.sql(f"update {desk.table('consumers')} set paused = true where id = :id returning id", id=desk.config.number)
    publish(broker, desk, [("1", "a")])
    if not reports:
        monkeypatch.setattr("bothends.engine.worker.maintenance.ConsumerMaintenance.apply_poll_result", lambda *_, **__: None)
    with working(desk, broker) as worker:
        until(lambda: bool(assigned(worker)))
        turn = worker.loop_count
        until(lambda: worker.loop_count > turn)
        assert (unacknowledged(worker), desk.effects()) == (0, [])


def test_a_position_that_the_broker_forgot_stops_the_consumer(desk: Desk, broker: Broker) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx))
    publish(broker, desk, [("1", "k")])
    with working(desk, broker):
        until(lambda: lag(desk, broker) == 0)
    other = MemoryBroker(f"memory://{uuid.uuid4().hex}")
    other.create_topic(TOPIC, 4)
    with pytest.raises(PositionLost), working(desk, other) as worker:
        until(lambda: worker._subscription is None)
    other.close()


def test_what_can_never_work_is_refused(desk: Desk, broker: Broker) -> None:
    with pytest.raises(ConfigError, match="no handler"):
        Worker(desk.consumer, desk.store, broker, features=wiring).run(threading.Event(), threading.Event())

    async def handler(event: Placed) -> None: ...

    desk.declare(handler)
    with pytest.raises(ConfigError, match="event loop"):
        Worker(desk.consumer, desk.store, broker, features=wiring).run(threading.Event(), threading.Event())


@pytest.mark.slow
@pytest.mark.alone
@pytest.mark.parametrize("stuck", [True, False])
@real_time
def test_a_batch_handler_that_is_stuck_or_fails_with_several_goes_on_one_by_one(
    desk: Desk, broker: Broker, stuck: bool
) -> None:
    release = threading.Event()
    calls: list[int] = []
    told: list[object] = []

    def handler(events: list[Placed], ctx: Any) -> None:
        calls.append(len(events))
        desk.note_all(ctx)
        if len(events) > 1:
            if stuck:
                release.wait(30)
            raise ValueError("together")

    desk.declare_batch(handler, timeout_s=0.3 if stuck else 30, concurrency=1)
    # Before it starts, so that one poll has all. The first of its type runs alone, to be measured.
    publish(broker, desk, [("0", "k"), ("1", "k"), ("2", "k"), ("3", "k")])
    with working(desk, broker, observe=told.append, transaction_s=60) as worker:
        until(lambda: len(desk.effects()) == 4)
        until(lambda: lag(desk, broker) == 0)
        assert len(worker._slots.abandoned_threads.by_slot) == stuck
        release.set()
    assert calls == [1, 3, 1, 1, 1]
    assert desk.attempts() == [("0", 1), ("1", 1), ("2", 1), ("3", 1)]
    said = "HandlerTimeout: the handler ran longer than timeout_s=0.3" if stuck else "ValueError: together"
    (failed,) = [one for one in told if isinstance(one, MessageFailed)]
    assert (failed.outcome, failed.error) == ("apart", f"with 3 messages: {said}")


@pytest.mark.slow
def test_duplicates_are_counted_by_their_cause(desk: Desk, broker: Broker) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx))
    messages = [(str(n), "k") for n in range(30)]
    publish(broker, desk, messages)
    publish(broker, desk, messages[:20])
    with working(desk, broker):
        until(lambda: lag(desk, broker) == 0)
    set_back(desk, broker)
    with working(desk, broker):
        until(lambda: lag(desk, broker) == 0)
    counts = desk.sql(
        f"select sum(handled), sum(copies), sum(redelivered) from {desk.table('consumer_hours')} where consumer = :consumer",
        consumer=desk.config.number,
    )
    assert [int(count) for count in counts[0]] == [30, 20, 50]


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_a_function_that_is_registered_on_the_connection_to_sqlite_stays(desk: Desk, broker: Broker) -> None:
    answers: list[int] = []

    def handler(event: Placed, ctx: Any) -> None:
        if ctx.message.id == "1":
            ctx.connection.create_function("answer", 0, lambda: 42)
        answers.extend(ctx.connection.execute("select answer()").fetchone())

    desk.declare(handler, retry=Retry(attempts=1))
    with working(desk, broker) as worker:
        for count, id in enumerate("12", 1):
            publish(broker, desk, [(id, "a")])
            until(lambda count=count: len(desk.rows("id", "inbox")) == count and not worker._slots._running)
            assert len(worker.host.lender) == 0, "another consumer could borrow its connection"
    assert answers == [42, 42]
