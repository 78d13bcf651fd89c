"""Messages that a gate sets aside wait at no attempt, in order, until their line is woken."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace

import pytest

from bothends.engine.handling.transactions import wait_queue_waker
from bothends.engine.handling.transactions.delivery import ParkInWaitQueueDecision
from bothends.engine.handling.transactions.gates import AdmissionGate, ParkedKeyReleaseQuota
from bothends.engine.handling.transactions.wait_queue_waker import ParkedKeyScheduler
from bothends.stores.schema import apply
from tests.engine.worker.conftest import Desk, prepared


class Door(AdmissionGate):
    """Sends the messages with the ids ``shut`` to a line, which is named by their first letter."""

    prefix = "door:"

    def __init__(self, *shut):
        self.shut = set(shut)
        self.room = 0

    def set_aside(self, config, deliveries):
        yield from ()
        for delivery in deliveries:
            if delivery.name[1] in self.shut:
                delivery.waiting = ParkInWaitQueueDecision(f"door:{delivery.name[1][0]}")

    def find_room(self, config, lines):
        yield from ()
        return dict.fromkeys(lines, ParkedKeyReleaseQuota(self.room, 1.0))


def behind(door, desk, *, effects=False):
    def handler(event, ctx):
        if effects:
            ctx.begin()
        desk.note(ctx)

    desk.declare(handler, effects=effects)
    desk._config = replace(desk.config, gates=[door])
    return door


def wake(desk):
    return desk.run(ParkedKeyScheduler(desk.config).wake_all_lines()).keys


@pytest.mark.slow
@pytest.mark.parametrize("effects", [False, True])
def test_a_key_waits_in_order_at_no_attempt_and_others_pass(desk, effects):
    door = behind(Door("a1"), desk, effects=effects)
    records = [desk.record("a1", "k"), desk.record("b1", "other"), desk.record("a2", "k")]
    assert desk.deliver(*records) == ["parked", "processed", "parked"]
    assert desk.deliver(desk.record("a3", "k"), records[0]) == ["parked", "duplicate"]
    assert desk.rows("state, line", "blocked_keys") == [("waiting", "door:a")]
    assert desk.run(desk.store.inbox.measure(desk.config.number, 100)).messages == 0
    assert desk.run(desk.store.inbox.measure_waiting(desk.config.number, 100))[0] == 3
    assert (wake(desk), desk.retry_keys()) == (0, [])

    door.shut, door.room = {"a3"}, 1
    assert wake(desk) == 1
    assert desk.retry_keys(forward_s=1) == [("a1", "processed"), ("a2", "processed"), ("a3", "parked")]
    door.shut = set()
    wake(desk)
    desk.retry_keys(forward_s=1)
    assert desk.attempts() == [("b1", 1), ("a1", 1), ("a2", 1), ("a3", 1)]
    assert desk.rows("key", "blocked_keys") == desk.rows("id", "runs") == []


def test_only_the_first_keys_are_woken_however_often_and_a_refused_one_keeps_its_place(desk):
    door = behind(Door("a1", "a2", "a3"), desk)
    desk.deliver(desk.record("a1", "z"), desk.record("a2", "y"), desk.record("a3", "x"))
    door.room = 1
    for _ in range(2):
        assert (wake(desk), wake(desk)) == (1, 0)
        assert desk.retry_keys(forward_s=1) == [("a1", "parked")]


def test_lines_are_looked_at_in_turns(desk, monkeypatch):
    monkeypatch.setattr(wait_queue_waker, "WAIT_QUEUES_MAX", 2)
    door = behind(Door(*"abcde"), desk)
    desk.deliver(*(desk.record(id, id) for id in "abcde"))
    door.room = 1
    waker = ParkedKeyScheduler(desk.config)
    assert [desk.run(waker.wake_next_lines()).keys for _ in range(4)] == [2, 2, 1, 0]


def test_what_waits_goes_on_without_its_gate_and_after_a_day_without_being_woken(desk):
    behind(Door("a", "b"), desk)
    desk.deliver(desk.record("a", "a"))
    gated, desk._config = desk.config, replace(desk.config, gates=())
    assert wake(desk) == 1
    assert desk.retry_keys(forward_s=1) == [("a", "processed")]
    with_gate = desk.runner(gated)
    assert desk.deliver(desk.record("b", "b"), runner=with_gate) == ["parked"]
    with_gate.close()
    assert desk.retry_keys(forward_s=86_401) == [("b", "processed")]


def test_tables_that_are_taken_back_let_waiting_keys_go_on(tmp_path):
    with closing(Desk(prepared(f"sqlite:///{tmp_path}/a.db"))) as desk:
        behind(Door("a"), desk)
        desk.deliver(desk.record("a"))
        apply(desk.store, 10)
        assert len(desk.run(desk.store.inbox.lease_due(desk.config.number, "old", lease_s=60, most=1))) == 1


def test_messages_behind_a_failure_only_wait_once_their_key_is_in_a_line(desk):
    """They leave at the pace of the gate, and would stop the consumer for as long."""

    def handler(event, ctx):
        if (ctx.message.id, ctx.attempt) == ("a1", 1):
            raise ValueError

    desk.declare(handler)
    desk._config = replace(desk.config, gates=[Door("a2")])
    desk.deliver(desk.record("a1"))
    desk.deliver(*(desk.record(f"a{number}") for number in range(2, 6)))
    assert desk.run(desk.store.inbox.measure(desk.config.number, 100)).messages == 5
    assert desk.retry_keys() == [("a1", "processed"), ("a2", "parked")]
    assert desk.run(desk.store.inbox.measure(desk.config.number, 100)).messages == 0
