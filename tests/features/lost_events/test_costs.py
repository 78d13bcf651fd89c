"""Comparing costs in proportion to what it finds. The rounds are made by hand."""

from contextlib import closing
from unittest.mock import Mock

import pytest

from bothends.base.codecs.manifests import PublishedEventsManifest
from bothends.features.lost_events.inbox_comparison import LostEventDetector
from bothends.stores.lost_events import kept_events, received_manifests
from bothends.stores.steps import run
from bothends.stores.transactions import in_transaction

pytestmark = pytest.mark.slow

MANIFESTS, EVENTS = 10, 1_000


class Backlog:
    """The manifests of many events have come, and none of the events."""

    def __init__(self, ends, connection, monkeypatch, type_, *, has_positions=True):
        self._connection, admin = connection, ends.stores[1].admin
        self.progress = Mock(has_positions=has_positions, **{"caught_up_to.return_value": 0, "began_late.return_value": False})
        self._comparison = LostEventDetector(ends.app.stock.consumers["count"], 1, ends.name, ends.stores[1], self.progress)
        now_s = run(kept_events.now_s(admin), connection) + 1
        received = [
            (
                PublishedEventsManifest(
                    "shop", ends.topic, "outbox", "epoch", number, began=now_s, until=now_s + number, sent=0.0, pages=[]
                ),
                [(now_s, {type_: [f"{number}-{n}" for n in range(EVENTS)]})],
            )
            for number in range(1, MANIFESTS + 1)
        ]
        in_transaction(connection, lambda: received_manifests.receive(admin, 1, received, young_s=60))
        self._compare = Mock(wraps=self._comparison._compare_manifest)
        monkeypatch.setattr(self._comparison, "_compare_manifest", self._compare)

    def rounds(self, count):
        """Returns how many events were looked at."""
        self._compare.reset_mock()
        for _ in range(count):
            self._comparison.compare_round(self._connection, 0.0)
        return self._compare.call_count * EVENTS


@pytest.fixture
def backlog(ends, monkeypatch):
    ends.start("stock")
    ends.stop("stock")
    with closing(ends.stores[1].connect()) as connection:
        yield lambda type_="order.placed", **options: Backlog(ends, connection, monkeypatch, type_, **options)


@pytest.mark.parametrize("why", ["behind", "paused before ignored types", "missing"])
def test_events_that_do_not_come_are_seldom_looked_for(ends, backlog, why):
    found = backlog("order.noted" if "ignored" in why else "order.placed")
    ends.sql("update {s}.consumers set paused = :paused", paused="paused" in why)
    ends.sql("update {s}.manifests set missing = :missing", missing=why == "missing")
    found.progress.caught_up_to.return_value = MANIFESTS * ("paused" in why)
    assert 0 < found.rounds(68) <= 68 * 300


def test_on_queues_events_that_do_not_come_are_looked_for_in_every_fifth_round(backlog):
    found = backlog(has_positions=False)
    assert [bool(found.rounds(1)) for _ in range(11)] == [True, *[False] * 4, True, *[False] * 4, True]
    assert found.progress.caught_up_to.call_count == 10


def test_a_loss_is_told_in_the_round_in_which_it_is_certain(ends, backlog):
    found = backlog()
    found.rounds(2)
    found.progress.caught_up_to.return_value = MANIFESTS
    found.rounds(1)
    assert ends.sql("select cast(sum(count) as int) from {s}.manifests where missing") == [(MANIFESTS * EVENTS,)]


def test_events_that_have_come_meanwhile_are_settled_in_one_look(ends, backlog):
    found = backlog()
    found.rounds(1)
    ends.sql(
        "insert into {s}.inbox (consumer, source, id, hash) select 1, 'shop', e.value, x'' "
        """from {s}.manifests, json_each(cast(pages as text), '$[0][1]."order.placed"') e"""
    )
    assert found.rounds(17) == MANIFESTS * EVENTS
    assert not ends.sql("select 1 from {s}.manifests")
