"""A run that has not ended a minute after its timeout is a finding, and retires its process unless it is in a callback.

These tests run on simulated time. ``tests/runtime/test_replacement.py`` has the coroutines, under a real supervisor.
"""

from __future__ import annotations

import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from bothends import Retry
from bothends.admin.health import of_consumer
from bothends.base.contexts import RUNNING
from bothends.brokers.memory import MemoryBroker
from bothends.engine.handling.running.orm import OrmAdapter
from bothends.engine.worker.events import BatchHandled
from tests.engine.worker.conftest import TOPIC, Desk, Placed
from tests.engine.worker.test_live_workers import status_of
from tests.engine.worker.working import Retirement, Run, fast_time, lag, publish, working
from tests.waiting import until

pytestmark = [fast_time, pytest.mark.parametrize("store", ["sqlite"], indirect=True)]

TIMEOUT_S = 10
OVERDUE = "a run has not ended a minute after its timeout_s: it hangs in "


@pytest.fixture
def broker(desk: Desk) -> Iterator[MemoryBroker]:
    """Has one message."""
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("1", "a")])
        yield broker


def stalled(desk: Desk) -> list[str]:
    return [one.what for one in of_consumer(status_of(desk)) if one.kind == "stalled"]


def test_a_callback_that_hangs_is_reported_while_other_messages_flow_and_is_not_killed(
    desk: Desk, broker: MemoryBroker
) -> None:
    retirement, may_end, commits = Retirement(), threading.Event(), list[bool]()

    class WithCallback(OrmAdapter):
        def leave(self, *, committed: bool) -> None:
            commits.append(committed)
            if len(commits) == 1:
                may_end.wait()

    desk.service.orm = lambda consumer: WithCallback()
    desk.declare(lambda event, ctx: desk.note(ctx), timeout_s=TIMEOUT_S, concurrency=2)
    with working(desk, broker, retire_process=retirement, lease_s=4):
        until(lambda: commits)
        found = []
        for number in range(2, 6):
            publish(broker, desk, [(str(number), "b")])
            time.sleep(20)
            found.append(stalled(desk))
        may_end.set()
        assert found == [[], [], [], [f"{OVERDUE}an on_commit callback (order.placed '1')"]]
        assert (desk.effects(), retirement.is_asked) == (["1", "2", "3", "4", "5"], False)
        time.sleep(35)
        assert (stalled(desk), lag(desk, broker)) == ([], 0)


def test_callbacks_that_end_one_after_another_do_not_hang(desk: Desk, broker: MemoryBroker) -> None:
    found = list[str | None]()

    class WithCallbacks(OrmAdapter):
        def leave(self, *, committed: bool) -> None:
            while self.callback_count < 5:
                self.callback_count += 1
                time.sleep(20)

    desk.service.orm = lambda consumer: WithCallbacks()
    desk.declare(lambda event, ctx: None, timeout_s=TIMEOUT_S)
    with working(desk, broker, lease_s=4):
        for _ in range(2):
            time.sleep(45)
            found.append(status_of(desk)["stalled_by"])
    assert found == [None, None]


@pytest.mark.slow
def test_a_run_whose_timeout_is_extended_is_not_overdue(desk: Desk, broker: MemoryBroker) -> None:
    """As for an ``async def`` task of Django, while another task blocks their event loop."""
    retirement = Retirement()

    def handler(event: Placed, ctx: Any) -> None:
        for _ in range(18):
            time.sleep(5)
            RUNNING.get().runner.permit.extend_timeout(5)
        desk.note(ctx)

    desk.declare(handler, timeout_s=TIMEOUT_S)
    with working(desk, broker, retire_process=retirement, lease_s=4):
        time.sleep(100)
    assert (desk.effects(), retirement.is_asked) == (["1"], False)


def test_a_process_that_retires_does_not_wait_for_the_run_that_hangs(desk: Desk, broker: MemoryBroker) -> None:
    retirement, may_end = Retirement(), threading.Event()
    desk.declare(lambda event, ctx: None, timeout_s=TIMEOUT_S)
    run = Run(desk, broker, retire_process=retirement, observe=lambda seen: isinstance(seen, BatchHandled) and may_end.wait())
    until(lambda: retirement.is_asked)
    run.worker.retire()
    run.stop()
    may_end.set()
    assert stalled(desk) == [f"{OVERDUE}a step before or after its handler"]


def test_a_single_thread_that_ignores_its_timeout_is_reported_and_retires_its_process(desk: Desk, broker: MemoryBroker) -> None:
    retirement, may_end = Retirement(), threading.Event()

    def handler(event: Placed, ctx: Any) -> None:
        if ctx.attempt == 1:
            may_end.wait()

    desk.declare(handler, timeout_s=TIMEOUT_S, retry=Retry(first_s=0))
    with working(desk, broker, retire_process=retirement, lease_s=4):
        time.sleep(65)
        before = stalled(desk), retirement.is_asked
        time.sleep(15)
        after = stalled(desk), retirement.is_asked
        may_end.set()
    assert (before, after) == (([], False), ([f"{OVERDUE}its handler (order.placed '1')"], True))


def test_a_message_that_waits_on_purpose_is_not_overdue(desk: Desk, broker: MemoryBroker) -> None:
    retirement, suspect = Retirement(), object()
    desk.declare(lambda event, ctx: desk.note(ctx), timeout_s=TIMEOUT_S)
    with working(desk, broker, retire_process=retirement, lease_s=4) as worker:
        until(lambda: lag(desk, broker) == 0)
        worker._isolation.request_exclusive_run(suspect, whole=True)
        publish(broker, desk, [("2", "a")])
        time.sleep(80)
        assert (desk.effects(), status_of(desk)["stalled_by"], retirement.is_asked) == (["1"], None, False)
        worker._isolation.end_run(suspect)
