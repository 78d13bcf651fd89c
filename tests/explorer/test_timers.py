"""A timer that fires just before its cancel: the bug, its twins, and no alarm where only time has passed."""

from dataclasses import dataclass
from datetime import timedelta

import pytest

from bothends import Service, event
from bothends.explorer import explore, runs, timers
from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.world.boundaries import Fault, FaultPointKind
from tests.explorer.planted import say, script
from tests.explorer.replaying import CRASH_AFTER_COMMIT, NO_FAULT, replay

pytestmark = pytest.mark.slow

FIRES_FIRST = FaultPointKind.DELIVER, Fault.FIRES_FIRST


@event("booking.made", key="id", topic="bookings")
@dataclass
class Made:
    id: str


@event("booking.paid", key="id", topic="bookings")
@dataclass
class Paid:
    id: str


@event("booking.expired", key="id", topic="bookings")
@dataclass
class Expired:
    id: str


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def database(request):
    return None if request.param == "sqlite" else request.getfixturevalue("postgresql_url")


def start(db):
    script(db, "create table bookings (id text, status text, paid integer default 0);")


def bookings(*, checks, insists=False):
    service = Service("hotel")
    consumer = service.consumer("desk")

    @consumer.handle(Made)
    def made(booking, ctx):
        say(ctx.connection, "insert into bookings (id, status) values (?, 'open')", [booking.id])
        ctx.timers.set(Expired(booking.id), name=booking.id, after=timedelta(seconds=3))  # less than a crash takes

    @consumer.handle(Paid)
    def paid(booking, ctx):
        if not ctx.timers.cancel(booking.id) and insists:
            raise LookupError("no timer")
        say(ctx.connection, "update bookings set status = 'paid', paid = 1 where id = ?", [booking.id])

    @consumer.handle(Expired)
    def expired(booking, ctx):
        still_open = " and status = 'open'" * checks
        say(ctx.connection, f"update bookings set status = 'expired' where id = ?{still_open}", [booking.id])

    return service


def paid_stays_paid(db):
    assert say(db, "select count(*) from bookings where paid = 1 and status <> 'paid'").fetchone()[0] == 0


@pytest.mark.parametrize(("checks", "causes"), [(False, [FindingCause.LATE_CANCEL]), (True, [])])
def test_a_firing_is_tried_against_a_cancel(checks, causes, database):
    events = [Made("7"), Paid("7")]
    report = replay(FIRES_FIRST, bookings(checks=checks), events, start=start, invariant=paid_stays_paid, database=database)
    assert [finding.cause for finding in report.findings + report.unchecked] == causes, str(report)
    for told in ("timers have just fired", "cancels the timer", "gets booking.expired") if causes else ():
        assert told in str(report)


def test_without_an_invariant_only_a_handler_that_cannot_bear_it_is_found():
    report = replay(FIRES_FIRST, bookings(checks=True, insists=True), [Made("7"), Paid("7")], start=start)
    assert [finding.cause for finding in report.findings] == [FindingCause.LATE_CANCEL], str(report)


def test_the_time_of_a_crash_fires_no_timer_and_one_that_stays_fires_in_the_end():
    report = explore(bookings(checks=False), [Made("7"), Paid("7"), Made("8")], start=start)
    assert report.ok, str(report)
    assert "if a timer fires just before it is cancelled" in str(report)
    assert "got no message" not in str(report)


def polling(periods_s):
    service = Service("hotel")

    @service.consumer("poller").handle(Made)
    def poll(booking, ctx):
        say(ctx.connection, "insert into bookings (id) values (?)", [booking.id])
        ctx.timers.set(booking, name=booking.id, after=timedelta(seconds=periods_s[booking.id]))

    return service


def test_timers_that_always_set_themselves_again_end_alike_whatever_time_a_crash_takes(monkeypatch):
    monkeypatch.setattr(timers, "GENERATIONS_MAX", 2)
    report = replay(CRASH_AFTER_COMMIT, polling({"a": 3, "b": 7}), [Made("a"), Made("b")], start=start)
    assert report.ok, str(report)
    assert "timers in a row, each set by the previous timer" in " ".join(str(report).split())


def test_many_timers_at_different_times_are_no_runaway(database, monkeypatch):
    monkeypatch.setattr(runs, "ROUNDS_MAX", 10)
    periods_s = {"a": 1_000}

    def has_fired_twelve_times(db):
        assert say(db, "select count(*) from bookings").fetchone()[0] == 1 + 12

    events = list(map(Made, periods_s))
    report = replay(NO_FAULT, polling(periods_s), events, start=start, invariant=has_fired_twelve_times, database=database)
    assert report.ok, str(report)
