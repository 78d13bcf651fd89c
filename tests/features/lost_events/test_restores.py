"""Events that wait while a relay starts with ``--adopt``: old copies after a restore, and none after an upgrade."""

import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest

from tests.features.lost_events.conftest import on_both_stores
from tests.features.lost_events.test_old_copies import purge, set_position
from tests.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
def at_once(monkeypatch):
    """Every stop counts as a long one."""
    monkeypatch.setattr("bothends.stores.restores.RECENT_S", 0.0)


def copy(folder, source, target):
    with closing(sqlite3.connect(folder / source)) as one, closing(sqlite3.connect(folder / target)) as other:
        one.backup(other)


@pytest.mark.parametrize("broker", ["memqueue"])
def test_a_maintenance_window_with_a_release_makes_no_dead_letter(ends, at_once, monkeypatch):
    """Nothing is lost or restored, and the release adds a handler."""
    ends.start()
    ends.add("a1")
    until(ends.effects)
    ends.stop()
    ends.add("b1", type="Noted")
    ends.consume(types=["Placed", "Noted"])
    ends.adopt(monkeypatch)
    ends.start()
    ends.add("b2")
    until(lambda: "b2" in ends.effects())
    assert (ends.effects(), ends.dead()) == (["a1", "b1", "b2"], [])


def test_a_new_consumer_reads_marked_records_like_others(ends, at_once, monkeypatch):
    ends.consume("mail", anew=False, function="thank")
    ends.add("a1")
    ends.adopt(monkeypatch)
    ends.start()
    ends.add("a2")
    until(lambda: len(ends.effects()) == len(ends.effects("mail")) == 2)
    ends.stop("stock")
    ends.consume()
    ends("consumers", "forget", f"{ends.prefix}stock.mail", "--yes", "--unhandled")
    ends.consume("tally", anew=False, function="tally")
    ends.start("stock")
    until(lambda: "a2" in ends.effects("tally"))
    assert (ends.effects("tally"), ends.dead()) == (["a1", "a2"], [])


@pytest.mark.parametrize("options", [{}, {"at_most_once": True}], ids=["plain", "at_most_once"])
def test_a_restored_event_whose_handler_has_moved(ends, at_once, monkeypatch, tmp_path, options):
    ends.consume("payments", function="pay", **options)
    ends("topics", "create")
    ends.add("p1")
    copy(tmp_path, "shop.db", "backup.db")
    ends.start()
    until(lambda: ends.effects("payments"))
    ends.stop()
    ends.consume(function="pay", start=datetime.now(UTC), **options)
    ends("consumers", "forget", f"{ends.prefix}stock.payments", "--yes", "--unhandled")
    ends("topics", "create")
    copy(tmp_path, "backup.db", "shop.db")
    ends.adopt(monkeypatch)
    ends.start()
    ends.add("p2")
    until(lambda: "p2" in ends.effects())
    assert (ends.effects("payments"), ends.effects()) == (["p1"], ["p2"])


def test_a_restored_event_from_a_clock_that_is_ahead(ends, at_once, monkeypatch, tmp_path):
    """Two events wait in a backup. The application's clock was a month ahead when it added b1."""
    ends.add("b0", "b1")
    ahead = (datetime.now(UTC) + timedelta(days=30)).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    ends.sql("update {s}.outbox set time = :time where id = 'b1'", 0, time=ahead)
    copy(tmp_path, "shop.db", "backup.db")
    ends.start()
    until(lambda: "b1" in ends.effects())
    ends.stop()
    purge(ends)
    copy(tmp_path, "backup.db", "shop.db")
    ends.adopt(monkeypatch)
    ends.start()
    ends.add("b2")
    until(lambda: "b2" in ends.effects())
    assert ends.effects() == ["b0", "b1", "b2"], ends.dead()


def test_a_restored_event_whose_new_consumer_starts_after_the_relay(ends, at_once, monkeypatch, tmp_path):
    ends.consume("payments", function="pay")
    ends.add("p1")
    copy(tmp_path, "shop.db", "backup.db")
    ends.start()
    until(lambda: ends.effects("payments"))
    ends.stop()
    ends.consume(function="pay", start=datetime.now(UTC))
    ends("consumers", "forget", f"{ends.prefix}stock.payments", "--yes", "--unhandled")
    copy(tmp_path, "backup.db", "shop.db")
    ends.adopt(monkeypatch)
    ends.start("shop")
    ends.published()
    ends.start("stock")
    ends.add("p2")
    until(lambda: "p2" in ends.effects())
    assert (ends.effects("payments"), ends.effects()) == (["p1"], ["p2"])


def wait_through_an_upgrade(ends, monkeypatch, id, **options):
    ends.start()
    ends.add("a0")
    until(ends.effects)
    ends.stop()
    ends.add(id, **options)
    ends.adopt(monkeypatch)
    ends.start()
    ends.add(f"{id[0]}2")
    until(lambda: f"{id[0]}2" in ends.effects())


def test_a_marked_record_is_an_old_copy_like_others_after_a_recovery(ends, at_once, monkeypatch):
    wait_through_an_upgrade(ends, monkeypatch, "a1")
    ends.stop()
    purge(ends)
    set_position(ends, 99)
    ends("topics", "recover", "--yes")
    ends.start()
    ends.add("a3")
    until(lambda: "a3" in ends.effects())
    assert ends.effects() == ["a0", "a1", "a2", "a3"]


@on_both_stores
def test_a_reset_brings_a_marked_record_to_a_new_handler(ends, at_once, monkeypatch):
    wait_through_an_upgrade(ends, monkeypatch, "n1", type="Noted")
    with ends.stopped("stock"):
        ends.consume(types=["Placed", "Noted"])
    with ends.stopped("stock"):
        ends("consumers", "reset", ends.name, "--to", "earliest", "--yes")
    until(lambda: "n1" in ends.effects() or ends.dead())
    assert ends.dead() == []
