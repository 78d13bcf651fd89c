"""Provides a context variable that is also passed to the threads and thread pool jobs that the current code starts.

Python passes context variables to asyncio tasks, but not to the jobs of a thread pool, and usually not to a new thread. It has
no hook for this either, so the standard library's methods that start such work are wrapped when the variable is first set. The
wrappers change nothing for code in which the variable is empty, and they pass on no other variable.
"""

import sys
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import ContextVar
from functools import partial, wraps
from threading import Thread
from types import MethodType
from typing import Any

from bothends.base.system.served_calls import find_thread_or_task, replace_served

_INHERITED: ContextVar[tuple[object, ...]] = ContextVar("bothends_inherited", default=())
_MARK = "_bothends_passes_inherited"
_THREAD_POOL_METHODS = ("apply_async", "map", "map_async", "starmap", "starmap_async", "imap", "imap_unordered")


def get_inherited() -> tuple[object, ...]:
    return _INHERITED.get()


def set_inherited(values: tuple[object, ...]) -> None:
    # The methods are checked every time, because a test's patch removes a wrapper when it restores the method.
    methods: list[tuple[type, str]] = [(Thread, "start"), (ThreadPoolExecutor, "submit"), (Future, "add_done_callback")]
    if isinstance(thread_pool := getattr(sys.modules.get("multiprocessing.pool"), "ThreadPool", None), type):
        methods += [(thread_pool, name) for name in _THREAD_POOL_METHODS]
    for owner, name in methods:
        if (original := getattr(owner, name, None)) is not None and not hasattr(original, _MARK):
            wrapper = wraps(original)(_wrap_start(original) if owner is Thread else _wrap_submit(original))
            setattr(wrapper, _MARK, True)
            setattr(owner, name, wrapper)
    _INHERITED.set(values)


def _wrap_start(original: Callable[..., Any]) -> Callable[..., Any]:
    def start(thread: Thread, /, *arguments: Any, **options: Any) -> Any:
        if values := _INHERITED.get():
            inner = thread.run
            # This must be a bound method, because Sentry wraps ``run.__func__`` and passes the thread to it.
            vars(thread)["run"] = MethodType(lambda _: _call_with(values, inner), thread)
        return original(thread, *arguments, **options)

    return start


def _wrap_submit(original: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps a method whose first argument is a function that another thread will call."""

    def submit(owner: object, /, *arguments: Any, **options: Any) -> Any:
        values = _INHERITED.get()
        # A pool of interpreters pickles its jobs, which therefore cannot use this process's objects.
        if not (values and arguments) or any(cls.__name__ == "InterpreterPoolExecutor" for cls in type(owner).__mro__):
            return original(owner, *arguments, **options)
        # A pool may start a thread now. That thread must inherit nothing, because it will also run other jobs.
        return _call_with((), original, owner, partial(_call_with, values, arguments[0]), *arguments[1:], **options)

    return submit


def _call_with(values: tuple[object, ...], function: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
    token = _INHERITED.set(values)
    served = replace_served(runner := find_thread_or_task(), values)  # the function may run in another context
    try:
        return function(*arguments, **options)
    finally:
        replace_served(runner, served)
        _INHERITED.reset(token)
