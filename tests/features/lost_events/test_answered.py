"""A consumer answers for an event only by its record: then the event can be missing, and its copy runs."""

import asyncio
from dataclasses import make_dataclass
from datetime import UTC, datetime, timedelta

import pytest

from bothends import ConfigError, event, running
from tests.features.lost_events.conftest import on_both_stores, on_log_and_queue
from tests.features.lost_events.test_no_false_alarms import rounds_pass
from tests.waiting import until

pytestmark = pytest.mark.slow


def paid(ends):
    fields = [("key", str), ("name", str)]
    ends.app.Paid = event("order.paid", key="key", topic=f"{ends.topic}-paid")(make_dataclass("Paid", fields))


def hand_over(ends, *, stays):
    """The consumer "payments" handles ``p1``. A release gives its handler to "count", for which the topic is new."""
    paid(ends)
    ends.consume("payments", anew=False, types=["Paid", "Noted"], function="pay")
    ends("topics", "create")
    ends.start()
    ends.add("p1", type="Paid")
    until(lambda: ends.effects("payments"))
    ends.add("a1")
    until(ends.effects)
    ends.stop("stock")
    ends.consume(types=["Placed", "Paid"])
    if stays:
        ends.consume("payments", anew=False, types=["Noted"], function="pay")
    else:
        ends("consumers", "forget", f"{ends.prefix}stock.payments", "--yes", "--unhandled")
    ends("topics", "create")


@pytest.mark.parametrize("broker", ["memqueue"])
@pytest.mark.parametrize("stays", [True, False], ids=["renamed", "forgotten"])
def test_a_handler_that_moves_to_an_existing_consumer_on_a_queue_does_not_run_again(ends, stays):
    hand_over(ends, stays=stays)
    ends.start("stock")
    ends.resend("--all-consumers", "--since", "2h")
    until(lambda: ("p1", "maybe_handled") in ends.dead() or "p1" in ends.effects())
    assert ends.effects() == ["a1"]


@pytest.mark.parametrize("stays", [True, False], ids=["renamed", "forgotten"])
def test_a_handler_that_moves_to_an_existing_consumer_on_a_log_that_has_lost_its_events_does_not_run_again(ends, stays):
    hand_over(ends, stays=stays)
    ends.stop()
    ends.lose_topic(f"{ends.topic}-paid")
    ends("topics", "create")
    ends.start()
    ends.resend("--all-consumers", "--since", "2h")
    until(lambda: ("p1", "maybe_handled") in ends.dead() or "p1" in ends.effects())
    assert ends.effects() == ["a1"]


@on_both_stores
def test_a_backlog_is_lost_for_the_release_that_adds_its_handler(ends):
    ends.start()
    ends.add("a1")
    ends.add("n0", type="Noted")
    ends.compared()
    ends("consumers", "pause", ends.name, "--yes")
    ends.stop("stock")
    ends.start("stock")
    waiting = [f"n{number}" for number in range(1, 21)]
    ends.add(*waiting, type="Noted", lost=True)
    ends.published()
    rounds_pass(ends)
    with ends.stopped("stock"):
        ends.consume(types=["Placed", "Noted"])
    ends("consumers", "resume", ends.name, "--yes")
    ends.compared()
    assert ends.missing() == sorted(waiting)
    ends.repair()
    ends.whole()
    assert (ends.effects(), ends.dead()) == (["a1", *waiting], [])


@pytest.mark.parametrize("broker", ["memqueue"])
def test_on_a_queue_nothing_is_called_verified_that_a_new_handler_might_have_got(ends):
    ends.start()
    ends.add("n1", type="Noted", lost=True)
    lost_at = datetime.now(UTC)
    ends.compared()
    with ends.stopped("stock"):
        ends.consume(types=["Placed", "Noted"])
    assert datetime.fromisoformat(ends.verified()["since"]) > lost_at


