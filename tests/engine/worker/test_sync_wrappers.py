"""A plain decorator around a coroutine function makes a synchronous handler if it runs the coroutine to completion."""

import asyncio
import contextlib
import contextvars
import dataclasses
import functools
from asyncio import run as run_to_end

import pytest

from bothends import AsyncContext, Retry, Service, event
from bothends.testing import Harness
from tests.waiting import HANG_S


@event("order.placed", key="order", topic="orders")
@dataclasses.dataclass
class Placed:
    order: str


def service_with(handler, **options):
    service = Service("shop", **options)
    service.consumer("stock", retry=Retry(1)).handle(Placed)(handler)
    return service


def settled(service):
    """Handles one event. Returns the errors of the dead letters, and the rows that the handler has written."""
    with Harness(service) as harness:
        connection = harness.connection()
        connection.execute("create table seen (x)")
        connection.execute("begin")
        service.outbox.add(connection, Placed("1"))
        connection.execute("commit")
        return [dead.error for dead in harness.settle().dead], connection.execute("select x from seen").fetchall()


def on_a_new_loop(coroutine):
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        return loop.run_until_complete(coroutine)


def where_it_can(coroutine):
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return asyncio.run(coroutine)
    return coroutine


class Blocking:
    def __init__(self, function):
        self.function = function

    def __call__(self, *arguments):
        with asyncio.Runner() as runner:
            return runner.run(self.function(*arguments))


def decorated(way, function):
    return functools.wraps(function)(way(function))


RUNNING = {
    "asyncio.run": lambda f: lambda *a: asyncio.run(f(*a)),
    "under another name": lambda f: lambda *a: run_to_end(f(*a)),
    "in a helper": lambda f: lambda *a: on_a_new_loop(f(*a)),
    "an object": Blocking,
    "below another decorator": lambda f: functools.partial(decorated(Blocking, f)),
}
RETURNING = {
    "as it is": lambda f: lambda *a: f(*a),
    "with a timeout": lambda f: lambda *a: asyncio.wait_for(f(*a), HANG_S),
    "from another run": lambda f: lambda *a: asyncio.wait_for(contextvars.copy_context().run(f, *a), HANG_S),
    "if a loop runs": lambda f: lambda *a: where_it_can(f(*a)),
}


@pytest.mark.slow
@pytest.mark.parametrize("way", RUNNING)
def test_a_decorator_that_runs_the_coroutine_makes_a_synchronous_handler(way):
    async def handler(placed, ctx):
        ctx.connection.execute("insert into seen values (1)")

    wrapper = RUNNING[way](handler)
    assert settled(service_with(wrapper if way.startswith("below") else functools.wraps(handler)(wrapper))) == ([], [(1,)])


@pytest.mark.slow
@pytest.mark.parametrize("way", RETURNING)
def test_a_decorator_that_returns_the_coroutine_makes_an_asynchronous_handler(way):
    async def handler(placed, ctx):
        await ctx.connection.execute("insert into seen values (1)")

    assert settled(service_with(decorated(RETURNING[way], handler))) == ([], [(1,)])


def test_an_annotation_counts_more_than_the_code_of_a_decorator():
    async def handler(placed, ctx: AsyncContext):
        await ctx.connection.execute("insert into seen values (1)")

    def switched(function, blocks=False):
        return lambda *a: asyncio.run(function(*a)) if blocks else function(*a)

    assert settled(service_with(decorated(switched, handler))) == ([], [(1,)])


def test_a_decorator_that_is_not_recognised_gets_an_error_with_the_way_out():
    async def handler(placed, ctx):
        raise AssertionError("it cannot run")

    def hidden(function, run=asyncio.run):
        runs = [run]

        def wrapper(*arguments):
            with contextlib.closing(function(*arguments)) as coroutine:
                return runs[0](coroutine)

        return wrapper

    [error], _ = settled(service_with(decorated(hidden, handler)))
    assert "annotate ctx as Context" in error


def test_a_decorator_that_runs_the_coroutine_makes_a_synchronous_middleware():
    async def middleware(placed, ctx, call_next):
        call_next(placed, ctx)

    service = service_with(
        lambda placed, ctx: ctx.connection.execute("insert into seen values (1)"),
        middleware=[decorated(RUNNING["asyncio.run"], middleware)],
    )
    assert settled(service) == ([], [(1,)])
