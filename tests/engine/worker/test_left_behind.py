"""What one message leaves on SQLAlchemy's connection, in context variables or in a thread does not reach the next."""

import asyncio
import decimal
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from typing import Any

import pytest
from sqlalchemy import Engine, event, text
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import Session, sessionmaker

from bothends.errors import EffectNotAllowed
from tests.engine.worker.conftest import Desk, Placed
from tests.engine.worker.test_unawaited import deliver


@pytest.mark.slow
@pytest.mark.parametrize("asynchronous", [False, True])
@pytest.mark.parametrize("left", ["option", "engine option", "info", "listener", "variable"])
def test_the_next_message_does_not_meet_the_tenant_of_the_last(desk: Desk, left: str, asynchronous: bool) -> None:
    tenant, seen = ContextVar("tenant", default=None), []

    def work(session: Session, order: str) -> None:
        heard: list[str] = []
        mine = {"schema_translate_map": {None: order}} if order != "plain" else {}
        connection = session.connection(execution_options=mine)
        if mine:
            connection.info["tenant"] = order
            connection.engine.update_execution_options(tenant=order)
            event.listen(connection, "before_execute", lambda conn, *_: conn.info["heard"].append(order))
        connection.info["heard"] = heard
        connection.execute(text("select 1"))
        seen.append(
            {
                "option": connection.get_execution_options().get("schema_translate_map", {}).get(None),
                "engine option": connection.engine.get_execution_options().get("tenant"),
                "info": connection.info.get("tenant"),
                "listener": "".join(heard) or None,
                "variable": tenant.get(),
            }[left]
        )

    def plain(placed: Placed, ctx: Any) -> None:
        if placed.order != "plain":
            tenant.set(placed.order)
        work(ctx.session, placed.order)

    async def awaited(placed: Placed, ctx: Any) -> None:
        if placed.order != "plain":
            tenant.set(placed.order)
        await ctx.session.run_sync(work, placed.order)

    desk.service.session_factory = async_sessionmaker() if asynchronous else sessionmaker()
    desk.declare(awaited if asynchronous else plain)
    records = [desk.record(str(n), order) for n, order in enumerate(["a", "plain", "b", "plain"])]
    assert (asyncio.run(deliver(desk, *records)) if asynchronous else desk.deliver(*records)) == ["processed"] * 4
    assert seen == ["a", None, "b", None]


