"""A lost call is named after its task, which its manifest does not tell."""

from dataclasses import make_dataclass

import pytest

from bothends import event
from tests.features.lost_events.conftest import on_both_stores
from tests.features.lost_events.ends import Ends
from tests.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
def one_database(ends, monkeypatch, topic_prefix):
    """Both ends use the producer's database, as tasks do."""
    made = Ends(monkeypatch, topic_prefix, ends.broker, ends.urls[0], ends.urls[0])
    yield made
    made.stop()


@on_both_stores
def test_missing_calls_are_named_while_they_are_kept(one_database):
    ends = one_database
    ends.app.Call = event("django.task", key="key", topic=ends.topic)(make_dataclass("Call", [("key", str), ("id", str)]))
    ends.consume(types=("Placed", "Call"))
    ends.start("shop")
    until(lambda: ends.sql("select 1 from {s}.meta where name = 'keep:shop'"))  # the other's relay publishes this outbox too
    ends.start("stock")
    ends.add("_1", "_2", lost={"_2"}, type="Call", subject="shop.tasks.mail")
    ends.add("_3", lost=True, type="Call", subject="shop.tasks.bill")
    ends.add("a1", lost=True, subject="order.a")
    ends.compared()

    def names():
        return {one["id"]: one["name"] for one in ends.json("missing", "list")["events"]}

    assert names() == {"_2": "shop.tasks.mail", "_3": "shop.tasks.bill", "a1": "order.placed"}
    ends.stop()
    ends.sql("delete from {s}.kept")
    assert names() == {"_2": "django.task", "_3": "django.task", "a1": "order.placed"}
