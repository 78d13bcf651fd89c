"""Steps that are withdrawn, starts that come after the end, and events that are not the saga's own."""

import pytest

from bothends import ConfigError, Limit, Service
from bothends.base.codecs.requests import WITHDRAW_AFTER, WITHDRAWN
from bothends.explorer import explore_saga
from bothends.testing.relay_driver import records_of
from tests.features.sagas.trips import HOUR, Book, Booked, Cancelled, Ended, Free, Wanted, abort, declare

pytestmark = pytest.mark.slow


def test_a_step_that_waits_beyond_its_deadline_is_neither_carried_out_nor_undone(world):
    booked = []
    agency = Service("agency")
    parts = agency.consumer("parts")
    parts.handle(Book, limit=Limit("bookings", rate="1/2h"))(lambda e, ctx: (booked.append(e.part), ctx.reply(Booked()))[1])
    parts.handle(Free)(lambda e: None)
    world.deploy(agency).h.advance(5 * HOUR)
    world.add(Wanted("t", "ab"))
    for _ in range(3):
        world.h.advance(HOUR).settle()
    assert (len(booked), world.freed, world.ended) == (1, booked[0], ["TimedOut"])
    assert sorted(step.status for step in world.steps()) == ["refused", "undone"]


def test_only_a_step_with_an_undo_and_a_deadline_can_be_withdrawn(world):
    def start(e, s):
        s.send(Book("a"), undo=Free("a"), within=HOUR)
        s.send(Book("b"), undo=None, within=HOUR)
        s.send(Book("c"), undo=Free("c"))

    world.deploy(start=start).add(Wanted("t"))
    world.answer(Book("a"), Booked())
    world.add(Cancelled("t"))
    records = [one for topic in ("part.book", "part.free") for one in records_of(world.h.broker, topic)]
    assert len(records) >= 4
    due = {(one.origin.topic, one.value): dict(one.headers).get(WITHDRAW_AFTER) for one in records}
    years = {step: int(time[:4]) for step, time in due.items() if time is not None}
    assert years.pop(("part.book", b'{"part":"c"}')) >= years.pop(("part.book", b'{"part":"a"}')) + 98, "its runs are recorded"
    assert years == {}


def test_a_withdrawal_that_overtakes_the_deadline_is_the_one_timeout_of_its_step(world):
    heard = []
    world.deploy(failed=lambda e, s: (heard.append(e), s.expect(Cancelled))[1]).add(Wanted("t", "a"))
    world.answer(Book("a"), WITHDRAWN)
    world.h.advance(2 * HOUR).settle()
    assert [(type(e).__name__, e.command) for e in heard] == [("TimedOut", Book("a"))]


def test_the_withdrawal_of_a_step_that_counts_as_carried_out_is_reported(world):
    """Its receiver was restored from a backup, and has lost the effect."""
    world.deploy().add(Wanted("t", "a"))
    world.answer(Book("a"), Booked())
    world.answer(Book("a"), WITHDRAWN)
    assert [one.reason for one in world.h.dead] == ["contradicted"]


@pytest.mark.parametrize(
    ("again", "ended", "dead"),
    [
        (None, [], ["saga_ended"]),
        (lambda e, s: s.emit(Ended(s.key, "again")), [], ["saga_ended"]),
        (lambda e, s: None, [], []),
        (lambda e, s: s.send(Book("b"), undo=None), [], ["saga_ended"]),
        (abort, [], ["saga_ended"]),
    ],
)
def test_a_start_after_the_end_reaches_its_handler_or_is_a_dead_letter(world, again, ended, dead):
    world.deploy(again=again).add(Wanted("t", "a"))
    world.answer(Book("a"), Booked())
    world.add(Wanted("t", "b"))
    assert (world.ended, [one.reason for one in world.h.dead]) == (["booked", *ended], dead)
    assert world.h.published(Book) == [Book("a")]


def test_a_filter_skips_events_before_their_key_is_read(world):
    world.deploy(accepts=lambda e: e.trip == "t").add(Cancelled("other"), Cancelled(""), Wanted("u"), Wanted("t", "a"))
    world.answer(Book("a"), Booked())
    assert (world.ended, world.h.dead) == (["booked"], [])
    assert [row.key for row in world.rows()] == ["t"]


def test_a_filter_that_returns_nothing_drops_no_event(world):
    world.deploy(accepts=lambda e: None).add(Wanted("t"))
    [letter] = world.h.dead
    assert "return True or False" in letter.error


def test_a_wrong_filter_or_a_sample_that_it_refuses_is_an_error():
    with pytest.raises(ConfigError, match="cannot be called"):
        declare(accepts="trip")
    with pytest.raises(ConfigError, match="refuses its sample"):
        explore_saga(declare(accepts=lambda e: False)[1])
