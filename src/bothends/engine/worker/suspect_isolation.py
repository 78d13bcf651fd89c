"""Lets a crash suspect run exclusively in this process, like the writer of a readers-writer lock."""

import threading
import time
from collections.abc import Callable
from typing import NamedTuple

from bothends.engine.handling.transactions.commands import EndSuspectIsolationCommand, ExclusiveRunAnswer

EXCLUSIVE_S = 3.0
"""Seconds for which a crash suspect waits for other runs to end, and for which it then blocks new runs."""


class ScheduledIsolationEnd(NamedTuple):
    """Says that a crash suspect's run stops being exclusive at ``at_s`` (monotonic seconds). ``worker`` must update the run's
    start marker first."""

    worker: object
    lapse: EndSuspectIsolationCommand
    at_s: float


class CrashSuspectIsolation:
    """A non-blocking readers-writer lock for handler runs: allows many shared runs at a time, or one exclusive run of a crash
    suspect. A *runner* is any object that identifies a slot of a worker.

    Waiting suspects go before new shared runs. Shared runs that had to wait go before the next suspect, so many suspects never
    delay other messages for longer than one of them takes.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        """Guards all fields below."""
        self._shared_runs: dict[object, float] = {}
        """The shared runs, with the time at which each began."""
        self._waiting_runners: dict[object, Callable[[], object]] = {}
        """The runners that wait for a shared run, each with its ``wake``."""
        self._waiting_suspects: set[object] = set()
        """Runners that wait to be exclusive."""
        self._exclusive_runner: object | None = None
        self._scheduled_lapse: ScheduledIsolationEnd | None = None

    def begin_shared_run(self, runner: object, wake: Callable[[], object]) -> bool:
        """Tries to begin a shared run, and returns whether it did. If not, the runner must ask again or call ``end_run``.
        ``wake`` is called, under the lock, when it is worth asking again."""
        with self._lock:
            if self._exclusive_runner is None and not self._waiting_suspects:
                self._waiting_runners.pop(runner, None)
                self._shared_runs.setdefault(runner, time.monotonic())
            elif runner not in self._shared_runs:
                self._waiting_runners[runner] = wake
            return runner in self._shared_runs

    def request_exclusive_run(self, runner: object, *, whole: bool) -> ExclusiveRunAnswer:
        """Tries to turn the runner's shared run into the exclusive one. After WAIT the runner must ask again or call
        ``end_run``. Unless ``whole`` is set, the answer is SHARED if another run has lasted for ``EXCLUSIVE_S``."""
        with self._lock:
            self._shared_runs.pop(runner, None)
            self._waiting_suspects.add(runner)
            if self._exclusive_runner is not None:
                return ExclusiveRunAnswer.WAIT
            if not self._shared_runs:
                self._waiting_suspects.remove(runner)
                self._exclusive_runner = runner
                return ExclusiveRunAnswer.EXCLUSIVE
            if whole or time.monotonic() - min(self._shared_runs.values()) < EXCLUSIVE_S:
                return ExclusiveRunAnswer.WAIT
            self._waiting_suspects.remove(runner)
            self._admit_waiting_runners(runner)
            return ExclusiveRunAnswer.SHARED

    def make_run_shared(self, runner: object) -> None:
        """Turns the exclusive run into a shared one, if it is this runner's."""
        with self._lock:
            if self._exclusive_runner is runner:
                self._admit_waiting_runners(runner)

    def end_run(self, runner: object) -> None:
        """Ends the runner's run, of any kind. The clock thread calls this for an abandoned thread; it may be repeated."""
        with self._lock:
            self._shared_runs.pop(runner, None)
            self._waiting_runners.pop(runner, None)
            self._waiting_suspects.discard(runner)
            if self._exclusive_runner is runner or (
                self._exclusive_runner is None and self._waiting_runners and not self._waiting_suspects
            ):
                self._admit_waiting_runners()

    def schedule_lapse(self, runner: object, worker: object, lapse: EndSuspectIsolationCommand) -> None:
        with self._lock:
            if self._exclusive_runner is runner:
                self._scheduled_lapse = ScheduledIsolationEnd(worker, lapse, time.monotonic() + EXCLUSIVE_S)

    def find_due_lapse(self, worker: object) -> ScheduledIsolationEnd | None:
        """Returns the scheduled end of the exclusive run if it belongs to this worker and is due, and otherwise None."""
        with self._lock:
            lapsing = self._scheduled_lapse
        return lapsing if lapsing is not None and lapsing.worker is worker and lapsing.at_s <= time.monotonic() else None

    def apply_lapse(self, lapsing: ScheduledIsolationEnd) -> None:
        """Turns the exclusive run into a shared one, unless it has already ended. The run then counts as too old for other
        suspects to wait for."""
        with self._lock:
            if self._scheduled_lapse is lapsing:
                self._shared_runs[self._exclusive_runner] = lapsing.at_s - EXCLUSIVE_S
                self._admit_waiting_runners()

    def _admit_waiting_runners(self, *runners: object) -> None:
        """Ends the exclusive run, and begins shared runs for ``runners`` and for all runners that were waiting."""
        self._exclusive_runner = self._scheduled_lapse = None
        self._shared_runs |= dict.fromkeys((*runners, *self._waiting_runners), time.monotonic())
        for wake in self._waiting_runners.values():
            wake()
        self._waiting_runners.clear()


PROCESS = CrashSuspectIsolation()
"""Shared by all services and consumers of this process, since a crash ends them all."""
