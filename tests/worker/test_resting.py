"""On PostgreSQL as the broker an idle poll thread sleeps, here for longer than any test waits, until it is needed."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from bothends import Retry
from bothends.brokers import open_broker
from bothends.brokers.log.subscription import LogSubscription
from bothends.worker import Worker
from tests.brokers.patience import LONG_S, be_patient
from tests.waiting import HANG_S, until
from tests.worker.conftest import TOPIC, Desk, prepared
from tests.worker.looking import assigned, paused
from tests.worker.working import publish, time_out, working


@pytest.fixture
def desk(pg_database: str) -> Iterator[Desk]:
    with closing(Desk(prepared(pg_database))) as made:
        yield made


@pytest.fixture
def broker(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    be_patient(monkeypatch)
    monkeypatch.setattr("bothends.worker.worker._IDLE_SLEEP_S", LONG_S)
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
    desk.declare(lambda event, ctx: desk.note(ctx))
    with working(desk, broker) as worker:
        until_it_rests(worker)
        publish(broker, desk, [("1", "a")])
        until(lambda: desk.effects() == ["1"])
        until_it_rests(worker)
        desk.sql(f"update {desk.table('consumers')} set paused = true returning id")
        until(lambda: paused(worker) == assigned(worker) != set())
        desk.sql(f"update {desk.table('consumers')} set paused = false returning id")
        until_it_rests(worker)


def test_a_worker_polls_seldom_while_a_handler_waits(desk: Desk, broker: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    begun, may_end, waits, poll = threading.Event(), threading.Event(), list[float](), LogSubscription.poll

    def noted(subscription: LogSubscription, max_records: int, timeout_s: float) -> Any:
        if begun.is_set():
            waits.append(timeout_s)
        return poll(subscription, max_records, timeout_s)

    def handler(event: object, ctx: Any) -> None:
        begun.set()
        assert may_end.wait(HANG_S)

    monkeypatch.setattr(LogSubscription, "poll", noted)
    desk.declare(handler, timeout_s=HANG_S)
    with working(desk, broker):
        publish(broker, desk, [("1", "a")])
        until(lambda: len(waits) >= 30)
        may_end.set()
    assert waits[29] == 0.1


def test_a_retry_that_hangs_is_timed_out(desk: Desk, broker: Any) -> None:
    begun, may_end = threading.Event(), threading.Event()

    def handler(event: object, ctx: Any) -> None:
        if ctx.attempt == 1:
            raise TimeoutError("the warehouse does not answer")
        begun.set()
        assert may_end.wait(HANG_S)

    desk.declare(handler, timeout_s=HANG_S, retry=Retry(attempts=2, first_s=LONG_S, cap_s=LONG_S))
    with working(desk, broker) as worker:
        publish(broker, desk, [("1", "a")])
        until(lambda: desk.sql(f"select 1 from {desk.table('parked')}"))
        until_it_rests(worker)
        desk.forward(2 * LONG_S)
        assert begun.wait(HANG_S)
        time_out(worker)
        try:
            until(lambda: desk.sql(f"select 1 from {desk.table('dead_letters')}"))
        finally:
            may_end.set()
