"""Remembers which partitions a subscription has read to their end, so that it reads only those that may have records."""

from __future__ import annotations

import threading
from collections.abc import Callable

from bothends.brokers.contract import Partition


class CaughtUpPartitions:
    """Tracks which partitions one subscription has read to their end. A thread that learns of an append removes the partition
    from ``ends`` while holding ``lock``, and then calls ``wake``."""

    def __init__(self, lock: threading.Lock) -> None:
        self._lock = lock
        self.ends: dict[Partition, tuple[str, int] | None] = {}
        """For each partition, the topic's id and the end offset. The value is None from the start of a read, so that an append
        during the read is not missed."""
        self.news = threading.Event()
        self.on_news: Callable[[], None] | None = None

    def reading(self, partition: Partition) -> None:
        with self._lock:
            self.ends[partition] = None

    def read_to_end(self, partition: Partition, log: str, end: int) -> None:
        with self._lock:
            # If the entry is gone, the partition has changed since ``reading``. The read may have missed that record, so the
            # partition must be read again.
            if partition in self.ends:
                self.ends[partition] = (log, end)

    def wake(self) -> None:
        if not self.news.is_set():
            self.news.set()
        if (on_news := self.on_news) is not None:
            on_news()
