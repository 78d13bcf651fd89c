"""Keeps the threads of consumers, and those of bothends itself, apart when they share an event loop.

An event loop has one default executor. Its threads would carry thread-local state from one consumer to another, and a
consumer that fills it would delay everything else that uses it.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar, copy_context
from typing import Any

EXECUTOR: ContextVar[ThreadPoolExecutor | None] = ContextVar("bothends_executor", default=None)
"""The executor for the current asyncio task and the tasks that it starts, on a loop prepared by ``route_default_executor``."""


class _RoutingExecutor(ThreadPoolExecutor):
    """Passes each job to the caller's ``EXECUTOR``. It uses its own threads if the caller has none, or has outlived it."""

    def submit[T](self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        if (executor := EXECUTOR.get()) is not None:
            try:
                return executor.submit(fn, *args, **kwargs)
            except RuntimeError as error:
                if "shutdown" not in str(error):
                    raise
        return super().submit(fn, *args, **kwargs)


def route_default_executor(loop: asyncio.AbstractEventLoop) -> None:
    """Makes the loop's default executor follow ``EXECUTOR``. Use it only for a loop that bothends has created."""
    loop.set_default_executor(_RoutingExecutor(thread_name_prefix="asyncio"))


async def in_own_thread[T](function: Callable[..., T], /, *args: Any) -> T:
    """Calls ``function`` like ``asyncio.to_thread``, but in a new thread, so that it never waits for the application's jobs."""
    executor = ThreadPoolExecutor(1, thread_name_prefix="bothends-call")
    try:
        called = executor.submit(copy_context().run, function, *args)
    finally:
        executor.shutdown(wait=False)
    return await asyncio.wrap_future(called)


class SyncToAsyncThread:
    """Replaces the thread that asgiref's ``sync_to_async`` shares within a process. It does nothing without asgiref."""

    def __init__(self) -> None:
        self._executor = ThreadPoolExecutor(1, thread_name_prefix="asyncio")
        self._select: Callable[[], object] = lambda: None
        with suppress(ImportError):
            from asgiref.sync import SyncToAsync, ThreadSensitiveContext

            context = ThreadSensitiveContext()
            SyncToAsync.context_to_thread_executor[context] = self._executor
            self._select = lambda: SyncToAsync.thread_sensitive_context.set(context)

    def select(self) -> None:
        """Makes the current asyncio task, and the tasks that it starts, use this thread."""
        self._select()

    def close(self) -> None:
        self._executor.shutdown(wait=False)
