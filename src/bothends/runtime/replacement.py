"""Replaces a worker process with a fresh one: after ``replace_after_runs``, at ``replace_at_mb``, or if a run is stuck.

A worker that retires begins no more work, and its runs have no time limit but their own timeout.

    a limit is reached ─▶ workers retire ─▶ all have left their groups ─▶ the last run ends
    the supervisor:       starts a spare    gives it the assignment       allows that one's replacement
"""

from __future__ import annotations

import itertools
import math
import random
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple, Protocol

from bothends.base.config.settings import Settings
from bothends.base.system.processes import resident_mb
from bothends.runtime.child_link import DONE, UNFINISHED
from bothends.telemetry import logs

if TYPE_CHECKING:
    from bothends.engine.worker import Worker
    from bothends.runtime.threads import RelayOrWorkerRunHandle


Timed = Callable[..., None]

_SPREAD = 0.1
"""Each process lowers its limits by a random share up to this one, so that processes with the same load end one by one."""
_START_MB = 10
"""About what connections and threads add to a process that has imported the application."""
_TURN_S, _TURN_MAX_S = 2.0, 10.0
"""Seconds for which a retiring process lets a worker begin its first run: since the worker is ready, and at most since the
process began. Otherwise a consumer with a backlog would use up each process before the others have joined their groups."""
_IDLE_S, _BUSY_S = 1.0, 0.02
"""The longest and the shortest interval between two checks of the memory, in seconds."""
_log = logs.get("child")


class ProcessRecycleLimits(NamedTuple):
    """The number of handler runs, and the memory, at which a worker process is replaced."""

    runs: float = math.inf
    memory_mb: float = math.inf

    @classmethod
    def of(cls, settings: Iterable[Settings]) -> ProcessRecycleLimits:
        """Returns the lowest replacement limits among the settings of these services."""
        each = [cls(given.replace_after_runs or math.inf, given.replace_at_mb or math.inf) for given in settings]
        return cls(*map(min, zip(cls(), *each, strict=True)))

    def is_too_low(self, fresh_mb: float) -> bool:
        return self.memory_mb <= fresh_mb + _START_MB

    def drawn(self, fresh_mb: float, chance: float) -> ProcessRecycleLimits:
        """Returns the replacement limits for one process, lowered by a random share. ``fresh_mb`` is its memory before the
        first run, and ``chance`` a random number from 0 to 1."""
        share = 1 - _SPREAD * chance
        headroom_mb = fresh_mb if self.is_too_low(fresh_mb) else self.memory_mb - fresh_mb
        return ProcessRecycleLimits(self.runs * share, fresh_mb + headroom_mb * share)


class SupervisorProtocol(Protocol):
    may_retire: threading.Event
    """Set when the process that this one has replaced has ended."""

    def retires(self) -> None: ...

    def hand_over(self, handover: Mapping[str, object]) -> None: ...

    def say(self, what: bytes) -> None: ...


@dataclass(eq=False, slots=True)
class _WorkerRetirementState:
    worker: Worker
    component: RelayOrWorkerRunHandle
    ready_at: float = math.inf

    def has_handed_over(self) -> bool:
        return self.component.ended or self.worker.has_handed_over


