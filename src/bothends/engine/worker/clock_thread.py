"""The clock thread watches the timeouts of all consumers of a host, and records that the process is not frozen.

Other threads may block on the network. This thread does not, so it pauses only when the whole process does.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from bothends.core.thread_context import empty_context
from bothends.engine.worker.database_clock import DatabaseClock
from bothends.engine.worker.in_flight_lock import WorkerHostLock


class TimeoutClockThread:
    """A thread that periodically calls the registered checks, such as those for handler timeouts. It runs as long as any check
    is registered. Its methods must be called under the host's lock."""

    def __init__(self, lock: WorkerHostLock) -> None:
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
