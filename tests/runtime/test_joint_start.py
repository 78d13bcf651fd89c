"""The consumers of a process start together, and ``health`` reads them together."""

import asyncio
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass

import psycopg
import pytest

from bothends import Service, event
from bothends.admin import status
from bothends.admin.console import AdminSession
from bothends.brokers import open_broker
from bothends.brokers.contract import DatabaseId, Outgoing
from bothends.engine.worker import Worker, joint_start
from bothends.errors import ConfigError
from bothends.features import wiring
from bothends.message import RecordPosition
from bothends.runtime.assembly import RelayAndWorkerBuilder
from bothends.runtime.probes import LOOKS, HealthProbes
from bothends.runtime.threads import ComponentThreadGroup
from bothends.service.application import observed
from bothends.stores import coverage, open_store, schema
from bothends.stores.steps import run
from tests.engine.ownership.network import Network
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

TOPIC = "orders"
FEW, MANY = 3, 12
_SYNC = b"S\0\0\0\4"
"""The last message of a round trip in PostgreSQL's extended protocol."""


@event("joint.placed", key="id", topic=TOPIC)
@dataclass(frozen=True)
class Placed:
    id: int


@event("joint.paid", key="id", topic=TOPIC)
@dataclass(frozen=True)
class Paid:
    id: int


@event("joint.shipped", key="id", topic=TOPIC)
@dataclass(frozen=True)
class Shipped:
    id: int


def ignore(message: object, ctx: object) -> None:
    pass


class WatchedNetwork(Network):
    """Calls ``on_request`` once in each round trip, before the server gets all of it."""

    on_request: Callable[[], None] = staticmethod(lambda: None)

    def _passes_request(self, link, data: bytes) -> bool:
        is_simple_query = data.startswith(b"Q") and int.from_bytes(data[1:5]) == len(data) - 1
        if is_simple_query or data.endswith(_SYNC):
            self.on_request()
        return True


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(joint_start, "PATIENCE_S", HANG_S)


@pytest.fixture
def network(pg_database: str) -> Iterator[WatchedNetwork]:
    schema.apply(open_store(pg_database))
    with closing(open_broker(pg_database)) as broker:
        broker.create_topic(TOPIC, 2)
    with closing(WatchedNetwork(pg_database)) as made:
        yield made


def shop(url: str, consumers: int = 0, name: str = "shop") -> Service:
    service = Service(name, database=url, broker=url)
    for number in range(consumers):
        service.consumer(f"c{number}").handle(Placed)(ignore)
    return service


def start(
    service: Service, meanwhile: Callable[[ComponentThreadGroup], None] | None = None, probes: HealthProbes | None = None
) -> dict[str, BaseException]:
    """Starts the service's workers and stops them again. Returns their errors. ``meanwhile`` must start the threads."""

    def until_ready(threads: ComponentThreadGroup) -> None:
        (meanwhile or ComponentThreadGroup.start)(threads)
        until(threads.is_ready)

    async def live() -> dict[str, BaseException]:
        builder = RelayAndWorkerBuilder(observed(service), asyncio.Event(), probes=probes)
        async with builder.threads({"role": "work", "stop_timeout_s": HANG_S, "purges": False}) as threads:
            try:
                await asyncio.to_thread(until_ready, threads)
            finally:
                assert await asyncio.to_thread(threads.stop, HANG_S)
        return {component.name: component.error for component in threads.components if component.error}

    return asyncio.run(live())


@contextmanager
def until_registered(network: WatchedNetwork, workers: int, on_request: Callable[[], None]) -> Iterator[None]:
    """Calls ``on_request`` until all workers have registered. They begin their background work only after that."""
    start_threads = Worker._start_threads
    all_registered = threading.Barrier(workers, lambda: setattr(network, "on_request", lambda: None), HANG_S)

    def wait_for_all(worker: Worker, registration) -> None:
        all_registered.wait()
        start_threads(worker, registration)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Worker, "_start_threads", wait_for_all)
        network.on_request = on_request
        yield


def count_round_trips_to_register(network: WatchedNetwork, service: Service) -> int:
    requests: list[None] = []
    with until_registered(network, len(service.consumers), lambda: requests.append(None)):
        assert start(service) == {}
    return len(requests)


