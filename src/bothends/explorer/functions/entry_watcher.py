"""Notices whether a function is ever entered, below whatever decorators, routers and middleware lead to it."""

from __future__ import annotations

import inspect
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType


class FunctionEntryWatcher:
    """Detects with a profile hook whether a function, or any method that a class defines, is ever called. It costs nothing once
    one of them has run."""

    def __init__(self, written: object) -> None:
        members = vars(written).values() if isinstance(written, type) else [written]
        functions = [inspect.unwrap(member) for member in members if inspect.isroutine(member)]
        self._codes = {function.__code__ for function in functions if hasattr(function, "__code__")}
        self.is_awaited = bool(self._codes)
        """Whether there is a function to watch, and it has not been called yet."""

    @contextmanager
    def watched(self) -> Iterator[None]:
        """Watches for a call of the function within the block, in this thread and in threads that start meanwhile."""
        # Another profiler is active and could not be restored afterwards, so stop watching.
        if self.is_awaited and sys.getprofile() not in (None, self._notice):
            self.is_awaited = False
        if not self.is_awaited:
            yield
            return
        former = threading.getprofile()
        threading.setprofile(self._notice)
        sys.setprofile(self._notice)
        try:
            yield
        finally:
            sys.setprofile(None)
            threading.setprofile(former)

    def _notice(self, frame: FrameType, event: str, value: object) -> None:
        if event == "call" and frame.f_code in self._codes:
            self.is_awaited = False
        if not self.is_awaited:
            sys.setprofile(None)
