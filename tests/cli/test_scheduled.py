"""What ``bothends scheduled`` prints, asks and refuses."""

import runpy
import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest

from tests.admin.shelf import Shelf
from tests.cli.conftest import Cli


@pytest.fixture(autouse=True)
def three_events(bothends: Cli, shelf: Shelf) -> None:
    app = bothends.folder / "shop.py"
    app.write_text(app.read_text().replace('Service("inventory")', 'Service("inventory", redact=["sku"])'))
    shop = runpy.run_path("shop.py")
    with closing(sqlite3.connect("shop.db")) as db:
        db.execute("begin immediate")
        for days in (3, 1, 2):
            event = shop["OrderCreated"](f"k{days}", "private")
            shop["inventory"].outbox.add(db, event, id=f"e{days}", delay=timedelta(days=days))
        db.commit()


def test_a_list_goes_on_where_it_has_ended(bothends: Cli) -> None:
    lines = bothends("scheduled", "list", "--limit", "2").splitlines()
    assert [line.split("\t")[1:] for line in lines[1:]] == [
        [left, "order.created", f"k{days}", "", f"e{days}", "no relay has read it yet"]
        for days, left in ((1, "24 h"), (2, "48 h"))
    ]
    rest = bothends.json("scheduled", "list", "--after", bothends.err.split()[-1])
    assert ([one["id"] for one in rest["scheduled"]], rest["next"]) == (["e3"], None)


def test_a_list_searches_beyond_the_bound_of_one_search(bothends: Cli, shelf: Shelf, monkeypatch: pytest.MonkeyPatch) -> None:
    fields = "seq, lane, id, source, type, topic, key, time, version, deliver_at"
    shelf.sql(f"insert into {{s}}.delayed ({fields}) select {fields} from {{s}}.outbox")
    monkeypatch.setattr("bothends.stores.timers.scheduled_rows.SEARCH_MAX", 0)
    found = bothends.json("scheduled", "list", "--key", "k3")
    assert ([(one["id"], one["state"]) for one in found["scheduled"]], found["next"]) == ([("e3", "waiting")], None)


def test_a_body_is_redacted(bothends: Cli) -> None:
    for text in (bothends("scheduled", "show", "e1"), bothends.json("scheduled", "show", "e1")["body"]):
        assert ("k1" in text, "private" in text) == (True, False)


def test_a_change_asks_is_audited_and_fails_the_second_time(bothends: Cli, shelf: Shelf) -> None:
    bothends("scheduled", "cancel", "e1", status=2)
    assert "Cancel order.created of key 'k1', which is due at" in bothends.err
    assert "will never be published" in bothends("scheduled", "cancel", "e1", "--yes", "--by", "anna", "--reason", "refund")
    assert bothends.json("scheduled", "cancel", "e1", "--yes", status=1)["outcome"] == "not_scheduled"
    assert "Cancelled by anna: refund" in bothends("trace", "e1")
    assert bothends.json("scheduled", "run", "e2", "--yes")["outcome"] == "due_now"
    assert bothends.json("scheduled", "run", "e2", "--yes", status=1)["outcome"] == "too_late"
    assert [verb for _, verb, *_ in shelf.audits()] == ["scheduled cancel", "scheduled run"]


@pytest.mark.slow
@pytest.mark.parametrize("is_one_due", [False, True])
def test_an_id_that_was_added_again_is_cancelled_each_time(bothends: Cli, shelf: Shelf, is_one_due: bool) -> None:
    """``add`` forgets an id after ``given_id_keep_days``, and a delay can be longer."""
    fields = "lane, source, type, topic, key, time, version, deliver_at"
    shelf.sql(f"insert into {{s}}.delayed (seq, id, {fields}) select seq, 'twice', {fields} from {{s}}.outbox")
    shelf.sql("delete from {s}.outbox")
    if is_one_due:
        shelf.sql("update {s}.delayed set deliver_at = 1 where seq = 1")
    answer = bothends.json("scheduled", "cancel", "twice", "--yes", status=int(is_one_due))
    left = bothends.json("scheduled", "list")["scheduled"]
    assert (answer["outcome"], len(left)) == (("too_late", 3) if is_one_due else ("cancelled", 0))


def test_a_purge_removes_a_cancelled_event_that_has_left_the_outbox(bothends: Cli, shelf: Shelf) -> None:
    bothends("scheduled", "cancel", "e1", "--yes")
    shelf.sql("delete from {s}.outbox")
    assert shelf.sql("select id from {s}.delayed") == [("e1",)]
    bothends("purge", "--yes")
    assert shelf.sql("select id from {s}.delayed") == []


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [(), ("e1", "--timer", "t"), ("nothing",), ("\udcff",)])
def test_wrong_use(bothends: Cli, arguments: tuple[str, ...]) -> None:
    bothends("scheduled", "show", *arguments, status=2)
