"""Operators' commands and workers on a broker that has queues, and no positions."""

import sqlite3
import threading
import uuid
from contextlib import closing, contextmanager
from datetime import UTC, datetime

import pytest

from bothends import ConfigError, ForeignJson, Service
from bothends.admin import health, status
from bothends.admin.console import console
from bothends.brokers import open_broker
from bothends.brokers.contract import DatabaseId, Outgoing
from bothends.brokers.queue.contract import ConsumerQueueId
from bothends.brokers.queue.memory import MemoryQueueServer
from bothends.brokers.queue.subscription import check_consumer
from bothends.engine.worker import Worker
from bothends.errors import Blame, PublishError
from bothends.features import wiring
from bothends.features.wiring import status_hooks
from bothends.service.application import load
from bothends.stores import open_store
from bothends.testing.conformance.bench import ManualRelay
from bothends.testing.conformance.members import publish
from tests.admin.shelf import Shelf
from tests.cli.conftest import SHOP
from tests.cli.test_limits import wait
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

TOPIC = "orders.events"
PLACE = ConsumerQueueId("inventory.stock", TOPIC)


@pytest.fixture
def broker(bothends, project, monkeypatch):
    url = f"memqueue://{uuid.uuid4().hex}"
    monkeypatch.setenv("BOTHENDS_BROKER_URL", url)
    bothends("schema", "apply")
    with closing(sqlite3.connect("shop.db")) as db:
        db.execute("create table seen (id)")
    with closing(open_broker(url)) as broker:
        yield broker


def send(broker, *numbers):
    publish(
        broker,
        [
            Outgoing(
                TOPIC,
                b"k",
                b'{"order_id": "%d"}' % n,
                [("ce_specversion", b"1.0"), ("ce_id", b"m%d" % n), ("ce_source", b"orders"), ("ce_type", b"order.created")],
            )
            for n in numbers
        ],
    )


def seen():
    with closing(sqlite3.connect("shop.db", timeout=HANG_S)) as db:
        return [int(id) for (id,) in db.execute("select id from seen order by rowid")]


def worker_of(broker, consumer=None, **options):
    return Worker(consumer or load("shop").declared()[0], open_store("sqlite:///shop.db"), broker, features=wiring, **options)


@contextmanager
def working(broker, **options):
    stop = threading.Event()
    thread = threading.Thread(target=worker_of(broker, **options).run, args=(stop, threading.Event()))
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join(HANG_S)


def handle(broker, *numbers):
    send(broker, *numbers)
    with working(broker):
        until(lambda: numbers[-1] in seen())


def findings():
    with console(None) as found:
        return {one.kind: one.what for one in health.findings(status.read(found, None, status_hooks()), status_hooks())}


def lag(bothends):
    return bothends.json("status")["consumers"][0]["lag"]


def test_topics_create_makes_the_queue_and_a_worker_empties_it(bothends, broker):
    assert [row["state"] for row in bothends.json("topics", "check", status=1) if row["needed"]] == ["missing", "missing"]
    assert bothends.json("topics", "create")["created"] == [TOPIC, f"the queue of inventory.stock for {TOPIC}"]
    assert bothends.json("topics", "create")["created"] == []
    bothends("topics", "check")
    send(broker, 1, 2, 1)
    assert (lag(bothends), list(findings())) == (3, ["no_worker"])
    handle(broker, 3)
    assert (seen(), lag(bothends), findings()) == ([1, 2, 3], 0, {})


def test_resources_are_listed_without_making_them(bothends, broker, monkeypatch):
    assert f"queue inventory.stock {TOPIC}\n  topic = {TOPIC}" in bothends("topics", "resources")
    assert broker.topic(TOPIC).state == "missing"
    monkeypatch.setenv("BOTHENDS_BROKER_URL", "memory://log")
    bothends("topics", "resources", status=2)
    assert "needs only its topics" in bothends.err


def test_a_topic_without_the_consumers_queue_is_red_before_the_first_start(bothends, broker):
    assert findings() == {}
    broker.create_topic(TOPIC, 1)
    assert "will never receive the events" in findings()["topic_unavailable"]
    assert lag(bothends) is None
    assert f"the consumer has no queue for {TOPIC}" in bothends("doctor", status=1)


def test_a_queue_that_was_made_anew_is_reported(bothends, broker):
    bothends("topics", "create")
    handle(broker, 1)
    broker.server.delete(PLACE)
    assert list(findings()) == ["topic_unavailable"]
    bothends("topics", "create")
    send(broker, 2)
    with working(broker):
        until(lambda: "topic_lost" in findings())


def test_a_backlog_that_the_broker_does_not_count_is_unknown_and_needs_a_worker(bothends, broker, monkeypatch):
    state = MemoryQueueServer.state
    monkeypatch.setattr(MemoryQueueServer, "state", lambda *given: state(*given)._replace(waiting=None, oldest_s=None))
    broker.create_topic(TOPIC, 1)
    broker.queues.create(*PLACE)
    assert (lag(bothends), list(findings())) == (None, ["no_worker"])
    with working(broker):
        until(lambda: not findings())


