"""Settings that a handler changes on its connection: our rows do not pass them, and the next message does not meet them."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Callable
from typing import Any

import psycopg
import pytest
from psycopg import sql
from psycopg.rows import dict_row
from psycopg.types.string import TextLoader

from bothends import Retry
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from tests.engine.worker.conftest import Desk, Placed
from tests.waiting import until

SQLITE = pytest.mark.parametrize("store", ["sqlite"], indirect=True)
POSTGRESQL = pytest.mark.parametrize(
    "store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True
)


def as_dict(cursor: Any, row: Any) -> dict[str, Any]:
    """The recipe of Python's documentation."""
    return {column[0]: value for column, value in zip(cursor.description, row, strict=True)}


def setting(**values: Any) -> Callable[[Any], None]:
    def change(connection: Any) -> None:
        for name, value in values.items():
            setattr(connection, name, value)

    return change


class Shouting(TextLoader):
    def load(self, data: Any) -> str:
        return str(super().load(data)).upper() + "!"


def shouting(connection: Any) -> None:
    for name in ("text", "varchar", "int4", "int8", "bool"):
        connection.adapters.register_loader(name, Shouting)


SQLITE_SETTINGS: dict[str, Callable[[Any], Any]] = {
    "rows as dicts": setting(row_factory=as_dict),
    "rows as Row": setting(row_factory=sqlite3.Row),
    "texts as bytes": setting(text_factory=bytes),
    "both": setting(row_factory=as_dict, text_factory=bytes),
}
PSYCOPG_SETTINGS: dict[str, Callable[[Any], Any]] = {
    "rows as dicts": setting(row_factory=dict_row),
    "cursors": setting(cursor_factory=psycopg.ClientCursor, server_cursor_factory=psycopg.ServerCursor),
    "prepared at once": setting(prepare_threshold=0, prepared_max=1),
    "adapters": shouting,
}
SERVER_SETTINGS = {
    "search_path": "set search_path = pg_catalog",
    "role": "set role pg_read_all_data",
    "timezone": "set time zone 'Asia/Tokyo'",
    "timezone of the transaction": "set local timezone = 'Asia/Tokyo'",
    "app.tenant": "select set_config('app.tenant', '7', true)",
    "datestyle": "/* for old clients */ SET datestyle = 'German'",
    "bytea_output": sql.SQL("set bytea_output = {}").format(sql.Literal("escape")),
    "lock_timeout": "set lock_timeout = '7s'",
    "session_replication_role": "set session_replication_role = replica",
}


def deliver(desk: Desk, orders: list[str], *, each_alone: bool) -> list[str]:
    """On one connection: one transaction for all, or one for each."""
    runner = desk.runner()
    records = [desk.record(f"{n} {order}", order) for n, order in enumerate(orders)]
    parts = [[record] for record in records] if each_alone else [records]
    outcomes = [outcome for part in parts for outcome in desk.deliver(*part, runner=runner)]
    runner.close()
    return outcomes


def check_effects(desk: Desk, change: Callable[[Any], Any], *, each_alone: bool) -> None:
    """Every message sets it, and one fails at its first attempt."""

    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        change(ctx.connection)
        if event.order == "b" and ctx.attempt == 1:
            raise ValueError

    desk.declare(handler)
    assert deliver(desk, ["a", "b", "c"], each_alone=each_alone) == ["processed", "parked", "processed"]
    assert desk.retry_keys() == [("1 b", "processed")]
    assert desk.effects() == ["0 a", "2 c", "1 b"]


@pytest.mark.slow
@SQLITE
@pytest.mark.parametrize("each_alone", [True, False])
@pytest.mark.parametrize("name", SQLITE_SETTINGS)
def test_no_effect_is_lost_to_the_settings_of_a_handler_on_sqlite(desk: Desk, name: str, each_alone: bool) -> None:
    check_effects(desk, SQLITE_SETTINGS[name], each_alone=each_alone)


@pytest.mark.slow
@POSTGRESQL
@pytest.mark.parametrize("each_alone", [True, False])
@pytest.mark.parametrize("name", PSYCOPG_SETTINGS)
def test_no_effect_is_lost_to_the_settings_of_a_handler_on_psycopg(desk: Desk, name: str, each_alone: bool) -> None:
    check_effects(desk, PSYCOPG_SETTINGS[name], each_alone=each_alone)


