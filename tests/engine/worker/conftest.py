"""A desk: one consumer, its engine and a real database, driven by hand, without a broker and without threads."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

import tests.wired  # noqa: F401  (for the relays of the test kit and the explorer)
from bothends import Service, event, upcast
from bothends.brokers import open_broker
from bothends.brokers.contract import Broker
from bothends.brokers.embedded import EmbeddedBroker
from bothends.brokers.memory import MemoryBroker
from bothends.core.backoff import Backoff
from bothends.engine.handling.running.runner import SyncHandlerRunner
from bothends.engine.handling.running.runner_connections import RunAndCommitFencingCheck
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.commands import Command, Commands
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.delivery import Delivery, read
from bothends.engine.handling.transactions.key_retry import ParkedKeyRetrier
from bothends.features import wiring
from bothends.message import Record, RecordPosition
from bothends.service import Consumer
from bothends.stores import Store, open_store
from bothends.stores.connection import Connection
from bothends.stores.schema import apply
from bothends.stores.steps import Sql, Steps, run
from bothends.testing.clock import clock_forward
from tests.conftest import fresh_database
from tests.engine.worker.simulated import staged
from tests.waiting import HANG_S

TOPIC = "orders.events"
LEASE_S = HANG_S
"""Runs out only where a test moves the clock."""
_SHORT_PAUSES = {
    "brokers.log.subscription.STORE_EVERY_S": 0.05,
    "brokers.kafka.subscription.STORE_EVERY_S": 0.05,
    "engine.worker.worker._IDLE_POLL_S": 0.03,
    "engine.worker.worker._START_AGAIN_S": 0.05,
    "engine.worker.maintenance._IDLE_S": 0.1,
    "engine.worker.maintenance._REPORT_S": 0.2,
    "engine.worker.slot._DATABASE_AGAIN": Backoff(0.01, 0.1),
}


@event("order.placed", version=2, key="order", topic=TOPIC)
@dataclass(frozen=True)
class Placed:
    order: str
    amount: int = 1


@event("order.placed", key="order", topic=TOPIC)
@dataclass(frozen=True)
class PlacedV1(Placed): ...


@upcast(PlacedV1, Placed)
def from_v1(old: PlacedV1) -> Placed:
    return Placed(old.order, old.amount)


@event("order.booked", key="order", topic="bookings.events")
@dataclass(frozen=True)
class Booked:
    order: str


def prepared(url: str) -> Store:
    store = open_store(url)
    apply(store)
    connection = store.connect()
    serial = "bigserial primary key" if store.dialect.name == "postgresql" else "integer primary key"
    connection.execute(Sql(f"create table log (seq {serial}, consumer text, id text, attempt int)", rows=False))
    connection.execute(Sql("create table stock (sku text primary key, amount int not null)", rows=False))
    connection.close()
    return store


@pytest.fixture(scope="module")
def pg_store(postgresql_url: str) -> Iterator[Store]:
    with fresh_database(postgresql_url) as url:
        yield prepared(url)


@pytest.fixture(scope="module")
def sqlite_store(tmp_path_factory: pytest.TempPathFactory) -> Store:
    path: Path = tmp_path_factory.mktemp("sqlite") / "service.db"
    return prepared(f"sqlite:///{path}")


@pytest.fixture(params=[pytest.param("postgresql", marks=pytest.mark.needs("postgresql")), "sqlite"])
def store(request: pytest.FixtureRequest) -> Store:
    found: Store = request.getfixturevalue("pg_store" if request.param == "postgresql" else "sqlite_store")
    return found


def go_on(commands: Commands[None], command: Command, runner: SyncHandlerRunner) -> None:
    """Carries out ``command`` and what follows, as ``drive`` does from the start."""
    try:
        while True:
            try:
                answer = runner.perform(command)
            except Exception as error:
                command = commands.throw(error)
            else:
                command = commands.send(answer)
    except StopIteration:
        return


class Fenced(RunAndCommitFencingCheck):
    """Forbids commits while ``fence()`` is true, as a worker's permit does when a partition was taken away."""

    def __init__(self, fence: Callable[[], bool]) -> None:
        self._fence = fence

    def may_commit(self) -> bool:
        return not self._fence()


