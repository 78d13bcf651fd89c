"""Wakes idle poll threads when they are needed. One thread checks for all, which is cheaper than each waking up to check."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from bothends.core.thread_context import empty_context

_ASK_EVERY_S = 0.1


class IdlePollWaker:
    """Checks the wake-up conditions of idle poll threads ten times a second. Its thread runs only while a poll thread is
    idle."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._resting: dict[Callable[[], bool], Callable[[], None]] = {}
        self._runs = False

    @contextmanager
    def set(self, is_needed: Callable[[], bool], wake: Callable[[], None]) -> Iterator[None]:
        """While the block runs, calls ``wake`` whenever a periodic check finds ``is_needed()`` true. Neither callback may
        block."""
        with self._lock:
            if not self._runs:
                threading.Thread(target=self._run, name="bothends-idle-waker", daemon=True, **empty_context()).start()
                self._runs = True
            self._resting[is_needed] = wake
        try:
            yield
        finally:
            with self._lock:
                del self._resting[is_needed]

    def _run(self) -> None:
        while True:
            time.sleep(_ASK_EVERY_S)
            with self._lock:
                resting = list(self._resting.items())
                if not resting:
                    self._runs = False
                    return
            for is_needed, wake in resting:
                if is_needed():
                    wake()
