"""Handlers that return something to await, and middleware that forgets to: nothing counts as processed that has not run."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable
from typing import Any

import pytest

from bothends import AsyncContext, Context
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from tests.engine.worker.conftest import Desk, Placed


def deliver(desk: Desk, *records: Any) -> list[str]:
    """On the runner that a worker would choose."""
    if not desk.consumer.is_async:
        return desk.deliver(*records)
    deliveries = desk.read(*records)

    async def drive() -> None:
        runner = AsyncHandlerRunner(desk.config)
        await runner.drive(FetchedBatchProcessor(desk.config, deliveries).commands())
        await runner.close()

    asyncio.run(drive())
    return [d.outcome.value if d.outcome else "open" for d in deliveries]


def wrapped(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def timed(*arguments: Any) -> Any:
        return function(*arguments)

    return timed


def forgetful(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    async def timed(*arguments: Any) -> Any:
        return function(*arguments)

    return timed


class Called:
    def __init__(self, function: Callable[..., Any]) -> None:
        self.function = function

    async def __call__(self, event: Placed, ctx: Any) -> None:
        await self.function(event, ctx)


WAYS: dict[str, Callable[[Any], Any]] = {
    "functools.wraps": wrapped,
    "wrapped twice": lambda function: wrapped(wrapped(function)),
    "a decorator that returns the coroutine": forgetful,
    "a partial": functools.partial,
    "a partial of a wrapped function": lambda function: functools.partial(wrapped(function)),
    "an object": Called,
}


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
def test_a_coroutine_that_a_decorator_hides_is_awaited(desk: Desk, way: str) -> None:
    async def handler(event: Placed, ctx: AsyncContext[Any]) -> None:
        await asyncio.sleep(0)
        mark = "%s" if desk.store.dialect.name == "postgresql" else "?"
        await ctx.connection.execute(
            f"insert into log (consumer, id, attempt) values ({mark}, {mark}, 1)", (desk.service.name, ctx.message.id)
        )

    desk.declare(WAYS[way](handler))
    assert desk.consumer.is_async
    assert deliver(desk, desk.record("1", "a"), desk.record("2", "b")) == ["processed"] * 2
    assert desk.effects() == ["1", "2"]


def test_what_a_plain_function_returns_is_awaited(desk: Desk) -> None:
    async def write(ctx: Any) -> None:
        await asyncio.sleep(0)
        desk.note(ctx)

    desk.declare(lambda event, ctx: write(ctx))
    assert deliver(desk, desk.record("1", "a")) == ["processed"]
    assert desk.effects() == ["1"]


def test_a_decorator_that_runs_the_coroutine_itself_keeps_its_context(desk: Desk) -> None:
    def blocking(function: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(function)
        def run(event: Placed, ctx: Any) -> Any:
            return asyncio.run(function(event, ctx))

        return run

    @blocking
    async def handler(event: Placed, ctx: Context[Any]) -> None:
        await asyncio.sleep(0)
        desk.note(ctx)

    desk.declare(handler)
    assert deliver(desk, desk.record("1", "a")) == ["processed"]
    assert desk.effects() == ["1"]


async def returned(event: Any, ctx: Any, call_next: Any) -> Any:
    return call_next(event, ctx)


async def dropped(event: Any, ctx: Any, call_next: Any) -> None:
    call_next(event, ctx)


async def left_to_a_task(event: Any, ctx: Any, call_next: Any) -> None:
    ctx.resources.append(asyncio.ensure_future(call_next(event, ctx)))
    await asyncio.sleep(0)


@pytest.mark.slow
@pytest.mark.parametrize("middleware", [returned, dropped, left_to_a_task])
async def test_middleware_that_does_not_await_the_handler_is_an_error_that_says_so(desk: Desk, middleware: Any) -> None:
    async def handler(event: Placed, ctx: AsyncContext[Any]) -> None:
        await asyncio.sleep(0)
        await asyncio.sleep(0)

    desk.service.middleware = (middleware,)
    desk.declare(handler)
    tasks: list[asyncio.Future[Any]] = []
    runner = AsyncHandlerRunner(desk.config, resources=tasks)
    deliveries = desk.read(desk.record("1", "a"))
    await runner.drive(FetchedBatchProcessor(desk.config, deliveries).commands())
    await runner.close()
    assert [d.outcome.value for d in deliveries if d.outcome] == ["parked"]
    ((error,),) = desk.rows("error", "parked")
    assert f"middleware {middleware.__name__} did not await call_next(event, ctx)" in error
    await asyncio.gather(*tasks)


def test_middleware_that_skips_a_handler_or_awaits_it_is_fine(desk: Desk) -> None:
    ran: list[str] = []

    async def handler(event: Placed) -> None:
        await asyncio.sleep(0)
        ran.append(event.order)

    async def middleware(event: Placed, ctx: Any, call_next: Any) -> Any:
        return await asyncio.wait_for(call_next(event, ctx), 10) if event.order != "skipped" else None

    desk.service.middleware = (middleware,)
    desk.declare(handler)
    assert deliver(desk, desk.record("1", "a"), desk.record("2", "skipped")) == ["processed"] * 2
    assert ran == ["a"]


def test_asynchronous_middleware_around_a_plain_handler_is_an_error_that_says_so(desk: Desk) -> None:
    """Where it does not show before the first run; else it is refused at the start."""
    desk.service.middleware = (lambda event, ctx, call_next: returned(event, ctx, call_next),)
    desk.declare(lambda event, ctx: desk.note(ctx))
    assert desk.deliver(desk.record("1", "a")) == ["parked"]
    assert "returns a coroutine, but the handlers that it wraps are synchronous" in desk.rows("error", "parked")[0][0]
    assert desk.effects() == []


def test_plain_middleware_serves_handlers_of_both_kinds(desk: Desk) -> None:
    ran: list[str] = []

    async def handler(event: Placed) -> None:
        await asyncio.sleep(0)
        ran.append("coroutine")

    desk.service.middleware = (lambda event, ctx, call_next: call_next(event, ctx),)
    for id, one in (("1", handler), ("2", lambda event: ran.append("plain"))):
        desk.declare(one)
        assert deliver(desk, desk.record(id)) == ["processed"]
    assert ran == ["coroutine", "plain"]
