"""Remembers which partitions a subscription has read to their end, so that it reads only those that may have records."""

from __future__ import annotations

import threading
from collections.abc import Callable

from bothends.brokers.contract import Partition

__all__ = ["Quiet"]


class Quiet:
    """Has the quiet partitions of one subscription. Whoever hears of an append removes its partition from ``ends`` while
    holding ``lock``, and then calls ``wake``."""

    def __init__(self, lock: threading.Lock) -> None:
        self._lock = lock
        self.ends: dict[Partition, tuple[str, int] | None] = {}
        """The topic's id, and the end. None from the start of a read on, so that news during the read are not missed."""
        self.news = threading.Event()
        self.on_news: Callable[[], None] | None = None

    def reading(self, partition: Partition) -> None:
        with self._lock:
            self.ends[partition] = None

    def read_to_end(self, partition: Partition, log: str, end: int) -> None:
        with self._lock:
            if partition in self.ends:
                self.ends[partition] = (log, end)

    def wake(self) -> None:
        if not self.news.is_set():
            self.news.set()
        if (on_news := self.on_news) is not None:
            on_news()
