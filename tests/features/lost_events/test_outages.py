"""A consumer that was away for longer than its inbox keeps rows can still name a loss of that time, and have it repaired."""

from contextlib import closing
from datetime import timedelta

import pytest

from bothends.admin.purge import PurgeStatistics, purge_inbox
from bothends.features.lost_events import resend_rows
from tests.features.lost_events.conftest import on_both_stores
from tests.waiting import until

pytestmark = pytest.mark.slow

DAY_S = 86_400.0


@pytest.fixture
def back(ends, monkeypatch):
    """x0 was handled 20 days ago, a1 was lost 15 days ago, and b1 has just been handled. The inbox keeps rows for ten days."""
    ends.consume(inbox_keep=timedelta(days=10))
    ends.start()
    ends.add("x0")
    ends.add("a1", lost=True)
    ends.compared()
    ends.stop("stock")
    ends.sql("update {s}.consumers set started_at = {earlier:started_at}", by=30 * DAY_S)
    ends.sql("update {s}.inbox set changed_at = {earlier:changed_at}", by=20 * DAY_S)
    ends.sql("update {s}.manifests set since = since - :by", by=15 * DAY_S)
    plain = resend_rows.added_at
    monkeypatch.setattr(resend_rows, "added_at", lambda row: plain(row) - 15 * DAY_S)
    ends.add("b1")
    ends.start("stock")
    until(lambda: "b1" in ends.effects())
    ends.compared()
    return ends


def purge(ends):
    with closing(ends.stores[1].connect()) as connection:
        purge_inbox(connection, ends.stores[1].admin, 1, ends.name, 10 * DAY_S, grace_s=0.0, purged=PurgeStatistics())
    return sorted(id for (id,) in ends.sql("select id from {s}.inbox"))


def repaired(ends):
    ends.repair()
    until(lambda: ends.dead() or "a1" in ends.effects())
    assert (ends.effects(), ends.dead()) == (["x0", "b1", "a1"], [])


@on_both_stores
def test_a_restart_purges_nothing(back):
    back.stop("stock")
    back.start("stock")
    repaired(back)


@on_both_stores
def test_a_purge_waits_for_the_repair(back):
    assert purge(back) == ["b1", "x0"]
    repaired(back)
    back.whole()
    assert purge(back) == ["a1", "b1"]


def test_a_purge_does_not_wait_for_the_repair_for_ever(back):
    back.sql("update {s}.manifests set since = since - :by", by=16 * DAY_S)
    assert purge(back) == ["b1"]
