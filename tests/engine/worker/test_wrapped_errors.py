"""Locks, deadlocks and outages that a handler meets: whatever it makes of the error, no message pays and no effect is lost."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import psycopg
import pytest

from bothends import Retry
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.errors import StoreUnavailable
from bothends.stores.connection import Connection
from bothends.stores.steps import Sql
from tests.engine.worker.conftest import Desk, Placed
from tests.engine.worker.working import join
from tests.waiting import HANG_S

POSTGRESQL = pytest.mark.parametrize(
    "store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True
)
TAKE = "update stock set amount = amount - 1 where sku = 'a'"


class OutOfStock(Exception):
    """What an application makes of its database's errors."""


def let_out(ctx: Any) -> None:
    with ctx.connection.transaction():  # the savepoint is rolled back, so the transaction itself has not failed
        ctx.connection.execute(TAKE)


def as_its_own(ctx: Any) -> None:
    try:
        ctx.connection.execute(TAKE)
    except psycopg.Error:
        raise OutOfStock from None


def in_a_group(ctx: Any) -> None:
    try:
        ctx.connection.execute(TAKE)
    except psycopg.Error as error:
        raise ExceptionGroup("tasks", [error]) from error


def caught(ctx: Any) -> None:
    try:
        let_out(ctx)
    except psycopg.Error:
        ctx.connection.execute("update stock set amount = -1 where sku = 'refused'")


@contextmanager
def locked(desk: Desk, seen: threading.Event) -> Iterator[Connection]:
    """A row that somebody else holds until a handler has met the lock."""
    desk.connection.execute(Sql("delete from stock", rows=False))
    desk.connection.execute(Sql("insert into stock values ('a', 10), ('refused', 0)", rows=False))
    other = desk.store.connect()
    other.begin()
    other.execute(Sql("update stock set amount = 10 where sku = 'a'", rows=False))

    def let_go() -> None:
        assert seen.wait(HANG_S)
        other.commit()

    thread = threading.Thread(target=let_go)
    thread.start()
    yield other
    join(thread)
    other.close()


@pytest.mark.slow
@POSTGRESQL
@pytest.mark.parametrize("take", [let_out, as_its_own, in_a_group, caught])
def test_a_lock_that_a_batch_meets_is_no_answer_whatever_the_handler_makes_of_it(
    desk: Desk, take: Callable[[Any], None]
) -> None:
    seen = threading.Event()

    def handler(event: Placed, ctx: Any) -> None:
        try:
            take(ctx)
        finally:
            seen.set()
        desk.note(ctx)

    desk.declare(handler, retry=Retry(attempts=1))
    with locked(desk, seen):
        assert desk.deliver(desk.record("1", "a"), desk.record("2", "b")) == ["processed"] * 2
    assert desk.effects() == ["1", "2"]
    assert desk.sql("select amount from stock order by sku") == [(8,), (0,)]


@POSTGRESQL
def test_a_lock_that_a_coroutine_meets_is_no_answer_whatever_it_makes_of_it(desk: Desk) -> None:
    seen = threading.Event()

    async def handler(event: Placed, ctx: Any) -> None:
        try:
            async with ctx.connection.transaction():
                await ctx.connection.execute(TAKE)
        except psycopg.Error:
            await ctx.connection.execute("update stock set amount = -1 where sku = 'refused'")
        finally:
            seen.set()

    async def work() -> None:
        runner = AsyncHandlerRunner(desk.config)
        await runner.drive(
            FetchedBatchProcessor(desk.config, desk.read(desk.record("1", "a"), desk.record("2", "b"))).commands()
        )
        await runner.close()

    desk.declare(handler)
    with locked(desk, seen):
        asyncio.run(work())
    assert desk.sql("select amount from stock order by sku") == [(8,), (0,)]


@POSTGRESQL
def test_an_outage_costs_no_attempt_though_the_handler_raises_an_error_of_its_own(desk: Desk) -> None:
    ended: list[int] = []

    def handler(event: Placed, ctx: Any) -> None:
        if not ended:
            ended.append(ctx.connection.info.backend_pid)
            desk.sql("select pg_terminate_backend(:pid::int)", pid=ended[0])
        try:
            desk.note(ctx)
        except psycopg.Error as error:
            raise OutOfStock from error

    desk.declare(handler, retry=Retry(attempts=1))
    runner = desk.runner()
    work = FetchedBatchProcessor(runner.config, desk.read(desk.record("1", "a")))
    with pytest.raises(StoreUnavailable):
        runner.drive(work.commands())
    runner.drive(work.commands())
    runner.close()
    assert desk.effects() == ["1"]


@pytest.mark.parametrize("store", ["sqlite"], indirect=True)
def test_a_handler_whose_begin_has_failed_is_run_again_whatever_it_makes_of_that(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bothends.stores.sqlite.connection.BUSY_TIMEOUT_MS", 10)
    other = desk.store.connect()
    began: list[str] = []

    def handler(event: Placed, ctx: Any) -> None:
        if not began:
            other.begin()
        try:
            ctx.begin()
            desk.note(ctx)
        except Exception as error:
            began.append(str(error))
            other.rollback()

    desk.declare(handler, effects=True)
    assert desk.deliver(desk.record("1", "a")) == ["processed"]
    assert began == ["database is locked"]
    assert desk.effects() == ["1"]
    other.close()
