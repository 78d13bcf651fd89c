"""``mute`` and ``unmute``, and how ``health`` shows a muted problem."""

import pytest

from bothends.stores import warnings
from bothends.stores.troubles import HealthProblem
from tests.cli.conftest import SHOP

pytestmark = pytest.mark.slow

NOTE = ("--until", "2h", "--reason", "ticket 7", "--by", "anna", "--yes")


def test_health_passes_while_its_only_finding_is_muted_and_still_shows_it(bothends, shelf):
    bothends("topics", "create")
    shelf.block()
    bothends("health", status=1)
    bothends("mute", "held_keys", "stock", *NOTE[:-1], status=2)
    assert "held_keys of inventory.stock is muted until" in bothends("mute", "held_keys", "stock", *NOTE)
    assert bothends("health") == "healthy\n"
    assert "by anna (ticket 7): 1 key is held behind a dead letter" in bothends.err
    answer = bothends.json("health")
    assert (answer["ok"], answer["findings"], answer["muted"][0]["problems"][0]["kind"]) == (True, [], "held_keys")
    assert bothends.json("unmute", "held_keys", "stock", "--yes")["unmuted"]
    assert bothends.json("health", status=1)["muted"] == []
    assert "was not muted" in bothends("unmute", "held_keys", "stock", "--yes")


def test_a_database_that_cannot_be_read_is_muted_in_another_one(bothends, shelf, project):
    shop = SHOP.replace('Service("inventory")', 'Service("inventory", database="sqlite:///shop.db")')
    (project / "shop.py").write_text(f'{shop}\nbilling = Service("billing", database="sqlite:///billing.db")\n')
    (project / "bothends.toml").write_text('app = "shop"\nbroker_url = "embedded:///events.db"\n')
    [finding] = [one for one in bothends.json("health", status=1)["findings"] if one["where"] == "billing"]
    assert bothends.json("mute", finding["kind"], "billing", *NOTE)["away"] == ["billing"]
    assert "the database of billing cannot be read" in bothends.err
    assert bothends.json("health")["muted"][0]["problems"] == [finding]


def test_without_a_database_nothing_is_muted(bothends):
    bothends("mute", "tables", "inventory", *NOTE, status=2)
    assert "schema apply" in bothends.err


def test_a_mute_of_known_dead_letters_does_not_hide_a_new_cause(bothends, shelf):
    bothends("topics", "create")
    shelf.letter("m1", fingerprint="aa")
    bothends("mute", "dead_letters", "stock", *NOTE)
    shelf.letter("m2", fingerprint="aa")
    assert bothends("health") == "healthy\n"
    shelf.letter("m3", fingerprint="bb")
    assert "3 dead letters of 2 causes" in bothends("health", status=1)
    bothends("mute", "dead_letters", "stock", *NOTE)
    assert bothends.json("health")["muted"][0]["only"] == ["aa", "bb"]


def test_status_shows_a_muted_warning_as_health_does(bothends, shelf):
    shelf.run(warnings.note(shelf.admin, "inventory", HealthProblem("not_purged", "what", "fix"), 3_600))
    bothends("topics", "create")
    assert [warning["kind"] for warning in bothends.json("status")["warnings"]] == ["not_purged"]
    bothends("mute", "not_purged", "inventory", *NOTE)
    for command in ("health", "status"):
        answer = bothends.json(command)
        assert (answer["warnings"], answer["muted"][0]["problems"][0]["kind"]) == ([], "not_purged")
        bothends(command)
        assert "not_purged is muted until" in bothends.err
