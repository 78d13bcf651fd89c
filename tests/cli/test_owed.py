"""``consumers forget``, ``health`` and ``contracts check`` know the events that are scheduled."""

import runpy
import sqlite3
import sys
from contextlib import closing
from datetime import timedelta

import pytest

from tests.cli.conftest import SHOP
from tests.cli.test_left_behind import JOB, start

pytestmark = pytest.mark.slow

WITHOUT_CONSUMER = SHOP.partition("stock = ")[0]
FORGET = ("consumers", "forget", "inventory.stock", "--yes")


def release(project, source):
    (project / "shop.py").write_text(source)
    sys.modules.pop("shop", None)


@pytest.fixture(autouse=True)
def no_bytecode(monkeypatch):
    monkeypatch.setattr(sys, "dont_write_bytecode", True)


@pytest.fixture(params=["delayed event", "timer"])
def kind(request, bothends, shelf):
    """One event is scheduled for ``inventory.stock``, whose workers have stopped."""
    bothends("topics", "create")
    row = start(shelf, "inventory.stock", topics=["orders.events"])
    shelf.run(shelf.store.inbox.saw(row.id, "handler", ["order.created shop.deduct"]))
    shelf.sql("update {s}.consumers set seen_at = {epoch:1000}")
    shop = runpy.run_path("shop.py")
    with closing(sqlite3.connect("shop.db")) as db:
        db.execute("begin immediate")
        if request.param == "timer":
            shop["inventory"].timers.set(db, shop["OrderCreated"]("k"), name="later", after=timedelta(days=3))
        else:
            shop["inventory"].outbox.add(db, shop["OrderCreated"]("k"), delay=timedelta(days=3))
        db.commit()
    return request.param


def stranded(bothends):
    found = bothends.json("status")["left_behind"]
    return {one["where"]: one["what"] for one in found if one["kind"] == "work_stranded"}


def test_the_last_consumer_of_a_scheduled_event_is_not_forgotten(bothends, project, kind):
    assert stranded(bothends) == {}
    release(project, WITHOUT_CONSUMER)
    owed = f"1 {kind} for order.created in orders.events"
    assert owed in bothends("health", status=1)
    bothends(*FORGET, status=2)
    assert owed in bothends.err
    bothends(*FORGET, "--unhandled")
    assert stranded(bothends) == {}


def test_a_consumer_is_forgotten_if_another_one_handles_the_event(bothends, project, kind):
    release(project, SHOP.replace('consumer("stock"', 'consumer("other"'))
    assert stranded(bothends) == {}
    assert "is forgotten" in bothends(*FORGET)


def test_an_event_that_the_consumer_would_ignore_is_not_owed_to_it(bothends, shelf, project, kind):
    shelf.sql(f"update {{s}}.{'timers' if kind == 'timer' else 'outbox'} set type = 'order.other'")
    release(project, WITHOUT_CONSUMER)
    assert "is forgotten" in bothends(*FORGET)


def test_forget_also_reads_the_database_of_the_producer(bothends, shelf, project, kind):
    other = 'orders = Service("orders", database="sqlite:///orders.db")\n'
    with closing(sqlite3.connect("shop.db")) as source, closing(sqlite3.connect("orders.db")) as copy:
        source.backup(copy)
        copy.execute("delete from bothends_consumers")
        copy.commit()
    shelf.sql("delete from {s}.timers")
    shelf.sql("delete from {s}.outbox")
    release(project, WITHOUT_CONSUMER + other)
    assert stranded(bothends).keys() == {"inventory.stock"}
    bothends(*FORGET, status=2)
    assert f"1 {kind}" in bothends.err


def test_the_open_run_of_a_removed_job_is_owed(bothends, shelf, project):
    release(project, SHOP + JOB.format(more=""))
    start(shelf, "inventory.tally")
    shelf.block(state="retrying", consumer="inventory.tally")
    shelf.parked("run", consumer="inventory.tally")
    shelf.sql("update {s}.consumers set seen_at = {epoch:1000}")
    assert "1 open run" in stranded(bothends)["inventory.tally"]


def test_a_version_that_is_still_scheduled_cannot_be_given_up(bothends, shelf, project, kind, nobody, monkeypatch):
    release(project, SHOP.replace('"order.created"', '"order.created", version=2, oldest=True'))
    [_, old] = bothends.json("contracts", "check", status=1)
    assert old["file"] == "contracts/order.created.v1.json"
    assert f"pending work still uses it: 1 {kind}" in old["breaks"][0]

    with monkeypatch.context() as without_database:
        without_database.setenv("BOTHENDS_DATABASE_URL", f"postgresql://{nobody}/shop")
        bothends("contracts", "write")
        assert "were not checked" in bothends.err
    bothends("contracts", "check", status=1)
    shelf.sql("delete from {s}.timers")
    shelf.sql("delete from {s}.outbox")
    bothends("contracts", "check")
