"""Closes the test environments that are still open when Python exits.

An open environment can own threads: those of its aiosqlite connections, and any that a lifespan has started. Python waits for
such threads before it calls ``atexit`` functions and finalizers, so closing the environment there would be too late.
"""

import concurrent.futures.thread  # noqa: F401 - registers its exit hook first, so that thread pools still work during ours
import os
import threading
import traceback
from collections.abc import Callable

_OPEN: dict[Callable[[], None], tuple[int, threading.Thread]] = {}
"""The ``close`` method of each open environment, oldest first, with the process id and the thread that opened it."""


def close_at_exit(close: Callable[[], None]) -> None:
    """Calls ``close`` when Python exits, unless ``mark_closed`` is called first."""
    _OPEN[close] = os.getpid(), threading.current_thread()


def mark_closed(close: Callable[[], None]) -> None:
    _OPEN.pop(close, None)


def _close_all() -> None:
    while _OPEN:
        close, (process, thread) = _OPEN.popitem()
        is_in_use = thread is not threading.current_thread() and thread.is_alive() and not thread.daemon
        if process == os.getpid() and not is_in_use:  # a forked child must not close its parent's connections
            try:
                close()
            except Exception:
                traceback.print_exc()  # the other environments must still be closed


threading._register_atexit(_close_all)  # type: ignore[attr-defined]
