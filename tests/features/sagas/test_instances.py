"""The hard cases of the guide, through the real inbox and outbox."""

import logging
from dataclasses import dataclass

import pytest

from bothends import ConfigError, Permanent, Service, StepFailed, TimedOut, event, upcast
from bothends.base.codecs.cloudevents import from_record
from bothends.base.ids import derived_id
from bothends.service.sagas.machine import CARRIED_OUT
from bothends.stores.dialect import SqlBuilder
from bothends.telemetry.logs import MessageFields
from bothends.testing import Harness
from bothends.testing.relay_driver import records_of
from tests.features.sagas.trips import HOUR, Book, Booked, Cancelled, Ended, Free, Full, Trip, Wanted, abort, join, start


@pytest.mark.slow
def test_a_success_after_the_abort_is_undone_and_a_refusal_is_not(world):
    world.deploy().add(Wanted("t"))
    world.h.advance(HOUR).settle()
    assert (world.ended, world.freed) == (["TimedOut"], "")
    world.answer(Book("b"), Full())
    world.answer(Book("a"), Booked())
    world.answer(Book("a"), Booked())
    assert (world.ended, world.freed) == (["TimedOut"], "a")


def test_a_dead_command_undoes_the_others_newest_first(world):
    def book(command, ctx):
        if command.part == "c":
            raise Permanent("no such part")
        ctx.reply(Booked())

    agency = Service("agency")
    parts = agency.consumer("parts")
    parts.handle(Book)(book)
    parts.handle(Free)(lambda command: None)
    world.deploy(agency).add(Wanted("t", "abc"))
    assert (world.ended, world.freed, len(world.h.dead)) == (["StepFailed"], "ba", 1)


@pytest.mark.slow
def test_an_early_event_waits_for_the_start_and_a_second_start_is_ignored(world, caplog):
    world.deploy().add(Cancelled("t"))
    assert world.ended == []
    world.add(Wanted("t", "a"), Wanted("u", "b"), Wanted("u", "c"))
    assert (world.ended, world.h.published(Book), world.h.dead) == (["Cancelled"], [Book("a"), Book("b")], [])
    assert "saga_event_ignored" in caplog.text


@pytest.mark.slow
def test_a_deadline_waits_for_parked_answers_and_events(world):
    def after_a_failure(handler):
        errors = [OSError()]

        def handle(e, s):
            if errors:
                raise errors.pop()
            handler(e, s)

        return handle

    world.deploy(booked=after_a_failure(join), cancelled=after_a_failure(abort)).add(Wanted("t", "a"))
    world.h.advance(2 * HOUR)
    world.answer(Book("a"), Booked())
    world.add(Wanted("u", "b"))
    world.h.advance(2 * HOUR)
    world.add(Cancelled("u"))
    assert world.ended == ["booked", "Cancelled"]


@pytest.mark.slow
def test_an_answer_that_is_not_declared_is_a_dead_letter(world):
    world.deploy().add(Wanted("t"))
    world.answer(Book("a"), Ended("t", "unknown"))
    world.answer(Book("b"), Cancelled("t"))
    assert [one.reason for one in world.h.dead] == ["no_handler", "handler_error"]


@pytest.mark.slow
def test_an_expected_event_has_a_deadline_and_a_forgotten_reply_is_undone(world):
    world.deploy(booked=lambda e, s: s.expect(Cancelled, within=3 * HOUR)).add(Wanted("t", "a"), Wanted("u", "b"))
    world.answer(Book("a"), Booked())
    world.answer(Book("b"), CARRIED_OUT)
    world.h.advance(2 * HOUR).settle()
    assert (world.ended, world.freed) == (["StepFailed"], "b")
    world.h.advance(HOUR).settle()
    assert (world.ended, world.freed) == (["StepFailed", "TimedOut"], "ba")


@pytest.mark.slow
def test_a_state_survives_a_worker_that_lacks_its_field_and_is_upcast(world):
    @dataclass
    class Without:
        count: int = 0

    @event("trip")
    @dataclass
    class First:
        email: str = ""

    @event("trip", version=2)
    @dataclass
    class Second:
        name: str = ""

    upcast(First, Second)(lambda old: Second(old.email.partition("@")[0]))
    world.deploy().add(Wanted("t"))
    world.deploy(state=Without).answer(Book("a"), Booked())
    world.deploy(state=Second, booked=lambda e, s: s.finish(Ended(s.key, s.state.name))).answer(Book("b"), Booked())
    assert world.ended == ["ann"]


