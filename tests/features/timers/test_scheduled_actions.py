"""An operator cancels or hastens a delayed event, while relays read, copy, freeze and start again.

Time passes by a change of the due times. ``let_time_pass`` changes them wherever a relay could find them.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing

import pytest

from bothends.admin.console import AdminDatabase
from bothends.admin.outbox_numbers import outbox_status
from bothends.admin.trace import trace
from bothends.core.relay_rules import DELAYED, EVERY_LANE, OutboxLaneGroupCursor
from bothends.engine.relay.records import FLAG
from bothends.engine.repairs.audit import AuditActor
from bothends.features.timers import scheduled, scheduled_actions
from bothends.features.timers.scheduled import ScheduledEventFilter
from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.stores.steps import run
from bothends.stores.timers import scheduled_rows
from bothends.stores.timers.scheduled_rows import ScheduledEventRow
from tests.engine.relay.conftest import NEVER_S, Rig

ANNA = AuditActor("anna", "asked for")


class Operator:
    def __init__(self, rig: Rig) -> None:
        self.rig = rig
        self.admin = rig.store.admin
        self.database = AdminDatabase("shop", rig.store, rig.connection)
        self.where = {self.database: ["test"]}
        rig.broker.create_topic("t", 1)

    def add(self, id: str = "e", due_in_s: float = NEVER_S) -> None:
        self.rig.add("t", b"k", id.encode(), id=id, due_in_s=due_in_s)

    def listed(self) -> list[tuple[str, str]]:
        return [(one["id"], one["state"]) for one in scheduled.page(self.where, ScheduledEventFilter(), 10)["scheduled"]]

    def see(self, id: str = "e") -> ScheduledEventRow:
        found = scheduled.find(self.where, id, None)
        assert found is not None
        return found.entry

    def cancel(self, seen: ScheduledEventRow | None = None) -> str:
        return scheduled_actions.cancel(self.database, seen or self.see(), ANNA).outcome

    def run_now(self, seen: ScheduledEventRow | None = None) -> str:
        return scheduled_actions.run_now(self.database, seen or self.see(), ANNA).outcome

    def sql(self, text: str, **params: object) -> list[tuple]:
        return self.rig.connection.execute(self.admin.sql(text, **params)).rows

    def let_time_pass(self) -> None:
        for table in ("outbox", "delayed"):
            self.sql(f"update {{s}}.{table} set deliver_at = {{earlier:deliver_at}} returning seq", by=2 * NEVER_S)

    def published(self) -> list[bytes | None]:
        """Returns what the broker has once relays have published a later delayed event."""
        self.add("last")
        self.rig.until(lambda: ("last", "waiting") in self.listed())
        self.let_time_pass()
        self.rig.until(lambda: b"last" in self.rig.bodies("t"))
        return [body for body in self.rig.bodies("t") if body != b"last"]

    def fate(self) -> list[str]:
        return [one["state"] for one in self.database.ask(trace(self.admin, "e")) if one["where"] == "scheduled"]


@pytest.fixture(autouse=True)
def no_time_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """In simulated time its thread would not wait."""
    monkeypatch.setattr("bothends.admin.console.limited", lambda steps, *_: steps)


@pytest.fixture
def anna(rig: Rig) -> Operator:
    return Operator(rig)


@pytest.fixture
def polling(polling_rig: Rig) -> Operator:
    return Operator(polling_rig)


@pytest.mark.slow
@pytest.mark.parametrize("is_moved", [False, True], ids=["in the outbox", "moved"])
@pytest.mark.parametrize(("act", "outcome", "bodies"), [("cancel", "cancelled", []), ("run_now", "due_now", [b"e"])])
def test_it_is_published_never_or_once(anna: Operator, is_moved: bool, act: str, outcome: str, bodies: list[bytes]) -> None:
    anna.add()
    assert anna.listed() == [("e", "in_outbox")]
    seen = anna.see()
    if is_moved:
        anna.rig.start()
        anna.rig.until(lambda: anna.listed() == [("e", "waiting")])
    assert getattr(anna, act)(seen) == outcome
    assert (anna.cancel(seen), anna.run_now(seen)) == ("not_scheduled", "not_scheduled")
    if not is_moved:
        anna.let_time_pass()
        anna.rig.start()
    anna.rig.until(lambda: anna.rig.bodies("t") == bodies)
    assert anna.published() == bodies
    assert anna.fate() == [{"cancel": "cancelled"}.get(act, act)]
    anna.rig.until(lambda: anna.database.ask(outbox_status(anna.admin))["delayed"] == 0)


@pytest.mark.slow
def test_a_relay_that_has_read_it_as_due_and_is_frozen_makes_it_too_late(polling: Operator) -> None:
    rig = polling.rig
    polling.add()
    rig.broker.silent.set()
    rig.start()
    rig.until(lambda: polling.listed() == [("e", "waiting")])
    polling.let_time_pass()
    rig.until(lambda: rig.broker.sent)
    assert (polling.cancel(), polling.run_now()) == ("too_late", "too_late")
    rig.broker.silent.clear()
    assert (polling.published(), polling.fate()) == ([b"e"], [])


@pytest.mark.slow
@pytest.mark.parametrize("act", ["cancel", "run_now"])
def test_a_relay_that_fetched_it_before_and_records_that_afterwards_changes_nothing(polling: Operator, act: str) -> None:
    rig = polling.rig
    rig.add("t", b"other", b"first")
    polling.add()
    rig.broker.silent.set()  # the page waits for the answer about its first event
    rig.start()
    rig.until(lambda: rig.broker.sent)
    assert polling.listed() == [("e", "in_outbox")]
    assert getattr(polling, act)() in ("cancelled", "due_now")
    rig.broker.silent.clear()
    assert polling.published() == [b"first", *[b"e"] * (act == "run_now")]


@pytest.mark.slow
@pytest.mark.parametrize("is_moved", [False, True], ids=["in the outbox", "moved"])
def test_a_commit_that_ends_after_the_due_time_is_too_late_and_loses_nothing(
    polling: Operator, is_moved: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    polling.add()
    if is_moved:
        relay = polling.rig.start()
        polling.rig.until(lambda: polling.listed() == [("e", "waiting")])
        relay.stop()
    seen = polling.see()
    commit, now_s = polling.database.transact, scheduled_rows.now_s

    def later(admin):
        return (yield from now_s(admin)) + NEVER_S

    def slow_commit(make: Callable):
        answer = commit(make)
        monkeypatch.setattr(scheduled_rows, "now_s", later)
        polling.rig.start()
        run(scheduled_rows.delete_withdrawn(polling.admin, 10), polling.rig.connection)
        return answer

    monkeypatch.setattr(polling.database, "transact", slow_commit)
    assert polling.cancel(seen) == "too_late"
    assert (polling.published(), polling.fate()) == ([b"e"], ["cancelled", "too_late"])


def test_an_event_that_no_relay_has_read_has_the_same_margin(polling: Operator, monkeypatch: pytest.MonkeyPatch) -> None:
    polling.add()
    seen = polling.see()

    def four_seconds_before(admin):
        yield from ()
        return seen.due_s - 4

    monkeypatch.setattr(scheduled_rows, "now_s", four_seconds_before)
    assert (polling.listed(), polling.cancel(seen)) == ([("e", "in_outbox")], "cancelled")


def test_what_is_due_within_the_margin_is_left_alone(polling: Operator, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scheduled_actions, "READ_S", NEVER_S)
    polling.add()
    assert (polling.cancel(), polling.run_now()) == ("too_late", "too_late")
    assert (polling.listed(), polling.fate()) == ([("e", "in_outbox")], [])


@pytest.mark.slow
@pytest.mark.needs("postgresql")
@pytest.mark.parametrize(("act", "bodies"), [("cancel", []), ("run_now", [b"e"])])
@pytest.mark.parametrize("again", ["cursor", "log"])
def test_a_relay_that_reads_it_again_does_not_bring_it_back(pg: Rig, again: str, act: str, bodies: list[bytes]) -> None:
    anna = Operator(pg)
    anna.add()
    fields = "seq, 0, id::bytea, source, type, topic, key, body, content_type, time::bytea, version, attributes, headers"
    [in_log] = anna.sql(f"select 0, {fields}, 0 from {{s}}.outbox")  # due in the year 2000
    relay = pg.start()
    pg.until(lambda: anna.listed() == [("e", "waiting")])
    getattr(anna, act)()
    pg.until(lambda: pg.bodies("t") == bodies and not anna.listed())
    assert run(scheduled_rows.delete_withdrawn(anna.admin, 10), pg.connection) == 0
    if again == "log":
        [(me,)] = anna.sql("select id from {s}.relays")
        assert run(pg.store.relay.log(messages=False).keep(me, [], [in_log]), pg.connection)
    else:
        relay.stop()
        anna.sql("delete from {s}.relay_progress returning id")
        anna.let_time_pass()
        pg.start()
    assert anna.published() == bodies


def test_nothing_of_it_is_left_once_the_outbox_has_lost_its_row(polling: Operator) -> None:
    polling.add()
    polling.add("other")
    polling.cancel()
    polling.sql("insert into {s}.delayed (seq, lane, id, source, type, topic, time, version, deliver_at) "
                "values (-1, 0, 'waits', 'test', 't', 't', '', 1, {in:due}) returning seq", due=NEVER_S)  # fmt: skip
    sweep = scheduled_rows.delete_withdrawn
    assert run(sweep(polling.admin, 10), polling.rig.connection) == 0
    assert [one["where"] for one in polling.database.ask(trace(polling.admin, "e"))] == ["outbox", "scheduled"]
    polling.sql("delete from {s}.outbox returning seq")
    assert run(sweep(polling.admin, 10), polling.rig.connection) == 1
    assert polling.sql("select id from {s}.delayed") == [("waits",)]


@pytest.mark.needs("postgresql")
def test_a_fetch_that_stalls_judges_by_the_time_at_which_it_began(pg: Rig) -> None:
    """The server stalls while a frozen relay does not read its page. Its snapshot may be from before a cancel."""
    Operator(pg).add()
    with closing(pg.store.connect()) as stalled:
        stalled.driver.execute("begin")
        stalled.driver.execute(
            "create schema later; set local search_path = later, pg_catalog; "
            "create function later.clock_timestamp() returns timestamptz return 'infinity'::timestamptz"
        )
        page = run(pg.store.relay.rows.fetch([OutboxLaneGroupCursor(EVERY_LANE, 0, "1:1:")], limit=10), stalled)
    assert [row[FLAG] for row in page.rows] == [DELAYED]


@pytest.mark.slow
@pytest.mark.needs("postgresql")
@pytest.mark.parametrize("is_before_migration", [False, True], ids=["later", "before"])
@pytest.mark.parametrize("by_root", [False, True], ids=["by child", "by root"])
def test_beside_a_publication_a_cancel_has_the_identities_that_subscribers_need(
    pg_database: str, rig_of: Callable[..., Rig], by_root: bool, is_before_migration: bool
) -> None:
    """A subscriber stops at a change of a published table without an identity. The publisher only checks the children."""
    store = open_store(pg_database)
    publish = f"create publication everything for all tables with (publish_via_partition_root = {by_root})"
    with closing(store.connect()) as owner:
        if is_before_migration:
            owner.driver.execute(publish)
        apply(store)
        anna = Operator(rig_of(store))
        anna.add()
        if not is_before_migration:
            owner.driver.execute(publish)
    assert anna.cancel() == "cancelled"
    full = {name for (name,) in anna.sql("select relname from pg_class where relreplident = 'f'")}
    assert full == {"outbox_0", "outbox_1", "outbox_2", "outbox"}