class Desk:
    """``handle(fn)`` declares the handler; ``deliver`` and ``retry_keys`` do what a worker's thread does, on this thread."""

    def __init__(self, store: Store, worker: str = "worker-1") -> None:
        self.store = store
        self.worker = worker
        self.service = Service(f"shop-{uuid.uuid4().hex[:12]}")
        self.connection: Connection = store.connect()
        self.consumer: Consumer = self.service.consumer("stock")
        self._offset = 0
        self._config: ConsumerRuntime | None = None

    def declare(self, handler: Callable[..., Any], *, effects: bool = False, event: type[Any] = Placed, **options: Any) -> Desk:
        self.service.consumers.clear()
        self.consumer = self.service.consumer("stock", **options)
        self.consumer.handle(event, effects=effects)(handler)
        return self

    def declare_batch(self, handler: Callable[..., Any], *, event: type[Any] = Placed, **options: Any) -> Desk:
        """``handler`` gets lists."""
        self.service.consumers.clear()
        self.consumer = self.service.consumer("stock", **options)
        self.consumer.handle(event, batch=True)(handler)
        return self

    @property
    def config(self) -> ConsumerRuntime:
        if self._config is None or self._config.consumer is not self.consumer:
            registered = self.run(
                self.store.inbox.register(
                    name=self.consumer.name,
                    service=self.service.name,
                    owner="team",
                    start_at="earliest",
                    topics=[TOPIC],
                )
            )
            self._config = self.new_config(registered.id)
        return self._config

    def new_config(self, number: int, worker: str | None = None) -> ConsumerRuntime:
        config = wiring.configure_consumer(
            *(self.consumer, number, self.consumer.name, self.store),
            worker=worker or self.worker,
            lease_s=LEASE_S,
            now=lambda: "2026-01-01T00:00:00Z",
            random=lambda: 0.0,
            obeys_limits=False,
        )
        return replace(config, pipeline=self.store.dialect.pipelines)

    def runner(
        self,
        config: ConsumerRuntime | None = None,
        *,
        fence: Callable[[], bool] | None = None,
        **options: Any,
    ) -> SyncHandlerRunner:
        if fence is not None:
            options["permit"] = Fenced(fence)
        return SyncHandlerRunner(config or self.config, **options)

    def record(
        self,
        id: str,
        order: str | None = "o1",
        *,
        body: bytes | None = b"",
        version: int = 2,
        type: str = "order.placed",
        source: str = "orders",
        headers: Sequence[tuple[str, bytes]] = (),
        partition: int = 0,
    ) -> Record:
        self._offset += 1
        if body == b"":
            body = f'{{"order":"{order}"}}'.encode()
        return Record(
            RecordPosition(TOPIC, partition, self._offset),
            None if order is None else order.encode(),
            body,
            [
                ("ce_specversion", b"1.0"),
                ("ce_id", id.encode()),
                ("ce_source", source.encode()),
                ("ce_type", type.encode()),
                ("ce_dataversion", str(version).encode()),
                *headers,
            ],
            1_700_000_000_000,
        )

    def read(self, *records: Record) -> list[Delivery]:
        return [read(self.consumer, record) for record in records]

    def deliver(self, *records: Record, runner: SyncHandlerRunner | None = None) -> list[str]:
        deliveries = self.read(*records)
        at = runner or self.runner()
        try:
            at.drive(FetchedBatchProcessor(at.config, deliveries).commands())
        finally:
            if runner is None:
                at.close()
        return [d.outcome.value if d.outcome else "open" for d in deliveries]

    def retry_keys(self, *, forward_s: float = 400.0, runner: SyncHandlerRunner | None = None) -> list[tuple[str, str]]:
        """Moves the clock and gives each key that is due one turn: (id, outcome) in order."""
        self.forward(forward_s)
        at = runner or self.runner()
        done: list[tuple[str, str]] = []
        try:
            for lease in self.run(self.store.inbox.lease_due(self.config.number, "worker", lease_s=LEASE_S, most=100)):
                retry = ParkedKeyRetrier(self.config, lease)
                at.drive(retry.commands())
                done += [(d.name[1], d.outcome.value) for d in retry.done if d.outcome]
        finally:
            if runner is None:
                at.close()
        return done

    def forward(self, seconds: float) -> None:
        self.connection.begin()
        self.run(clock_forward(self.store, seconds))
        self.connection.commit()

    def run(self, steps: Steps[Any]) -> Any:
        return run(steps, self.connection)

    def sql(self, text: str, **params: Any) -> list[tuple[Any, ...]]:
        return self.connection.execute(Sql(text, params)).rows

    def table(self, name: str) -> str:
        return f'"bothends".{name}' if self.store.dialect.name == "postgresql" else f"bothends_{name}"

    def rows(self, columns: str, table: str, order: str = "1") -> list[tuple[Any, ...]]:
        text = f"select {columns} from {self.table(table)} where consumer = :consumer order by {order}"
        return self.sql(text, consumer=self.config.number)

    def note(self, ctx: Any) -> None:
        """The effect of a handler: a row without any unique constraint."""
        mark = "%s" if self.store.dialect.name == "postgresql" else "?"
        ctx.connection.execute(
            f"insert into log (consumer, id, attempt) values ({mark}, {mark}, {mark})",
            (self.service.name, ctx.message.id, ctx.attempt),
        )

    def note_all(self, ctx: Any) -> None:
        """The effect of a batch handler: such a row for each message."""
        mark = "%s" if self.store.dialect.name == "postgresql" else "?"
        ctx.connection.cursor().executemany(
            f"insert into log (consumer, id, attempt) values ({mark}, {mark}, {mark})",
            [(self.service.name, message.id, ctx.attempt) for message in ctx.messages],
        )

    def effects(self) -> list[str]:
        """Ids in the order of their effects."""
        return [id for (id,) in self.sql("select id from log where consumer = :name order by seq", name=self.service.name)]

    def attempts(self) -> list[tuple[str, int]]:
        found = self.sql("select id, attempt from log where consumer = :name order by seq", name=self.service.name)
        return [(id, attempt) for id, attempt in found]

    def close(self) -> None:
        self.connection.close()


