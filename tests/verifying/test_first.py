"""Copies of ``resend --first`` go ahead of the outbox, and still never run after a later event of their key."""

from contextlib import closing
from datetime import timedelta

import pytest

from tests.verifying.conftest import STORES, on_both_stores
from tests.waiting import until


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
def test_so_does_a_delayed_one(ends):
    ends.start()
    lost, handled, later = add(ends, "a"), add(ends, "b"), add(ends, "a", delay=timedelta(hours=1))
    until(lambda: ends.missing() == [lost] and ends.sql("select 1 from {s}.delayed", 0))
    ends.stop("shop")
    ends.sql("update {s}.delayed set deliver_at = {now}", 0)
    overtaken_by(ends, lost, handled, later)


@on_both_stores
def test_a_copy_that_was_refused_and_is_sent_again_knows_what_has_passed_it(ends):
    ends.start()
    ends.add("a1", lost=True)
    ends.compared()
    with ends.stopped("shop"):
        ends.resend("--first", "--id", "a1")
        ends.sql("update {s}.held set state = 'dead', passed = true, next_at = null where seq < 0", 0)
    ends.add("a2")
    until(ends.effects)
    ends.sql("update {s}.held set owner_request = 'retry' where seq < 0", 0)
    until(lambda: ends.dead() or "a1" in ends.effects())
    assert (ends.dead(), ends.effects()) == ([("a1", "late")], ["a2"])
