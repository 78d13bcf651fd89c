"""A handler's transaction that has added events wakes the relays on its machine, once it is committed."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from sqlalchemy.orm import sessionmaker

from bothends import command
from bothends.base.codecs.requests import REPLY_TO
from bothends.base.system import wakeup
from bothends.brokers import open_broker
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.errors import Permanent
from tests.engine.worker.conftest import TOPIC, Booked, Desk, Placed
from tests.engine.worker.working import publish, working
from tests.waiting import HANG_S


@command("order.book", key="order", topic=TOPIC)
@dataclass(frozen=True)
class Book:
    order: str


def watch(desk: Desk) -> list[int]:
    """Returns a list that receives, at each wake-up, how many of the service's events another connection can see."""
    desk.service.session_factory = None if desk.consumer.is_async else sessionmaker()
    seen: list[int] = []
    count = f"select count(*) from {desk.table('outbox')} where source = :source"
    desk._config = replace(desk.config, wake_relays=lambda: seen.append(desk.sql(count, source=desk.service.source)[0][0]))
    return seen


ADDING: dict[str, Callable[[Desk, Any], object]] = {
    "emit": lambda desk, ctx: ctx.emit(Booked("a")),
    "emit before a savepoint": lambda desk, ctx: (ctx.emit(Booked("a")), ctx.connection.execute("savepoint mine")),
    "add to the connection": lambda desk, ctx: desk.service.outbox.add(ctx.connection, Booked("a")),
    "add many to the session": lambda desk, ctx: desk.service.outbox.add_many(ctx.session, [Booked("a")]),
}


@pytest.mark.slow
@pytest.mark.parametrize("way", ADDING)
def test_only_a_transaction_with_events_wakes_them_and_only_once(desk: Desk, way: str) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        if event.order != "quiet":
            ADDING[way](desk, ctx)

    seen = watch(desk.declare(handler))
    with closing(desk.runner()) as runner:
        assert desk.deliver(desk.record("1", "a"), desk.record("2", "b"), runner=runner) == ["processed"] * 2
        assert desk.deliver(desk.record("3", "quiet"), runner=runner) == ["processed"]
    assert seen == [2]


@pytest.mark.slow
@pytest.mark.parametrize("way", ADDING)
def test_a_failed_run_wakes_nobody_and_its_retry_does(desk: Desk, way: str) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        ADDING[way](desk, ctx)
        if ctx.attempt == 1:
            raise RuntimeError("not yet")

    seen = watch(desk.declare(handler))
    assert (desk.deliver(desk.record("1")), seen) == (["parked"], [])
    assert (desk.retry_keys(), seen) == ([("1", "processed")], [1])


@pytest.mark.parametrize("begins", [True, False])
def test_a_handler_with_effects_wakes_them(desk: Desk, begins: bool) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        if begins:
            ctx.begin()
        ctx.emit(Booked("a"))

    seen = watch(desk.declare(handler, effects=True))
    assert (desk.deliver(desk.record("1")), seen) == (["processed"], [1])


@pytest.mark.parametrize("emits", [True, False])
def test_a_coroutine_wakes_them(desk: Desk, emits: bool) -> None:
    async def handler(event: Placed, ctx: Any) -> None:
        await desk.service.outbox.add_async(ctx if emits else ctx.connection, Booked("a"))

    async def work() -> None:
        runner = AsyncHandlerRunner(desk.config)
        await runner.drive(FetchedBatchProcessor(desk.config, desk.read(desk.record("1"))).commands())
        await runner.close()

    seen = watch(desk.declare(handler))
    asyncio.run(work())
    assert seen == [1]


def fail(event: object) -> None:
    raise Permanent("never")


def test_the_copy_of_a_dead_letter_wakes_them(desk: Desk) -> None:
    seen = watch(desk.declare(fail, dead_letter_topic="orders.dead"))
    assert (desk.deliver(desk.record("1")), seen) == (["dead"], [1])


def test_the_reply_that_reports_a_failed_command_wakes_them(desk: Desk) -> None:
    seen = watch(desk.declare(fail, event=Book))
    request = desk.record("1", type="order.book", version=1, headers=[(REPLY_TO, b"orders.replies")])
    assert (desk.deliver(request), seen) == (["dead"], [1])


def test_a_worker_reaches_the_socket_of_a_relay(desk: Desk) -> None:
    desk.declare(lambda event, ctx: ctx.emit(Booked("a")))
    with (
        TemporaryDirectory(prefix="be-") as folder,  # a socket's path must be short
        closing(wakeup.RelayWakeUpSocket(wakeup.database_of(desk.store.url), folder)) as relay,
        closing(open_broker(f"memory://{desk.service.name}")) as broker,
    ):
        broker.create_topic(TOPIC, 1)
        with working(desk, broker, runtime_dir=folder):
            publish(broker, desk, [("1", "a")])
            assert relay.wait(HANG_S)


def test_the_sockets_are_listed_once_for_many_commits_and_a_new_relay_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    listed: list[Path] = []
    scandir, now = os.scandir, [0.0]
    with TemporaryDirectory(prefix="be-") as folder, monkeypatch.context() as patch:
        patch.setattr(wakeup.os, "scandir", lambda where: (listed.append(where), scandir(where))[1])
        notifier = wakeup.RelayNotifier("database", folder, clock=lambda: now[0])
        for _ in range(100):
            notifier.notify()
        assert len(listed) == 1
        with closing(wakeup.RelayWakeUpSocket("database", folder)) as relay:
            now[0] += 1.0
            for _ in range(2_000):  # more than the socket holds
                notifier.notify()
            assert relay.was_notified()
        notifier.notify()
        assert len(listed) == 2
