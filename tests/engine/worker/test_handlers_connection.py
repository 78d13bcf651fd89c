"""What a handler may leave behind on the worker's connection, and coroutines that are cancelled in the middle of ours."""

from __future__ import annotations

import asyncio
import threading
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from typing import Any

import psycopg
import pytest

from bothends import Retry
from bothends.brokers.memory import MemoryBroker
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.running.runner import SyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.commands import Released
from bothends.stores import Store, open_store
from bothends.stores.steps import Sql, SqlResult
from tests.conftest import fresh_database
from tests.engine.worker.conftest import TOPIC, Desk, Placed, prepared
from tests.engine.worker.working import lag, publish, session_is_over, working
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.needs("postgresql")


@pytest.fixture
def desk(pg_store: Store) -> Iterator[Desk]:
    desk = Desk(pg_store)
    yield desk
    desk.close()


def settle(runner: SyncHandlerRunner, batch: FetchedBatchProcessor) -> list[str]:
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


@pytest.mark.slow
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
    assert settle(runner, FetchedBatchProcessor(runner.config, desk.read(*records))) == ["processed", "parked", "processed"]
    assert len(left) == 2  # behind another message, and alone
    assert desk.effects() == ["1", "3"]
    assert settle(runner, FetchedBatchProcessor(runner.config, desk.read(desk.record("4", "d")))) == ["processed"]
    runner.close()


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["returns", "fails", "changes a setting"])
def test_heartbeats_go_on_beside_a_running_handler_and_never_through_its_connection(desk: Desk, ending: str) -> None:
    """So they can meet neither a statement of the handler, nor the rollback or the reset of settings after it."""
    pids, may_return = list[int](), threading.Event()

    def handler(event: Placed, ctx: Any) -> None:
        ctx.connection.execute("set local work_mem = '5MB'" if ending == "changes a setting" else "select 1")
        ctx.connection.execute("select 'the last'")
        pids.append(ctx.connection.info.backend_pid)
        assert may_return.wait(HANG_S)
        if ending == "fails":
            raise ValueError

    def beat() -> list[Any]:
        return desk.sql(f"select beat from {desk.table('sessions')} where split_part(name, '@', 1) = :pid", pid=str(pids[0]))

    def renew_now() -> None:
        worker.host._maintenance_thread._heartbeat._beat_at_s = 0.0

    desk.declare(handler, concurrency=1, timeout_s=HANG_S, retry=Retry(attempts=1))
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("1", "a")])
        with working(desk, broker) as worker, ExitStack() as at_end:
            at_end.callback(may_return.set)
            until(lambda: pids)
            before = until(lambda: renew_now() or beat())
            until(lambda: renew_now() or beat() > before)
            assert desk.sql("select query from pg_stat_activity where pid = :pid", pid=pids[0]) == [("select 'the last'",)]
            may_return.set()
            until(lambda: lag(desk, broker) == 0)
            assert not session_is_over(desk, pids[0])
    assert (len(pids), desk.rows("reason", "dead_letters")) == (1, [("handler_error",)] * (ending == "fails"))


def test_a_cancelled_coroutine_costs_no_connection_and_leaves_no_start_marker(desk: Desk) -> None:
    async def handler(event: Placed, ctx: Any) -> None:
        await ctx.connection.execute("select 1")
        runner.cancel()
        await asyncio.Event().wait()

    async def work() -> None:
        await runner.connect()
        connection = runner.connection
        try:
            with pytest.raises(Released):
                await runner.drive(FetchedBatchProcessor(runner.config, desk.read(desk.record("1", "a"))).commands())
            assert runner.connection is connection
            assert connection.usable()
        finally:
            await runner.close()

    runner = AsyncHandlerRunner(desk.declare(handler).config)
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
    assert settle(runner, FetchedBatchProcessor(runner.config, desk.read(desk.record("1", "bad")))) in (
        ["processed"],
        ["parked"],
    )
    assert settle(runner, FetchedBatchProcessor(runner.config, desk.read(desk.record("2", "a")))) == ["processed"]
    runner.close()


@pytest.mark.slow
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


@pytest.mark.slow
@pytest.mark.parametrize("when", ["begin_after", "commit_with"])
def test_a_run_that_is_cancelled_among_our_statements_leaves_nothing_open(desk: Desk, when: str) -> None:
    """Else the inbox rows of what was cancelled would be committed with the next batch, and its handlers never run."""

    async def handler(event: Placed, ctx: Any) -> None:
        await ctx.connection.execute(
            "insert into log (consumer, id, attempt) values (%s, %s, 1)", (desk.service.name, ctx.message.id)
        )

    desk.declare(handler)

    async def work() -> None:
        runner = AsyncHandlerRunner(desk.config)
        await runner.connect()
        connection: Any = runner.connection
        asked = getattr(connection, when)
        records = [desk.record("1", "a"), desk.record("2", "b")]

        async def cancelled(*statements: Any) -> SqlResult | None:
            if when == "commit_with":
                runner.cancel()
                await asyncio.sleep(0)
            found: SqlResult | None = await asked(*statements)
            runner.cancel()
            await asyncio.sleep(0)
            return found

        setattr(connection, when, cancelled)
        task = asyncio.ensure_future(runner.drive(FetchedBatchProcessor(runner.config, desk.read(*records)).commands()))
        await asyncio.wait([task])
        assert task.cancelled() or task.exception() is not None
        assert not connection.in_transaction()
        setattr(connection, when, asked)
        for record in (desk.record("9", "c"), *records):
            deliveries = desk.read(record)
            await runner.drive(FetchedBatchProcessor(runner.config, deliveries).commands())
            assert [d.outcome.value for d in deliveries if d.outcome] == ["processed"]
        await runner.close()

    asyncio.run(work())
    assert desk.effects() == ["9", "1", "2"]
    assert desk.rows("messages", "runs") == []
