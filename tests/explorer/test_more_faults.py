"""Jobs, versions, coroutines that share memory, and changes between a call and its retry: each bug, and its twin."""

import asyncio
from dataclasses import dataclass
from datetime import date, datetime, timedelta

import pytest

from bothends import Service, event
from bothends.explorer import explore, recorded
from bothends.explorer.findings.causes import FindingCause
from tests.explorer.planted import say, script
from tests.explorer.planted.events import ONE, STOCK, TWO, Cancelled, Paid, Priced

pytestmark = pytest.mark.slow


def causes(report):
    return [finding.cause for finding in report.findings]


def tables(text):
    return lambda db: script(db, text)


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def database(request):
    return None if request.param == "sqlite" else request.getfixturevalue("postgresql_url")


# Jobs

SALES = """
create table sales (day text, billed integer not null default 0);
insert into sales (day) values ('2030-01-01'), ('2030-01-02'), ('2030-01-03');
"""


def by_the_clock(run, ctx):
    say(ctx.connection, "update sales set billed = billed + 1 where day = ?", [str(date.today() - timedelta(days=1))])


def by_the_plan(run, ctx):
    say(ctx.connection, "update sales set billed = billed + 1 where day = ?", [str(run.planned.date() - timedelta(days=1))])


def all_that_is_open(run, ctx):
    say(ctx.connection, "update sales set billed = 1 where day < ? and billed = 0", [str(datetime.now().date())])


@pytest.mark.parametrize(
    ("job", "missed", "found"),
    [
        (by_the_clock, "all", {FindingCause.LATE_JOB}),
        (by_the_plan, "all", set()),
        (by_the_plan, "latest", {FindingCause.MISSED_JOB}),
        (all_that_is_open, "latest", set()),
    ],
)
@pytest.mark.parametrize("schedule", [{"every": timedelta(days=1)}, {"cron": "50 23 * * *"}], ids=["midnight", "evening"])
def test_a_job_that_is_late_or_missed(job, missed, found, schedule, database):
    service = Service("billing")
    service.job("close", missed=missed, **schedule)(job)
    report = explore(service, [job], start=tables(SALES.replace("01-03", "01-03'), ('2029-12-31")), database=database)
    assert set(causes(report)) == found, str(report)
    if found:
        assert "is due: it is 2030-01-0" in str(report)


# Versions


@event("planted.changed", key="account", sequence="version", topic="planted.accounts")
@dataclass(frozen=True)
class Changed:
    account: str
    version: int
    cents: int


@pytest.mark.parametrize(
    ("gap", "change", "found"),
    [
        ("pass", "units + ?", [FindingCause.VERSIONS]),
        ("pass", "?", []),
        ("wait", "units + ?", []),
        ("dead", "units + ?", []),
    ],
)
def test_versions_out_of_order(gap, change, found, database):
    service = Service("bank")

    @service.consumer("balances", gap=gap).handle(Changed)
    def book(changed, ctx):
        say(ctx.connection, f"update stock set units = {change}", [changed.cents])

    report = explore(service, [Changed("a", 1, 5), Changed("a", 2, 7)], start=tables(STOCK), database=database)
    assert causes(report) == found, str(report)


# Memory across an await

desk = {}


async def shares(paid, db):
    desk["order"] = paid.order
    await db.execute("update stock set units = units - 1 where false")
    await db.execute("insert into seen values (%s)", [desk.pop("order", "none")])


async def sleeps(paid, db):
    desk["order"] = paid.order
    await asyncio.sleep(0.1)
    await db.execute("insert into seen values (%s)", [desk.pop("order", "none")])


async def keeps_its_own(paid, db):
    await asyncio.sleep(0.1)
    await db.execute("insert into seen values (%s)", [paid.order])


@pytest.mark.parametrize(
    ("work", "found"), [(shares, [FindingCause.SHARED_MEMORY]), (sleeps, [FindingCause.SHARED_MEMORY]), (keeps_its_own, [])]
)
def test_memory_that_coroutines_share(work, found, postgresql_url):
    service = Service("desk")

    @service.consumer("orders").handle(Paid)
    async def handle(paid, ctx):
        await work(paid, ctx.connection)

    report = explore(service, [ONE, TWO], start=tables(STOCK), database=postgresql_url)
    assert causes(report) == found, str(report)


# A lock that stops no insert

PARCELS = """
create table orders (id text primary key, is_complete boolean not null);
insert into orders values ('o', false);
create table parcels (name text);
insert into parcels values ('first');
"""


@pytest.mark.parametrize(
    ("first", "counting", "found"),
    [
        ("select 1", "", [FindingCause.RACE]),
        ("select 1", " for update", [FindingCause.RACE]),
        ("select 1 from orders where id = 'o' for update", "", []),
    ],
)
def test_two_handlers_that_insert_and_count(first, counting, found, postgresql_url):
    service = Service("parcels")

    @service.consumer("count").handle(Paid)
    def count(paid, ctx):
        db = ctx.connection
        db.execute(first)
        db.execute("insert into parcels values (%s)", [paid.order])
        if len(db.execute(f"select * from parcels{counting}").fetchall()) == 3:
            db.execute("update orders set is_complete = true")

    report = explore(service, [ONE, TWO], start=tables(PARCELS), database=postgresql_url)
    assert causes(report) == found, str(report)
    assert ("waits for a lock" in str(report)) == bool(counting)


# Another consumer's change between a call and its retry


class Gateway:
    def charge(self, cents, idempotency_key): ...


gateway = recorded(Gateway())


@pytest.mark.parametrize("payments_first", [True, False])
@pytest.mark.parametrize(("reads_the_price", "found"), [(True, [FindingCause.CHANGED_BEFORE_RETRY]), (False, [])])
def test_a_change_between_a_call_and_its_retry(payments_first, reads_the_price, found, database):
    service = Service("shop")
    consumers = {name: service.consumer(name) for name in sorted(["payments", "prices"], reverse=not payments_first)}

    @consumers["payments"].handle(Paid)
    def pay(paid, ctx):
        price = say(ctx.connection, "select units from stock").fetchone()[0] if reads_the_price else paid.units
        gateway.charge(price, idempotency_key=ctx.message.id)

    @consumers["prices"].handle(Priced)
    def price(priced, ctx):
        say(ctx.connection, "update stock set units = ?", [priced.cents])

    report = explore(service, [ONE, Priced("brie", 12, 1)], start=tables(STOCK), invariant=lambda db: True, database=database)
    assert causes(report) == found, str(report)


# What was not tried


def test_no_findings_says_what_was_not_tried():
    service = Service("shop")
    stock = service.consumer("stock")
    stock.handle(Paid)(lambda paid, ctx: ctx.connection.execute("select * from stock").fetchall() and None)
    stock.handle(Cancelled)(lambda cancelled, ctx: None)
    service.job("close", every=timedelta(days=1))(by_the_plan)
    report = explore(service, [ONE, TWO], start=tables(STOCK))
    assert report.ok
    assert str(report).splitlines()[-2] == (
        "  not tried: handlers that got no message (planted.cancelled at shop.stock); jobs that the case does not return "
        "(shop.close); races between transactions, which SQLite runs one at a time (use --database with PostgreSQL); two "
        "faults in one run (--depth 2); whether the result without faults is right (invariant=); other data"
    )
