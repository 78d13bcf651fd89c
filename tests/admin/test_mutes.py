"""A muted problem is kept out of the findings and alerts until its mute ends, and hides no other problem."""

from contextlib import closing
from datetime import UTC, datetime

import pytest

from bothends import Service
from bothends.admin import health, mutes, status
from bothends.admin.console import AdminSession
from bothends.admin.problems import ProblemWatch, alert_id
from bothends.brokers import open_broker
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.errors import ConfigError
from bothends.features.wiring import status_hooks
from bothends.service.application import of
from bothends.stores import meta
from bothends.stores.operations import mute_rows
from tests.waiting import HANG_S

STOCK = "inventory.stock"
ANNA = AuditActor("anna", "known")


class Operator:
    def __init__(self, console):
        self.console, self.now = console, 0.0
        self.watch = ProblemWatch(console.app, status_hooks(), clock=lambda: self.now)

    def read(self):
        return status.read(self.console, None, status_hooks())

    def look(self, after_s=0.0):
        """Returns the kinds of the findings, and the alerts that have changed."""
        self.now += after_s
        self.found = self.watch.look(self.read())
        changes = [f"{change.state} {alert_id(change.problem)}" for change in self.found.changes]
        return [finding.kind for finding in self.found.findings], changes

    def mute(self, kind, where=STOCK, until="1h", actor=ANNA):
        numbers = self.read()
        target = mutes.target(self.console, numbers, health.findings(numbers, status_hooks()), kind, where)
        return mutes.mute(target, mutes.until_of(target, until), actor)

    def unmute(self, kind, where=STOCK):
        return mutes.unmute(mutes.target(self.console, self.read(), [], kind, where), ANNA)


@pytest.fixture
def operator(shelf, tmp_path, monkeypatch):
    monkeypatch.setattr("bothends.admin.console._PING_S", HANG_S)
    url = f"embedded:///{tmp_path}/log.db"
    with closing(open_broker(url)) as broker:
        broker.create_topic("orders.events", 1)
    service = Service("inventory", database=shelf.store.url, broker=url)
    service.consumer("stock", topic="orders.events")
    with closing(AdminSession(of(service))) as console:
        yield Operator(console)


def expire(shelf):
    for mute in shelf.run(mute_rows.read(shelf.admin))[0]:
        shelf.run(mute_rows.save(shelf.admin, mute._replace(until_s=1.0)))


def test_a_mute_ends_the_alert_and_the_alert_returns_when_the_mute_expires(operator, shelf):
    shelf.block()
    assert operator.look() == (["held_keys"], [])
    assert operator.look(60) == (["held_keys"], [f"firing {STOCK}/held_keys"])
    assert operator.mute("held_keys")
    assert operator.look() == ([], [f"muted {STOCK}/held_keys"])
    assert operator.watch.gauges() == {}
    [muted] = operator.found.muted
    assert (muted["by"], muted["note"], [problem["kind"] for problem in muted["problems"]]) == ("anna", "known", ["held_keys"])
    expire(shelf)
    assert operator.look() == (["held_keys"], [f"firing {STOCK}/held_keys"])
    assert operator.found.muted == []


def test_a_mute_hides_neither_another_kind_nor_another_place(operator, shelf):
    operator.mute("held_keys")
    shelf.block()
    shelf.block(b"k2", "schema")
    shelf.block(consumer="inventory.other")
    operator.look()
    assert {(finding.where, finding.kind) for finding in operator.found.findings} == {
        (STOCK, "newer_version"),
        ("inventory.other", "held_keys"),
    }


def test_muted_dead_letters_raise_none_of_their_alerts(operator, shelf):
    shelf.letter(fingerprint="aa", age_s=4_000)
    operator.mute("new_cause")
    assert operator.look() == (["dead_letters"], [f"firing {STOCK}/old_dead_letter"])
    operator.unmute("new_cause")
    operator.mute("dead_letters")
    assert operator.look() == ([], [f"muted {STOCK}/old_dead_letter"])
    assert [problem["kind"] for problem in operator.found.muted[0]["problems"]] == ["dead_letters"]


def test_a_new_cause_raises_its_alert_while_the_known_cause_stays_muted(operator, shelf):
    shelf.letter("m1", fingerprint="aa", age_s=4_000)
    operator.mute("dead_letters")
    shelf.letter("m2", fingerprint="bb")
    assert operator.look() == (["dead_letters"], [f"firing {STOCK}/new_cause/bb"])


