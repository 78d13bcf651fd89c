"""Copies of ``resend --first`` go ahead of the outbox, and still never run after a later event of their key."""

from contextlib import closing
from datetime import timedelta

import pytest

from bothends.base.codecs import resent
from bothends.base.codecs.cloudevents import unpack_headers
from tests.features.lost_events.conftest import STORES, on_both_stores
from tests.waiting import until

pytestmark = pytest.mark.slow


def add(ends, key, **options):
    with closing(ends.stores[0].connect()) as connection:
        connection.begin()
        id = ends.app.shop.outbox.add(connection.driver, ends.app.Placed(key, ""), **options)
        ends.lose.update([id] if key == "a" and not ends.lose else [])
        connection.commit()
    return id


def overtaken_by(ends, lost, handled, later):
    """Acts as if a relay had died between publishing ``later`` and keeping it: both the inbox and the outbox have it."""
    ends.sql("update {s}.inbox set id = :later, hash = :none where id = :handled", later=later, handled=handled, none=b"")
    ends.resend("--first", "--id", lost)
    ends.start("shop")
    until(lambda: ends.dead() or lost in ends.effects())
    assert (ends.dead(), ends.effects()) == ([(lost, "late")], [handled])


@pytest.mark.parametrize("store", STORES[:1])
@pytest.mark.parametrize("source", ["poll", "wal", "message"])
def test_an_event_that_a_killed_relay_has_published_and_not_kept_overtakes_the_copy(ends, source):
    ends.produce(relay_source=source)
    ends.start()
    until(lambda: ends.sql("select 1 from {s}.relays where source = :source", 0, source=source))
    lost, handled = add(ends, "a"), add(ends, "b")
    until(lambda: ends.missing() == [lost])
    ends.stop("shop")
    overtaken_by(ends, lost, handled, add(ends, "a"))


@on_both_stores
def test_a_delayed_event_that_a_killed_relay_has_published_overtakes_the_copy(ends):
    ends.start()
    lost, handled, later = add(ends, "a"), add(ends, "b"), add(ends, "a", delay=timedelta(hours=1))
    until(lambda: ends.missing() == [lost] and ends.sql("select 1 from {s}.delayed", 0))
    ends.stop("shop")
    ends.sql("update {s}.delayed set deliver_at = {now}", 0)
    overtaken_by(ends, lost, handled, later)


@on_both_stores
@pytest.mark.parametrize("purged", [False, True])
def test_a_copy_that_was_refused_and_is_sent_again_knows_what_has_passed_it(ends, purged):
    ends.start()
    ends.add("a1", lost=True)
    ends.compared()
    with ends.stopped("shop"):
        ends.resend("--first", "--id", "a1")
        ends.sql("update {s}.held set state = 'dead', passed = true, next_at = null where seq < 0", 0)
    ends.add("a2")
    until(ends.effects)
    if purged:
        ends.published()
        ends.sql("delete from {s}.kept where manifest is not null", 0)
    ends.sql("update {s}.held set owner_request = 'retry' where seq < 0", 0)
    until(lambda: ends.dead() or "a1" in ends.effects())
    assert (ends.dead(), ends.effects()) == ([("a1", "late")], ["a2"])


@on_both_stores
def test_an_event_that_is_published_while_the_operator_reads_the_question_overtakes_the_copy(ends, monkeypatch):
    def read_the_question(*_):
        ends.add("a2")
        until(ends.effects)
        ends.published()
        ends.stop("shop")

    ends.start()
    ends.add("a1", lost=True)
    ends.compared()
    monkeypatch.setattr("bothends.cli.lost_events.outbox.ask", read_the_question)
    ends.resend("--first", "--id", "a1")
    ends.start("shop")
    until(lambda: ends.dead() or "a1" in ends.effects())
    assert (ends.dead(), ends.effects()) == ([("a1", "late")], ["a2"])


def test_a_refused_copy_of_a_busy_key_does_not_run_after_the_other_copies(ends):
    ids = [f"a{n:03}" for n in range(300)]
    ends.start()
    ends.add(*ids, lost=True)
    ends.compared()
    with ends.stopped("shop"):
        ends.resend("--first", "--since", "1h")
        held = ends.sql("select seq, headers from {s}.held where type = '' order by seq", 0)
        seq = next(seq for seq, headers in held if not resent.find(unpack_headers(headers)).probe)
        ends.sql("update {s}.held set state = 'dead', passed = true, next_at = null where seq = :seq", 0, seq=seq)
    until(lambda: len(ends.effects()) == 299)
    ends("dead", "redrive", "--outbox", "--service", "shop", "--yes", "--", str(seq))
    until(lambda: ends.dead() or len(ends.effects()) == 300)
    assert (ends.dead(), ends.effects()) == ([("a000", "late")], ids[1:])