def test_a_missing_event_whose_handler_has_left_becomes_a_dead_letter(ends):
    ends.consume(types=["Placed", "Noted"])
    ends.start()
    ends.add("n1", type="Noted", lost=True)
    ends.compared()
    with ends.stopped("stock"):
        ends.consume()
    ends.repair()
    ends.whole()
    ends.add("n2")
    assert (until(ends.effects), ends.dead()) == (["n2"], [("n1", "maybe_handled")])


@on_both_stores
@on_log_and_queue
def test_a_consumer_of_an_earlier_release_gets_its_record_from_what_it_has_stored(ends):
    ends.start()
    ends.add("a1")
    ends.add("n1", type="Noted")
    ends.add("b1", lost=True)
    ends.published()
    until(lambda: ends.effects() and ends.json("status")["consumers"][0]["ignored_types"])
    with ends.stopped("stock"):
        ends.sql("delete from {s}.meta where name like 'answers:%'")
        ends.consume(types=["Placed", "Noted"])
    ends.resend("--since", "1h")
    until(lambda: len(ends.effects()) + len(ends.dead()) == 3)
    assert (ends.effects(), ends.dead()) == (["a1", "b1"], [("n1", "maybe_handled")])


def test_another_handler_for_the_type_can_leave_without_making_a_loss_unprovable(ends):
    ends.consume("mail", anew=False, function="thank")
    ends.start()
    ends.add("a1", "b1", lost={"b1"})
    ends.compared(2)
    with ends.stopped("stock"):
        ends.consume()
        ends.consume("mail", anew=False, types=["Noted"], function="thank")
    ends.resend("--id", "b1")
    until(lambda: len(ends.effects()) == 2 or ends.dead())
    assert (ends.effects(), ends.dead()) == (["a1", "b1"], [])


@on_log_and_queue
def test_a_consumer_names_what_was_lost_before_its_handler_left_and_not_what_it_passes_over(ends):
    ends.consume(types=["Placed", "Noted"])
    ends.start()
    ends.add("a1")
    ends.compared()
    with ends.stopped("stock"):
        ends.add("n1", "n2", type="Noted", lost={"n1"})
        ends.published()
        ends.consume()
    ends.add("n3", "n4", type="Noted", lost={"n4"})
    ends.add("z1", lost=True)
    ends.compared()
    assert ends.missing() == ["n1", "z1"]


@pytest.mark.parametrize("broker", ["memqueue"])
def test_a_handler_that_comes_back_from_another_service_on_a_queue(ends):
    """count has Paid, gives it (and the topic) to the service billing, and gets it back."""
    paid(ends)
    ends.consume(types=["Placed", "Paid"])
    ends("topics", "create")
    ends.start()
    ends.add("p0", type="Paid")
    until(ends.effects)
    ends.stop("stock")
    ends.consume()
    ends.start("stock")
    ends.add("p1", type="Paid", lost=True)  # count has no queue now; billing's handles it
    ends.published()
    ends.stop("stock")
    ends.consume(types=["Placed", "Paid"])
    ends.start("stock")
    ends.resend("--all-consumers", "--since", "2h")
    until(lambda: "p1" in ends.effects() or ends.dead())
    assert (ends.effects(), ends.dead()) == (["p0"], [("p1", "maybe_handled")])


def test_forgetting_one_consumer_hides_no_loss_of_another(ends):
    ends.consume("mail", anew=False, function="thank")
    ends.start()
    ends.add("a1")
    ends.compared(2)
    ends.stop("stock")
    ends.add("b1", lost=True)
    ends.published()
    ends.consume()
    ends("consumers", "forget", f"{ends.prefix}stock.mail", "--yes", "--unhandled")
    ends.start("stock")
    ends.compared()
    assert ends.missing() == ["b1"]


