"""Wakes the resting members of a process when the embedded log has news for them.

SQLite tells nobody of a commit, so somebody must ask. Each heartbeat is a commit too: members that asked for themselves would
all read their partitions at each heartbeat of any other.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from typing import Protocol

from bothends.brokers.contract import Partition
from bothends.core.thread_context import empty_context
from bothends.telemetry import logs

__all__ = ["Ends", "Watcher"]

_log = logs.get("brokers")

_ASK_EVERY_S = 0.01

Ends = Mapping[Partition, tuple[str, int]]
"""The topic's id, and the offset of the next record."""


class _Log(Protocol):
    def version(self) -> int: ...

    def all_ends(self) -> Ends: ...

    def close(self) -> None: ...


class Watcher:
    """Has a thread and a connection while somebody rests."""

    def __init__(self, open_log: Callable[[], _Log]) -> None:
        self._open_log = open_log
        self._lock = threading.Lock()
        self._resting: dict[threading.Event, Ends] = {}
        self._runs = self._has_newcomer = False

    @contextmanager
    def watching(self, ends: Ends, news: threading.Event) -> Iterator[None]:
        """Sets ``news`` once one of the ``ends`` is another, until the block ends."""
        with self._lock:
            if not self._runs:
                threading.Thread(target=self._run, name="bothends-watcher", daemon=True, **empty_context()).start()
                self._runs = True
            self._resting[news], self._has_newcomer = ends, True
        try:
            yield
        finally:
            with self._lock:
                del self._resting[news]

    def _run(self) -> None:
        seen: int | None = None
        found: Ends = {}
        with closing(self._open_log()) as log:
            while True:
                time.sleep(_ASK_EVERY_S)
                with self._lock:  # before the look, which must not be older than what a member has read
                    resting, must_compare, self._has_newcomer = list(self._resting.items()), self._has_newcomer, False
                    if not resting:
                        self._runs = False
                        return
                try:
                    if (version := log.version()) != seen:
                        seen, found, must_compare = version, log.all_ends(), True
                except Exception as error:
                    _log.debug("log_not_watched", error=error, effect="each consumer reads for itself, and reports what fails")
                    seen, found, must_compare = None, {}, True
                for news, ends in resting if must_compare else ():
                    if not ends.items() <= found.items():
                        news.set()
