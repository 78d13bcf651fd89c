"""A run that was rolled back leaves nothing behind: no changed event, no row, no task that still writes."""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import pytest

from bothends import NOT_DONE, event
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.stores.rows import ExternalCallPrimaryKey
from tests.engine.worker.conftest import TOPIC, Booked, Desk, Placed
from tests.engine.worker.test_sessions import deliver_async

SQLITE = pytest.mark.parametrize("store", ["sqlite"], indirect=True)


@event("order.priced", version=2, oldest=True, key="order", topic=TOPIC)
@dataclass
class Priced:
    order: str
    amount: int = 5


def noting(desk: Desk, what: object) -> str:
    return f"insert into log (consumer, id) values ('{desk.service.name}', '{what}')"


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["sync", "async", "batch"])
async def test_a_handler_that_changes_its_event_gets_the_original_again(desk: Desk, kind: str) -> None:
    def handler(priced: Priced, ctx: Any) -> Any:
        priced.amount *= 100
        if priced.order == "bad":
            raise ValueError
        return ctx.connection.execute(noting(desk, priced.amount))

    async def coroutine(priced: Priced, ctx: Any) -> None:
        await handler(priced, ctx)

    if kind == "batch":
        desk.declare_batch(lambda events, ctx: [handler(one, ctx) for one in events], event=Priced)
    else:
        desk.declare(coroutine if kind == "async" else handler, event=Priced)
    records = [desk.record(order, order, type="order.priced") for order in ("good", "bad")]
    assert (await deliver_async(desk, *records) if kind == "async" else desk.deliver(*records)) == ["processed", "parked"]
    assert desk.effects() == ["500"]


@SQLITE
@pytest.mark.parametrize("how", ["execute", "executemany", "result"])
def test_nothing_is_written_after_sqlite_has_rolled_back_by_itself(desk: Desk, how: str) -> None:
    """ON CONFLICT ROLLBACK does that, and so do RAISE(ROLLBACK) in a trigger and a full disk."""

    def handler(placed: Placed, ctx: Any) -> None:
        result = ctx.connection.execute("select 1")
        with suppress(sqlite3.IntegrityError):
            ctx.connection.execute("insert or rollback into stock values ('brie', null)")
        if how == "executemany":
            ctx.connection.executemany(noting(desk, 1), [()])
        else:
            (result if how == "result" else ctx.connection).execute(noting(desk, 1))

    desk.declare(handler)
    assert desk.deliver(desk.record("1")) == ["dead"]
    assert desk.effects() == []


def test_nothing_is_written_after_a_rollback_in_sql(desk: Desk) -> None:
    def handler(placed: Placed, ctx: Any) -> None:
        ctx.connection.execute("rollback")
        desk.note(ctx)

    desk.declare(handler)
    assert desk.deliver(desk.record("1")) == ["dead"]
    assert desk.effects() == []


def test_a_savepoint_on_the_cursor_of_a_result_takes_its_events_back(desk: Desk) -> None:
    def handler(placed: Placed, ctx: Any) -> None:
        cursor = ctx.connection.execute("savepoint mine")
        ctx.emit(Booked("o1"))
        cursor.execute("rollback to savepoint mine")

    desk.declare(handler)
    assert desk.deliver(desk.record("1")) == ["processed"]
    assert desk.sql(f"select id from {desk.table('outbox')} where source = :name", name=desk.service.name) == []


@pytest.mark.parametrize("how", ["connection", "cursor", "once"])
async def test_a_task_that_a_failed_gather_leaves_behind_has_no_effect(desk: Desk, how: str) -> None:
    """``asyncio.gather`` raises the first error at once, and does not cancel the other tasks."""
    go, tasks, calls = asyncio.Event(), list[asyncio.Task[None]](), list[str]()

    async def fail() -> None:
        raise ValueError

    async def write(db: Any) -> None:
        if how == "cursor":
            db = await db.execute("select 1")
        waits.set()
        await go.wait()
        await (db.once("charge", calls.append, result=type(None)) if how == "once" else db.execute(noting(desk, 1)))

    async def handler(placed: Placed, ctx: Any) -> None:
        tasks.append(asyncio.create_task(write(ctx if how == "once" else ctx.connection)))
        await waits.wait()
        await asyncio.gather(*tasks, fail())

    waits = asyncio.Event()
    runner = AsyncHandlerRunner(desk.declare(handler, effects=how == "once").config)
    await runner.drive(FetchedBatchProcessor(desk.config, desk.read(desk.record("1"))).commands())
    go.set()
    [ended] = await asyncio.gather(*tasks, return_exceptions=True)
    await runner.close()
    assert desk.effects() == calls == []
    assert "after the handler has returned" in str(ended)


@pytest.mark.slow
async def test_a_call_that_has_not_begun_when_its_handler_ends_is_not_made(desk: Desk) -> None:
    """It would come after its message is dead, and after the calls of later messages of its key."""
    asks, go, tasks, calls = asyncio.Event(), asyncio.Event(), list[Any](), list[str]()

    async def find(key: str) -> Any:
        asks.set()
        await go.wait()
        return NOT_DONE

    async def handler(placed: Placed, ctx: Any) -> None:
        tasks.append(asyncio.ensure_future(ctx.once("pay", calls.append, result=type(None), key="k", if_unknown=find)))
        await asks.wait()
        raise ValueError

    runner = AsyncHandlerRunner(desk.declare(handler, effects=True).config)
    [delivery] = desk.read(desk.record("1"))
    desk.run(
        desk.store.effects.start(
            ExternalCallPrimaryKey(desk.config.number, *delivery.name, "pay"), key="k", worker="dead", lease_s=0
        )
    )
    await runner.drive(FetchedBatchProcessor(desk.config, [delivery]).commands())
    go.set()
    [ended] = await asyncio.gather(*tasks, return_exceptions=True)
    await runner.close()
    assert (calls, desk.rows("state", "effects")) == ([], [("not_sent",)])
    assert "after the handler has returned" in str(ended)


@pytest.mark.slow
@pytest.mark.parametrize("inbox", [True, False])
def test_a_commit_in_sql_commits_nothing_in_a_retry_either(desk: Desk, inbox: bool) -> None:
    def handler(placed: Placed, ctx: Any) -> None:
        if ctx.attempt == 1:
            raise ValueError
        desk.note(ctx)
        ctx.connection.execute("COMMIT")

    desk.declare(handler, inbox=inbox)
    assert desk.deliver(desk.record("1")) == ["parked"]
    assert desk.retry_keys() == [("1", "dead")]
    assert desk.effects() == []


@pytest.mark.parametrize("store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True)
async def test_a_task_that_is_left_behind_in_a_savepoint_stops_no_other_message(desk: Desk) -> None:
    go, waits, tasks = asyncio.Event(), asyncio.Event(), list[asyncio.Task[None]]()

    async def write(db: Any) -> None:
        async with db.transaction():
            waits.set()
            await go.wait()

    async def handler(placed: Placed, ctx: Any) -> None:
        if placed.order == "bad":
            tasks.append(asyncio.create_task(write(ctx.connection)))
            await waits.wait()
            raise ValueError
        go.set()
        await asyncio.gather(*tasks, return_exceptions=True)
        await ctx.connection.execute(noting(desk, 2))

    desk.declare(handler)
    assert await deliver_async(desk, desk.record("1", "bad"), desk.record("2")) == ["parked", "processed"]
    assert desk.effects() == ["2"]