@pytest.mark.slow
@pytest.mark.parametrize("store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True)
@pytest.mark.parametrize("asynchronous", [False, True])
def test_the_settings_of_a_connect_listener_outlast_those_of_a_handler(desk: Desk, asynchronous: bool) -> None:
    seen = []

    def connected(driver: Any, _record: object) -> None:
        cursor = driver.cursor()
        cursor.execute("set app.tenant = 'a;b'; set lock_timeout = '77s'")
        cursor.execute("select set_config('app.region', %s, false)", ["north :x"])
        cursor.execute("create temp table scratch (n int)")
        for unrepeatable in ("set transaction read write", "set app.a = 1; prepare p as select 1", "set app.b = 1; commit"):
            cursor.execute(unrepeatable)

    def work(session: Session) -> None:
        names = ("app.tenant", "app.region", "lock_timeout", "idle_in_transaction_session_timeout")
        seen.append([session.scalar(text("select current_setting(:name)"), {"name": name}) for name in names])
        session.execute(text("select set_config('app.tenant', 'red', true), (select count(*) from scratch)"))

    async def awaited(placed: Placed, ctx: Any) -> None:
        await ctx.session.run_sync(work)

    desk.service.session_factory = async_sessionmaker() if asynchronous else sessionmaker()
    desk.declare(awaited if asynchronous else lambda placed, ctx: work(ctx.session))
    records = [desk.record(str(n), order) for n, order in enumerate("abc")]
    event.listen(Engine, "connect", connected)
    try:
        outcomes = asyncio.run(deliver(desk, *records)) if asynchronous else desk.deliver(*records)
    finally:
        event.remove(Engine, "connect", connected)
    assert seen[0][:2] == ["a;b", "north :x"]
    assert (seen, outcomes) == ([seen[0]] * 3, ["processed"] * 3)


@pytest.mark.parametrize("asynchronous", [False, True])
def test_the_next_message_does_not_round_as_the_last_has_chosen(desk: Desk, asynchronous: bool) -> None:
    """``decimal`` changes the object in its context variable. A validator that computes gives the thread one."""
    thirds = []

    def plain(placed: Placed, ctx: Any) -> None:
        if placed.order == "rough":
            decimal.getcontext().prec = 2
        thirds.append(str(decimal.Decimal(1000) / 3))

    async def awaited(placed: Placed, ctx: Any) -> None:
        plain(placed, ctx)

    desk.declare(awaited if asynchronous else plain)
    records = [desk.record(str(n), order) for n, order in enumerate(["rough", "plain"])]
    with decimal.localcontext(prec=5):
        asyncio.run(deliver(desk, *records)) if asynchronous else desk.deliver(*records)
    assert thirds == ["3.3E+2", "333.33"]


@pytest.mark.parametrize("asynchronous", [False, True])
def test_a_savepoint_that_is_left_open_does_not_let_the_next_message_undo_its_writes(desk: Desk, asynchronous: bool) -> None:
    def work(session: Session, order: str) -> None:
        connection = session.connection()
        if order == "a":
            connection.begin_nested()
            connection.execute(text("insert into log (consumer, id) values (:name, 'a')"), {"name": desk.service.name})
        else:
            session.rollback()

    async def awaited(placed: Placed, ctx: Any) -> None:
        await ctx.session.run_sync(work, placed.order)

    desk.service.session_factory = async_sessionmaker() if asynchronous else sessionmaker()
    desk.declare(awaited if asynchronous else lambda placed, ctx: work(ctx.session, placed.order))
    records = [desk.record("1", "a"), desk.record("2", "b")]
    outcomes = asyncio.run(deliver(desk, *records)) if asynchronous else desk.deliver(*records)
    assert (desk.effects(), outcomes) == (["a"], ["processed", "dead"])


def test_a_thread_may_write_while_its_handler_runs_and_not_afterwards(desk: Desk) -> None:
    kept = []

    def handler(placed: Placed, ctx: Any) -> None:
        kept.append(ctx.connection)
        threads.submit(desk.note, ctx).result()

    runner = desk.declare(handler).runner()
    with ThreadPoolExecutor(1) as threads:
        assert desk.deliver(desk.record("1"), runner=runner) == ["processed"]
        late = threads.submit(kept[0].execute, f"insert into log (consumer, id) values ('{desk.service.name}', 'late')")
        error = late.exception()
    runner.close()
    assert isinstance(error, EffectNotAllowed)
    assert desk.effects() == ["1"]


@pytest.mark.parametrize("kept", ["session", "context"])
def test_a_thread_cannot_write_with_what_it_kept_while_the_next_handler_runs(
    desk: Desk,
    kept: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    def write() -> None:
        session = first[0] if kept == "session" else first[0].session
        session.execute(text(f"insert into log (consumer, id, attempt) values ('{desk.service.name}', 'late', 1)"))

    def handler(placed: Placed, ctx: Any) -> None:
        if first:
            errors.extend(type(threads.submit(write).exception()) for _ in range(2))
        first.append(ctx.session if kept == "session" else ctx)
        desk.note(ctx)

    first: list[Any] = []
    errors: list[type] = []
    desk.service.session_factory = sessionmaker()
    with ThreadPoolExecutor(1) as threads:
        assert desk.declare(handler).deliver(desk.record("1", "a"), desk.record("2", "b")) == ["processed"] * 2
    assert (desk.effects(), errors) == (["1", "2"], [EffectNotAllowed] * 2)
    assert "used_after_handler" in caplog.text
