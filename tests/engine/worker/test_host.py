"""The consumers of a process share one heartbeat, one maintenance thread, and their connections."""

from __future__ import annotations

import logging
import threading
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from typing import Any

import psycopg
import pytest

from bothends import Retry
from bothends.brokers.contract import Broker
from bothends.brokers.memory import MemoryBroker
from bothends.engine.worker import host_connections
from bothends.engine.worker.host import WorkerHost
from bothends.engine.worker.host_connections import ConnectionPriority
from bothends.engine.worker.in_flight import InFlightTracker
from bothends.errors import ConfigError, StoreUnavailable
from bothends.stores import Store, open_store, troubles
from bothends.stores.steps import Sql
from tests.engine.worker.conftest import TOPIC, Desk, Placed, prepared
from tests.engine.worker.simulated import staged
from tests.engine.worker.working import Run, fast_time, publish, working
from tests.waiting import HANG_S, until


@pytest.fixture
def desk(pg_store: Store) -> Iterator[Desk]:
    with closing(Desk(pg_store)) as made:
        yield made


@pytest.fixture
def broker() -> Iterator[Broker]:
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as made:
        made.create_topic(TOPIC, 1)
        yield made


@pytest.mark.slow
@fast_time
def test_with_one_connection_a_worker_goes_on_and_the_pulse_comes_first(
    pg_database: str, broker: Broker, caplog: pytest.LogCaptureFixture
) -> None:
    role = f"few_{uuid.uuid4().hex[:12]}"
    with ExitStack() as stack:
        desk = stack.enter_context(closing(Desk(prepared(pg_database)))).declare(lambda event, ctx: None)
        desk.sql(f"create role {role} login password 'few' connection limit 1 in role pg_read_all_data, pg_write_all_data")
        stack.callback(desk.sql, f"drop role {role}")
        stack.callback(until, lambda: not desk.sql("select 1 from pg_stat_activity where usename = :role", role=role))
        desk.store = open_store(f"postgresql://{role}:few@{pg_database.rpartition('@')[2].removeprefix('postgresql://')}")

        def beats() -> int:
            return int(desk.sql("select coalesce(max(beat), 0) from bothends.sessions")[0][0])

        host = WorkerHost(desk.store)
        stack.enter_context(closing(host.connect())).execute(Sql("select 1"))  # else a handler's thread may get the only one
        with working(desk, broker, lease_s=0.4, host=host) as worker:
            desk.sql("update bothends.consumers set paused = true")
            until(lambda: "operator" in worker.in_flight_lock.in_flight._pauses)
            assert {vars(one)["event"] for one in caplog.records if one.levelno >= logging.WARNING} == {"fewer_connections"}
            with psycopg.connect(pg_database) as other:
                other.execute("lock table bothends.parked")
                until(lambda: desk.sql("select 1 from pg_stat_activity where usename = :r and wait_event = 'relation'", r=role))
                before = beats()
                until(lambda: beats() >= before + 2)