def test_health_is_red_at_half_the_retention(bothends, broker):
    bothends("topics", "create")
    broker.server.declare(PLACE, keep_s=8 * 3600)
    send(broker, 1)
    [message] = broker.server.stored(PLACE).messages.values()
    message.at_ms -= 3 * 3_600_000
    assert "backlog_old" not in findings()
    message.at_ms -= 2 * 3_600_000
    assert "has waited 5 h" in findings()["backlog_old"]
    assert "retains events for 8 h" in bothends("doctor", status=1)


def test_a_worker_tells_the_age_that_the_broker_does_not(bothends, broker, monkeypatch):
    state = MemoryQueueServer.state
    bothends("topics", "create")
    monkeypatch.setattr(MemoryQueueServer, "state", lambda *given: state(*given)._replace(oldest_s=None))
    monkeypatch.setattr(
        "bothends.engine.worker.fetch_limits.QueuePrefetchSizer.expects_more", lambda *_: True
    )  # stands for a backlog that lasts
    broker.server.declare(PLACE, keep_s=8 * 3600)
    send(broker, 1)
    [message] = broker.server.stored(PLACE).messages.values()
    message.at_ms -= 5 * 3_600_000
    with working(broker):
        until(lambda: "backlog_old" in findings())


def test_commands_that_need_positions_say_that_there_are_none(bothends, broker):
    bothends("topics", "create")
    handle(broker, 1)
    bothends("consumers", "reset", "inventory.stock", "--to", "earliest", "--yes", status=2)
    assert "has no positions" in bothends.err
    assert bothends.json("topics", "map")[0]["handled_by"] == ["inventory.stock"]
    assert "does not retain delivered events" in bothends.err
    assert "inventory.stock" in bothends("trace", "m1")


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ({"ordered": False}, "do not preserve order"),
        ({"deliveries_max": 10}, "after 10 deliveries"),
        ({"broken": "it is not subscribed; subscribe it"}, "not subscribed"),
    ],
)
def test_a_queue_that_can_break_a_promise_is_refused_by_worker_and_doctor(bothends, broker, settings, said):
    bothends("topics", "create")
    broker.server.declare(PLACE, **settings)
    assert said in " ".join(bothends("doctor", status=1).split())
    with pytest.raises(ConfigError, match=said):
        worker_of(broker).run(threading.Event(), threading.Event())


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"start": "latest"}, "remove start="),
        ({"start": datetime.now(UTC)}, "remove start="),
        ({"at_most_once": True}, "at_most_once="),
        ({"format": ForeignJson(type="t", id=ForeignJson.POSITION)}, "BODY_HASH"),
    ],
    ids=["latest", "a date", "at most once", "position"],
)
def test_what_needs_positions_is_refused(options, said):
    with pytest.raises(ConfigError, match=said):
        check_consumer(Service("shop").consumer("stock", topic=TOPIC, **options), open_broker("memqueue://any"))


def test_no_topic_is_made_under_a_live_relay(bothends, broker):
    """It would publish the events that wait for the topic before the consumers' queues exist."""
    relay = ManualRelay(open_store("sqlite:///shop.db"))
    with closing(relay.connection):
        bothends("topics", "create", status=2)
        assert "stop the relays" in bothends.err
        assert broker.topic(TOPIC).state == "missing"
        broker.create_topic(TOPIC, 1)
        assert bothends.json("topics", "create")["created"] == [f"the queue of inventory.stock for {TOPIC}"]


def test_queues_are_made_without_the_database(bothends, broker, project):
    (project / "bothends.toml").write_text('app = "shop"\n')
    bothends("topics", "create")
    assert broker.queues.state(*PLACE) is not None


def other_consumer(name):
    """Returns a consumer of the same service, with the handler of ``stock``."""
    [handler] = load("shop").declared()[0].handlers.values()
    service = Service("inventory")
    service.consumer("stock", topic=TOPIC)
    consumer = service.consumer(name)
    consumer.handle(handler.event.cls)(handler.function)
    return consumer


def test_a_handler_that_has_moved_is_refused_even_with_an_empty_queue(bothends, broker):
    """The events from before its queue was made wait in the other consumer's, which would ignore them."""
    bothends("topics", "create")
    handle(broker, 1)
    broker.queues.create("inventory.other", TOPIC)
    stop = threading.Event()
    with pytest.raises(ConfigError, match=r"leave the handler in inventory\.stock"):
        worker_of(broker, other_consumer("other")).run(stop, stop)


def remove_the_consumer(project):
    (project / "empty.py").write_text("from bothends import Service\ninventory = Service('inventory')\n")
    return "consumers", "forget", "inventory.stock", "--app", "empty", "--yes"


