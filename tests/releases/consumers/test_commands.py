"""Commands see a carried-over consumer as its worker does."""

import json
from contextlib import closing

import pytest

from bothends.brokers import open_broker
from bothends.core.content_hash import content_hash
from bothends.message import RecordPosition
from bothends.stores.meta import carried_over_row
from bothends.stores.steps import run
from tests.releases.consumers.conftest import append, body

SHOP = """
from dataclasses import dataclass
from bothends import ForeignJson, Service, event

@event("order.placed", topic="t")
@dataclass(frozen=True)
class Placed:
    order: str

inventory = Service("inventory")
stock = inventory.consumer("stock", format=ForeignJson(id=ForeignJson.POSITION, type="order.placed"))
stock.handle(Placed)(lambda order, ctx: None)
"""


@pytest.fixture
def notes(project, shelf):
    """Leaves one handled record and two unread retries. Returns a function that counts the notes."""
    (project / "shop.py").write_text(SHOP)
    store, connection, topics = shelf.store, shelf.connection, ["t", "t.retry"]
    numbers = [
        run(store.inbox.register(name=name, service="inventory", owner="", start_at="earliest", topics=topics), connection).id
        for name in ("inventory.stock", "inventory.gone")
    ]
    for number in numbers:
        connection.execute(
            store.admin.change(
                "insert into {s}.meta (name, value) values (:name, :value)",
                name=carried_over_row(number),
                value=json.dumps(topics),
            )
        )
    connection.execute(
        store.admin.change(
            "insert into {s}.inbox (consumer, source, id, hash) values (:consumer, 'topic:t', 't:0:0', :hash)",
            consumer=numbers[0],
            hash=content_hash(body("a")),
        )
    )
    with closing(open_broker(f"embedded:///{project}/events.db")) as broker:
        for topic, count in zip(topics, (1, 3), strict=True):
            broker.create_topic(topic, 1)
            for _ in range(count):
                append(broker, topic, "a")
            broker.set_position("inventory.stock", RecordPosition(topic, 0, 1))
    return lambda: len(connection.execute(store.admin.sql("select 1 from {s}.meta where name like 'carried_over:%'")).rows)


def test_the_lag_counts_unread_retries(bothends, notes):
    lags = {one["consumer"]: one["lag"] for one in bothends.json("status")["consumers"]}
    assert lags["inventory.stock"] == 2


def test_a_reset_foresees_the_copies(bothends, notes):
    effect = bothends.json("consumers", "reset", "stock", "--to", "earliest", "--dry-run")
    assert (effect["again"], effect["dropped"]) == (0, 1)


def test_the_trace_of_a_key_has_the_ids_of_the_inbox(bothends, notes):
    assert '"t:0:0"' in bothends("trace", "--key", "a", "--json")


def test_a_forgotten_consumer_leaves_no_note(bothends, notes):
    bothends("consumers", "forget", "inventory.gone", "--yes", "--unhandled")
    assert notes() == 1


def test_forget_counts_unread_retries_and_does_not_drop_them_unasked(bothends, notes):
    assert bothends.json("consumers", "forget", "inventory.gone", "--dry-run")["retries"] == 3
    bothends("consumers", "forget", "inventory.gone", "--yes", status=2)
    assert "3 unread messages in its retry topics" in bothends.err
    assert notes() == 2
