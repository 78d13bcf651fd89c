"""A step without an undo that succeeds unknown to an aborted saga is reported, or is withdrawn if the saga asks for that."""

import msgspec
import pytest

from bothends import ConfigError, Service, Unavailable
from bothends.base.codecs.requests import FailureReply
from bothends.explorer import explore_saga
from bothends.stores import open_store
from bothends.stores.sagas.instance_rows import SagaRecord
from tests.features.sagas.test_operating import bothends, purge_years_later, troubles
from tests.features.sagas.trips import HOUR, Book, Booked, Cancelled, Free, Full, Wanted, abort, declare

__all__ = ["bothends"]

REPLIES = {
    "ships": (Book("a"), Booked()),
    "refuses": (Book("a"), Full()),
    "fails": (Book("a"), FailureReply("handler_error", "")),
    "unknown": (Book("a"), FailureReply("outcome_unknown", "")),
    "no_reply": (Book("a"), FailureReply("no_reply", "")),
    "other_succeeds": (Book("b"), Booked()),
    "other_refuses": (Book("b"), Full()),
}


def start(e, s):
    s.send(Book("a"), undo=None, within=HOUR)
    s.send(Book("b"), undo=Free("b"))


def go_on(e, s):
    pass


def play(world, story):
    world.add(Wanted("t"))
    for what in story.split():
        if what == "times_out":
            world.h.advance(HOUR).settle()
        elif what == "cancelled":
            world.add(Cancelled("t"))
        else:
            world.answer(*REPLIES[what])


@pytest.mark.slow
@pytest.mark.parametrize("world", ["sqlite"], indirect=True)
@pytest.mark.parametrize(
    ("failed", "story", "is_reported"),
    [
        (abort, "times_out ships other_refuses", True),
        (abort, "other_refuses ships", True),
        (abort, "other_refuses ships unknown fails ships", True),
        (abort, "fails other_refuses ships", True),
        (abort, "unknown other_refuses ships", True),
        (abort, "no_reply other_refuses", True),
        (abort, "refuses other_refuses ships", True),
        (go_on, "other_refuses times_out ships cancelled", True),
        (abort, "other_refuses refuses", False),
        (abort, "ships other_refuses ships", False),
        (go_on, "times_out ships other_succeeds", False),
    ],
)
def test_a_success_is_reported_if_the_saga_aborts_without_having_heard_of_it(world, failed, story, is_reported):
    play(world.deploy(start=start, failed=failed), story)
    instance = world.rows()[0].record.instance
    assert (instance.alarm() and instance.alarm().trouble, instance.is_closed) == (
        ("late_success", False) if is_reported else (None, True)
    )


@pytest.mark.parametrize("world", ["sqlite"], indirect=True)
def test_a_step_that_the_aborting_handler_sends_is_meant_to_succeed(world):
    def notify(e, s):
        s.send(Book("a"), undo=None)
        s.abort()

    play(world.deploy(start=notify), "ships")
    assert world.rows()[0].record.instance.is_closed


@pytest.mark.slow
def test_the_finding_delays_no_undo_and_stays_until_it_is_resolved(world, bothends):
    play(world.deploy(start=start), "")
    bothends("sagas", "abort", "trips", "t", "--yes")
    world.answer(Book("a"), Booked())
    world.answer(Book("b"), Booked())
    world.answer(Free("b"), FailureReply("no_reply", ""))
    purge_years_later(world, bothends)
    assert (world.freed, troubles(bothends)) == ("b", {"t": "late_success"})
    assert "in 1 instance a step without a compensation has succeeded" in bothends("health", status=1)
    assert 'sagas_stuck{consumer="travel.trips"} 1' in bothends("metrics")
    step = bothends.json("sagas", "show", "trips", "t")["steps"][0]
    assert (step["step"], step["status"], step["trouble"]) == ("part.book#1", "done", "late_success")
    bothends("sagas", "check")
    bothends("sagas", "resolve", "trips", "t", "part.book#1", "--not-done", "--yes", status=2)
    bothends("sagas", "resolve", "trips", "t", "part.book#1", "--done", "--yes")
    world.answer(Book("a"), Booked())
    assert bothends.json("sagas", "list") == []


@pytest.mark.parametrize("world", ["sqlite"], indirect=True)
def test_an_operator_is_not_told_of_a_success_that_they_have_stated(world, bothends):
    play(world.deploy(start=start), "unknown other_refuses")
    bothends("sagas", "resolve", "trips", "t", "part.book#1", "--done", "--yes")
    assert bothends.json("sagas", "list") == []


@pytest.mark.parametrize("world", ["sqlite"], indirect=True)
def test_the_finding_is_stored_in_values_with_which_earlier_releases_keep_an_instance_open(world):
    play(world.deploy(start=start), "other_refuses ships")
    query = open_store(world.url).admin.write("select format, record from {s}.sagas")
    [(format, record)] = world.h.connection().execute(query).fetchall()
    step = msgspec.msgpack.decode(record, type=SagaRecord).instance.steps[0]
    assert (format, step.status, step.trouble) == (1, "failed", "undo_failed")


def test_the_check_judges_the_ends_that_have_a_late_success():
    _, saga = declare(start=lambda e, s: s.send(Book("a"), undo=None, within=HOUR, withdraw=True))
    assert explore_saga(saga)
    saga.invariant(lambda end: end.status == "finished" or not end.done(Book))
    assert "does not hold" in str(explore_saga(saga))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("undo", "withdraw", "status"), [(None, True, "refused"), (None, None, "done"), (Free("a"), False, "undone")]
)
def test_a_saga_chooses_whether_a_step_is_withdrawn(world, undo, withdraw, status):
    def book(e, ctx):
        if not world.ended:
            raise Unavailable("carrier", retry_after=3_600, not_sent=True)
        ctx.reply(Booked())

    agency = Service("agency")
    parts = agency.consumer("parts")
    parts.handle(Book, effects=True)(book)
    parts.handle(Free)(lambda e: None)
    world.deploy(agency, start=lambda e, s: s.send(Book("a"), undo=undo, within=HOUR / 2, withdraw=withdraw))
    world.add(Wanted("t"))
    for _ in range(3):
        world.h.advance(HOUR).settle()
    assert (world.ended, [step.status for step in world.steps()]) == (["TimedOut"], [status])


def test_a_step_without_a_deadline_cannot_ask_to_be_withdrawn():
    report = explore_saga(declare(start=lambda e, s: s.send(Book("a"), undo=None, withdraw=True))[1])
    assert f"{ConfigError.__name__}: withdraw=True needs a deadline" in str(report)
