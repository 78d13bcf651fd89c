"""A failed run makes the earlier runs of its transaction repeat only if it has used that transaction."""

from __future__ import annotations

from datetime import timedelta

import pytest
from sqlalchemy.orm import sessionmaker

from bothends import Permanent
from tests.engine.worker.conftest import Booked, Placed
from tests.engine.worker.test_sessions import Stock, deliver_async

pytestmark = pytest.mark.slow

OUTCOMES = ["processed", "processed", "parked", "processed", "parked"]
USES = {
    "statement": lambda desk, ctx, kept: desk.note(ctx),
    "kept connection": lambda desk, ctx, kept: kept.execute(f"insert into log values (0, '{desk.service.name}', 'x', 0)"),
    "emit": lambda desk, ctx, kept: ctx.emit(Booked("never")),
    "timer": lambda desk, ctx, kept: ctx.timers.set(Booked("never"), name="never", after=timedelta(days=1)),
    "unflushed object": lambda desk, ctx, kept: ctx.session.add(Stock(sku="never", amount=1)),
}


def records(desk):
    """The key of ``c1`` is ``c``."""
    return [desk.record(id, id[0]) for id in ("a1", "b1", "c1", "d1", "c2")]


def inserting(desk, ctx):
    return ctx.connection.execute(f"insert into log (consumer, id) values ('{desk.service.name}', '{ctx.message.id}')")


@pytest.mark.parametrize("kind", ["sync", "async", "pipeline"])
async def test_a_failure_outside_the_database_repeats_no_run(desk, kind):
    runs = []

    def handler(event, ctx):
        runs.append(ctx.message.id)
        if runs[-1] == "c1" and ctx.attempt == 1:
            raise ValueError
        return inserting(desk, ctx)

    async def coroutine(event, ctx):
        await handler(event, ctx)

    desk.consumer.handle(Placed, pipeline=kind == "pipeline")(coroutine if kind == "async" else handler)
    assert (await deliver_async(desk, *records(desk)) if kind == "async" else desk.deliver(*records(desk))) == OUTCOMES
    assert runs == ["a1", "b1", "c1", "c1", "d1"]
    assert desk.effects() == ["a1", "b1", "d1"]
    assert desk.rows("id, attempts", "parked") == [("c1", 1), ("c2", 0)]


@pytest.mark.parametrize("use", USES)
def test_a_failed_run_that_has_used_the_transaction_is_rolled_back(desk, use):
    runs, kept = [], []

    def handler(event, ctx):
        runs.append(ctx.message.id)
        if event.order == "c":
            USES[use](desk, ctx, kept[-1])
            raise ValueError
        kept.append(ctx.connection)
        desk.note(ctx)

    desk.service.session_factory = sessionmaker()
    assert desk.declare(handler).deliver(*records(desk)) == OUTCOMES
    assert runs == ["a1", "b1", "c1", "a1", "b1", "c1", "d1"]
    assert desk.effects() == ["a1", "b1", "d1"]


def test_a_message_that_misses_an_uncommitted_write_on_another_connection_is_not_charged(desk):
    runs = []

    def handler(event, ctx):
        runs.append(ctx.message.id)
        if runs == ["a1"]:
            raise ValueError
        if runs[-1] == "a3" and "a2" not in desk.effects():
            raise Permanent("a2 is missing")
        desk.note(ctx)

    desk.declare(handler).deliver(*(desk.record(f"a{number}", "a") for number in (1, 2, 3, 4)))
    desk.retry_keys()
    assert runs == ["a1", "a1", "a2", "a3", "a3", "a4"]
    assert desk.attempts() == [("a1", 2), ("a2", 1), ("a3", 1), ("a4", 1)]
