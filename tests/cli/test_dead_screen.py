"""Dead letters on a terminal of 80 columns, with keys that are UUIDs."""

import json
import sys
import uuid
from pathlib import Path
from typing import Any

import pytest

from bothends.cli.dead_screen import print_groups, print_letter, print_letters
from bothends.stores.rows import pack_headers
from tests.admin.shelf import Shelf
from tests.cli.conftest import Cli

pytestmark = pytest.mark.slow

ORDER = "366df32b-0788-46fe-9e8b-8bf1a6e9e2dd"
TRACEBACK = (
    "Traceback (most recent call last):\n"
    '  File "/srv/shop/stock.py", line 23, in reserve\n    raise ValueError("no brie")\nValueError: no brie\n'
)


def letter(id: int, error: str, **more: Any) -> dict[str, Any]:
    return {
        "id": id,
        "consumer": "shop.stock-reservations",
        "owner": "team-warehouse@example.com",
        "reason": "handler_error",
        "fingerprint": error[:4],
        "error": error,
        "type": "order.placed",
        "name": more.get("type", "order.placed"),
        "key": str(uuid.UUID(int=id)),
        "age_s": 7.3,
        **more,
    }


def test_letters_stand_below_their_cause_with_whole_keys(
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    print_letters(
        [
            letter(1, "ValueError: not enough " * 9),
            letter(2, "KeyError: 'gouda'"),
            letter(3, "KeyError: 'gouda'"),
            letter(400, "KeyError: 'gouda'", key="k" * 500, type="t" * 100),
            letter(5, "KeyError: 'gouda'", key=None),
        ]
    )
    lines = capsys.readouterr().out.splitlines()
    assert max(map(len, lines)) <= 80
    assert lines[0] == "shop.stock-reservations (owner: team-warehouse@example.com)"
    assert lines[1] == "  4 × KeyError: 'gouda'"
    assert str(uuid.UUID(int=2)) in lines[2]
    assert "(no key)" in lines[5]
    assert lines[6].startswith("  1 × ValueError: not enough")


def test_a_task_has_room_for_its_name(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    print_letters([letter(1, "KeyError", type="django.task", name="shop.tasks." + "x" * 50, key=None)])
    line = capsys.readouterr().out.splitlines()[2]
    assert len(line) <= 80
    assert line.endswith("shop.tasks." + "x" * 37 + "…  (no key)")


def test_causes_name_what_to_type_next(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    print_groups(
        [
            {
                **letter(1, "a", reason="no_shelf"),
                "count": 12,
                "example": 7,
                "hold": None,
                "old_copy": False,
                "fingerprint": "74d2157193c8397b",
                "oldest": "2026-12-17T08:33:29.074Z",
                "newest": "2026-12-17T09:33:29.074Z",
            }
        ]
    )
    said = capsys.readouterr().out
    assert "12 × no_shelf: a" in said
    assert "bothends dead show 7" in said
    assert "bothends dead redrive --fingerprint 74d2157193c8397b" in said
    assert max(map(len, said.splitlines())) <= 80


def test_one_letter_says_where_with_which_data_and_what_to_do(capsys: pytest.CaptureFixture[str]) -> None:
    history = [
        {"at": "2026-12-17T08:33:29.074Z", "attempt": 1, "error": "OSError"},
        {"at": "2026-12-17T08:33:30.074Z", "attempt": 2, "error": "ValueError", "traceback": TRACEBACK},
    ]
    print_letter(
        {
            **letter(1, "ValueError: no brie"),
            "state": "open",
            "ended": None,
            "attempts": 2,
            "crashes": 0,
            "redrives": 1,
            "at": "2026-12-17T08:33:30.074Z",
            "message_id": "m-1",
            "source": "shop",
            "topic": "orders",
            "partition": 3,
            "offset": 4,
            "edited_hash": None,
            "history": history,
            "body": '{"order":"1","price":1.10,"big":616581622363398142}',
            "headers": [["ce_id", "m-1"], ["own", "[red]x[/]"]],
            "effects": [],
            "audit": [],
        },
        "https://example.com/stock",
    )
    said = capsys.readouterr().out
    for expected in (
        "Dead letter 1 is open: order.placed",
        "ValueError: no brie",
        "https://example.com/stock",
        "stock.py:23, in reserve",
        "2026-12-17 08:33:30 UTC, after 2 attempts since redrive 1",
        "stock.py",
        '"price": 1.10',
        "616581622363398142",
        "own: [red]x[/]",
        "bothends dead redrive 1",
        "attempt 1: OSError",
    ):
        assert expected in said
    assert "ce_id" not in said  # the letter says it above


def test_show_reads_text_of_several_lines_and_names_the_runbook(bothends: Cli, shelf: Shelf, project: Path) -> None:
    source = (project / "shop.py").read_text().replace('owner="team-stock"', 'owner="team-stock", runbook="wiki/stock"')
    (project / "shop.py").write_text(source)
    shelf.consumer()
    number = shelf.letter("m1")
    body = json.dumps({"a": "é"}, indent=2, ensure_ascii=False)
    shelf.sql("update {s}.dead_letters set body = :body", body=body.encode())
    assert bothends.json("dead", "show", str(number))["body"] == body
    assert "wiki/stock" in bothends("dead", "show", str(number))
    assert "and see the runbook: wiki/stock" in bothends("health", status=1)


def test_a_body_that_cannot_be_read_is_not_taken_in_silence(bothends: Cli, shelf: Shelf, project: Path) -> None:
    shelf.consumer()
    number = str(shelf.letter("m1"))
    envelope = {"ce_id": b"m1", "ce_source": b"orders", "ce_type": b"order.created"}
    shelf.sql("update {s}.dead_letters set headers = :headers", headers=pack_headers(list(envelope.items())))
    (project / "wrong.json").write_text('{"order_id": 5}')
    (project / "right.json").write_text('{"order_id": "5"}')
    (project / "empty.json").write_text("\n")
    before = shelf.one("select body from {s}.dead_letters")
    for file, said in (("wrong.json", "order_id"), ("empty.json", "the new body is empty")):
        bothends("dead", "edit", number, "--body", file, "--yes", status=2)
        assert said in bothends.err
    bothends("keys", "replace", "k1", "--outbox", "--body", "empty.json", "--yes", status=2)
    assert "the new body is empty" in bothends.err
    assert shelf.one("select body from {s}.dead_letters") == before
    assert bothends.json("dead", "edit", number, "--body", "right.json", "--yes")["problem"] is None


def test_the_events_of_a_key_are_found_without_an_id(bothends: Cli, shelf: Shelf, project: Path) -> None:
    import sqlite3

    bothends("topics", "create")
    sys.path.insert(0, str(project))
    from shop import OrderCreated, inventory  # type: ignore[import-not-found]

    with sqlite3.connect("shop.db") as db:
        ids = [inventory.outbox.add(db, OrderCreated(key)) for key in (ORDER, "other", ORDER)]
    assert [one["id"] for one in bothends.json("trace", "--key", ORDER)] == [ids[0], ids[2]]
    assert ids[1] in bothends("trace", "--key", "other")
    assert "no event with key nope" in bothends("trace", "--key", "nope")
    bothends("trace", status=2)


def test_the_map_says_who_adds_and_who_handles(bothends: Cli, shelf: Shelf) -> None:
    from bothends.brokers import open_broker
    from bothends.brokers.contract import Outgoing

    bothends("topics", "create")
    assert bothends.json("topics", "map") == [
        {"event": "order.created", "topic": "orders.events", "added_by": [], "handled_by": ["inventory.stock"]}
    ]
    broker = open_broker("embedded:///events.db")
    publisher = broker.publisher("test")
    headers = [("ce_specversion", b"1.0"), ("ce_id", b"1"), ("ce_source", b"orders"), ("ce_type", b"order.created")]
    publisher.send(
        0,
        [
            Outgoing("orders.events", b"k", b"{}", headers),
            Outgoing("orders.events", b"k", b"{}", []),
            Outgoing("orders.events", b"k", b"{}", [*headers[:2], ("ce_source", b"orders"), ("ce_type", b"x")]),
        ],
    )
    assert not any(report.failures for report in publisher.close(5))
    broker.close()
    assert bothends.json("topics", "map")[0]["added_by"] == ["orders"]
    assert "(none in shop)" in bothends("topics", "map")  # another application may handle what has no type here
    drawn = bothends("topics", "map", "--mermaid")
    assert drawn.startswith("flowchart LR\n")
    assert '["orders"]' in drawn
    assert "service1 --> event0" in drawn


def test_an_unknown_outcome_is_shown_with_the_commands_that_settle_it(bothends: Cli, shelf: Shelf) -> None:
    number = shelf.letter("m1", reason="outcome_unknown")
    shelf.sql(
        "insert into {s}.effects (consumer, source, message_id, name, state, key) "
        "values (:consumer, 'orders', 'm1', 'mail to=anna', 'unknown', 'mail-1')",
        consumer=shelf.consumer(),
    )
    assert f"bothends dead redrive {number} --effect 'mail to=anna'=done:JSON" in bothends("dead", "show", str(number))
    bothends("dead", "redrive", str(number), "--yes", status=1)  # refused: a script must notice
    bothends("dead", "redrive", str(number), "--effect", "mail to=anna=done:null", "--yes")
