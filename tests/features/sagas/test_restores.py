"""A database goes back to an earlier state: the saga's own, or that of a receiver."""

import json
from dataclasses import make_dataclass

import pytest

from bothends import event
from bothends.base.codecs.cloudevents import from_record
from bothends.stores import open_store
from bothends.stores.sagas import instance_rows
from bothends.stores.sagas.operations import page
from bothends.stores.steps import run
from bothends.testing.relay_driver import records_of
from tests.features.sagas.trips import HOUR, Book, Booked, Cancelled, Ended, Free, Full, Wanted, abort

pytestmark = pytest.mark.slow


@pytest.fixture
def table(world):
    """Runs steps on the table of the instances."""
    store = open_store(world.url)
    connection = store.connect()
    yield lambda steps, *arguments: run(steps(store.admin, *arguments), connection)
    connection.close()


def back_up(table):
    [row] = table(page, 1, "all", "", 10)
    return row


def effects(world):
    """Returns the ends that an inbox would let through."""
    records = [one for one in records_of(world.h.broker, "trips") if from_record(one).type != "trip.wanted"]
    return list({from_record(one).id: json.loads(one.value)["why"] for one in records}.values())


def test_events_keep_their_ids_if_their_causes_come_in_another_order(world, table):
    def tell(e, s):
        s.emit(Ended(s.key, type(e).__name__))
        if not s.pending:
            s.finish(Ended(s.key, "joined"))

    world.deploy(booked=tell, failed=tell).add(Wanted("t"))
    backup = back_up(table)
    world.answer(Book("a"), Booked())
    world.answer(Book("b"), Full())
    table(instance_rows.save, [backup])
    world.answer(Book("b"), Full())
    world.answer(Book("a"), Booked())
    assert [step.status for step in world.steps()] == ["done", "refused"]
    assert effects(world) == ["Booked", "Full", "joined"]


def test_the_same_end_is_a_copy_and_another_end_is_not(world, table):
    def give_up(e, s):
        s.emit(Ended(s.key, "late"))
        abort(e, s)

    world.deploy(failed=give_up).add(Wanted("t", "a"))
    backup = back_up(table)
    for _ in range(2):
        world.h.advance(HOUR).settle()
        assert back_up(table).record.instance.stage == "aborted"
        table(instance_rows.save, [backup])
    world.answer(Book("a"), Booked())
    assert effects(world) == ["late", "TimedOut", "booked"]


def test_equal_events_and_an_end_of_another_type_are_no_copies(world, table):
    expired = event("trip.expired", key="trip", topic="trips")(make_dataclass("Expired", [("trip", str), ("why", str)]))
    world.deploy(booked=lambda e, s: s.finish(*[Ended("t", "x")] * 2), failed=lambda e, s: s.finish(expired("t", "x")))
    world.add(Wanted("t", "a"))
    backup = back_up(table)
    world.h.advance(HOUR).settle()
    table(instance_rows.save, [backup])
    world.answer(Book("a"), Booked())
    assert effects(world) == ["x"] * 3


def test_a_later_equal_event_is_no_copy_of_one_that_the_restore_has_left_out(world, table):
    def wait(e, s):
        s.expect(Cancelled, within=HOUR)

    world.deploy(start=wait, cancelled=wait, failed=lambda e, s: s.emit(Ended(s.key, "late"))).add(Wanted("t"))
    backup = back_up(table)
    world.h.advance(HOUR).settle()
    table(instance_rows.save, [backup])
    world.add(Cancelled("t"))
    world.h.advance(HOUR).settle()
    assert effects(world) == ["late", "late"]


@pytest.mark.parametrize("command", [Book("a"), Free("a")], ids=["step", "undo"])
def test_a_refusal_of_what_was_carried_out_is_a_dead_letter(world, command):
    world.deploy().saga.step(Free, done=Booked, refused=Full)
    world.add(Wanted("t"))
    world.answer(Book("a"), Booked())
    if isinstance(command, Free):
        world.add(Cancelled("t"))
        world.answer(command, Booked())
    world.answer(command, Booked())
    assert not world.h.dead
    before = world.steps()
    world.answer(command, Full())
    assert ([one.reason for one in world.h.dead], world.steps()) == (["contradicted"], before)
