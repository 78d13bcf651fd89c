"""After a rename or a removal, commands use the names of the code, and no dead or parked message is lost from sight."""

from contextlib import closing

import pytest

from bothends.brokers import open_broker
from bothends.message import RecordPosition
from bothends.stores import warnings
from bothends.stores.troubles import HealthProblem
from tests.cli.conftest import SHOP

pytestmark = pytest.mark.slow

JOB = 'inventory.job("count", cron="30 2 * * *"{more})(lambda run: None)\n'


def start(shelf, name, *, topics=(), known=None, service=None):
    """Registers as a starting worker does. ``known`` is the name under which it finds its row."""
    find = known and (lambda rows: next(one for one in rows if known in one.names))
    service = service or name.partition(".")[0]
    return shelf.run(
        shelf.store.inbox.register(name=name, service=service, owner="", start_at="earliest", topics=topics, find=find)
    )


def leave_work(shelf, name):
    """A dead message, a retry that is due, and no worker for an hour."""
    shelf.letter("dead", consumer=name)
    shelf.block(state="retrying", consumer=name, wait_s=-1)
    shelf.parked("parked", consumer=name)
    shelf.sql("update {s}.consumers set seen_at = {ago:age_s} where name = :name", age_s=3600.0, name=name)


def findings(bothends, name):
    return {one["kind"]: one["fix"] for one in bothends.json("health", status=1)["findings"] if one["where"] == name}


@pytest.mark.parametrize(("prefix", "old"), [("", "inventory.tally"), ("eu-", "eu-inventory.tally")])
def test_a_job_that_is_renamed_without_an_alias_keeps_health_red(bothends, shelf, project, monkeypatch, prefix, old):
    monkeypatch.setenv("BOTHENDS_GROUP_PREFIX", prefix)
    (project / "shop.py").write_text(SHOP + JOB.format(more=""))
    bothends("topics", "create")
    start(shelf, old, service="inventory")
    leave_work(shelf, old)
    start(shelf, f"{prefix}inventory.count", service="inventory")
    found = findings(bothends, old)
    assert found.keys() == {"dead_letters", "no_worker", "work_stranded"}
    assert "does not declare the consumer" in found["no_worker"]
    assert old in bothends(*found["dead_letters"].strip("`").split()[1:])
    assert "uses the inbox without a worker" not in bothends("status")
    assert f'bothends_parked_messages{{consumer="{old}"}} 1' in bothends("metrics")
    assert [row["consumer"] for row in bothends.json("keys", "list")] == [old]
    bothends("consumers", "forget", old, "--unhandled", "--yes")
    assert "it counts as a new job" in bothends.err
    shelf.sql("update {s}.consumers set seen_at = {in:ahead_s}", ahead_s=3600.0)
    assert bothends("health") == "healthy\n"


@pytest.mark.parametrize(("old", "service"), [("store.count", "store"), ("eu-inventory.count", "inventory")])
def test_a_job_whose_service_or_prefix_is_renamed_is_reported_as_left_behind(bothends, shelf, project, old, service):
    (project / "shop.py").write_text(SHOP + JOB.format(more=""))
    start(shelf, old, service=service)
    leave_work(shelf, old)
    assert old in bothends(*findings(bothends, old)["left_behind"].split("`")[1].split()[1:])


@pytest.mark.parametrize(("days_ago", "is_red"), [((30, 30), False), ((30, 0.5), True), ((0.5, 30), True)])
def test_a_job_that_has_long_run_beside_its_namesake_is_another_applications(bothends, shelf, project, days_ago, is_red):
    (project / "shop.py").write_text(SHOP + JOB.format(more=""))
    bothends("topics", "create")
    for name, days in zip(("ledger.count", "inventory.count"), days_ago, strict=True):
        shelf.sql("update {s}.consumers set started_at = {ago:s} where id = :id", s=days * 86_400.0, id=start(shelf, name).id)
    leave_work(shelf, "ledger.count")
    shelf.sql("update {s}.consumers set seen_at = {in:ahead_s} where name = 'inventory.count'", ahead_s=3600.0)
    found = bothends.json("health", status=int(is_red))
    assert [one["where"] for one in found["findings" if is_red else "warnings"]] == ["ledger.count"]


