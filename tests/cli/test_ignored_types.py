"""``health`` reports events that were ignored around a handler's first start, and its advice recovers them."""

import asyncio
import importlib
import json
import re
import shlex
import sqlite3
import time
from contextlib import closing
from dataclasses import dataclass

import pytest

from bothends import event, running
from bothends.admin import ignored_types
from bothends.stores.consumers import recorded
from tests.waiting import until

pytestmark = pytest.mark.slow


@event("order.returned", key="order_id", topic="orders.events")
@dataclass(frozen=True)
class OrderReturned:
    order_id: str


def while_running(service, action):
    async def work():
        async with running(service):
            return await asyncio.to_thread(action)

    return asyncio.run(work())


@pytest.mark.parametrize("level", ["warnings", "findings"])
def test_the_advice_about_ignored_events_recovers_them(bothends, shelf, project, level):
    bothends("topics", "create")
    shop = importlib.import_module("shop")
    with closing(sqlite3.connect(project / "shop.db")) as connection, connection:
        connection.execute("create table seen (id text)")
        for each in (OrderReturned("o1"), shop.OrderCreated("o1")):
            shop.inventory.outbox.add(connection, each)

    def effects():
        with closing(sqlite3.connect(project / "shop.db")) as connection:
            return [id for (id,) in connection.execute("select id from seen order by rowid")]

    def reports():
        status = bothends.json("status")
        named = {"findings": status["consumers"][0]["troubles"], "warnings": status["warnings"]}
        return {name: [one["fix"] for one in found if one["kind"] == "type_ignored"] for name, found in named.items()}

    def beside_an_old_worker():
        if level == "findings":
            shelf.run(shelf.store.inbox.saw(shelf.consumer(), "ignored", ["order.returned"]))
        [row] = shelf.run(recorded(shelf.store.admin.table))
        on_queues = shelf.run(ignored_types.find(shelf.store.admin, row, shop.stock, has_positions=False))
        assert "cannot be reset" in getattr(on_queues, level)[0].fix
        if level == "findings":
            assert "type_ignored" in json.dumps(bothends.json("health", status=1)["findings"])
        return reports()

    while_running(shop.inventory, lambda: until(effects))
    shop.stock.handle(OrderReturned)(lambda event, ctx: ctx.connection.execute("insert into seen values ('returned')") and None)
    found = while_running(shop.inventory, beside_an_old_worker)
    [advice] = found.pop(level)
    assert list(found.values()) == [[]]
    assert "out of order" in advice
    assert reports() == {"findings": [], "warnings": []}  # no live worker has the handler, as after its removal

    # Workers without and with the handler start in turn, as when an old worker restarts during the release.
    handler = shop.stock.handlers.pop("order.returned")
    while_running(shop.inventory, lambda: None)
    shop.stock.handlers["order.returned"] = handler
    assert while_running(shop.inventory, reports)[level] == [advice]

    bothends(*shlex.split(re.search("`bothends (.*?)`", advice)[1]), "--yes")
    assert while_running(shop.inventory, lambda: until(lambda: len(effects()) == 2) and reports()) == {
        "findings": [],
        "warnings": [],
    }
    assert effects() == ["o1", "returned"]


def test_a_finding_that_no_reset_can_end_becomes_a_warning_after_an_hour(bothends, shelf, project):
    bothends("topics", "create")
    shop = importlib.import_module("shop")
    [type_, *_] = shop.stock.handlers

    def check():
        number = shelf.consumer()
        with closing(sqlite3.connect(project / "shop.db")) as connection, connection:
            for kind, age_s in (("added", 8_000), ("ignored", 4_000)):
                row = (f"{kind}:{number}:{type_}", str(time.time() - age_s))
                connection.execute("insert or replace into bothends_meta (name, value) values (?, ?)", row)
        [row] = shelf.run(recorded(shelf.store.admin.table))
        return [shelf.run(ignored_types.find(shelf.store.admin, row, shop.stock, has_positions=log)) for log in (True, False)]

    on_a_log, on_queues = while_running(shop.inventory, check)
    assert (len(on_a_log.findings), on_a_log.warnings, on_queues.findings) == (1, [], [])
    assert "only a warning" in on_queues.warnings[0].fix
