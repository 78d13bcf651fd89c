"""The database away, the broker forgetful, a worker frozen: nothing acknowledged, nothing charged, nothing twice."""

from __future__ import annotations

import asyncio
import math
import sqlite3
import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import closing, nullcontext
from typing import Any
from urllib.parse import urlsplit

import psycopg
import pytest

from bothends import Retry
from bothends.brokers.contract import Broker
from bothends.brokers.log.subscription import LogSubscription
from bothends.brokers.memory import MemoryBroker
from bothends.demo.proxies import ProxyProcessController, TcpAddress
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.commands import CommitCommand
from bothends.engine.handling.transactions.verdict import StalledConnectionSide
from bothends.engine.worker.clock_thread import DatabaseClock
from bothends.engine.worker.in_flight import InFlightTracker
from bothends.errors import Blame, PublishError, StoreUnavailable
from bothends.stores import open_store
from bothends.stores.inbox_types import BlockedKeyLease
from bothends.stores.rows import OrderingKey
from bothends.stores.steps import Sql
from tests.engine.worker.conftest import LEASE_S, TOPIC, Desk, Placed, go_on
from tests.engine.worker.looking import assigned, look
from tests.engine.worker.working import Run, fast_time, lag, publish, real_time, session_is_over, time_out, working
from tests.ports import reserved_port
from tests.waiting import HANG_S, until

pytestmark = fast_time

only_postgresql = pytest.mark.parametrize(
    "store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True
)
only_sqlite = pytest.mark.parametrize("store", ["sqlite"], indirect=True)


@pytest.fixture
def broker() -> Iterator[Broker]:
    broker = MemoryBroker(f"memory://{uuid.uuid4().hex}")
    broker.create_topic(TOPIC, 2)
    yield broker
    broker.close()


@pytest.mark.slow
@only_postgresql
def test_connections_ended_again_and_again_cost_nothing(desk: Desk, broker: Broker) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx), retry=Retry(attempts=1), batch_max=10)
    with working(desk, broker):
        for first in range(0, 300, 60):
            publish(broker, desk, [(str(n), f"k{n % 13}") for n in range(first, first + 60)])
            until(lambda done=first: len(desk.effects()) > done)
            until(
                lambda: desk.sql(
                    "select pg_terminate_backend(pid) from pg_stat_activity "
                    "where application_name = :name and datname = current_database()",
                    name="bothends handlers",
                )
            )
        until(lambda: lag(desk, broker) == 0)
    effects = desk.effects()
    assert sorted(map(int, effects)) == list(range(300))
    assert {attempt for _, attempt in desk.attempts()} == {1}
    for key in range(13):
        mine = [int(id) for id in effects if int(id) % 13 == key]
        assert mine == sorted(mine)
    assert desk.rows("id", "dead_letters") == []


