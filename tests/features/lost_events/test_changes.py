"""Releases, resets and dismissals between a loss and its repair: no effect happens twice or out of order, no loss is hidden."""

from contextlib import closing
from dataclasses import make_dataclass
from datetime import UTC, datetime
from unittest.mock import Mock

import pytest

from bothends import ForeignJson, Permanent, RetryAfter, Service, event
from bothends.base.codecs.manifests import PublishedEventsManifest
from bothends.brokers import open_broker
from bothends.features.lost_events.inbox_comparison import LostEventDetector
from bothends.stores.lost_events import kept_events
from bothends.stores.lost_events.received_manifests import receive
from bothends.stores.steps import run
from bothends.stores.transactions import in_transaction
from tests.features.lost_events.conftest import on_both_stores
from tests.waiting import until

pytestmark = pytest.mark.slow


@on_both_stores
def test_what_was_handled_without_an_inbox_is_not_lost_and_does_not_run_again(ends):
    ends.consume(inbox=False)
    ends.start()
    ends.add("a1", "b1")
    until(lambda: len(ends.effects()) == 2)
    ends.published()
    with ends.stopped("stock"):
        ends.consume()
    ends.compared()
    assert ends.missing() == []
    ends.resend("--since", "1h")
    until(lambda: len(ends.dead()) == 2, said=ends.effects)
    assert (sorted(ends.effects()), ends.dead()) == (["a1", "b1"], [("a1", "maybe_handled"), ("b1", "maybe_handled")])


def test_a_later_event_that_was_not_kept_makes_the_lost_one_late(ends):
    ends.start()
    ends.add("a1", lost=True)
    ends.compared()
    with ends.stopped("shop"):
        ends.produce(outbox_keep=None)
    until(lambda: ends.verified()["ended"])
    ends.add("a2")
    until(ends.effects)
    with ends.stopped("shop"):
        ends.produce()
    ends.repair()
    until(lambda: len(ends.effects()) == 2 or ends.dead())
    assert (ends.effects(), ends.dead()) == (["a2"], [("a1", "late")])


def test_a_relay_of_a_release_without_the_option_does_not_end_the_keeping(ends, monkeypatch):
    monkeypatch.setattr("bothends.features.lost_events.event_archiver.OFF_S", 3_600.0)
    ends.start()
    ends.add("a1")
    ends.compared()
    ends.app.old = Service("shop", database=ends.urls[0], broker=ends.broker, relay_source="poll")
    ends.start("old")
    until(lambda: ends.sql("select count(distinct relay) from {s}.relay_lanes", 0) == [(2,)])
    ends.stop("old")
    del ends.app.old
    ends.add("b1", lost=True)
    ends.compared()
    assert ends.missing() == ["b1"]


def test_a_release_without_the_handler_leaves_named_losses_alone(ends):
    ends.consume(types=["Placed", "Noted"])
    ends.start()
    ends.add("n1", type="Noted", lost=True)
    ends.compared()
    with ends.stopped("stock"):
        ends.consume()
    ends.add("z1", lost=True)
    ends.compared()
    assert ends.missing() == ["n1", "z1"]


def test_a_dismissed_event_does_not_run_with_a_later_resend(ends):
    ends.start()
    ends.add("a1", lost=True)
    ends.compared()
    ends("missing", "dismiss", ends.name, "--yes")
    ends.resend("--all-consumers", "--since", "1h")
    assert until(lambda: ends.effects() or ends.dead()) == [("a1", "maybe_handled")]


def test_an_event_from_before_a_consumer_began_does_not_run_with_a_resend(ends):
    ends.start()
    ends.add("a1")
    ends.compared()
    with ends.stopped("stock"):
        ends.consume("tally", start="latest", anew=False)
    ends.resend("--all-consumers", "--since", "1h")
    assert until(lambda: ends.effects("tally") or ends.dead()) == [("a1", "maybe_handled")]


def test_a_renamed_consumer_takes_copies_for_its_new_name(ends):
    ends.start()
    ends.add("a1")
    ends.compared()
    with ends.stopped("stock"):
        ends.consume("tally", aliases=["count"])
        ends.name = f"{ends.prefix}stock.tally"
    ends.add("b1", lost=True)
    ends.compared()
    ends.resend("--id", "b1")
    assert until(lambda: ends.effects("tally")) == ["b1"]


def test_a_reset_excuses_only_the_records_that_it_skips(ends):
    ends.start()
    ends.add("a1")
    ends.compared()
    lost = [f"{key}9" for key in "bcdefg"]
    with ends.stopped("stock"), closing(open_broker(ends.broker)) as broker:
        ends.add("a2")
        ends.add(*lost, lost=True)
        ends.published()
        [lag] = [one for one in broker.lag(ends.name, [ends.topic]) if one.high]
        ends("consumers", "reset", ends.name, "--topic", ends.topic, "--partition", str(lag.partition), "--to", "2", "--yes")
    ends.compared()
    assert ends.missing() == lost


