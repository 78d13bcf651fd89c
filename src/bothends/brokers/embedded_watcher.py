"""Wakes the idle group members of a process when the embedded log has new records for them.

SQLite does not announce commits, so one thread polls for them. Each heartbeat is a commit too. If the members polled for
themselves, all of them would read their partitions at every heartbeat of any member.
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

_log = logs.get("brokers")

_ASK_EVERY_S = 0.01

Ends = Mapping[Partition, tuple[str, int]]
"""For each partition, the topic's id and the offset of the next record."""


class _WatchedRecordLog(Protocol):
    def version(self) -> int: ...

    def all_ends(self) -> Ends: ...

    def close(self) -> None: ...


class EndOffsetWatcher:
    """Polls the embedded log's end offsets, and wakes the idle members whose partitions have changed. Its thread and connection
    exist only while a member is waiting."""

    def __init__(self, open_log: Callable[[], _WatchedRecordLog]) -> None:
        self._open_log = open_log
        self._lock = threading.Lock()
        self._resting: dict[threading.Event, Ends] = {}
        self._runs = self._has_newcomer = False

    @contextmanager
    def watching(self, ends: Ends, news: threading.Event) -> Iterator[None]:
        """While the block runs, sets the event ``news`` as soon as a partition's end in the log differs from its value in
        ``ends``."""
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
        seen_version: int | None = None
        current_ends: Ends = {}
        with closing(self._open_log()) as log:
            while True:
                time.sleep(_ASK_EVERY_S)
                # List the waiting members before reading the log. If the ends were read first, a member could have read further
                # meanwhile, and would be woken for nothing.
                with self._lock:
                    resting, must_compare, self._has_newcomer = list(self._resting.items()), self._has_newcomer, False
                    if not resting:
                        self._runs = False
                        return
                try:
                    if (version := log.version()) != seen_version:
                        seen_version, current_ends, must_compare = version, log.all_ends(), True
                except Exception as error:
                    _log.debug("log_not_watched", error=error, effect="each consumer reads for itself, and reports what fails")
                    seen_version, current_ends, must_compare = None, {}, True
                if must_compare:
                    for news, ends in resting:
                        if not ends.items() <= current_ends.items():
                            news.set()
