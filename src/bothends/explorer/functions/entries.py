"""Notices whether a function is ever entered, below whatever decorators, routers and middleware lead to it."""

from __future__ import annotations

import inspect
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

__all__ = ["Entry"]


class Entry:
    """Watches a function, or the methods that a class defines. It costs nothing once one of them has run."""

    def __init__(self, written: object) -> None:
        members = vars(written).values() if isinstance(written, type) else [written]
        functions = [inspect.unwrap(one) for one in members if inspect.isroutine(one)]
        self._codes = {one.__code__ for one in functions if hasattr(one, "__code__")}
        self.is_awaited = bool(self._codes)
        """Whether there is something to watch, and it has not run yet."""

    @contextmanager
    def watched(self) -> Iterator[None]:
        """Watches this thread, and those that start within the block."""
        if self.is_awaited and sys.getprofile() not in (None, self._notice):  # a profiler cannot be put back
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