def ask(url: str, query: str) -> list[tuple]:
    with psycopg.connect(url, autocommit=True) as connection:
        cursor = connection.execute(query.encode())
        return cursor.fetchall() if cursor.description else []


def test_a_first_start_costs_one_round_trip_for_each_further_consumer(network: WatchedNetwork) -> None:
    few = count_round_trips_to_register(network, shop(network.url, FEW, "small"))
    many = count_round_trips_to_register(network, shop(network.url, MANY, "large"))
    assert many - few <= MANY - FEW + 1  # each claims its group at the broker, with a statement that is prepared once


def test_a_restart_costs_no_round_trip_for_a_further_consumer(network: WatchedNetwork) -> None:
    services = shop(network.url, FEW, "small"), shop(network.url, MANY, "large")
    assert [start(service) for service in services] == [{}, {}]
    ask(network.url, "update bothends.consumers set processed = 1")
    ask(network.url, "delete from bothends.group_positions")
    with closing(open_broker(network.url)) as broker:
        for (group,) in ask(network.url, "select group_name from bothends.consumers"):
            broker.grouped(open_store(network.url)).set_position(group, (TOPIC, 0, 0))
    few, many = (count_round_trips_to_register(network, service) for service in services)
    assert many == few


def test_each_consumer_is_recorded_as_if_it_had_started_alone(network: WatchedNetwork) -> None:
    service = shop(network.url)
    for name, kind in {"placed": Placed, "paid": Paid, "shipped": Shipped}.items():
        service.consumer(name).handle(kind)(ignore)
    assert start(service) == start(service) == {}
    rows = ask(
        network.url, "select c.name, m.name from bothends.consumers c join bothends.meta m on m.name like '%:' || c.id || ':%'"
    )
    handlers = {name: row.split(":")[2].split()[0] for name, row in rows if row.startswith("handler:")}
    assert handlers == {f"shop.{name}": f"joint.{name}" for name in ("placed", "paid", "shipped")}


def test_a_refused_consumer_does_not_stop_the_others(network: WatchedNetwork) -> None:
    with closing(open_broker(network.url)) as broker:
        broker.grouped(open_store(network.url)).claim("shop.c1", DatabaseId("another", "postgresql://another"))
    errors = start(shop(network.url, FEW))
    assert {name: type(error) for name, error in errors.items()} == {"worker shop.c1": ConfigError}
    assert ask(network.url, "select name from bothends.consumers order by name") == [("shop.c0",), ("shop.c2",)]


def test_a_locked_row_delays_only_its_own_consumer(network: WatchedNetwork) -> None:
    def while_locked(threads: ComponentThreadGroup) -> None:
        with psycopg.connect(network.url) as other:
            other.execute("select from bothends.consumers where name = 'shop.c1' for no key update")
            threads.start()
            ready = {component.name: component.ready for component in threads.components}
            until(lambda: ready["worker shop.c0"].is_set() and ready["worker shop.c2"].is_set())
            assert not ready["worker shop.c1"].is_set()

    assert start(shop(network.url, FEW)) == {}
    assert start(shop(network.url, FEW), while_locked) == {}


def test_the_others_do_not_wait_for_a_consumer_that_hangs(network: WatchedNetwork, monkeypatch: pytest.MonkeyPatch) -> None:
    def hang(worker: Worker, *arguments):
        if worker.group == "shop.c1":
            assert released.wait(HANG_S)
        return consume(worker, *arguments)

    def while_it_hangs(threads: ComponentThreadGroup) -> None:
        threads.start()
        ready = {component.name: component.ready for component in threads.components}
        until(lambda: ready["worker shop.c0"].is_set() and ready["worker shop.c2"].is_set())
        released.set()

    released, consume = threading.Event(), Worker._register_and_consume
    monkeypatch.setattr(joint_start, "PATIENCE_S", 0.05)
    monkeypatch.setattr(Worker, "_register_and_consume", hang)
    assert start(shop(network.url, FEW), while_it_hangs) == {}