@pytest.mark.slow
def test_the_ids_of_commands_do_not_depend_on_early_events(world):
    world.deploy().add(Cancelled("t"))
    world.add(Wanted("t", "a"))
    [start, _] = map(from_record, records_of(world.h.broker, "trips"))
    [booking] = map(from_record, records_of(world.h.broker, "part.book"))
    assert booking.id.startswith(derived_id("travel", start.id, "travel.trips", -1))
    world.answer(Book("a"), Booked())
    assert world.freed == "a"


@pytest.mark.slow
def test_a_deadline_that_had_no_effect_fires_again(world):
    world.deploy(failed=lambda e, s: 1 / 0).add(Wanted("t", "a"))
    assert len(world.h.advance(HOUR).settle().dead) == 1
    world.deploy().h.advance(HOUR).settle()
    assert world.ended == ["TimedOut"]


@pytest.mark.slow
def test_a_receivers_own_reason_never_says_whether_a_step_had_its_effect(world):
    def book(command, ctx):
        if reason := {"b": "no_reply", "c": "dropped", "d": "discarded"}.get(command.part):
            raise Permanent("the hotel says so", reason=reason)
        ctx.reply(Booked())

    def free(command):
        raise Permanent("the bank is silent", reason="no_reply")

    agency = Service("agency")
    parts = agency.consumer("parts")
    parts.handle(Book)(book)
    parts.handle(Free)(free)
    world.deploy(agency).add(Wanted("t", "abcd"))
    assert [(step.status, step.trouble) for step in world.steps()] == [("undoing", "undo_failed"), *[("failed", None)] * 3]


@pytest.mark.slow
def test_an_old_context_is_refused(world):
    contexts = []

    def remember(e, s):
        contexts.append(s)
        s.expect(Cancelled)

    world.deploy(start=remember).add(Wanted("t"))
    for call in (lambda s: s.emit(Ended("t", "late")), lambda s: s.abort()):
        with pytest.raises(ConfigError, match="a handler that has already returned"):
            call(contexts[0])


@pytest.mark.slow
def test_a_batch_shares_its_statements_and_may_have_an_instance_twice(world, monkeypatch):
    upserts, upsert = [], SqlBuilder.upsert

    def counted(texts, insert, **options):
        upserts.append(insert)
        return upsert(texts, insert, **options)

    world.deploy()
    monkeypatch.setattr(SqlBuilder, "upsert", counted)
    world.add(*(Wanted(key, part) for key in "abcdefgh" for part in (key, "z")))
    assert sorted(one.part for one in world.h.published(Book)) == list("abcdefgh")
    assert sum(".sagas" in text for text in upserts) == 2


@pytest.mark.slow
def test_a_handler_that_raises_in_a_batch_fails_only_its_own_message(world):
    def start_or_raise(e, s):
        start(e, s)
        if s.key == "b":
            raise Permanent("no such trip")

    world.deploy(start=start_or_raise).add(*(Wanted(key, key) for key in "abc"))
    assert (sorted(one.part for one in world.h.published(Book)), len(world.h.dead)) == (["a", "c"], 1)


def test_a_batch_runs_in_the_order_of_its_partition_whatever_the_keys_of_its_records():
    seen = []
    sent = [one for n in range(20) for one in (Wanted(f"t{n}"), Ended(f"u{n}", ""))]
    travel = Service("travel")
    saga = travel.saga("trips", state=Trip, key=lambda e: "all")
    for register in (saga.starts(Wanted), saga.starts(Ended), saga.on(Wanted, Ended)):
        register(lambda e, s: seen.append(e.trip))
    with Harness(travel) as h:
        db = h.connection()
        db.execute("begin")
        travel.outbox.add_many(db, sent)
        db.execute("commit")
        origins = {record.key.decode(): record.origin for record in records_of(h.settle().broker, "trips")}
    assert sorted(seen, key=lambda key: origins[key].partition) == sorted(origins, key=origins.get)


def test_a_command_can_start_an_instance():
    agency = Service("agency")
    agency.saga("parts", state=Trip, key="part").starts(Book)(lambda e, s: s.finish(Ended(s.key, "booked")))
    with Harness(agency) as h:
        db = h.connection()
        db.execute("begin")
        agency.outbox.add(db, Book("a"))
        db.execute("commit")
        assert h.settle().published(Ended) == [Ended("a", "booked")]


