"""Each command, in text and JSON, with its exit status; errors in two lines."""

import json
import sys
import uuid
from contextlib import closing
from pathlib import Path

import pytest

from bothends.base.system.processes import this_process
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.message import RecordPosition
from bothends.stores import open_store
from bothends.stores.schema import status
from bothends.stores.steps import run
from bothends.testing.conformance.members import publish
from tests.admin.shelf import Shelf
from tests.cli.conftest import Cli

pytestmark = pytest.mark.slow

CHANGE = ("--by", "anna", "--reason", "test", "--yes")


def test_schema_is_applied_and_checked(bothends: Cli) -> None:
    assert bothends.json("schema", "status", status=1)[0]["pending"][0] == "0001_tables"
    assert "0001_tables up" in bothends("schema", "apply")
    assert "up to date" in bothends("schema", "apply", "shop")
    assert bothends.json("schema", "status")[0]["ok"] is True
    bothends("schema", "apply", "--to", "0", "--yes")
    assert status(open_store("sqlite:///shop.db")).version == 0


def test_schema_sql_has_the_grants(bothends: Cli, monkeypatch: pytest.MonkeyPatch, nobody: str) -> None:
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", f"postgresql://nobody@{nobody}/none")  # nothing is connected to
    text = bothends("schema", "sql", "--grants", "app=shop_api,relay=shop_relay")
    assert "create table" in text
    assert '"shop_api"' in text
    assert '"shop_relay"' in text
    bothends("schema", "sql", "--grants", "shop_api", status=2)


def test_a_role_without_rights_is_told_which(bothends: Cli, pg_database: str, monkeypatch: pytest.MonkeyPatch) -> None:
    import psycopg

    role = f"poor_{uuid.uuid4().hex[:12]}"
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", pg_database)
    bothends("schema", "apply")
    with psycopg.connect(pg_database, autocommit=True) as owner:
        owner.execute(f"create role {role} login".encode())
        try:
            owner.execute(f"grant usage on schema bothends to {role}".encode())
            monkeypatch.setenv("BOTHENDS_DATABASE_URL", pg_database.replace("postgres@", f"{role}@"))
            bothends("status", status=1)
        finally:
            owner.execute(f"drop owned by {role}".encode())
            owner.execute(f"drop role {role}".encode())
    assert "permission denied" in bothends.err
    assert "bothends schema sql --grants relay=ROLE" in bothends.err


def test_topics_are_checked_and_created(bothends: Cli) -> None:
    assert bothends.json("topics", "check", status=1)[0]["state"] == "missing"
    assert bothends.json("topics", "create") == {"created": ["orders.events"], "there": []}
    assert bothends.json("topics", "create") == {"created": [], "there": ["orders.events"]}
    row, _default = bothends.json("topics", "check")
    assert (row["state"], row["partitions"]) == ("ok", 2)
    assert "inventory.stock" in row["used_by"]


def test_without_tables_every_command_says_what_to_do(bothends: Cli) -> None:
    for command in (["dead", "list"], ["keys", "list"], ["trace", "x"], ["purge", "--yes"]):
        bothends(*command, status=2)
        assert f"error: sqlite:///shop.db ({Path.cwd() / 'shop.db'}) has no bothends tables" in bothends.err
        assert "bothends schema apply" in bothends.err
    assert "no bothends tables" in bothends("status")  # a reading command shows it, and goes on


def test_status_names_a_group_that_keeps_records_for_nobody(bothends: Cli, shelf: Shelf) -> None:
    """A consumer of the application is no such group: its lag is in the table."""
    shelf.letter("m1")
    bothends("topics", "create")
    broker = open_broker("embedded:///events.db")
    publish(broker, [Outgoing("orders.events", b"k", b"{}", [])])
    for group in ("inventory.stock", "inventory.gone"):
        for partition in (0, 1):
            broker.set_position(group, RecordPosition("orders.events", partition, 0))
    assert bothends.json("status")["abandoned"] == {"inventory.gone": 1}
    assert "keeps 1 record that it has not read" in bothends("status")
    assert "bothends consumers forget inventory.gone" in bothends("status")
    broker.forget("inventory.gone")
    assert "forget" not in bothends("status")
    broker.close()


