"""Defines a host's single lock, which guards each consumer's ``InFlightTracker``, the connection loans and the idle threads."""

import threading
from collections import deque
from collections.abc import Callable

from bothends.engine.worker.in_flight import InFlightTracker


class CrossWorkerStateLock:
    """The lock that all workers of a host share. It is not reentrant. Code under the lock must not wait, do I/O or run user
    code; it appends such calls to ``afterwards`` instead."""

    def __init__(self) -> None:
        self.plain = threading.Lock()
        """The underlying lock, for blocks that schedule no follow-up calls."""
        self.before_release: deque[Callable[[], object]] = deque()
        """Calls that are made at the end of the block, under the lock. They may add more."""
        self.afterwards: list[Callable[[], object]] = []
        """Calls that the thread makes in this order when it has released the lock. They must not raise."""

    def __enter__(self) -> None:
        self.plain.acquire()

    def __exit__(self, *_: object) -> None:
        try:
            while self.before_release:
                self.before_release.popleft()()
        finally:
            afterwards, self.afterwards = self.afterwards, []
            self.plain.release()
        for call in afterwards:
            call()


class InFlightTrackerLock:
    """``with in_flight_lock as in_flight:`` takes the host's lock for a block of calls on one consumer's
    ``InFlightTracker``."""

    def __init__(self, in_flight: InFlightTracker, lock: CrossWorkerStateLock) -> None:
        self.on_news: Callable[[], None] = lambda: None
        """Called under the lock at the end of each block that leaves ``has_news`` set."""
        self.in_flight = in_flight
        """Direct access, for calls that never set ``has_news`` and therefore need only the plain lock."""
        self._lock = lock
        self._plain = lock.plain

    def __enter__(self) -> InFlightTracker:
        self._plain.acquire()
        return self.in_flight

    def __exit__(self, *_: object) -> None:
        lock = self._lock
        if self.in_flight.has_news:
            lock.before_release.append(self.on_news)
        if lock.before_release or lock.afterwards:
            lock.__exit__()
        else:
            self._plain.release()
