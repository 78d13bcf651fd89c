"""What a handler may leave behind on the worker's connection, and coroutines that are cancelled in the middle of ours."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import psycopg
import pytest

from bothends.core.states import Outcome
from bothends.handling.running.async_runner import AsyncRunner
from bothends.handling.running.runner import Runner
from bothends.handling.transactions.batch import Batch
from bothends.handling.transactions.commands import Command, Control, Released
from bothends.stores import Store, open_store
from bothends.stores.steps import Result, Sql
from tests.conftest import fresh_database
from tests.waiting import HANG_S, until
from tests.worker.conftest import Desk, Placed, prepared

pytestmark = pytest.mark.needs("postgresql")


@pytest.fixture
def desk(pg_store: Store) -> Iterator[Desk]:
    desk = Desk(pg_store)
    yield desk
    desk.close()


def settle(runner: Runner, batch: Batch) -> list[str]:
    """What a thread does: the same batch again while the database cannot be used."""
    for _ in range(4):
        try:
            runner.drive(batch.commands())
        except Exception:
            continue
        return [d.outcome.value if d.outcome else "open" for d in batch.deliveries]
    raise AssertionError("the batch never gets through")


def entered(context: Any) -> Any:
    context.__enter__()
    return context


def streaming(rows: Any) -> Any:
    next(rows)
    return rows


LEFT: dict[str, Callable[[Any], Any]] = {
    "a pipeline": lambda c: entered(c.pipeline()),
    "a pipeline with a statement": lambda c: (entered(c.pipeline()), c.execute("select 1")),
    "a query": lambda c: c.pgconn.send_query(b"select pg_sleep(0.05)"),
    "a copy": lambda c: entered(c.cursor().copy("copy log from stdin")),
    "a stream": lambda c: streaming(c.cursor().stream("select generate_series(1, 100000)")),
}


@pytest.mark.parametrize("what", LEFT)
def test_what_a_handler_leaves_running_is_its_own_failure(desk: Desk, what: str) -> None:
    left: list[Any] = []

    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        if event.order == "bad":
            left.append(LEFT[what](ctx.connection))

    desk.declare(handler)
    runner = desk.runner()
    records = [desk.record("1", "a"), desk.record("2", "bad"), desk.record("3", "c")]
    assert settle(runner, Batch(runner.config, desk.read(*records))) == ["processed", "parked", "processed"]
    assert len(left) == 2  # behind another message, and alone
    assert desk.effects() == ["1", "3"]
    assert settle(runner, Batch(runner.config, desk.read(desk.record("4", "d")))) == ["processed"]
    runner.close()


def test_a_sign_of_life_under_way_is_waited_for_and_charged_to_nobody(desk: Desk) -> None:
    """A maintenance speaks for a long transaction from its own thread; the handler may return in that moment."""
    threads: list[threading.Thread] = []

    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        driver = ctx.connection
        threads.append(threading.Thread(target=lambda: driver.execute("select pg_sleep(0.2)")))
        threads[-1].start()
        until(lambda: driver.info.transaction_status == psycopg.pq.TransactionStatus.ACTIVE)

    desk.declare(handler)
    assert desk.deliver(desk.record("1", "a")) == ["processed"]
    assert desk.attempts() == [("1", 1)]
    threads[0].join()


def test_a_sign_of_life_that_meets_a_rollback_costs_no_connection(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    """The database holds back its answer to the sign of life until the worker waits for it."""
    monkeypatch.setattr("bothends.handling.running.runner.KEEP_ALIVE", "select pg_advisory_xact_lock(7)")
    desk.declare(lambda event, ctx: 1 / 0)
    runner = desk.runner()
    perform, speaking = runner.perform, threading.Thread(target=runner.keep_alive, args=(-1.0,))

    class Awaited(threading.Event):
        def wait(self, timeout: float | None = None) -> bool:
            if speaking.is_alive():
                holder.close()
            return super().wait(20.0)

    def late(command: Command) -> Any:
        if command is Control.ROLLBACK and speaking.ident is None:
            speaking.start()
            until(lambda: runner.connection.driver.info.transaction_status == psycopg.pq.TransactionStatus.ACTIVE)
        return perform(command)

    runner._said = Awaited()
    runner._said.set()
    monkeypatch.setattr(runner, "perform", late)
    with closing(desk.store.connect()) as holder, closing(runner):
        holder.execute(Sql("select pg_advisory_lock(7)"))
        batch = Batch(runner.config, desk.read(desk.record("1", "a")))
        runner.drive(batch.commands())
        assert [delivery.outcome for delivery in batch.deliveries] == [Outcome.PARKED]
    speaking.join()


def test_a_sign_of_life_just_after_settings_are_reset_is_charged_to_nobody(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    """The database holds back its answer to the sign of life until the worker waits for it."""
    monkeypatch.setattr("bothends.handling.running.runner.KEEP_ALIVE", "select pg_advisory_xact_lock(8)")
    desk.declare(lambda event, ctx: ctx.connection.execute("set local work_mem = '5MB'"))
    runner = desk.runner()
    runner.connect()
    connection, settings_back, perform = runner.connection, runner._settings_back, runner.perform
    come_to_rest, speaking = connection.come_to_rest, threading.Thread(target=runner.keep_alive, args=(-1.0,))

    def then_speak(*arguments: Any) -> Any:
        yield from settings_back(*arguments)
        speaking.start()
        until(lambda: connection.driver.info.transaction_status == psycopg.pq.TransactionStatus.ACTIVE)

    def answer() -> None:
        if speaking.is_alive():
            holder.close()
            speaking.join()

    monkeypatch.setattr(runner, "_settings_back", then_speak)
    monkeypatch.setattr(connection, "come_to_rest", lambda: (answer(), come_to_rest()))
    monkeypatch.setattr(runner, "perform", lambda command: (answer(), perform(command))[1])
    with closing(desk.store.connect()) as holder, closing(runner):
        holder.execute(Sql("select pg_advisory_lock(8)"))
        assert desk.deliver(desk.record("1", "a"), runner=runner) == ["processed"]
    speaking.join()


def test_a_sign_of_life_does_not_wait_for_a_statement_that_begins_just_before(
    desk: Desk, monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The maintenance thread would renew no lease meanwhile, and speak for no other transaction."""
    checked, begun, returned = threading.Event(), threading.Event(), list[bool]()

    def handler(event: Placed, ctx: Any) -> None:
        speaking.start()
        assert checked.wait(HANG_S)
        with ctx.connection.cursor().copy("copy log (id) from stdin"):
            begun.set()
            speaking.join(20)
            returned.append(not speaking.is_alive())

    runner = desk.declare(handler).runner()
    silent, speaking = runner._silent, threading.Thread(target=runner.keep_alive, args=(-1.0,))

    def held(older_than_s: float) -> Any:
        driver = silent(older_than_s)
        checked.set()
        begun.wait(20)
        return driver

    monkeypatch.setattr(runner, "_silent", held)
    with closing(runner):
        assert desk.deliver(desk.record("1", "a"), runner=runner) == ["processed"]
    assert returned == [True]