@pytest.mark.slow
@pytest.mark.alone
@only_postgresql
@pytest.mark.parametrize("broker_too", [False, True])
@real_time
def test_a_transaction_that_the_server_ended_because_it_was_not_heard_is_nobodys_fault(
    desk: Desk, broker: Broker, broker_too: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Requests do not get through in the middle of a handler: it runs out of time, and the server ends its transaction for
    silence. If the broker is cut off too, one poll lasts all that time, while the process still notes that it runs."""
    parts = urlsplit(desk.store.url)
    proxies = ProxyProcessController({"database": TcpAddress(str(parts.hostname), parts.port or 5432)})
    there = proxies.addresses["database"]
    url = parts._replace(netloc=f"{parts.username}@{there.host}:{there.port}").geturl()
    begun, go, pids = threading.Event(), threading.Event(), [0]

    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        if not pids[0]:
            pids[0] = ctx.connection.info.backend_pid
            ctx.connection.execute("set local idle_in_transaction_session_timeout = 2000")
            begun.set()
            assert go.wait(HANG_S)
            ctx.connection.execute("select 1")

    clocks, start = [], DatabaseClock.start

    def start_without_freezes(clock: DatabaseClock) -> None:
        start(clock)
        clock._process._long_s = HANG_S  # a process that stood still would be to blame
        clocks.append(clock)

    def ended() -> bool:
        return desk.sql("select count(*) from pg_stat_activity where pid = :pid", pid=pids[0]) == [(0,)]

    restored, poll = threading.Event(), LogSubscription.poll

    def poll_behind_the_cut(*arguments: Any) -> Any:
        if broker_too and begun.is_set():
            assert restored.wait(HANG_S)
        return poll(*arguments)

    monkeypatch.setattr(LogSubscription, "poll", poll_behind_the_cut)
    monkeypatch.setattr(DatabaseClock, "start", start_without_freezes)
    desk.declare(handler, timeout_s=HANG_S, retry=Retry(attempts=1))
    direct, desk.store = desk.store, open_store(url)
    try:
        with working(desk, broker, lease_s=1.0) as worker:
            publish(broker, desk, [("1", "a")])
            assert begun.wait(HANG_S)
            proxies.silence("database", "requests")
            go.set()
            watched = clocks[-1].watch_for_silence()
            until(lambda: watched() is StalledConnectionSide.DATABASE)
            for _ in range(2):  # the second note of the process was begun in the silence
                noted_s = clocks[-1]._process._last_s
                until(lambda noted_s=noted_s: clocks[-1]._process._last_s > noted_s)
            time_out(worker)
            until(ended)
            proxies.restore("database")
            restored.set()
            until(lambda: lag(desk, broker) == 0)
    finally:
        desk.store = direct
        proxies.close()
    assert desk.effects() == ["1"]
    assert desk.attempts() == [("1", 1)]
    assert desk.rows("id", "dead_letters") == desk.rows("id", "parked") == []


def full_disk(desk: Desk, ctx: Any, stays_open: bool = False) -> None:
    """What a statement of the handler meets on a full disk: PostgreSQL's error, and SQLite's own, by a limit of pages. The
    transaction stays open after a savepoint's rollback, and on SQLite after a statement with a journal of its own."""
    if desk.store.dialect.name == "postgresql":
        with ctx.connection.transaction() if stays_open else nullcontext():
            ctx.connection.execute("do $$ begin raise exception using errcode = '53100'; end $$")
    try:
        ctx.connection.execute("pragma max_page_count = 1")  # as few as there are
        ctx.connection.execute("insert into stock values (?, 0)" + ", ('another', 0)" * stays_open, ("x" * 100_000,))
    finally:
        ctx.connection.execute("pragma max_page_count = 1000000")


def test_another_database_that_is_full_is_the_handlers_affair(desk, tmp_path):
    def handler(event, ctx):
        with closing(sqlite3.connect(tmp_path / "other.db")) as other:
            other.execute("pragma max_page_count = 1")
            other.execute("create table t (a)")

    desk.declare(handler, retry=Retry(attempts=1))
    assert desk.deliver(desk.record("1", "a")) == ["dead"]


@pytest.mark.slow
@pytest.mark.parametrize("caught", [False, True])
def test_a_statement_that_can_never_work_is_no_outage(desk, tmp_path, caught):
    """Drivers report these with the errors of an outage, and the transaction stays open."""
    missing = str(tmp_path / "missing" / "other.db")

    def handler(event, ctx):
        try:
            if desk.store.dialect.name == "postgresql":
                ctx.connection.execute(f"select 1 in ({', '.join(['%s'] * 66_000)})", [1] * 66_000)
            else:
                ctx.connection.execute("attach ? as other", [missing])
        except Exception:
            if caught:
                sqlite3.connect(missing)
            raise

    desk.declare(handler, retry=Retry(attempts=1))
    assert desk.deliver(desk.record("1", "a")) == ["dead"]


@pytest.mark.slow
@pytest.mark.parametrize("stays_open", [False, True])
def test_a_full_disk_under_a_handler_pauses_consumption_and_charges_nobody(desk, broker, stays_open):
    left = [5]

    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        if left[0]:
            left[0] -= 1
            full_disk(desk, ctx, stays_open)

    desk.declare(handler, retry=Retry(attempts=1))
    with working(desk, broker):
        publish(broker, desk, [(str(n), f"k{n % 3}") for n in range(9)])
        until(lambda: lag(desk, broker) == 0)
    assert left == [0]
    assert sorted(map(int, desk.effects())) == list(range(9))
    assert {attempt for _, attempt in desk.attempts()} == {1}
    assert desk.rows("id", "dead_letters") == desk.rows("id", "parked") == []


@pytest.mark.slow
@real_time
async def test_a_full_disk_under_a_coroutine_uses_no_attempt(desk, broker):
    left = [3]

    async def handler(event, ctx):
        if left[0]:
            left[0] -= 1
            if desk.store.dialect.name == "postgresql":
                async with ctx.connection.transaction():
                    await ctx.connection.execute("do $$ begin raise exception using errcode = '53100'; end $$")
            try:
                await ctx.connection.execute("pragma max_page_count = 1")
                await ctx.connection.execute("insert into stock values (?, 0), ('another', 0)", ("x" * 100_000,))
            finally:
                await ctx.connection.execute("pragma max_page_count = 1000000")
        await ctx.connection.execute(
            f"insert into log (consumer, id, attempt) values ('{desk.service.name}', '1', {ctx.attempt})"
        )

    desk.declare(handler, retry=Retry(attempts=1))
    publish(broker, desk, [("1", "a")])
    run = await asyncio.to_thread(Run, desk, broker, loop=asyncio.get_running_loop())
    await asyncio.to_thread(until, lambda: run.failed() or lag(desk, broker) == 0)
    await asyncio.to_thread(run.stop)
    assert (left, desk.attempts()) == ([0], [("1", 1)])


@only_postgresql
def test_another_database_that_is_away_is_the_handlers_affair(desk: Desk, broker: Broker) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        psycopg.connect(f"postgresql://127.0.0.1:{port}/nobody")

    desk.declare(handler, retry=Retry(attempts=1))
    with reserved_port() as port:
        assert desk.deliver(desk.record("1", "a")) == ["dead"]


@only_postgresql
def test_a_database_that_lets_nobody_in_pauses_consumption(desk: Desk, broker: Broker) -> None:
    """No connection is let in, and those that are there are ended: as good as away."""
    desk.declare(lambda event, ctx: desk.note(ctx), retry=Retry(attempts=1))
    name = desk.store.url.rpartition("/")[2]
    server = psycopg.connect(desk.store.url.rpartition("/")[0] + "/postgres", autocommit=True)
    with working(desk, broker) as worker:
        publish(broker, desk, [("1", "a")])
        until(lambda: lag(desk, broker) == 0)
        desk.connection.close()
        server.execute(f'alter database "{name}" allow_connections false')
        server.execute("select pg_terminate_backend(pid) from pg_stat_activity where datname = %s", [name])
        publish(broker, desk, [(str(n), f"k{n}") for n in range(2, 30)])
        until(lambda: look(worker, lambda in_flight: in_flight.stalls()))
        assert lag(desk, broker) == 28
        server.execute(f'alter database "{name}" allow_connections true')
        until(lambda: lag(desk, broker) == 0)
    server.close()
    desk.connection = desk.store.connect()
    assert sorted(map(int, desk.effects())) == list(range(1, 30))
    assert {attempt for _, attempt in desk.attempts()} == {1}
    assert desk.rows("id", "runs") == []


@only_sqlite
@pytest.mark.parametrize(
    ("blame", "reason"),
    [
        (Blame.BROKER, "unreachable"),
        (Blame.TOPIC, "no_leader"),
        (Blame.TOPIC, "unknown_partition"),
    ],
)
def test_a_broker_that_is_away_at_the_start_is_waited_for(
    desk: Desk,
    broker: Broker,
    blame: Blame,
    reason: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Also if it is one node of a cluster, and only some partitions are away with it."""
    desk.declare(lambda event, ctx: desk.note(ctx))
    publish(broker, desk, [("1", "a")])
    away, subscribe = [2], broker.subscribe

    def subscribe_when_there(*args: Any, **options: Any) -> Any:
        if away[0]:
            away[0] -= 1
            raise PublishError("nobody answers", blame=blame, reason=reason)
        return subscribe(*args, **options)

    monkeypatch.setattr(broker, "subscribe", subscribe_when_there)
    with working(desk, broker):
        until(lambda: lag(desk, broker) == 0)
    assert (desk.effects(), away) == (["1"], [0])


@only_sqlite
def test_a_handler_that_has_come_to_its_end_is_not_abandoned_any_more(desk: Desk) -> None:
    """It may return after its deadline, but before the poll thread looks: the work would be finished twice."""
    desk.declare(lambda event, ctx: desk.note(ctx))
    in_flight = InFlightTracker(1, 10)
    in_flight.mark_checked(0)
    in_flight.take_in_key(BlockedKeyLease(OrderingKey(TOPIC, True, b"a"), "retrying", 1))
    work = in_flight.hand_out(0, 10, 0.0)
    assert in_flight.enter(work, desk.read(desk.record("1", "a")), 1.0)
    assert in_flight.leave(work)
    assert in_flight.time_out(math.inf) == []
    assert in_flight.may_commit(work)
    in_flight.settle(work, [], 2.0)
    assert (in_flight.leases(), in_flight._dispatcher._locked_keys) == ((), set())


@only_sqlite
def test_a_locked_file_pauses_consumption(desk: Desk, broker: Broker) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx), retry=Retry(attempts=1))
    with working(desk, broker) as worker:
        publish(broker, desk, [("1", "a")])
        until(lambda: lag(desk, broker) == 0)
        desk.connection.begin()
        publish(broker, desk, [(str(n), f"k{n}") for n in range(2, 10)])
        until(lambda: look(worker, InFlightTracker.unsettled_work))
        assert lag(desk, broker) == 8
        desk.connection.rollback()
        until(lambda: lag(desk, broker) == 0)
    assert sorted(map(int, desk.effects())) == list(range(1, 10))
    assert {attempt for _, attempt in desk.attempts()} == {1}


@only_postgresql
def test_the_server_ends_a_transaction_whose_worker_says_nothing(desk: Desk) -> None:
    """The settings of each work transaction, and what a zombie finds when it wakes up."""
    desk.declare(lambda event, ctx: desk.note(ctx), timeout_s=7)
    runner = desk.runner()
    runner.connect()
    assert runner.connection is not None
    commands = FetchedBatchProcessor(runner.config, desk.read(desk.record("1"))).commands()
    command = next(commands)
    while not isinstance(command, CommitCommand):  # frozen just before it
        command = commands.send(runner.perform(command))
    found = runner.connection.execute(
        Sql("select current_setting('idle_in_transaction_session_timeout'), current_setting('tcp_user_timeout')")
    )
    limit = f"{7 + LEASE_S:.0f}"
    assert found.rows in ([(f"{limit}s", f"{limit}s")], [(f"{limit}s", f"{limit}000")])
    runner.connection.execute(Sql("select set_config('idle_in_transaction_session_timeout', '100ms', true)"))
    pid = runner.connection.driver.info.backend_pid
    until(lambda: session_is_over(desk, pid))
    assert desk.deliver(desk.record("1")) == ["processed"]  # somebody else goes on
    with pytest.raises(StoreUnavailable):
        go_on(commands, command, runner)
    runner.close()
    assert desk.effects() == ["1"]


@pytest.mark.slow
@only_postgresql
@real_time
def test_a_slow_handler_that_lives_is_not_taken_for_frozen(desk: Desk, broker: Broker) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        time.sleep(2.5)  # the work itself: longer than two leases
        desk.note(ctx)

    desk.declare(handler, retry=Retry(attempts=1))
    publish(broker, desk, [("1", "a")])
    with working(desk, broker, lease_s=1.0):
        until(lambda: lag(desk, broker) == 0)
    assert desk.attempts() == [("1", 1)]
    assert desk.rows("id", "dead_letters") == []


@pytest.mark.slow
def test_a_member_that_was_taken_for_dead_begins_anew(desk: Desk, broker: Broker) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx))
    with working(desk, broker) as worker:
        subscription = worker._subscription
        assert subscription is not None
        until(lambda: len(assigned(worker)) == 2)

        def poll(max_records: int, timeout_s: float) -> list[Any]:
            raise PublishError("taken for dead", blame=Blame.BROKER, reason="fenced")

        subscription.poll = poll  # type: ignore[method-assign]
        until(lambda: worker._subscription is not subscription)
        publish(broker, desk, [("1", "a")])
        until(lambda: lag(desk, broker) == 0)
    assert desk.effects() == ["1"]
