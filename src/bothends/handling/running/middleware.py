"""Wraps handlers in the service's middleware.

A handler may return a coroutine although it is a plain function, because it calls a coroutine function or a decorator
hides one. The coroutine is then awaited within the middleware.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from bothends.errors import ConfigError
from bothends.handling.transactions.replies import EXPIRED
from bothends.service import Handler, gives_coroutines, name_of

if TYPE_CHECKING:
    from bothends.handling.transactions.consumer_config import ConsumerConfig

__all__ = ["check_middleware", "surrounded"]


def check_middleware(config: ConsumerConfig) -> None:
    """Raises ConfigError if a middleware is a coroutine function and the handlers are not."""
    if config.consumer.is_async or config.consumer.built_in:
        return
    for middleware in config.consumer.service.middleware:
        if gives_coroutines(middleware):
            raise _not_for_coroutines(middleware)


def surrounded(config: ConsumerConfig, handler: Handler) -> Callable[[Any, Any], Any]:
    """Returns the handler wrapped in the service's middleware, the first one outermost. For an asynchronous consumer it
    returns coroutines."""
    function = handler.function
    is_async = config.consumer.is_async
    call: Callable[[Any, Any], Any] = function if handler.takes_context else (lambda event, ctx: function(event))
    call = _awaited(call) if is_async else _run(call)
    for middleware in () if config.consumer.built_in or handler is EXPIRED else reversed(config.consumer.service.middleware):
        call = (_wrapped_async if is_async else _wrapped)(middleware, call)
    return call


def _run(function: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    def call(event: Any, ctx: Any) -> Any:
        result = function(event, ctx)
        return asyncio.run(_waiting(result)) if result is not None and inspect.isawaitable(result) else _ran(result)

    return call


async def _waiting(result: Any) -> Any:
    """Awaits the result of a handler, and again if that is awaitable too."""
    while result is not None and inspect.isawaitable(result):
        result = await result
    return _ran(result)


def _ran(result: Any) -> Any:
    """Returns a handler's result. Raises ConfigError for a generator, which a decorator can hide until the call."""
    if result is not None and (inspect.isgenerator(result) or inspect.isasyncgen(result)):
        raise ConfigError("the handler returned a generator, whose code has not run: remove the yield, and use ctx.emit")
    return result


def _awaited(function: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    async def call(event: Any, ctx: Any) -> Any:
        try:
            result = function(event, ctx)
        except RuntimeError as error:
            if "event loop" not in str(error):
                raise
            raise ConfigError(
                f"{error}: the handler counts as a coroutine function; if its decorator runs the coroutine itself, annotate "
                f"ctx as Context"
            ) from error
        return await _waiting(result)

    return call


def _wrapped(middleware: Callable[..., Any], call_next: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    def call(event: Any, ctx: Any) -> Any:
        result = middleware(event, ctx, call_next)
        if inspect.iscoroutine(result):
            result.close()
            raise _not_for_coroutines(middleware)
        return result

    return call


def _wrapped_async(middleware: Callable[..., Any], call_next: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    """Wraps ``call_next`` in a middleware. Raises ConfigError if the middleware ends before the handler has: the handler
    would then run without what the middleware sets up around it, or never."""

    async def call(event: Any, ctx: Any) -> Any:
        called: list[Any] = []

        def following(event: Any, ctx: Any) -> Any:
            called.append(call_next(event, ctx))
            return called[-1]

        result = middleware(event, ctx, following)
        if result is not None and inspect.isawaitable(result):  # a plain function may return the result of call_next
            result = await result
        for one in called:
            if inspect.getcoroutinestate(one) != inspect.CORO_CLOSED:
                if inspect.getcoroutinestate(one) == inspect.CORO_CREATED:
                    one.close()
                raise ConfigError(
                    f"middleware {name_of(middleware)} did not await call_next(event, ctx), so the handler has not run within "
                    f"it; write: return await call_next(event, ctx)"
                )
        return result

    return call


def _not_for_coroutines(middleware: Callable[..., Any]) -> ConfigError:
    name = name_of(middleware)
    return ConfigError(
        f"middleware {name} gives a coroutine, but the handlers that it surrounds do not; write "
        f"def {name.rpartition('.')[2]}(event, ctx, call_next): return call_next(event, ctx)"
    )