@pytest.mark.parametrize("broker", ["memqueue"])
def test_steady_traffic_on_a_queue_does_not_hide_a_loss(ends):
    ends.start()
    ends.add("z1", lost=True)
    numbers = iter(range(1_000_000))

    def named():
        ends.add(f"a{next(numbers)}")
        return ends.sql("select 1 from {s}.manifests where missing = true")

    until(named)
    assert ends.missing() == ["z1"]


def refused_as_maybe_handled(ends, id, *arguments, consumer="count"):
    before = ends.effects(consumer)
    ends.resend("--id", id, *arguments)
    until(lambda: ends.dead() or ends.effects(consumer) != before)
    assert (ends.effects(consumer), ends.dead()) == (before, [(id, "maybe_handled")])


@on_both_stores
def test_a_handler_that_has_moved_to_this_consumer_does_not_get_its_old_events(ends):
    ends.consume("notes", anew=False, types=["Noted"])
    ends.start()
    ends.add("n1", type="Noted")
    until(lambda: ends.effects("notes") and ends.sql("select 1 from {s}.meta where name like 'ignored:%'"))
    ends.published()
    with ends.stopped("stock"):
        ends.consume(types=["Placed", "Noted"])
    refused_as_maybe_handled(ends, "n1")


@pytest.mark.parametrize("broker", ["memqueue"])
def test_a_consumer_does_not_get_events_that_are_older_than_its_queue(ends):
    ends.start()
    ends.add("a1")
    ends.compared()
    with ends.stopped("stock"):
        ends.consume("tally", anew=False)
        ends("topics", "create")
    refused_as_maybe_handled(ends, "a1", "--all-consumers", consumer="tally")


@on_both_stores
@pytest.mark.parametrize("start", ["latest", "now"])
def test_the_first_start_of_a_consumer_holds_when_a_release_drops_the_option(ends, start):
    ends.start("shop")
    ends.add("a1")
    ends.published()
    ends.consume(start=datetime.now(UTC) if start == "now" else start)
    ends.start("stock")
    with ends.stopped("stock"):
        ends.consume()
    refused_as_maybe_handled(ends, "a1")
    assert ends.missing() == []


def test_what_a_consumer_with_a_format_has_handled_without_an_inbox_does_not_run_again(ends):
    format = ForeignJson(id="uid", type_field="kind")
    ends.consume(format=format, inbox=False)
    ends.start()
    ends.add("a1")
    until(ends.effects)
    ends.published()
    with ends.stopped("stock"):
        ends.consume(format=format)
    refused_as_maybe_handled(ends, "a1")


@on_both_stores
def test_the_time_of_a_dismissed_manifest_is_not_verified_and_its_events_do_not_run(ends):
    ends.start()
    ends.add("b1")
    ends.compared()
    ends.lose_manifests.add("a1")
    ends.add("a1", lost=True)
    lost_at = datetime.now(UTC)
    until(lambda: ends.verified()["manifests_missing"])
    ends("missing", "dismiss", ends.name, "--yes")
    refused_as_maybe_handled(ends, "a1")
    assert datetime.fromisoformat(ends.verified()["since"]) > lost_at


@on_both_stores
def test_the_time_without_keeping_is_not_verified(ends):
    ends.start()
    ends.add("a1")
    ends.compared()
    with ends.stopped("shop"):
        ends.produce(outbox_keep=None)
    until(lambda: ends.verified()["ended"])
    ends.add("b1", "b2", lost={"b1"})
    until(lambda: "b2" in ends.effects())
    lost_at = datetime.now(UTC)
    with ends.stopped("shop"):
        ends.produce()
    ends.add("c1")
    ends.compared()
    assert lost_at < datetime.fromisoformat(ends.verified()["since"]) <= datetime.fromisoformat(ends.verified()["until"])


def test_a_reset_over_another_consumers_copy_does_not_excuse_the_event(ends):
    ends.start()
    ends.add("a1", lost=True)
    ends.compared()
    with ends.stopped("stock"):
        ends.resend("--id", "a1", "--for", "billing.invoices")
        ends.published()
        ends("consumers", "reset", ends.name, "--to", "latest", "--yes")
    ends.repair()
    until(lambda: ends.effects() or ends.dead())
    assert (ends.effects(), ends.dead()) == (["a1"], [])


@on_both_stores
@pytest.mark.parametrize("new", ["topic", "type"])
def test_a_worker_leaves_alone_what_only_the_next_release_reads(ends, new):
    old = ends.app.stock.consumers["count"]
    topic = ends.topic + "-paid" * (new == "topic")
    ends.app.Paid = event("order.paid", key="key", topic=topic)(make_dataclass("Paid", [("key", str), ("name", str)]))
    ends.consume(types=["Placed", "Paid"])
    ends("topics", "create")
    ends.start("stock")
    ends.stop("stock")
    store = ends.stores[1]
    with closing(store.connect()) as connection:
        now_s = run(kept_events.now_s(store.admin), connection) + 1
        manifest = PublishedEventsManifest("shop", topic, "outbox", "epoch", 1, began=now_s, until=now_s, sent=0.0, pages=[])
        in_transaction(connection, lambda: receive(store.admin, 1, [(manifest, [(now_s, {"order.paid": ["p1"]})])], young_s=60))
        comparison = LostEventDetector(old, 1, ends.name, store, Mock(**{"caught_up_to.return_value": 0}))
        comparison.compare_round(connection, 0.0)
        assert ends.sql("select count from {s}.manifests") == [(1,)]
        if new == "topic":  # no release reads it any more
            ends.sql("update {s}.sources set checked_at = checked_at - 4000")
            comparison.compare_round(connection, 0.0)
            assert ends.sql("select unverified, (select count(*) from {s}.manifests) from {s}.sources") == [(1, 0)]


