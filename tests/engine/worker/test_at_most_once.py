"""``at_most_once``: whatever happens, no handler is called twice for a message."""

from __future__ import annotations

import threading
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from typing import Any

import pytest

from bothends.brokers.memory import MemoryBroker
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.commands import Released
from bothends.engine.handling.transactions.key_retry import ParkedKeyRetrier
from bothends.engine.handling.transactions.transaction import MessageProcessorBase
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.redrive import redrive
from bothends.engine.worker.work import WorkStall
from bothends.errors import StoreUnavailable
from bothends.stores.transactions import in_transaction
from tests.engine.worker.conftest import LEASE_S, TOPIC, Desk, Placed
from tests.engine.worker.looking import look
from tests.engine.worker.working import Run, fast_time, lag, publish, return_when_abandoned, time_out, working
from tests.waiting import HANG_S, until

POSTGRESQL = pytest.mark.parametrize(
    "store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True
)


def counting(desk: Desk, bad: Callable[[Any], None]) -> Counter[str]:
    """Declares a handler that does ``bad`` for orders of that name; how often it was called for each message."""
    runs: Counter[str] = Counter()

    def handler(event: Placed, ctx: Any) -> None:
        runs[ctx.message.id] += 1
        desk.note(ctx)
        if event.order == "bad":
            bad(ctx)

    desk.declare(handler, at_most_once=True)
    return runs


def fail(ctx: Any) -> None:
    raise ValueError("no")


@pytest.mark.slow
def test_a_failure_among_nine_runs_none_of_them_again(desk: Desk) -> None:
    runs = counting(desk, fail)
    records = [desk.record(str(n), "bad" if n == 7 else f"k{n}") for n in range(1, 10)]
    assert desk.deliver(*records) == ["processed"] * 6 + ["dead"] + ["processed"] * 2
    assert set(runs.values()) == {1}
    assert desk.retry_keys() == []


@POSTGRESQL
def test_a_deadlock_is_no_reason_to_run_again(desk: Desk) -> None:
    runs = counting(
        desk,
        lambda ctx: ctx.connection.execute(
            "do $$ begin raise exception using errcode = '40P01', message = 'deadlock detected'; end $$"
        ),
    )
    assert desk.deliver(desk.record("1", "a"), desk.record("2", "bad"), desk.record("3", "c")) == [
        "processed",
        "dead",
        "processed",
    ]
    assert runs == {"1": 1, "2": 1, "3": 1}


@POSTGRESQL
def test_a_database_that_went_away_under_the_run_is_no_reason_to_run_again(desk: Desk) -> None:
    runs = counting(desk, lambda ctx: ctx.connection.execute("select pg_terminate_backend(pg_backend_pid())"))
    runner = desk.runner()
    batch = FetchedBatchProcessor(
        runner.config, desk.read(desk.record("1", "a"), desk.record("2", "bad"), desk.record("3", "c"))
    )
    with pytest.raises(StoreUnavailable):
        runner.drive(batch.commands())
    runner.drive(batch.commands())  # as its thread does when the database is back
    runner.close()
    assert [d.outcome.value for d in batch.deliveries if d.outcome] == ["processed", "dead", "processed"]
    assert runs == {"1": 1, "2": 1, "3": 1}


