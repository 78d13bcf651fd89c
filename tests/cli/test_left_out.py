"""A redrive by filter leaves out what could do harm, says so, and says how to run it on purpose."""

from contextlib import closing

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.message import RecordPosition
from bothends.testing.conformance.members import publish
from tests.cli.conftest import SHOP

BY_FILTER = ("dead", "redrive", "--consumer", "stock", "--detach", "--yes")


def key_goes_on(key):
    """The consumer has handled a record of this key after offset 0."""
    with closing(open_broker("embedded:///events.db")) as broker:
        broker.create_topic("orders.events", 1)
        publish(broker, [Outgoing("orders.events", key, b"{}", [])] * 2)
        broker.set_position("inventory.stock", RecordPosition("orders.events", 0, 2))


def taken(shelf):
    """Returns the dead letters of the latest job."""
    query = "select letter from {s}.redrive_letters where job = (select max(id) from {s}.redrive_jobs) order by letter"
    return [letter for (letter,) in shelf.sql(query)]


def test_an_overtaken_dead_letter_runs_only_on_purpose(bothends, shelf):
    key_goes_on(b"brie")
    old, other = shelf.letter("m1", b"brie"), shelf.letter("m2", b"feta")
    said = bothends(*BY_FILTER)
    assert taken(shelf) == [other]
    assert f"left out: 1 dead letter (ID {old})" in said
    assert "pass its ID to `bothends dead redrive`; to run all, add --include-overtaken" in said
    assert "left out" not in bothends(*BY_FILTER, "--include-overtaken")
    assert taken(shelf) == [old, other]
    assert bothends.json("dead", "redrive", str(old), "--detach", "--yes")["left_out"] == 0
    assert taken(shelf) == [old]
    bothends("dead", "redrive", str(old), str(other), "--skip-overtaken", "--detach", "--yes")
    assert taken(shelf) == [other]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("reason", "type_", "option", "is_left_out"),
    [
        ("maybe_handled", "order.created", "", True),
        ("transaction_ended", "order.created", "", True),
        ("worker_lost", "celery.task", "", True),
        ("call_lost", "celery.task", "", True),
        ("worker_lost", "order.created", "at_most_once=True", True),
        ("worker_lost", "order.created", "", False),
        ("handler_error", "celery.task", "", False),
    ],
)
def test_what_may_have_been_handled_runs_only_by_its_id(bothends, shelf, project, reason, type_, option, is_left_out):
    (project / "shop.py").write_text(SHOP.replace('retry=Retry(attempts=2, first_s=0.01, then="hold")', option))
    letter = shelf.letter("m1", None, reason=reason)
    shelf.sql("update {s}.dead_letters set type = :type", type=type_)
    done = bothends.json(*BY_FILTER, "--include-overtaken")
    assert taken(shelf) == ([] if is_left_out else [letter])
    assert (done["left_out"], done["maybe_handled_ids"]) == ((1, [letter]) if is_left_out else (0, []))
    assert ("could take effect twice" in bothends(*BY_FILTER, "--dry-run")) is is_left_out
    bothends("dead", "redrive", str(letter), "--detach", "--yes")
    assert taken(shelf) == [letter]


@pytest.mark.slow
def test_dead_letters_that_are_left_out_do_not_use_up_the_limit(bothends, shelf):
    """The command says to run it again for the rest, which would otherwise select the same ones for ever."""
    numbers = [shelf.letter(f"m{n}", None, reason="maybe_handled" if n < 3 else "handler_error") for n in range(6)]
    done = bothends.json(*BY_FILTER, "--limit", "2")
    assert taken(shelf) == numbers[3:5]
    assert (done["left_out"], done["more"]) == (3, True)


@pytest.mark.slow
def test_a_dead_letter_that_is_overtaken_during_the_question_is_left_out(bothends, shelf, monkeypatch):
    shelf.letter("m1", b"brie")
    monkeypatch.setattr("bothends.cli.dead_redrive.ask", lambda question, yes: key_goes_on(b"brie"))
    assert "none redriven" in bothends("dead", "redrive", "--consumer", "stock", "--detach")
    assert taken(shelf) == []


@pytest.mark.slow
def test_an_event_with_a_sequence_number_is_not_left_out(bothends, shelf, project):
    """A version that waited in vain is followed in the log by the earlier version that it needs."""
    (project / "shop.py").write_text(SHOP.replace("topic=", 'sequence="n", topic=').replace('sku: str = "a"', "n: int"))
    key_goes_on(b"brie")
    letter = shelf.letter("m1", b"brie", reason="sequence_gap")
    bothends(*BY_FILTER)
    assert taken(shelf) == [letter]


@pytest.mark.slow
def test_an_event_without_a_sequence_number_can_overtake_one_with_it(bothends, shelf, project):
    cancelled = """
@event("order.cancelled", key="order_id", topic="orders.events")
@dataclass(frozen=True)
class OrderCancelled:
    order_id: str

stock.handle(OrderCancelled)(lambda order: None)
"""
    numbered = SHOP.replace("topic=", 'sequence="n", topic=').replace('sku: str = "a"', "n: int")
    (project / "shop.py").write_text(numbered + cancelled)
    key_goes_on(b"brie")
    letter = shelf.letter("m1", b"brie", reason="permanent")
    assert bothends.json(*BY_FILTER)["overtaken_ids"] == [letter]
    assert taken(shelf) == []


@pytest.mark.slow
def test_a_rejected_event_whose_key_has_continued_is_published_only_on_purpose(bothends, shelf):
    shelf.held(1, "dead", key=b"brie")
    shelf.held(2, "dead", key=b"feta")
    shelf.held(3, "dead", key=None)
    shelf.sql("update {s}.held set passed = true where seq <> 2")
    requested = "select seq from {s}.held where owner_request = 'retry' order by seq"
    said = bothends("dead", "redrive", "--outbox", "--yes")
    assert shelf.sql(requested) == [(2,), (3,)]
    assert "left out: 1 dead event" in said
    assert bothends.json("dead", "redrive", "1", "--outbox", "--dry-run")["total"] == 1
    bothends("dead", "redrive", "--outbox", "--include-overtaken", "--yes")
    assert shelf.sql(requested) == [(1,), (2,), (3,)]


@pytest.mark.slow
def test_a_filter_does_not_accept_the_loss_of_events(bothends, shelf):
    letter = shelf.letter("m1", None, reason="outcome_unknown")
    shelf.sql("update {s}.dead_letters set error = 'EventsNotEmittedAgain: this attempt lacks events'")
    done = bothends.json(*BY_FILTER, "--include-overtaken")
    assert (taken(shelf), done["left_out"], done["incomplete_ids"]) == ([], 1, [letter])
    assert "could lose events" in bothends(*BY_FILTER, "--dry-run")
    bothends("dead", "redrive", str(letter), "--detach", "--yes")
    assert taken(shelf) == [letter]
