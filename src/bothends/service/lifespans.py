"""Turns a service's ``lifespan``, synchronous or asynchronous, into an asynchronous context manager."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack, asynccontextmanager
from contextvars import copy_context
from typing import Any

from bothends.core.signatures import signature_of
from bothends.errors import ConfigError
from bothends.service.handlers import name_of

type Lifespan = Callable[[], AbstractAsyncContextManager[Any] | AbstractContextManager[Any]]


def call_lifespan(lifespan: Lifespan, *, in_thread: bool = False) -> AbstractAsyncContextManager[Any]:
    """Calls a service's ``lifespan`` function, and returns its result as an asynchronous context manager. A synchronous manager
    runs on the caller's thread, or with ``in_thread`` on a separate thread. Raises ConfigError if the function needs arguments,
    or returns no context manager."""
    try:
        manager: object = lifespan()
    except TypeError:
        parameters = signature_of(lifespan).parameters.values()
        if not any(p.default is p.empty and p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD) for p in parameters):
            raise
        raise ConfigError(f"the lifespan {name_of(lifespan)} cannot be called: a lifespan takes no parameters") from None
    if isinstance(manager, AbstractAsyncContextManager):
        return manager
    if isinstance(manager, AbstractContextManager):
        return _in_thread(manager) if in_thread else _SyncToAsyncContext(manager)
    if inspect.iscoroutine(manager):
        manager.close()
    raise ConfigError(
        f"the lifespan {name_of(lifespan)} returned a {type(manager).__name__}, which is not a context manager; yield the "
        "resources from it, and decorate it with @contextmanager, or with @asynccontextmanager if it is `async def`"
    )


@asynccontextmanager
async def _in_thread(manager: AbstractContextManager[Any]) -> AsyncIterator[Any]:
    """Enters and exits a synchronous context manager on one dedicated thread. SQLite connections must stay on one thread, and
    Django's ORM must run outside the event loop."""
    import asyncio  # Imported here, because a supervisor must start without asyncio.
    from concurrent.futures import ThreadPoolExecutor

    from bothends.base.system.executors import in_own_thread

    loop, context = asyncio.get_running_loop(), copy_context()
    thread = ThreadPoolExecutor(1, "bothends-lifespan")

    async def leave(*error: Any) -> Any:
        return await loop.run_in_executor(thread, context.run, manager.__exit__, *error)

    async with AsyncExitStack() as stack:
        stack.push_async_callback(in_own_thread, thread.shutdown)
        resources = await loop.run_in_executor(thread, context.run, manager.__enter__)
        stack.push_async_exit(leave)
        yield resources


class _SyncToAsyncContext(AbstractAsyncContextManager[Any]):
    """Wraps a synchronous context manager as an asynchronous one. It enters and exits when the method is called, not when it is
    awaited, so that a synchronous test can run it outside an event loop."""

    def __init__(self, manager: AbstractContextManager[Any]) -> None:
        self._manager = manager

    def __aenter__(self) -> Any:
        return _ready(self._manager.__enter__())

    def __aexit__(self, *error: Any) -> Any:
        return _ready(self._manager.__exit__(*error))


async def _ready(value: object) -> object:
    return value
