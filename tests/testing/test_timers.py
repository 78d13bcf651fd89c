"""The clocks of the test kit move timers."""

from dataclasses import dataclass
from datetime import timedelta

import pytest

from bothends import EffectNotAllowed, InvalidEvent, Service, event
from bothends.testing import Harness, Scenario, async_batch_context, async_context, context

MINUTE = timedelta(minutes=1)


@event("cart.changed", key="cart", topic="carts")
@dataclass
class Changed:
    cart: str
    version: int


@event("cart.quiet", key="cart")
@dataclass
class Quiet:
    cart: str
    version: int


def debounce(change, ctx):
    ctx.timers.set(Quiet(change.cart, change.version), name=change.cart, after=5 * MINUTE, at_latest=11 * MINUTE)


def shop():
    service = Service("shop")
    service.consumer("carts").handle(Changed)(debounce)
    return service


def test_a_harness_fires_a_debounce_at_its_limit_with_the_last_event():
    service = shop()
    with Harness(service) as h:
        for version in range(3):
            assert h.settle().published(Quiet) == []
            h.connection().execute("begin")
            service.outbox.add(h.connection(), Changed("a", version))
            h.connection().execute("commit")
            h.settle().advance(4 * MINUTE)
        assert h.settle().published(Quiet) == [Quiet("a", 2)]


def test_the_retries_of_a_failing_message_fire_no_timer(database_url):
    service, attempts = shop(), []

    @service.consumer("prices").handle(Changed)
    def price(change, ctx):
        attempts.append(ctx.attempt)
        raise OSError("the price service is down")

    with Harness(service, database=database_url) as h:
        h.connection().execute("begin")
        service.outbox.add(h.connection(), Changed("a", 1))
        h.connection().execute("commit")
        assert h.settle().published(Quiet) == []
        assert (attempts, len(h.dead)) == (list(range(1, 13)), 1)
        assert h.advance(5 * MINUTE).settle().published(Quiet) == [Quiet("a", 1)]


def test_a_scenario_plays_a_timer_when_its_clock_has_moved():
    service = shop()
    service.consumer("mails", topic="shop.events").handle(Quiet)(lambda quiet: None)
    scenario = Scenario(service).publish(Changed("a", 1))
    assert scenario.run() == ["carts 1 processed"]
    assert scenario.advance(5 * MINUTE).run() == ["mails 2 processed"]
    scenario.close()


def test_a_unit_context_has_a_clock_for_its_timers():
    ctx = context()
    ctx.waiting_timers["old"] = Quiet("old", 1)
    for version in range(3):
        debounce(Changed("a", version), ctx)
        assert ctx.advance(4 * MINUTE) == ([Quiet("a", 2)] if version == 2 else [])
    assert [ctx.timers.cancel(name) for name in ("a", "old", "old")] == [False, True, False]
    assert (ctx.waiting_timers, ctx.emitted) == ({}, [])


async def test_unit_contexts_refuse_what_a_worker_refuses():
    with pytest.raises(EffectNotAllowed, match=r"before ctx\.begin"):
        debounce(Changed("a", 1), context(effects={}))
    with pytest.raises(TypeError, match="not awaited"):
        bool(async_context().timers.cancel("a"))
    ctx = async_batch_context(events=[change := Changed("a", 1)])
    with pytest.raises(InvalidEvent, match="cause="):
        ctx.timers.set(Quiet("a", 1), name="a", after=MINUTE)
    await ctx.timers.set(Quiet("a", 1), name="a", after=MINUTE, cause=change)
    assert ctx.advance(MINUTE) == [Quiet("a", 1)]