def test_consumers_forget_removes_what_the_code_no_longer_declares(
    bothends: Cli, shelf: Shelf, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With its group at the broker, so that it keeps no records any more."""
    broker = open_broker("embedded:///events.db")
    broker.create_topic("orders.events", 1)
    for name in ("inventory.old", "inventory.stock"):
        shelf.inbox("m1", "p", consumer=name)
        broker.set_position(name, RecordPosition("orders.events", 0, 0))
    assert bothends.json("consumers", "forget", "inventory.old", "--dry-run") == {
        "consumer": "inventory.old",
        "group": "inventory.old",
        "inbox": 1,
        "effects": 0,
        "parked": 0,
        "dead": 0,
        "refusal": None,
        "capped": [],
        "dry_run": True,
    }
    bothends("consumers", "forget", "inventory.old", status=2)
    assert "--yes" in bothends.err
    bothends("consumers", "forget", "inventory.stock", "--yes", status=2)
    assert "is declared in shop" in bothends.err
    with monkeypatch.context() as renamed:
        renamed.setattr(sys.modules["shop"].stock, "aliases", ("old",))
        bothends("consumers", "forget", "inventory.old", "--yes", status=2)
        assert "is declared in shop" in bothends.err
    assert "inventory.old is forgotten" in bothends("consumers", "forget", "inventory.old", "--yes", "--by", "anna")
    bothends("consumers", "forget", "inventory.old", "--yes", status=2)
    positions = [broker.lag(name, ["orders.events"])[0].position for name in ("inventory.old", "inventory.stock")]
    assert positions == [-1, 0]
    broker.close()
    assert shelf.sql("select name from {s}.consumers") == [("inventory.stock",)]
    assert [audit[:3] for audit in shelf.audits()] == [("anna", "consumers forget", "inventory.old")]


def test_a_consumer_goes_on_where_an_operator_says(bothends: Cli, shelf: Shelf) -> None:
    """The dry run says what would be handled again: what the inbox has is not."""
    for n in range(4):
        shelf.inbox(str(n), "p")
    bothends("topics", "create")
    broker = open_broker("embedded:///events.db")
    headers = [("ce_specversion", b"1.0"), ("ce_source", b"orders"), ("ce_type", b"order.created")]
    publish(broker, [Outgoing("orders.events", b"k", b"{}", [*headers, ("ce_id", b"%d" % n)]) for n in range(6)])
    [(partition, high)] = [(lag.partition, lag.high) for lag in broker.lag("inventory.stock", ["orders.events"]) if lag.high]

    def position() -> int:
        return next(lag.position for lag in broker.lag("inventory.stock", ["orders.events"]) if lag.partition == partition)

    assert bothends.json("consumers", "reset", "stock", "--to", "latest", *CHANGE)["skipped"] == 2
    assert position() == high == 6
    would = bothends.json("consumers", "reset", "stock", "--to", "earliest", "--dry-run")
    assert (would["again"], would["dropped"], would["skipped"], would["whole"]) == (2, 4, 0, True)
    assert "2 messages will be handled (not in the inbox), 4 dropped as duplicates" in bothends(
        "consumers", "reset", "stock", "--to", "2000-01-01T00:00:00Z", "--dry-run"
    )
    running = run(
        shelf.store.inbox.mark_start(shelf.consumer(), this_process(shelf.store.dialect.has_server), '[["orders","0"]]'),
        shelf.connection,
    )
    bothends("consumers", "reset", "stock", "--to", "earliest", *CHANGE, status=2)
    assert ("a handler of inventory.stock is still running" in bothends.err, position()) == (True, 6)
    run(shelf.store.inbox.unmark_start([running]), shelf.connection)
    bothends("consumers", "reset", "stock", "--to", "earliest", *CHANGE)
    assert position() == 0
    fifth = ("consumers", "reset", "stock", "--to", "5", "--topic", "orders.events", "--partition", str(partition), *CHANGE)
    bothends(*fifth)
    assert position() == 5
    assert "is already at that position" in bothends(*fifth)
    for wrong in (["--to", "5"], ["--to", "99", "--partition", "0"], ["--to", "soon"], ["--to", "2026-01-01T00:00:00"]):
        bothends("consumers", "reset", "stock", *wrong, status=2)
    assert [verb for (verb,) in shelf.sql("select verb from {s}.audit")] == ["consumers reset"] * 4
    broker.close()


def test_consumers_detach_asks_and_leaves_an_audit_row(bothends: Cli, shelf: Shelf) -> None:
    bothends("consumers", "detach", status=2)
    assert "a copy of a database that is still in use?" in bothends.err
    assert "set group_prefix" in bothends("consumers", "detach", "--yes", "--by", "anna")
    assert [audit[:3] for audit in shelf.audits()] == [("anna", "consumers detach", "inventory")]


def test_status_shows_what_waits_without_anybody_at_work(bothends: Cli, shelf: Shelf) -> None:
    bothends("topics", "create")
    shelf.outbox(3)
    shelf.letter("m1", age_s=7300)
    shelf.block()
    numbers = bothends.json("status")
    assert numbers["outboxes"][0]["waiting"] == 3
    [consumer] = numbers["consumers"]
    assert (consumer["dead"], consumer["held_keys"], consumer["lag"]) == (1, 1, 0)
    text = bothends("status")
    assert "3 waiting" in text
    assert "not draining" in text
    assert "2 h" in text


def test_status_without_its_broker_still_shows_the_rest(
    bothends: Cli,
    shelf: Shelf,
    monkeypatch: pytest.MonkeyPatch,
    nobody: str,
) -> None:
    shelf.outbox(1)
    shelf.consumer()
    monkeypatch.setenv("BOTHENDS_BROKER_URL", f"kafka://{nobody}")
    monkeypatch.setattr("bothends.admin.console._PING_S", 0.01)
    numbers = bothends.json("status")
    assert numbers["consumers"][0]["lag"] is None
    assert any("is not responding" in problem for problem in numbers["problems"])


def test_health_finds_and_says_the_fix(bothends: Cli, shelf: Shelf) -> None:
    bothends("topics", "create")
    assert bothends("health") == "healthy\n"
    shelf.outbox(1)
    shelf.letter("m1")
    found = bothends.json("health", status=1)
    assert found["ok"] is False
    assert len(found["findings"]) == 2
    assert all(finding["fix"] for finding in found["findings"])
    assert "do: start `bothends relay`" in bothends("health", status=1)


def test_config_shows_values_sources_and_slips(bothends: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BOTHENDS_INVENTORY_DATABASE_URL", "postgresql://u:secret@h/d")
    monkeypatch.setenv("BOTHENDS_PARTITONS", "3")
    shown = bothends.json("config")
    assert shown["services"]["inventory"]["database_url"] == {
        "value": "postgresql://u:***@h/d",
        "from": "BOTHENDS_INVENTORY_DATABASE_URL",
    }
    assert shown["unknown_variables"] == ["BOTHENDS_PARTITONS"]
    assert "secret" not in bothends("config")


def test_dead_letters_listed_shown_and_grouped(bothends: Cli, shelf: Shelf) -> None:
    number = shelf.letter("m1", b"\x83")
    assert [row["key"] for row in bothends.json("dead", "list")] == ["base64:gw=="]
    assert bothends.json("dead", "list", "--consumer", "stock")[0]["id"] == number
    assert bothends.json("dead", "list", "--group", "fingerprint")[0]["count"] == 1
    assert bothends.json("dead", "show", str(number))["body"] == '{"sku":"a"}'
    assert "fingerprint" in bothends("dead", "list")
    assert "ValueError: no" in bothends("dead", "show", str(number))
    bothends("dead", "list", "--group", "owner", status=2)
    bothends("dead", "show", "99", status=2)
    assert "do: " in bothends.err or "dead list" in bothends.err


def test_a_letter_after_redrives_says_what_is_counted_and_what_ended_it(bothends: Cli, shelf: Shelf) -> None:
    number = shelf.letter("m1")
    assert "since redrive" not in bothends("dead", "show", str(number))
    runs = [{"at": f"t{n}", "attempt": 1 + n % 3, "error": "ValueError: no"} for n in range(9)]
    shelf.sql(
        "update {s}.dead_letters set state = 'done', attempts = 3, redrives = 3, history = :history", history=json.dumps(runs)
    )
    said = bothends("dead", "show", str(number))
    first, ended, died = said.splitlines()[:3]
    assert first.startswith(f"Dead letter {number} was handled: ")
    assert ended.endswith("Z: the attempt after redrive 3 succeeded")
    assert died == "It had failed with ValueError: no"
    assert "after 3 attempts since redrive 2, before redrive 3\n" in said
    assert said.count("ValueError: no") == 1 + len(runs)
    for state, ended in (("redriven", "redriven, and waiting to be handled"), ("discarded", "discarded"), ("open", None)):
        shelf.sql("update {s}.dead_letters set state = :state", state=state)
        shown = bothends.json("dead", "show", str(number))["ended"]
        assert shown is None if ended is None else shown.endswith(f": {ended}")


def test_a_dead_letter_is_shown_whichever_database_has_it(
    bothends: Cli, shelf: Shelf, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with (project / "shop.py").open("a") as file:
        file.write('\norders = Service("orders")\n')
    monkeypatch.setenv("BOTHENDS_ORDERS_DATABASE_URL", "sqlite:///orders.db")
    bothends("schema", "apply")
    connection = open_store("sqlite:///orders.db").connect()
    other = Shelf(open_store("sqlite:///orders.db"), connection)
    both = other.letter("o1")
    assert shelf.letter("m1") == both
    only = other.letter("o2")
    assert bothends.json("dead", "show", str(only))["message_id"] == "o2"
    assert bothends.json("dead", "show", str(both), "--service", "orders")["message_id"] == "o1"
    bothends("dead", "show", str(both), status=2)
    assert bothends.err == (f"error: 2 databases have a dead letter {both}\n  do: add --service (inventory, orders)\n"), (
        bothends.err
    )
    bothends("dead", "show", "99", status=2)
    assert "there is no dead letter 99" in bothends.err
    bothends("dead", "discard", str(only), *CHANGE, status=2)  # a change is never a guess
    assert other.letter_state(only) == "open"
    connection.close()


def test_a_consumer_that_never_ran_has_nothing_to_list(bothends: Cli, shelf: Shelf) -> None:
    assert shelf.sql("select 1 from {s}.consumers") == []
    assert bothends.json("dead", "list", "--consumer", "inventory.stock") == []
    assert bothends("keys", "list", "--consumer", "inventory.stock") == "no keys wait\n"


def test_a_redrive_by_number_tells_what_is_overtaken(bothends: Cli, shelf: Shelf, project: Path) -> None:
    with closing(open_broker(f"embedded:///{project / 'events.db'}")) as broker:
        broker.create_topic("orders.events", 1)
        publish(broker, [Outgoing("orders.events", key, b"{}", []) for key in (b"k0", b"k1") * 2])
        broker.set_position("inventory.stock", RecordPosition("orders.events", 0, 4))
    first, second = (shelf.letter(f"m{n}", f"k{n}".encode(), offset=n) for n in range(2))
    told = "0 ready, 1 overtaken (newer events with the same key have been handled)"
    (project / "body.json").write_text("{}")
    assert "overtaken" in bothends("dead", "edit", str(first), "--body", "body.json", "--redrive", status=2)
    bothends("dead", "redrive", str(first), "--reason", "mended", status=2)
    assert f"{told}. Redrive 1 of them?" in bothends.err
    assert f"{told}; 1 redriven" in bothends("dead", "redrive", str(first), *CHANGE)
    done = bothends.json("dead", "redrive", str(second), *CHANGE)
    assert (done["ready"], done["overtaken_ids"], done["redriven"]) == (0, [second], 1)


def test_redrive_counts_first_then_acts(bothends: Cli, shelf: Shelf) -> None:
    for n in range(3):
        shelf.letter(f"m{n}", f"k{n}".encode(), fingerprint="8f31aa")
    select = ("--consumer", "inventory.stock", "--fingerprint", "8f31")
    assert bothends("dead", "redrive", *select, "--dry-run") == "3 dead letters of inventory.stock: 3 ready\n"
    assert shelf.audits() == []
    done = bothends.json("dead", "redrive", *select, *CHANGE, "--rate", "1000")
    assert (done["redriven"], done["waiting"], done["refused"]) == (3, 3, [])
    assert [target for _, _, target, _ in shelf.audits()] == ["redrive job 1", *(f"dead letter {n}" for n in (1, 2, 3))]
    assert {by for by, _, _, _ in shelf.audits()} == {"anna"}
    assert bothends.json("dead", "redrive", *select, *CHANGE)["total"] == 0


def test_redrive_needs_a_choice_and_a_yes(bothends: Cli, shelf: Shelf) -> None:
    shelf.letter("m1")
    bothends("dead", "redrive", status=2)
    assert "no dead letters are selected" in bothends.err
    bothends("dead", "redrive", "--consumer", "stock", status=2)
    assert "add --yes" in bothends.err
    assert shelf.audits() == []


def test_redrive_stops_when_too_many_fail_again(bothends: Cli, shelf: Shelf) -> None:
    for n in range(5):
        shelf.letter(f"m{n}", f"k{n}".encode())
    # What a worker does meanwhile, as a trigger: each redrive is dead again at once.
    shelf.sql(
        "create trigger dies_again after update of state on {s}.dead_letters when new.state = 'redriven' "
        "begin update {s}.dead_letters set state = 'open' where id = new.id; end"
    )
    done = bothends.json(
        "dead", "redrive", "--consumer", "stock", "--stop-after-failures", "2", "--rate", "4", "--wait", *CHANGE, status=1
    )
    assert done["stopped"] is True
    assert 2 <= done["failed_again"] < 5
    assert "after you fix the handler, restart the workers" in bothends(
        "dead", "redrive", "--consumer", "stock", "--wait", *CHANGE, status=1
    )


def test_edit_shows_the_difference(bothends: Cli, shelf: Shelf, project: Path) -> None:
    number = shelf.letter("m1", body=b'{"sku":"a"}')
    (project / "new.json").write_bytes(b'{"sku":"b"}')
    text = bothends("dead", "edit", str(number), "--body", "new.json", "--redrive", *CHANGE)
    assert '-{"sku":"a"}' in text
    assert '+{"sku":"b"}' in text
    assert f"of inventory.stock: redriven; `bothends dead show {number}` shows the outcome" in text
    bothends("dead", "edit", str(number), "--body", "missing.json", *CHANGE, status=2)
    other = shelf.letter("m2", b"k2", body=b'{"sku":"a"}')
    bothends("dead", "edit", str(other), "--body", "new.json", "--redrive", status=2)
    assert "save the new body and run its message again?" in bothends.err


def test_edit_opens_the_editor(bothends: Cli, shelf: Shelf, monkeypatch: pytest.MonkeyPatch) -> None:
    number = shelf.letter("m1", body=b'{"sku":"a"}')
    monkeypatch.setenv("EDITOR", 'sed -i s/a\\"/b\\"/')
    monkeypatch.delenv("VISUAL", raising=False)
    assert bothends.json("dead", "edit", str(number), *CHANGE)["changed"] is True
    assert bytes(shelf.one("select body from {s}.dead_letters")) == b'{"sku":"b"}'
    monkeypatch.setenv("EDITOR", "false")
    bothends("dead", "edit", str(number), *CHANGE, status=2)
    monkeypatch.delenv("EDITOR")
    bothends("dead", "edit", str(number), *CHANGE, status=2)
    assert "--body" in bothends.err


def test_a_dead_letter_is_discarded_only_once(bothends: Cli, shelf: Shelf) -> None:
    number = shelf.letter("m1")
    assert bothends("dead", "discard", str(number), *CHANGE) == "1 dead letter of inventory.stock discarded\n"
    assert bothends.json("dead", "discard", str(number), *CHANGE) == {"asked": 1, "discarded": 0}


@pytest.mark.parametrize(
    "command",
    [("dead", "discard", "{}"), ("keys", "skip", "k1", "--consumer", "stock"), ("erase", "--key", "k1", "--unhandled")],
    ids=lambda command: command[0],
)
def test_a_command_names_an_open_call_before_it_asks(bothends: Cli, shelf: Shelf, command: tuple[str, ...]) -> None:
    bothends("topics", "create")
    number = shelf.letter("m1")
    shelf.block()
    shelf.sql(
        "insert into {s}.effects (consumer, source, message_id, name, state, key) "
        "select consumer, source, message_id, 'charge', 'unknown', 'key-1' from {s}.dead_letters"
    )
    shown = bothends("dead", "show", str(number))
    assert ("key key-1, 1 call" in shown, "charge=not-done" in shown, "dead discard" in shown) == (True, True, False)
    bothends(*(word.format(number) for word in command), status=2)
    named, asked, _ = " ".join(bothends.err.split()).partition("add --yes")
    assert asked
    assert "whether 'charge' (key key-1) took effect for message m1" in named


def test_the_commands_for_keys_list_and_change_held_keys(bothends: Cli, shelf: Shelf, project: Path) -> None:
    shelf.letter("m1")
    shelf.block()
    shelf.parked("m2")
    assert "held behind a dead letter" in bothends("keys", "list")
    [row] = bothends.json("keys", "list", "--consumer", "inventory.stock")
    assert (row["key"], row["state"], row["waiting"]) == ("k1", "held", 1)
    assert bothends.json("keys", "show", "k1", "--consumer", "stock")["waiting"][0]["id"] == "m2"
    assert "m2" in bothends("keys", "show", "k1", "--consumer", "stock")
    assert bothends("keys", "skip", "k1", "--consumer", "stock", *CHANGE) == "key k1 of inventory.stock: the key is unblocked\n"
    assert "retrying" in bothends("keys", "list")
    assert bothends.json("keys", "list")[0]["state"] == "parked"
    assert "due now" in bothends("keys", "retry", "base64:azE=", "--consumer", "stock", *CHANGE)
    (project / "body").write_bytes(b"{}")
    assert "new body" in bothends("keys", "replace", "k1", "--consumer", "stock", "--body", "body", *CHANGE)
    assert [verb for _, verb, _, _ in shelf.audits()] == ["keys skip", "keys retry", "keys replace"]
    shelf.connection.driver.execute("update bothends_consumers set topics = json_array('orders.events')")
    assert "from version 0 to 2" in bothends("keys", "advance", "k1", "--to", "2", "--consumer", "stock", *CHANGE)


def test_keys_are_never_guessed(bothends: Cli, shelf: Shelf) -> None:
    shelf.block()
    bothends("keys", "skip", "k1", *CHANGE, status=2)
    assert "--consumer service.consumer" in bothends.err
    bothends("keys", "skip", "k1", "--consumer", "inventory.stock", "--outbox", *CHANGE, status=2)
    bothends("keys", "skip", "nope", "--consumer", "inventory.stock", *CHANGE, status=2)
    bothends("keys", "skip", "base64:!", "--consumer", "inventory.stock", *CHANGE, status=2)
    assert shelf.audits() == []


def test_the_outbox_has_its_own(bothends: Cli, shelf: Shelf) -> None:
    shelf.held(5, "dead")
    assert bothends.json("dead", "list", "--outbox")[0]["seq"] == 5
    assert bothends.json("keys", "list", "--outbox")[0]["key"] == "k1"
    assert bothends.json("dead", "redrive", "--outbox", *CHANGE) == {"total": 1, "more": False, "left_out": 0, "requested": 1}
    assert "was already requested" in bothends("keys", "retry", "k1", "--outbox", *CHANGE)
    assert bothends.json("dead", "discard", "5", "--outbox", *CHANGE)["discarded"] == 1
    assert "k1" in bothends("keys", "list", "--outbox")
    assert "5" in bothends("dead", "list", "--outbox")


def test_trace_says_where_an_event_is_or_that_nothing_is_known(bothends: Cli, shelf: Shelf) -> None:
    [id_] = shelf.outbox(1)
    assert bothends.json("trace", id_)[0]["where"] == "outbox"
    assert "outbox" in bothends("trace", id_)
    assert "no record of event" in bothends("trace", "nobody")


def test_purge_says_what_is_kept_and_leaves_an_audit_row(bothends: Cli, shelf: Shelf) -> None:
    shelf.consumer()
    shelf.sql("insert into {s}.audit (by, verb, target, at) values ('x', 'y', 'z', 0)")
    assert "kept for ever" in bothends("purge", *CHANGE)  # nothing leaves an embedded log by age
    assert [verb for _, verb, _, _ in shelf.audits()] == ["purge"]
    assert bothends.json("purge", *CHANGE)["kept_s"] == {"inventory.stock": None}


def test_init_makes_a_project_whose_test_passes(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    bothends = Cli(tmp_path, capsys)
    assert bothends.json("init", str(tmp_path / "new"))["written"] == ["shop.py", "test_shop.py", "pyproject.toml"]
    (tmp_path / "new" / "shop.py").write_text("mine")
    again = bothends.json("init", str(tmp_path / "new"))
    assert again["kept"] == ["shop.py", "test_shop.py", "pyproject.toml"]
    assert (tmp_path / "new" / "shop.py").read_text() == "mine"
    (tmp_path / "old").mkdir()
    (tmp_path / "old" / "pyproject.toml").write_text('[project]\nname = "old"\n')
    assert "wrote" in bothends("init", str(tmp_path / "old"))
    assert (tmp_path / "old" / "pyproject.toml").read_text().count("[project]") == 1


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        (["nonsense"], "nonsense"),
        (["dead"], "Usage"),
        (["relay", "nosuch"], "no module 'nosuch'"),
        (["relay", "shop:nothing"], "no Service named 'nothing'"),
        (["work", "--consumers", "nope"], "no consumer 'nope'"),
        (["work", "--service", "nope"], "no service 'nope'"),
        (["work", "--processes", "0"], "--processes"),
        (["status", "--app", "not a module"], "not a valid module name"),
        (["relay", "--database", "mysql://x"], "postgresql://"),
    ],
)
def test_wrong_use_is_2_and_says_why(bothends: Cli, arguments: list[str], says: str) -> None:
    bothends(*arguments, status=2)
    assert says in bothends.err
    assert "Traceback" not in bothends.err


def test_a_broken_application_is_named_without_a_traceback(bothends: Cli, project: Path) -> None:
    (project / "broken.py").write_text("import not_installed_anywhere\n")
    bothends("status", "broken", status=2)
    assert "not_installed_anywhere" in bothends.err
    assert "--debug" in bothends.err
    with pytest.raises(ModuleNotFoundError):
        bothends("--debug", "status", "broken")


def test_an_unreachable_database_is_1(bothends: Cli, monkeypatch: pytest.MonkeyPatch, nobody: str) -> None:
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", f"postgresql://u:secret@{nobody}/none")
    bothends("dead", "list", status=1)
    assert "secret" not in bothends.err


def test_status_promises_no_end_where_no_worker_is_alive(bothends: Cli, shelf: Shelf) -> None:
    """What was handled a moment ago does not go on."""
    bothends("topics", "create")
    number = shelf.consumer("inventory.stock")
    shelf.sql("update {s}.consumers set topics = '[\"orders.events\"]' where id = :id", id=number)
    shelf.inbox("m0", "p")
    broker = open_broker("embedded:///events.db")
    publish(broker, [Outgoing("orders.events", b"k", b"{}", [])] * 5)
    broker.close()
    assert "drained in" in bothends("status")
    assert "no worker" not in bothends("status")
    shelf.sql("update {s}.consumers set seen_at = seen_at - 3600 where id = :id", id=number)
    assert "not draining" in bothends("status")
    assert "no worker is alive: inventory.stock\n" in bothends("status")
    assert "start `bothends work`" in bothends("health", status=1)


def test_a_declared_consumer_that_never_started_is_shown_and_missed(bothends: Cli, shelf: Shelf) -> None:
    """Its events wait for a worker that may never come; a consumer that has run under a former name is no such one."""
    [consumer] = bothends.json("status")["consumers"]
    assert (consumer["consumer"], consumer["owner"], consumer["worker_alive"]) == ("inventory.stock", "team-stock", False)
    assert "never started: inventory.stock\n" in bothends("status")
    assert (bothends("health"), consumer["lag"]) == ("healthy\n", 0)  # its topic does not exist yet
    bothends("topics", "create")
    broker = open_broker("embedded:///events.db")
    publish(broker, [Outgoing("orders.events", b"k", b"{}", [])] * 5)
    broker.close()
    [finding] = bothends.json("health", status=1)["findings"]
    assert finding["where"] == "inventory.stock"
    assert finding["what"] == "5 messages wait, and the consumer has never been started"
    assert "bothends work" in finding["fix"]
    shelf.consumer("inventory.old")
    sys.modules["shop"].stock.aliases = ("old",)
    assert [one["consumer"] for one in bothends.json("status")["consumers"]] == ["inventory.old"]


def test_dead_letters_are_those_of_the_application_as_in_health(bothends: Cli, shelf: Shelf) -> None:
    """Another application has its consumers in the same database: what it gave up on is its own."""
    bothends("topics", "create")
    shelf.letter("theirs", consumer="billing.invoices", fingerprint="f1")
    assert bothends("health") == "healthy\n"
    assert bothends.json("dead", "list") == []
    assert bothends.json("dead", "list", "--group", "fingerprint") == []
    assert bothends.json("dead", "redrive", "--fingerprint", "f1", "--dry-run")["total"] == 0
    shelf.letter("mine", fingerprint="f1")
    assert [letter["message_id"] for letter in bothends.json("dead", "list")] == ["mine"]
    assert [group["consumer"] for group in bothends.json("dead", "list", "--group", "fingerprint")] == ["inventory.stock"]
    assert bothends.json("dead", "redrive", "--fingerprint", "f1", "--dry-run")["total"] == 1