def test_the_last_manifest_vouches_for_nothing_after_the_keeping_has_ended(ends, monkeypatch):
    ends.start()
    ends.add("a1")
    ends.compared()
    with monkeypatch.context() as quiet:
        quiet.setattr("bothends.base.codecs.manifests.HEARTBEAT_S", 3_600.0)
        with ends.stopped("shop"):
            ends.produce(outbox_keep=None)
        until(lambda: ends.sql("select 1 from {s}.meta where name = 'keep:shop' and value like '%false%'", 0))
        added_at = datetime.now(UTC)
        ends.add("b1", lost=True)
    until(lambda: ends.verified()["ended"])
    assert datetime.fromisoformat(ends.verified()["until"]) <= added_at


@pytest.mark.parametrize("broker", ["memqueue"])
def test_a_removed_consumer_without_a_queue_is_to_be_forgotten(ends):
    ends.consume("mail", anew=False, function="thank")
    ends("topics", "create")
    ends.start()
    ends.stop()
    ends.consume()
    with closing(open_broker(ends.broker)) as broker:
        broker.forget(f"{ends.prefix}stock.mail")
    assert f"`bothends consumers forget {ends.prefix}stock.mail`" in ends.findings()["topic_unavailable"]["fix"]


@on_both_stores
@pytest.mark.parametrize("effects", [False, True], ids=["plain", "effects"])
def test_what_was_parked_or_dead_without_an_inbox_runs_once_with_one(ends, effects):
    def fail(order):
        raise RetryAfter(3_600) if order.key == "p" else Permanent("no")

    ends.consume(inbox=False, before=fail)
    ends.start()
    ends.add("p1", "p2", "d1")
    until(lambda: ends.dead() and ends.sql("select count(*) from {s}.parked") == [(2,)])
    with ends.stopped("stock"):
        ends.consume(effects=effects)
    ends("dead", "redrive", "1", "--service", "stock", "--yes")
    ends("keys", "retry", "p", "--consumer", ends.name, "--yes")
    until(lambda: not ends.sql("select 1 from {s}.parked"))
    assert sorted(ends.effects()) == sorted(id for (id,) in ends.sql("select id from {s}.inbox")) == ["d1", "p1", "p2"]


@on_both_stores
@pytest.mark.parametrize("fate", ["parked", "skipped", "dead"])
@pytest.mark.parametrize("inbox", [False, True])
def test_a_repeat_that_a_release_without_an_inbox_has_taken_runs_and_its_inbox_row_follows(ends, fate, inbox):
    def fail(order):
        raise Permanent("no") if fate == "dead" else RetryAfter(3_600)

    ends.start()
    ends.add("a1")
    until(ends.effects)
    with ends.stopped("stock"):
        ends("consumers", "reset", ends.name, "--to", "earliest", "--yes")
        ends.consume(inbox=False, before=fail)
    until(lambda: ends.dead() or ends.sql("select 1 from {s}.parked"))
    if fate == "skipped":
        ends("keys", "skip", "a", "--consumer", ends.name, "--yes")
    with ends.stopped("stock"):
        ends.consume(inbox=inbox)
    if fate == "parked":
        ends("keys", "retry", "a", "--consumer", ends.name, "--yes")
    else:
        ends("dead", "redrive", "1", "--service", "stock", "--yes")
    until(lambda: not ends.sql("select 1 from {s}.parked"))
    assert ends.effects() == ["a1", "a1"]
    assert ends.sql("select id from {s}.inbox where state = 'p'") == [("a1",)], "else no purge removes it"


@on_both_stores
def test_what_was_parked_twice_without_an_inbox_runs_once_with_one(ends):
    def fail(order):
        raise RetryAfter(3_600)

    def parked():
        return ends.sql("select count(*) from {s}.parked")[0][0]

    ends.consume(inbox=False, before=fail)
    ends.start()
    ends.add("p1", "p2")
    until(lambda: parked() == 2)
    with ends.stopped("stock"):
        ends("consumers", "reset", ends.name, "--to", "earliest", "--yes")
    until(lambda: parked() >= 4)
    with ends.stopped("stock"):
        ends.consume()
    ends("keys", "retry", "p", "--consumer", ends.name, "--yes")
    until(lambda: not parked())
    assert ends.effects() == ["p1", "p2"]
