"""Turns a service's ``lifespan``, synchronous or asynchronous, into an asynchronous context manager."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack, asynccontextmanager
from contextvars import copy_context
from typing import Any, TypeAlias

from bothends.errors import ConfigError
from bothends.service.handlers import name_of

__all__ = ["Lifespan", "call_lifespan"]

Lifespan: TypeAlias = Callable[[], AbstractAsyncContextManager[Any] | AbstractContextManager[Any]]


def call_lifespan(lifespan: Lifespan, *, in_thread: bool = False) -> AbstractAsyncContextManager[Any]:
    """Returns the context manager to enter. A synchronous one runs on the caller's thread, or with ``in_thread`` on its own.
    Raises ConfigError if the function needs arguments, or returns no context manager."""
    try:
        manager: object = lifespan()
    except TypeError:
        parameters = inspect.signature(lifespan).parameters.values()
        if not any(one.default is one.empty and one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD) for one in parameters):
            raise
        raise ConfigError(f"the lifespan {name_of(lifespan)} cannot be called: a lifespan takes no parameters") from None
    if isinstance(manager, AbstractAsyncContextManager):
        return manager
    if isinstance(manager, AbstractContextManager):
        return _in_thread(manager) if in_thread else _Inline(manager)
    if inspect.iscoroutine(manager):
        manager.close()
    raise ConfigError(
        f"the lifespan {name_of(lifespan)} returned a {type(manager).__name__}, which is not a context manager; let it yield "
        "its resources, and decorate it with @contextmanager, or with @asynccontextmanager if it is `async def`"
    )


@asynccontextmanager
async def _in_thread(manager: AbstractContextManager[Any]) -> AsyncIterator[Any]:
    """Enters and exits on one thread, as SQLite's connections require, and outside the event loop, as Django's ORM does."""
    import asyncio  # not at the top: a supervisor must start without it
    from concurrent.futures import ThreadPoolExecutor

    loop, context = asyncio.get_running_loop(), copy_context()
    thread = ThreadPoolExecutor(1, "bothends-lifespan")

    async def leave(*error: Any) -> Any:
        return await loop.run_in_executor(thread, context.run, manager.__exit__, *error)

    async with AsyncExitStack() as stack:
        stack.push_async_callback(asyncio.to_thread, thread.shutdown)
        resources = await loop.run_in_executor(thread, context.run, manager.__enter__)
        stack.push_async_exit(leave)
        yield resources


class _Inline(AbstractAsyncContextManager[Any]):
    """Does its work when a method is called, not when it is awaited, so that a synchronous test runs it outside of any loop."""

    def __init__(self, manager: AbstractContextManager[Any]) -> None:
        self._manager = manager

    def __aenter__(self) -> Any:
        return _ready(self._manager.__enter__())

    def __aexit__(self, *error: Any) -> Any:
        return _ready(self._manager.__exit__(*error))


async def _ready(value: object) -> object:
    return value
