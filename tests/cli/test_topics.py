"""``topics``: what the code declares, what events wait for, and the default topic; a broker that is away."""

from pathlib import Path
from typing import Any

import pytest
from confluent_kafka.admin import AdminClient

from bothends.admin.console import _PING_S
from tests.admin.shelf import Shelf
from tests.cli.conftest import Cli

pytestmark = pytest.mark.slow

TWO = """
from dataclasses import dataclass
from bothends import Service, event

orders = Service("orders")
billing = Service("billing")
"""
OWN = """
from dataclasses import dataclass
from bothends import Service, event

@event("note.added", key="n")
@dataclass(frozen=True)
class NoteAdded:
    n: str

notes = Service("notes")
"""


def states(bothends: Cli, *arguments: str, status: int) -> dict[str, tuple[str, bool]]:
    rows = bothends.json("topics", "check", *arguments, status=status)
    return {row["topic"]: (row["state"], row["needed"]) for row in rows}


def test_a_default_topic_that_nothing_uses_is_shown_and_not_made(bothends: Cli, shelf: Shelf) -> None:
    assert bothends.json("topics", "create")["created"] == ["orders.events"]
    assert states(bothends, status=0) == {"orders.events": ("ok", True), "inventory.events": ("missing", False)}
    text = bothends("topics", "check")
    assert "not needed" in text
    assert "topics create" not in text


def test_events_that_wait_for_the_default_topic_have_it_made(bothends: Cli, shelf: Shelf) -> None:
    bothends("topics", "create")
    shelf.held(1, "unavailable", topic="inventory.events")
    shelf.held(2, "behind", topic="inventory.events")
    assert states(bothends, status=1)["inventory.events"] == ("missing", True)
    text = bothends("topics", "check", status=1)
    assert "2 waiting events" in text
    assert "`bothends topics create` creates the missing topics" in text
    assert bothends.json("topics", "create")["created"] == ["inventory.events"]
    assert states(bothends, status=0)["inventory.events"] == ("ok", True)


def test_topics_that_only_events_name(bothends: Cli, shelf: Shelf) -> None:
    shelf.outbox(1, topic="named.at.add")
    shelf.held(1, "unavailable", topic="held.back")
    shelf.held(2, "dead", key=b"k2", topic="given.up")
    shelf.sql(
        "insert into {s}.delayed (seq, lane, id, source, type, topic, time, version, deliver_at) "
        "values (9, 0, 'd', 'inventory', 't', 'for.later', 't', 1, {now})"
    )
    assert set(states(bothends, status=1)) == {"orders.events", "named.at.add", "held.back", "for.later", "inventory.events"}
    assert bothends.json("topics", "create")["created"] == ["orders.events", "for.later", "held.back", "named.at.add"]


def test_an_event_class_without_a_topic_needs_the_default_one(bothends: Cli, project: Path) -> None:
    (project / "own.py").write_text(OWN)
    assert states(bothends, "own", status=1) == {"notes.events": ("missing", True)}
    assert bothends.json("topics", "create", "own")["created"] == ["notes.events"]


def test_services_that_share_an_outbox_have_each_its_own(bothends: Cli, shelf: Shelf, project: Path) -> None:
    (project / "two.py").write_text(TWO)
    shelf.outbox(1, topic="billing.events")
    shelf.outbox(1, topic="free")
    rows = bothends.json("topics", "check", "two", status=1)
    assert [(r["topic"], r["service"], r["needed"]) for r in rows] == [
        ("free", "orders", True),
        ("orders.events", "orders", False),
        ("billing.events", "billing", True),
    ]
    assert bothends.json("topics", "create", "two")["created"] == ["free", "billing.events"]
    assert set(states(bothends, "two", "--service", "billing", status=0)) == {"free", "billing.events"}


@pytest.mark.parametrize("url", ["postgresql://u:secret@{nobody}/none", "sqlite:///no-tables.db"])
def test_without_a_database_what_is_declared_is_made(
    bothends: Cli,
    monkeypatch: pytest.MonkeyPatch,
    url: str,
    nobody: str,
) -> None:
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", url.format(nobody=nobody))
    assert bothends.json("topics", "create") == {"created": ["orders.events"], "there": []}
    assert "note: could not check the topics of the events that are waiting in the outbox of inventory" in bothends.err
    assert "secret" not in bothends.err


@pytest.mark.parametrize("command", ["check", "create"])
def test_a_kafka_that_is_away_is_two_lines_within_three_seconds(
    bothends: Cli,
    monkeypatch: pytest.MonkeyPatch,
    command: str,
    nobody: str,
) -> None:
    monkeypatch.setenv("BOTHENDS_BROKER_URL", f"kafka://{nobody}")
    monkeypatch.setattr("bothends.admin.console._PING_S", _PING_S)
    waits_s, ask = [], AdminClient.list_topics

    def briefly(client: AdminClient, *topic: str, timeout: float) -> Any:
        waits_s.append(timeout)
        return ask(client, *topic, timeout=0.01)

    monkeypatch.setattr(AdminClient, "list_topics", briefly)
    bothends("topics", command, status=1)
    assert waits_s == [2]
    what, fix = [line for line in bothends.err.splitlines() if not line.startswith("note: ")]
    assert what.startswith(f"error: kafka://{nobody}: ")
    assert fix == "  do: check that the broker is running, and that `bothends config` shows the right URL"


@pytest.mark.parametrize("package", ["", "app."])
def test_topics_of_events_that_only_another_module_imports(
    bothends: Cli,
    project: Path,
    monkeypatch: pytest.MonkeyPatch,
    package: str,
) -> None:
    folder = project / package.strip(".")
    folder.mkdir(exist_ok=True)
    (folder / "__init__.py").touch() if package else None
    (folder / "till.py").write_text('from bothends import Service\ntill = Service("till")\n')
    (folder / "facts.py").write_text(
        "from dataclasses import dataclass\nimport bothends\nfrom bothends import event\n\n"
        '@event("sale.made", topic="sales")\n@dataclass\nclass SaleMade:\n    n: int\n\n'
        '@bothends.event("till.opened")\n@dataclass\nclass TillOpened:\n    n: int\n\n'
        '@event("never.imported", topic="strangers")\n@dataclass\nclass NeverImported:\n    n: int\n'
    )
    dot = "." if package else ""
    (folder / "web.py").write_text(
        f"from {dot}till import till\nfrom {dot}facts import SaleMade, TillOpened\nraise SystemExit('never run')\n"
    )
    (folder / "other.py").write_text(f"from {dot}facts import NeverImported\n")
    monkeypatch.setenv("BOTHENDS_APP", f"{package}till")
    assert sorted(bothends.json("topics", "create")["created"]) == ["sales", "till.events"]


def test_topics_are_deleted_with_the_groups_that_read_no_other(bothends: Cli, shelf: Shelf) -> None:
    bothends("topics", "create")
    bothends("topics", "delete", "orders.event", "--yes", status=2)
    assert "has no topic 'orders.event'" in bothends.err
    bothends("topics", "delete", "orders.events", status=2)
    assert "add --yes" in bothends.err
    assert states(bothends, status=0)["orders.events"] == ("ok", True)
    done = bothends.json("topics", "delete", "orders.events", "--yes", "--by", "anna")
    assert done == {"deleted": ["orders.events"], "groups": ["inventory.stock"]}
    assert states(bothends, status=1)["orders.events"] == ("missing", True)
    assert bothends.json("topics", "delete", "orders.events", "--yes") == done
    (row, *_) = shelf.sql("select by, verb, target from {s}.audit order by id")
    assert tuple(row) == ("anna", "topics delete", "orders.events")
