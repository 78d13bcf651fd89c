"""Each test loses the event ``z1`` last. So it shows that the comparison works, and that it names nothing else."""

import threading
from dataclasses import dataclass
from datetime import timedelta

import pytest
from msgspec.structs import replace

from bothends import Permanent, Retry, RetryAfter, event, upcast
from bothends.brokers.queue.memory import MemoryQueueClient, MemoryQueueServer
from bothends.engine.worker.fetch_limits import QueuePrefetchSizer
from bothends.features.lost_events import missing_events
from tests.features.lost_events.conftest import on_both_stores, on_log_and_queue
from tests.waiting import HANG_S, until


def only_the_lost_one_is_named(ends):
    ends.add("z1", lost=True)
    ends.compared()
    assert (ends.missing(), ends.verified()["manifests_missing"]) == (["z1"], 0)


def rounds_pass(ends):
    """Waits for so many heartbeats that the patience on a queue would be over."""
    [(before,)] = until(lambda: ends.sql("select number from {s}.sources"))
    until(lambda: ends.sql("select 1 from {s}.sources where number > :n", n=before + 14))


@pytest.mark.slow
@on_log_and_queue
def test_events_behind_a_slow_handler_are_not_missing(ends):
    goes_on = threading.Event()
    ends.consume(effects=True, before=lambda order: goes_on.wait(HANG_S), timeout_s=2 * HANG_S)
    ends.start()
    ends.add("a1", "a2", "b1")
    rounds_pass(ends)
    assert ends.missing() == []
    assert ends.verified()["age_s"] > 3
    goes_on.set()
    only_the_lost_one_is_named(ends)


@pytest.mark.slow
@pytest.mark.parametrize("broker", ["memqueue"])
def test_a_backlog_in_a_queue_that_is_slow_to_answer(ends, monkeypatch):
    """A worker asks when its thread is free, and has no work until the answer comes. Most queues tell no backlog's age."""
    given, answers = threading.Event(), threading.Event()
    take, state, ran = MemoryQueueClient.take, MemoryQueueServer.state, QueuePrefetchSizer.note_batch

    def take_slowly(queue, most, wait_s):
        if queue._place.topic != ends.topic or answers.is_set():
            return take(queue, most, wait_s)
        if given.is_set():
            answers.wait(wait_s)
            return []
        if taken := take(queue, 1, wait_s):
            given.set()
        return [one._replace(record=replace(one.record, timestamp_ms=one.record.timestamp_ms - 60_000)) for one in taken]

    monkeypatch.setattr(MemoryQueueClient, "take", take_slowly)
    monkeypatch.setattr(MemoryQueueServer, "state", lambda *where: (one := state(*where)) and one._replace(oldest_s=None))
    monkeypatch.setattr("bothends.engine.worker.fetch_limits.ANSWER_S", HANG_S)
    monkeypatch.setattr(
        QueuePrefetchSizer, "note_batch", lambda demand, count, began_s, now_s: ran(demand, count, began_s - 2.0, now_s)
    )  # slowly
    ends.start()
    ends.add("a1", "b1")
    until(ends.effects)
    rounds_pass(ends)
    assert ends.missing() == []
    answers.set()
    until(lambda: len(ends.effects()) == 2)
    monkeypatch.setattr("bothends.engine.worker.fetch_limits.ANSWER_S", 0.1)
    only_the_lost_one_is_named(ends)


@pytest.mark.slow
@on_log_and_queue
def test_events_of_a_paused_consumer_are_not_missing(ends):
    ends.start()
    ends("consumers", "pause", ends.name, "--yes")
    ends.stop("stock")
    ends.start("stock")
    ends.add("a1")
    rounds_pass(ends)
    assert (ends.missing(), ends.effects()) == ([], [])
    ends("consumers", "resume", ends.name, "--yes")
    only_the_lost_one_is_named(ends)


@on_both_stores
def test_parked_dead_discarded_delayed_and_ignored_events(ends):
    def fail(order):
        if order.key in "pdx":
            raise RetryAfter(3_600) if order.key == "p" else Permanent("no")

    ends.consume(before=fail, retry=Retry(attempts=None))
    ends.start()
    ends.add("x1")
    until(ends.dead)
    ends("dead", "discard", "1", "--service", "stock", "--yes", "--reason", "test")
    ends.add("p1", "p2", "d1")
    ends.add("n1", "n2", type="Noted", lost={"n2"})
    ends.add("l1", delay=timedelta(hours=1))
    ends.add("l2", delay=timedelta(milliseconds=200), lost=True)
    until(lambda: ends.missing() == ["l2"])
    ends("missing", "dismiss", ends.name, "--yes")
    only_the_lost_one_is_named(ends)
    assert ends.verified()["unverified"] == 1


def drop_key_a(ends, **options):
    @event("order.placed", key="key", topic=ends.topic, version=2)
    @dataclass
    class PlacedAgain:
        key: str

    @upcast(ends.app.Placed, PlacedAgain, may_drop=True)
    def up(old):
        return None if old.key == "a" else PlacedAgain(old.key)

    ends.consume(types=[PlacedAgain], **options)
    ends.start()
    ends.add("a1", "b1")


