"""Orders that are right raise no alarm, and a finding says what a developer needs to believe it."""

import functools
import re
from dataclasses import dataclass
from datetime import timedelta

import pytest

from bothends import Service, event, upcast
from bothends.explorer import explore, recorded
from bothends.explorer.findings.causes import FindingCause
from tests.explorer.planted import script
from tests.explorer.planted.events import ONE, STOCK, TWO, Cancelled, Paid, Priced, StockMoved
from tests.explorer.replaying import CRASH_AFTER_CALL, FAILED_COMMIT, REORDER, replay

pytestmark = pytest.mark.slow

SEATS = "create table seats (holder text); insert into seats values (null); create table prices (cents integer);"


class Mailer:
    def send(self, text): ...


mailer = recorded(Mailer())


def stock(db):
    script(db, STOCK)


@pytest.mark.parametrize("others", [[], [Priced("seat", 5, 1)]], ids=["alone", "with another type"])
@pytest.mark.parametrize("place", [0, 1, 2])
def test_first_come_first_served_within_one_type(others, place):
    service = Service("seats")
    seats = service.consumer("seats")

    @seats.handle(Paid)
    def book(paid, ctx):
        if ctx.connection.execute("update seats set holder = ? where holder is null", [paid.order]).rowcount:
            ctx.emit(StockMoved(paid.order, 1))
        else:
            ctx.emit(Cancelled(paid.order))

    @seats.handle(Priced)
    def price(priced, ctx):
        ctx.connection.execute("insert into prices values (?)", [priced.cents])

    events = [ONE, TWO]
    report = explore(service, [*events[:place], *others, *events[place:]], start=lambda db: script(db, SEATS))
    assert report.ok, str(report)


def two_consumers():
    service = Service("shop")

    @service.consumer("doubling").handle(Paid)
    def double(paid, ctx):
        ctx.connection.execute("update stock set units = units * 2")

    @service.consumer("adding").handle(Cancelled)
    def add(cancelled, ctx):
        ctx.connection.execute("update stock set units = units + 1")

    return service


def test_an_order_finding_calls_neither_result_wrong_and_shows_both_messages():
    report = explore(two_consumers(), [ONE, Cancelled("1001")], start=stock)
    assert {finding.cause for finding in report.findings} == {FindingCause.ORDER}
    assert report.findings[0].ending == ("stock: units is 22 here, and 21 in the other order",)
    assert "update stock set units = units + 1" in str(report)


def test_the_invariant_that_its_remedy_asks_for_ends_it():
    def either(db):
        assert db.execute("select units from stock").fetchone()[0] in (21, 22)

    report = explore(two_consumers(), [ONE, Cancelled("1001")], start=stock, invariant=either)
    assert report.ok, str(report)


def asserts(db):
    assert db.execute("select units from stock").fetchone()[0] == 21, "wrong"


def returns(db):
    (units,) = db.execute("select units from stock").fetchone()
    return bool(units % 2)


@pytest.mark.parametrize(
    ("invariant", "line", "values"),
    [(asserts, 1, "db.execute('select units from stock').fetchone()[0] is 22"), (returns, 2, "units is 22")],
)
def test_a_failed_invariant_has_its_name_line_and_values(invariant, line, values):
    report = replay(REORDER, two_consumers(), [ONE, Cancelled("1001")], start=stock, invariant=invariant)
    where = f"test_stories.py:{invariant.__code__.co_firstlineno + line}"
    assert report.findings[0].ending[-1].endswith(f"({invariant.__name__}, {where}: {values})")


def test_the_line_is_the_users_below_a_wrapper():
    def handle(paid, ctx):
        ctx.emit(StockMoved(paid.order, len(seen)))
        seen.append(paid)

    seen = []
    service = Service("shop")
    service.consumer("stock").handle(Paid)(functools.singledispatch(handle))
    (finding,) = replay(FAILED_COMMIT, service, [ONE]).findings
    assert (finding.where.file, finding.where.function) == (__file__, "handle")


def test_a_handler_is_not_told_to_acknowledge_later():
    seen = set()
    service = Service("shop")

    @service.consumer("first").handle(Paid)
    def first(paid, ctx):
        if paid.order not in seen:
            seen.add(paid.order)
            ctx.emit(StockMoved(paid.order, 1))

    @service.consumer("second").handle(StockMoved)
    def second(moved, ctx):
        ctx.connection.execute("update stock set units = units - 1")

    assert {finding.cause for finding in explore(service, [ONE], start=stock).findings} == {FindingCause.MEMORY}


def test_a_batch_is_told_and_gets_a_remedy_without_ctx_message():
    service = Service("shop")

    @service.consumer("mail").handle(Paid, batch=True)
    def mail(orders, ctx):
        for order in orders:
            mailer.send(order.order)

    (finding,) = replay(CRASH_AFTER_CALL, service, [ONE, TWO]).findings
    assert "calls the handler with a batch: planted.paid #1 + planted.paid #2" in [line.text for line in finding.story]
    assert "ctx.messages" in finding.remedy
    assert not re.search(r"ctx\.(message\b|once|begin)", finding.remedy)


@event("planted.reminded", key="order", topic="planted.reminders")
@dataclass(frozen=True)
class Reminded:
    order: str


def test_a_timer_is_told():
    service = Service("shop")

    @service.consumer("mail").handle(Reminded)
    def mail(reminded, ctx):
        mailer.send(reminded.order)

    report = replay(
        CRASH_AFTER_CALL, service, start=lambda db: service.outbox.add(db, Reminded("1"), delay=timedelta(hours=2)) and None
    )
    assert "2:00:00 passes, until a delayed event or a retry is due" in str(report)


@event("planted.invited", key="guest", topic="planted.invitations")
@dataclass(frozen=True)
class InvitedV1:
    guest: str


@event("planted.invited", version=2, key="name", topic="planted.invitations")
@dataclass(frozen=True)
class Invited:
    name: str


@upcast(InvitedV1, Invited)
def from_v1(old):
    return Invited(old.guest)


def test_an_upcaster_is_told():
    service = Service("shop")
    service.consumer("mail").handle(Invited)(lambda invited, ctx: mailer.send(invited.name))
    assert "upcasts planted.invited #1 from version 1 to 2" in str(replay(CRASH_AFTER_CALL, service, [InvitedV1("anna")]))
