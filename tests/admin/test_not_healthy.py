"""``health`` finds losses and standstills that leave no backlog to count."""

from typing import Any

import pytest

from bothends.admin import health, lag, status
from bothends.brokers.contract import Lag, TopicState
from bothends.stores.steps import run
from tests.admin.shelf import Shelf


def test_a_delayed_event_is_due_and_no_relay_is_alive(shelf: Shelf) -> None:
    for seq, age_s in enumerate((-3_600.0, 3_600.0)):
        assert health.of_outbox("orders", shelf.run(status.outbox_status(shelf.admin))) == []
        shelf.sql(
            "insert into {s}.delayed (seq, lane, id, source, type, topic, time, version, deliver_at) "
            "values (:seq, 1, 'e', 'orders', 'order.due', 'orders.events', '', 1, {ago:age_s})",
            seq=seq,
            age_s=age_s,
        )
    [finding] = health.of_outbox("orders", shelf.run(status.outbox_status(shelf.admin)))
    assert "bothends relay" in finding.fix


@pytest.mark.parametrize(("position", "lost"), [(3, True), (12, True), (10, False), (-1, False)])
def test_the_broker_no_longer_has_the_position(shelf: Shelf, position: int, lost: bool) -> None:
    class Emptied:
        def lag(self, *_: object) -> list[Lag]:
            return [Lag("orders.events", 0, position, 10, 10)]

        def topic(self, _: str) -> TopicState:
            return TopicState("ok", 1)

    broker: Any = Emptied()
    shelf.consumer()
    shelf.sql("update {s}.consumers set seen_at = {ago:age_s}", age_s=3_600.0)
    [consumer] = shelf.run(status.consumer_status(shelf.admin))
    consumer["long_runs"] = []
    lag._add_lag(consumer, lag.BrokerReading(broker, [consumer]), [], patience_s=60)
    assert ["consumers reset" in finding.fix for finding in health.of_consumer(consumer)] == [True] * lost


def test_a_lost_topic_is_still_reported_after_a_rename(shelf: Shelf) -> None:
    number = shelf.consumer()
    for id in ("first", "second"):
        shelf.run(shelf.store.inbox.reads(number, "broker", {"orders.events": id}))
    shelf.sql("update {s}.consumers set name = 'inventory.new', former = :former", former='["inventory.stock"]')
    [finding] = health.of_consumer(shelf.run(status.consumer_status(shelf.admin))[0])
    assert "was deleted" in finding.what


@pytest.mark.parametrize(("age_s", "crashing"), [(86_400.0, True), (-1.0, False)])
def test_an_inbox_row_from_before_the_crashes_does_not_mean_that_they_are_over(
    shelf: Shelf, age_s: float, crashing: bool
) -> None:
    """A consumer with ``inbox=False`` may have such a row from an earlier release, and runs the message all the same."""
    run(
        shelf.store.inbox.mark_start(shelf.consumer(), "dead", '[["orders", "poison"]]', alone=True, crashes=1),
        shelf.connection,
    )
    shelf.inbox("poison", "p", age_s=age_s)
    [consumer] = shelf.run(status.consumer_status(shelf.admin))
    assert [one.kind for one in health.of_consumer(consumer)] == ["crashing"] * crashing