def test_a_move_that_is_taken_back_after_a_kill(ends, monkeypatch):
    """count -> payments -> count, by the steps of "Move a handler". payments is killed before it reports its last events."""
    ends.consume(types=["Placed", "Noted"], function="pay")
    ends.start()
    ends.add("a1")
    until(ends.effects)
    ends.stop("stock")
    ends.consume(types=["Noted"], function="pay")
    ends.consume("payments", anew=False, function="pay", start=datetime.now(UTC))
    with monkeypatch.context() as killed:
        killed.setattr("bothends.engine.worker.outcome_counts.OutcomeCounts.add_types", lambda *_: None)
        ends.start("stock")
        ends.add("p1")
        until(lambda: ends.effects("payments"))
        ends.stop("stock")
    ends.consume(types=["Placed", "Noted"], function="pay")
    ends.start("stock")
    ends.resend("--all-consumers", "--since", "2h")
    until(lambda: "p1" in ends.effects() or ends.dead())
    assert (ends.effects(), ends.effects("payments")) == (["a1"], ["p1"])


def test_a_recovery_does_not_pass_for_the_move_of_a_handler(ends):
    hand_over(ends, stays=True)
    ends.stop()
    ends.consume(types=["Placed", "Paid"], function="pay")
    ends.consume("payments", anew=False, types=["Noted"], function="pay")
    ends.lose_topic(ends.topic)
    ends("topics", "recover", "--yes")

    async def start():
        async with running(ends.app.stock):
            pass

    with pytest.raises(ConfigError, match="would handle every old"):
        asyncio.run(start())


def test_a_reset_into_an_empty_topic_leaves_its_past_to_another_service(ends, monkeypatch):
    """Its records are gone, and the consumer knows nothing of the one that had them. The operator's clock is a month ahead."""
    paid(ends)
    ends("topics", "create")
    ends.start()
    ends.add("a1")
    until(ends.effects)
    ends.stop()
    ends.consume(types=["Placed", "Paid"])
    ends("topics", "create")
    ends.start("shop")
    ends.add("p1", type="Paid", lost=True)
    ends.add("a2")
    ends.published()
    ends.stop()
    with monkeypatch.context() as operator:
        now = datetime.now(UTC)
        operator.setattr("time.time", lambda: (now + timedelta(days=30)).timestamp())
        ends("consumers", "reset", ends.name, "--topic", f"{ends.topic}-paid", "--to", now.isoformat(), "--yes")
    ends.start()
    ends.resend("--id", "p1")
    until(lambda: "p1" in ends.effects() or ends.dead())
    assert ends.dead() == [("p1", "maybe_handled")]


def test_a_reset_for_a_new_handler_takes_back_what_was_verified_without_it(ends):
    ends.start()
    ends.add("n1", "n2", type="Noted", lost={"n1"})
    lost_at = datetime.now(UTC)
    ends.compared()
    with ends.stopped("stock"):
        ends.consume(types=["Placed", "Noted"])
        ends("consumers", "reset", ends.name, "--to", "earliest", "--yes")
    assert datetime.fromisoformat(ends.verified()["since"]) > lost_at


@pytest.mark.parametrize("to", ["earliest", "a time"])
def test_a_reset_in_a_new_topic_gives_up_nothing_after_its_target(ends, to):
    paid(ends)
    ends("topics", "create")
    ends.start()
    ends.add("a1")
    until(ends.effects)
    ends.stop()
    ends.consume(types=["Placed", "Paid"])
    ends("topics", "create")
    to = to.replace("a time", (datetime.now(UTC) - timedelta(minutes=1)).isoformat())
    ends.start("shop")
    ends.add("p1", "q1", type="Paid", lost={"p1"})
    ends.add("a2")
    ends.published()
    ends("consumers", "reset", ends.name, "--topic", f"{ends.topic}-paid", "--to", to, "--yes")
    ends.start("stock")
    until(lambda: ends.sql("select 1 from {s}.sources where unverified > 0") or ends.missing())
    assert ends.missing() == ["p1"]
