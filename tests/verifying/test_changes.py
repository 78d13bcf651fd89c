"""Releases, resets and dismissals between a loss and its repair: no effect happens twice or out of order, no loss is hidden."""

from contextlib import closing

import pytest

from bothends import Service
from bothends.brokers import open_broker
from tests.verifying.conftest import on_both_stores
from tests.waiting import until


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
    monkeypatch.setattr("bothends.relay.keeping.OFF_S", 3_600.0)
    ends.start()
    ends.add("a1")
    ends.compared()
    ends.app.old = Service("shop", database=ends._urls[0], broker=ends.broker, relay_source="poll")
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