class WorkerProcessRecycler:
    """Retires this worker process when it reaches a limit of runs or memory, so that the supervisor replaces it. Thread-safe
    once all workers are added."""

    def __init__(self, limits: ProcessRecycleLimits, parent: SupervisorProtocol) -> None:
        self._given, self._limits, self._parent = limits, ProcessRecycleLimits(), parent
        self._members: list[_WorkerRetirementState] = []
        self._counter = itertools.count(1)
        self._runs = 0
        self._have_run: set[str] = set()
        self._look_at = math.inf
        self._woken = threading.Event()
        self._lock = threading.Lock()
        """Guards the fields below."""
        self._began_at = 0.0
        self._has_complained = self._ends = False
        self.has_begun = False
        """Whether a limit was reached, and workers retire."""
        self.has_handed_over = self.has_stuck_thread = False

    def counting(self, group: str, timed: Timed | None) -> Timed | None:
        """Wraps a worker's ``timed`` callback, which is called after each handler run, so that it also counts the run and
        checks the replacement limits."""
        if self._given == ProcessRecycleLimits():
            return timed
        counter = self._counter
        have_run = self._have_run

        def ran(*call: object) -> None:
            if timed is not None:
                timed(*call)
            have_run.add(group)
            self._runs = runs = next(counter)
            # Check on the handler's thread, so that it takes no further work once a limit is reached.
            if runs >= self._limits.runs or time.monotonic() >= self._look_at:
                self._look(runs)

        return ran

    def add(self, worker: Worker, component: RelayOrWorkerRunHandle) -> None:
        self._members.append(_WorkerRetirementState(worker, component))

    def start(self) -> None:
        """Measures the process's initial memory and fixes its limits. Must be called after the application is loaded, and
        before the workers run."""
        fresh_mb = resident_mb()
        self._began_at = time.monotonic()
        self._limits = self._given.drawn(fresh_mb, random.SystemRandom().random())  # an application may seed ``random``
        self._look_at = 0.0 if self._limits.memory_mb < math.inf else math.inf
        if self._given.is_too_low(fresh_mb):
            _log.warning(
                "memory_limit_too_low",
                replace_at_mb=self._given.memory_mb,
                fresh_mb=round(fresh_mb + _START_MB),
                effect=f"this process is replaced at {self._limits.memory_mb:.0f} MB instead",
                do="set replace_at_mb well above the size of a fresh process",
            )

    def run(self, handover: Callable[[], Mapping[str, object]], stop: threading.Event, ready: threading.Event) -> None:
        """Watches the limits until ``end`` is called, or until all workers have handed over. In the latter case it sets
        ``stop`` for the helper threads, and sends the result of ``handover`` to the supervisor."""
        ready.set()
        while True:
            self._woken.clear()
            ends = self._ends or stop.is_set()
            self._look(self._runs)
            if self.has_begun and all(member.has_handed_over() for member in self._members):
                stop.set()
                self._parent.hand_over(handover())
                self.has_handed_over = True
                self._report_end_of_stuck_process()
                return
            if ends:
                stop.wait()  # a component that ends before the stop counts as broken
                return
            self._woken.wait(_BUSY_S if self.has_begun else _IDLE_S)

    def _report_end_of_stuck_process(self) -> None:
        """Waits until all workers have ended. If a run is stuck, tells the supervisor, which kills this process unless it exits
        soon. The event loop normally reports the end, but the stuck run may be blocking it."""
        while not (self._ends or all(member.component.ended for member in self._members)):
            self._woken.wait(_IDLE_S)
        if self.has_stuck_thread and not self._ends:
            self._parent.say(UNFINISHED)
            self._parent.say(DONE)

    def retire_for_stuck_thread(self) -> bool:
        """Retires this process because a run is stuck, unless the process that it replaced is still running.
        Returns whether this process is going to end."""
        with self._lock:
            if not (self._ends or self.has_begun) and self._parent.may_retire.is_set():
                self._begin("timeout_s")
            self.has_stuck_thread = self._ends or self.has_begun
            return self.has_stuck_thread

    def has_unfinished_runs(self) -> bool:
        return any(member.worker.has_unfinished_runs() for member in self._members)

    def end(self) -> None:
        """Records that the process is stopping, so that from now on its runs have only ``stop_timeout_s`` to finish."""
        with self._lock:
            self._ends = True
            for member in self._members:
                member.worker.begin_stop_timeout()
        self._woken.set()

    def _look(self, runs: int) -> None:
        with self._lock:
            now = time.monotonic()
            for member in self._members:
                if member.component.ready.is_set():
                    member.ready_at = min(member.ready_at, now)
            if not self._ends and (self.has_begun or self._begin_if_due(runs, now)):
                self._retire(now)

    def _begin_if_due(self, runs: int, now: float) -> bool:
        """Begins the retirement if a limit is reached and the supervisor allows it, and returns whether it did. A process that
        has run no handler is never replaced, since its successor would get no further."""
        memory_mb = 0.0
        if now >= self._look_at:
            self._look_at, memory_mb = now + _BUSY_S, resident_mb()
        if not runs or (runs < self._limits.runs and memory_mb < self._limits.memory_mb):
            return False
        limit = "replace_after_runs" if runs >= self._limits.runs else "replace_at_mb"
        if not self._parent.may_retire.is_set():
            if not self._has_complained:
                self._has_complained = True
                _log.warning(
                    "replacement_waits",
                    limit=limit,
                    effect="this process keeps working until the previously replaced process has exited",
                )
            return False
        self._begin(limit, runs=runs)
        return True

    def _begin(self, limit: str, **fields: int) -> None:
        self.has_begun = True
        _log.info("retiring", limit=limit, **fields, memory_mb=round(resident_mb()))
        self._parent.retires()
        self._woken.set()

    def _retire(self, now: float) -> None:
        """Tells the workers to retire. The successor cannot start while a run still needs its partition, so such consumers
        retire first, and the others keep working meanwhile."""
        first = [member for member in self._members if member.worker.needs_partitions() and not member.has_handed_over()]
        for member in first or self._members:
            turn_ends_at = min(member.ready_at + _TURN_S, self._began_at + _TURN_MAX_S)
            if member.worker.group in self._have_run or now >= turn_ends_at:
                member.component.may_end = True
                member.worker.retire()
