"""A carried-over consumer names its messages, its calls and its events as ``deacb9c`` did."""

import pytest

from bothends import ForeignJson
from bothends.admin.consumers import detach
from bothends.admin.story import read_consumers
from bothends.base.ids import derived_id
from bothends.brokers import open_broker
from bothends.engine.handling.running.once import effect_key
from bothends.engine.repairs.audit import AuditActor
from bothends.errors import PositionLost
from bothends.message import Record, RecordPosition
from bothends.stores.rows import BlockedKey, OrderingKey
from bothends.stores.transactions import in_transaction
from tests.engine.worker.conftest import Booked
from tests.engine.worker.looking import look
from tests.engine.worker.working import Run, fast_time, working
from tests.releases.consumers.conftest import body, both_brokers, cloud_event
from tests.waiting import until

pytestmark = [fast_time, pytest.mark.slow]

BY_POSITION = ForeignJson(id=ForeignJson.POSITION, type="order.placed")


def declare(old, format=BY_POSITION):
    old.declare(lambda event, ctx: old.note(ctx), topic=old.topic, format=format)


@both_brokers
def test_positions_keep_their_form_until_the_topic_is_made_anew(old):
    declare(old)
    old.publish("a"), old.publish("b")
    old.migrated()
    old.handled(f"topic:{old.topic}", f"{old.topic}:0:0", "a")
    old.work()
    old.again()
    assert old.effects() == [f"{old.topic}:0:1"]

    with old.working() as worker:
        until(lambda: look(worker, lambda in_flight: in_flight.partitions))
        old.broker.delete_topic(old.topic)
        old.broker.create_topic(old.topic, 1)
        old.publish("a")
        until(lambda: len(old.effects()) == 2)
    old.again()
    assert old.effects()[1:] == [f"{old.topic}:0:0:{old.broker.topic_ids([old.topic])[old.topic]}"]


def test_a_rule_that_calls_position_gets_the_old_form_also_after_a_rename(old):
    format = ForeignJson(id=lambda message: f"x-{ForeignJson.POSITION(message)}", type="order.placed")
    declare(old, format)
    old.publish("a")
    old.migrated()
    old.work()
    handlers = old.consumer.handlers
    old.service.consumers.clear()
    old.consumer = old.service.consumer("store", topic=old.topic, format=format, aliases=["stock"])
    old.consumer.handlers.update(handlers)
    old.again()
    assert old.effects() == [f"x-{old.topic}:0:0"]


def test_an_undecodable_record_stays_one_dead_letter(old):
    declare(old, None)
    old.publish("a")
    old.migrated()
    [delivery] = old.read(Record(RecordPosition(old.topic, 0, 0), b"a", body("a"), [], 0))
    old.run(old.store.inbox.dead_letter(old.number, "", [delivery.to_stored(reason="no_id", error="", fingerprint="f")]))
    old.work()
    assert old.rows("fingerprint", "dead_letters") == [("f",)]


def test_calls_and_events_are_named_without_the_group_prefix(old):
    keys, emitted = [], []

    def handler(event, ctx):
        ctx.once("charge", lambda key: keys.append(key) or 1, result=int)
        ctx.begin()
        emitted.append(ctx.emit(Booked(event.order)))

    old.declare(handler, topic=old.topic, effects=True)
    id = old.service.name
    old.publish("a", cloud_event(id))
    old.migrated(prefix="prod.")
    old.work()
    assert keys == [effect_key(old.consumer.name, "orders", id, "charge")]
    assert emitted == [derived_id("orders", id, old.consumer.name, 0)]
    traced = {consumer.name: id_name for consumer, id_name in old.run(read_consumers(old.store.admin))}
    assert traced[f"prod.{old.consumer.name}"] == old.consumer.name


@pytest.mark.parametrize("had_format", [True, False])
def test_a_cloud_event_keeps_the_name_that_it_had(old, had_format):
    declare(old, ForeignJson(id="order", type="order.placed"))
    old.publish("a", cloud_event("1")), old.publish("b", cloud_event("2"))
    old.migrated()
    old.handled(*((f"topic:{old.topic}", "a") if had_format else ("orders", "1")), "a")
    old.work()
    assert old.effects() == ["b" if had_format else "2"]


def test_messages_wait_behind_a_long_key_that_is_held(old):
    declare(old, None)
    key = "k" * 1_500
    old.migrated()
    old.run(old.store.inbox.park(old.number, [], [BlockedKey(OrderingKey(old.topic, True, key.encode()), "held", 0.0)]))
    old.publish(key, cloud_event("1"))
    with old.working():
        until(old.is_read)
    assert (old.effects(), old.rows("reason", "parked")) == ([], [("behind",)])


def test_a_start_at_the_wrong_broker_settles_nothing(old, tmp_path):
    declare(old)
    old.publish("a")
    old.migrated()
    old.handled(f"topic:{old.topic}", f"{old.topic}:0:0", "a")
    empty, other = (open_broker(f"embedded:///{tmp_path}/{name}.db") for name in ("empty", "other"))
    try:
        other.create_topic(old.topic, 1)
        with pytest.raises(PositionLost):
            Run(old, other).stop()
        with working(old, empty):
            pass
    finally:
        empty.close(), other.close()
    old.work()
    assert old.effects() == []


def test_a_topic_that_was_missing_at_the_first_start_is_a_new_one(old):
    declare(old)
    old.migrated()
    old.change("update {s}.consumers set start_at = 'earliest' where id = :id", id=old.number)
    old.broker.delete_topic(old.topic), old.broker.delete_topic(old.retry)
    with old.working():
        old.broker.create_topic(old.topic, 1)
        old.publish("a")
        until(old.effects)
    old.again()
    assert old.effects() == [f"{old.topic}:0:0:{old.broker.topic_ids([old.topic])[old.topic]}"]


def test_a_detached_copy_gets_a_group_of_its_own(old):
    declare(old)
    old.migrated(prefix="prod.")
    in_transaction(old.connection, lambda: detach(old.store.admin, "shop", AuditActor("me")))
    with working(old, old.broker, prefix="staging."):
        pass
    found = old.sql(f"select group_name from {old.table('consumers')} where id = :id", id=old.number)
    assert found == [(f"staging.{old.consumer.name}",)]
