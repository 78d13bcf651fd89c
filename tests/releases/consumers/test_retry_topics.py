"""What ``Retry(mode="topic")`` left unread in ``<topic>.retry`` is handled once."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from bothends import ForeignJson
from bothends.engine.handling.running.once import effect_key
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.redrive import redrive
from bothends.errors import Blame, PositionLost, PublishError
from bothends.features.first_release.carry_over import LegacyConsumerUpgrade
from bothends.message import Record, RecordPosition
from bothends.stores.consumers import by_name, recorded
from bothends.stores.operations.audit_log import audit_rows
from bothends.stores.rows import ExternalCallPrimaryKey
from bothends.stores.transactions import in_transaction
from tests.engine.worker.working import Run, fast_time
from tests.releases.consumers.conftest import append, body, both_brokers, cloud_event
from tests.waiting import until

pytestmark = [fast_time, pytest.mark.slow]

BY_POSITION = ForeignJson(id=ForeignJson.POSITION, type="order.placed")


def declare(old, **options):
    old.declare(lambda event, ctx: old.note(ctx), **{"topic": old.topic, "start": "latest"} | options)


def carry_over(old, connection):
    row = by_name(old.run(recorded(old.store.admin.table)), old.group)
    return LegacyConsumerUpgrade(old.consumer, old.group, row, old.store, connection, old.broker).steps()


@both_brokers
def test_unread_retries_run_once_with_their_attempts(old):
    declare(old)
    for id in "123":
        old.publish(id, cloud_event(id))
    old.forwarded("0", 0, cloud_event("read"))
    old.forwarded("1", 0, cloud_event("1"))  # another consumer's
    old.forwarded("2", 1, cloud_event("2"), attempts=2)
    old.forwarded("2", 1, cloud_event("2"), attempts=3)
    old.forwarded("3", 2, cloud_event("3"))
    old.migrated(position=3, retry_position=1)
    old.handled("orders", "1", "1")
    old.work()
    old.broker.delete_topic(old.retry)
    old.again()
    assert sorted(old.attempts()) == [("2", 3), ("3", 2)]
    assert (old.status()["topics"], old.status()["topics_lost"], old.rows("id", "dead_letters")) == ([old.topic], [], [])


@pytest.mark.needs("kafka")
@pytest.mark.parametrize(("store", "broker"), [("sqlite", "kafka")], indirect=True)
def test_a_read_that_times_out_is_not_the_end_of_the_topic(old, monkeypatch):
    declare(old)
    old.forwarded("a", 0, cloud_event("1"))
    old.migrated()
    waits = []
    with monkeypatch.context() as patch:
        patch.setattr("bothends.brokers.kafka.time", SimpleNamespace(monotonic=lambda: sum(waits)))
        patch.setattr(
            old.broker,
            "_reader",
            SimpleNamespace(
                get_watermark_offsets=lambda *_, **__: (0, 1),
                assign=lambda _: None,
                unassign=lambda: None,
                consume=lambda _, timeout_s: waits.append(timeout_s) or [],
            ),
        )
        with pytest.raises(PublishError) as raised:
            list(carry_over(old, old.connection))
    assert raised.value.blame is Blame.BROKER  # the worker waits, and tries again
    list(carry_over(old, old.connection))
    assert old.rows("id", "parked") == [("1",)]


def test_a_retry_waits_for_its_time(old):
    declare(old)
    now_s = old.sql(old.store.admin.write("select {unix}"))[0][0]
    old.forwarded("a", 0, cloud_event("1"), not_before=float(now_s) + 86_400)
    old.migrated()
    list(carry_over(old, old.connection))
    assert old.rows("topic, attempts, error", "parked") == [(old.topic, 1, "OSError: away")]
    for forward_s, due in ((80_000, 0), (7_000, 1)):
        old.forward(forward_s)
        assert len(old.run(old.store.inbox.lease_due(old.number, "worker", lease_s=60, most=1))) == due


@pytest.mark.parametrize("inbox", [True, False])
def test_workers_that_take_turns_or_die_park_each_retry_once(old, inbox, monkeypatch):
    monkeypatch.setattr("bothends.engine.repairs.topic_records._PAGE", 2)
    declare(old, inbox=inbox)
    for n in range(7):
        old.forwarded("a", n, cloud_event(str(n)))
    old.migrated()
    with closing(old.store.connect()) as connection:
        dies, slow = carry_over(old, connection), carry_over(old, connection)
        next(slow), next(dies), next(slow)
        assert len(old.rows("id", "parked")) == 4
        old.work()
        list(slow)
    assert (old.effects(), old.rows("id", "parked")) == (list("0123456"), [])


def test_a_retry_and_its_first_record_are_one_message_by_position(old):
    declare(old, format=BY_POSITION)
    for order in "abc":
        old.publish(order)
    for order, offset in (("a", 0), ("b", 1), ("c", 2), ("b", 1)):
        old.forwarded(order, offset)
    old.migrated(position=3, retry_position=1)
    old.handled(f"topic:{old.retry}", f"{old.retry}:0:0", "a")
    old.handled(f"topic:{old.retry}", f"{old.retry}:0:3", "b")  # the worker died before it stored its position
    old.work()
    old.again()
    assert old.effects() == [f"{old.topic}:0:2"]


@pytest.mark.parametrize("called_in", ["topic", "retry"])
def test_a_call_of_an_earlier_run_is_not_repeated(old, called_in):
    results = []

    def handler(event, ctx):
        results.append(ctx.once("charge", lambda key: "again", result=str))

    old.declare(handler, topic=old.topic, format=BY_POSITION, effects=True)
    old.publish("a")
    old.forwarded("a", 0)
    old.migrated(position=1)
    name = f"topic:{getattr(old, called_in)}", f"{getattr(old, called_in)}:0:0", "charge"
    effect = ExternalCallPrimaryKey(old.number, *name)
    old.run(old.store.effects.start(effect, key=effect_key(old.consumer.name, *name), worker="w", lease_s=1.0))
    old.run(old.store.effects.complete(effect, result=b'"first"'))
    old.work()
    old.again()
    assert results == ["first"]


def test_a_dead_letter_of_a_deleted_retry_topic_is_redriven(old):
    declare(old, format=BY_POSITION)
    old.publish("a")
    old.forwarded("a", 0)
    old.migrated(position=1, retry_position=1)
    [delivery] = old.read(Record(RecordPosition(old.retry, 0, 0), b"a", body("a"), [], 0))
    old.handled(*delivery.name, "a")
    old.run(old.store.inbox.dead_letter(old.number, "", [delivery.to_stored(reason="permanent", error="", fingerprint="f")]))
    old.work()
    old.broker.delete_topic(old.retry)
    [(id,)] = old.rows("id", "dead_letters")
    in_transaction(old.connection, lambda: redrive(old.store.admin, id, AuditActor("me")))
    old.again()
    assert (old.effects(), old.rows("state", "dead_letters")) == ([f"{old.retry}:0:0"], [("done",)])


def test_what_cannot_run_becomes_a_dead_letter(old):
    declare(old)
    append(old.broker, old.retry, "a", [("bothends-origin", b"\xff:"), ("bothends-attempts", b"many")])
    append(old.broker, old.retry, "b")
    old.forwarded("c", 0, cloud_event("1"))
    old.migrated()
    old.handled("orders", "1", "another order")
    old.work()
    assert (old.effects(), old.rows("message_id, reason = 'conflict'", "dead_letters")) == ([], [("", 0), ("", 0), ("1", 1)])


def test_a_declared_topic_that_ends_in_retry_is_only_read(old):
    declare(old, topic=[old.topic, old.retry], inbox=False)
    append(old.broker, old.retry, "a", cloud_event("1"))
    old.migrated()
    with old.working():
        until(lambda: old.broker.lag(old.group, [old.retry])[0].position == 1 and not old.rows("id", "parked"))
    assert old.effects() == ["1"]


def test_removed_retries_stop_the_worker_until_an_operator_decides(old):
    declare(old)
    old.forwarded("a", 0, cloud_event("1")), old.forwarded("b", 1, cloud_event("2"))
    old.migrated()
    old.broker.trim(old.retry, partition=0, before=1)
    with pytest.raises(PositionLost, match=f"records 0 to 0 were removed.*--topic {old.retry}"):
        Run(old, old.broker).stop()
    old.broker.set_position(old.group, RecordPosition(old.retry, 0, 1))
    old.work()
    assert old.effects() == ["2"]


def test_a_deleted_retry_topic_is_told_once(old, caplog):
    declare(old)
    old.migrated()
    old.broker.delete_topic(old.retry)
    old.work(), old.work()
    assert [record.topic for record in caplog.records if record.event == "retry_topic_missing"] == [old.retry]
    assert [row["verb"] for row in old.run(audit_rows(old.store.admin)) if row["target"] == old.group] == ["lost a retry topic"]
