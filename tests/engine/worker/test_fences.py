"""A run that has begun may finish and commit without its partition, and each run that may not is logged."""

from __future__ import annotations

import asyncio
import logging
import math
import threading
import uuid
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from msgspec.structs import replace

from bothends import Retry, Transient
from bothends.brokers.contract import Broker, Partition
from bothends.brokers.memory import MemoryBroker
from bothends.engine.handling.running.runner_connections import RunAndCommitFencingCheck
from bothends.engine.handling.transactions.commands import Released
from bothends.engine.worker import Worker
from bothends.engine.worker.in_flight import InFlightTracker
from bothends.engine.worker.work import HandlerWorkItem
from bothends.message import Record, RecordPosition
from tests.engine.worker.conftest import TOPIC, Desk, Placed
from tests.engine.worker.looking import assigned
from tests.engine.worker.working import Run, fast_time, lag, publish, working
from tests.waiting import HANG_S, until

pytestmark = fast_time
only_sqlite = pytest.mark.parametrize("store", ["sqlite"], indirect=True)
only_postgresql = pytest.mark.parametrize(
    "store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True
)
A = Partition("t", 0)


@pytest.fixture
def broker() -> Iterator[Broker]:
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        yield broker


def lose_partitions(worker: Worker) -> None:
    with worker.in_flight_lock as in_flight:
        in_flight.revoke()


def is_idle(worker: Worker) -> bool:
    with worker.in_flight_lock as in_flight:
        return not in_flight.unsettled_work()


def discarded(caplog: pytest.LogCaptureFixture) -> list[tuple[str, Any, str]]:
    return [(one.levelname, one.id, one.reason) for one in caplog.records if getattr(one, "event", "") == "run_discarded"]


def run_and_lose(desk: Desk, broker: Broker, *, fails: bool = False, **options: Any) -> list[str]:
    """Gives a worker one batch of three messages, and takes its partition away within the run of the first that ``fails``, or
    else of the second. Returns those that began."""
    begun: list[str] = []
    workers: list[Worker] = []

    def handler(event: Placed, ctx: Any) -> None:
        begun.append(ctx.message.id)
        if fails or ctx.message.id == "2":
            lose_partitions(until(lambda: workers)[0])
        if fails:
            raise Transient("not yet")
        if options.get("effects"):
            ctx.begin()
        desk.note(ctx)

    desk.declare(handler, concurrency=1, timeout_s=HANG_S, retry=Retry(first_s=HANG_S), **options)
    publish(broker, desk, [("1", "a"), ("2", "b"), ("3", "a")])
    with working(desk, broker, transaction_s=math.inf) as worker:
        workers.append(worker)
        until(lambda: begun and not assigned(worker) and is_idle(worker))
    assert (lag(desk, broker), desk.rows("id", "runs")) == (3, []), "nothing is acknowledged, and no claim is left"
    return begun


@pytest.mark.slow
@pytest.mark.parametrize("effects", [False, True])
def test_what_has_begun_commits_and_the_rest_of_its_batch_goes_back(
    desk: Desk, broker: Broker, effects: bool, caplog: pytest.LogCaptureFixture
) -> None:
    assert run_and_lose(desk, broker, effects=effects) == ["1", "2"]
    assert (desk.effects(), desk.rows("id", "inbox"), discarded(caplog)) == (["1", "2"], [("1",), ("2",)], [])


@only_sqlite
def test_a_late_failure_counts_and_nothing_else_is_parked(desk: Desk, broker: Broker) -> None:
    assert run_and_lose(desk, broker, fails=True) == ["1"]
    assert (desk.rows("id, attempts", "parked"), desk.rows("id", "inbox")) == ([("1", 1)], [("1",)])


@only_sqlite
def test_without_an_inbox_the_run_is_discarded_and_logged(desk: Desk, broker: Broker, caplog: pytest.LogCaptureFixture) -> None:
    assert (run_and_lose(desk, broker, inbox=False), desk.effects()) == (["1", "2"], [])
    assert discarded(caplog) == [
        ("WARNING", ["1", "2"], "its partition was revoked, and a message of its transaction has no inbox row")
    ]


@only_postgresql
def test_a_coroutine_is_not_cancelled_because_its_partition_has_moved(desk: Desk, broker: Broker) -> None:
    async def scenario() -> None:
        begun, go_on = asyncio.Event(), asyncio.Event()

        async def handler(event: Placed, ctx: Any) -> None:
            begun.set()
            await go_on.wait()

        desk.declare(handler, timeout_s=HANG_S)
        publish(broker, desk, [("1", "a")])
        run = await asyncio.to_thread(Run, desk, broker, loop=asyncio.get_running_loop())
        try:
            await asyncio.wait_for(begun.wait(), HANG_S)
            lose_partitions(run.worker)
            with run.worker.in_flight_lock as in_flight:
                assert not any(map(in_flight.must_cancel, in_flight.unsettled_work()))
        finally:
            go_on.set()
            await asyncio.to_thread(run.stop)

    asyncio.run(scenario())
    assert desk.rows("id, state", "inbox") == [("1", "p")]


def begun_work(flight: InFlightTracker, *names: tuple[str, str]) -> HandlerWorkItem:
    flight.assign([A])
    flight.mark_checked(1)
    flight.take_in([Record(RecordPosition(*A, n), None, b"", (), 0) for n in range(len(names))], [None] * len(names))
    work = flight.hand_out(0, len(names), 0.0)
    flight.note_server(work, "first server")
    flight.name_records(work, names)
    assert flight.begin(work)
    return work


