"""Keeps time for a host: estimates the database's time without a query, and runs the clock thread.

The clock thread watches the timeouts of all consumers of a host, and records that the process is not frozen.

Other threads may block on the network. This thread does not, so it pauses only when the whole process does.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable
from datetime import UTC, datetime

from bothends.base.system import deadline
from bothends.core.thread_context import empty_context
from bothends.engine.handling.transactions.verdict import StalledConnectionSide
from bothends.engine.worker.in_flight_lock import CrossWorkerStateLock
from bothends.errors import StoreUnavailable
from bothends.stores.faults import DatabaseErrorKind, fault_of


class PauseDetector:
    """Detects long pauses of something that should happen regularly. ``beat`` is called regularly; any thread may call
    ``has_paused_since``. Both must get the time of the same clock. A pause is long from ``long_s`` seconds on."""

    def __init__(self, long_s: float, now_s: float) -> None:
        self._long_s = long_s
        self._last_s = now_s
        self._paused_until_s = -math.inf

    def beat(self, now_s: float) -> None:
        if now_s - self._last_s >= self._long_s:
            self._paused_until_s = now_s
        self._last_s = now_s

    def has_paused_since(self, since_s: float, now_s: float) -> bool:
        """Returns whether a long pause has ended after ``since_s``, or still lasts."""
        # Test in this order, because another thread may call ``beat`` between the two reads.
        return now_s - self._last_s >= self._long_s or self._paused_until_s > since_s


class DatabaseClock:
    """Estimates the database's current time for one host, and detects whether this process or the database has been
    unresponsive for ``long_s`` seconds or more. Any thread may use it."""

    def __init__(self, long_s: float) -> None:
        self.long_s = long_s
        self._process = PauseDetector(math.inf, 0.0)
        """Written by the clock thread."""
        self._answers = PauseDetector(math.inf, 0.0)
        """Written by the heartbeat and maintenance threads."""
        self._offset_s: float | None = None
        self.outage_at_s = -math.inf
        """When the database was last found unavailable or locked, in monotonic seconds."""

    def set(self, database_s: float) -> None:
        """Sets the clock to the time (Unix seconds) that the database has just returned."""
        self._offset_s = database_s - time.monotonic()

    def now_s(self) -> float:
        """Returns the database's time in Unix seconds, extrapolated from its last answer. Before the first answer, returns this
        machine's time."""
        offset_s = self._offset_s
        return time.time() if offset_s is None else time.monotonic() + offset_s

    def now(self) -> str:
        return datetime.fromtimestamp(self.now_s(), UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")

    def start(self) -> None:
        """Starts detecting long pauses of this process and of the database."""
        self._process = PauseDetector(self.long_s, time.monotonic())
        self._answers = PauseDetector(self.long_s, time.monotonic())

    def note_tick(self) -> None:
        """Notes that this process is not frozen."""
        self._process.beat(time.monotonic())

    def note_answer(self) -> None:
        """Notes that the database has answered the heartbeat or the maintenance thread, which ask regularly."""
        self._answers.beat(time.monotonic())

    def note_error(self, error: Exception) -> None:
        """Notes an error of the worker's own statements. Right after this process was frozen, an error shows no outage, because
        other workers have ended its sessions."""
        now_s = time.monotonic()
        faults = DatabaseErrorKind.UNAVAILABLE, DatabaseErrorKind.CONTENTION
        is_outage = isinstance(error, StoreUnavailable) or fault_of(error) in faults
        if is_outage and not self._process.has_paused_since(now_s - self.long_s, now_s):
            self.outage_at_s = now_s

    def watch_for_silence(self) -> Callable[[], StalledConnectionSide]:
        """Returns a function that reports which side, this process or the database, has had a long pause since this call. It
        reports none unless ``start`` was called."""
        since_s = time.monotonic()

        def silence() -> StalledConnectionSide:
            now_s = time.monotonic()
            if self._process.has_paused_since(since_s, now_s):
                return StalledConnectionSide.COMPUTING if deadline.computed_since(since_s) else StalledConnectionSide.PROCESS
            return (
                StalledConnectionSide.DATABASE if self._answers.has_paused_since(since_s, now_s) else StalledConnectionSide.NONE
            )

        return silence


class TimeoutClockThread:
    """A thread that periodically calls the registered checks, such as those for handler timeouts. It runs as long as any check
    is registered. Its methods must be called under the host's lock."""

    def __init__(self, lock: CrossWorkerStateLock) -> None:
        self._lock = lock
        self._checks: list[Callable[[], None]] = []
        self._is_running = False
        self._due_at_s = 0.0
        self._woken = threading.Event()

    def add(self, check: Callable[[], None], clock: DatabaseClock) -> None:
        """Registers a check, and starts the thread if necessary. ``check`` must not raise. If it needs its next call by a
        certain time, it must call ``check_by`` again."""
        if not self._is_running:
            thread = threading.Thread(target=self._run, args=(clock,), name="bothends-clock", daemon=True, **empty_context())
            thread.start()
            self._is_running = True
        self._checks.append(check)

    def remove(self, check: Callable[[], None]) -> None:
        self._checks.remove(check)
        self.check_by(0.0)

    def check_by(self, at_s: float) -> None:
        """Makes the thread run its checks no later than the monotonic time ``at_s``."""
        if at_s < self._due_at_s:
            self._due_at_s = at_s
            self._woken.set()

    def _run(self, clock: DatabaseClock) -> None:
        while True:
            if self._woken.wait(max(0.0, self._due_at_s - time.monotonic())):
                self._woken.clear()
                continue
            with self._lock:
                self._due_at_s = time.monotonic() + clock.long_s / 8
                if not (checks := self._checks.copy()):
                    self._is_running = False
                    return
            clock.note_tick()
            for check in checks:
                check()
