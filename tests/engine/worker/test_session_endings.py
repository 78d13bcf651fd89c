"""What a handler has given to its session is committed, or its run fails. It is never dropped in silence."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import create_engine, event
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from bothends import ConfigError, Service
from bothends.engine.handling.running.sqlalchemy_orm import check_factory
from tests.engine.worker.conftest import Desk, Placed
from tests.engine.worker.test_sessions import Stock, amount, deliver_async, with_factory

BOTH = pytest.mark.parametrize("is_async", [False, True], ids=["sync", "async"])


async def handled(desk: Desk, is_async: bool, body: Any, **options: Any) -> list[str]:
    """Delivers one message to a handler that calls ``body`` with its session and a new row."""
    row = Stock(sku=desk.service.name, amount=1)

    async def coroutine(placed: Placed, ctx: Any) -> None:
        await ctx.session.run_sync(body, row)

    if is_async:
        return await deliver_async(with_factory(desk, async_sessionmaker(**options)).declare(coroutine), desk.record("1"))
    with_factory(desk, sessionmaker(**options)).declare(lambda placed, ctx: body(ctx.session, row))
    return desk.deliver(desk.record("1"))


def closed(session: Session, row: Stock) -> None:
    with session:
        session.add(row)


def in_an_open_savepoint(session: Session, row: Stock) -> None:
    session.begin_nested()
    session.add(row)


def after_a_flush(session: Session, row: Stock) -> None:
    event.listen(session, "after_flush_postexec", lambda *_: session.add(row), once=True)
    session.add(Stock(sku=f"{row.sku}-first", amount=1))


def before_the_commit(session: Session, row: Stock) -> None:
    event.listen(session, "before_commit", lambda _: session.add(row))
    session.add(Stock(sku=f"{row.sku}-first", amount=1))


@pytest.mark.slow
@BOTH
@pytest.mark.parametrize("body", [closed, in_an_open_savepoint, after_a_flush, before_the_commit])
async def test_a_row_is_committed(desk: Desk, is_async: bool, body: Any) -> None:
    assert await handled(desk, is_async, body) == ["processed"]
    assert amount(desk, desk.service.name) == [(1,)]


@pytest.mark.slow
@BOTH
@pytest.mark.parametrize("mode", ["create_savepoint", "control_fully"])
async def test_the_factorys_way_to_join_a_transaction_changes_nothing(desk: Desk, is_async: bool, mode: str) -> None:
    assert await handled(desk, is_async, Session.add, join_transaction_mode=mode) == ["processed"]
    assert amount(desk, desk.service.name) == [(1,)]


@BOTH
async def test_begin_as_a_with_block(desk: Desk, is_async: bool) -> None:
    def handler(placed: Placed, ctx: Any) -> None:
        with ctx.begin() as session:
            session.add(Stock(sku=desk.service.name, amount=1))

    async def coroutine(placed: Placed, ctx: Any) -> None:
        async with await ctx.begin() as session:
            session.add(Stock(sku=desk.service.name, amount=1))

    with_factory(desk, async_sessionmaker() if is_async else sessionmaker())
    desk.declare(coroutine if is_async else handler, effects=True)
    assert (await deliver_async(desk, desk.record("1")) if is_async else desk.deliver(desk.record("1"))) == ["processed"]
    assert amount(desk, desk.service.name) == [(1,)]


async def test_a_session_that_picks_another_connection_fails_the_run(desk: Desk) -> None:
    engine = create_engine("sqlite://")
    Stock.metadata.create_all(engine)

    class Routing(Session):
        def get_bind(self, *_: Any, **__: Any) -> Any:
            return engine

    assert await handled(desk, False, Session.add, class_=Routing) == ["parked"]
    assert "get_bind" in desk.rows("error", "parked")[0][0]
    engine.dispose()


def test_a_scoped_session_is_refused_at_the_start() -> None:
    service = Service("shop", session_factory=scoped_session(sessionmaker()))
    with pytest.raises(ConfigError, match="not a scoped_session"):
        check_factory(service.consumer("stock"))