@pytest.mark.slow
def test_a_log_line_of_a_batch_shows_no_part_of_a_redacted_value(world, caplog, monkeypatch):
    monkeypatch.setattr(caplog.handler, "filters", [MessageFields()])

    def log_and_start(e, s):
        logging.getLogger("travel").warning("for %s", e.email)
        start(e, s)

    world.deploy(start=log_and_start).add(Wanted("t", email="Ann"), Wanted("u", email="Ann Kowalski"), Wanted("v", email="Ann"))
    assert [one.getMessage() for one in caplog.records if one.name == "travel"] == ["for [redacted]"] * 3


def agency_with_saga(starts, begin):
    agency = Service("agency")
    agency.consumer("parts").handle(Book)(lambda e, ctx: ctx.reply(Booked() if e.part == "a" else Full()))
    saga = agency.saga("returns", state=Trip, key=lambda e: "all")
    saga.starts(starts)(begin)
    saga.on(Free)(abort)
    return agency


@pytest.mark.slow
def test_a_command_that_is_early_waits_for_the_start(world):
    world.deploy(agency_with_saga(Cancelled, lambda e, s: s.expect(Free))).add(Wanted("t"))
    world.add(Cancelled("t"))
    assert (sorted(world.ended), world.h.dead) == (["Free", "Full"], [])


@pytest.mark.slow
def test_an_undo_that_another_saga_ignores_is_not_done(world):
    world.deploy(agency_with_saga(Wanted, lambda e, s: s.finish())).add(Wanted("t"))
    assert [(one.status, one.trouble) for one in world.steps("t")] == [("undoing", "undo_failed"), ("refused", None)]


@pytest.mark.slow
@pytest.mark.parametrize("quoted", ["early event", "state", "command"])
def test_an_error_shows_no_redacted_value_that_the_instance_has_stored(quoted):
    travel = Service("travel", redact=["email", "why", "part"])
    saga = travel.saga("trips", state=Trip, key="trip")
    saga.step(Book, done=Booked)

    @saga.starts(Cancelled)
    def begin(e, s):
        s.state.email = "secret mail"
        s.send(Book("secret part"), undo=None, within=HOUR)

    @saga.on(Ended, Booked, StepFailed, TimedOut)
    def fail(e, s):
        raise Permanent(f"cannot take {s.state if quoted == 'state' else e}")

    with Harness(travel) as h:
        db = h.connection()
        for one in [Ended("t", "secret cause")] * (quoted == "early event") + [Cancelled("t")]:
            db.execute("begin")
            travel.outbox.add(db, one)
            db.execute("commit")
            h.settle()
        h.advance(HOUR).settle()
        [(error,)] = db.execute("select error from bothends_dead_letters").fetchall()
    assert ("[redacted]" in error, "secret" in error) == (True, False)


@pytest.mark.slow
def test_a_coroutine_that_never_runs_fails_the_handler(world):
    async def abort_later(s):
        s.abort()

    world.deploy(cancelled=lambda e, s: abort_later(s) and None).add(Wanted("t"), Cancelled("t"))
    world.h.advance(HOUR / 2).settle()
    assert ["abort_later" in one.error for one in world.h.dead] == [True]


@pytest.mark.slow
def test_a_stored_value_is_redacted_under_the_name_that_an_upcaster_gives_it(world, caplog, monkeypatch):
    monkeypatch.setattr(caplog.handler, "filters", [MessageFields()])

    @event("contact")
    @dataclass
    class Old:
        contact: str = "secret mail"
        email: str = "old address"

    @event("contact", version=2)
    @dataclass
    class New:
        email: str = ""

    upcast(Old, New)(lambda old: logging.getLogger("travel").warning("for %s", old.email) or New(old.contact))

    def fail(e, s):
        raise Permanent(f"cannot take {s.state}")

    world.deploy(state=Old, start=lambda e, s: s.expect(Cancelled)).add(Wanted("t"))
    world.deploy(state=New, cancelled=fail).add(Cancelled("t"))
    [dead] = world.h.dead
    assert "New(email='[redacted]')" in dead.error
    assert {one.getMessage() for one in caplog.records if one.name == "travel"} == {"for [redacted]"}
