"""A running worker counts towards ``gap_patience`` only time in which the missing version could have reached its handler."""

import uuid
from contextlib import closing
from dataclasses import replace
from datetime import timedelta

import pytest

from bothends import Retry
from bothends.brokers.contract import Outgoing
from bothends.brokers.memory import MemoryBroker, MemoryLog
from bothends.engine.handling.transactions.start_marker import BatchStartMarker
from bothends.errors import Blame, PublishError
from bothends.features.limits.gate import limit_gates
from tests.engine.worker.conftest import TOPIC
from tests.engine.worker.looking import paused
from tests.engine.worker.simulated import Stage
from tests.engine.worker.test_handlers_settings import SQLITE
from tests.engine.worker.test_sequences import Changed, declare, kinds, records
from tests.engine.worker.working import fast_time, working
from tests.features.limits.test_limits import HOUR_S, after, limit, limited
from tests.waiting import HANG_S, until

pytestmark = [fast_time, SQLITE]  # simulated time needs a store without a server
PATIENCE_S = 4.0


@pytest.fixture
def broker():
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        yield broker


def send(desk, broker, ids, keyed=True):
    publisher = broker.publisher("test")
    publisher.send(1, [Outgoing(TOPIC, one.key, one.value, list(one.headers)) for one in records(desk, ids, keyed)])
    assert [report.failures for report in publisher.close(HANG_S)] == [{}]


@pytest.mark.slow
@pytest.mark.parametrize("hindrance", ["backlog", "outage"])
def test_only_a_version_that_is_really_missing_makes_a_dead_letter(desk, broker, monkeypatch, hindrance):
    def handler(change, ctx):
        if change.account == "b":
            Stage.current.wait(0.4)
        ctx.begin()
        desk.note(ctx)

    def away(*_, **__):
        raise PublishError("the broker is away", blame=Blame.BROKER, reason="unreachable")

    desk.declare(handler, event=Changed, effects=True, gap_patience=timedelta(seconds=PATIENCE_S), batch_max=2)
    send(desk, broker, "a2 c2")
    with working(desk, broker):
        until(lambda: len(desk.rows("id", "parked")) == 2)
        if hindrance == "backlog":
            send(desk, broker, " ".join(f"b{version}" for version in range(1, 21)))
        else:
            with monkeypatch.context() as patch:
                patch.setattr(MemoryLog, "read", away)
                send(desk, broker, "b1")
                Stage.current.wait(2 * PATIENCE_S)
        send(desk, broker, "a1")
        until(lambda: "a1" in desk.effects() and not desk.rows("id", "parked"))
    assert desk.rows("message_id", "dead_letters") == [("c2",)]
    assert desk.effects()[-2:] == ["a1", "a2"]


@pytest.mark.slow
@pytest.mark.parametrize("place", ["wait queue", "broker"])
def test_the_patience_outlasts_a_limit_for_which_the_missing_version_waits(desk, broker, monkeypatch, place):
    is_keyed = place == "broker"  # without keys, the early version does not wait behind the missing one
    if place == "broker":
        monkeypatch.setattr("bothends.engine.worker.wait_queue_maintenance.PAUSING_KEYS", 1)
    slow = limit(rate="1/12s")
    desk.declare(lambda _, ctx: desk.note(ctx), event=Changed, gap_patience=timedelta(seconds=PATIENCE_S), limit=slow)
    send(desk, broker, "a2", is_keyed)
    with working(desk, broker) as worker:
        until(lambda: desk.rows("state", "blocked_keys") == [("gap",)])
        send(desk, broker, "b1 c1 d1", is_keyed)
        until(lambda: paused(worker) if place == "broker" else ("waiting",) in desk.rows("state", "blocked_keys"))
        send(desk, broker, "a1", is_keyed)
        until(lambda: len(desk.effects()) + len(desk.rows("id", "dead_letters")) == 5)
    assert desk.effects()[-2:] == ["a1", "a2"]


@pytest.mark.slow
@kinds
@pytest.mark.parametrize("numbers", [{"rate": "1/h"}, {"rate": "1/h", "running": 1}], ids=["rate", "running"])
def test_an_early_or_old_version_takes_no_slot(desk, kind, numbers):
    declare(desk, kind, limit=limit(**numbers))
    desk._config = replace(desk.config, gates=limit_gates(desk.consumer))
    assert desk.deliver(*records(desk, "a2 a1", keyed=True)) == ["parked", "processed"]
    assert after(desk, HOUR_S) == ["a2"]
    desk.forward(HOUR_S)
    assert desk.deliver(*records(desk, "a1x a3", keyed=True)) == ["ignored", "processed"]


def test_a_version_whose_gap_closes_at_the_last_moment_still_needs_a_slot(desk, monkeypatch):
    def close_gap_meanwhile(marker, part):
        monkeypatch.undo()
        desk.deliver(*records(desk, "a1"))
        return marker.write(part)

    limited(desk, limit(rate="1/h"), event=Changed)
    monkeypatch.setattr(BatchStartMarker, "write", close_gap_meanwhile)
    assert desk.deliver(*records(desk, "a2")) == ["parked"]
    assert [desk.effects(), after(desk, HOUR_S)] == [["a1"], ["a2"]]


def test_the_wait_for_a_limit_does_not_use_up_the_schema_patience(desk):
    limited(desk, limit(rate="1/d"), schema_patience=timedelta(hours=2), retry=Retry(then="pass"))
    desk.deliver(desk.record("a"), desk.record("b"), desk.record("newer", version=3), desk.record("newer too", version=3))
    assert after(desk, 26 * HOUR_S) == ["b"]
    desk.run(desk.store.inbox.wake_schema(desk.config.number))
    assert desk.retry_keys(forward_s=HOUR_S) == [("newer", "parked")]
    assert desk.retry_keys(forward_s=HOUR_S) == [("newer", "dead"), ("newer too", "dead")]
