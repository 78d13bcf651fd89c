"""What commands say about tables that are not today's."""

import sqlite3
from contextlib import closing

import pytest

from bothends.admin import status
from bothends.admin.console import AdminSession
from bothends.admin.health import findings
from bothends.features.wiring import status_hooks
from bothends.service import application
from tests.cli.conftest import SHOP
from tests.releases.listed import RELEASES
from tests.releases.stored.record import load
from tests.releases.stored.sites import Site

pytestmark = pytest.mark.slow


def change(*statements):
    with closing(sqlite3.connect("shop.db")) as db:
        db.executescript(";".join(statements))


@pytest.fixture(params=[False, True], ids=["as left", "stamped 6"])
def first_release(request, project):
    shop = (project / "shop.py").read_text()
    load(Site(RELEASES[0], project), stamped=request.param)
    (project / "shop.py").write_text(shop)


@pytest.mark.usefixtures("first_release")
def test_the_tables_of_the_first_release_are_named_and_the_upgrade_says_what_to_stop(bothends):
    for command, exits in ((["status"], 0), (["dead", "list"], 2), (["health"], 1)):
        said = bothends(*command, status=exits) + bothends.err
        assert "has the tables of the first release" in said
        assert "run `bothends schema apply`" in said
    [row] = bothends.json("schema", "status", status=1)
    assert (row["ok"], row["pending"][0]) == (False, "first_line")
    assert bothends.json("doctor", status=1)["risks"][0]["rule"] == "schema-version"
    assert "first_line up" in bothends("schema", "apply")
    assert "does not allow a rolling upgrade" in bothends.err
    bothends("schema", "status")
    assert bothends.json("status")["problems"] == []


def test_a_missing_column_is_named_and_is_no_outage(bothends):
    bothends("schema", "apply")
    assert bothends.err == ""
    change("alter table bothends_audit drop column detail")
    for command, exits in ((["dead", "list"], 2), (["schema", "apply"], 2), (["schema", "status"], 1)):
        bothends(*command, status=exits)
        assert "bothends_audit has no column detail" in bothends.err
    [finding] = bothends.json("health", status=1)["findings"]
    assert (finding["kind"], "but bothends_audit has no column detail; undo the change" in finding["what"]) == ("tables", True)


def test_a_missing_column_is_found_on_a_connection_that_stays_open(bothends):
    bothends("schema", "apply")
    bothends("topics", "create")
    with closing(AdminSession(application.load("shop"))) as kept:
        assert findings(status.read(kept, None, status_hooks()), status_hooks()) == []
        change("alter table bothends_delayed rename column deliver_at to due")
        assert [finding.kind for finding in findings(status.read(kept, None, status_hooks()), status_hooks())] == ["tables"]


def test_tables_of_a_later_release_are_refused_only_if_they_say_so(bothends):
    bothends("schema", "apply")
    bothends("topics", "create")
    change("update bothends_meta set value = '99' where name = 'schema_version'")
    assert "a later release has migrated the tables" in bothends("schema", "apply")
    assert bothends.json("schema", "status")[0]["ok"]
    assert [(risk["level"], risk["rule"]) for risk in bothends.json("doctor")["risks"]] == [("warning", "schema-version")]
    assert bothends.json("status")["problems"] == []
    change("update bothends_meta set value = '98' where name = 'oldest_code'")
    assert bothends.json("schema", "status", status=1)[0]["oldest_code"] == 98
    for command in (["dead", "list"], ["schema", "apply"]):
        bothends(*command, status=2)
        assert "do: upgrade bothends" in bothends.err


def test_a_database_that_was_migrated_is_told_although_the_next_fails(bothends, project, monkeypatch):
    (project / "shop.py").write_text(f'{SHOP}\nmail = Service("mail")')
    monkeypatch.setenv("BOTHENDS_MAIL_DATABASE_URL", "sqlite:///mail.db")
    with closing(sqlite3.connect("mail.db")) as db:
        db.execute("create table bothends_audit_verb (n int)")  # the name of an index
    assert "inventory: 0001_tables up" in bothends("schema", "apply", status=1)


def test_a_role_that_may_not_migrate_is_told_to_use_the_owner(bothends, pg_database, monkeypatch):
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", f"{pg_database}?options=-c%20role%3Dpg_monitor")
    bothends("schema", "apply", status=1)
    assert "do: run this command as the owner of the tables" in bothends.err
