"""The work for an instance grows with its steps, and not with their square. It is counted in lines of Python."""

import sys
from dataclasses import dataclass
from datetime import timedelta

import pytest

from bothends import Service, StepFailed, TimedOut, command, event
from bothends.testing import Harness

pytestmark = pytest.mark.slow


@event("tour.wanted", key="key", topic="tours")
@dataclass(frozen=True)
class Wanted:
    key: str
    steps: int
    text: str = ""


@command("tour.book", key="key", receiver="hotel")
@dataclass(frozen=True)
class Book:
    key: str
    text: str = ""


@event("tour.booked")
@dataclass(frozen=True)
class Booked: ...


@event("tour.ended", topic="ends")
@dataclass(frozen=True)
class Ended: ...


@dataclass
class Tour: ...


def services():
    agency, hotel = Service("agency", replies="agency.replies"), Service("hotel")
    tours = agency.saga("tours", state=Tour, key="key")
    tours.step(Book, done=Booked)

    @tours.starts(Wanted)
    def start(wanted, s):
        for number in range(wanted.steps):
            s.send(Book(str(number), wanted.text), undo=None, within=timedelta(hours=1))

    tours.on(Booked, StepFailed, TimedOut)(lambda result, s: None if s.pending else s.finish(Ended()))
    hotel.consumer("rooms").handle(Book)(lambda book, ctx: ctx.reply(Booked()))
    return agency, hotel


def book(harness, agency, wanted):
    db = harness.connection(agency)
    db.execute("begin")
    agency.outbox.add(db, wanted)
    db.execute("commit")
    harness.settle()


def count_lines(steps):
    lines = 0

    def count(frame, what, value):
        nonlocal lines
        lines += 1
        return count

    agency, hotel = services()
    with Harness(agency, hotel) as harness:
        before = sys.gettrace()
        sys.settrace(lambda frame, what, value: count if ".sagas" in frame.f_globals.get("__name__", "") else None)
        try:
            book(harness, agency, Wanted("t", steps))
        finally:
            sys.settrace(before)
        assert harness.published(Ended) == [Ended()]
    return lines


def test_ten_times_the_steps_at_once_cost_at_most_ten_times_as_much():
    assert count_lines(100) <= 10 * count_lines(10)


def test_an_instance_that_is_too_large_makes_its_message_a_dead_letter():
    agency, hotel = services()
    with Harness(agency, hotel) as harness:
        book(harness, agency, Wanted("t", 11, "x" * 800_000))
        [dead] = harness.dead
        assert "the limit is 8000000" in str(dead.error)
        assert harness.published(Book) == []
