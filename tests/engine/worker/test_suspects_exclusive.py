"""How long a crash suspect keeps the other consumers of its process out, on simulated time."""

from __future__ import annotations

import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from bothends import Retry
from bothends.brokers.memory import MemoryBroker
from bothends.engine.handling.running.runner_connections import RunAndCommitFencingCheck
from bothends.engine.handling.transactions.commands import ExclusiveRunAnswer
from bothends.engine.worker.suspect_isolation import EXCLUSIVE_S, CrashSuspectIsolation
from bothends.stores import Store
from tests.engine.worker.conftest import TOPIC, Desk, Placed
from tests.engine.worker.working import Run, fast_time, lag, publish, working
from tests.waiting import HANG_S, until

pytestmark = [fast_time, pytest.mark.parametrize("store", ["sqlite"], indirect=True)]


class Shop:
    """One process with two consumers. The handler of ``slow`` gets a suspect, and waits outside of a transaction."""

    def __init__(self, slow: Desk, other: Desk, broker: MemoryBroker) -> None:
        self.slow, self.other, self.broker = slow, other, broker
        self.release = threading.Event()
        self.began_s: list[float] = []
        self.other_ran_s: list[float] = []
        slow.declare(self._wait, effects=True, timeout_s=HANG_S, retry=Retry(crashes=1))
        other.declare(lambda event, ctx: self.other_ran_s.append(time.monotonic()))
        slow.run(slow.store.inbox.mark_start(slow.config.number, "gone:1:1", '[["orders","1"]]'))
        publish(broker, slow, [("1", "a")])

    def _wait(self, event: Placed, ctx: Any) -> None:
        self.began_s.append(time.monotonic())
        assert self.release.wait(HANG_S)
        ctx.begin()
        self.slow.note(ctx)

    def start(self) -> Run:
        """Returns when the suspect runs."""
        before = len(self.began_s)
        run = Run(self.slow, self.broker, member="slow")
        until(lambda: len(self.began_s) > before)
        return run

    def at(self, seconds: float) -> None:
        """Lets the simulated time pass until the suspect has run for so long."""
        until(lambda: time.monotonic() > self.began_s[-1] + seconds)

    def marker(self) -> tuple[int, int, int]:
        return self.slow.rows("alone, crashes, lapses", "runs", order="id")[-1]


@pytest.fixture
def shop(desk: Desk, store: Store, _fast_time: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shop]:
    isolation = CrashSuspectIsolation()
    monkeypatch.setattr("tests.engine.worker.working.CrashSuspectIsolation", lambda: isolation)
    with closing(Desk(store)) as other, closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        yield Shop(desk, other, broker)


def kill(run: Run) -> None:
    run._thread.process.kill()


def test_a_suspect_runs_while_nothing_else_does(shop: Shop) -> None:
    run = shop.start()
    with working(shop.other, shop.broker):
        shop.at(EXCLUSIVE_S / 2)
        assert (shop.other_ran_s, shop.marker()) == ([], (1, 0, 0))
        shop.release.set()
        until(lambda: shop.other_ran_s)
    run.stop()
    assert shop.other_ran_s[0] < shop.began_s[0] + EXCLUSIVE_S
    assert shop.slow.attempts() == [("1", 1)]


def test_a_slow_suspect_lapses_and_others_run_beside_it(shop: Shop) -> None:
    run = shop.start()
    with working(shop.other, shop.broker):
        until(lambda: shop.other_ran_s)
        assert shop.other_ran_s[0] - shop.began_s[0] == pytest.approx(3.25, abs=0.35)  # the maintenance thread looks that often
        assert shop.marker() == (0, 0, 1)
    shop.release.set()
    until(lambda: lag(shop.slow, shop.broker) == 0)
    run.stop()
    assert shop.slow.attempts() == [("1", 1)]
    assert shop.slow.rows("id", "runs") == []


@pytest.mark.slow
def test_two_deaths_after_a_lapse_are_charged_to_no_message_and_the_third_run_never_lapses(shop: Shop) -> None:
    for lapses in (1, 2):
        run = shop.start()
        until(lambda lapses=lapses: shop.marker() == (0, 0, lapses))
        kill(run)
    run = shop.start()
    with working(shop.other, shop.broker):
        shop.at(3 * EXCLUSIVE_S)
        assert (shop.other_ran_s, shop.marker()) == ([], (1, 0, 2))
        kill(run)
    with working(shop.slow, shop.broker, member="slow"):
        until(lambda: lag(shop.slow, shop.broker) == 0)
    assert shop.slow.rows("message_id, reason, crashes, attempts", "dead_letters") == [("1", "worker_lost", 1, 0)]
    assert len(shop.began_s) == 3


def test_a_built_in_consumer_is_never_kept_out(shop: Shop) -> None:
    """The suspect may be waiting for a reply."""
    shop.other.consumer.built_in = True
    run = shop.start()
    with working(shop.other, shop.broker):
        until(lambda: shop.other_ran_s)
        assert shop.marker() == (1, 0, 0)
    shop.release.set()
    run.stop()


@pytest.mark.parametrize(
    ("turn", "marker"), [(ExclusiveRunAnswer.EXCLUSIVE, (1, 1, 1)), (ExclusiveRunAnswer.SHARED, (0, 1, 2))]
)
def test_a_suspect_keeps_its_counts_if_another_writer_follows_its_marker(
    desk: Desk,
    monkeypatch: pytest.MonkeyPatch,
    turn: ExclusiveRunAnswer,
    marker: tuple[int, int, int],
) -> None:
    inbox, permit, seen = desk.store.inbox, RunAndCommitFencingCheck(), []
    mark_start = type(inbox).mark_start

    def followed(*arguments: Any, **options: Any) -> Any:
        run = yield from mark_start(*arguments, **options)
        desk.connection.begin()
        return run

    def handler(event: Placed, ctx: Any) -> None:
        if desk.store.dialect.many_writers:  # else the suspect has waited for it
            desk.connection.commit()
        seen.extend(desk.rows("alone, crashes, lapses", "runs"))

    number = desk.declare(handler, effects=True).config.number
    desk.run(inbox.mark_lapses(desk.run(inbox.mark_start(number, "gone:1:1", '[["orders","1"]]', crashes=1)), 1, alone=False))
    desk.config.suspects.load(desk.run(inbox.open_runs(number, desk.worker)))
    monkeypatch.setattr(type(inbox), "mark_start", followed)
    monkeypatch.setattr(permit, "exclude", lambda _: turn)
    with closing(desk.runner(permit=permit)) as runner:
        monkeypatch.setattr(runner, "pause", lambda _: desk.connection.commit())
        assert desk.deliver(desk.record("1"), runner=runner) == ["processed"]
    assert seen == [marker]