def test_a_parked_message_whose_commit_got_no_answer_is_no_dead_letter(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    """A redrive would repeat its effect. The message behind it keeps the key leased."""
    desk.declare(lambda event, ctx: fail(ctx))
    assert desk.deliver(desk.record("1", "a"), desk.record("2", "a")) == ["parked", "parked"]
    runs = counting(desk, fail)
    commit, unanswered = ParkedKeyRetrier._check_and_commit, [StoreUnavailable("the answer was lost")]

    def commit_unanswered_once(self: ParkedKeyRetrier, *args: Any, **options: Any) -> Any:
        marker_id = self.marker.id
        yield from commit(self, *args, **options)
        if unanswered:
            self.marker.id = marker_id  # it is cleared only after an answer
            raise unanswered.pop()

    monkeypatch.setattr(ParkedKeyRetrier, "_check_and_commit", commit_unanswered_once)
    desk.forward(400.0)
    [lease] = desk.run(desk.store.inbox.lease_due(desk.config.number, "worker", lease_s=LEASE_S, most=1))
    retry = ParkedKeyRetrier(desk.config, lease)
    with closing(desk.runner()) as runner:
        with pytest.raises(StoreUnavailable):
            runner.drive(retry.commands())
        with suppress(Released):  # then the key is read anew
            runner.drive(retry.commands())
    desk.retry_keys()
    assert (runs, desk.effects(), desk.rows("id", "dead_letters")) == ({"1": 1, "2": 1}, ["1", "2"], [])


class Killed(BaseException):
    """Ends a work as the death of its process does."""


def kill_before_commit(monkeypatch: pytest.MonkeyPatch, work: Callable[[], object]) -> None:
    def die(*_: Any, **__: Any) -> None:
        raise Killed

    with monkeypatch.context() as patch:
        patch.setattr(MessageProcessorBase, "_check_and_commit", die)
        with pytest.raises(Killed):
            work()


@pytest.mark.slow
def test_a_copy_does_not_run_after_a_crash_amid_the_first_run(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    """A relay in the same process publishes the event again."""
    runs = counting(desk, fail)
    kill_before_commit(monkeypatch, lambda: desk.deliver(desk.record("1")))
    successor = desk.new_config(desk.config.number, "worker-2")
    successor.suspects.load(desk.run(successor.open_runs()))
    with closing(desk.runner(successor)) as runner:
        assert desk.deliver(desk.record("1"), runner=runner) == ["dead"]
    assert (runs, desk.rows("reason", "dead_letters"), desk.rows("id", "runs")) == ({"1": 1}, [("worker_lost",)], [])


@pytest.mark.slow
def test_each_redrive_is_one_run_even_if_its_worker_dies(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    def redrive_letter() -> None:
        [(letter,)] = desk.rows("max(id)", "dead_letters")
        in_transaction(desk.connection, lambda: redrive(desk.store.admin, letter, AuditActor("ann")))

    counting(desk, fail)
    assert desk.deliver(desk.record("1", "bad")) == ["dead"]
    runs = counting(desk, lambda ctx: None)
    redrive_letter()
    kill_before_commit(monkeypatch, desk.retry_keys)
    assert (desk.retry_keys(), runs) == ([("1", "dead")], {"1": 1})
    redrive_letter()
    assert (desk.retry_keys(), runs, desk.effects()) == ([("1", "processed")], {"1": 2}, ["1"])


@pytest.fixture
def broker() -> Iterator[MemoryBroker]:
    broker = MemoryBroker(f"memory://{uuid.uuid4().hex}")
    broker.create_topic(TOPIC, 2)
    yield broker
    broker.close()


def gated(desk: Desk, broker: MemoryBroker) -> threading.Event:
    """Publishes 20 messages for a handler that waits for the event."""
    go_on = threading.Event()

    def handler(event: Placed, ctx: Any) -> None:
        assert go_on.wait(HANG_S)
        desk.note(ctx)

    desk.declare(handler, at_most_once=True, concurrency=1, timeout_s=HANG_S)
    publish(broker, desk, [(str(n), f"k{n}") for n in range(20)])
    return go_on


@pytest.mark.slow
@fast_time
def test_a_stop_works_off_what_is_acknowledged_already(desk: Desk, broker: MemoryBroker) -> None:
    go_on = gated(desk, broker)
    run = Run(desk, broker)
    until(lambda: lag(desk, broker) == 0)
    run.ask_to_stop()
    until(lambda: "stopping" in run.worker.in_flight_lock.in_flight._pauses)
    go_on.set()
    run.stop()
    assert sorted(desk.effects(), key=int) == [str(n) for n in range(20)]


@pytest.mark.slow
@POSTGRESQL  # on SQLite the other one waits for the handler
@fast_time
def test_a_worker_that_gives_its_partitions_to_another_works_off_what_is_acknowledged(desk: Desk, broker: MemoryBroker) -> None:
    go_on = gated(desk, broker)
    with working(desk, broker, member="one"):
        until(lambda: lag(desk, broker) == 0)
        with working(desk, broker, member="two") as other:
            until(lambda: bool(other.in_flight_lock.in_flight.partitions))
            go_on.set()
            until(lambda: len(desk.effects()) == 20)
    assert sorted(desk.effects(), key=int) == [str(n) for n in range(20)]


@pytest.mark.slow
def test_a_handler_that_ends_just_as_it_is_abandoned_does_not_run_again(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    """The handler returns, and its thread ends, before its session is ended and before the next thread begins."""
    may_return, runs = return_when_abandoned(monkeypatch), list[str]()

    def handler(event: Placed, ctx: Any) -> None:
        runs.append(ctx.message.id)
        assert may_return.wait(HANG_S)

    desk.declare(handler, at_most_once=True, timeout_s=HANG_S)
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("1", "a")])
        with working(desk, broker) as worker:
            until(lambda: runs)
            time_out(worker)
            until(lambda: len(runs) > 1 or bool(desk.rows("id", "dead_letters")))
    assert runs == ["1"]


@POSTGRESQL  # on SQLite the other one waits for the handler
@fast_time
def test_a_run_whose_start_marker_another_worker_has_deleted_does_not_run_again(desk: Desk, broker: MemoryBroker) -> None:
    """The other worker has started amid the run, so it takes the message for a crash suspect, and settles a copy of it."""
    go_on, runs = threading.Event(), list[str]()

    def handler(event: Placed, ctx: Any) -> None:
        runs.append(event.order)
        assert go_on.wait(HANG_S)
        desk.note(ctx)

    desk.declare(handler, at_most_once=True, inbox=False, timeout_s=HANG_S)
    publish(broker, desk, [("1", "a")])
    with working(desk, broker):
        until(lambda: runs)
        other = desk.new_config(desk.config.number, "worker-2")
        other.suspects.load(desk.run(other.open_runs()))
        with closing(desk.runner(other)) as runner:
            assert desk.deliver(desk.record("1", "copy"), runner=runner) == ["dead"]
        go_on.set()
        until(lambda: len(runs) > 1 or len(desk.rows("id", "dead_letters")) > 1)
    assert runs == ["a"]
    assert desk.rows("id", "runs") == []


@pytest.mark.slow
@POSTGRESQL
@fast_time
def test_a_run_that_is_undone_while_too_many_handlers_are_stuck_does_not_run_again(desk: Desk, broker: MemoryBroker) -> None:
    go_on, runs = threading.Event(), list[str]()

    def handler(event: Placed, ctx: Any) -> None:
        runs.append(ctx.message.id)
        assert go_on.wait(HANG_S)
        ctx.connection.execute("do $$ begin raise exception using errcode = '40P01', message = 'deadlock detected'; end $$")

    desk.declare(handler, at_most_once=True, timeout_s=HANG_S)
    publish(broker, desk, [("1", "a")])
    with working(desk, broker) as worker:
        until(lambda: runs)
        with worker.in_flight_lock as in_flight:
            in_flight.set_stuck(WorkStall(0.0, "too many handlers are stuck"))
        go_on.set()
        until(lambda: look(worker, lambda one: not one.unsettled_work()))
        with worker.in_flight_lock as in_flight:
            in_flight.set_stuck(None)
        until(lambda: desk.rows("id", "dead_letters"))
    assert runs == ["1"]
