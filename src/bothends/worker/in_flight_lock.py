"""Puts the one lock around ``InFlight``. All threads of a worker reach it only through here."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from typing import TypeVar

from bothends.handling.transactions.delivery import Delivery
from bothends.worker.in_flight import InFlight, Phase
from bothends.worker.work import Work

__all__ = ["InFlightLock"]

T = TypeVar("T")


class InFlightLock:
    """``with in_flight_lock as in_flight:`` makes a block of calls atomic. The block must not wait, do I/O or run user code."""

    def __init__(self, in_flight: InFlight) -> None:
        self.on_news: Callable[[InFlight], None] | None = None
        """Is called under the lock whenever there is news. It must not wait."""
        self._in_flight = in_flight
        self._lock = threading.Lock()
        self._changed = threading.Condition(self._lock)

    def __enter__(self) -> InFlight:
        self._lock.acquire()
        return self._in_flight

    def __exit__(self, *_: object) -> None:
        try:
            self._notify_waiters()
        finally:
            self._lock.release()

    def _notify_waiters(self) -> None:
        if self._in_flight.has_news:
            self._in_flight.has_news = False
            self._changed.notify_all()
            if self.on_news is not None:
                self.on_news(self._in_flight)

    # These three are called for each message, and a block costs twice as much.

    def is_stopping(self) -> bool:
        with self as in_flight:
            return in_flight.phase is not Phase.RUNNING

    def begin(self, work: Work) -> bool:
        with self._lock:
            return self._in_flight.begin(work)

    def enter(self, work: Work, culprits: Sequence[Delivery], deadline_s: float) -> bool:
        with self._lock:
            return self._in_flight.enter(work, culprits, deadline_s)

    def leave(self, work: Work) -> bool:
        with self._lock:
            return self._in_flight.leave(work)

    def wait_for(self, ask: Callable[[InFlight], T], timeout_s: float | None = None) -> T:
        """Calls ``ask`` under the lock, again whenever there is news, until its answer is true or the time is over. Returns
        its last answer."""
        until_s = None if timeout_s is None else time.monotonic() + timeout_s
        with self._changed:
            while not (answer := ask(self._in_flight)):
                left_s = None if until_s is None else until_s - time.monotonic()
                if left_s is not None and left_s <= 0:
                    break
                self._changed.wait(left_s)
            self._notify_waiters()
            return answer