def test_some_runs_end_with_their_partition() -> None:
    flights = [InFlightTracker(1, 10, positions_in_database=True) for _ in range(4)]
    works = [begun_work(flight, ("s", "1"), ("s", "2") if n else ("", "")) for n, flight in enumerate(flights)]
    for flight in flights:
        flight.revoke()
    flights[1].note_topics_recreated({"t"})
    flights[2].note_server(works[2], "second server")
    assert [flight.reason_not_to_commit(work) for flight, work in zip(flights, works, strict=True)] == [
        "its partition was revoked, and a message of its transaction has no inbox row",
        "its topic was deleted and created again",
        "the database has failed over or was restarted",
        None,
    ]


def test_a_message_without_a_key_waits_for_its_own_run_when_its_partition_returns() -> None:
    flight = InFlightTracker(2, 10)
    first = begun_work(flight, ("s", "1"))
    flight.revoke()
    flight.assign([A])
    flight.mark_checked(2)
    flight.take_in([Record(RecordPosition(*A, 0), None, b"", (), 0)], [None])
    flight.time_out(0.0), flight.time_out(1.0)  # the first thread is seen to be slow
    assert list(flight.name_records(flight.hand_out(1, 1, 1.0), [("s", "1")])) == []
    assert (flight.hand_out(1, 1, 1.0), flight.waits_for_other_workers()) == (None, False)
    flight.settle(first, first.items, 2.0)
    assert list(flight.name_records(flight.hand_out(0, 1, 2.0), [("s", "1")])) == [0]


def test_a_late_run_does_not_commit_once_another_reader_has_found_the_topic_made_anew(desk: Desk) -> None:
    class Late(RunAndCommitFencingCheck):
        is_owner = True

        def may_begin(self) -> bool:
            return self.is_owner

    def handler(event: Placed, ctx: Any) -> None:
        permit.is_owner = False
        desk.note(ctx)

    desk.declare(handler)
    desk.connection.begin()
    desk.run(desk.store.inbox.reads(desk.config.number, "broker", {TOPIC: "new"}))
    desk.connection.commit()
    with closing(desk.runner(permit=(permit := Late()))) as runner:
        with pytest.raises(Released, match="created again"):
            desk.deliver(replace(desk.record("1"), log="old"), runner=runner)
        permit.is_owner = True
        assert desk.deliver(replace(desk.record("2"), log="new"), runner=runner) == ["processed"]
    assert desk.effects() == ["2"]


@only_sqlite
def test_runs_that_a_neighbour_takes_with_it_are_logged(desk: Desk, broker: Broker, caplog: pytest.LogCaptureFixture) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        if ctx.message.id == "2":  # ends the whole transaction, so that no savepoint helps
            ctx.connection.execute("insert or rollback into stock default values")

    caplog.set_level(logging.INFO, "bothends")
    desk.declare(handler, retry=Retry(first_s=HANG_S))
    publish(broker, desk, [("1", "a"), ("2", "b")])
    with working(desk, broker, transaction_s=math.inf):
        until(lambda: lag(desk, broker) == 0)
    assert discarded(caplog) == [("INFO", ["1", "2"], "a handler in the same transaction has failed")]


@only_postgresql
def test_a_run_that_loses_its_connection_is_no_outage(
    desk: Desk, broker: Broker, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bothends.telemetry.outages._outages", {})
    runs: list[str] = []

    def handler(event: Placed, ctx: Any) -> None:
        runs.append(ctx.message.id)
        if len(runs) == 1:
            ctx.connection.execute("select pg_terminate_backend(pg_backend_pid())")
        desk.note(ctx)

    desk.declare(handler)
    publish(broker, desk, [("1", "a")])
    with working(desk, broker):
        until(lambda: lag(desk, broker) == 0)
    assert (desk.attempts(), "outage_began" in caplog.text) == ([("1", 1)], False)
    assert discarded(caplog) == [("WARNING", "1", "its connection was lost, or the database is unavailable")]


@only_sqlite
@pytest.mark.parametrize(("takes_s", "inbox"), [(19.5, True), (19.5, False), (21.0, True)])
def test_at_a_stop_a_run_has_the_whole_timeout_and_its_partition_only_if_it_needs_it(
    desk: Desk, broker: Broker, takes_s: float, inbox: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """On simulated time."""
    begun, stops, had_partition = threading.Event(), threading.Event(), []

    def handler(event: Placed, ctx: Any) -> None:
        begun.set()
        assert stops.wait(HANG_S)
        threading.Event().wait(takes_s)
        had_partition.append(bool(assigned(run.worker)))
        ctx.begin()
        desk.note(ctx)

    desk.declare(handler, effects=True, inbox=inbox, timeout_s=HANG_S)
    publish(broker, desk, [("1", "a")])
    run = Run(desk, broker, stop_timeout_s=20.0)
    assert begun.wait(HANG_S)
    stops.set()
    run.stop()
    until(lambda: had_partition)
    assert had_partition == [not inbox]
    late = [("WARNING", "1", "the process is stopping, and stop_timeout_s has elapsed")]
    assert (desk.effects(), discarded(caplog)) == ((["1"], []) if takes_s < 20 else ([], late))
