"""Topics: what events of an outbox wait for, on each database."""

from pathlib import Path

from bothends import Service
from bothends.admin import topics
from bothends.stores.operations.outbox_counts import count_by_topic
from tests.admin.shelf import Shelf


def test_an_empty_outbox_waits_for_nothing(shelf: Shelf) -> None:
    assert shelf.run(count_by_topic(shelf.admin)) == {}


def test_unpublished_held_and_delayed_events_are_counted_and_dead_ones_are_not(shelf: Shelf) -> None:
    shelf.outbox(2, topic="a")
    shelf.held(101, "unavailable", topic="a")
    shelf.held(102, "behind", topic="b")
    shelf.held(103, "dead", topic="c", key=b"k2")
    shelf.sql(
        "insert into {s}.delayed (seq, lane, id, source, type, topic, time, version, deliver_at) "
        "values (104, 0, 'd', 'inventory', 't', 'd', 't', 1, {now})"
    )
    assert shelf.run(count_by_topic(shelf.admin)) == {"a": 3, "b": 1, "d": 1}


def test_a_service_has_its_own_topics_and_what_is_nobodys() -> None:
    orders, billing = Service("orders"), Service("billing")
    found = topics.uses(orders, {"orders.events": 1, "billing.events": 2, "free": 3}, [billing])
    assert {topic: use.needed for topic, use in found.items()} == {"free": True, "orders.events": True}
    assert found["free"].by == "3 waiting events"
    assert found["orders.events"].by == "1 waiting event"
    assert topics.uses(orders, {}, [billing]) == {
        "orders.events": topics.TopicUsage("any events that do not specify a topic", False)
    }


def test_a_declared_topic_with_waiting_events_says_both() -> None:
    orders = Service("orders")
    orders.consumer("audit", topic="orders.log")
    assert topics.uses(orders, {"orders.log": 7})["orders.log"].by == "read by orders.audit, 7 waiting events"


def test_dead_letters_need_their_topic() -> None:
    orders = Service("orders")
    orders.consumer("audit", topic="orders.log", dead_letter_topic="orders.dead")
    assert topics.uses(orders, {})["orders.dead"] == topics.TopicUsage("dead letters of orders.audit", True)


def test_an_event_whose_topic_is_computed_is_not_taken_for_one_without_a_topic(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text("shop = 1")
    (tmp_path / "events.py").write_text(
        "@event('a', topic=f'{MARKET}.orders')\nclass A: ...\n@event('b', topic='b.events')\nclass B: ...\n"
        "@event('c')\nclass C: ...\n"
    )
    (tmp_path / "web.py").write_text("from shop import shop\nfrom events import A, B, C")
    assert topics.find_events_in_source_files({"shop": str(tmp_path / "shop.py")}) == {"b": "b.events", "c": None}


def test_the_files_of_another_application_add_no_topics(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text("shop = Service('shop')\n@event('a', topic='a')\nclass A: ...")
    (tmp_path / "billing.py").write_text(
        "from bothends import Service\nimport shop\nbilling = Service('billing')\n@event('b', topic='b')\nclass B: ..."
    )
    (tmp_path / "billing_web.py").write_text("from shop import A\nfrom billing import B, billing")
    (tmp_path / "web.py").write_text("from shop import A, shop\n@event('c', topic='c')\nclass C: ...")
    assert topics.find_events_in_source_files({"shop": str(tmp_path / "shop.py")}) == {"a": "a", "c": "c"}