@pytest.mark.slow
@pytest.mark.parametrize("examined", [1_000, 2])
def test_a_mute_of_one_failing_type_does_not_hide_another(operator, shelf, monkeypatch, examined):
    monkeypatch.setattr("bothends.stores.operations.symptom_rows.FAILED_MAX", examined)

    def fail(id_, type_):
        shelf.parked(id_, id_.encode())
        shelf.sql(
            "update {s}.parked set type = :type, attempts = 1, reason = 'handler_error', error = 'KeyError', history = '[]', "
            "parked_at = {ago:age_s} where id = :id",
            type=type_,
            age_s=1_000.0,
            id=id_,
        )

    fail("m1", "newsletter")
    operator.mute("failing")
    fail("m2", "newsletter")
    assert operator.look()[0] == []
    fail("m3", "receipt")
    assert operator.look()[0] == ["failing"]
    operator.mute("failing")
    assert operator.look()[0] == []


def test_applications_that_share_a_database_do_not_share_their_mutes(operator, shelf):
    shelf.letter()
    with closing(AdminSession(of(Service("payroll", database=shelf.store.url, broker="memory://")))) as console:
        stranger = Operator(console)
        shelf.sql("update {s}.consumers set seen_at = {ago:day_s}", day_s=86_400)
        assert stranger.mute("dead_letters")  # It knows the place from the warning left_behind.
        assert operator.look()[0] == ["dead_letters"]
        operator.mute("dead_letters", until="2h")
        assert [stranger.unmute("dead_letters") for _ in range(2)] == [True, False]
        assert (stranger.read()["mutes"], operator.look()[0]) == ([], [])


def test_each_change_is_audited_once(operator, shelf):
    until = f"{datetime.fromtimestamp(float(shelf.one('select {unix}')) + 3 * 86_400, UTC):%Y-%m-%d}"
    assert [operator.mute("no_relay", "outbox inventory", until) for _ in range(2)] == [True, False]
    assert [operator.unmute("no_relay", "outbox inventory") for _ in range(2)] == [True, False]
    assert shelf.audits() == [("anna", verb, "outbox inventory", "known") for verb in ("mute", "unmute")]


def test_a_duration_counts_from_the_databases_clock(operator, monkeypatch):
    def database_time(admin):
        yield from ()
        return 4_102_444_800.0

    monkeypatch.setattr("bothends.stores.operations.cause_rows.unix_now", database_time)
    operator.mute("paused", until="2h")
    assert operator.read()["mutes"][0]["until"] == "2100-01-01T02:00:00Z"


def test_a_mute_that_could_hide_nothing_or_would_never_end_is_refused(operator):
    for wrong, says in (
        ({"kind": "hold_keys"}, "no kind of problem 'hold_keys'"),
        ({"where": "stok"}, "use one of: inventory, inventory.stock, outbox inventory"),
        ({"until": "soon"}, "a mute cannot end at 'soon'"),
        ({"until": "999999999d"}, "a mute cannot end at"),
        ({"until": "2020-01-01"}, "must end in the future"),
        ({"until": "400d"}, "within the next 366 days"),
        ({"actor": AuditActor("anna", " ")}, "needs a note"),
    ):
        with pytest.raises(ConfigError, match=says):
            operator.mute(**{"kind": "held_keys"} | wrong)
    assert operator.read()["mutes"] == []


def test_the_number_of_stored_mutes_is_limited(operator, shelf, monkeypatch):
    monkeypatch.setattr(mute_rows, "ROWS_MAX", 1)
    assert [operator.mute("paused"), operator.mute("paused", until="2h")] == [True, True]
    with pytest.raises(OperatorCommandRefused, match="bothends unmute"):
        operator.mute("held_keys")
    expire(shelf)
    operator.mute("held_keys")
    assert shelf.one("select count(*) from {s}.meta where name like :name", name=f"{meta.MUTE}%") == 1


def test_a_damaged_mute_hides_nothing_and_is_reported(operator, shelf):
    shelf.block()
    operator.mute("held_keys")
    shelf.sql("update {s}.meta set value = '1 []' where name like :name", name=f"{meta.MUTE}%")
    assert operator.look()[0] == ["row_unreadable", "held_keys"]


def test_two_readings_far_apart_do_not_show_that_a_problem_has_lasted(operator, shelf):
    shelf.block()
    assert [operator.look(after_s)[1] for after_s in (0, 3_600, 60)] == [[], [], [f"firing {STOCK}/held_keys"]]
