"""The JSON of commands has a renamed field under both names. Their text has it once."""

from tests.cli.conftest import bothends, project, shelf  # noqa: F401

# ruff: noqa: F811


def test_status_says_place_away(bothends, shelf):
    shelf.held(1, "unavailable", topic="away")
    shelf.held(2, "retrying", topic="there")
    [outbox] = bothends.json("status")["outboxes"]
    assert [(t.get("place_away"), t.get("unavailable")) for t in outbox["topics"]] == [(True, True), (None, None)]


def test_dead_show_has_acts(bothends, shelf):
    number = str(shelf.letter("m1"))
    bothends("dead", "discard", number, "--yes", "--by", "anna", "--reason", "a test order")
    shown = bothends.json("dead", "show", number)
    assert [act["by"] for act in shown["acts"]] == ["anna"]
    assert shown["acts"] == shown["audit"]


def test_trace_has_place(bothends, shelf):
    shelf.letter("m1")
    assert {(entry["place"], entry["where"]) for entry in bothends.json("trace", "m1")} == {
        ("dead letter", "dead letter"),
        ("inbox", "inbox"),
    }
    assert "place=" not in bothends("trace", "m1")