def test_forget_counts_what_waits_in_the_queue(bothends, broker, project):
    bothends("topics", "create")
    handle(broker, 1)
    send(broker, 2, 3)
    forget = remove_the_consumer(project)
    bothends(*forget, status=2)
    assert "2 messages in its queues" in bothends.err
    assert bothends.json(*forget, "--unhandled")["queued"] == 2
    assert "it misses the events that were published in between" in bothends.err
    assert broker.queues.state(*PLACE) is None


def test_forget_in_a_copy_leaves_the_queue_of_the_original(bothends, broker, project):
    bothends("topics", "create")
    handle(broker, 1)
    send(broker, 2)
    broker.server.set_owner(PLACE, DatabaseId("another", "postgresql://production/shop"))
    bothends(*remove_the_consumer(project))
    assert broker.queues.state(*PLACE).waiting == 1


def test_a_renamed_consumer_keeps_its_queue(bothends, broker, project):
    bothends("topics", "create")
    handle(broker, 1)
    (project / "renamed.py").write_text(SHOP.replace('consumer("stock",', 'consumer("store", aliases=["stock"],'))
    assert bothends.json("topics", "create", "--app", "renamed")["created"] == []
    bothends("topics", "delete", TOPIC, "--app", "renamed", "--yes")
    assert broker.queues.state(*PLACE) is None


def test_the_consumer_of_replies_is_not_refused():
    [replies] = Service("shop", replies="shop.replies").consumers.values()
    assert replies.built_in
    check_consumer(replies, open_broker("memqueue://any"))


def test_the_queue_of_a_topic_that_its_consumer_has_dropped_is_named(bothends, broker):
    bothends("topics", "create")
    assert "unread" not in bothends("topics", "check") + bothends("doctor", status=1)
    broker.create_topic("old.events", 1)
    broker.queues.create(PLACE.group, "old.events")
    assert [row["topic"] for row in bothends.json("topics", "check") if row["state"] == "unread"] == ["old.events"]
    assert "stock old.events is no longer read, and keeps growing: delete the queue" in bothends("topics", "check")
    assert "the consumer no longer reads old.events" in " ".join(bothends("doctor", status=1).split())


def test_checks_need_no_right_to_list_queues(bothends, broker, monkeypatch):
    def deny(*_):
        raise PublishError("access denied", blame=Blame.TOPIC, reason="denied")

    bothends("topics", "create")
    monkeypatch.setattr(MemoryQueueServer, "places", deny)
    bothends("topics", "check")
    assert "no longer reads: access denied" in bothends.err
    assert "permission to list queues" in " ".join(bothends("doctor", status=1).split())


def test_a_detached_copy_does_not_take_its_own_queue_for_a_replaced_one(bothends, broker, monkeypatch):
    bothends("topics", "create")
    handle(broker, 1)
    bothends("consumers", "detach", "--yes")
    monkeypatch.setenv("BOTHENDS_GROUP_PREFIX", "stage.")
    assert bothends.json("topics", "create")["created"] == [f"the queue of stage.inventory.stock for {TOPIC}"]
    send(broker, 2)
    with working(broker, prefix="stage."):
        until(lambda: 2 in seen())
        assert "topic_lost" not in findings()
    assert broker.queues.state(*PLACE).waiting == 1


@pytest.fixture
def without_ages(bothends, broker, monkeypatch):
    """A queue that does not report the age of its oldest message, which has waited for five of its eight hours."""
    state = MemoryQueueServer.state
    bothends("topics", "create")
    monkeypatch.setattr(MemoryQueueServer, "state", lambda *given: state(*given)._replace(oldest_s=None, waiting=7))
    broker.server.declare(PLACE, keep_s=8 * 3600)
    send(broker, 1)
    [message] = broker.server.stored(PLACE).messages.values()
    message.at_ms -= 5 * 3_600_000


def test_the_wait_in_a_queue_is_unknown_unless_a_worker_has_fetched_an_old_message(bothends, broker, without_ages, monkeypatch):
    def wait_s():
        return bothends.json("status")["consumers"][0]["oldest_wait_s"]

    lasts = [True]
    monkeypatch.setattr("bothends.engine.worker.fetch_limits.QueuePrefetchSizer.expects_more", lambda *_: lasts[0])
    assert wait_s() is None
    with working(broker):
        assert until(wait_s) >= 5 * 3600
        lasts[0] = False
        until(lambda: wait_s() is None)


@pytest.mark.parametrize(("keys", "is_old"), [(3, True), (2, False)])
def test_a_queue_without_ages_is_as_old_as_the_wait_that_has_paused_fetching(bothends, without_ages, monkeypatch, keys, is_old):
    monkeypatch.setattr("bothends.admin.queues.PAUSING_KEYS", 3)
    store = open_store("sqlite:///shop.db")
    with closing(store.connect()) as connection:
        wait(Shelf(store, connection), *"abc"[:keys], age_s=5 * 3600)
    assert ("backlog_old" in findings()) is is_old