@pytest.mark.parametrize("only", [(), ("--service", "orders")])
def test_a_service_that_reaches_the_same_database_by_another_url_has_left_nothing(bothends, shelf, project, only):
    (project / "link.db").symlink_to(project / "shop.db")
    (project / "shop.py").write_text(SHOP + 'orders = Service("orders", database="sqlite:///link.db")')
    bothends("topics", "create")
    leave_work(shelf, "inventory.stock")
    found = bothends.json("status", *only)
    assert (found["left_behind"], found["warnings"]) == ([], [])


def test_an_alias_that_comes_after_the_first_start_does_not_take_over(bothends, shelf, project):
    (project / "shop.py").write_text(SHOP + JOB.format(more=', aliases=["tally"]'))
    start(shelf, "inventory.tally")
    leave_work(shelf, "inventory.tally")
    start(shelf, "inventory.count")
    assert "does not declare the consumer" in findings(bothends, "inventory.tally")["no_worker"]


def test_what_an_unknown_service_has_left_is_a_warning(bothends, shelf):
    bothends("topics", "create")
    start(shelf, "ledger.book", topics=["ledger.events"])
    leave_work(shelf, "ledger.book")
    [warning] = bothends.json("health")["warnings"]
    assert (warning["where"], warning["kind"]) == ("ledger.book", "left_behind")
    assert "1 dead letter and 1 parked message" in warning["what"]
    shelf.sql("update {s}.consumers set seen_at = {in:ahead_s}", ahead_s=3600.0)
    assert bothends.json("health")["warnings"] == [], "another application is at work on them"


@pytest.mark.parametrize("other", ["inventory.store", "depot.stock"])
@pytest.mark.parametrize("rolled_back", [False, True])
def test_the_name_of_a_worker_that_has_gone_is_not_shown(bothends, shelf, project, other, rolled_back):
    """The worker of the other release was the last to start. After a rollback, the code does not know that name."""
    if not rolled_back:
        (project / "shop.py").write_text(SHOP.replace('consumer("stock",', f'consumer("stock", aliases=["{other}"],'))
    bothends("topics", "create")
    start(shelf, "inventory.stock", topics=["orders.events"])
    leave_work(shelf, "inventory.stock")
    bothends("consumers", "pause", "stock", "--by", "anna", "--yes")
    start(shelf, other, topics=["orders.events"], known="inventory.stock")
    for line in (
        "status",
        "metrics",
        "consumers list",
        "dead list",
        "dead list --group fingerprint",
        "keys list",
        "trace dead",
    ):
        assert "inventory.stock" in bothends(*line.split()), line
        assert other not in bothends.out, line
    assert findings(bothends, "inventory.stock").keys() == {"dead_letters", "no_worker", "paused"}
    assert "paused, by anna" in bothends.out
    assert "1 dead letter of inventory.stock" in bothends("dead", "discard", "1", "--consumer", "stock", "--yes")


def test_a_topic_that_an_old_worker_does_not_know_keeps_its_lag(bothends, shelf):
    row = start(shelf, "inventory.stock", topics=["orders.events"])
    shelf.run(shelf.store.inbox.reads(row.id, "broker", {"orders.events": "1"}))
    start(shelf, "inventory.stock", topics=["old.events"])
    assert bothends.json("status")["consumers"][0]["topics"] == ["old.events", "orders.events"]


def test_a_thousand_neighbours_hide_no_consumer(bothends, shelf):
    bothends("topics", "create")
    shelf.sql(
        "with recursive n (i) as (select 1 union all select i + 1 from n where i < 1000) "
        "insert into {s}.consumers (name, group_name, service) select 'a.' || i, i, 'a' from n"
    )
    shelf.letter()
    assert "dead_letters" in findings(bothends, "inventory.stock")
    assert len(bothends.json("consumers", "list")) == 1


