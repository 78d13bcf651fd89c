"""Runs the ``async def`` tasks of a worker process on one event loop, because a client's connections work only on the loop that
has opened them.

This is not the loop of the coroutine handlers. That loop may be the application's, and it handles the process's signals, so a
task that makes a blocking call must not stop it.
"""

import asyncio
import os
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import cache
from typing import Any

from asgiref.sync import SyncToAsync, async_to_sync

from bothends.base.system.executors import EXECUTOR, route_default_executor
from bothends.core.thread_context import empty_context

_STARTING = threading.Lock()


def call_on_task_loop(function: Callable[..., Awaitable[object]], /, *args: Any, **kwargs: Any) -> object:
    """Awaits a coroutine function on the process's loop for tasks, and returns its result. Meanwhile the calling thread runs
    what the coroutine passes to ``sync_to_async``, such as ORM queries."""
    with _STARTING:
        loop = _start_loop(os.getpid())
    # ``async_to_sync`` finds the loop in these thread-local attributes, as it does in a synchronous view under ASGI.
    outer = vars(SyncToAsync.threadlocal)
    previous = dict(outer)
    outer.update(main_event_loop=loop, main_event_loop_pid=os.getpid())
    # Leaving this block waits for the call's ``asyncio.to_thread`` jobs, so that a retry cannot overlap them.
    with ThreadPoolExecutor(thread_name_prefix="asyncio") as executor:
        token = EXECUTOR.set(executor)
        try:
            return async_to_sync(function)(*args, **kwargs)
        finally:
            EXECUTOR.reset(token)
            outer.clear()
            outer.update(previous)


@cache
def _start_loop(pid: int) -> asyncio.AbstractEventLoop:
    """Starts a loop that runs until the process ends. A forked process has another ``pid``, and so gets its own loop."""
    loop = asyncio.new_event_loop()
    route_default_executor(loop)
    threading.Thread(target=_run_forever, args=(loop,), name="bothends-task-loop", daemon=True, **empty_context()).start()
    return loop


def _run_forever(loop: asyncio.AbstractEventLoop) -> None:
    asyncio.set_event_loop(loop)
    while True:
        # If an asyncio task calls ``sys.exit`` or stops the loop, the other tasks must still continue.
        with suppress(SystemExit, KeyboardInterrupt):
            loop.run_forever()
