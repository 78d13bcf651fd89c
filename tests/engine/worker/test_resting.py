"""A consumer with ``at_most_once`` has a poll thread. That sleeps until it is needed, here for longer than any test waits."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from bothends.brokers import open_broker
from bothends.brokers.log.subscription import LogSubscription
from bothends.engine.worker import Worker
from tests.brokers.patience import LONG_S, be_patient
from tests.engine.worker.conftest import TOPIC, Desk, prepared
from tests.engine.worker.looking import assigned, paused
from tests.engine.worker.working import publish, working
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow


@pytest.fixture
def desk(pg_database: str) -> Iterator[Desk]:
    with closing(Desk(prepared(pg_database))) as made:
        yield made


@pytest.fixture
def broker(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    be_patient(monkeypatch)
    monkeypatch.setattr("bothends.engine.worker.worker._IDLE_SLEEP_S", LONG_S)
    with closing(open_broker(desk.store.url)) as opened:
        opened.create_topic(TOPIC, 2)
        yield opened.grouped(desk.store)


def until_it_rests(worker: Worker) -> None:
    """Waits for turns, as probes count them, between which the poll thread has not polled."""

    def has_rested() -> bool:
        idle_turns, turns = worker.idle_loop_count, worker.loop_count
        until(lambda: worker.loop_count > turns + 2)
        return worker.idle_loop_count == idle_turns > 0

    until(has_rested)


def test_an_event_a_pause_and_a_stop_wake_it(desk: Desk, broker: Any) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx), at_most_once=True)
    with working(desk, broker) as worker:
        until_it_rests(worker)
        publish(broker, desk, [("1", "a")])
        until(lambda: desk.effects() == ["1"])
        until_it_rests(worker)
        desk.sql(f"update {desk.table('consumers')} set paused = true returning id")
        until(lambda: paused(worker) == assigned(worker) != set())
        desk.sql(f"update {desk.table('consumers')} set paused = false returning id")
        until_it_rests(worker)


def test_it_sleeps_while_a_handler_runs(desk: Desk, broker: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    begun, may_end, polls, poll = threading.Event(), threading.Event(), list[None](), LogSubscription.poll
    monkeypatch.setattr(LogSubscription, "poll", lambda *arguments: (polls.append(None), poll(*arguments))[1])
    desk.declare(lambda event: (begun.set(), may_end.wait(HANG_S)), at_most_once=True, timeout_s=HANG_S)

    def has_slept() -> bool:
        before, turns = len(polls), worker.loop_count
        until(lambda: worker.loop_count > turns + 2)
        return len(polls) == before

    with working(desk, broker) as worker:
        publish(broker, desk, [("1", "a")])
        assert begun.wait(HANG_S)
        try:
            until(has_slept)
        finally:
            may_end.set()