@pytest.mark.slow
@on_both_stores
def test_an_event_that_an_upcaster_drops(ends):
    drop_key_a(ends)
    only_the_lost_one_is_named(ends)
    assert ends.effects() == ["b1"]


@pytest.mark.slow
def test_without_an_inbox_a_dropped_event_leaves_no_row_since_no_purge_would_remove_it(ends):
    drop_key_a(ends, inbox=False)
    ends.published()
    until(lambda: not any(one["lag"] for one in ends.json("status")["consumers"]))
    assert ends.sql("select id from {s}.dropped") == []


@pytest.mark.slow
@pytest.mark.parametrize("killed", [False, True], ids=["stopped", "killed before it has reported"])
def test_a_release_that_adds_a_handler_for_a_type_that_was_ignored(ends, monkeypatch, killed):
    ends.start("shop")
    with monkeypatch.context() as old_release:
        old_release.setattr("bothends.features.lost_events.verifier.LOOK_S", 3_600)
        ends.start("stock")
        ends.add("n1", type="Noted")
        until(lambda: ends.json("status")["consumers"][0]["ignored_types"])
        ends.published()
        ends.stop("stock")
    if killed:
        ends.sql("delete from {s}.meta where name like 'ignored:%'")
    ends.consume(types=["Placed", "Noted"])
    ends.start("stock")
    ends.add("z1", lost=True, type="Noted")
    ends.compared()
    assert ends.missing() == ["z1"]
    ends.resend("--since", "1h")
    until(lambda: ends.effects() and ends.dead())
    assert (ends.effects(), ends.dead()) == (["z1"], [("n1", "maybe_handled")])


@pytest.mark.slow
def test_a_consumer_that_began_at_the_latest_event(ends):
    ends.consume(start="latest")
    ends.start("shop")
    ends.add("a1")
    ends.published()
    ends.start("stock")
    only_the_lost_one_is_named(ends)
    assert (ends.effects(), ends.verified()["unverified"]) == ([], 1)


@pytest.mark.slow
def test_a_consumer_that_began_at_the_earliest_event_misses_what_was_lost_before(ends):
    ends.start("shop")
    ends.add("z1", lost=True)
    ends.published()
    ends.start("stock")
    ends.compared()
    assert ends.missing() == ["z1"]


@pytest.mark.slow
def test_a_reset_forward_a_rename_and_restarts(ends):
    ends.start()
    ends.add("a1")
    ends.compared()
    with ends.stopped("stock"):
        ends.add("a2")
        ends.published()
        ends("consumers", "reset", ends.name, "--to", "latest", "--yes")
        ends.consume("tally", aliases=["count"])
        ends.name = f"{ends.prefix}stock.tally"
    with ends.stopped("shop"):
        ends.add("a3")
    only_the_lost_one_is_named(ends)
    ends.repair()
    ends.whole()
    assert ends.effects() + ends.effects("tally") == ["a1", "a3", "z1"]


@pytest.mark.slow
@pytest.mark.parametrize("broker", ["memqueue"])
def test_a_consumer_whose_queue_is_new(ends):
    ends.start()
    ends.add("a1")
    ends.compared()
    with ends.stopped("stock"):
        ends.consume("tally", anew=False)
        ends.name = f"{ends.prefix}stock.tally"
        ends("topics", "create")
    until(lambda: len(ends.sql("select 1 from {s}.sources")) == 2)
    ends.add("z1", lost=True)
    until(lambda: ends.verified()["missing"])
    assert set(ends.missing()) == {"z1"}


@pytest.mark.slow
def test_silence_is_a_finding_only_while_a_worker_listens(ends, monkeypatch):
    monkeypatch.setattr("bothends.features.lost_events.verifier._CHECKED_S", 0.05)
    ends.start()
    ends.add("a1")
    ends.compared()
    ends.stop()
    ends.sql("update {s}.sources set quiet_since = quiet_since - 86400, checked_at = checked_at - 86400")
    ends.start("stock")
    until(lambda: ends.verified()["checked_age_s"] < missing_events.SILENT_S)
    assert "not_verified" not in ends.findings()
    ends.sql("update {s}.sources set quiet_since = quiet_since - 601")
    until(lambda: "no manifest of shop" in ends.findings().get("not_verified", {}).get("what", ""))
    assert ends.json("missing", "dismiss", ends.name, "--yes")["silent_sources"] == 1
    assert "not_verified" not in ends.findings()


@pytest.mark.slow
def test_without_the_option_no_topic_is_needed_and_nothing_is_kept(ends):
    ends.produce(outbox_keep=None)
    assert [one["topic"] for one in ends.json("topics", "check") if "manifests" in one["topic"]] == []
    ends.start()
    ends.add("a1")
    until(ends.effects)
    assert ends.sql("select count(*) from {s}.kept", 0) == [(0,)]
    assert [record.topic for record in ends.sent] == [ends.topic]
    assert "verif" not in ends("status")
    assert "no manifests (lists of published events) arrive" in ends.json("status")["consumers"][0]["not_verified"][0]
