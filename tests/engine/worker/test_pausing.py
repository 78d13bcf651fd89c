"""No run begins during an operator's pause, wherever its message is. Afterwards everything continues in order."""

from __future__ import annotations

import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from bothends import Transient
from bothends.admin.consumers import set_paused
from bothends.brokers.memory import MemoryBroker
from bothends.engine.handling.running.runner_connections import RunAndCommitFencingCheck
from bothends.engine.handling.transactions import pause_reader
from bothends.engine.handling.transactions.commands import NotBegun
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.redrive import redrive
from bothends.engine.worker import Worker
from bothends.engine.worker.maintenance import ConsumerMaintenance
from bothends.stores import troubles
from bothends.stores.transactions import in_transaction
from tests.engine.worker.conftest import TOPIC, Desk, Placed
from tests.engine.worker.looking import look, unacknowledged
from tests.engine.worker.test_fences import only_postgresql, only_sqlite
from tests.engine.worker.working import fast_time, lag, publish, working
from tests.waiting import HANG_S, until

pytestmark = fast_time

IDS = ["1", "2", "3", "4", "5"]
ANNA = AuditActor("anna")


@pytest.fixture
def broker() -> Iterator[MemoryBroker]:
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        yield broker


class Mailing:
    """Handlers whose first run lasts until the test ends it."""

    def __init__(self, desk: Desk) -> None:
        self.desk = desk
        self.runs: list[tuple[str, int]] = []
        self.may_end = threading.Event()

    def send(self, event: Placed, ctx: Any) -> None:
        self.runs.append((ctx.message.id, ctx.attempt))
        assert self.may_end.wait(HANG_S)

    def switch(self, *, paused: bool) -> None:
        desk = self.desk
        name = desk.config.consumer.name
        in_transaction(desk.connection, lambda: set_paused(desk.store.admin, name, paused, ANNA))

    def pause_in_first_run(self, worker: Worker) -> None:
        until(lambda: self.runs)
        self.switch(paused=True)
        until(lambda: look(worker, lambda in_flight: "operator" in in_flight._pauses))
        self.may_end.set()
        wait_until_still(worker)


def wait_until_still(worker: Worker) -> None:
    """A slot that ends is given the next work under the same lock, so no work is left that may begin."""
    until(lambda: not look(worker, lambda in_flight: in_flight.unsettled_work()))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("store", "effects"),
    [pytest.param("postgresql", effects, marks=pytest.mark.needs("postgresql")) for effects in (False, True)]
    + [("sqlite", True)],
    indirect=["store"],
)
def test_fetched_messages_wait_for_the_end_of_a_pause(desk: Desk, broker: MemoryBroker, effects: bool) -> None:
    mailing = Mailing(desk)
    desk.declare(mailing.send, effects=effects, timeout_s=HANG_S)
    with working(desk, broker, transaction_s=HANG_S) as worker:
        worker._batch_sizer.record_call("order.placed", 0.0)  # so that the messages share a batch
        publish(broker, desk, [(id, "a") for id in IDS])
        mailing.pause_in_first_run(worker)
        assert (mailing.runs, desk.rows("id", "inbox"), desk.rows("id", "runs")) == ([("1", 1)], [("1",)], [])
        mailing.switch(paused=False)
        until(lambda: lag(desk, broker) == 0)
    assert mailing.runs == [(id, 1) for id in IDS]


@pytest.mark.slow
@pytest.mark.parametrize("keys", ["aaaaa", "abcde"])
def test_leased_retries_wait_for_the_end_of_a_pause(desk: Desk, broker: MemoryBroker, keys: str) -> None:
    def fail(event: Placed, ctx: Any) -> None:
        raise Transient("not yet")

    desk.declare(fail).deliver(*map(desk.record, IDS, keys, strict=False))
    attempts = [(id, attempts + 1) for id, attempts in desk.rows("id, attempts", "parked")]
    mailing = Mailing(desk)
    desk.declare(mailing.send, effects=True, concurrency=1, timeout_s=HANG_S).forward(400.0)
    with working(desk, broker, transaction_s=HANG_S) as worker:
        mailing.pause_in_first_run(worker)
        assert (len(mailing.runs), look(worker, lambda in_flight: in_flight.leases())) == (1, ())
        desk.forward(400.0)  # the leases that the worker has given up expire
        mailing.switch(paused=False)
        until(lambda: not desk.rows("id", "parked"))
    assert (mailing.runs if keys == "aaaaa" else sorted(mailing.runs)) == attempts


def test_a_pause_holds_although_the_maintenance_thread_is_late(
    desk: Desk, broker: MemoryBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ConsumerMaintenance, "apply_poll_result", lambda *_: False)
    monkeypatch.setattr(pause_reader, "TRUSTED_S", -1.0)
    mailing = Mailing(desk)
    desk.declare(mailing.send, effects=True, timeout_s=HANG_S)
    publish(broker, desk, [(id, "a") for id in IDS])
    with working(desk, broker) as worker:
        until(lambda: mailing.runs)
        mailing.switch(paused=True)
        mailing.may_end.set()
        wait_until_still(worker)
        assert mailing.runs == [("1", 1)]


@only_sqlite
def test_messages_that_wait_in_a_long_pause_are_no_stall(desk: Desk, broker: MemoryBroker) -> None:
    mailing = Mailing(desk)
    desk.declare(mailing.send, effects=True, timeout_s=10)
    publish(broker, desk, [(id, "a") for id in IDS])
    with working(desk, broker, lease_s=4) as worker:
        mailing.pause_in_first_run(worker)
        time.sleep(80)  # simulated
        problems = [problem for problem in desk.run(troubles.noted(desk.store.admin)) if problem.place == worker.group]
        assert (unacknowledged(worker), problems) == (len(IDS) - 1, [])


@only_postgresql
def test_acknowledged_messages_survive_a_deployment_during_a_pause(desk: Desk, broker: MemoryBroker) -> None:
    mailing = Mailing(desk)
    desk.declare(mailing.send, at_most_once=True, timeout_s=HANG_S)
    publish(broker, desk, [(id, "a") for id in IDS])
    with working(desk, broker) as worker:
        mailing.pause_in_first_run(worker)
    assert (mailing.runs, desk.rows("id", "parked")) == ([("1", 1)], [(id,) for id in IDS[1:]])
    mailing.switch(paused=False)
    with working(desk, broker):
        until(lambda: not desk.rows("id", "parked"))
    assert (mailing.runs, desk.rows("id", "dead_letters")) == ([(id, 1) for id in IDS], [])


def test_a_pause_right_before_the_call_does_not_use_up_the_only_run(desk: Desk) -> None:
    class PausedAtLast(RunAndCommitFencingCheck):
        def begin(self) -> bool:
            return False

    desk.declare(lambda event, ctx: 1 / 0, at_most_once=True).deliver(desk.record("1"))
    [(letter,)] = desk.rows("id", "dead_letters")
    in_transaction(desk.connection, lambda: redrive(desk.store.admin, letter, ANNA))
    desk.declare(lambda event, ctx: desk.note(ctx), at_most_once=True)
    with closing(desk.runner(permit=PausedAtLast())) as runner, pytest.raises(NotBegun):
        desk.retry_keys(runner=runner)
    assert (desk.retry_keys(), desk.effects()) == ([("1", "processed")], ["1"])
