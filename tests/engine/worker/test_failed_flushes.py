"""A failed flush of a session: SQLAlchemy rolls back by itself, and the error that leaves the handler is judged as any other
error of the database is."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from sqlalchemy import text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import sessionmaker

from bothends.stores.steps import Sql
from tests.engine.worker.conftest import Desk, Placed
from tests.engine.worker.test_sessions import Stock, amount, deliver_async, with_factory


class Shop:
    """A consumer whose handler adds a row for each order; ``bad`` orders do what ``body`` says."""

    def __init__(self, desk: Desk, is_async: bool) -> None:
        self.desk, self.is_async = desk, is_async
        self.runs: Counter[str] = Counter()

    def sku(self, order: str) -> str:
        return f"{self.desk.service.name}-{order}"

    async def deliver(self, *orders: str) -> list[str]:
        records = [self.desk.record(order, order) for order in orders]
        return await deliver_async(self.desk, *records) if self.is_async else self.desk.deliver(*records)

    def declare(self, sync: Callable[[Any], None], coroutine: Callable[[Any], Awaitable[None]]) -> None:
        async def handle_async(event: Placed, ctx: Any) -> None:
            self.runs[event.order] += 1
            ctx.session.add(Stock(sku=self.sku(event.order), amount=1))
            if event.order.startswith("bad"):
                await coroutine(ctx.session)

        def handle(event: Placed, ctx: Any) -> None:
            self.runs[event.order] += 1
            ctx.session.add(Stock(sku=self.sku(event.order), amount=1))
            if event.order.startswith("bad"):
                sync(ctx.session)

        factory: Any = async_sessionmaker() if self.is_async else sessionmaker()
        with_factory(self.desk, factory).declare(handle_async if self.is_async else handle)

    def take(self, order: str) -> None:
        """Another process has this row already."""
        self.desk.sql("insert into stock values (:sku, 7) returning sku", sku=self.sku(order))


@pytest.fixture(params=[False, True], ids=["sync", "async"])
def shop(desk: Desk, request: pytest.FixtureRequest) -> Shop:
    return Shop(desk, request.param)


@pytest.mark.slow
async def test_a_failed_flush_is_retried_and_passes_when_its_cause_is_gone(shop: Shop) -> None:
    async def flush(session: Any) -> None:
        await session.flush()

    shop.declare(lambda session: session.flush(), flush)
    shop.take("bad")
    assert await shop.deliver("a", "bad", "c") == ["processed", "parked", "processed"]
    assert shop.desk.rows("id, attempts, reason", "parked") == [("bad", 1, "handler_error")]
    (error,) = shop.desk.rows("error", "parked")
    assert "IntegrityError" in error[0]
    assert shop.runs["c"] == 1
    assert amount(shop.desk, shop.sku("a")) == amount(shop.desk, shop.sku("c")) == [(1,)]
    shop.desk.sql("delete from stock where sku = :sku returning sku", sku=shop.sku("bad"))
    if not shop.is_async:
        assert shop.desk.retry_keys() == [("bad", "processed")]
        assert amount(shop.desk, shop.sku("bad")) == [(1,)]


@pytest.mark.slow
async def test_a_failed_flush_after_the_handler_has_returned_is_retried_too(shop: Shop) -> None:
    async def nothing(session: Any) -> None: ...

    shop.declare(lambda session: None, nothing)
    shop.take("bad")
    assert await shop.deliver("a", "bad") == ["processed", "parked"]
    assert shop.desk.rows("id, attempts, reason", "parked") == [("bad", 1, "handler_error")]


async def test_an_error_that_leaves_after_the_handlers_own_rollback_is_judged_as_itself(shop: Shop) -> None:
    """``except: session.rollback(); raise`` is how the tutorials of SQLAlchemy write it."""

    def sync(session: Any) -> None:
        try:
            raise LookupError("no such customer yet")
        except LookupError:
            session.rollback()
            raise

    async def coroutine(session: Any) -> None:
        try:
            raise LookupError("no such customer yet")
        except LookupError:
            await session.rollback()
            raise

    shop.declare(sync, coroutine)
    assert await shop.deliver("a", "bad", "c") == ["processed", "parked", "processed"]
    assert shop.desk.rows("id, attempts, reason", "parked") == [("bad", 1, "handler_error")]
    assert "no such customer" in shop.desk.rows("error", "parked")[0][0]


@pytest.mark.slow
@pytest.mark.parametrize("then", ["return", "go on", "go on without a rollback"])
async def test_a_handler_that_goes_on_after_a_failed_flush_is_dead_and_told_of_begin_nested(shop: Shop, then: str) -> None:
    def sync(session: Any) -> None:
        try:
            session.flush()
        except IntegrityError:
            if then == "go on":
                session.rollback()
        if then != "return":
            session.execute(text("update stock set amount = 0"))

    async def coroutine(session: Any) -> None:
        try:
            await session.flush()
        except IntegrityError:
            if then == "go on":
                await session.rollback()
        if then != "return":
            await session.execute(text("update stock set amount = 0"))

    shop.declare(sync, coroutine)
    shop.take("bad")
    assert await shop.deliver("a", "bad", "c") == ["processed", "dead", "processed"]
    assert shop.desk.rows("reason", "dead_letters") == [("transaction_ended",)]
    assert "begin_nested()" in shop.desk.rows("error", "dead_letters")[0][0]
    assert amount(shop.desk, shop.sku("bad")) == [(7,)]


@pytest.mark.parametrize("store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True)
async def test_a_deadlock_in_a_flush_costs_no_attempt(shop: Shop) -> None:
    connection = shop.desk.connection
    connection.execute(Sql("create sequence deadlocks", rows=False))  # not rolled back: the second run passes
    connection.execute(
        Sql(
            """create function deadlock() returns trigger language plpgsql as $$ begin
        if new.sku like '%-bad' and nextval('deadlocks') = 1 then
            raise exception using errcode = '40P01', message = 'deadlock detected';
        end if; return new; end $$""",
            rows=False,
        )
    )
    trigger = "create trigger deadlock before insert on stock for each row execute function deadlock()"
    connection.execute(Sql(trigger, rows=False))

    async def flush(session: Any) -> None:
        await session.flush()

    shop.declare(lambda session: session.flush(), flush)
    try:
        assert await shop.deliver("a", "bad", "c") == ["processed"] * 3
    finally:
        connection.execute(Sql("drop function deadlock() cascade", rows=False))
        connection.execute(Sql("drop sequence deadlocks", rows=False))
    assert shop.runs["bad"] == 2
    assert shop.desk.rows("id", "dead_letters") == []