@pytest.mark.slow
@POSTGRESQL
@pytest.mark.parametrize("each_alone", [True, False])
@pytest.mark.parametrize("name", SERVER_SETTINGS)
def test_no_effect_is_lost_to_the_settings_of_a_handler_on_the_server(desk: Desk, name: str, each_alone: bool) -> None:
    check_effects(desk, lambda c: c.execute(SERVER_SETTINGS[name]), each_alone=each_alone)


def seen(desk: Desk, change: Callable[[Any], Any], ask: Callable[[Any], Any], *, each_alone: bool) -> list[Any]:
    """What three messages find, of which the second changes it."""
    found: list[Any] = []

    def handler(event: Placed, ctx: Any) -> None:
        found.append(ask(ctx.connection))
        if event.order == "b":
            change(ctx.connection)
            assert ask(ctx.connection) != found[-1]

    desk.declare(handler)
    assert deliver(desk, ["a", "b", "c"], each_alone=each_alone) == ["processed"] * 3
    return found


@SQLITE
@pytest.mark.parametrize("each_alone", [True, False])
@pytest.mark.parametrize("name", SQLITE_SETTINGS)
def test_the_next_message_does_not_meet_them_on_sqlite(desk: Desk, name: str, each_alone: bool) -> None:
    found = seen(desk, SQLITE_SETTINGS[name], lambda c: (c.row_factory, c.text_factory), each_alone=each_alone)
    assert found == [(None, str)] * 3


@pytest.mark.slow
@POSTGRESQL
@pytest.mark.parametrize("each_alone", [True, False])
@pytest.mark.parametrize("name", PSYCOPG_SETTINGS)
def test_the_next_message_does_not_meet_them_on_psycopg(desk: Desk, name: str, each_alone: bool) -> None:
    def ask(c: Any) -> Any:
        names = ("row_factory", "cursor_factory", "server_cursor_factory", "prepare_threshold", "prepared_max")
        return [*(getattr(c, one) for one in names), str(c.execute("select 'text'").fetchone())]

    first, *others = seen(desk, PSYCOPG_SETTINGS[name], ask, each_alone=each_alone)
    assert others == [first] * 2


@pytest.mark.slow
@POSTGRESQL
@pytest.mark.parametrize("each_alone", [True, False])
@pytest.mark.parametrize("name", SERVER_SETTINGS)
def test_the_next_message_does_not_meet_them_on_the_server(desk: Desk, name: str, each_alone: bool) -> None:
    def ask(c: Any) -> Any:
        return c.execute("select coalesce(current_setting(%s, true), '')", (name.partition(" ")[0],)).fetchone()

    first, *others = seen(desk, lambda c: c.execute(SERVER_SETTINGS[name]), ask, each_alone=each_alone)
    assert others == [first] * 2