def test_a_worker_that_keeps_failing_does_not_prolong_the_wait_for_one_that_hangs(pg_database, monkeypatch) -> None:
    monkeypatch.setattr(joint_start, "PATIENCE_S", 1.0)
    joint, store = joint_start.JointStart(), open_store(pg_database)
    hanging, failing, waiting = (joint_start.StartingWorker(store, name, joint) for name in "abc")
    with ThreadPoolExecutor(1) as pool:
        meeting = pool.submit(joint.meet, waiting, joint_start.StartStage.READ, None, list)
        try:
            until(lambda: failing.leave() or meeting.done())
        finally:
            hanging.leave()
    assert meeting.result() is None


def test_two_consumers_cannot_take_the_same_alias(network: WatchedNetwork) -> None:
    assert start(shop(network.url, 1)) == {}
    service = shop(network.url)
    service.consumer("one", aliases=["c0"]).handle(Placed)(ignore)
    service.consumer("other", aliases=["shop.c0"]).handle(Placed)(ignore)
    [error] = start(service).values()
    assert "would share the inbox" in str(error)


def test_a_new_consumer_starts_beside_one_that_is_renamed(network: WatchedNetwork) -> None:
    assert start(shop(network.url, 1)) == {}
    ask(network.url, "update bothends.consumers set processed = 1")
    with closing(open_broker(network.url)) as broker:
        broker.grouped(open_store(network.url)).set_position("shop.c0", (TOPIC, 0, 0))
    service = shop(network.url)
    service.consumer("renamed", aliases=["c0"]).handle(Placed)(ignore)
    service.consumer("added").handle(Placed)(ignore)
    assert start(service) == {}
    assert ask(network.url, "select name from bothends.consumers order by id") == [("shop.renamed",), ("shop.added",)]


def test_two_handlers_that_leave_one_consumer_both_end_their_coverage(network: WatchedNetwork) -> None:
    before, after = shop(network.url), shop(network.url)
    old = before.consumer("old")
    for name, kind in {"placed": Placed, "paid": Paid}.items():
        old.handle(kind)(ignore)
        after.consumer(name, start="latest").handle(kind)(ignore)
    assert start(before) == start(after) == {}
    store = open_store(network.url)
    with closing(store.connect()) as connection:
        assert run(coverage.answered(store.admin, 1), connection).ended(TOPIC).keys() == {"joint.placed", "joint.paid"}


def manual_probes(monkeypatch: pytest.MonkeyPatch) -> HealthProbes:
    """Returns probes that look only when the test asks, only at workers, and find all servers well."""
    probes = HealthProbes(60)
    for name in ("database", "broker", "event_loop"):
        monkeypatch.setattr(probes, name, lambda *_: None)
    monkeypatch.setattr(probes, "running", lambda stop: probes._closing)
    return probes


@pytest.mark.parametrize("consumers", [1, MANY])
def test_a_slow_start_is_not_stuck(network: WatchedNetwork, monkeypatch: pytest.MonkeyPatch, consumers: int) -> None:
    """Each round trip lasts a sixth of ``stuck_s``."""

    def look() -> None:
        if has_begun:
            probes.look()
            stuck.update(probes.dead)

    def begin(threads: ComponentThreadGroup) -> None:
        has_begun.append(True)
        threads.start()

    probes, stuck, has_begun = manual_probes(monkeypatch), set[str](), list[bool]()
    with until_registered(network, consumers, look):
        assert start(shop(network.url, consumers), begin, probes) == {}
    assert stuck == set()


def test_a_start_that_hangs_is_stuck(network: WatchedNetwork, monkeypatch: pytest.MonkeyPatch) -> None:
    def while_locked(threads: ComponentThreadGroup) -> None:
        with psycopg.connect(network.url) as other:
            other.execute("lock table bothends.consumers")
            threads.start()
            until(
                lambda: ask(
                    network.url, "select 1 from pg_locks where not granted and relation = 'bothends.consumers'::regclass"
                )
            )
            for _ in range(LOOKS + 1):
                probes.look()

    probes = manual_probes(monkeypatch)
    assert start(shop(network.url, FEW), while_locked, probes) == {}
    assert probes.dead == [f"worker shop.c{number} is stuck" for number in range(FEW)]


