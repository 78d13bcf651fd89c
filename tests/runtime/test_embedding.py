"""`bothends.running(service)`: ready on entry, drained on exit, no signals touched, failures make readiness fail."""

import asyncio
import contextlib
import signal
import sqlite3
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from bothends import AsyncContext, Context, Service, event, running
from bothends.brokers import open_broker
from bothends.brokers.embedded import EmbeddedBroker
from bothends.engine.worker.application_identity import application_of
from bothends.errors import Blame, ConfigError, PublishError
from bothends.runtime import embedded as embedding
from bothends.runtime.assembly import RelayAndWorkerBuilder
from bothends.service.application import of
from bothends.stores import open_store
from bothends.stores.consumers import applications
from bothends.stores.schema import apply
from bothends.stores.steps import run
from tests.waiting import HANG_S, until


@event("order.placed", key="order_id", topic="shop.events")
@dataclass(frozen=True)
class OrderPlaced:
    order_id: str


@pytest.fixture
def urls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """A database with our tables and a log with the topic."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BOTHENDS_RUNTIME_DIR", str(tmp_path / "run"))
    monkeypatch.setenv("BOTHENDS_STOP_TIMEOUT_S", str(HANG_S))
    monkeypatch.setenv("BOTHENDS_LEASE_S", "60")
    monkeypatch.setattr(embedding, "READY_WITHIN_S", HANG_S)
    found = {"database": f"sqlite:///{tmp_path / 'shop.db'}", "broker": f"embedded:///{tmp_path / 'events.db'}"}
    apply(open_store(found["database"]))
    broker = open_broker(found["broker"])
    broker.create_topic("shop.events", 2)
    broker.close()
    with contextlib.closing(sqlite3.connect(tmp_path / "shop.db")) as connection:
        connection.execute("create table handled (id text)")
    return found


def place(service: Service, folder: Path, *ids: str) -> None:
    connection = sqlite3.connect(folder / "shop.db", timeout=HANG_S)
    for id_ in ids:
        with connection:
            connection.execute("delete from handled where id = 'begins a transaction'")
            service.outbox.add(connection, OrderPlaced(id_))
    connection.close()


def handled(folder: Path) -> list[str]:
    connection = sqlite3.connect(folder / "shop.db", timeout=HANG_S)
    rows = connection.execute("select id from handled order by id").fetchall()
    connection.close()
    return [row[0] for row in rows]


async def test_the_log_has_full_names_as_status_has(
    urls: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("BOTHENDS_GROUP_PREFIX", "eu-")
    caplog.set_level("INFO", "bothends")
    shop = Service("shop", **urls)
    stock = shop.consumer("stock")

    @stock.handle(OrderPlaced)
    def reserve(order: OrderPlaced, ctx: Context[sqlite3.Connection]) -> None:
        ctx.connection.execute("insert into handled values (?)", (order.order_id,))

    app = of(shop)
    task = {"role": "both", "stop_timeout_s": HANG_S}
    async with RelayAndWorkerBuilder(app, asyncio.Event()).threads(task) as threads:
        assert threads.describes["consumers"] == ["eu-shop.stock"]
    async with running(shop):
        place(shop, tmp_path, "o1")
        await asyncio.to_thread(until, lambda: handled(tmp_path) == ["o1"])
    named = {record.consumer for record in caplog.records if hasattr(record, "consumer")}
    assert named == {"eu-shop.stock"}


async def test_an_embedded_service_warns_that_no_process_is_replaced(
    urls: dict[str, str], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("BOTHENDS_REPLACE_AFTER_RUNS", "1")
    shop = Service("shop", **urls)
    shop.consumer("stock").handle(OrderPlaced)(lambda order, ctx: None)
    async with running(shop):
        assert [record.levelname for record in caplog.records if "never_replaced" in record.getMessage()] == ["WARNING"]


@pytest.mark.slow
async def test_a_worker_records_the_application_that_was_started(urls: dict[str, str], tmp_path: Path) -> None:
    """It is known by its handlers, so an embedded worker and one of ``bothends work`` count as the same application."""
    shop = Service("shop", **urls)
    stock = shop.consumer("stock")
    stock.handle(OrderPlaced)(lambda order, ctx: None)
    store = open_store(urls["database"])

    def known() -> list[str]:
        connection = store.connect()
        try:
            return run(applications(store.admin, 1), connection)
        finally:
            connection.close()

    async with running(shop):
        await asyncio.to_thread(until, lambda: known() == [application_of(stock)])
    with contextlib.closing(store.connect()) as connection:
        connection.execute(store.admin.change("delete from {s}.meta where name like 'application:%'"))
    assert known() == []
    async with RelayAndWorkerBuilder(of(shop), asyncio.Event()).threads(
        {"role": "work", "app": "orders.main:shop", "stop_timeout_s": HANG_S}
    ) as threads:
        threads.start()
        await asyncio.to_thread(until, lambda: known() == [application_of(stock)])
        assert await asyncio.to_thread(threads.stop, HANG_S)


@pytest.mark.slow
async def test_an_embedded_service_relays_and_handles_and_leaves_signals_alone(urls: dict[str, str], tmp_path: Path) -> None:
    shop = Service("shop", **urls)
    stock = shop.consumer("stock")

    @stock.handle(OrderPlaced)
    def reserve(order: OrderPlaced, ctx: Context[sqlite3.Connection]) -> None:
        ctx.connection.execute("insert into handled values (?)", (order.order_id,))

    before = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    async with running(shop):
        assert shop.problems() == []
        assert {number: signal.getsignal(number) for number in before} == before
        await asyncio.to_thread(place, shop, tmp_path, "a", "b")
        await asyncio.to_thread(until, lambda: handled(tmp_path) == ["a", "b"])
        with pytest.raises(ConfigError, match="running in this process already"):
            async with running(shop):
                pytest.fail("entered twice")
    async with running(shop):  # once more, after it has ended
        assert shop.problems() == []


async def test_coroutine_handlers_run_on_this_loop_with_the_lifespan(urls: dict[str, str], tmp_path: Path) -> None:
    loop, seen = asyncio.get_running_loop(), []

    @asynccontextmanager
    async def lifespan() -> AsyncIterator[str]:
        seen.append("entered")
        yield "resource"
        seen.append("left")

    shop = Service("shop", lifespan=lifespan, **urls)
    stock = shop.consumer("stock")

    @stock.handle(OrderPlaced)
    async def reserve(order: OrderPlaced, ctx: AsyncContext[Any]) -> None:
        seen.append((order.order_id, ctx.resources, asyncio.get_running_loop() is loop))

    async with running(shop):
        await asyncio.to_thread(place, shop, tmp_path, "a")
        await asyncio.to_thread(until, lambda: len(seen) == 2)
    assert seen == ["entered", ("a", "resource", True), "left"]


@pytest.mark.slow
async def test_a_synchronous_lifespan_opens_and_closes_on_one_thread_beside_the_loop(urls: dict[str, str]) -> None:
    threads = []

    @contextlib.contextmanager
    def lifespan() -> Iterator[None]:
        threads.append(threading.current_thread())
        yield
        threads.append(threading.current_thread())

    shop = Service("shop", lifespan=lifespan, **urls)
    shop.consumer("stock").handle(OrderPlaced)(lambda order: None)
    async with running(shop, relay=False):
        pass
    opened, closed = threads
    assert opened is closed is not threading.current_thread()


async def test_a_service_without_consumers_can_embed_only_the_relay(urls: dict[str, str], tmp_path: Path) -> None:
    shop = Service("shop", **urls)  # no consumer: that is fine for a service that only produces
    async with running(shop, workers=False):
        await asyncio.to_thread(place, shop, tmp_path, "a")
        broker = open_broker(urls["broker"])
        await asyncio.to_thread(until, lambda: sum(p.high for p in broker.lag("nobody", ["shop.events"])) == 1)
        broker.close()


async def test_a_service_without_a_handler_is_warned_of(urls: dict[str, str], caplog: pytest.LogCaptureFixture) -> None:
    async with running(Service("shop", **urls), workers=False):
        assert "no_handlers" not in caplog.text
    async with running(Service("shop", **urls)):
        assert "no_handlers app=shop" in caplog.text


async def test_what_can_never_work_is_said_on_entry(urls: dict[str, str]) -> None:
    shop = Service("shop", database=urls["database"])
    with pytest.raises(ConfigError, match="broker_url"):
        async with running(shop):
            pytest.fail("entered")
    with pytest.raises(ConfigError, match="nothing to run"):
        async with running(shop, relay=False, workers=False):
            pytest.fail("entered")
    with pytest.raises(ConfigError, match="no consumer"):
        async with running(Service("shop", **urls), relay=False):
            pytest.fail("entered")


async def test_a_failure_inside_the_block_still_drains(urls: dict[str, str]) -> None:
    shop = Service("shop", **urls)
    with pytest.raises(ValueError, match="the application's own"):
        async with running(shop, workers=False):
            raise ValueError("the application's own")
    async with running(shop, workers=False):  # nothing of the first time is left
        assert shop.problems() == []


def test_a_service_whose_relay_is_a_process_of_its_own_is_ready(urls: dict[str, str]) -> None:
    assert Service("shop", **urls).problems() == []


@pytest.mark.slow
async def test_an_application_starts_while_the_broker_is_away(
    urls: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    away, plain = threading.Event(), EmbeddedBroker.cluster_id
    away.set()

    def cluster_id(self: EmbeddedBroker) -> str:
        if away.is_set():
            raise PublishError("nobody answers", blame=Blame.BROKER, reason="unreachable")
        return plain(self)

    monkeypatch.setattr(EmbeddedBroker, "cluster_id", cluster_id)
    monkeypatch.setattr(embedding, "READY_WITHIN_S", 0.1)
    shop = Service("shop", **urls)
    stock = shop.consumer("stock")

    @stock.handle(OrderPlaced)
    def reserve(order: OrderPlaced, ctx: Context[sqlite3.Connection]) -> None:
        ctx.connection.execute("insert into handled values (?)", (order.order_id,))

    async with running(shop):
        assert shop.problems() == []
        await asyncio.to_thread(place, shop, tmp_path, "a")
        away.clear()
        await asyncio.to_thread(until, lambda: handled(tmp_path) == ["a"])


async def test_a_member_that_breaks_shows_in_readiness(urls: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> None:
    from bothends.engine.relay import Relay

    entered = threading.Event()

    def breaks(self: Relay, stop: Any, ready: Any, **_: Any) -> None:
        ready.set()
        assert entered.wait(HANG_S)
        raise RuntimeError("out of luck")

    monkeypatch.setattr(Relay, "run", breaks)
    shop = Service("shop", **urls)
    async with running(shop, workers=False):
        entered.set()
        await asyncio.to_thread(until, lambda: bool(shop.problems()))
        assert "out of luck" in shop.problems()[0]