def test_a_sign_of_life_that_meets_a_cancelled_coroutine_costs_no_connection(
    desk: Desk, monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The database answers the sign of life when the cancelled run waits for something. Its start marker must be deleted."""
    monkeypatch.setattr("bothends.handling.running.async_runner.KEEP_ALIVE", "select pg_advisory_xact_lock(9)")

    async def handler(event: Placed, ctx: Any) -> None:
        runner.keep_alive(-1.0)
        await asyncio.to_thread(until, lambda: ctx.connection.info.transaction_status == psycopg.pq.TransactionStatus.ACTIVE)
        asyncio.get_running_loop().call_soon(holder.close)
        runner.cancelled = True
        raise asyncio.CancelledError

    async def work() -> None:
        try:
            await runner.drive(Batch(runner.config, desk.read(desk.record("1", "a"))).commands())
        finally:
            await runner.close()

    monkeypatch.setattr("bothends.stores.postgresql.connection.REST_S", 20.0)
    runner = AsyncRunner(desk.declare(handler).config)
    with closing(desk.store.connect()) as holder:
        holder.execute(Sql("select pg_advisory_lock(9)"))
        with pytest.raises(Released):
            asyncio.run(work())
    assert desk.rows("messages", "runs") == []


@pytest.mark.parametrize("setting", ["set role pg_read_all_data", "set default_transaction_read_only = on"])
def test_a_setting_that_stays_does_not_stop_the_worker(desk: Desk, setting: str) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        if event.order == "bad":
            ctx.connection.execute(setting)

    desk.declare(handler)
    runner = desk.runner()
    assert settle(runner, Batch(runner.config, desk.read(desk.record("1", "bad")))) in (["processed"], ["parked"])
    assert settle(runner, Batch(runner.config, desk.read(desk.record("2", "a")))) == ["processed"]
    runner.close()


def test_ids_are_unicode_whatever_encoding_the_database_suggests(postgresql_url: str) -> None:
    with fresh_database(postgresql_url) as url:
        with psycopg.connect(url, autocommit=True) as admin:
            admin.execute(f"alter database {admin.info.dbname} set client_encoding = 'LATIN1'")
        desk = Desk(prepared(url))
        desk.declare(lambda event, ctx: desk.note(ctx))
        connection = open_store(url).connect()
        assert connection.execute(Sql("show client_encoding")).rows == [("UTF8",)]
        connection.close()
        first, second, third = desk.record("é1"), desk.record("é2"), desk.record("€3")
        assert desk.deliver(first) == ["processed"]
        assert desk.deliver(first, second, third) == ["duplicate", "processed", "processed"]
        assert desk.effects() == ["é1", "é2", "€3"]
        desk.close()


@pytest.mark.parametrize("when", ["begin_with", "commit_with"])
def test_a_run_that_is_cancelled_among_our_statements_leaves_nothing_open(desk: Desk, when: str) -> None:
    """Else the inbox rows of what was cancelled would be committed with the next batch, and its handlers never run."""
    async def handler(event: Placed, ctx: Any) -> None:
        await ctx.connection.execute(
            "insert into log (consumer, id, attempt) values (%s, %s, 1)", (desk.service.name, ctx.message.id))

    desk.declare(handler)

    async def work() -> None:
        runner = AsyncRunner(desk.config)
        await runner.connect()
        connection: Any = runner.connection
        asked = getattr(connection, when)
        records = [desk.record("1", "a"), desk.record("2", "b")]
        task: asyncio.Task[None]

        async def cancelled(statement: Sql) -> Result | None:
            if when == "commit_with":
                runner.cancelled = task.cancel()
                await asyncio.sleep(0)
            found: Result | None = await asked(statement)
            runner.cancelled = task.cancel()
            await asyncio.sleep(0)
            return found

        setattr(connection, when, cancelled)
        task = asyncio.ensure_future(runner.drive(Batch(runner.config, desk.read(*records)).commands()))
        await asyncio.wait([task])
        assert task.cancelled() or task.exception() is not None
        assert not connection.in_transaction()
        runner.cancelled = False
        setattr(connection, when, asked)
        for record in (desk.record("9", "c"), *records):
            deliveries = desk.read(record)
            await runner.drive(Batch(runner.config, deliveries).commands())
            assert [d.outcome.value for d in deliveries if d.outcome] == ["processed"]
        await runner.close()

    asyncio.run(work())
    assert desk.effects() == ["9", "1", "2"]
    assert desk.rows("messages", "runs") == []
