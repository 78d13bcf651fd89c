"""What a whole process costs, whose consumers share one host, one verifier and one purger."""

# ruff: noqa: F811

from __future__ import annotations

import asyncio
import threading
import time
import traceback
import uuid
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec
import pytest

from bothends import Service
from bothends.admin.purge import retentions_sharing_tables
from bothends.base.codecs import manifests
from bothends.brokers.contract import Broker, Outgoing
from bothends.engine.worker import Worker, host_connections
from bothends.engine.worker.host import WorkerHost
from bothends.engine.worker.maintenance import ConsumerMaintenance
from bothends.engine.worker.suspect_isolation import CrashSuspectIsolation
from bothends.errors import StoreUnavailable
from bothends.features import wiring
from bothends.features.lost_events import verifier
from bothends.features.lost_events.verifier import DeliveryVerifier
from bothends.runtime.assembly import RelayAndWorkerBuilder
from bothends.runtime.purger import RetentionPurger
from bothends.service.application import observed, of
from bothends.stores import Store
from bothends.stores.postgresql import PostgresqlStore
from bothends.stores.steps import Sql
from tests.engine.models.simulation import SimulatedConnection, SimulatedStore, Threading
from tests.engine.worker.conftest import (
    TOPIC,
    Desk,
    Placed,
    pg_store,  # noqa: F401
    prepared,
)
from tests.engine.worker.simulated import Stage, staged
from tests.engine.worker.test_host import broker, desk  # noqa: F401
from tests.engine.worker.working import publish
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

STATEMENTS_MAX = 270
"""In an idle minute."""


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
        # Gaps between heartbeats go by the database's real clock, so a stall would cost each consumer a transaction.
        patch.setattr("bothends.engine.worker.maintenance.WORKER_GONE_S", HANG_S)
        patch.setattr("bothends.engine.worker.worker._IDLE_POLL_S", 5.0)
        stage.on_forward = age
        store: Any = Counted(desk.store, stage)
        host, mine = WorkerHost(store), list(app.consumers(None, ()))
        workers = [Worker(one, store, broker, host=host, isolation=CrashSuspectIsolation(), features=wiring) for one in mine]
        one_for_all = DeliveryVerifier(workers[0])
        for worker in workers[1:consumers]:
            one_for_all.add(worker)
        settings = replace(app.settings[service.name], purge_grace_s=0.0)
        purger = RetentionPurger(store, broker, mine, settings, retentions_sharing_tables(app, service), host.connect)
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


def test_ordinary_messages_give_a_consumer_no_bookkeeping_of_its_own(
    desk: Desk, broker: Broker, monkeypatch: pytest.MonkeyPatch
) -> None:
    rounds, perform = list[float](), ConsumerMaintenance._perform_due_duties

    def counted(maintenance: ConsumerMaintenance, now: float) -> None:
        rounds.append(now)
        perform(maintenance, now)

    monkeypatch.setattr("bothends.engine.worker.clock_thread.DatabaseClock.now_s", lambda _: 1e9)  # so that no new hour begins
    monkeypatch.setattr("bothends.engine.worker.maintenance._HOURLY_COUNTS_S", 2.0)
    with simulated_process(desk, broker, 2) as store:
        for number in range(4):
            if number == 2:  # the start is over
                store.statements.clear()
                monkeypatch.setattr(ConsumerMaintenance, "_perform_due_duties", counted)
            publish(broker, desk, [(str(number), "a")])
            time.sleep(6.0)
        assert not [text for text in store.statements if text.startswith("insert into") and "sessions" not in text]
    assert 0 < len(rounds) <= 2 * 13, "one round a second for each consumer"
    handled = "select sum(handled) from bothends.consumer_hours h join bothends.consumers c on c.id = h.consumer"
    assert desk.sql(f"{handled} where service = :name group by c.id", name=desk.service.name) == [(4,), (4,)]


def send_manifest(broker: Broker, number: int, began: float, ids: Sequence[str] = ()) -> None:
    pages = [msgspec.Raw(msgspec.json.encode([began, {"order.placed": ids}]))] if ids else []
    manifest = manifests.PublishedEventsManifest(
        "orders", TOPIC, "outbox", "e", number, began=began, until=began + number, sent=0.0, pages=pages
    )
    publisher = broker.publisher("test")
    publisher.send(1, [Outgoing(manifests.topic_for(TOPIC), None, msgspec.json.encode(manifest), [])])
    until(lambda: publisher.poll(0.0))
    publisher.close(0.0)


def test_a_manifest_is_stored_for_comparing_only_if_an_event_has_not_arrived(desk: Desk, broker: Broker) -> None:
    def has_stored(number: int, ids: Sequence[str]) -> bool:
        store.statements.clear()
        send_manifest(broker, number, began, ids)
        until(lambda: desk.sql(f"select number from bothends.sources {ours}", name=desk.service.name) == [(number,)] * 2)
        return any(text.startswith('insert into "bothends".manifests') for text in store.statements)

    began, ours = time.time() - 10, "where consumer in (select id from bothends.consumers where service = :name)"
    broker.create_topic(manifests.topic_for(TOPIC), 1)
    with simulated_process(desk, broker, 2) as store:
        publish(broker, desk, [("1", "a"), ("2", "a")])
        until(lambda: len(desk.sql(f"select 1 from bothends.inbox {ours}", name=desk.service.name)) == 4)
        assert [has_stored(1, []), has_stored(2, ["1"]), has_stored(3, ["2", "lost"])] == [False, False, True]


def test_the_manifests_of_a_quiet_topic_cost_the_same_however_many_consumers_a_process_has(desk: Desk, broker: Broker) -> None:
    topic, began, numbers = manifests.topic_for(TOPIC), time.time() - 10, iter(range(1, 100))

    def heartbeat() -> None:
        send_manifest(broker, next(numbers), began)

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
    opened, most, purges = list[Any](), [0], Counter[RetentionPurger]()
    connect, purge = PostgresqlStore.connect, RetentionPurger._once

    def counted(store: PostgresqlStore, **options: Any) -> Any:
        connection = connect(store, **options)
        if not is_for_handlers():
            opened.append(connection.driver)
            most[0] = max(most[0], sum(not one.closed for one in opened))
        return connection

    async def run(services: Sequence[Service]) -> tuple[int, Counter[str]]:
        async with RelayAndWorkerBuilder(observed(*services), asyncio.Event()).threads(
            {"role": "work", "stop_timeout_s": HANG_S}
        ) as threads:
            threads.start()
            try:
                await asyncio.to_thread(until, lambda: threads.is_ready() and min(purges.values(), default=0) > 1)
                return most[0], Counter(thread.name.split()[0] for thread in threading.enumerate())
            finally:
                assert await asyncio.to_thread(threads.stop, HANG_S)

    prepared(pg_database)
    monkeypatch.setattr(PostgresqlStore, "connect", counted)
    monkeypatch.setattr(RetentionPurger, "_once", lambda purger, stop: (purge(purger, stop), purges.update([purger])))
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
    assert [threads[f"bothends-{name}"] for name in ("heartbeat", "maintenance", "clock", "verifier")] == [1] * 4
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
