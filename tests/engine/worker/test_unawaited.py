"""A coroutine that forgets an ``await``: what it asked for has not happened, so its message is not processed."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from typing import Any

import pytest
from sqlalchemy import text
from sqlalchemy.ext.asyncio import async_sessionmaker

from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.commands import Released
from bothends.errors import EffectNotAllowed
from tests.engine.worker.conftest import Booked, Desk, Placed
from tests.engine.worker.test_handlers_settings import POSTGRESQL

INSERT = "insert into log (consumer, id, attempt) values ('{}', '{}', 1)"
CALLS: dict[str, Callable[[Desk, Any], Any]] = {
    "ctx.session.execute": lambda desk, ctx: ctx.session.execute(text(INSERT.format(desk.service.name, ctx.message.id))),
    "ctx.connection.execute": lambda desk, ctx: ctx.connection.execute(INSERT.format(desk.service.name, ctx.message.id)),
    "outbox.add_async": lambda desk, ctx: desk.service.outbox.add_async(ctx.session, Booked(ctx.message.id)),
    "inbox.add_async": lambda desk, ctx: desk.service.inbox.add_async(ctx, "seen", id=ctx.message.id),
    "outbox.add_async ": lambda desk, ctx: desk.service.outbox.add_async(ctx.connection, Booked(ctx.message.id)),
}


async def forget_with_a_cursor(ctx: Any) -> None:
    made = ctx.connection.cursor()
    (await made if inspect.isawaitable(made) else made).execute("select 1")


async def forget_many(ctx: Any) -> None:
    (await ctx.connection.execute("select 1")).executemany("delete from stock", [()])


async def forget_to_fetch(ctx: Any) -> None:
    assert (await ctx.connection.execute("select 1 where 1 = 0")).fetchone()


async def forget_a_rollback(ctx: Any) -> None:
    ctx.session.rollback()


async def forget_a_savepoints_rollback(ctx: Any) -> None:
    (await ctx.session.begin_nested()).rollback()


async def forget_on_the_sessions_connection(ctx: Any) -> None:
    (await ctx.session.connection()).execute(text("select 1"))


async def forget_once_without_effects(ctx: Any) -> None:
    ctx.once("charge", asyncio.sleep, result=str)


async def forget_a_row(ctx: Any) -> None:
    async with ctx.connection.cursor().copy("copy stock from stdin") as copy:
        copy.write_row(("a", 1))


FORGETFUL = {
    "cursor.execute": forget_with_a_cursor,
    "cursor.executemany": forget_many,
    "cursor.fetchone": forget_to_fetch,
    "ctx.session.rollback": forget_a_rollback,
    "savepoint.rollback": forget_a_savepoints_rollback,
    "connection.execute": forget_on_the_sessions_connection,
    "ctx.once": forget_once_without_effects,
}


async def deliver(desk: Desk, *records: Any) -> list[str]:
    deliveries = desk.read(*records)
    runner = AsyncHandlerRunner(desk.config)
    await runner.drive(FetchedBatchProcessor(desk.config, deliveries).commands())
    await runner.close()
    return [d.outcome.value for d in deliveries if d.outcome]


@pytest.mark.slow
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


@pytest.mark.slow
async def test_coroutines_that_are_awaited_together_are_fine(desk: Desk) -> None:
    async def handler(event: Placed, ctx: Any) -> None:
        await asyncio.gather(*[ctx.connection.execute("select 1") for _ in range(300)])

    desk.declare(handler)
    assert await deliver(desk, desk.record("1", "a"), desk.record("2", "b")) == ["processed"] * 2


async def fails_and_names(desk: Desk, forget: Any, called: str) -> None:
    async def handler(event: Placed, ctx: Any) -> None:
        await CALLS["ctx.session.execute"](desk, ctx)
        if event.order == "forgetful":
            await forget(ctx)

    desk.service.session_factory = async_sessionmaker()
    desk.declare(handler)
    assert await deliver(desk, desk.record("1", "forgetful"), desk.record("2", "b")) == ["parked", "processed"]
    assert f"the handler called {called} without await" in desk.rows("error", "parked")[0][0]
    assert desk.effects() == ["2"]


@pytest.mark.slow
@pytest.mark.parametrize("called", FORGETFUL)
async def test_what_a_session_or_connection_hands_on_must_be_awaited_too(desk: Desk, called: str) -> None:
    await fails_and_names(desk, FORGETFUL[called], called)


@POSTGRESQL
async def test_a_row_of_a_copy_must_be_awaited(desk: Desk) -> None:
    await fails_and_names(desk, forget_a_row, "copy.write_row")


@pytest.mark.parametrize("called", ["ctx.once", "ctx.begin"])
async def test_an_order_is_not_paid_without_its_charge(desk: Desk, called: str) -> None:
    async def charge(key: str) -> str:
        return "receipt"

    async def handler(event: Placed, ctx: Any) -> None:
        charging = ctx.once("charge", charge, result=str)
        if (event.order, called) != ("forgetful", "ctx.once"):
            await charging
        beginning = ctx.begin()
        if (event.order, called) != ("forgetful", "ctx.begin"):
            await beginning
            await CALLS["ctx.connection.execute"](desk, ctx)

    desk.declare(handler, effects=True)
    assert await deliver(desk, desk.record("1", "forgetful"), desk.record("2", "b")) == ["parked", "processed"]
    assert f"the handler called {called} without await" in desk.rows("error", "parked")[0][0]
    assert desk.effects() == ["2"]


async def test_a_cancelled_run_leaves_no_blame_for_the_next(desk: Desk) -> None:
    async def handler(event: Placed, ctx: Any) -> None:
        if event.order == "cancelled":
            ctx.connection.execute("select 1")
            runner.cancel()
            await asyncio.Event().wait()

    desk.declare(handler)
    runner, following = AsyncHandlerRunner(desk.config), desk.read(desk.record("2", "b"))
    with pytest.raises(Released):
        await runner.drive(FetchedBatchProcessor(desk.config, desk.read(desk.record("1", "cancelled"))).commands())
    await runner.drive(FetchedBatchProcessor(desk.config, following).commands())
    await runner.close()
    assert following[0].outcome.value == "processed"


class Orders:
    def __init__(self, session: Any) -> None:
        self.session = session

    async def save(self) -> None: ...


async def pay(given: Any) -> None: ...


async def forget_an_inner_function(ctx: Any) -> None:
    async def inner() -> None:
        await pay(ctx)

    inner()


OWN: dict[str, tuple[str, Callable[[Any], Any]]] = {
    "context": ("pay", pay),
    "session": ("pay", lambda ctx: pay(ctx.session)),
    "connection": ("pay", lambda ctx: pay(ctx.connection)),
    "attribute": ("Orders.save", lambda ctx: Orders(ctx.session).save()),
}


@pytest.mark.slow
@pytest.mark.parametrize("given", OWN)
async def test_an_own_coroutine_that_got_a_part_of_the_run_must_be_awaited(desk: Desk, given: str) -> None:
    async def forget(ctx: Any) -> None:
        OWN[given][1](ctx)

    await fails_and_names(desk, forget, OWN[given][0])


async def test_an_inner_function_that_uses_the_context_must_be_awaited(desk: Desk) -> None:
    await fails_and_names(desk, forget_an_inner_function, "forget_an_inner_function.<locals>.inner")


def test_a_plain_handler_cannot_drop_a_coroutine_either(desk: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        pay(ctx)

    assert desk.declare(handler).deliver(desk.record("1")) == ["parked"]
    assert "the handler called pay without await" in desk.rows("error", "parked")[0][0]


async def test_any_other_coroutine_gets_pythons_warning_at_its_line(desk: Desk) -> None:
    async def handler(event: Placed, ctx: Any) -> None:
        pay(event)
        ctx.session.close()

    desk.service.session_factory = async_sessionmaker()
    desk.declare(handler)
    with pytest.warns(RuntimeWarning, match="was never awaited") as warned:
        assert await deliver(desk, desk.record("1")) == ["processed"]
    assert [one.filename for one in warned if "never awaited" in str(one.message)] == [__file__] * 2


async def test_a_task_that_comes_too_late_is_logged(desk: Desk, caplog: pytest.LogCaptureFixture) -> None:
    async def write(connection: Any) -> None:
        await ended.wait()
        await connection.execute("select 1")

    async def handler(event: Placed, ctx: Any) -> None:
        tasks.append(asyncio.create_task(write(ctx.connection)))

    tasks: list[asyncio.Task[None]] = []
    ended = asyncio.Event()
    desk.declare(handler)
    runner = AsyncHandlerRunner(desk.config)
    await runner.drive(FetchedBatchProcessor(desk.config, desk.read(desk.record("1"))).commands())
    ended.set()
    with pytest.raises(EffectNotAllowed):
        await tasks[0]
    await runner.close()
    assert "used_after_handler" in caplog.text
