"""The connection of an ``effects=True`` handler while no transaction holds what it writes."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest

from bothends import AsyncContext, Context
from bothends.core.consuming import DeliveryOutcome
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.errors import EffectNotAllowed, HandlerEndedTransaction
from tests.engine.worker.conftest import Desk, Placed

REFUSED = r"call ctx\.begin\(\) first"


def insert(desk: Desk) -> tuple[str, tuple[str, str, int]]:
    mark = "%s" if desk.store.dialect.name == "postgresql" else "?"
    return f"insert into log (consumer, id, attempt) values ({mark}, {mark}, {mark})", (desk.service.name, "early", 0)


def test_a_connection_kept_from_reading_is_refused_until_begin(desk: Desk) -> None:
    """A retry would double what it writes. The statements of ``ctx.once`` and ``ctx.begin`` pass."""
    statement, values = insert(desk)

    def handler(event: Placed, ctx: Context[Any]) -> None:
        with ctx.reading() as kept:
            kept.execute("select 1")

        def refused(key: str) -> int:
            for write in (
                lambda: kept.execute(statement, values),
                lambda: kept.cursor().execute(statement, values),
                lambda: kept.cursor().executemany(statement, [values]),
            ):
                with pytest.raises(EffectNotAllowed, match=REFUSED):
                    write()
            return 7

        refused("")
        assert ctx.once("charge", refused, result=int) == 7
        with ctx.reading() as again:
            again.execute("select 1")
        refused("")
        ctx.begin()
        kept.execute("select 1")
        if ctx.attempt == 1:
            raise ValueError
        kept.execute(statement, values)

    desk.declare(handler, effects=True)
    assert desk.deliver(desk.record("1")) == ["parked"]
    assert desk.retry_keys() == [("1", "processed")]
    assert desk.effects() == ["early"]


def test_a_handler_that_never_begins_leaves_the_connection_to_the_next(desk: Desk) -> None:
    """One that lets the refusal out fails; the message after it has the same connection."""
    statement, values = insert(desk)

    def handler(event: Placed, ctx: Context[Any]) -> None:
        with ctx.reading() as kept:
            pass
        if event.order == "bad":
            kept.execute(statement, values)

    desk.declare(handler, effects=True)
    assert desk.deliver(desk.record("1", "bad"), desk.record("2", "good")) == ["parked", "processed"]
    assert desk.effects() == []


@pytest.mark.parametrize("ending", ["commit", "rollback"])
def test_a_handler_that_never_begins_is_not_blamed_for_the_one_before_it(desk: Desk, ending: str) -> None:
    def handler(event: Placed, ctx: Context[Any]) -> None:
        if event.order == "bad":
            ctx.begin()
            with suppress(HandlerEndedTransaction):
                getattr(ctx.connection, ending)()

    desk.declare(handler, effects=True)
    assert desk.deliver(desk.record("1", "bad"), desk.record("2", "good")) == ["dead", "processed"]
    assert desk.rows("reason, message_id", "dead_letters") == [("transaction_ended", "1")]


async def test_a_coroutine_keeps_no_connection_from_reading_either(desk: Desk) -> None:
    statement, values = insert(desk)

    async def call(key: str) -> int:
        return 7

    async def handler(event: Placed, ctx: AsyncContext[Any]) -> None:
        async with ctx.reading() as kept:
            await kept.execute("select 1")
        with pytest.raises(EffectNotAllowed, match=REFUSED):
            await kept.execute(statement, values)
        assert await ctx.once("charge", call, result=int) == 7
        with pytest.raises(EffectNotAllowed, match=REFUSED):
            await kept.execute(statement, values)
        await ctx.begin()
        await kept.execute(statement, values)

    desk.declare(handler, effects=True)
    runner = AsyncHandlerRunner(desk.config)
    deliveries = desk.read(desk.record("1"))
    await runner.drive(FetchedBatchProcessor(runner.config, deliveries).commands())
    await runner.close()
    assert [delivery.outcome for delivery in deliveries] == [DeliveryOutcome.PROCESSED]
    assert desk.effects() == ["early"]
