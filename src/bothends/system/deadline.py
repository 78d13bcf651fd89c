"""Tells the supervisor until when this process may be silent, since a handler may hold the interpreter's lock.

Child and supervisor share two monotonic times in memory, which the supervisor can read while no thread of the child runs.
The child writes the latest deadline of its running handlers. The supervisor writes when it last found the child silent,
not stopped, and within that deadline. From this the child learns afterwards whether it was computing or frozen.

Without a supervisor the functions do nothing.
"""

from __future__ import annotations

import math
import mmap
import os
import threading
import time

__all__ = [
    "QUIET_S",
    "Page",
    "attach",
    "beat",
    "computed_since",
    "detach",
    "enter",
    "leave",
    "left_s",
    "new_memory",
    "postpone",
]

QUIET_S = 1.0
"""Seconds without a heartbeat from which a process counts as standing still."""
_LATE_S = 2.0
"""Seconds by which a supervisor that runs may be late in noting that its child computes."""
_DEADLINE, _VOUCHED, _SIZE = 0, 1, 16


def new_memory() -> int:
    """Returns the descriptor of memory for one ``Page``. Raises OSError."""
    if hasattr(os, "memfd_create"):
        descriptor = os.memfd_create("bothends-deadline")
    else:
        import tempfile

        descriptor, path = tempfile.mkstemp(prefix="bothends-")
        os.unlink(path)
    try:
        os.ftruncate(descriptor, _SIZE)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


class Page:
    """Maps the shared times. The descriptor may be closed afterwards."""

    def __init__(self, descriptor: int) -> None:
        self.times = memoryview(mmap.mmap(descriptor, _SIZE)).cast("d")

    def covers(self, now_s: float) -> bool:
        """Returns whether a handler of the child runs, and still has time."""
        return now_s < self.times[_DEADLINE]

    def vouch(self, now_s: float) -> None:
        """Notes that the child computes. Only the supervisor may call this."""
        self.times[_VOUCHED] = now_s


class _Runs:
    """The handlers that run in this process. Any thread may call any method."""

    def __init__(self, page: Page) -> None:
        self._times = page.times
        self._lock = threading.Lock()
        self._deadlines: dict[object, float] = {}
        self._lost_s: dict[object, float] = {}
        """The seconds for which a run has stood still while another one may have computed."""
        self._ran_at = time.monotonic()
        self._computed_at = self._frozen_at = -math.inf
        """When the last standstill of each kind ended."""

    def enter(self, run: object, deadline_s: float) -> None:
        with self._lock:
            if time.monotonic() - self._ran_at > QUIET_S:
                self._catch_up()
            self._deadlines[run] = deadline_s
            if deadline_s > self._times[_DEADLINE]:
                self._times[_DEADLINE] = deadline_s

    def postpone(self, run: object, seconds: float) -> None:
        with self._lock:
            if time.monotonic() - self._ran_at > QUIET_S:
                self._catch_up()
            if run in self._deadlines:
                self._deadlines[run] += seconds
                self._times[_DEADLINE] = max(self._times[_DEADLINE], self._due(run))

    def leave(self, run: object) -> None:
        with self._lock:
            if time.monotonic() - self._ran_at > QUIET_S:
                self._catch_up()
            self._deadlines.pop(run, None)
            if self._lost_s:
                self._lost_s.pop(run, None)
            if not self._deadlines:
                self._times[_DEADLINE] = 0.0

    def beat(self) -> None:
        with self._lock:
            self._catch_up()
            self._publish()

    def left_s(self, run: object) -> float:
        with self._lock:
            self._catch_up()
            return max(0.0, self._due(run) - self._ran_at) if run in self._lost_s else 0.0

    def computed_since(self, since_s: float) -> bool:
        with self._lock:
            self._catch_up()
            return self._frozen_at <= since_s < self._computed_at

    def withdraw(self) -> None:
        with self._lock:
            self._times[_DEADLINE] = 0.0
            self._times = memoryview(bytearray(_SIZE)).cast("d")  # for a call that has begun

    def _due(self, run: object) -> float:
        return self._deadlines[run] + self._lost_s.get(run, 0.0)

    def _publish(self) -> None:
        self._times[_DEADLINE] = max(map(self._due, self._deadlines), default=0.0)

    def _catch_up(self) -> None:
        """Accounts for a standstill that has just ended, before the runs change."""
        began_s = self._ran_at
        now_s = time.monotonic()
        vouched_s = self._times[_VOUCHED]
        self._ran_at = now_s
        if now_s - began_s <= QUIET_S:
            return
        if now_s - max(began_s, vouched_s) >= _LATE_S:
            self._frozen_at = now_s
        if vouched_s > began_s:
            self._computed_at = now_s
            self._give_back(began_s, min(now_s, vouched_s + _LATE_S))

    def _give_back(self, began_s: float, ended_s: float) -> None:
        """Nobody knows which run has held the lock. So each gets the time back for which another one may have held it, unless
        its own deadline had passed before: none gets time for ever."""
        if len(self._deadlines) < 2:
            return
        *_, second_s, latest_s = sorted(map(self._due, self._deadlines))
        for run, deadline_s in self._deadlines.items():
            lost_s = min(ended_s, second_s if self._due(run) == latest_s else latest_s) - began_s
            if lost_s > 0 and deadline_s > began_s:
                self._lost_s[run] = self._lost_s.get(run, 0.0) + lost_s
        self._publish()


_runs: _Runs | None = None


def attach(page: Page) -> None:
    """Begins to tell the supervisor. From now on ``beat`` must be called more often than every ``QUIET_S`` seconds."""
    global _runs
    _runs = _Runs(page)


def detach() -> None:
    """Ends that: no handler excuses this process's silence any more."""
    global _runs
    runs, _runs = _runs, None
    if runs is not None:
        runs.withdraw()


def _forget() -> None:
    global _runs
    _runs = None


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget)  # the memory would still be shared, and the lock may be held


def enter(run: object, deadline_s: float) -> None:
    """Notes that user code begins, and may run until ``deadline_s`` (monotonic seconds). ``run`` is any hashable object."""
    if (runs := _runs) is not None:
        runs.enter(run, deadline_s)


def postpone(run: object, seconds: float) -> None:
    """Moves the deadline of a run that has waited for a connection."""
    if (runs := _runs) is not None:
        runs.postpone(run, seconds)


def leave(run: object) -> None:
    """Notes that it has returned. May be repeated."""
    if (runs := _runs) is not None:
        runs.leave(run)


def beat() -> None:
    """Notes that this process runs, and takes back the deadlines of handlers that have returned."""
    if (runs := _runs) is not None:
        runs.beat()


def left_s(run: object) -> float:
    """Returns the seconds that a run still has after its deadline, because another one has kept it from running."""
    return 0.0 if (runs := _runs) is None else runs.left_s(run)


def computed_since(since_s: float) -> bool:
    """Returns whether this process has stood still since then, and only while a handler computed within its time."""
    return (runs := _runs) is not None and runs.computed_since(since_s)
