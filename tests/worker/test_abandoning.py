"""A thread that is given up goes on for a moment, beside the threads that cut its connection and take over its work."""

from __future__ import annotations

import threading
import uuid
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from bothends.brokers.memory import MemoryBroker
from bothends.worker.batch import Batch
from bothends.worker.worker_thread import WorkerThread
from tests.worker.conftest import TOPIC, Desk, Placed
from tests.worker.working import publish, until, working


@pytest.fixture
def broker(desk: Desk) -> Iterator[MemoryBroker]:
    """Has one message."""
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("1", "a")])
        yield broker


def test_a_thread_that_ends_before_its_work_is_copied_leaves_no_start_marker(
    desk: Desk, broker: MemoryBroker, monkeypatch: pytest.MonkeyPatch,
) -> None:
    may_return, threads, successor = threading.Event(), list[threading.Thread](), Batch.successor

    def handler(event: Placed, ctx: Any) -> None:
        threads.append(threading.current_thread())
        may_return.wait(20)

    def late(batch: Batch, *arguments: Any) -> Batch:
        until(lambda: bool(threads))
        may_return.set()
        threads[0].join(20)
        return successor(batch, *arguments)

    monkeypatch.setattr(Batch, "successor", late)
    desk.declare(handler, at_most_once=True, timeout_s=0.2)
    with working(desk, broker):
        until(lambda: bool(desk.rows("id", "dead_letters")))
    assert desk.rows("messages", "runs") == []


def test_a_handler_that_ends_after_a_stop_has_cut_it_off_leaves_no_start_marker(
    desk: Desk, broker: MemoryBroker, monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The next worker would take its message for the cause of a crash."""
    began, may_return, give_up = threading.Event(), threading.Event(), WorkerThread.give_up

    def handler(event: Placed, ctx: Any) -> None:
        began.set()
        may_return.wait(20)

    def give_up_and_wait(thread: WorkerThread) -> None:
        give_up(thread)
        may_return.set()
        assert thread.join(20)

    monkeypatch.setattr(WorkerThread, "give_up", give_up_and_wait)
    desk.declare(handler, concurrency=1)
    with working(desk, broker, stop_timeout_s=0.1):
        assert began.wait(20)
    until(lambda: not desk.run(desk.store.inbox.open_runs(desk.config.number, "the next worker")))
