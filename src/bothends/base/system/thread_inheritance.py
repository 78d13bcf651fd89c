"""Provides a context variable that is also passed to the threads and thread pool jobs that the current code starts.

Python passes context variables to asyncio tasks, but not to a ``ThreadPoolExecutor`` job, and usually not to a new thread. It
has no hook for this either, so ``Thread.start`` and ``ThreadPoolExecutor.submit`` are wrapped when the variable is first set.
The wrappers change nothing for code in which the variable is empty, and they pass on no other variable.
"""

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from functools import partial, wraps
from typing import Any

_INHERITED: ContextVar[tuple[object, ...]] = ContextVar("bothends_inherited", default=())
_MARK = "_bothends_passes_inherited"


def get_inherited() -> tuple[object, ...]:
    return _INHERITED.get()


def set_inherited(values: tuple[object, ...]) -> None:
    # This is checked every time, because a test's patch removes the wrapper when it restores the method.
    if not hasattr(threading.Thread.start, _MARK):
        _install(threading.Thread, "start", _wrap_start)
    if not hasattr(ThreadPoolExecutor.submit, _MARK):
        _install(ThreadPoolExecutor, "submit", _wrap_submit)
    _INHERITED.set(values)


def _install(owner: type, name: str, wrap: Callable[[Callable[..., Any]], Callable[..., Any]]) -> None:
    original = getattr(owner, name)
    wrapper = wraps(original)(wrap(original))
    setattr(wrapper, _MARK, True)
    setattr(owner, name, wrapper)


def _wrap_start(original: Callable[..., Any]) -> Callable[..., Any]:
    def start(thread: threading.Thread, /, *arguments: Any, **options: Any) -> Any:
        if values := _INHERITED.get():
            vars(thread)["run"] = partial(_call_with, values, thread.run)
        return original(thread, *arguments, **options)

    return start


def _wrap_submit(original: Callable[..., Any]) -> Callable[..., Any]:
    def submit(pool: ThreadPoolExecutor, function: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
        # A pool of interpreters pickles its jobs, which therefore cannot use this process's objects.
        if not (values := _INHERITED.get()) or any(cls.__name__ == "InterpreterPoolExecutor" for cls in type(pool).__mro__):
            return original(pool, function, *arguments, **options)
        # The pool may start a thread now. That thread must inherit nothing, because it will also run other jobs.
        return _call_with((), original, pool, partial(_call_with, values, function), *arguments, **options)

    return submit


def _call_with(values: tuple[object, ...], function: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
    token = _INHERITED.set(values)
    try:
        return function(*arguments, **options)
    finally:
        _INHERITED.reset(token)
