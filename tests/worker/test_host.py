"""The consumers of a process share one pulse, one chores thread, one verifier, and their connections."""

from __future__ import annotations

import asyncio
import logging
import threading
import time
import traceback
import uuid
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec
import psycopg
import pytest

from bothends import Retry, Service
from bothends.app import observed, of
from bothends.brokers.contract import Broker, Outgoing
from bothends.brokers.memory import MemoryBroker
from bothends.codecs import manifests
from bothends.errors import ConfigError, StoreUnavailable
from bothends.repairs.retentions import retentions_beside
from bothends.runtime.assembly import Assembly
from bothends.runtime.purger import Purger
from bothends.stores import Store, open_store, troubles
from bothends.stores.postgresql import PostgresqlStore
from bothends.stores.steps import Sql
from bothends.verification import verifier
from bothends.verification.verifier import Verifier
from bothends.worker import Worker, host_connections
from bothends.worker.host import Host
from bothends.worker.host_connections import Rank
from bothends.worker.in_flight import InFlight
from bothends.worker.suspect_isolation import Isolation
from tests.models.simulation import SimulatedConnection, SimulatedStore, Threading
from tests.waiting import HANG_S, until
from tests.worker.conftest import TOPIC, Desk, Placed, prepared
from tests.worker.simulated import Stage, staged
from tests.worker.working import Run, fast_time, publish, working

STATEMENTS_MAX = 270
"""In an idle minute."""


@pytest.fixture
def desk(pg_store: Store) -> Iterator[Desk]:
    with closing(Desk(pg_store)) as made:
        yield made


@pytest.fixture
def broker() -> Iterator[Broker]:
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as made:
        made.create_topic(TOPIC, 1)
        yield made


def is_for_handlers() -> bool:
    """Returns whether the connection that is being opened is one for handlers, which have a budget of their own."""
    return any("/handling/" in frame.filename for frame in traceback.extract_stack())


class Counted(SimulatedStore):
    """Counts statements, and the connections that are open at once."""

    def __init__(self, inner: Store, stage: Stage) -> None:
        super().__init__(inner, stage)
        self.statements: Counter[str] = Counter()
        self.connections: list[SimulatedConnection] = []
        self.most = 0

    def connect(self, **options: Any) -> SimulatedConnection:
        def counted(name: str, method: Callable[..., Any], *statement: Sql) -> Any:
            self.statements[" ".join(statement[0].text.split())[:100] if statement else name] += 1
            return method(*statement)

        connection = super().connect(**options)
        if is_for_handlers():
            return connection
        for name in ("execute", "begin", "commit"):
            setattr(connection, name, partial(counted, name, getattr(connection, name)))
        self.connections = [*filter(SimulatedConnection.usable, self.connections), connection]
        self.most = max(self.most, len(self.connections))
        return connection


@contextmanager
def simulated_process(desk: Desk, broker: Broker, consumers: int, jobs: int = 0) -> Iterator[Counted]:
    """Runs workers, their verifier and a purger with the default intervals, on simulated time."""
    service = Service(desk.service.name, database=desk.store.url, broker=broker.url)
    for number in range(consumers):
        service.consumer(f"c{number}", concurrency=1).handle(Placed)(lambda event, ctx: None)
    for number in range(jobs):
        service.job(f"j{number}", cron="0 0 29 2 *")(lambda run, ctx: None)
    app, stop, aged_s = of(service), threading.Event(), [0.0]

    def age(seconds: float) -> None:
        aged_s[0] += seconds
        if aged_s[0] >= 1:
            aged_s[0] -= 1
            desk.sql(
                "update bothends.consumers set seen_at = seen_at - interval '1 s' "
                "where id in (select id from bothends.consumers for update skip locked)"
            )

    with pytest.MonkeyPatch.context() as patch, staged() as stage:
        patch.setattr(verifier, "threading", Threading)
        patch.setattr(verifier, "_POLL_S", 1.0)
        patch.setattr("bothends.worker.worker._IDLE_POLL_S", 5.0)
        stage.on_forward = age
        store: Any = Counted(desk.store, stage)
        host, mine = Host(store), list(app.consumers(None, ()))
        workers = [Worker(one, store, broker, host=host, isolation=Isolation()) for one in mine]
        one_for_all = Verifier(workers[0])
        for worker in workers[1:consumers]:
            one_for_all.add(worker)
        settings = replace(app.settings[service.name], purge_grace_s=0.0)
        purger = Purger(store, broker, mine, settings, retentions_beside(app, service), host.connect)
        for part in (*workers, one_for_all, purger):
            stage.start("thread", lambda _, part=part: part.run(stop, threading.Event()))
        yield store


