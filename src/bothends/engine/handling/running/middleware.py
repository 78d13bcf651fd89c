"""Wraps handlers in the service's middleware.

A handler may return a coroutine although it is a plain function, because it calls a coroutine function or a decorator
hides one. The coroutine is then awaited within the middleware.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextvars import copy_context
from typing import TYPE_CHECKING, Any

from bothends.base.system.interrupts import receive_interrupt
from bothends.base.system.thread_loop import explain_other_loop, thread_event_loop
from bothends.errors import ConfigError
from bothends.service import Handler, gives_coroutines, name_of

if TYPE_CHECKING:
    from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime


def check_middleware(config: ConsumerRuntime) -> None:
    """Raises ConfigError if a middleware is a coroutine function and the handlers are not."""
    if config.consumer.is_async or config.consumer.is_bare:
        return
    for middleware in config.consumer.service.middleware:
        if gives_coroutines(middleware):
            raise _build_async_middleware_error(middleware)


def wrap_in_middleware(config: ConsumerRuntime, handler: Handler) -> Callable[[Any, Any], Any]:
    """Returns the handler wrapped in the service's middleware, the first one outermost. For an asynchronous consumer it
    returns coroutines."""
    function = handler.function
    is_async = config.consumer.is_async
    call: Callable[[Any, Any], Any] = function
    if not handler.takes_context:
        call = (lambda event, ctx: function(event)) if handler.takes_event else (lambda event, ctx: function())
    call = _make_asynchronous(call) if is_async else _make_synchronous(call)
    for middleware in () if config.consumer.is_bare or handler.skips_run else reversed(config.consumer.service.middleware):
        call = (_apply_async_middleware if is_async else _apply_middleware)(middleware, call)
    return call


def _make_synchronous(function: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    def call(event: Any, ctx: Any) -> Any:
        try:
            result = function(event, ctx)
        except BaseException:
            receive_interrupt()
            raise
        if result is not None and inspect.isawaitable(result):
            return _await_on_this_thread(result)
        return _reject_generator(result)

    return call


def _await_on_this_thread(result: Any) -> Any:
    """Awaits what a synchronous handler has returned. That must happen on the handler's thread, because the coroutine may make
    blocking calls on the handler's connection."""
    try:
        with thread_event_loop() as runner:
            return runner.run(_await_result(result), context=copy_context())
    except RuntimeError as error:
        explain_other_loop(
            error,
            "a synchronous handler has returned a coroutine, which runs on the event loop of the handler's "
            "thread; to share a client between threads, declare the handler with async def",
        )
        raise


async def _await_result(result: Any) -> Any:
    """Awaits the result of a handler, and again if that is awaitable too."""
    while result is not None and inspect.isawaitable(result):
        result = await result
    return _reject_generator(result)


def _reject_generator(result: Any) -> Any:
    """Returns a handler's result. Raises ConfigError for a generator, which a decorator can hide until the call."""
    if result is not None and (inspect.isgenerator(result) or inspect.isasyncgen(result)):
        raise ConfigError("the handler returned a generator, whose code has not run: remove the yield, and use ctx.emit")
    return result


def _make_asynchronous(function: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    async def call(event: Any, ctx: Any) -> Any:
        try:
            result = function(event, ctx)
        except RuntimeError as error:
            if "event loop" not in str(error):
                raise
            raise ConfigError(
                f"{error}: the handler is treated as a coroutine function; if its decorator runs the coroutine itself, "
                "annotate ctx as Context"
            ) from error
        return await _await_result(result)

    return call


def _apply_middleware(middleware: Callable[..., Any], call_next: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    def call(event: Any, ctx: Any) -> Any:
        try:
            result = middleware(event, ctx, call_next)
        except BaseException:
            receive_interrupt()
            raise
        if inspect.iscoroutine(result):
            result.close()
            raise _build_async_middleware_error(middleware)
        return result

    return call


def _apply_async_middleware(middleware: Callable[..., Any], call_next: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    """Wraps ``call_next`` in a middleware. Raises ConfigError if the middleware ends before the handler has: the handler
    would then run without what the middleware sets up around it, or never."""

    async def call(event: Any, ctx: Any) -> Any:
        called: list[Any] = []

        def record_and_call_next(event: Any, ctx: Any) -> Any:
            called.append(call_next(event, ctx))
            return called[-1]

        result = middleware(event, ctx, record_and_call_next)
        if result is not None and inspect.isawaitable(result):  # a plain function may return the result of call_next
            result = await result
        for coroutine in called:
            if inspect.getcoroutinestate(coroutine) != inspect.CORO_CLOSED:
                if inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
                    coroutine.close()
                raise ConfigError(
                    f"middleware {name_of(middleware)} did not await call_next(event, ctx), so the handler has not run within "
                    f"it; write: return await call_next(event, ctx)"
                )
        return result

    return call


def _build_async_middleware_error(middleware: Callable[..., Any]) -> ConfigError:
    name = name_of(middleware)
    return ConfigError(
        f"middleware {name} returns a coroutine, but the handlers that it wraps are synchronous; write def "
        f"{name.rpartition('.')[2]}(event, ctx, call_next): return call_next(event, ctx)"
    )
