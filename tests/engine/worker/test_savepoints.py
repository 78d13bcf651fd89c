"""A savepoint that is rolled back takes its events with it, however it is made and however they are emitted."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import Any

import psycopg
import pytest
from sqlalchemy import text
from sqlalchemy.ext.asyncio import async_sessionmaker
from sqlalchemy.orm import sessionmaker

from bothends import Retry
from bothends.base.ids import derived_id
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from tests.engine.worker.conftest import Booked, Desk, Placed

pytestmark = pytest.mark.filterwarnings("error:.*session.commit")
POSTGRESQL = pytest.mark.parametrize(
    "store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True
)


class Back(Exception):
    """Leaves a savepoint, which is rolled back."""


def emitted(desk: Desk) -> list[tuple[str, str]]:
    """(id, order) of the events in the outbox, in their order."""
    found = desk.sql(f"select id, body from {desk.table('outbox')} where source = :s order by seq", s=desk.service.name)
    return [(id, bytes(body).decode().split('"')[3]) for id, body in found]


def expected(desk: Desk, message: str, *events: tuple[int, str]) -> list[tuple[str, str]]:
    """``events`` are (ordinal, order)."""
    return [(derived_id("orders", message, desk.consumer.name, ordinal), order) for ordinal, order in events]


def by_text(say: Callable[[Any], Callable[[str], Any]]) -> Callable[[Any], Any]:
    @contextmanager
    def savepoint(ctx: Any) -> Iterator[None]:
        execute = say(ctx.connection)
        execute("savepoint mine")
        try:
            yield
        except Back:
            execute("rollback to mine")
            raise
        finally:
            execute("release savepoint mine")

    return savepoint


def in_a_pipeline(ctx: Any) -> Any:
    stack = contextlib.ExitStack()
    stack.enter_context(ctx.connection.pipeline())
    stack.enter_context(ctx.connection.transaction())
    return stack


WAYS: dict[str, Callable[[Any], Any]] = {
    "text": by_text(lambda c: c.execute),
    "text of a cursor": by_text(lambda c: c.cursor().execute),
    "a session": lambda ctx: ctx.session.begin_nested(),
}
PSYCOPG_WAYS: dict[str, Callable[[Any], Any]] = {
    "a block": lambda ctx: ctx.connection.transaction(),
    "a cursor of another class": by_text(lambda c: psycopg.ClientCursor(c).execute),
    "a pipeline": in_a_pipeline,
}


def check(desk: Desk, savepoint: Callable[[Any], Any], emit: Callable[[Any, str], Any]) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        emit(ctx, f"{event.order} before")
        with contextlib.suppress(Back), savepoint(ctx):
            desk.note(ctx)
            emit(ctx, f"{event.order} within")
            raise Back
        with savepoint(ctx):
            emit(ctx, f"{event.order} kept")
        desk.note(ctx)
        emit(ctx, f"{event.order} after")

    desk.service.session_factory = sessionmaker()
    desk.declare(handler)
    assert desk.deliver(desk.record("1", "a"), desk.record("2", "b")) == ["processed"] * 2
    assert desk.effects() == ["1", "2"]


def ids_too(desk: Desk) -> None:
    ordinals = [(0, "before"), (2, "kept"), (3, "after")]
    assert emitted(desk) == [
        *expected(desk, "1", *((n, f"a {name}") for n, name in ordinals)),
        *expected(desk, "2", *((n, f"b {name}") for n, name in ordinals)),
    ]


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
def test_an_event_emitted_in_a_savepoint_that_is_rolled_back_is_not_published(desk: Desk, way: str) -> None:
    check(desk, WAYS[way], lambda ctx, order: ctx.emit(Booked(order)))
    ids_too(desk)


@POSTGRESQL
@pytest.mark.parametrize("way", PSYCOPG_WAYS)
def test_an_event_in_a_savepoint_that_psycopg_rolls_back_is_not_published(desk: Desk, way: str) -> None:
    check(desk, PSYCOPG_WAYS[way], lambda ctx, order: ctx.emit(Booked(order)))
    ids_too(desk)


ADDING: dict[str, Callable[[Desk], Callable[[Any, str], Any]]] = {
    "add(ctx)": lambda desk: lambda ctx, order: desk.service.outbox.add(ctx, Booked(order)),
    "add_many(ctx)": lambda desk: lambda ctx, order: desk.service.outbox.add_many(ctx, [Booked(order)]),
    "add(connection)": lambda desk: lambda ctx, order: desk.service.outbox.add(ctx.connection, Booked(order)),
    "add(session)": lambda desk: lambda ctx, order: desk.service.outbox.add(ctx.session, Booked(order)),
}


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("adding", ADDING)
def test_an_event_added_in_a_savepoint_that_is_rolled_back_is_not_published(desk: Desk, adding: str, way: str) -> None:
    check(desk, WAYS[way], ADDING[adding](desk))
    assert [order for _, order in emitted(desk)] == [f"{one} {name}" for one in "ab" for name in ("before", "kept", "after")]


def test_a_failed_statement_in_a_savepoint_takes_its_events_with_it(desk: Desk) -> None:
    """On PostgreSQL nothing can be written between the error and the rollback."""

    def handler(event: Placed, ctx: Any) -> None:
        ctx.emit(Booked("before"))
        ctx.connection.execute("savepoint mine")
        ctx.emit(Booked("within"))
        try:
            ctx.connection.execute("insert into no_such_table values (1)")
        except Exception:
            ctx.connection.execute("rollback to mine")
        ctx.emit(Booked("after"))

    desk.declare(handler, retry=Retry(attempts=1))
    assert desk.deliver(desk.record("1", "a")) == ["processed"]
    assert emitted(desk) == expected(desk, "1", (0, "before"), (2, "after"))


def test_events_that_cannot_be_written_fail_the_run_though_it_catches_the_error(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(rows_added: Sequence[Any], **_: Any) -> Any:
        raise RuntimeError(f"no room for {len(rows_added)}")

    monkeypatch.setattr(desk.store.outbox, "add", refuse)

    def handler(event: Placed, ctx: Any) -> None:
        ctx.connection.execute("savepoint outer_one")
        ctx.emit(Booked("first"))
        with contextlib.suppress(Exception):
            ctx.connection.execute("savepoint mine")
        ctx.connection.execute("rollback to outer_one")
        ctx.emit(Booked("after"))

    desk.declare(handler)
    assert desk.deliver(desk.record("1", "a")) == ["parked"]
    assert "no room for 1" in desk.rows("error", "parked")[0][0]
    assert emitted(desk) == []


@POSTGRESQL
def test_events_may_be_emitted_for_each_row_of_a_stream(desk: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        for (n,) in ctx.connection.cursor().stream("select generate_series(1, 3)"):
            ctx.emit(Booked(str(n)))
        with ctx.connection.cursor().copy("copy log (consumer, id, attempt) from stdin") as copy:
            copy.write_row((desk.service.name, "copied", 1))
            ctx.emit(Booked("4"))
            copy.write_row((desk.service.name, "copied", 1))

    desk.declare(handler)
    assert desk.deliver(desk.record("1", "a")) == ["processed"]
    assert [order for _, order in emitted(desk)] == ["1", "2", "3", "4"]
    assert desk.effects() == ["copied"] * 2


def test_events_of_many_messages_are_written_at_once_where_no_savepoint_is_made(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    written: list[int] = []
    outbox: Any = desk.store.outbox
    add = outbox.add

    def counted(rows_added: Sequence[Any], **options: Any) -> Any:
        written.append(len(rows_added))
        return add(rows_added, **options)

    monkeypatch.setattr(outbox, "add", counted)

    def handler(event: Placed, ctx: Any) -> None:
        ctx.emit(Booked(event.order))
        desk.note(ctx)

    desk.declare(handler)
    assert desk.deliver(*[desk.record(str(n), str(n)) for n in range(10)]) == ["processed"] * 10
    assert written == [10]


@asynccontextmanager
async def async_text(ctx: Any) -> AsyncIterator[None]:
    await ctx.connection.execute("savepoint mine")
    try:
        yield
    except Back:
        await ctx.connection.execute("rollback to mine")
        raise
    finally:
        await ctx.connection.execute("release savepoint mine")


ASYNC_WAYS: dict[str, Callable[[Any], Any]] = {"text": async_text, "a session": lambda ctx: ctx.session.begin_nested()}


async def run(desk: Desk, *records: Any) -> list[str]:
    runner = AsyncHandlerRunner(desk.config)
    deliveries = desk.read(*records)
    await runner.drive(FetchedBatchProcessor(desk.config, deliveries).commands())
    await runner.close()
    return [d.outcome.value for d in deliveries if d.outcome]


async def check_async(desk: Desk, savepoint: Callable[[Any], Any], emit: Callable[[Any, str], Any]) -> None:
    async def handler(event: Placed, ctx: Any) -> None:
        async def add(name: str) -> None:
            made = emit(ctx, f"{event.order} {name}")
            if asyncio.iscoroutine(made):
                await made

        await add("before")
        with contextlib.suppress(Back):
            async with savepoint(ctx):
                await ctx.session.execute(text("select 1"))
                await add("within")
                raise Back
        async with savepoint(ctx):
            await add("kept")
        await add("after")

    desk.service.session_factory = async_sessionmaker()
    desk.declare(handler)
    assert await run(desk, desk.record("1", "a"), desk.record("2", "b")) == ["processed"] * 2


@pytest.mark.slow
@pytest.mark.parametrize("way", ASYNC_WAYS)
async def test_a_coroutines_event_in_a_savepoint_that_is_rolled_back_is_not_published(desk: Desk, way: str) -> None:
    await check_async(desk, ASYNC_WAYS[way], lambda ctx, order: ctx.emit(Booked(order)))
    ids_too(desk)


@POSTGRESQL
async def test_a_coroutines_event_in_a_block_that_psycopg_rolls_back_is_not_published(desk: Desk) -> None:
    await check_async(desk, lambda ctx: ctx.connection.transaction(), lambda ctx, order: ctx.emit(Booked(order)))
    ids_too(desk)


ASYNC_ADDING: dict[str, Callable[[Desk], Callable[[Any, str], Any]]] = {
    "add_async(ctx)": lambda desk: lambda ctx, order: desk.service.outbox.add_async(ctx, Booked(order)),
    "add_async(connection)": lambda desk: lambda ctx, order: desk.service.outbox.add_async(ctx.connection, Booked(order)),
    "add_async(session)": lambda desk: lambda ctx, order: desk.service.outbox.add_async(ctx.session, Booked(order)),
}


@pytest.mark.slow
@pytest.mark.parametrize("way", ASYNC_WAYS)
@pytest.mark.parametrize("adding", ASYNC_ADDING)
async def test_what_a_coroutine_adds_in_a_savepoint_that_is_rolled_back_is_not_published(
    desk: Desk, adding: str, way: str
) -> None:
    await check_async(desk, ASYNC_WAYS[way], ASYNC_ADDING[adding](desk))
    assert [order for _, order in emitted(desk)] == [f"{one} {name}" for one in "ab" for name in ("before", "kept", "after")]


async def test_what_a_task_emits_after_its_handler_is_refused(desk: Desk) -> None:
    """It would be lost, or be another message's."""
    tasks: list[asyncio.Task[None]] = []
    returned = asyncio.Event()

    async def late(ctx: Any) -> None:
        await returned.wait()
        ctx.emit(Booked("late"))

    async def handler(event: Placed, ctx: Any) -> None:
        tasks.append(asyncio.create_task(late(ctx)))

    desk.declare(handler)
    assert await run(desk, desk.record("1", "a")) == ["processed"]
    returned.set()
    with pytest.raises(Exception, match="after the handler has returned"):
        await tasks[0]