@pytest.fixture
def desk(store: Store) -> Iterator[Desk]:
    desk = Desk(store)
    yield desk
    desk.close()


def attentive(kafka_url: str) -> str:
    """Members learn of a rebalance with their next heartbeat."""
    return f"{kafka_url}/?heartbeat.interval.ms=100"


@pytest.fixture(params=[pytest.param("kafka", marks=pytest.mark.needs("kafka")), "embedded", "memory"])
def each_broker(request: pytest.FixtureRequest, tmp_path: Path, topic_prefix: str) -> Iterator[Broker]:
    url = {"embedded": f"embedded:///{tmp_path}/events.db", "memory": f"memory://{uuid.uuid4().hex}"}
    broker = open_broker(url.get(request.param) or attentive(request.getfixturevalue("kafka_url")))
    broker.create_topic(f"{topic_prefix}orders", 4)
    yield broker
    broker.delete_topic(f"{topic_prefix}orders")
    broker.close()


@pytest.fixture
def _real_time() -> None:
    """See ``working.real_time``."""


@pytest.fixture
def _fast_time(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """See ``working.fast_time``."""

    def asked_for(*names: str) -> list[Any]:
        return [request.getfixturevalue(name) for name in names if name in request.fixturenames]

    if "_real_time" in request.fixturenames:
        yield
    elif (
        any(store.dialect.has_server for store in asked_for("store", "pg_store"))
        or asked_for("pg_database")
        or not all(isinstance(broker, MemoryBroker | EmbeddedBroker) for broker in asked_for("broker", "each_broker"))
    ):
        for name, value in _SHORT_PAUSES.items():
            monkeypatch.setattr(f"bothends.{name}", value)
        yield
    else:
        with staged():
            yield
