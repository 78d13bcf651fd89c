"""A coroutine that forgets an ``await``: what it asked for has not happened, so its message is not processed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from sqlalchemy import text
from sqlalchemy.ext.asyncio import async_sessionmaker

from bothends.handling.running.async_runner import AsyncRunner
from bothends.handling.transactions.batch import Batch
from tests.worker.conftest import Booked, Desk, Placed

INSERT = "insert into log (consumer, id, attempt) values ('{}', '{}', 1)"
CALLS: dict[str, Callable[[Desk, Any], Any]] = {
    "ctx.session.execute": lambda desk, ctx: ctx.session.execute(text(INSERT.format(desk.service.name, ctx.message.id))),
    "ctx.connection.execute": lambda desk, ctx: ctx.connection.execute(INSERT.format(desk.service.name, ctx.message.id)),
    "outbox.add_async": lambda desk, ctx: desk.service.outbox.add_async(ctx.session, Booked(ctx.message.id)),
    "outbox.add_async ": lambda desk, ctx: desk.service.outbox.add_async(ctx.connection, Booked(ctx.message.id)),
}


async def deliver(desk: Desk, *records: Any) -> list[str]:
    deliveries = desk.read(*records)
    runner = AsyncRunner(desk.config)
    await runner.drive(Batch(desk.config, deliveries).commands())
    await runner.close()
    return [d.outcome.value for d in deliveries if d.outcome]


@pytest.mark.parametrize("called", CALLS)
async def test_a_forgotten_await_fails_the_run_and_is_named(desk: Desk, called: str) -> None:
    async def handler(event: Placed, ctx: Any) -> None:
        made = CALLS[called](desk, ctx)
        if event.order != "forgetful":
            await made

    desk.service.session_factory = async_sessionmaker()
    desk.declare(handler)
    records = [desk.record("1", "a"), desk.record("2", "forgetful"), desk.record("3", "c")]
    assert await deliver(desk, *records) == ["processed", "parked", "processed"]
    ((error,),) = desk.rows("error", "parked")
    assert f"the handler called {called.strip()} without await" in error


async def test_a_statement_that_a_task_still_runs_fails_the_run(desk: Desk) -> None:
    """It would be carried out in another message's transaction."""
    tasks: list[asyncio.Task[Any]] = []

    async def handler(event: Placed, ctx: Any) -> None:
        if event.order == "forgetful":
            tasks.append(asyncio.create_task(CALLS["ctx.connection.execute"](desk, ctx)))
            await asyncio.sleep(0)

    desk.declare(handler)
    records = [desk.record("1", "a"), desk.record("2", "forgetful"), desk.record("3", "c")]
    assert await deliver(desk, *records) == ["processed", "parked", "processed"]
    await asyncio.wait(tasks)
    assert desk.effects() == []


async def test_coroutines_that_are_awaited_together_are_fine(desk: Desk) -> None:
    async def handler(event: Placed, ctx: Any) -> None:
        await asyncio.gather(*[ctx.connection.execute("select 1") for _ in range(300)])

    desk.declare(handler)
    assert await deliver(desk, desk.record("1", "a"), desk.record("2", "b")) == ["processed"] * 2