def read_status(network: WatchedNetwork, service: Service) -> tuple[int, Sequence[dict]]:
    """Returns the round trips of one reading, and the consumers that it has found."""
    requests: list[None] = []
    network.on_request = lambda: requests.append(None)
    with closing(AdminSession(observed(service), HANG_S)) as console:
        found = status.read(console, None, wiring.status_hooks())
    network.on_request = lambda: None
    assert found["unknown"] == []
    return len(requests), found["consumers"]


def test_the_status_costs_no_round_trip_for_a_further_consumer(network: WatchedNetwork) -> None:
    small, large = shop(network.url, FEW, "small"), shop(network.url, MANY, "large")
    assert read_status(network, small)[0] == read_status(network, large)[0]
    assert start(small) == start(large) == {}
    (few, _), (many, consumers) = read_status(network, small), read_status(network, large)
    assert many == few
    assert [consumer["lag"] for consumer in consumers] == [0] * MANY


def test_the_status_gives_each_consumer_its_own_lag(network: WatchedNetwork) -> None:
    service = shop(network.url, FEW)
    assert start(service) == {}
    with closing(open_broker(network.url)) as broker, closing(broker.open_records()) as records:
        assert records.append([Outgoing(TOPIC, b"key", b"{}", [])] * 5, HANG_S) == {}
        [partition] = [number for number, (_, high) in enumerate(records.ends(TOPIC)) if high]
        for number in range(FEW):
            broker.grouped(open_store(network.url)).set_position(f"shop.c{number}", (TOPIC, partition, number))
    lags = {consumer["consumer"]: consumer["lag"] for consumer in read_status(network, service)[1]}
    assert lags == {"shop.c0": 5, "shop.c1": 4, "shop.c2": 3}


def append_old_records(url: str, monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    """Appends records to both partitions. They count as old at once."""
    monkeypatch.setattr("bothends.admin.lag.OLD_S", -1.0)
    with closing(open_broker(url)) as broker, closing(broker.open_records()) as records:
        assert records.append([Outgoing(TOPIC, None, b"{}", [])] * 2 * count, HANG_S) == {}


def test_a_backlog_costs_the_status_no_round_trip_for_a_further_consumer(
    network: WatchedNetwork, monkeypatch: pytest.MonkeyPatch
) -> None:
    small, large = shop(network.url, FEW, "small"), shop(network.url, MANY, "large")
    assert start(small) == start(large) == {}
    append_old_records(network.url, monkeypatch, MANY)
    with closing(open_broker(network.url)) as broker:
        for number in range(MANY):
            broker.grouped(open_store(network.url)).set_position(f"large.c{number}", (TOPIC, 0, number))
    (few, _), (many, consumers) = read_status(network, small), read_status(network, large)
    assert many == few
    assert all(any(wait["place"] == "broker" for wait in consumer["waits"]) for consumer in consumers)


def test_first_records_are_those_that_read_finds(network: WatchedNetwork, monkeypatch: pytest.MonkeyPatch) -> None:
    append_old_records(network.url, monkeypatch, 3)
    existing = [RecordPosition(TOPIC, number, offset) for number in (1, 0) for offset in (2, 0)]
    absent = [RecordPosition(TOPIC, 0, 3), RecordPosition(TOPIC, 2, 0), RecordPosition("missing", 0, 0)]
    with closing(open_broker(network.url)) as broker:
        assert broker.first_records([]) == broker.first_records(absent[:1]) == {}
        assert broker.first_records(absent + existing) == {
            at: broker.read(TOPIC, partition=at.partition, offset=at.offset, max_records=1)[0] for at in existing
        }


@pytest.mark.needs("pgbouncer")
def test_consumers_start_together_behind_a_pooler(pg_database: str, pooled: Callable[..., str]) -> None:
    url = pooled(pg_database, size=4)
    schema.apply(open_store(url))
    with closing(open_broker(url)) as broker:
        broker.create_topic(TOPIC, 2)
    assert start(shop(url, FEW)) == {}
    [(transactions,)] = ask(pg_database, "select count(distinct xmin::text) from bothends.meta where name like 'handler:%'")
    assert transactions == 1
