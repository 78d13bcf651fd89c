"""Records for which calls a thread or asyncio task is working, where no context variable shows that.

A thread that takes an item from a queue works for the calls that have put it there, until it takes the next item. Python has no
hook for this, so the standard library's queues are wrapped. LIFO queues are left out, because they usually hold a pool's
connections and not jobs. The record is kept on the thread or task, so it also holds in a context that was copied earlier.
"""

import asyncio
import queue
from collections.abc import Callable
from functools import wraps
from threading import current_thread
from typing import Any

_SERVED = "_bothends_served_calls"
_ITEMS = "_bothends_calls_by_item"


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


def follow_queues(get_inherited: Callable[[], tuple[object, ...]]) -> None:
    """Wraps the methods with which queues store and remove an item. A thread that already waits in ``get`` will call these too,
    and a queue's lock is held around them."""
    classes: tuple[Any, ...] = queue.Queue, queue.PriorityQueue, asyncio.Queue, asyncio.PriorityQueue
    for cls in classes:
        if not hasattr(cls._get, _ITEMS):
            cls._put, cls._get = _wrap_put(cls._put, get_inherited), _wrap_get(cls._get)


def _wrap_put(original: Callable[..., None], get_inherited: Callable[[], tuple[object, ...]]) -> Callable[..., None]:
    @wraps(original)
    def put(self: object, item: object, *arguments: Any) -> None:
        original(self, item, *arguments)
        if calls := get_inherited() or get_served(find_thread_or_task()):
            # The item is kept too, so that its id cannot be reused. One object can be in the queue several times.
            vars(self).setdefault(_ITEMS, {}).setdefault(id(item), []).append((item, calls))

    return put


def _wrap_get(original: Callable[..., object]) -> Callable[..., object]:
    @wraps(original)
    def get(self: object, *arguments: Any) -> object:
        item = original(self, *arguments)
        calls = ()
        if (by_item := vars(self).get(_ITEMS)) and (entries := by_item.get(id(item))):
            _, calls = entries.pop()
            if not entries:
                del by_item[id(item)]
        replace_served(find_thread_or_task(), calls)
        return item

    setattr(get, _ITEMS, True)
    return get
