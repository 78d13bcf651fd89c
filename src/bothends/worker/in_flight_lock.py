"""The one lock of a host guards the ``InFlight`` of each consumer, the loans of connections, and the idle threads."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable

from bothends.worker.in_flight import InFlight

__all__ = ["HostLock", "InFlightLock"]


class HostLock:
    """Is not reentrant. A block must not wait, do I/O or run user code; it adds such calls to ``afterwards``."""

    def __init__(self) -> None:
        self.plain = threading.Lock()
        """The lock itself, for blocks that have nothing to follow up."""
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


class InFlightLock:
    """``with in_flight_lock as in_flight:`` takes the host's lock for a block of calls on one consumer's ``InFlight``."""

    def __init__(self, in_flight: InFlight, lock: HostLock) -> None:
        self.on_news: Callable[[], None] = lambda: None
        """Is called under the lock after each block that has left ``has_news`` set."""
        self.in_flight = in_flight
        """For calls that leave no news, which need only the plain lock."""
        self._lock = lock
        self._plain = lock.plain

    def __enter__(self) -> InFlight:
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
