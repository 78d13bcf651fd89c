"""Stops the threads and pools that handlers leave running in an exploration. Once the guard ends, nothing would keep them away
from the user's real systems."""

import ctypes
import sys
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from typing import Any


def end_pools(threads: Sequence[object]) -> None:
    """Terminates the ``multiprocessing`` pools that own one of these threads. Stopping only the threads is not enough: a pool
    replaces a stopped worker, and waits for its other threads when the process exits."""
    for finalizer in list(getattr(sys.modules.get("multiprocessing.util"), "_finalizer_registry", {}).values()):
        owner = getattr(finalizer, "_weakref", None)
        if owner is not None and getattr(pool := owner(), "_worker_handler", None) in threads:
            pool.terminate()


class _ThreadJobAborted(BaseException):
    """Raised in a job that has outlived its handler."""


class AbortableThreadJob:
    """Wraps the function of a thread or a thread pool job so that the guard can abort it. ``_lock`` guards ``_thread`` and
    ``_is_ended``."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self.future: Future[Any] | None = None
        """The job's future, if a thread pool runs it."""
        self.name = getattr(function, "__name__", "work")
        self._function = function
        self._lock = threading.Lock()
        self._thread: int | None = None
        self._is_ended = False

    def __call__(self, /, *arguments: Any, **options: Any) -> Any:
        try:
            try:
                with self._lock:
                    if self._is_ended:
                        return None
                    self._thread = threading.get_ident()
                return self._function(*arguments, **options)
            finally:
                with self._lock:
                    self._thread = None
        except _ThreadJobAborted:
            return None

    def end(self, after_s: float = 0.0) -> None:
        """Aborts the job: prevents it from starting, or raises an exception in it at its next line of Python. A pool's job gets
        ``after_s`` seconds to finish first."""
        if self.future is not None:
            wait([self.future], after_s)
        with self._lock:
            self._is_ended = True
            if self._thread is not None:
                ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(self._thread), ctypes.py_object(_ThreadJobAborted))