def idle_minute(store: Counted, meanwhile: Callable[[], None] = lambda: None) -> int:
    for _ in range(2):  # the first one has the start
        store.statements.clear()
        for _ in range(2):
            meanwhile()
            time.sleep(manifests.HEARTBEAT_S + 0.1)
    print(f"{store.statements.total()} statements in an idle minute, on at most {store.most} connections")
    assert any("inbox" in text for text in store.statements), "the purge is part of it"
    return store.statements.total()


@pytest.mark.parametrize(("consumers", "jobs"), [(1, 0), (25, 5)], ids=["1", "30"])
def test_an_idle_process_costs_the_same_however_many_consumers_it_has(
    desk: Desk, broker: Broker, consumers: int, jobs: int
) -> None:
    with simulated_process(desk, broker, consumers, jobs) as store:
        assert idle_minute(store) <= STATEMENTS_MAX, store.statements.most_common(5)
        assert store.most == 2
        alive = "select count(*) from bothends.consumers where service = :name and seen_at > now() - interval '15 s'"
        assert desk.sql(alive, name=desk.service.name) == [(consumers + jobs,)]


def test_so_it_does_with_the_manifests_of_a_quiet_topic(desk: Desk, broker: Broker) -> None:
    topic, began, numbers = manifests.topic_for(TOPIC), time.time() - 10, iter(range(1, 100))

    def heartbeat() -> None:
        number = next(numbers)
        manifest = manifests.Manifest(
            "shop", TOPIC, "outbox", "e", number, began=began, until=began + number, sent=0.0, pages=[]
        )
        publisher = broker.publisher("test")
        publisher.send(1, [Outgoing(topic, None, msgspec.json.encode(manifest), [])])
        until(lambda: publisher.poll(0.0))
        publisher.close(0.0)

    broker.create_topic(topic, 1)
    with simulated_process(desk, broker, 30) as store:
        assert idle_minute(store, heartbeat) <= STATEMENTS_MAX, store.statements.most_common(5)
        assert store.most == 2
    heard = "select number, gaps, count(*) from bothends.sources s join bothends.consumers c on c.id = s.consumer"
    assert desk.sql(f"{heard} where service = :name group by 1, 2", name=desk.service.name) == [(4, "[]", 30)]


