"""Overtaken: judged by the broker's log and the inbox, within a bound; what was not seen counts as overtaken."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from bothends.admin.dead_letters import letters
from bothends.brokers import open_broker
from bothends.brokers.contract import Broker, Outgoing
from bothends.engine.repairs.dead_letters import DeadLetterFilter
from bothends.engine.repairs.redrive import find_overtaken
from bothends.errors import Blame, PositionLost, PublishError
from bothends.message import RecordPosition
from tests.admin.shelf import Shelf
from tests.waiting import HANG_S

TOPIC = "orders.events"


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[Broker]:
    found = open_broker(f"embedded:///{tmp_path / 'log.db'}")
    found.create_topic(TOPIC, 1)
    yield found
    found.close()


def publish(broker: Broker, *records: tuple[bytes, str | None]) -> None:
    """(key, id) each; without an id: a foreign format."""
    publisher = broker.publisher("test")
    publisher.send(
        1,
        [
            Outgoing(
                TOPIC, key, b"{}", [("ce_id", id_.encode()), ("ce_source", b"orders"), ("ce_type", b"paid")] if id_ else []
            )
            for key, id_ in records
        ],
    )
    assert [report.failures for report in publisher.close(HANG_S)] == [{}]


def judged(shelf: Shelf, broker: Broker | None, **more: int) -> tuple[list[str], list[str], int]:
    found = shelf.run(letters(shelf.admin, DeadLetterFilter()))
    overtaken = shelf.run(find_overtaken(shelf.admin, lambda _: broker, found, **more))
    ready = [x.message_id for x in found if x.id not in overtaken]
    return ready, [x.message_id for x in found if x.id in overtaken], len(overtaken.unsure)


def test_only_what_was_processed_later_overtakes(shelf: Shelf, broker: Broker) -> None:
    publish(broker, (b"k1", "a1"), (b"k2", "b1"), (b"k3", "c1"), (b"k1", "a2"), (b"k2", "b2"), (b"other", "d1"))
    for offset, (id_, key) in enumerate([("a1", b"k1"), ("b1", b"k2"), ("c1", b"k3")]):
        shelf.letter(id_, key, offset=offset)
    shelf.inbox("a2", "p")  # processed: a1 runs late
    shelf.inbox("b2", "d")  # dead itself: b1 does not
    broker.set_position("inventory.stock", RecordPosition(TOPIC, 0, 6))
    assert judged(shelf, broker) == (["b1", "c1"], ["a1"], 0)


def test_what_the_group_has_not_reached_does_not_overtake(shelf: Shelf, broker: Broker) -> None:
    publish(broker, (b"k1", "a1"), (b"k1", "a2"))
    shelf.letter("a1", b"k1", offset=0)
    broker.set_position("inventory.stock", RecordPosition(TOPIC, 0, 1))
    assert judged(shelf, broker) == (["a1"], [], 0)


def test_a_held_key_is_ready_without_a_look(shelf: Shelf) -> None:
    shelf.letter("a1", b"k1")
    shelf.block(b"k1", "held")
    shelf.letter("b1", None)  # without a key there is no order to lose
    assert judged(shelf, None) == (["a1", "b1"], [], 0)


def test_a_key_that_a_later_dead_letter_holds_may_have_passed_an_earlier_one(shelf: Shelf, broker: Broker) -> None:
    publish(broker, (b"k1", "a1"), (b"k1", "a2"), (b"k1", "a3"))
    shelf.letter("a1", b"k1", offset=0, reason="permanent")
    shelf.inbox("a2", "p")
    shelf.letter("a3", b"k1", offset=2)
    shelf.block(b"k1", "held")
    broker.set_position("inventory.stock", RecordPosition(TOPIC, 0, 3))
    assert judged(shelf, broker) == (["a3"], ["a1"], 0)


def test_what_was_processed_beyond_the_stored_position_overtakes(shelf: Shelf, broker: Broker) -> None:
    publish(broker, (b"k1", "a1"), (b"slow", "b1"), (b"k1", "a2"))
    shelf.letter("a1", b"k1", offset=0)
    shelf.inbox("a2", "p")
    broker.set_position("inventory.stock", RecordPosition(TOPIC, 0, 1))
    assert judged(shelf, broker) == ([], ["a1"], 0)


def test_an_old_dead_letter_whose_records_have_expired_casts_no_doubt_on_newer_ones(shelf: Shelf, broker: Broker) -> None:
    publish(broker, (b"k1", "a1"), (b"x", "x1"), (b"k2", "b1"), (b"x", "x2"))
    shelf.letter("a1", b"k1", offset=0)
    shelf.letter("b1", b"k2", offset=2)
    broker.set_position("inventory.stock", RecordPosition(TOPIC, 0, 4))
    broker.trim(TOPIC, partition=0, before=2)
    assert judged(shelf, broker) == (["b1"], ["a1"], 1)


def test_a_dead_letter_counts_as_overtaken_without_a_broker_or_beyond_the_bound(shelf: Shelf, broker: Broker) -> None:
    publish(broker, *[(b"x", f"x{n}") for n in range(2500)])
    shelf.letter("a1", b"k1", offset=0)
    assert judged(shelf, None) == ([], ["a1"], 1)
    broker.set_position("inventory.stock", RecordPosition(TOPIC, 0, 2500))
    assert judged(shelf, broker, read_max=1000) == ([], ["a1"], 1)
    assert judged(shelf, broker) == (["a1"], [], 0)


def test_a_foreign_message_behind_the_position_was_settled(shelf: Shelf, broker: Broker) -> None:
    publish(broker, (b"k1", "a1"), (b"k1", None))
    shelf.letter("a1", b"k1", offset=0)
    broker.set_position("inventory.stock", RecordPosition(TOPIC, 0, 2))
    assert judged(shelf, broker) == ([], ["a1"], 0)


def test_an_ignored_event_does_not_overtake(shelf: Shelf, broker: Broker) -> None:
    publish(broker, (b"k1", "a1"), (b"k1", "a2"))
    shelf.letter("a1", b"k1", offset=0)
    broker.set_position("inventory.stock", RecordPosition(TOPIC, 0, 2))
    number = shelf.consumer("inventory.stock")
    shelf.run(shelf.store.inbox.saw(number, "ignored", ["paid"]))
    assert judged(shelf, broker) == (["a1"], [], 0)
    shelf.run(shelf.store.inbox.saw(number, "received", ["paid"]))  # it may have been handled, and purged
    assert judged(shelf, broker) == ([], ["a1"], 0)


def test_a_broker_that_fails_leaves_it_unsure(shelf: Shelf, broker: Broker, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise PublishError("no leader", blame=Blame.TOPIC, reason="no_leader")

    shelf.letter("a1", b"k1", offset=0)
    monkeypatch.setattr(broker, "lag", fail)
    assert judged(shelf, broker) == ([], ["a1"], 1)


def test_records_that_have_expired_make_it_unsure(shelf: Shelf, broker: Broker, monkeypatch: pytest.MonkeyPatch) -> None:
    publish(broker, (b"k1", "a1"), (b"k2", "b1"), (b"k1", "a2"), (b"k2", "b2"))
    shelf.letter("a1", b"k1", offset=0)
    shelf.letter("b1", b"k2", offset=1)
    shelf.inbox("b2", "p")
    broker.set_position("inventory.stock", RecordPosition(TOPIC, 0, 4))
    read, lag = broker.read, broker.lag

    def read_from_3(_: Broker, topic: str, *, offset: int, **more: int) -> object:
        if offset < 3:
            raise PositionLost(topic, 0, position=offset, low=3, high=4)
        return read(topic, offset=offset, **more)

    monkeypatch.setattr(type(broker), "read", read_from_3)
    assert judged(shelf, broker) == ([], ["a1", "b1"], 2), "they expire while they are read"
    monkeypatch.setattr(type(broker), "lag", lambda _, *given: [one._replace(low=3) for one in lag(*given)])
    assert judged(shelf, broker) == ([], ["a1", "b1"], 1)


def test_a_topic_that_was_deleted_may_have_had_later_events(shelf: Shelf, broker: Broker) -> None:
    publish(broker, (b"k1", "a1"), (b"k1", "a2"))
    shelf.letter("a1", b"k1", offset=0)
    shelf.inbox("a2", "p")
    shelf.sql("update {s}.dead_letters set record_log = :log", log=broker.topic_ids([TOPIC])[TOPIC])
    broker.delete_topic(TOPIC)
    assert judged(shelf, broker) == ([], ["a1"], 1)
    broker.create_topic(TOPIC, 1)
    publish(broker, (b"other", "b1"))
    broker.set_position("inventory.stock", RecordPosition(TOPIC, 0, 1))
    assert judged(shelf, broker) == ([], ["a1"], 1)


@pytest.mark.parametrize("is_reset", [True, False], ids=["reset", "expired"])
def test_a_position_before_the_dead_letter_limits_nothing(shelf: Shelf, broker: Broker, is_reset: bool) -> None:
    publish(broker, (b"k1", "a1"), (b"x", "x1"), (b"x", "x2"), (b"k1", "a2"))
    shelf.letter("a1", b"k1", offset=0)
    shelf.inbox("a2", "p")
    if is_reset:
        broker.set_position("inventory.stock", RecordPosition(TOPIC, 0, 0))
    assert judged(shelf, broker) == ([], ["a1"], 0)
    assert judged(shelf, broker, read_max=2) == ([], ["a1"], 1)
    broker.trim(TOPIC, partition=0, before=4)
    assert judged(shelf, broker) == ([], ["a1"], 1)
