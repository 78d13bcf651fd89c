"""A process of a service whose `relay_source` is `message`: what its handlers emit goes into PostgreSQL's log alone."""

# ruff: noqa: F811

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest

from bothends import ConfigError, Context, Service, running
from bothends.base.ids import derived_id
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.stores import Store
from tests.engine.worker.conftest import TOPIC, Booked, Desk, Placed, pg_store, sqlite_store  # noqa: F401
from tests.engine.worker.test_messages import desk, log, stored  # noqa: F401
from tests.stores.logs import Log
from tests.waiting import HANG_S, until

pytestmark = [pytest.mark.needs("postgresql"), pytest.mark.slow]


@pytest.fixture
def broker_url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """A log with one order in it."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("BOTHENDS_RUNTIME_DIR", str(tmp_path / "run"))
    url = f"embedded:///{tmp_path / 'events.db'}"
    with closing(open_broker(url)) as broker:
        broker.create_topic(TOPIC, 1)
        publisher = broker.publisher("test")
        publisher.send(
            1,
            [
                Outgoing(
                    TOPIC,
                    b"o1",
                    b'{"order":"o1"}',
                    [
                        ("ce_specversion", b"1.0"),
                        ("ce_id", b"1"),
                        ("ce_source", b"orders"),
                        ("ce_type", b"order.placed"),
                        ("ce_dataversion", b"2"),
                    ],
                )
            ],
        )
        until(lambda: publisher.poll(HANG_S))
        publisher.close(HANG_S)
    return url


async def test_a_process_emits_as_its_settings_say(
    pg_store: Store, log: Log, broker_url: str, desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("BOTHENDS_RELAY_SOURCE", "message")
    shop = Service(desk.service.name, database=pg_store.url, broker=broker_url)
    done, loop = asyncio.Event(), asyncio.get_running_loop()

    @shop.consumer("emitter").handle(Placed)  # a second "stock" in this shared database would look like a renamed service
    def writes(event: Placed, ctx: Context[psycopg.Connection[Any]]) -> None:
        ctx.emit(Booked(event.order))
        loop.call_soon_threadsafe(done.set)

    async with running(shop, relay=False), asyncio.timeout(HANG_S):
        await done.wait()
    [row] = log.read()  # drained: it is committed
    assert (row[0].decode(), row[1]) == (derived_id("orders", "1", f"{shop.name}.emitter", 0), shop.name)
    assert stored(desk) == []


async def test_a_worker_on_a_database_without_a_log_does_not_start(sqlite_store: Store, broker_url: str) -> None:
    shop = Service("shop", database=sqlite_store.url, broker=broker_url, relay_source="message")
    handle: Callable[[Placed], None] = lambda event: None  # noqa: E731
    shop.consumer("stock").handle(Placed)(handle)
    with pytest.raises(ConfigError, match="only PostgreSQL has a write-ahead log"):
        async with running(shop, relay=False):
            pytest.fail("it runs")
