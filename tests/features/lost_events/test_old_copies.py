"""The inbox has forgotten ``a1``. Only an old copy of it is held back; what an operator or a release asks for runs."""

from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest

from bothends import Permanent
from bothends.brokers import open_broker
from bothends.message import RecordPosition
from tests.features.lost_events.conftest import on_both_stores
from tests.waiting import until

pytestmark = pytest.mark.slow


def purge(ends):
    ends.sql("delete from {s}.inbox where state = 'p'")
    ends.sql("update {s}.consumers set purged_until = {unix}")


@pytest.fixture
def forgetful(ends):
    ends.start()
    ends.add("a1")
    until(ends.effects)
    ends.stop("stock")
    purge(ends)
    return ends


def set_position(ends, offset):
    """As a crash or a restore leaves it."""
    with closing(open_broker(ends.broker)) as broker:
        [lag] = [one for one in broker.lag(ends.name, [ends.topic]) if one.high]
        broker.set_position(ends.name, RecordPosition(ends.topic, lag.partition, offset))


def test_a_first_delivery_runs_however_old_it_is(forgetful):
    forgetful.add("a2")
    forgetful.published()
    purge(forgetful)
    forgetful.start("stock")
    assert until(lambda: forgetful.effects()[1:] or forgetful.dead()) == ["a2"]


def test_a_repeat_after_a_crash_is_dropped(forgetful):
    ends = forgetful
    ends.start("stock")
    ends.add("a2")
    until(lambda: "a2" in ends.effects())
    with ends.stopped("stock"):
        set_position(ends, 1)
    ends.add("a3")
    until(lambda: "a3" in ends.effects())
    assert (ends.effects(), ends.dead()) == (["a1", "a2", "a3"], [])


@pytest.mark.parametrize("start", ["earliest", datetime.now(UTC) - timedelta(days=1)], ids=["earliest", "a time"])
def test_a_new_consumer_reads_from_its_start(forgetful, start):
    forgetful.consume("tally", anew=False, start=start)
    forgetful.start("stock")
    assert until(lambda: forgetful.effects("tally") or forgetful.dead()) == ["a1"]


def test_a_redriven_message_runs_although_the_inbox_has_forgotten_it(ends):
    failures = [Permanent("not yet")]

    def fail_once(order):
        if failures:
            raise failures.pop()

    ends.consume(before=fail_once)
    ends.start()
    ends.add("a1")
    until(ends.dead)
    purge(ends)
    ends("dead", "redrive", "1", "--service", "stock", "--yes")
    assert until(ends.effects) == ["a1"]


@on_both_stores
def test_a_reset_backwards_runs_it_again_and_says_so_before(forgetful):
    ends, reset = forgetful, ("consumers", "reset", forgetful.name, "--to", "earliest")
    assert "1 may have been purged from the inbox and would take effect again" in " ".join(ends(*reset, "--dry-run").split())
    counts = ends.json(*reset, "--yes")
    assert (counts["again"], counts["forgotten"], counts["doubtful"]) == (1, 1, 0)
    ends.start("stock")
    assert until(lambda: ends.effects()[1:] or ends.dead()) == ["a1"]


@on_both_stores
@pytest.mark.parametrize(("command", "position"), [("topics recover", 99), ("topics recover", 0), ("consumers reset", 99)])
def test_after_the_position_was_lost_an_old_copy_is_a_dead_letter(forgetful, command, position):
    ends = forgetful
    ends.add("a2")
    ends.published()
    ends.stop()
    set_position(ends, position)
    if command == "topics recover":
        ends("topics", "recover", "--yes")
    else:
        counts = ends.json("consumers", "reset", ends.name, "--to", "earliest", "--yes")
        assert (counts["again"], counts["forgotten"], counts["doubtful"]) == (1, 0, 1)
    ends.start()
    until(lambda: "a2" in ends.effects())
    assert (ends.effects(), ends.dead()) == (["a1", "a2"], [("a1", "maybe_handled")])


def test_a_recovery_leaves_the_backlog_of_a_consumer_without_an_inbox_alone(ends):
    ends.consume(inbox=False)
    ends.start()
    ends.add("a1", "a2")
    until(lambda: len(ends.effects()) == 2)
    ends.stop()
    set_position(ends, 1)  # as if it had stopped before ``a2``
    ends.sql("delete from effects where n > 0")
    ends("topics", "recover", "--yes")
    ends.start()
    assert until(lambda: ends.effects()[1:] or ends.dead()) == ["a2"]


def leave_a_backlog(ends):
    """The worker has read a later message, as one does that is stopped in the midst of its backlog."""
    ends.start("shop")
    ends.published()
    ends.stop()
    ends.sql("update {s}.meta set value = cast({unix} as text) where name like 'received:%'")
    ends("topics", "recover", "--yes")


@pytest.mark.parametrize("broker", ["memqueue"])
def test_a_recovery_leaves_alone_what_waits_in_a_queue_from_before_its_handler(ends):
    ends.start()
    ends.add("a1")
    ends.compared()
    ends.stop()
    ends.add("n1", type="Noted")
    leave_a_backlog(ends)
    ends.consume(types=["Placed", "Noted"])
    ends.start()
    until(lambda: "n1" in ends.effects() or ends.dead())
    assert ends.dead() == []


@pytest.mark.parametrize("broker", ["memqueue"])
def test_after_a_recovery_a_backlog_whose_handler_has_left_is_not_missing(ends):
    ends.consume(types=["Placed", "Noted"])
    ends.start()
    ends.add("a1")
    ends.compared()
    ends.stop()
    ends.add("n1", type="Noted")
    leave_a_backlog(ends)
    ends.consume()
    ends.start()
    ends.compared()
    assert ends.missing() == []