@pytest.mark.slow
@fast_time
def test_a_locked_row_of_one_consumer_stops_no_other_and_is_a_trouble(
    desk: Desk, broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fails_twice(event: Placed, ctx: Any) -> None:
        other.note(ctx)
        if ctx.attempt < 3:
            raise TimeoutError

    def of_the_two() -> list[Any]:
        """The database also has the consumers of other tests."""
        return [
            one for one in desk.run(troubles.noted(desk.store.admin)) if one.place in (desk.consumer.name, other.consumer.name)
        ]

    monkeypatch.setattr("bothends.engine.worker.stall_detector._OUTAGE_S", 0.0)
    monkeypatch.setattr(host_connections, "_LOCK_S", 0.01)
    monkeypatch.setattr("bothends.engine.worker.maintenance._LOCKED_REST_S", 0.1)
    host = WorkerHost(desk.store)
    desk.declare(lambda event, ctx: None)
    with closing(Desk(desk.store)) as other, ExitStack() as stack:
        other.declare(fails_twice, retry=Retry(first_s=0.01))
        stack.enter_context(working(desk, broker, host=host))
        stack.enter_context(working(other, broker, host=host))
        with psycopg.connect(desk.store.url) as frozen:
            frozen.execute("select from bothends.consumers where name = %s for update", [desk.consumer.name])
            publish(broker, desk, [("1", "a")])
            until(lambda: other.effects() == ["1"])
            [noted] = until(of_the_two)
            assert (noted.place, noted.trouble.kind) == (desk.consumer.name, "worker_cut_off")
        until(lambda: not of_the_two())
    processed = "select processed from bothends.consumers where name = :name"
    assert desk.sql(processed, name=desk.consumer.name) == [(1,)]


@pytest.mark.slow
@fast_time
def test_a_start_that_waits_for_a_locked_row_lets_other_consumers_start(
    pg_database: str, broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bothends.engine.worker.registration.LOCK_S", 0.2)
    host = WorkerHost(prepared(pg_database))
    with closing(Desk(host.store)) as locked, closing(Desk(host.store)) as other, ThreadPoolExecutor(1) as pool:
        locked.declare(lambda event, ctx: locked.note(ctx))
        other.declare(lambda event, ctx: other.note(ctx))
        Run(locked, broker).stop()
        publish(broker, other, [("1", "a")])
        with psycopg.connect(pg_database) as operator:
            operator.execute("select from bothends.consumers for update")
            starting = pool.submit(Run, locked, broker, host=host)
            until(
                lambda: other.sql(
                    "select 1 from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"
                )
            )
            with working(other, broker, host=host):
                until(lambda: other.effects() == ["1"])
        run = starting.result(HANG_S)
        until(lambda: locked.effects() == ["1"])
        run.stop()


@pytest.mark.slow
@fast_time
@pytest.mark.parametrize("error", [ConfigError("the group belongs to another database"), OSError()], ids=repr)
def test_a_worker_whose_subscription_breaks_while_a_handler_runs_leaves_its_host(
    desk: Desk, broker: Broker, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    began, may_end, polls = threading.Event(), threading.Event(), list[None]()

    def waits(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        began.set()
        assert may_end.wait(HANG_S)

    def broken(*_: object) -> None:
        polls.append(None)
        if len(polls) > 2:
            may_end.set()
        raise error

    desk.declare(waits)
    run = Run(desk, broker)
    publish(broker, desk, [("1", "a")])
    assert began.wait(HANG_S)
    monkeypatch.setattr(run.worker._subscription, "poll", broken)
    try:
        until(run.failed)
        assert run.worker._maintenance.is_leaving, "the host would report it as alive for ever"
        assert desk.effects() == (["1"] if isinstance(error, ConfigError) else [])
    finally:
        may_end.set()
        with pytest.raises(type(error)):
            run.stop()


def test_a_slow_borrower_gets_the_others_a_third_connection_for_a_while(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    def pids() -> set[int]:
        return {maintenance.execute(Sql("select pg_backend_pid()")).rows[0][0] for _ in range(4)}

    monkeypatch.setattr(host_connections, "_SLOW_S", 0.01)
    host = WorkerHost(desk.store)
    with (
        closing(host.connections.borrower(ConnectionPriority.HEARTBEAT)),
        closing(host.connect()) as purge,
        closing(host.connect_briefly()) as maintenance,
    ):
        assert len(pids()) == 2
        purge.begin()
        assert len(pids() | {purge.execute(Sql("select pg_backend_pid()")).rows[0][0]}) == 3
        second = host.connections.borrower(ConnectionPriority.PATIENT, lambda waited_s: waited_s < 0.05)
        with closing(second), pytest.raises(StoreUnavailable, match="waiting"):
            second.execute(Sql("select 1"))
        purge.commit()
        monkeypatch.setattr(host_connections, "_SURPLUS_S", -1.0)
        pids()
        assert len(pids()) == 2


def test_a_transaction_that_is_lost_does_not_go_on_without_it(desk: Desk) -> None:
    with closing(WorkerHost(desk.store).connect()) as connection:
        connection.begin()
        with pytest.raises(psycopg.OperationalError):
            connection.execute(Sql("select pg_terminate_backend(pg_backend_pid())"))
        for step in (partial(connection.execute, Sql("select 1")), connection.commit):
            with pytest.raises(StoreUnavailable, match="within a transaction"):
                step()
        connection.rollback()
        assert connection.execute(Sql("select 1")).rows == [(1,)]


def test_a_retry_that_another_process_has_parked_starts_on_time(sqlite_store: Store, broker: Broker) -> None:
    ran_s = list[float]()

    def fails_once(event: Placed, ctx: Any) -> None:
        ran_s.append(time.time())
        if ctx.attempt == 1:
            raise TimeoutError

    with staged(), closing(Desk(sqlite_store)) as desk:
        desk.declare(fails_once, retry=Retry(first_s=30.0))
        with working(desk, broker):
            publish(broker, desk, [("1", "a")])
            until(lambda: desk.rows("id", "parked"))
        [(due_s,)] = desk.rows("next_at", "blocked_keys")
        with working(desk, broker):
            until(lambda: len(ran_s) == 2)
    assert 0 <= ran_s[1] - due_s < 0.1, "simulated seconds"


def test_a_worker_that_stops_gives_up_the_retries_that_it_has_not_begun(
    sqlite_store: Store, broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    with staged(), closing(Desk(sqlite_store)) as desk:
        desk.declare(lambda event, ctx: 1 / 0, retry=Retry(first_s=5.0))
        with working(desk, broker):
            publish(broker, desk, [("1", "a")])
            until(lambda: desk.rows("id", "parked"))
            monkeypatch.setattr(InFlightTracker, "hand_out", lambda *_: None)
            until(lambda: desk.rows("lease_until", "blocked_keys") != [(None,)])
        assert desk.rows("lease_until", "blocked_keys") == [(None,)]


@pytest.mark.slow
def test_a_statement_wakes_only_the_next_of_many_borrowers(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    def ask() -> None:
        with closing(
            lender.borrower(ConnectionPriority.PATIENT, lambda waited_s: not looks.append(threading.get_ident()))
        ) as borrower:
            borrower.execute(Sql("select 1"))

    monkeypatch.setattr(host_connections, "_SLOW_S", 4 * HANG_S)
    lender, looks, count = host_connections.BackgroundConnectionPool(desk.store), list[int](), 40
    with ThreadPoolExecutor(count) as threads, closing(lender.borrower(ConnectionPriority.PATIENT)) as first:
        first.begin()
        asking = [threads.submit(ask) for _ in range(count)]
        until(lambda: len(set(looks)) == count)
        first.commit()
        for one in asking:
            one.result(HANG_S)
    assert len(looks) <= 3 * count
