"""Pausing and resuming a consumer: idempotent, with one audit row per change."""

import pytest

from bothends.admin import consumers
from bothends.admin.purge import PurgeStatistics, purge_history
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.errors import OperatorCommandRefused, OperatorTargetNotFound
from tests.admin.shelf import Shelf

ANNA = AuditActor("anna", "the gateway is being moved")
STOCK = "inventory.stock"


@pytest.fixture(autouse=True)
def _has_run(shelf: Shelf) -> None:
    shelf.consumer(STOCK)


def test_list_names_what_has_run(shelf: Shelf) -> None:
    rows = shelf.run(consumers.consumers(shelf.admin, ["inventory"]))
    assert [(row["consumer"], row["paused"]) for row in rows] == [(STOCK, False)]
    assert rows[0]["started_at"].endswith("Z")
    assert shelf.run(consumers.consumers(shelf.admin, ["other"])) == []


def test_pause_and_resume_change_once_and_leave_a_row_each(shelf: Shelf) -> None:
    changed = [shelf.run(consumers.set_paused(shelf.admin, STOCK, paused, ANNA)) for paused in (True, True, False, False)]
    assert changed == [True, False, True, False]
    assert shelf.sql("select verb from {s}.audit order by id") == [("consumers pause",), ("consumers resume",)]


def test_paused_is_shown(shelf: Shelf) -> None:
    shelf.run(consumers.set_paused(shelf.admin, STOCK, True, ANNA))
    assert shelf.run(consumers.consumers(shelf.admin, ["inventory"]))[0]["paused"] is True


def test_an_unknown_consumer_is_refused_with_those_that_exist(shelf: Shelf) -> None:
    with pytest.raises(OperatorTargetNotFound, match=STOCK):
        shelf.run(consumers.set_paused(shelf.admin, "inventory.stok", True, ANNA))


def test_a_forgotten_consumer_leaves_nothing_but_the_audit(shelf: Shelf) -> None:
    """Its name is free at once, and what an interrupted command has left behind goes with the next purge."""
    number, other = shelf.consumer(STOCK), shelf.consumer("inventory.other")
    for id_ in ("m1", "m2"):
        shelf.inbox(id_, "p")
    shelf.inbox("m1", "p", consumer="inventory.other")
    shelf.parked("m3")
    shelf.block()
    shelf.letter("m4")
    for one in (number, other):
        shelf.run(shelf.store.inbox.works_for(one, "shop"))
    shelf.run(shelf.store.inbox.saw(number, "ignored", ["order.paid"]))
    assert shelf.run(consumers.count_rows_by_kind(shelf.admin, number)) == {"inbox": 4, "effects": 0, "parked": 1, "dead": 1}
    with pytest.raises(OperatorCommandRefused, match="1 parked message and 1 open dead letter"):
        shelf.run(consumers.forget(shelf.admin, STOCK, ANNA))
    shelf.run(consumers.forget(shelf.admin, STOCK, ANNA, unhandled=True))
    again = shelf.consumer(STOCK)
    assert again != number
    shelf.inbox("m1", "p")
    purge_history(shelf.connection, shelf.admin, 1e9, purged=PurgeStatistics())
    assert shelf.sql("select id, name from {s}.consumers order by id") == [(other, "inventory.other"), (again, STOCK)]
    assert shelf.sql("select consumer, id from {s}.inbox order by consumer") == [(other, "m1"), (again, "m1")]
    assert shelf.sql("select name from {s}.meta where name like '%:%:%'") == [(f"application:{other}:shop",)]
    for table in ("parked", "blocked_keys", "dead_letters"):
        assert shelf.sql(f"select 1 from {{s}}.{table}") == []
    assert [(by, verb, target) for by, verb, target, _ in shelf.audits()] == [("anna", "consumers forget", STOCK)]