def test_a_warning_of_an_old_worker_has_the_new_name(bothends, shelf, project):
    (project / "shop.py").write_text(SHOP.replace('consumer("stock",', 'consumer("stock", aliases=["store"],'))
    shelf.run(warnings.note(shelf.admin, "inventory.store", HealthProblem("not_purged", "what", "fix"), 3600.0))
    assert [one["where"] for one in bothends.json("status")["warnings"]] == ["inventory.stock"]


def remedy(fix, verb):
    """The command of a finding that begins with ``bothends consumers VERB``."""
    [line] = [one for one in fix.split("`") if one.startswith(f"bothends consumers {verb} ")]
    return [*line.split()[1:], "--yes"]


@pytest.mark.parametrize(("old", "service"), [("store.stock", "store"), ("eu-inventory.stock", "inventory")])
def test_what_a_renamed_service_has_left_can_be_given_up_once_its_successor_has_started(bothends, shelf, old, service):
    bothends("topics", "create")
    start(shelf, old, service=service, topics=["orders.events"])
    leave_work(shelf, old)
    fix = findings(bothends, old)["left_behind"]
    assert f"aliases=[{old!r}]" in fix
    assert "forget" not in fix, "the successor would handle all old events again"
    start(shelf, "inventory.stock", topics=["orders.events"])
    fix = findings(bothends, old)["left_behind"]
    assert "twice" in fix
    with closing(open_broker("embedded:///events.db")) as broker:
        for group in (old, "inventory.stock"):
            broker.set_position(group, RecordPosition("orders.events", 0, 0))
        bothends("consumers", "forget", old, "--yes", status=2)
        assert "--unhandled" in bothends.err
        bothends(*remedy(fix, "forget"))
        assert [broker.lag(group, ["orders.events"])[0].position for group in (old, "inventory.stock")] == [-1, 0]
    assert bothends("health") == "healthy\n"
    assert shelf.sql("select name from {s}.consumers") == [("inventory.stock",)]


@pytest.mark.parametrize("why", ["no namesake", "not started", "alive", "long side by side"])
def test_forget_leaves_a_consumer_that_may_be_another_applications(bothends, shelf, project, why):
    bothends("topics", "create")
    name = "ledger.book" if why == "no namesake" else "ledger.stock"
    for one in [name] if why == "not started" else [name, "inventory.stock"]:
        start(shelf, one, topics=["orders.events"])
    leave_work(shelf, name)
    if why == "alive":
        shelf.sql("update {s}.consumers set seen_at = {in:ahead_s}", ahead_s=3600.0)
    elif why == "long side by side":
        shelf.sql("update {s}.consumers set started_at = {ago:age_s}", age_s=30 * 86_400.0)
    bothends("consumers", "forget", name, "--unhandled", "--yes", status=2)
    assert "Service('ledger')" in bothends.err
    (project / "gone.py").write_text("from bothends import Service\nledger = Service('ledger')")
    assert "is forgotten" in bothends("consumers", "forget", name, "--unhandled", "--yes", "--app", "gone")


def test_health_can_turn_green_after_a_paused_job_was_removed(bothends, shelf):
    bothends("topics", "create")
    start(shelf, "inventory.tally")
    bothends("consumers", "pause", "inventory.tally", "--yes")
    bothends(*remedy(findings(bothends, "inventory.tally")["paused"], "resume"))
    assert bothends("health") == "healthy\n"


def test_a_namesake_in_another_database_is_no_successor(bothends, shelf, project):
    (project / "shop.py").write_text(
        SHOP
        + 'orders = Service("orders", database="sqlite:///orders.db")\n'
        + JOB.format(more="").replace("inventory", "orders")
    )
    bothends("schema", "apply")
    start(shelf, "ledger.count")
    leave_work(shelf, "ledger.count")
    found = bothends.json("status")
    assert (found["left_behind"], [one["where"] for one in found["warnings"]]) == ([], ["ledger.count"])


