"""Lets other writers of an SQLite file in between our transactions.

SQLite has no queue for its write lock. A writer that finds it taken sleeps for up to 100 ms and tries again, so it hardly ever
meets the moment between two transactions of a busy worker. Only a gap that is longer than that sleep is sure to let it in, and
nobody can see whether a writer waits. So the connections of this process leave such a gap together, at least every two seconds.
"""

from __future__ import annotations

import math
import os
import sqlite3
import threading
import time
from weakref import WeakValueDictionary

from bothends.stores.guard import Guard

GAP_S = 0.12
HELD_MAX_S = 2.0
"""Seconds for which transactions may hold the lock between two gaps. A writer that waits for Python's usual 5 s sees two
gaps."""


class SqliteWriteLockThrottle:
    """Tracks for how long this process holds an SQLite file's write lock, and pauses now and then (a *gap*) so that other
    writers get it.

    Handlers' connections wait for the end of a gap, and so does a connection that would take the lock twice in a row. Any other
    connection counts as one of the writers for which the gap is left.
    """

    def __init__(self, patience_s: float) -> None:
        self._patience_s = patience_s
        """Seconds after which a connection that keeps missing the lock gives up, as it would in SQLite's own wait."""
        self._lock = threading.Lock()
        self._holder = 0
        """The ``id`` of the connection that has the write lock, or had it last."""
        self._taken_s: float | None = None
        self._freed_s = self._gap_ends_s = -math.inf
        self._held_s = 0.0

    def begin(self, driver: sqlite3.Connection) -> None:
        """Begins a transaction with the write lock (BEGIN IMMEDIATE), after waiting for any gap that is left for other writers.
        Raises the driver's errors."""
        until_s = time.monotonic() + self._patience_s
        while True:
            self._sit_out_gap(driver)
            driver.execute("begin immediate")
            if self._keeps(driver):
                return
            # A gap began while this connection waited for the lock, so give the lock back.
            driver.execute("rollback")
            if time.monotonic() > until_s:
                error = sqlite3.OperationalError("database is locked")
                error.sqlite_errorcode = sqlite3.SQLITE_BUSY
                error.sqlite_errorname = "SQLITE_BUSY"
                raise error

    def ended(self, driver: sqlite3.Connection) -> None:
        """Records that this connection's transaction has ended, and so has released the write lock."""
        with self._lock:
            if self._holder == id(driver):
                self._count(time.monotonic())

    def _sit_out_gap(self, driver: sqlite3.Connection) -> None:
        """Sleeps until the current gap for other writers is over, if this connection must respect it. The gap ends with this
        sleep, even if a test has frozen the clock or set it back."""
        ends_s = self._gap_ends_s
        if gap_s := self._gap_left_s(driver, time.monotonic()):
            time.sleep(gap_s)
            with self._lock:
                if self._gap_ends_s == ends_s:
                    self._gap_ends_s = -math.inf

    def _keeps(self, driver: sqlite3.Connection) -> bool:
        with self._lock:
            now_s = time.monotonic()
            self._count(now_s)  # the last holder may not have called ``ended`` yet
            if self._gap_left_s(driver, now_s):
                return False
            if now_s - self._freed_s >= GAP_S:
                self._held_s = 0.0
            self._holder = id(driver)
            self._taken_s = now_s
            return True

    def _count(self, now_s: float) -> None:
        """Adds the transaction that has ended to the time for which the write lock was held, and begins a gap if another like
        it would exceed ``HELD_MAX_S``."""
        if self._taken_s is None:
            return
        took_s, self._taken_s, self._freed_s = now_s - self._taken_s, None, now_s
        self._held_s += took_s
        if self._held_s + took_s >= HELD_MAX_S:
            self._held_s = 0.0
            self._gap_ends_s = now_s + GAP_S

    def _gap_left_s(self, driver: sqlite3.Connection, now_s: float) -> float:
        waits = isinstance(driver, Guard) or self._holder == id(driver)
        return min(max(0.0, self._gap_ends_s - now_s), GAP_S) if waits else 0.0


_files: WeakValueDictionary[tuple[int, str], SqliteWriteLockThrottle] = WeakValueDictionary()


def turns_of(uri: str, patience_s: float) -> SqliteWriteLockThrottle:
    """Returns the ``SqliteWriteLockThrottle`` that all connections of this process to the file ``uri`` share."""
    return _files.setdefault((os.getpid(), uri), SqliteWriteLockThrottle(patience_s))
