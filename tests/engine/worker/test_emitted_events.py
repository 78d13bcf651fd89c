"""Events that handlers add: their order among each other, and those that were added before."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from bothends import Retry
from bothends.admin import consumers
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.repairs.audit import AuditActor
from tests.engine.worker.conftest import Booked, Desk, Placed
from tests.engine.worker.test_savepoints import emitted

ADDING: dict[str, Callable[[Desk, Any, str], Any]] = {
    "add": lambda desk, ctx, order: desk.service.outbox.add(ctx.connection, Booked(order)),
    "add_many": lambda desk, ctx, order: desk.service.outbox.add_many(ctx.connection, [Booked(order)]),
}


@pytest.mark.slow
@pytest.mark.parametrize("way", ADDING)
def test_events_are_published_in_the_order_in_which_handlers_add_them_however_they_do(desk: Desk, way: str) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        ctx.emit(Booked(f"{event.order} emitted"))
        ADDING[way](desk, ctx, f"{event.order} added")

    desk.declare(handler)
    assert desk.deliver(desk.record("1", "a"), desk.record("2", "b")) == ["processed"] * 2
    assert [order for _, order in emitted(desk)] == ["a emitted", "a added", "b emitted", "b added"]


def test_events_are_published_in_the_order_in_which_coroutines_add_them(desk: Desk) -> None:
    async def handler(event: Placed, ctx: Any) -> None:
        ctx.emit(Booked(f"{event.order} emitted"))
        await desk.service.outbox.add_async(ctx.connection, Booked(f"{event.order} added"))

    async def work() -> None:
        runner = AsyncHandlerRunner(desk.config)
        await runner.drive(
            FetchedBatchProcessor(desk.config, desk.read(desk.record("1", "a"), desk.record("2", "b"))).commands()
        )
        await runner.close()

    desk.declare(handler)
    asyncio.run(work())
    assert [order for _, order in emitted(desk)] == ["a emitted", "a added", "b emitted", "b added"]


def test_an_event_with_a_given_id_that_was_added_before_kills_no_message(desk: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        desk.service.outbox.add(ctx, Booked("daily"), id="report of today")
        ctx.emit(Booked(event.order))
        desk.note(ctx)

    desk.declare(handler, retry=Retry(attempts=1))
    assert desk.deliver(desk.record("1", "a"), desk.record("2", "b")) == ["processed"] * 2
    assert desk.deliver(desk.record("3", "c")) == ["processed"]
    assert desk.effects() == ["1", "2", "3"]
    assert [order for _, order in emitted(desk)] == ["daily", "a", "b", "c"]


def test_a_message_that_is_handled_again_adds_its_events_once(desk: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        ctx.emit(Booked(event.order))
        ctx.emit(Booked(f"{event.order} too"))
        desk.note(ctx)

    desk.declare(handler, retry=Retry(attempts=1))
    records = [desk.record("1", "a"), desk.record("2", "b")]
    assert desk.deliver(*records) == ["processed"] * 2
    desk.connection.begin()
    desk.run(consumers.forget(desk.store.admin, desk.consumer.name, AuditActor("anna", "handle all again")))
    desk.connection.commit()
    desk.declare(handler, retry=Retry(attempts=1))
    assert [desk.deliver(record) for record in records] == [["processed"]] * 2
    assert desk.effects() == ["1", "2", "1", "2"]
    assert [order for _, order in emitted(desk)] == ["a", "a too", "b", "b too"]