def test_forget_refuses_the_old_name_of_a_service_that_an_alias_keeps(bothends, shelf, project):
    (project / "shop.py").write_text(SHOP.replace('consumer("stock",', 'consumer("stock", aliases=["store.stock"],'))
    start(shelf, "store.stock", topics=["orders.events"])
    leave_work(shelf, "store.stock")
    bothends("consumers", "forget", "store.stock", "--unhandled", "--yes", status=2)
    assert "is declared in shop" in bothends.err


@pytest.mark.parametrize(("old", "is_copy"), [("inventory.gone", False), ("inventory.gone", True), ("store.stock", True)])
def test_forget_in_a_copy_leaves_the_group_of_the_original(bothends, shelf, old, is_copy):
    bothends("topics", "create")
    for name in (old, "inventory.stock"):
        start(shelf, name, topics=["orders.events"])
    shelf.sql(
        "update {s}.consumers set database = :database, seen_at = {ago:age_s} where name = :name",
        database="original" if is_copy else shelf.run(shelf.store.inbox.database()),
        age_s=3600.0,
        name=old,
    )
    with closing(open_broker("embedded:///events.db")) as broker:
        broker.set_position(old, RecordPosition("orders.events", 0, 0))
        said = bothends("consumers", "forget", old, "--yes")
        assert broker.lag(old, ["orders.events"])[0].position == (0 if is_copy else -1)
    assert ("stays at the broker" in said) == is_copy
    assert shelf.sql("select name from {s}.consumers") == [("inventory.stock",)]


def test_after_a_restore_forget_deletes_the_group_with_adopt(bothends, shelf):
    """No worker adopts the group of a consumer that has left the code."""
    bothends("topics", "create")
    start(shelf, "inventory.gone", topics=["orders.events"])
    shelf.sql("update {s}.consumers set database = 'before the restore'")
    with closing(open_broker("embedded:///events.db")) as broker:
        broker.set_position("inventory.gone", RecordPosition("orders.events", 0, 0))
        assert "--adopt" in bothends("consumers", "forget", "inventory.gone", "--dry-run")
        assert bothends("consumers", "forget", "inventory.gone", "--adopt", "--yes") == "inventory.gone is forgotten\n"
        assert broker.lag("inventory.gone", ["orders.events"])[0].position == -1


@pytest.mark.parametrize("is_copy", [False, True])
def test_a_reset_in_a_copy_says_whose_position_it_moves(bothends, shelf, is_copy):
    """It is not refused, since a restored dump needs it."""
    bothends("topics", "create")
    start(shelf, "inventory.stock", topics=["orders.events"])
    own = shelf.run(shelf.store.inbox.database())
    shelf.sql("update {s}.consumers set database = :database", database="original" if is_copy else own)
    assert ("the position of the original" in bothends("consumers", "reset", "stock", "--to", "latest", "--dry-run")) == is_copy


def test_forget_in_a_copy_removes_positions_that_were_copied_with_it(bothends, shelf, monkeypatch, pg_database):
    """A later consumer of that name would else begin where this one has stopped."""
    monkeypatch.setenv("BOTHENDS_BROKER_URL", pg_database)
    bothends("topics", "create")
    start(shelf, "inventory.gone", topics=["orders.events"])
    shelf.sql("update {s}.consumers set database = 'original'")
    with closing(open_broker(pg_database)) as broker:
        broker.grouped(shelf.store).set_position("inventory.gone", RecordPosition("orders.events", 0, 0))
        assert bothends("consumers", "forget", "inventory.gone", "--yes") == "inventory.gone is forgotten\n"
        assert broker.grouped(shelf.store).lag("inventory.gone", ["orders.events"])[0].position == -1
