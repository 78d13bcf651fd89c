"""All kinds of handlers: coroutines, SQLAlchemy sessions of both kinds, effects, middleware, resources."""

from __future__ import annotations

import asyncio
import contextlib
import sqlite3
import threading
import warnings
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import aiosqlite
import pytest
from sqlalchemy import select
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker
from sqlalchemy.orm import Session, sessionmaker

from bothends import AsyncContext, Context, Service
from bothends.explorer import explore, recorded
from bothends.explorer.findings.causes import FindingCause
from tests.explorer.bookings import Booking
from tests.explorer.planted.events import ONE, STOCK, TWO, Paid, StockMoved
from tests.explorer.replaying import DUPLICATE, NO_FAULT, replay

pytestmark = pytest.mark.slow


class Desk:
    """A port whose methods are coroutines."""

    def __init__(self) -> None:
        self.told: list[str] = []

    async def tell(self, order: str, key: str | None = None) -> str:
        self.told.append(order)
        return order


desk = recorded(Desk())


def tables(db: Any) -> None:
    db.executescript(STOCK)


def models(session: Session) -> None:
    Booking.metadata.create_all(session.connection())


def with_connection(inbox: bool) -> Service:
    service = Service("async-connection")

    @service.consumer("stock", inbox=inbox).handle(Paid)
    async def take(paid: Paid, ctx: AsyncContext[aiosqlite.Connection]) -> None:
        await ctx.connection.execute("update stock set units = units - ?", [paid.units])
        ctx.emit(StockMoved(paid.order, paid.units))

    return service


def with_session(inbox: bool) -> Service:
    service = Service("sync-session", session_factory=sessionmaker())

    @service.consumer("book", inbox=inbox).handle(Paid)
    def book(paid: Paid, ctx: Context[Session]) -> None:
        ctx.session.add(Booking(order_no=paid.order))

    return service


def with_async_session(inbox: bool) -> Service:
    service = Service("async-session", session_factory=async_sessionmaker())

    @service.consumer("book", inbox=inbox).handle(Paid)
    async def book(paid: Paid, ctx: AsyncContext[AsyncSession]) -> None:
        ctx.session.add(Booking(order_no=paid.order))
        await ctx.session.flush()

    return service


KINDS = [(with_connection, tables), (with_session, models), (with_async_session, models)]


@pytest.mark.parametrize(("make", "start"), KINDS, ids=lambda value: value.__name__)
def test_the_inbox_makes_them_safe(make: Callable[[bool], Service], start: Any) -> None:
    report = explore(make(True), [ONE, TWO], start=start)
    assert report.ok, str(report)


