"""Raises an exception in another thread, but only while that thread runs a user's handler.

Python delivers such an exception between two bytecodes, wherever the thread is then. So this module inspects the thread's stack
first. No thread can run between the last inspection and the request, because both are made without executing a bytecode. That
needs CPython with ``ctypes`` and the GIL; elsewhere nothing is raised.
"""

import sys
from collections.abc import Callable
from functools import partial
from itertools import compress
from operator import call, is_, methodcaller
from types import FrameType

_CALLERS = ("bothends.engine.handling.running.middleware.", "bothends.django.task_runs.TaskRun._call")
"""The functions of this package whose callees may be interrupted. The function given to ``ctx.once`` is not among them: a
payment that is aborted between two of its requests is worse than a late one."""
_SPARED_PACKAGES = frozenset({"asgiref", "importlib", "logging"})
"""Packages that are never interrupted. An exception could leave the locks of imports and logging held. asgiref waits for a
coroutine, which is cancelled instead."""
_SPARED_FUNCTIONS = frozenset({"__enter__", "__exit__", "__del__"})


class Interrupted(BaseException):
    """Raised inside a handler that has exceeded its timeout or the worker's stop timeout. ``except Exception`` does not catch
    it."""

    def __str__(self) -> str:
        return "the handler has run longer than timeout_s, or the worker's stop_timeout_s has expired"


def _find_request_function() -> Callable[[int, type[BaseException]], int] | None:
    try:
        import ctypes

        # Unlike other foreign functions, one of this type keeps the interpreter's lock.
        prototype = ctypes.PYFUNCTYPE(ctypes.c_int, ctypes.c_ulong, ctypes.py_object)
        return prototype(("PyThreadState_SetAsyncExc", ctypes.pythonapi))
    except ImportError, AttributeError:
        return None


_request = _find_request_function()


def interrupt(thread_id: int) -> bool:
    """Raises ``Interrupted`` in another thread, which must be alive. If the thread is blocked in a call, that call returns
    first. Returns False if the thread is in code that must not be interrupted, so that the caller can try again later."""
    if _request is None or not sys._is_gil_enabled():
        return False
    frame = sys._current_frames().get(thread_id)
    if frame is None or not _is_in_handler(frame):
        return False
    # These iterators are lazy, and all their functions are written in C. So ``any`` compares and requests in one step.
    frame_now = map(methodcaller("get", thread_id), map(call, [sys._current_frames]))
    return any(map(_request, compress([thread_id], map(partial(is_, frame), frame_now)), [Interrupted], strict=False))


def receive_interrupt() -> None:
    """Raises a pending ``Interrupted``, as every Python function does when it begins. If the call in which a handler has waited
    fails, the exception is still pending when the handler ends, and would be raised in its caller's clean-up."""


def _is_in_handler(innermost: FrameType) -> bool:
    """Returns whether a thread's stack ends in user code that one of ``_CALLERS`` has called."""
    frame: FrameType | None = innermost
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        package = module.partition(".")[0]
        if package == "bothends":
            is_caller = f"{module}.{frame.f_code.co_qualname}".startswith(_CALLERS)
            return is_caller and frame is not innermost and innermost.f_code.co_name not in _SPARED_FUNCTIONS
        if package in _SPARED_PACKAGES:
            return False
        frame = frame.f_back
    return False
