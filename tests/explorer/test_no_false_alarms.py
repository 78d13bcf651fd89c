"""Handlers that are right, as the guides show them, and that the explorer once accused."""

from __future__ import annotations

import sqlite3
from typing import Any

import aiosqlite
import pytest

from bothends import AsyncContext, Context, Service
from bothends.explorer import explore
from tests.explorer.planted import say, script
from tests.explorer.planted.events import ONE, STOCK, TWO, Paid

pytestmark = pytest.mark.slow

TAKE = "update stock set units = units - ?"


def tables(db: Any) -> None:
    script(db, STOCK)


def reading() -> Service:
    service = Service("reading")

    @service.consumer("stock").handle(Paid, effects=True)
    def take(paid: Paid, ctx: Context[Any]) -> None:
        with ctx.reading() as db:
            (units,) = say(db, "select units from stock").fetchone()
        assert units > 0
        say(ctx.begin(), TAKE, [paid.units])

    return service


def reading_async() -> Service:
    service = Service("reading-async")

    @service.consumer("stock").handle(Paid, effects=True)
    async def take(paid: Paid, ctx: AsyncContext[aiosqlite.Connection]) -> None:
        async with ctx.reading() as db:
            cursor = await db.execute("select units from stock")
            assert await cursor.fetchone()
        await (await ctx.begin()).execute(TAKE, [paid.units])

    return service


@pytest.mark.parametrize("make", [reading, reading_async], ids=lambda value: value.__name__)
def test_a_process_that_dies_within_reading_leaves_nothing_on_the_next_ones_connection(make: Any) -> None:
    report = explore(make(), [ONE, TWO], start=tables)
    assert report.ok, str(report)


def test_a_death_within_reading_leaves_nothing_on_the_next_connection_on_postgresql(postgresql_url: str) -> None:
    report = explore(reading(), [ONE, TWO], start=tables, database=postgresql_url)
    assert report.ok, str(report)


def test_what_a_handler_sets_on_its_connection_raises_no_false_alarm() -> None:
    service = Service("factory")

    @service.consumer("stock").handle(Paid)
    def take(paid: Paid, ctx: Context[sqlite3.Connection]) -> None:
        ctx.connection.execute("pragma case_sensitive_like = on")
        ctx.connection.execute("update stock set units = units - ? where 'a' like 'a'", [paid.units])

    report = explore(service, [ONE, TWO], start=tables)
    assert report.ok, str(report)
