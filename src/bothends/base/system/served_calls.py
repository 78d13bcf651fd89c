"""Records for which calls a thread or asyncio task is working.

The record is kept on the thread or task, so it also holds in a context that was copied before the call. It does not follow the
items of a queue, because the thread that takes an item may go on with the handler's own work, which a retry would then double.
"""

import asyncio
from threading import current_thread

_SERVED = "_bothends_served_calls"


def find_thread_or_task() -> object:
    """Returns the asyncio task that is running, or else the thread."""
    loop = asyncio._get_running_loop()
    return (loop and asyncio.current_task(loop)) or current_thread()


def get_served(runner: object) -> tuple[object, ...]:
    return getattr(runner, _SERVED, ())


def replace_served(runner: object, calls: tuple[object, ...]) -> tuple[object, ...]:
    """Sets the calls for which a thread or task works, and returns the previous ones."""
    previous: tuple[object, ...] = getattr(runner, _SERVED, ())
    setattr(runner, _SERVED, calls)
    return previous