def test_what_would_be_a_message_becomes_a_row(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BOTHENDS_RELAY_SOURCE", "message")
    report = explore(with_connection(True), [ONE, TWO], start=tables)
    assert report.ok, str(report)
    assert report.notes == ()


@pytest.mark.parametrize(("make", "start"), KINDS, ids=lambda value: value.__name__)
def test_each_kind_of_handler_is_found_unsafe_without_an_inbox(make: Callable[[bool], Service], start: Any) -> None:
    report = explore(make(False), [ONE], start=start)
    assert {finding.cause for finding in report.findings} == {FindingCause.NO_MARK}, str(report)
    (finding,) = report.findings
    assert finding.where is not None
    assert finding.where.file == __file__


def calling(once: bool) -> Service:
    service = Service("async-effects")

    @service.consumer("tell").handle(Paid, effects=True)
    async def tell(paid: Paid, ctx: AsyncContext[aiosqlite.Connection]) -> None:
        if once:
            await ctx.once("tell", lambda key: desk.tell(paid.order, key), result=str, if_unknown="repeat")
        else:
            await desk.tell(paid.order)
        db = await ctx.begin()
        await db.execute("update stock set units = units - 1")

    return service


def test_an_event_that_another_task_emits_for_a_call_is_a_finding() -> None:
    service = Service("handing-over")

    @service.consumer("tell").handle(Paid, effects=True)
    async def tell(paid: Paid, ctx: AsyncContext[aiosqlite.Connection]) -> None:
        told = asyncio.Event()

        async def announce() -> None:
            await told.wait()
            ctx.emit(StockMoved(paid.order, 1))

        async def call(key: str) -> str:
            told.set()
            await announcing
            return await desk.tell(paid.order, key)

        announcing = asyncio.create_task(announce())
        await ctx.once("tell", call, result=str)
        announcing.cancel()
        db = await ctx.begin()
        await db.execute("update stock set units = units - 1")

    report = explore(service, [ONE], start=tables)
    assert report.findings
    assert "after ctx.once" in str(report)


def test_a_call_of_a_coroutine_with_once() -> None:
    report = explore(calling(True), [ONE], start=tables)
    assert report.ok, str(report)


def test_a_call_of_a_coroutine_without() -> None:
    report = explore(calling(False), [ONE], start=tables)
    assert {finding.cause for finding in report.findings} == {FindingCause.CALL_WITHOUT_KEY}, str(report)
    assert desk.told == []


@pytest.mark.parametrize("in_pool", [False, True], ids=["thread", "pool"])
def test_a_call_may_emit_from_a_thread_that_its_function_starts(in_pool: bool) -> None:
    service = Service("threaded-effects")

    @service.consumer("move").handle(Paid, effects=True)
    def move(paid: Paid, ctx: Context[sqlite3.Connection]) -> None:
        def emit() -> None:
            ctx.emit(StockMoved(paid.order, 1))

        def call(key: str) -> str:
            if in_pool:
                with ThreadPoolExecutor(1) as pool:
                    pool.submit(emit).result()
            else:
                thread = threading.Thread(target=emit)
                thread.start()
                thread.join()
            return key

        ctx.once("move", call, result=str, if_unknown="repeat")
        ctx.begin().execute("update stock set units = units - 1")

    report = explore(service, [ONE], start=tables)
    assert report.ok, str(report)


def test_middleware_and_resources_are_as_in_a_worker() -> None:
    opened: list[str] = []

    @contextlib.asynccontextmanager
    async def lifespan() -> AsyncIterator[str]:
        opened.append("once more")
        yield "resource"

    def middleware(event: Any, ctx: Any, call_next: Any) -> Any:
        ctx.connection.execute("insert into seen values (?)", [f"{ctx.resources} {ctx.message.id}"])
        return call_next(event, ctx)

    service = Service("surrounded", lifespan=lifespan, middleware=[middleware])

    @service.consumer("stock").handle(Paid)
    def take(paid: Paid, ctx: Context[sqlite3.Connection]) -> None:
        ctx.connection.execute("update stock set units = units - ?", [paid.units])

    report = explore(service, [ONE], start=tables)
    assert report.ok, str(report)
    assert opened == []  # a list in the memory of processes that have died


def test_a_consumer_that_acknowledges_first_is_left_alone_and_named() -> None:
    service = Service("telemetry")

    @service.consumer("count", at_most_once=True, inbox=False).handle(Paid)
    def count(paid: Paid, ctx: Context[sqlite3.Connection]) -> None:
        ctx.connection.execute("update stock set units = units - 1")

    report = replay(NO_FAULT, service, [ONE], start=tables)
    assert "telemetry.count acknowledges first" in report.notes[0]


def test_events_with_a_delay_come_when_their_time_has_come() -> None:
    service = Service("delayed")

    @service.consumer("stock", inbox=False).handle(Paid)
    def take(paid: Paid, ctx: Context[sqlite3.Connection]) -> None:
        ctx.connection.execute("insert into seen values (?)", [paid.order])

    def start(db: sqlite3.Connection) -> None:
        tables(db)
        db.execute("begin")
        service.outbox.add(db, ONE, delay=timedelta(hours=3))

    report = replay(DUPLICATE, service, start=start)
    assert report.findings, str(report)
    assert any(line.text == "gets planted.paid #1" for line in report.findings[0].story)


async def test_explore_in_a_coroutine_says_to_call_it_from_a_plain_function() -> None:
    with pytest.raises(RuntimeError, match="from a plain function"):
        explore(with_connection(True), [ONE], start=tables)


def test_modules_that_register_handlers_are_imported(tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "explored_app.py").write_text(
        "from bothends import Service\nshop = Service('included', include=['explored_h'])\n"
    )
    (tmp_path / "explored_h.py").write_text(
        "from explored_app import shop\nfrom tests.explorer.planted.events import Paid\n"
        "@shop.consumer('c').handle(Paid)\ndef handle(paid: Paid) -> None:\n    pass\n"
    )
    monkeypatch.syspath_prepend(str(tmp_path))
    import explored_app  # type: ignore[import-not-found]

    assert replay(NO_FAULT, explored_app.shop, [ONE]).boundaries > 30


def test_a_session_that_the_handler_commits_is_only_flushed() -> None:
    service = Service("committing", session_factory=sessionmaker())

    @service.consumer("book").handle(Paid)
    def book(paid: Paid, ctx: Context[Session]) -> None:
        ctx.session.add(Booking(order_no=paid.order))
        ctx.session.commit()

    with warnings.catch_warnings():
        warnings.simplefilter("ignore", RuntimeWarning)
        report = explore(service, [ONE], start=models)
    assert report.ok, str(report)


async def models_async(session: AsyncSession) -> list[Paid]:
    await session.run_sync(models)
    session.add(Booking(order_no="before"))
    await session.flush()
    return [ONE]


async def booked(session: AsyncSession) -> bool:
    return len((await session.scalars(select(Booking))).all()) == 2


@pytest.mark.parametrize("inbox", [True, False])
def test_a_case_and_an_invariant_that_are_coroutines_are_awaited(inbox: bool) -> None:
    report = explore(with_async_session(inbox), start=models_async, invariant=booked)
    assert report.ok is inbox, str(report)
    if not inbox:
        assert "the invariant is false" in str(report)


def test_a_case_that_is_a_coroutine_gets_the_plain_connection() -> None:
    async def prepared(db: sqlite3.Connection) -> list[Paid]:
        tables(db)
        return [ONE]

    async def holds(db: sqlite3.Connection) -> None:
        assert db.execute("select units from stock").fetchone() == (0,), "the wrong number of units"

    report = explore(with_connection(inbox=True), start=prepared, invariant=holds)
    assert "the wrong number of units" in str(report)
