"""Tells the supervisor until when this process may miss heartbeats, since a handler may hold the GIL.

Child and supervisor share two monotonic times in memory, which the supervisor can read while no thread of the child runs. The
child writes the latest deadline of its running handlers. The supervisor writes when it last found the child silent, not
stopped, and within that deadline. From this the child learns afterwards whether it was computing or frozen.

Without a supervisor the functions do nothing.
"""

import math
import mmap
import os
import threading
import time

QUIET_S = 1.0
"""Seconds without a heartbeat from which a process counts as stalled."""
_LATE_S = 2.0
"""Seconds by which a running supervisor may be late in recording that its child is computing."""
_DEADLINE, _VOUCHED, _SIZE = 0, 1, 16


def new_memory() -> int:
    """Returns a file descriptor of new shared memory for one ``SharedDeadlineMemory``. Raises OSError."""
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


class SharedDeadlineMemory:
    """Maps the memory that a worker shares with its supervisor: the handlers' latest deadline, and when the supervisor last saw
    the worker computing. The descriptor may be closed afterwards."""

    def __init__(self, descriptor: int) -> None:
        self.times = memoryview(mmap.mmap(descriptor, _SIZE)).cast("d")

    def covers(self, now_s: float) -> bool:
        """Returns whether a handler of the child process is running and has not passed its deadline."""
        return now_s < self.times[_DEADLINE]

    def vouch(self, now_s: float) -> None:
        """Records that the child process is silent because a handler is computing. Only the supervisor may call this."""
        self.times[_VOUCHED] = now_s


class _HandlerDeadlines:
    """Tracks the deadlines of the handlers that run in this process, and shares the latest with the supervisor. Thread-safe."""

    def __init__(self, page: SharedDeadlineMemory) -> None:
        self._times = page.times
        self._lock = threading.Lock()
        self._deadlines: dict[object, float] = {}
        self._lost_s: dict[object, float] = {}
        """For each run, the seconds for which it was stalled while another run may have held the GIL."""
        self._ran_at = time.monotonic()
        self._computed_at = self._frozen_at = -math.inf
        """When the last stall caused by a computing handler ended, and the last stall in which the process was frozen."""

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
            # A call that is already under way must not write to the shared memory any more.
            self._times = memoryview(bytearray(_SIZE)).cast("d")

    def _due(self, run: object) -> float:
        return self._deadlines[run] + self._lost_s.get(run, 0.0)

    def _publish(self) -> None:
        self._times[_DEADLINE] = max(map(self._due, self._deadlines), default=0.0)

    def _catch_up(self) -> None:
        """Checks whether the process has just been stalled, and records whether it was computing or frozen. Must be called
        before runs are added or removed."""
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
            self._extend_deadlines(began_s, min(now_s, vouched_s + _LATE_S))

    def _extend_deadlines(self, began_s: float, ended_s: float) -> None:
        """Extends the deadlines of runs after a stall in which one of them held the GIL.

        It is unknown which run that was. So each gets back the time for which another run may have held the GIL. A run whose
        own deadline had passed before the stall gets nothing, so that none is extended for ever.
        """
        if len(self._deadlines) < 2:
            return
        *_, second_s, latest_s = sorted(map(self._due, self._deadlines))
        for run, deadline_s in self._deadlines.items():
            lost_s = min(ended_s, second_s if self._due(run) == latest_s else latest_s) - began_s
            if lost_s > 0 and deadline_s > began_s:
                self._lost_s[run] = self._lost_s.get(run, 0.0) + lost_s
        self._publish()


_runs: _HandlerDeadlines | None = None


def attach(page: SharedDeadlineMemory) -> None:
    """Starts sharing the handlers' deadlines with the supervisor. From now on ``beat`` must be called more often than every
    ``QUIET_S`` seconds."""
    global _runs
    _runs = _HandlerDeadlines(page)


def detach() -> None:
    """Stops sharing deadlines with the supervisor, so that a running handler no longer excuses missing heartbeats."""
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
    """Postpones the deadline of a handler run by the ``seconds`` that it has waited for a connection."""
    if (runs := _runs) is not None:
        runs.postpone(run, seconds)


def leave(run: object) -> None:
    """Records that the user code of ``run`` has returned. May be called more than once."""
    if (runs := _runs) is not None:
        runs.leave(run)


def beat() -> None:
    """Records that this process is not stalled, and withdraws the deadlines of handlers that have returned."""
    if (runs := _runs) is not None:
        runs.beat()


def left_s(run: object) -> float:
    """Returns the extra seconds that a handler run still has after its deadline, because another run has held the GIL."""
    return 0.0 if (runs := _runs) is None else runs.left_s(run)


def computed_since(since_s: float) -> bool:
    """Returns whether this process has been stalled since ``since_s``, and only by handlers that held the GIL within their
    deadlines."""
    return (runs := _runs) is not None and runs.computed_since(since_s)
