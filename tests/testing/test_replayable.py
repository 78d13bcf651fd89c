"""A replayable consumer can do nothing that a replay would repeat outside its own tables."""

import contextvars
from dataclasses import dataclass
from datetime import timedelta

import pytest

from bothends import ConfigError, Retry, Service, command, event
from bothends.testing import Harness


@event("order.placed", key="order", topic="shop.events")
@dataclass(frozen=True)
class Placed:
    order: str


@event("order.counted", key="order", topic="shop.counts")
@dataclass(frozen=True)
class Counted:
    order: str


@command("order.charge", key="order")
@dataclass(frozen=True)
class Charge:
    order: str


HOUR = timedelta(hours=1)
ACTIONS = {
    "emit": lambda shop, ctx: ctx.emit(Counted("1")),
    "emit from another thread's context": lambda shop, ctx: contextvars.Context().run(ctx.emit, Counted("1")),
    "add with ctx": lambda shop, ctx: shop.outbox.add(ctx, Counted("1")),
    "add with the connection": lambda shop, ctx: shop.outbox.add(ctx.connection, Counted("1")),
    "add_many": lambda shop, ctx: shop.outbox.add_many(ctx.connection, [Counted("1")]),
    "set a timer": lambda shop, ctx: ctx.timers.set(Counted("1"), name="t", after=HOUR),
    "set a timer with the connection": lambda shop, ctx: shop.timers.set(ctx.connection, Counted("1"), name="t", after=HOUR),
    "cancel a timer": lambda shop, ctx: ctx.timers.cancel("t"),
}


def dead_letters_after(shop):
    with Harness(shop) as harness:
        db = harness.connection()
        db.execute("begin")
        shop.outbox.add(db, Placed("1"))
        db.execute("commit")
        harness.settle()
        return [letter.error for letter in harness.dead]


@pytest.mark.slow
@pytest.mark.parametrize("action", ACTIONS)
def test_only_the_handler_of_a_replayable_consumer_is_refused(action):
    shop = Service("shop")
    for name, replayable in (("totals", True), ("other", False)):
        consumer = shop.consumer(name, replayable=replayable, retry=Retry(attempts=1))
        consumer.handle(Placed)(lambda placed, ctx: ACTIONS[action](shop, ctx) and None)
    [error] = dead_letters_after(shop)
    assert "EffectNotAllowed: consumer shop.totals is replayable" in error


def test_a_batch_handler_cannot_emit():
    shop = Service("shop")

    @shop.consumer("totals", replayable=True, retry=Retry(attempts=1)).handle(Placed, batch=True)
    def count(batch, ctx):
        ctx.emit(Counted("1"), cause=batch[0])

    [error] = dead_letters_after(shop)
    assert "is replayable" in error


def test_an_async_handler_cannot_add_an_event():
    shop = Service("shop")

    @shop.consumer("totals", replayable=True, retry=Retry(attempts=1)).handle(Placed)
    async def count(placed, ctx):
        await shop.outbox.add_async(ctx.connection, Counted("1"))

    [error] = dead_letters_after(shop)
    assert "is replayable" in error


@pytest.mark.parametrize(("handled", "options"), [(Placed, {"effects": True}), (Charge, {})])
def test_external_calls_and_commands_cannot_be_declared(handled, options):
    with pytest.raises(ConfigError, match="is replayable"):
        Service("shop").consumer("totals", replayable=True).handle(handled, **options)(lambda message, ctx: None)


@pytest.mark.parametrize("options", [{"at_most_once": True}, {"topic": "queue:orders"}])
def test_options_that_rule_out_a_replay_are_refused(options):
    with pytest.raises(ConfigError, match="replayable=True"):
        Service("shop").consumer("totals", replayable=True, **options)
