"""Errors that are hard to read or to store are failed runs like any other, and never count as an outage."""

import asyncio
import json
import uuid
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from bothends import Permanent, Retry, Service, running
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.testing.conformance.members import publish
from tests.runtime.test_embedding import OrderPlaced
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow


class FromADict(Exception):
    def __getattr__(self, name: str) -> Any:
        raise KeyError(name)


class PermanentFromADict(FromADict, Permanent):
    def __init__(self) -> None:
        pass


@pytest.fixture(autouse=True)
def _patience(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BOTHENDS_RUNTIME_DIR", str(tmp_path / "run"))
    monkeypatch.setenv("BOTHENDS_STOP_TIMEOUT_S", str(HANG_S))
    monkeypatch.setenv("BOTHENDS_LEASE_S", "60")


async def errors_of(url: str, error: Callable[[], Exception]) -> list[str]:
    """Lets handlers of each kind raise ``error`` in two attempts, and returns the texts of their dead letters."""
    store, broker_url = open_store(url), f"memory://{uuid.uuid4().hex}"
    apply(store)
    service, runs = Service("shop", database=url, broker=broker_url), Counter[str]()

    def fail(name: str) -> int:
        runs[name] += 1
        raise error()

    async def fail_async(name: str) -> int:
        return fail(name)

    def plain(order, ctx):
        fail("plain")

    async def awaited(order, ctx):
        fail("awaited")

    def once(order, ctx):
        ctx.once("pay", lambda key: fail("once"), result=int)

    async def awaited_once(order, ctx):
        await ctx.once("pay", lambda key: fail_async("awaited_once"), result=int)

    for handler in (plain, awaited, once, awaited_once):
        consumer = service.consumer(handler.__name__, topic="shop.events", retry=Retry(attempts=2, first_s=0.01))
        consumer.handle(OrderPlaced, effects="once" in handler.__name__)(handler)

    def dead() -> list[str]:
        with closing(store.connect()) as connection:
            found = [text for (text,) in connection.execute(store.admin.sql("select error from {s}.dead_letters")).rows]
        assert max(runs.values(), default=0) <= 2, f"a run was not counted: {runs}"
        return found if len(found) == 4 else []

    with closing(open_broker(broker_url)) as broker:
        broker.create_topic("shop.events", 1)
        attributes = {"specversion": b"1.0", "id": b"1", "source": b"test", "type": b"order.placed"}
        publish(
            broker,
            [
                Outgoing(
                    "shop.events", b"1", json.dumps({"order_id": "1"}).encode(), [(f"ce_{k}", v) for k, v in attributes.items()]
                )
            ],
        )
        async with running(service, relay=False):
            return await asyncio.to_thread(until, dead)


@pytest.mark.parametrize("error", [FromADict, PermanentFromADict])
async def test_an_error_that_raises_for_a_missing_attribute(tmp_path: Path, error: type[Exception]) -> None:
    texts = await errors_of(f"sqlite:///{tmp_path}/shop.db", error)
    assert all(error.__name__ in text or "OutcomeUnknown" in text for text in texts), texts


async def test_an_error_with_characters_that_the_database_lacks(latin1_database: str) -> None:
    texts = await errors_of(latin1_database, lambda: ValueError("Zoë\u2019s card " + "x" * 600))
    assert sum(text.startswith("ValueError: Zoë\u2019s card") for text in texts) == 2, texts
