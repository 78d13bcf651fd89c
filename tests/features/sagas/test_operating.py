"""What operators see of sagas, and what they can do."""

import time
from contextlib import closing
from dataclasses import make_dataclass
from types import SimpleNamespace

import pytest

from bothends import Service
from bothends.admin import status
from bothends.admin.console import console
from bothends.admin.problems import ProblemWatch
from bothends.base.codecs.requests import FailureReply
from bothends.brokers.contract import Outgoing
from bothends.features.wiring import status_hooks
from bothends.stores import open_store
from bothends.testing.conformance.members import publish
from tests.cli.conftest import Cli
from tests.features.sagas import trips
from tests.features.sagas.trips import HOUR, Book, Booked, Cancelled, Free, Full, Wanted, declare

pytestmark = pytest.mark.slow


@pytest.fixture
def bothends(world, tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("BOTHENDS_APP", "tests.features.sagas.trips")
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", world.url)
    monkeypatch.setenv("BOTHENDS_BROKER_URL", f"embedded:///{tmp_path}/events.db")
    monkeypatch.setattr(trips, "travel", declare()[0])
    cli = Cli(tmp_path, capsys)
    world.deploy()
    cli("topics", "create")
    return cli


def troubles(bothends):
    return {one["key"]: one["trouble"] for one in bothends.json("sagas", "list", "--stuck")}


def test_a_failed_undo_and_an_unknown_outcome_are_reported_until_they_are_resolved(world, bothends):
    world.add(Wanted("t"))
    world.answer(Book("a"), Booked())
    assert "undoing" in bothends("sagas", "abort", "trips", "t", "--yes")
    world.settle()
    world.answer(Free("a"), FailureReply("permanent", ""))
    assert (world.ended, troubles(bothends)) == (["AbortRequested"], {"t": "undo_failed"})
    assert "in 1 instance a compensation has failed" in bothends("health", status=1)
    assert 'sagas_stuck{consumer="travel.trips"} 1' in bothends("metrics")
    shown = bothends("sagas", "show", "trips", "t")
    assert ("undo:part.book#1" in shown, "ann@" in shown) == (True, False)
    bothends("sagas", "resolve", "trips", "t", "undo:part.book#1", "--done", "--yes")
    world.answer(Book("b"), FailureReply("outcome_unknown", ""))
    assert troubles(bothends) == {"t": "outcome_unknown"}
    bothends("sagas", "resolve", "trips", "t", "part.book#2", "--not-done", "--yes")
    assert (bothends.json("sagas", "list"), world.freed) == ([], "a")
    world.answer(Book("b"), Booked())
    assert world.freed == "ab"


def test_what_waits_too_long_is_reported(world, bothends):
    world.add(Wanted("t"), Cancelled("u"))
    assert troubles(bothends) == {}
    world.h.advance(2 * HOUR)
    assert troubles(bothends) == {"t": "overdue", "u": "unstarted"}
    world.h.settle().advance(2 * HOUR)
    assert [one["status"] for one in bothends.json("sagas", "abort", "trips", "x", "u", "--yes", status=1)] == [None, "dropped"]
    assert troubles(bothends) == {"t": "unanswered"}


def test_new_code_is_checked_from_the_open_instances(world, bothends, monkeypatch):
    world.add(Wanted("t", "a"), Wanted("u", "b"), Wanted("v", "c"))
    world.answer(Book("c"), Booked())
    assert "from 2 open instances" in bothends("sagas", "check")
    monkeypatch.setattr(trips, "travel", declare(booked=lambda e, s: None)[0])
    assert "can happen to 2 open instances, such as 't'" in bothends("sagas", "check", status=1)
    assert bothends.json("check", status=1)["cases"][0]["findings"][0]["cause"] == "saga_never_ends"
    monkeypatch.setattr(trips, "travel", declare(state=make_dataclass("Renamed", [("mail", str, "")]))[0])
    assert "lacks the stored email" in bothends("sagas", "check", status=1)


def test_the_undo_of_an_open_instance_is_not_erased_under_its_own_key(world, bothends):
    world.add(Wanted("t"))
    world.answer(Book("a"), Booked())
    bothends("sagas", "abort", "trips", "t", "--yes")
    bothends("erase", "--key", "a", "--unhandled", "--yes", status=1)
    assert "its saga may have to undo steps" in bothends.out + bothends.err
    world.settle()
    assert world.freed == "a"


def test_a_row_of_a_newer_format_is_left_alone_and_delays_no_other(world):
    world.deploy().add(Wanted("t", "a"))
    world.h.connection().execute(open_store(world.url).admin.write("update {s}.sagas set format = 2"))
    world.add(Wanted("u", "b"), Cancelled("t"))
    world.h.advance(HOUR).settle()
    assert (world.ended, ["newer release" in one.error for one in world.h.dead]) == (["TimedOut"], [True])


def purge_years_later(world, bothends):
    world.h.advance(24_000 * HOUR)
    store = open_store(world.url)
    with closing(store.connect()) as connection:
        for age_s, source in [(8e7, "agency"), (1e6, "travel")]:
            aging = "update {s}.inbox set changed_at = {ago:age_s} where source = :source"
            connection.execute(store.admin.change(aging, age_s=age_s, source=source))
    bothends("purge", "--yes")


def test_only_closed_instances_are_erased_and_purged(world, bothends, monkeypatch):
    world.add(Wanted("t", "a"), Wanted("u", "b"), Wanted("v", "c"))
    world.answer(Book("b"), Booked())
    world.answer(Book("c"), Booked())
    bothends("erase", "--key", "t", "--unhandled", "--yes", status=1)
    bothends("erase", "--key", "u", "--yes")
    bothends("purge", "--yes")
    assert [one["key"] for one in bothends.json("sagas", "list", "--all")] == ["t", "v"]
    purge_years_later(world, bothends)
    assert [one["key"] for one in bothends.json("sagas", "list", "--all")] == ["t"]


def stored_keys(world):
    store = open_store(world.url)
    with closing(store.connect()) as connection:
        return sorted(bytes(key).decode() for (key,) in connection.execute(store.admin.sql("select key from {s}.sagas")).rows)


def test_an_instance_stays_while_a_dead_start_could_begin_it_again(world, bothends):
    world.deploy(start=lambda e, s: 1 / 0).add(Wanted("t", "a"))
    assert len(world.h.advance(HOUR).settle().dead) == 1
    world.deploy().h.advance(HOUR)
    world.add(Wanted("t", "a"), Wanted("other", "b"))
    world.answer(Book("a"), Booked())
    world.answer(Book("b"), Booked())
    leaving_its_topic = """update {s}.consumers set topics = '["travel.trips.replies"]'"""
    world.h.connection().execute(open_store(world.url).admin.write(leaving_its_topic))
    purge_years_later(world, bothends)
    assert stored_keys(world) == ["t"]
    bothends("dead", "redrive", "--consumer", "travel.trips", "--include-overtaken", "--yes")
    bothends("purge", "--yes")
    world.settle()
    assert ([one.reason for one in world.h.dead], [step.status for step in world.steps()]) == (["saga_ended"], ["done"])


def test_the_instances_of_a_former_saga_are_erased_and_purged(world, bothends):
    world.add(Wanted("t", "a"), Wanted("u", "b"))
    world.answer(Book("a"), Booked())
    world.answer(Book("b"), Booked())
    world.h.connection().execute(open_store(world.url).admin.write("""update {s}.consumers set topics = '["trips"]'"""))
    bothends("erase", "--key", "t", "--yes")
    after_erase = stored_keys(world)
    purge_years_later(world, bothends)
    assert (after_erase, stored_keys(world)) == (["u"], [])


def test_a_damaged_row_is_named_and_delays_no_other(world, bothends):
    world.add(Wanted("t", "a"))
    world.h.connection().execute(open_store(world.url).admin.write("update {s}.sagas set record = key"))
    world.add(Wanted("u", "b"))
    world.h.advance(2 * HOUR).settle()
    assert world.ended == ["TimedOut"]
    assert 'sagas_overdue{consumer="travel.trips"} 1' in bothends("metrics")
    bothends("sagas", "list", status=2)
    assert "is damaged" in bothends.err


def test_a_saga_that_has_left_the_code_is_not_forgotten_with_open_instances(world, bothends, monkeypatch):
    world.add(Wanted("t"))
    world.h.connection().execute(open_store(world.url).admin.write("update {s}.consumers set seen_at = {epoch:1000}"))
    monkeypatch.setattr(trips, "travel", Service("travel"))
    assert [one["key"] for one in bothends.json("sagas", "list")] == ["t"]
    bothends("sagas", "check", status=2)
    assert "does not declare the saga" in bothends.err
    bothends("consumers", "forget", "travel.trips", "--yes", status=2)
    assert "1 open instance" in bothends.err
    bothends("consumers", "forget", "travel.trips", "--yes", "--unhandled")
    assert bothends.json("sagas", "list") == []


def test_a_deadline_that_is_due_soon_asks_for_a_worker(world, bothends):
    def asks_for(count):
        metrics = bothends("metrics")
        return all(f'consumer_{name}{{consumer="travel.trips"}} {count}' in metrics for name in ("work", "useful_workers"))

    world.add(Wanted("t"))
    assert asks_for(0)
    world.h.advance(HOUR * 59 / 60)
    assert asks_for(1)


def test_a_command_that_only_an_instance_has_is_found_under_its_own_key(world, bothends):
    world.add(Wanted("t"))
    bothends("erase", "--key", "a", "--unhandled", "--yes", status=1)
    assert "its saga may have to undo steps" in bothends.out + bothends.err
    world.answer(Book("a"), Booked())
    world.answer(Book("b"), Booked())
    bothends("erase", "--key", "a", "--topic", "trips", "--yes")
    assert len(world.steps()) == 2
    bothends("erase", "--key", "a", "--yes")
    assert [one.undo.key for one in world.steps()] == ["b"]
    world.add(Wanted("t", "c"))
    assert Book("c") not in world.h.published(Book)


def test_a_stored_command_without_a_key_is_erased_under_its_id(world, bothends):
    world.add(Wanted("t"))
    world.answer(Book("a"), Booked())
    world.answer(Book("b"), Booked())
    bothends("erase", "--key", bothends.json("sagas", "show", "trips", "t")["steps"][0]["message_id"], "--yes")
    assert [one.name for one in world.steps()] == ["part.book#2"]


def test_the_trace_of_a_key_has_deadlines_compensations_and_their_replies(world, bothends):
    world.add(Wanted("t"))
    world.answer(Book("a"), Booked())
    world.h.advance(2 * HOUR)
    world.settle()
    world.answer(Free("a"), FailureReply("permanent", ""))
    [start] = [event for event in bothends.json("trace", "--key", "t") if event["type"] == "trip.wanted"]
    tree = [(entry["type"], sum("trace" in below for below in entry["trace"])) for entry in start["trace"] if "trace" in entry]
    assert sorted(pair for pair in tree if str(pair[0]).startswith("part.")) == [
        ("part.book", 0),
        ("part.book", 1),
        ("part.free", 1),
    ]
    assert [entry["where"] for entry in start["trace"] if ".due." in entry.get("id", "")] == ["received"]
    assert all(entry["at"] for entry in start["trace"] if "trace" in entry)
    assert "needs an operator (undo failed)" in bothends("trace", "--key", "t")


def test_the_trace_of_a_command_has_what_the_saga_has_sent_since_its_reply(world, bothends):
    world.add(Wanted("t"))
    world.answer(Book("a"), Booked())
    world.answer(Book("b"), Full())
    undo, refused = (step["message_id"] for step in bothends.json("sagas", "show", "trips", "t")["steps"])
    assert undo in bothends("trace", refused)
    assert undo.replace(".undo", ".do") not in bothends.out


def test_the_trace_of_a_start_shows_the_end(world, bothends):
    world.add(Wanted("t", "a"))
    bothends("sagas", "abort", "trips", "t", "--yes")
    start = bothends.json("sagas", "show", "trips", "t")["timeline"][0]["message_id"]
    assert "trip.ended" in bothends("trace", start)
    world.h.connection().execute(open_store(world.url).admin.write("update {s}.sagas set format = 2"))
    assert "Handled by travel.trips" in bothends("trace", start)
    assert "a newer release of bothends has stored the instance" in bothends.err


def test_instances_are_listed_by_how_and_when_they_ended(world, bothends, monkeypatch):
    monkeypatch.setattr("bothends.features.sagas.ended_instances._PAGE", 1)

    def ended(*options):
        return [one["key"] for one in bothends.json("sagas", "list", *options)]

    world.add(Wanted("closed late", "a"), Wanted("unanswered", "b"), Wanted("early", "c"))
    world.answer(Book("c"), Booked())
    world.h.advance(1.5 * HOUR)
    world.h.settle().advance(10 * HOUR)
    world.add(Wanted("full", "d"), Wanted("late", "e"), Wanted("running", "f"))
    world.answer(Book("d"), Full())
    world.h.advance(HOUR / 4)
    world.answer(Book("e"), Booked())
    world.answer(Book("a"), Full())
    assert ended("--status", "finished") == ["late", "early"]
    assert ended("--since", "5h") == ["late", "full"]
    assert ended("--since", "5h", "--limit", "1") == ["late"]
    assert sorted(ended("--status", "aborted", "--until", "5h")) == ["closed late", "unanswered"]
    assert "\tpart.book#1: timed out\t" in bothends("sagas", "list", "--status", "aborted")
    for wrong in (["--status", "done"], ["--since", "today"], ["--stuck", "--since", "1h"]):
        bothends("sagas", "list", *wrong, status=2)
    monkeypatch.setattr("bothends.features.sagas.ended_instances.COUNT_MAX", 1)
    bothends("sagas", "list", "--since", "1d")
    assert "some may be missing" in bothends.err


@pytest.mark.parametrize("ends_at_start", [False, True])
def test_late_events_do_not_change_when_an_instance_ended(world, bothends, monkeypatch, ends_at_start):
    def ending():
        [instance] = bothends.json("sagas", "list", "--status", "aborted", "--until", "5h")
        return instance["ended_at"], instance["ended_by"]

    monkeypatch.setattr("bothends.service.sagas.handler.TIMELINE_MAX", 4)
    if ends_at_start:
        world.add(Cancelled("t"))
    world.add(Wanted("t", "ab"))
    if not ends_at_start:
        world.answer(Book("a"), Booked())
        world.answer(Book("b"), Full())
    world.h.advance(10 * HOUR)
    before = ending()
    for _ in range(5):
        world.add(Cancelled("t"))
        assert ending() == before
    assert len(bothends.json("sagas", "show", "trips", "t")["timeline"]) == 4


@pytest.mark.parametrize(("options", "is_late"), [({}, False), ({"alert_late_s": 60}, True)])
def test_a_saga_is_late_after_its_own_threshold(world, bothends, monkeypatch, options, is_late):
    monkeypatch.setattr(trips, "travel", declare(**options)[0])
    now_s = time.time()
    with console(None) as session:
        publish(session.broker(trips.travel), [Outgoing("trips", b"t", b"{}", [])])
        world.h.connection().execute(open_store(world.url).admin.write("update {s}.consumers set seen_at = {now}"))
        monkeypatch.setattr("bothends.admin.lag.time", SimpleNamespace(time=lambda: now_s + 300))
        watch = ProblemWatch(session.app, status_hooks(), clock=iter((0, 30, 60)).__next__)
        *_, found = (watch.look(status.read(session, None, status_hooks())) for _ in range(3))
    assert ("late" in [warning.kind for warning in found.warnings]) is is_late
