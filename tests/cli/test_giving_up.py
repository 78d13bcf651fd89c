"""An operator gives a message up, and whoever waits for it is told."""

import asyncio
import sqlite3
import sys
from contextlib import closing

import pytest

from bothends import RequestFailed, running
from bothends.admin.outbox import request
from bothends.engine.repairs.audit import AuditActor
from bothends.service.application import load
from bothends.stores.requests.request_rows import add_request
from bothends.stores.rows import pack_headers
from tests.cli.conftest import SHOP
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

ASKING = """
from dataclasses import dataclass
from bothends import RetryAfter, Service, command, event

@command("order.created", key="sku", topic="orders.events")
@dataclass(frozen=True)
class Reserve:
    sku: str

@event("stock.reserved")
class Reserved(bytes): ...

inventory = Service("inventory", replies="inventory.replies")

@inventory.consumer("stock", reply_to=["inventory.replies"]).handle(Reserve)
def reserve(request: Reserve) -> None:
    raise RetryAfter(3600)
"""


def test_the_caller_of_a_skipped_request_gets_its_failure(bothends, shelf, project, monkeypatch):
    monkeypatch.setattr("bothends.service.requests.caller._IDLE_S", 0.05)
    (project / "shop.py").write_text(ASKING)
    bothends("topics", "create")
    [service], shop = load("shop").services, sys.modules["shop"]

    async def ask_and_skip():
        async with running(service):
            asked = asyncio.create_task(service.ask_async(shop.Reserve("k1"), reply=shop.Reserved, timeout_s=HANG_S))
            await asyncio.to_thread(until, lambda: parked(project))
            await asyncio.to_thread(bothends, "keys", "skip", "k1", "--consumer", "stock", "--yes")
            assert "its caller gets a failure reply" in bothends.out
            await asked

    with pytest.raises(RequestFailed) as failed:
        asyncio.run(ask_and_skip())
    assert failed.value.reason == "skipped"


def test_a_redriven_request_that_has_expired_is_not_said_to_have_succeeded(bothends, shelf, project):
    (project / "shop.py").write_text(ASKING.replace("raise RetryAfter(3600)", "pass"))
    bothends("topics", "create")
    for id_, year in (("over", 2001), ("open", 2999)):
        given = {"specversion": "1.0", "id": id_, "source": "orders", "type": "order.created"}
        given |= {"deadline": f"{year}-01-01T00:00:00Z", "replyto": "inventory.replies"}
        headers = pack_headers([(f"ce_{name}", value.encode()) for name, value in given.items()])
        shelf.sql("update {s}.dead_letters set headers = :headers where id = :id", headers=headers, id=shelf.letter(id_, None))
    bothends("dead", "redrive", "1", "2", "--yes")

    async def work():
        async with running(*load("shop").services):
            await asyncio.to_thread(until, lambda: not parked(project))

    asyncio.run(work())
    assert "1 was closed" in bothends("dead", "show", "1")
    assert "past its deadline, and was not carried out" in bothends.out
    shelf.sql("delete from {s}.inbox")
    assert "may not have been carried out" in bothends("dead", "show", "1")
    assert "the attempt after redrive 1 succeeded" in bothends("dead", "show", "2")


def parked(project):
    with closing(sqlite3.connect(project / "shop.db", timeout=HANG_S)) as db:
        return db.execute("select 1 from bothends_parked").fetchone()


@pytest.mark.parametrize(
    ("source", "address", "replies"),
    [(ASKING, "inventory.replies", 1), (ASKING, "other.replies", 0), (SHOP, "inventory.replies", 0)],
    ids=["listed", "not listed", "no command"],
)
def test_a_skip_replies_only_where_a_worker_would(bothends, shelf, project, source, address, replies):
    (project / "shop.py").write_text(source)
    shelf.block(state="retrying")
    shelf.parked("m1")
    shelf.sql("update {s}.parked set headers = :headers", headers=pack_headers([("ce_replyto", address.encode())]))
    bothends("keys", "skip", "k1", "--consumer", "stock", "--yes")
    assert shelf.sql("select topic, type from {s}.outbox") == [(address, "bothends-request-failed")] * replies


@pytest.mark.parametrize(("state", "told"), [("dead", "failed"), ("retrying", "waiting")])
def test_a_request_that_is_discarded_in_the_outbox_has_failed(bothends, shelf, project, state, told):
    """One that a relay still tries may be published first."""
    (project / "shop.py").write_text(ASKING.replace('replies="inventory', 'source="orders", replies="inventory'))
    shelf.held(1, state)
    shelf.run(add_request(shelf.admin, "orders", "h1", type="order.created", hash=b"", timeout_s=3600))
    shelf.run(request(shelf.admin, 1, "discard", AuditActor("anna")))
    assert bothends.json("requests", "show", "h1")[0]["state"] == told


@pytest.mark.parametrize("line", ["keys skip k1 --consumer stock", "dead discard 1"])
def test_later_versions_are_not_said_to_go_on(bothends, shelf, project, line):
    (project / "shop.py").write_text(
        SHOP.replace('key="order_id",', 'key="order_id", sequence="n",').replace('sku: str = "a"', "n: int")
    )
    shelf.letter()
    shelf.block()
    bothends(*line.split(), "--yes")
    assert "later versions" in bothends.out + bothends.err
    assert "bothends keys advance" in bothends.out + bothends.err
