"""A restart during the call of ``ctx.once`` loses its result: the outcome is unknown, and the call is not made again."""

import asyncio
from contextlib import closing

import pytest

from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.commands import Released
from bothends.errors import StoreUnavailable
from tests.engine.worker.test_handlers_settings import POSTGRESQL

pytestmark = pytest.mark.slow

by_either_process = pytest.mark.parametrize("worker", ["worker-1", "worker-2"], ids=["same process", "next process"])


def end_lease(desk):
    desk.connection.execute(
        desk.store.admin.change(
            "update {s}.effects set lease_until = {lease:s} where consumer = :id",
            id=desk.config.number,
            s=-1.0,
            **desk.store.admin.lease_clock(),
        )
    )


def assert_held(desk, calls):
    assert (len(calls), desk.effects(), desk.rows("state", "effects")) == (1, [], [("unknown",)])
    assert desk.rows("reason", "dead_letters") == [("outcome_unknown",)]


@by_either_process
async def test_a_worker_that_is_stopped_in_the_call(desk, worker):
    async def charge(key):
        calls.append(key)
        runner.cancel()
        await asyncio.Event().wait()

    async def handler(_, ctx):
        await ctx.once("charge", charge, result=str)

    calls, record = [], desk.record("1")
    runner = AsyncHandlerRunner(desk.declare(handler, effects=True).config)
    with pytest.raises(Released):
        await runner.drive(FetchedBatchProcessor(runner.config, desk.read(record)).commands())
    await runner.close()
    end_lease(desk)
    runner = AsyncHandlerRunner(desk.new_config(desk.config.number, worker))
    await runner.drive(FetchedBatchProcessor(runner.config, desk.read(record)).commands())
    await runner.close()
    assert_held(desk, calls)


@POSTGRESQL
@by_either_process
@pytest.mark.parametrize("catches", [False, True])
def test_a_database_that_is_restarted_in_the_call(desk, worker, catches):
    def charge(key):
        calls.append(key)
        desk.sql("select pg_terminate_backend(:pid, 60000)", pid=runner.connection.driver.info.backend_pid)
        return "receipt"

    def handler(_, ctx):
        try:
            ctx.once("charge", charge, result=str)
        except Exception:
            if not catches:
                raise
        ctx.begin()
        desk.note(ctx)

    calls, record = [], desk.record("1")
    with closing(desk.declare(handler, effects=True).runner()) as runner, pytest.raises(StoreUnavailable):
        desk.deliver(record, runner=runner)
    end_lease(desk)
    with closing(desk.runner(desk.new_config(desk.config.number, worker))) as runner:
        assert desk.deliver(record, runner=runner) == ["dead"]
    assert_held(desk, calls)
