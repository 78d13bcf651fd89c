"""Two messages at the same time: what no order of the two gives is found, and what the database decides is left in peace."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import aiosqlite
import psycopg
import pytest

from bothends import AsyncContext, Context, Service
from bothends.explorer import explore, recorded
from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.world import turns
from tests.explorer.planted import say, script
from tests.explorer.planted.events import ONE, TWO, Cancelled, Paid
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

EVENTS = [ONE, TWO]
TABLES = """
create table stock (units integer not null);
insert into stock values (10);
create table bonuses (member text not null, order_no text not null);
create table members (name text primary key, paid integer not null);
insert into members values ('anna', 0);
"""


def tables(db: Any) -> None:
    script(db, TABLES)


def constrained(db: Any) -> None:
    script(db, TABLES + "create unique index one_bonus on bonuses (member);")


class Screen:
    def show(self, units: int) -> None:
        """It shows what it is told, and keeps nothing."""


screen = recorded(Screen(), reads=["show"])


def welcomes_once(ctx: Context[Any], paid: Paid) -> None:
    if say(ctx.connection, "select 1 from bonuses where member = 'anna'").fetchone() is None:
        say(ctx.connection, "insert into bonuses values ('anna', ?)", [paid.order])


def writes_back(ctx: Context[Any], paid: Paid) -> None:
    (units,) = say(ctx.connection, "select units from stock").fetchone()
    say(ctx.connection, "update stock set units = ?", [units - paid.units])


def locks_first(ctx: Context[Any], paid: Paid) -> None:
    (units,) = say(ctx.connection, "select units from stock for update").fetchone()
    say(ctx.connection, "update stock set units = ?", [units - paid.units])


def lets_the_database_count(ctx: Context[Any], paid: Paid) -> None:
    say(ctx.connection, "select units from stock").fetchone()
    say(ctx.connection, "update stock set units = units - ?", [paid.units])


Take = Callable[[Context[Any], Paid], None]


def served(take: Take) -> Service:
    service = Service("meeting")

    @service.consumer("stock").handle(Paid)
    def handle(paid: Paid, ctx: Context[Any]) -> None:
        take(ctx, paid)

    return service


@pytest.mark.parametrize("take", [welcomes_once, writes_back])
def test_what_was_read_is_out_of_date(take: Take, postgresql_url: str) -> None:
    report = explore(served(take), EVENTS, start=tables, database=postgresql_url)
    assert [finding.cause for finding in report.findings] == [FindingCause.RACE], str(report)
    (finding,) = report.findings
    assert finding.where is not None
    assert finding.where.function == take.__name__
    assert "a concurrent run begins" in str(report)
    second = [line.text for line in finding.story if line.actor == "meeting.stock (2nd)"]
    assert second[0] == "gets planted.paid #2"
    assert "COMMIT" in second


@pytest.mark.parametrize(
    ("take", "start"),
    [
        (welcomes_once, constrained),
        (locks_first, tables),
        (lets_the_database_count, tables),
    ],
)
def test_where_the_database_decides_nothing_is_found(take: Take, start: Any, postgresql_url: str) -> None:
    report = explore(served(take), EVENTS, start=start, database=postgresql_url)
    assert report.ok, str(report)


def test_messages_of_one_key_do_not_meet(postgresql_url: str) -> None:
    report = explore(served(writes_back), [ONE, Paid(ONE.order, 3)], start=tables, database=postgresql_url)
    assert report.ok, str(report)


def test_a_race_of_two_coroutines_is_found(postgresql_url: str) -> None:
    service = Service("meeting")

    @service.consumer("stock").handle(Paid)
    async def take(paid: Paid, ctx: AsyncContext[psycopg.AsyncConnection[Any]]) -> None:
        row = await (await ctx.connection.execute("select units from stock")).fetchone()
        assert row
        await ctx.connection.execute("update stock set units = %s", [row[0] - paid.units])

    report = explore(service, EVENTS, start=tables, database=postgresql_url)
    assert [finding.cause for finding in report.findings] == [FindingCause.RACE], str(report)


def effects(wrong: bool) -> Service:
    """On SQLite one transaction writes at a time, but what is read before it begins may be out of date."""
    service = Service("effects")

    @service.consumer("stock").handle(Paid, effects=True)
    def take(paid: Paid, ctx: Context[Any]) -> None:
        with ctx.reading() as db:
            (units,) = db.execute("select units from stock").fetchone()
        screen.show(units)
        if wrong:
            ctx.begin().execute("update stock set units = ?", [units - paid.units])
        else:
            ctx.begin().execute("update stock set units = units - ?", [paid.units])

    return service


def effects_async(wrong: bool) -> Service:
    service = Service("effects-async")

    @service.consumer("stock").handle(Paid, effects=True)
    async def take(paid: Paid, ctx: AsyncContext[aiosqlite.Connection]) -> None:
        async with ctx.reading() as db:
            row = await (await db.execute("select units from stock")).fetchone()
        assert row
        connection = await ctx.begin()
        if wrong:
            await connection.execute("update stock set units = ?", [row[0] - paid.units])
        else:
            await connection.execute("update stock set units = units - ?", [paid.units])

    return service


@pytest.mark.parametrize("make", [effects, effects_async])
def test_a_value_that_is_read_and_written_back_after_a_call(make: Callable[[bool], Service]) -> None:
    report = explore(make(True), EVENTS, start=tables)
    assert [finding.cause for finding in report.findings] == [FindingCause.RACE], str(report)
    twin = explore(make(False), EVENTS, start=tables)
    assert twin.ok, str(twin)


def test_the_one_that_comes_first_may_be_the_one_that_is_met() -> None:
    service = Service("two-kinds")
    consumer = service.consumer("stock")

    @consumer.handle(Cancelled)
    def put_back(cancelled: Cancelled, ctx: Context[Any]) -> None:
        ctx.connection.execute("update stock set units = units + 1")

    @consumer.handle(Paid, effects=True)
    def take(paid: Paid, ctx: Context[Any]) -> None:
        with ctx.reading() as db:
            (units,) = db.execute("select units from stock").fetchone()
        ctx.begin().execute("update stock set units = ?", [units - paid.units])

    report = explore(service, [Cancelled("1000"), ONE], start=tables)
    assert [finding.cause for finding in report.findings] == [FindingCause.RACE], str(report)


def test_a_lock_of_the_process_keeps_them_apart(monkeypatch: pytest.MonkeyPatch) -> None:
    close = turns.RacingMessageThread.end

    def close_patiently(run: Any) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(turns, "MEETING_S", HANG_S)
            close(run)

    monkeypatch.setattr(turns, "MEETING_S", 0.5)  # the second handler waits for the lock, so this must run out
    monkeypatch.setattr(turns.RacingMessageThread, "end", close_patiently)
    service = Service("locked")
    lock = threading.Lock()

    @service.consumer("stock").handle(Paid, effects=True)
    def take(paid: Paid, ctx: Context[Any]) -> None:
        with lock:
            with ctx.reading() as db:
                (units,) = db.execute("select units from stock").fetchone()
            ctx.begin().execute("update stock set units = ?", [units - paid.units])

    report = explore(service, EVENTS, start=tables)
    assert report.ok, str(report)
