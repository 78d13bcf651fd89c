"""A worker's start with another ``replies=`` than the saga has had."""

from contextlib import closing

import pytest

from bothends import ConfigError
from bothends.admin.consumers import detach
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.worker.registration import register
from bothends.features import wiring
from bothends.stores import open_store
from bothends.stores.steps import run
from tests.features.sagas.trips import Book, Booked, Wanted, declare

pytestmark = pytest.mark.slow


def start_worker(world, replies, prefix=""):
    """Registers one, and records what its first report would."""
    [consumer] = declare(replies=replies)[0].consumers.values()
    store = open_store(world.url)
    row = register(
        consumer,
        store,
        world.h.broker.grouped(store),
        prefix=prefix,
        adopt=False,
        services=None,
        go_on=lambda: True,
        features=wiring,
    ).row
    with closing(store.connect()) as connection:
        run(store.inbox.saw(row.id, "worker", ["other-host:1"]), connection)
        run(store.inbox.reads(row.id, "broker", dict.fromkeys(consumer.topics, "id")), connection)
    return row


def test_a_new_topic_is_refused_while_an_instance_is_open(world):
    world.deploy().add(Wanted("t", "a"))
    with pytest.raises(ConfigError, match=r"1 open instance.*replies='travel.trips.replies'"):
        start_worker(world, "tidy.replies")
    world.answer(Book("a"), Booked())
    start_worker(world, "tidy.replies")


def test_a_new_topic_is_refused_while_an_old_worker_can_send_steps(world):
    start_worker(world.deploy(), None)
    with pytest.raises(ConfigError, match="has a live worker"):
        start_worker(world, "tidy.replies")


def test_going_back_to_a_former_topic_is_refused_until_its_steps_are_answered(world, monkeypatch):
    monkeypatch.setattr("bothends.features.sagas.reply_topics.WORKER_GONE_S", -1)
    start_worker(world.deploy(), None)
    start_worker(world, "tidy.replies")
    world.add(Wanted("t", "a"))
    with pytest.raises(ConfigError, match=r"1 open instance.*replies='tidy.replies'"):
        start_worker(world, None)
    world.answer(Book("a"), Booked())
    start_worker(world, None)


def test_a_detached_copy_may_leave_the_topic_of_its_original(world):
    original = start_worker(world.deploy(), None)
    world.add(Wanted("t", "a"))
    store = open_store(world.url)
    with closing(store.connect()) as connection:
        run(detach(store.admin, "travel", AuditActor("me")), connection)
    copy = start_worker(world, "staging.replies", prefix="staging.")
    assert (copy.id, copy.group) == (original.id, "staging.travel.trips")
