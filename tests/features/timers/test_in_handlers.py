"""``ctx.timers`` and ``ctx.emit(delay=)`` in each kind of handler."""

import asyncio
from datetime import timedelta

import pytest

from bothends import Retry, Service
from bothends.base.ids import derived_id
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from tests.engine.worker.conftest import Booked, Placed

HOUR = timedelta(hours=1)
ONCE = Retry(attempts=1)


def timers(desk, column="id"):
    text = f"select name, {column} from {desk.table('timers')} where source = :source"
    return dict(desk.sql(text, source=desk.service.source))


def id_of(desk, message, ordinal):
    return derived_id("orders", message, desk.config.id_name, ordinal)


def error_of(desk):
    return desk.rows("error", "dead_letters")[0][0]


def deliver_async(desk, *records):
    async def work():
        runner = AsyncHandlerRunner(desk.config)
        await runner.drive(FetchedBatchProcessor(desk.config, deliveries).commands())
        await runner.close()

    deliveries = desk.read(*records)
    asyncio.run(work())
    return [one.outcome.value for one in deliveries]


@pytest.mark.parametrize("pipeline", [False, True])
def test_calls_take_effect_at_once_and_a_failed_run_leaves_nothing(desk, pipeline):
    answers = []

    def handler(event, ctx):
        desk.note(ctx)
        ctx.emit(Booked(event.order), delay=HOUR)
        done = [ctx.timers.set(Booked(event.order), name="t", after=HOUR) for _ in range(2)]
        answers.append([(one.id, one.moved) for one in done])
        if ctx.attempt == 1:
            raise TimeoutError

    desk.consumer.handle(Placed, pipeline=pipeline)(handler)
    assert (desk.deliver(desk.record("1")), timers(desk)) == (["parked"], {})
    assert desk.retry_keys() == [("1", "processed")]
    assert answers[0] == answers[-1] == [(id_of(desk, "1", 1), False), (id_of(desk, "1", 2), True)]
    assert timers(desk) == {"t": id_of(desk, "1", 2)}
    assert '"causationid":"1"' in timers(desk, "attributes")["t"]
    delayed = f"select id from {desk.table('outbox')} where deliver_at is not null and source = :source"
    assert desk.sql(delayed, source=desk.service.source) == [(id_of(desk, "1", 0),)]


def test_a_savepoint_and_a_neighbours_failure_take_back_only_their_own(desk):
    def handler(event, ctx):
        ctx.timers.set(Booked(event.order), name=event.order, after=HOUR)
        ctx.connection.execute("savepoint mine")
        assert desk.service.timers.cancel(ctx, event.order)
        ctx.connection.execute("rollback to savepoint mine")
        if event.order == "b":
            assert ctx.timers.cancel("a")
            raise TimeoutError

    desk.declare(handler, retry=ONCE)
    assert desk.deliver(desk.record("1", "a"), desk.record("2", "b")) == ["processed", "dead"]
    assert timers(desk) == {"a": id_of(desk, "1", 0)}


def test_without_an_inbox_a_copy_sets_the_same_id(desk):
    desk.declare(lambda event, ctx: ctx.timers.set(Booked("a"), name="t", after=HOUR) and None, inbox=False)
    for moves in range(2):
        assert desk.deliver(desk.record("1")) == ["processed"]
        assert (timers(desk), timers(desk, "moves")) == ({"t": id_of(desk, "1", 0)}, {"t": moves})


def test_a_batch_handler_names_the_cause(desk):
    def handler(events, ctx):
        for event in events:
            ctx.timers.set(Booked(event.order), name=event.order, after=HOUR, cause=None if event.order == "c" else event)

    desk.declare_batch(handler, retry=ONCE)
    assert desk.deliver(desk.record("1", "a"), desk.record("2", "b")) == ["processed"] * 2
    assert timers(desk) == {"a": id_of(desk, "1", 0), "b": id_of(desk, "2", 0)}
    assert desk.deliver(desk.record("3", "c")) == ["dead"]
    assert "cause=" in error_of(desk)


def test_an_effects_handler_needs_its_transaction(desk):
    def handler(event, ctx):
        if event.order == "begins":
            ctx.begin()
        ctx.timers.set(Booked(event.order), name=event.order, after=HOUR)

    desk.declare(handler, effects=True, retry=ONCE)
    assert [desk.deliver(desk.record(order, order)) for order in ("begins", "early")] == [["processed"], ["dead"]]
    assert (list(timers(desk)), "ctx.timers before ctx.begin()" in error_of(desk)) == (["begins"], True)


def test_the_timers_of_another_service_refuse_this_ctx(desk):
    desk.declare(lambda event, ctx: Service("other").timers.cancel(ctx, "t") and None, retry=ONCE)
    assert desk.deliver(desk.record("1")) != ["processed"]
    assert "'other'" in error_of(desk)


@pytest.mark.parametrize("forgotten", ["set", "cancel"])
def test_coroutines_await_their_calls(desk, forgotten):
    async def handler(event, ctx):
        await ctx.timers.set(Booked("a"), name=event.order, after=HOUR)
        await desk.service.timers.set_async(ctx, Booked("a"), name="gone", after=HOUR)
        assert [await ctx.timers.cancel("gone"), await desk.service.timers.cancel_async(ctx, "gone")] == [True, False]
        if event.order == "forgets":
            _ = ctx.timers.cancel("a") if forgotten == "cancel" else ctx.timers.set(Booked("a"), name="x", after=HOUR)

    desk.declare(handler, retry=ONCE)
    assert deliver_async(desk, desk.record("1", "a"), desk.record("2", "forgets")) == ["processed", "dead"]
    assert list(timers(desk)) == ["a"]
    assert f"timers.{forgotten} without await" in error_of(desk)