@POSTGRESQL
def test_each_message_may_make_the_same_temporary_table(desk: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        ctx.connection.execute("create temp table staged on commit drop as select %s as id", (ctx.message.id,))
        ctx.connection.execute("insert into log (consumer, id, attempt) select %s, id, 1 from staged", (desk.service.name,))

    desk.declare(handler, retry=Retry(attempts=1))
    assert deliver(desk, ["a", "b", "c"], each_alone=False) == ["processed"] * 3
    assert desk.effects() == ["0 a", "1 b", "2 c"]


@SQLITE
@pytest.mark.parametrize("change", [setting(isolation_level=""), lambda c: c.set_authorizer(None)], ids=["begins", "unguarded"])
def test_what_would_end_our_transactions_is_refused_on_sqlite(desk: Desk, change: Callable[[Any], Any]) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        if event.order == "b":
            change(ctx.connection)

    desk.declare(handler)
    assert deliver(desk, ["a", "b", "c"], each_alone=False) == ["processed", "dead", "processed"]
    assert sorted(desk.effects()) == ["0 a", "2 c"]
    assert desk.rows("reason", "dead_letters") == [("transaction_ended",)]


@SQLITE
def test_isolation_level_none_commits_nothing(desk: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        if event.order == "b":
            ctx.connection.isolation_level = None

    desk.declare(handler)
    assert deliver(desk, ["a", "b", "c"], each_alone=False) == ["processed", "dead", "processed"]
    assert sorted(desk.effects()) == ["0 a", "2 c"]
    ((error,),) = desk.rows("error", "dead_letters")
    assert "a handler set isolation_level on the worker's connection" in error


@SQLITE
def test_a_pragma_that_stays_does_not_stop_the_worker(desk: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        if event.order == "b":
            ctx.connection.execute("pragma query_only = on")

    desk.declare(handler)
    assert deliver(desk, ["a", "b", "c"], each_alone=True) == ["processed", "parked", "processed"]
    assert desk.effects() == ["0 a", "2 c"]


@pytest.mark.parametrize("asynchronous", [False, True])
def test_our_own_rows_do_not_pass_a_handlers_settings_while_it_runs(desk: Desk, asynchronous: bool) -> None:
    """``once`` and ``begin`` read on the connection that ``reading`` gives."""
    change = setting(row_factory=as_dict, text_factory=bytes) if desk.store.dialect.name == "sqlite" else shouting

    def handler(event: Placed, ctx: Any) -> None:
        with ctx.reading() as connection:
            change(connection)
        assert ctx.once("charge", lambda key: "receipt", result=str) == "receipt"
        ctx.begin()
        desk.note(ctx)

    async def coroutine(event: Placed, ctx: Any) -> None:
        async def charge(key: str) -> str:
            return "receipt"

        async with ctx.reading() as connection:
            change(connection)
        assert await ctx.once("charge", charge, result=str) == "receipt"
        connection = await ctx.begin()
        mark = "%s" if desk.store.dialect.name == "postgresql" else "?"
        await connection.execute(
            f"insert into log (consumer, id, attempt) values ({mark}, {mark}, 1)", (desk.service.name, ctx.message.id)
        )

    desk.declare(coroutine if asynchronous else handler, effects=True)
    if asynchronous:
        asyncio.run(drive(desk, desk.record("1"), desk.record("2")))
    else:
        assert desk.deliver(desk.record("1"), desk.record("2")) == ["processed"] * 2
    assert desk.effects() == ["1", "2"]


async def drive(desk: Desk, *records: Any) -> None:
    runner = AsyncHandlerRunner(desk.config)
    deliveries = desk.read(*records)
    await runner.drive(FetchedBatchProcessor(desk.config, deliveries).commands())
    await runner.close()
    assert [d.outcome.value for d in deliveries if d.outcome] == ["processed"] * len(records)


LEFT = {
    "a lock of the session": "select pg_advisory_lock(4711)",
    "a prepared statement": "prepare mine as select 1",
    "a cursor": "declare mine cursor with hold for select 1",
}


@pytest.mark.slow
@POSTGRESQL
@pytest.mark.parametrize("what", LEFT)
def test_what_would_outlive_the_transaction_in_its_session_ends_with_it(desk: Desk, what: str) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        ctx.connection.execute(LEFT[what])
        desk.note(ctx)
        if event.order == "fails" and ctx.attempt == 1:
            ctx.connection.execute("select 1 / 0")

    desk.declare(handler, retry=Retry(attempts=2))
    runner = desk.runner()
    assert desk.deliver(desk.record("1", "fails"), runner=runner) == ["parked"]
    until(lambda: desk.sql("select pg_try_advisory_xact_lock(4711)") == [(True,)])
    assert desk.deliver(desk.record("2", "a"), runner=runner) == ["processed"]
    assert desk.retry_keys(runner=runner) == [("1", "processed")]
    until(lambda: desk.sql("select pg_try_advisory_xact_lock(4711)") == [(True,)])
    runner.close()


@pytest.mark.slow
@POSTGRESQL
def test_a_handler_may_deallocate_the_statements_that_the_worker_has_prepared(desk: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        if event.order == "last":
            ctx.connection.execute("do $$ begin deallocate all; end $$")  # psycopg does not notice

    runner = desk.declare(handler).runner()
    orders = [*"abcdefg", "last", "after"]
    assert [desk.deliver(desk.record(order, order), runner=runner) for order in orders] == [["processed"]] * 9
    runner.close()