def test_the_broker_is_asked_for_manifests_once_for_each_topic(
    desk: Desk, broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked, ask = list[str](), broker.topic
    monkeypatch.setattr(broker, "topic", lambda name: (asked.append(name), ask(name))[1])
    with simulated_process(desk, broker, 5) as store:
        idle_minute(store, lambda: None if store.statements.total() else asked.clear())
    assert asked == [manifests.topic_for(TOPIC)] * 2


def test_the_services_of_one_database_share_a_host(pg_database: str, monkeypatch: pytest.MonkeyPatch) -> None:
    opened, most, purges = list[Any](), [0], Counter[Purger]()
    connect, purge = PostgresqlStore.connect, Purger._once

    def counted(store: PostgresqlStore, **options: Any) -> Any:
        connection = connect(store, **options)
        if not is_for_handlers():
            opened.append(connection.driver)
            most[0] = max(most[0], sum(not one.closed for one in opened))
        return connection

    async def run(services: Sequence[Service]) -> tuple[int, Counter[str]]:
        async with Assembly(observed(*services), asyncio.Event()).threads(
            {"role": "work", "stop_timeout_s": HANG_S}
        ) as threads:
            threads.start()
            try:
                await asyncio.to_thread(until, lambda: threads.is_ready() and min(purges.values(), default=0) > 1)
                return most[0], Counter(thread.name for thread in threading.enumerate())
            finally:
                assert await asyncio.to_thread(threads.stop, HANG_S)

    prepared(pg_database)
    monkeypatch.setattr(PostgresqlStore, "connect", counted)
    monkeypatch.setattr(Purger, "_once", lambda purger, stop: (purge(purger, stop), purges.update([purger])))
    monkeypatch.setattr(host_connections, "_SLOW_S", HANG_S)
    monkeypatch.setattr(host_connections, "_AGAIN_S", 0.0)
    for name, value in {"CREATE_TOPICS": "true", "PURGE_GRACE_S": "0", "PURGE_INTERVAL_S": "1", "LEASE_S": "60"}.items():
        monkeypatch.setenv(f"BOTHENDS_{name}", value)
    url = f"memory://{uuid.uuid4().hex}"
    services = [Service(f"s{number}", database=pg_database, broker=url) for number in range(3)]
    for service in services:
        for number in range(10):
            service.consumer(f"c{number}", concurrency=1).handle(Placed)(lambda event, ctx: None)
    connections, threads = asyncio.run(run(services))
    assert connections == 2
    assert [threads[f"bothends-{name}"] for name in ("pulse", "chores", "clock", "manifests")] == [1] * 4
    until(lambda: all(one.closed for one in opened))


def test_consumers_that_wait_for_the_database_try_it_together(desk: Desk, broker: Broker) -> None:
    tries = list[object]()

    def away(**options: object) -> None:
        tries.append(options)
        time.sleep(5.0)
        raise StoreUnavailable("no answer")

    with simulated_process(desk, broker, 30) as store:
        store.connect = away  # type: ignore[method-assign, assignment]
        time.sleep(20.0)
        assert len(tries) == 4
        del store.connect
        until(lambda: desk.sql("select count(*) from bothends.consumers where service = :s", s=desk.service.name) == [(30,)])


@fast_time
def test_with_one_connection_it_goes_on_and_the_pulse_comes_first(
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

        with working(desk, broker, lease_s=0.4) as worker:
            desk.sql("update bothends.consumers set paused = true")
            until(lambda: "operator" in worker.monitor._in_flight._pauses)
            assert {vars(one)["event"] for one in caplog.records if one.levelno >= logging.WARNING} == {"fewer_connections"}
            with psycopg.connect(pg_database) as other:
                other.execute("lock table bothends.parked")
                until(lambda: desk.sql("select 1 from pg_stat_activity where usename = :r and wait_event = 'relation'", r=role))
                before = beats()
                until(lambda: beats() >= before + 2)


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

    monkeypatch.setattr("bothends.worker.stall_detector._OUTAGE_S", 0.0)
    monkeypatch.setattr(host_connections, "_LOCK_S", 0.01)
    monkeypatch.setattr("bothends.worker.maintenance._LOCKED_REST_S", 0.1)
    host = Host(desk.store)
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


@fast_time
def test_a_start_that_waits_for_a_locked_row_lets_other_consumers_start(
    pg_database: str, broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bothends.worker.registration._LOCK_S", 0.2)
    host = Host(prepared(pg_database))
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
        assert run.worker._maintenance.leaves, "the host would report it as alive for ever"
        assert desk.effects() == (["1"] if isinstance(error, ConfigError) else [])
    finally:
        may_end.set()
        with pytest.raises(type(error)):
            run.stop()


def test_a_slow_borrower_gets_the_others_a_third_connection_for_a_while(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    def pids() -> set[int]:
        return {chores.execute(Sql("select pg_backend_pid()")).rows[0][0] for _ in range(4)}

    monkeypatch.setattr(host_connections, "_SLOW_S", 0.01)
    host = Host(desk.store)
    with (
        closing(host.connections.borrower(Rank.PULSE)),
        closing(host.connect()) as purge,
        closing(host.connect_briefly()) as chores,
    ):
        assert len(pids()) == 2
        purge.begin()
        assert len(pids() | {purge.execute(Sql("select pg_backend_pid()")).rows[0][0]}) == 3
        second = host.connections.borrower(Rank.PATIENT, lambda waited_s: waited_s < 0.05)
        with closing(second), pytest.raises(StoreUnavailable, match="waiting"):
            second.execute(Sql("select 1"))
        purge.commit()
        monkeypatch.setattr(host_connections, "_SURPLUS_S", -1.0)
        pids()
        assert len(pids()) == 2


def test_a_transaction_that_is_lost_does_not_go_on_without_it(desk: Desk) -> None:
    with closing(Host(desk.store).connect()) as connection:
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
            monkeypatch.setattr(InFlight, "hand_out", lambda *_: None)
            until(lambda: desk.rows("lease_until", "blocked_keys") != [(None,)])
        assert desk.rows("lease_until", "blocked_keys") == [(None,)]
