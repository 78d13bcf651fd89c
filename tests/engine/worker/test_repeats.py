"""Repeats that use no attempt back off once a handler with ``effects=True`` has run."""

from __future__ import annotations

import contextlib
import sqlite3
import time
import uuid
from collections.abc import Iterator
from itertools import pairwise
from typing import Any

import pytest

from bothends import Limit
from bothends.brokers.memory import MemoryBroker
from bothends.core.backoff import Backoff
from bothends.engine.handling.transactions.commands import Released
from bothends.engine.handling.transactions.transaction import MessageProcessorBase
from bothends.engine.handling.transactions.verdict import Contended
from bothends.errors import StoreUnavailable
from tests.engine.worker.conftest import TOPIC, Desk, Placed
from tests.engine.worker.test_lending import running_loop
from tests.engine.worker.working import Run, fast_time, publish, real_time, working
from tests.waiting import HANG_S, until

pytestmark = fast_time
simulated = pytest.mark.parametrize("store", ["sqlite"], indirect=True)

ENDINGS = {
    "outage": lambda: StoreUnavailable("the disk is full"),
    "lock conflict": lambda: Contended(sqlite3.OperationalError("database is locked")),
    "given back": lambda: Released("the partition was given up"),
}


@pytest.fixture
def broker(desk: Desk) -> Iterator[MemoryBroker]:
    """Has one message."""
    with contextlib.closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("1", "a")])
        yield broker


def fail_commits(monkeypatch: pytest.MonkeyPatch, ending: str, count: int) -> None:
    """The first ``count`` transactions in which a handler has run end without a commit."""
    commit, errors = MessageProcessorBase._check_and_commit, [ENDINGS[ending]() for _ in range(count)]

    def fail(self: MessageProcessorBase, *given: Any, **named: Any) -> Any:
        if errors and self.discarded_runs.runs:
            raise errors.pop()
        return commit(self, *given, **named)

    monkeypatch.setattr(MessageProcessorBase, "_check_and_commit", fail)


@simulated
@pytest.mark.parametrize("ending", ENDINGS)
def test_the_pauses_grow_to_thirty_seconds(
    desk: Desk, broker: MemoryBroker, monkeypatch: pytest.MonkeyPatch, ending: str
) -> None:
    """The time is simulated."""
    monkeypatch.setattr("bothends.engine.handling.transactions.repeats._CHECK_EVERY_S", 30.0)
    times: list[float] = []
    fail_commits(monkeypatch, ending, 6)
    desk.declare(lambda event, ctx: times.append(time.monotonic()), effects=True)
    with working(desk, broker):
        for runs in range(1, 8):
            until(lambda runs=runs: len(times) >= runs)
    pauses = [int(later - earlier) for earlier, later in pairwise(times)]
    assert pauses[:5] == [1, 2, 4, 8, 16]
    # The sixth lock conflict counts as a failed attempt, so the retry policy chooses the pause after it: about a second.
    assert pauses[5] in ({0, 1} if ending == "lock conflict" else {30})


@simulated
def test_a_message_that_is_parked_in_between_keeps_its_count(
    desk: Desk, broker: MemoryBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    times: list[float] = []
    fail_commits(monkeypatch, "outage", 4)
    limit = Limit(f"l{uuid.uuid4().hex}", rate="1/3s", by="order")
    desk.declare(lambda event, ctx: times.append(time.monotonic()), effects=True, limit=limit)
    with working(desk, broker):
        until(lambda: desk.rows("id", "parked"))
        until(lambda: len(times) == 5)
    assert [int(later - earlier) for earlier, later in pairwise(times)] == [3, 3, 4, 8]


@simulated
def test_an_ordinary_handler_is_repeated_at_once(desk: Desk, broker: MemoryBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    times: list[float] = []
    fail_commits(monkeypatch, "outage", 3)
    desk.declare(lambda event, ctx: times.append(time.monotonic()))
    with working(desk, broker):
        until(lambda: len(times) == 4)
    assert int(times[-1] - times[0]) == 0


@pytest.mark.slow
@real_time
@pytest.mark.parametrize("is_async", [False, True], ids=["plain", "coroutine"])
def test_a_stop_does_not_wait_for_the_pause(
    desk: Desk, broker: MemoryBroker, monkeypatch: pytest.MonkeyPatch, is_async: bool
) -> None:
    runs: list[Placed] = []

    async def coroutine(event: Placed, ctx: Any) -> None:
        runs.append(event)

    monkeypatch.setattr("bothends.engine.handling.transactions.repeats._BACKOFF", Backoff(10 * HANG_S, 10 * HANG_S))
    fail_commits(monkeypatch, "lock conflict", 1)
    desk.declare(coroutine if is_async else lambda event, ctx: runs.append(event), effects=True)
    with running_loop() as loop:
        run = Run(desk, broker, stop_timeout_s=10 * HANG_S, loop=loop)
        until(lambda: runs)
        run.stop()
    assert (len(runs), desk.rows("id", "inbox"), desk.rows("id", "runs")) == (1, [], [])
