"""``status`` of an application whose services have databases of their own."""

from pathlib import Path

import pytest

from bothends.base.codecs.requests import DEADLINE
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.core.limits import AppliedLimit
from bothends.message import RecordPosition
from bothends.stores import open_store
from bothends.stores.rows import pack_headers
from bothends.stores.steps import run
from bothends.testing.conformance.members import publish
from tests.admin.shelf import Shelf
from tests.cli.conftest import Cli

pytestmark = pytest.mark.slow

TWO = """
from bothends import Service
one = Service("one", database="sqlite:///one.db")
two = Service("two", database="sqlite:///two.db")
"""


def test_each_service_has_its_own_positions(
    bothends: Cli,
    project: Path,
    redis_url: str,
    topic_prefix: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Redis keeps records, and each consumer's database its positions."""
    (project / "two.py").write_text(TWO)
    (project / "bothends.toml").write_text(f'app = "two"\nbroker_url = "{redis_url}"\n')
    bothends("schema", "apply")
    broker = open_broker(redis_url)
    topic = f"{topic_prefix}events"
    broker.create_topic(topic, 1)
    try:
        publish(broker, [Outgoing(topic, b"k", b"{}", [])] * 2)
        for name, position in (("one", 1), ("two", 2)):
            store = open_store(f"sqlite:///{project / name}.db")
            connection = store.connect()
            shelf = Shelf(store, connection)
            shelf.consumer(f"{name}.stock")
            shelf.sql("update {s}.consumers set topics = :topics", topics=f'["{topic}"]')
            broker.grouped(store).set_position(f"{name}.stock", RecordPosition(topic, 0, position))
            connection.close()
        assert {one["consumer"]: one["lag"] for one in bothends.json("status")["consumers"]} == {"one.stock": 1, "two.stock": 0}
    finally:
        broker.delete_topic(topic)
        broker.close()


@pytest.mark.parametrize(
    ("ignored", "misspelt"),
    [
        ("OrderCreated", True),
        ("orders.created", True),
        ("order.craeted", True),
        ("order.creted", True),
        ("order.kreated", True),
        ("order.updated", False),
        ("order.recreated", False),
        ("order.created2", False),
        ("order.created", False),
    ],
)
def test_an_ignored_type_is_shown_and_a_misspelt_one_is_a_finding(
    bothends: Cli,
    shelf: Shelf,
    ignored: str,
    misspelt: bool,
) -> None:
    bothends("topics", "create")
    number = shelf.consumer("inventory.stock")
    shelf.run(shelf.store.inbox.saw(number, "ignored", [ignored]))
    assert f"inventory.stock ignored types without a handler: {ignored} (" in bothends("status")
    assert "never received: order.created" in bothends.out
    assert (f"ignores events of type {ignored}," in bothends("health", status=int(misspelt))) is misspelt
    shelf.run(shelf.store.inbox.saw(number, "received", ["order.created"]))
    assert bothends("health") == "healthy\n"


def test_only_some_ignored_types_are_printed(bothends: Cli, shelf: Shelf) -> None:
    shelf.run(shelf.store.inbox.saw(shelf.consumer("inventory.stock"), "ignored", list("abcdefg")))
    assert "and 2 more" in bothends("status")
    assert len(bothends.json("status")["consumers"][0]["ignored_types"]) == 7


def test_types_that_working_consumers_ignore_take_one_line(bothends: Cli, shelf: Shelf) -> None:
    bothends("topics", "create")
    numbers = [shelf.consumer(f"inventory.c{n:02}") for n in range(23)]
    for number in numbers:
        shelf.run(shelf.store.inbox.saw(number, "received", ["order.created"]))
    before = bothends("status").splitlines()
    for number in numbers:
        shelf.run(shelf.store.inbox.saw(number, "ignored", ["order.paid", "order.shipped"]))
    [added] = [line for line in bothends("status").splitlines() if line not in before]
    assert added == "23 consumers ignored types without a handler (see --json): order.paid, order.shipped"


def test_few_of_the_consumers_that_have_only_ignored_events_are_named(bothends: Cli, shelf: Shelf) -> None:
    for n in range(23):
        shelf.run(shelf.store.inbox.saw(shelf.consumer(f"inventory.c{n:02}"), "ignored", ["order.paid"]))
    subjects = [line.partition(" ignored")[0] for line in bothends("status").splitlines() if "ignored types" in line]
    assert subjects == ["inventory.c00", "inventory.c01", "inventory.c02", "20 other consumers"]
    assert "consumers reset" not in bothends.out


def test_a_consumer_with_a_finding_is_named_above_the_table_and_comes_first(bothends: Cli, shelf: Shelf) -> None:
    bothends("topics", "create")
    for n in range(29):
        shelf.consumer(f"inventory.c{n:02}")
    assert "needs attention" not in bothends("status")
    shelf.parked("w1", consumer="inventory.c17")
    shelf.sql("update {s}.parked set reason = 'waiting'")
    shelf.sql("update {s}.consumers set seen_at = {in:day_s}", day_s=86_400)
    shelf.letter("m1")
    summary, _, *rows = bothends("status").partition("\n\n")[2].splitlines()
    assert summary == "needs attention: inventory.stock (dead_letters); `bothends health` shows what to do"
    assert [row.split("\t")[0] for row in rows[:3]] == ["inventory.stock", "inventory.c17", "inventory.c00"]


def test_status_quotes_the_error_of_a_failing_consumer(bothends: Cli, shelf: Shelf) -> None:
    shelf.block(state="retrying")
    shelf.parked("m1")
    shelf.sql("update {s}.parked set reason = 'handler_error', error = 'KeyError: 7', parked_at = {ago:s}", s=3_600)
    [line] = [line for line in bothends("status").splitlines() if "KeyError: 7" in line]
    assert line.startswith("inventory.stock: 1 message of order.created keeps failing")


def test_a_message_that_is_exclusive_for_its_whole_run_is_named(bothends: Cli, shelf: Shelf) -> None:
    inbox, number = shelf.store.inbox, shelf.consumer("inventory.stock")
    for id, lapses, alone in (("brief", 1, True), ("lapsed", 2, False), ("voided", 2, True), ("whole", 2, True)):
        marker = run(inbox.mark_start(number, id, f'[["shop","{id}"]]'), shelf.connection)
        shelf.run(inbox.mark_lapses(marker, lapses, alone=alone))
        shelf.run(inbox.void("voided", [marker]))
    [found] = bothends.json("status")["consumers"][0]["exclusive"]
    assert (found["source"], found["id"], found["worker"]) == ("shop", "whole", "whole")
    assert "inventory.stock runs message 'whole' exclusively" in bothends("status")


def test_a_waiting_backlog_is_shown_in_the_first_row_of_the_table(bothends: Cli, shelf: Shelf) -> None:
    bothends("topics", "create")
    names = [f"inventory.c{n:02}" for n in range(29)] + ["inventory.stock"]
    for name in names:
        shelf.consumer(name)

    def rows() -> list[list[str]]:
        return [line.split("\t") for line in bothends("status").splitlines() if "\t" in line]

    header, *quiet = rows()
    assert [(row[0], row[header.index("drained")]) for row in quiet] == [(name, "drained") for name in names]

    for n in range(3):
        shelf.parked(f"m{n}", consumer="inventory.c17")
    shelf.sql("update {s}.parked set reason = 'waiting'")
    same_header, first, *others = rows()
    assert (first[0], first[header.index("drained")]) == ("inventory.c17", "no: 3 waiting")
    assert (same_header, others) == (header, quiet[:17] + quiet[18:])
    assert [consumer["consumer"] for consumer in bothends.json("status")["consumers"]] == names


@pytest.mark.parametrize(("lag", "drain_s"), [(50, 5.0), (50, None), (None, None)])
def test_a_waiting_backlog_is_shown_whatever_the_lag(
    bothends: Cli, shelf: Shelf, monkeypatch: pytest.MonkeyPatch, lag: int | None, drain_s: float | None
) -> None:
    """The estimate covers only the lag, so it must not promise that this consumer will be drained in five seconds."""
    monkeypatch.setattr("bothends.admin.lag.add_from_broker", lambda consumer, *_: consumer.update(lag=lag, drain_s=drain_s))
    shelf.parked("m1")
    shelf.sql("update {s}.parked set reason = 'waiting'")
    assert "\tno: 1 waiting\t" in bothends("status")


def test_a_consumer_that_is_late_for_a_deadline_needs_attention(bothends: Cli, shelf: Shelf) -> None:
    bothends("topics", "create")
    shelf.block(state="waiting")
    shelf.parked("m1")
    shelf.sql(
        "update {s}.blocked_keys set line = :line, turn = 1", line=AppliedLimit.of_value("cards", "", is_secret=False).line
    )
    headers = pack_headers([(DEADLINE, b"2020-01-01T00:00:00Z")])
    shelf.sql("update {s}.parked set reason = 'waiting', attempts = 0, headers = :h, parked_at = {ago:s}", h=headers, s=600)
    shelf.sql("update {s}.consumers set seen_at = {in:day_s}", day_s=86_400)
    assert "needs attention: inventory.stock (late); " in bothends("status")
