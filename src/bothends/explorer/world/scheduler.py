"""Lets the threads of one handler take turns in a fixed order, and moves the clock only when all of them wait.

A thread keeps the turn until it waits or ends. It may also block where nobody sees it, in a lock or in C. The others then
go on beside it, and their timeouts take real time, so that none runs out sooner than it would in production.
"""

import enum
import linecache
import math
import os
import re
import selectors
import sys
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from time import perf_counter
from types import FrameType
from typing import NamedTuple

from bothends.explorer.world.boundaries import Crash
from bothends.explorer.world.clock import SimulatedClock
from bothends.explorer.world.recorder import EndlessRun, FaultInjectingRunRecorder
from bothends.testing.guard import is_user_file

TURN_S = 1.0
"""Real seconds after which a thread that neither waits nor ends has to share its turn."""
LAST_TURN_S = 5.0
"""Real seconds for threads to end, once their handler has returned."""
WAITS_MAX = 100_000
"""Largest number of times that a handler waits for its threads."""
_LOOK_S = 0.005
_POLL_S = 0.02
"""Real seconds that a sleep leaves to a busy thread from before the check."""
_SELECT_S = 0.1
"""Real seconds after which an idle event loop is taken to wait for another thread."""
_FRAMES_MAX = 400
_LOCKING = re.compile(r"^\s*with\b|\.acquire\(|\.get\((\)|timeout=|block=|True\b)")
_SLEEPING = re.compile(r"sleep\(")
_EXPLORER = os.path.dirname(os.path.dirname(__file__))
_DIRECTING = {__file__, os.path.join(_EXPLORER, "runs.py"), os.path.join(_EXPLORER, "world", "turns.py")}
"""The files that drive a run. A thread with one of them on its stack is either scheduled here, or is the one that does the
run."""


class ThreadWaitTimeoutKind(enum.Enum):
    """The kind of time limit that ends a thread's wait if its condition is not met first."""

    SLEPT = enum.auto()
    TIMEOUT = enum.auto()
    """A simulated timeout."""
    REAL_TIMEOUT = enum.auto()
    """A library's timeout, in real time, since it may wait for a thread of its own. No simulated time passes meanwhile."""
    TURN = enum.auto()


class _ThreadWaitState(NamedTuple):
    until: ThreadWaitTimeoutKind
    is_met: Callable[[], bool]
    timeout_s: float = math.inf
    due_s: float = math.inf
    """When the wait ends, by the simulated clock."""
    began_s: float = 0.0
    """When the wait began, by the real clock."""


@dataclass(eq=False, slots=True)
class ScheduledThread:
    """A thread, or a job of a thread pool, that takes turns under the scheduler. It runs while it has no ``wait``."""

    ident: int | None = None
    wait: _ThreadWaitState | None = None
    is_done: bool = False
    gate: threading.Lock = field(default_factory=threading.Lock)
    """A lock that is released to wake the thread."""
    place: tuple[object, float] = (None, 0.0)
    """The instruction at which the thread was last seen, and since when."""
    may_sleep: bool = True


def frames_from(frame: FrameType | None) -> Iterator[FrameType]:
    for _ in range(_FRAMES_MAX):
        if frame is None:
            return
        yield frame
        frame = frame.f_back


class DeterministicScheduler:
    """Lets the threads of one handler run one at a time in a fixed order. ``first`` is the handler's own thread, which has the
    first turn. ``_lock`` guards the other fields."""

    def __init__(self, clock: SimulatedClock, recording: FaultInjectingRunRecorder) -> None:
        self._clock = clock
        self._recording = recording
        self._is_beside = recording.is_beside
        self._lock = threading.Lock()
        self.first = ScheduledThread(threading.get_ident())
        self.polls = 0
        """How often ``first`` has let the others run without saying what it waits for."""
        self.error: BaseException | None = None
        """The error to raise in each thread that waits, once the run must end."""
        self._queue = [self.first]
        self._holder: ScheduledThread | None = self.first
        self._since_s = perf_counter()
        self._waits = 0
        self._is_ending = self._has_others = False
        self._unscheduled_positions: tuple[object, float] = (None, 0.0)

    def add(self, may_begin: Callable[[], bool]) -> ScheduledThread:
        actor = ScheduledThread(wait=_ThreadWaitState(ThreadWaitTimeoutKind.TURN, may_begin))
        with self._lock:
            self._queue.append(actor)
            self._has_others = True
            self._since_s = perf_counter()
        return actor

    def begin(self, actor: ScheduledThread) -> None:
        """Blocks the calling thread, ``actor``, until its first turn. Raises Crash and EndlessRun."""
        actor.ident = threading.get_ident()
        self._await_turn(actor)

    def finish(self, actor: ScheduledThread) -> None:
        with self._lock:
            actor.is_done = True
            self._leave(actor)
            self._choose()

    def wait(
        self, actor: ScheduledThread, until: ThreadWaitTimeoutKind, is_met: Callable[[], bool], timeout_s: float | None
    ) -> bool:
        """Gives up the thread's turn until ``is_met()`` or the timeout, and returns whether the condition is met. Raises Crash
        and EndlessRun."""
        timeout_s = math.inf if timeout_s is None else max(0.0, timeout_s)
        is_simulated = until in (ThreadWaitTimeoutKind.SLEPT, ThreadWaitTimeoutKind.TIMEOUT)
        due_s = self._clock.passed_s + timeout_s if is_simulated else math.inf
        with self._lock:
            if actor is self.first:
                if until is ThreadWaitTimeoutKind.SLEPT:
                    self.polls += 1
                self._waits += 1
            if self._waits > WAITS_MAX:
                self.error = self.error or EndlessRun(
                    f"the code has waited {WAITS_MAX:,} times, for a thread that does not respond"
                )
            self._leave(actor)
            self._queue.append(actor)
            actor.wait = _ThreadWaitState(until, is_met, timeout_s, due_s, perf_counter())
            self._unscheduled_positions = (None, 0.0)
        self._await_turn(actor)
        return is_met()

    def give_last_turns(self) -> None:
        """After the handler has returned, lets its other threads run until they end, wait for something, or sleep a second
        time. Raises Crash and EndlessRun."""
        self._is_ending = True
        self.first.ident = threading.get_ident()
        self.wait(self.first, ThreadWaitTimeoutKind.TURN, self._is_at_rest, LAST_TURN_S)

    def _is_at_rest(self) -> bool:
        others = (actor for actor in self._queue if actor is not self.first)
        return not any(actor.wait is None or self._is_ready(actor) or self._due_s(actor) < math.inf for actor in others)

    def _leave(self, actor: ScheduledThread) -> None:
        self._queue.remove(actor)
        if self._holder is actor:
            self._holder = None

    def _await_turn(self, actor: ScheduledThread) -> None:
        while True:
            with self._lock:
                if self.error is not None or self._recording.dead or self._recording.over:
                    actor.wait = None
                    raise self.error or Crash
                self._choose()
                if actor.wait is None:
                    return
            actor.gate.acquire(timeout=_LOOK_S)

    # Who is next

    def _choose(self) -> None:
        if self._recording.is_beside != self._is_beside:  # the other one of two messages has the turn
            self._since_s = perf_counter()
            return
        if (holder := self._holder) is not None:
            if perf_counter() - self._since_s < TURN_S and not _is_locked_out(holder):
                return
            self._holder = None
            if holder is self.first:
                self.polls += 1
        chosen = next(filter(self._is_ready, self._queue), None) or self._pass_time()
        if chosen is not None:
            if self._is_ending and chosen.wait is not None and chosen.wait.until is ThreadWaitTimeoutKind.SLEPT:
                chosen.may_sleep = False
            chosen.wait = None
            self._holder = chosen
            self._since_s = perf_counter()
            for actor in self._queue:
                actor.place = (None, 0.0)
            if chosen.gate.locked():
                chosen.gate.release()

    def _is_ready(self, actor: ScheduledThread) -> bool:
        if (wait := actor.wait) is None:
            return False
        is_real = wait.until in (ThreadWaitTimeoutKind.REAL_TIMEOUT, ThreadWaitTimeoutKind.TURN)
        is_over = perf_counter() - wait.began_s >= wait.timeout_s if is_real else self._due_s(actor) <= self._clock.passed_s
        return is_over or wait.is_met()

    def _due_s(self, actor: ScheduledThread) -> float:
        wait = actor.wait
        if wait is None or (self._is_ending and not (wait.until is ThreadWaitTimeoutKind.SLEPT and actor.may_sleep)):
            return math.inf
        return wait.due_s

    def _pass_time(self) -> ScheduledThread | None:
        """Advances the simulated clock to the earliest timeout, and returns the thread that waits for it. Returns None if
        another thread may still do something before then."""
        running = [
            actor for actor in self._queue if actor.wait is None or actor.wait.until is ThreadWaitTimeoutKind.REAL_TIMEOUT
        ]
        actor = min(self._queue, key=self._due_s)
        wait = actor.wait
        if wait is None or self._due_s(actor) == math.inf:
            if self._has_others and not running and not self._is_ending and not self._unscheduled_threads_work(is_patient=True):
                self.error = EndlessRun("the code waits forever for a thread that has ended or is also waiting")
            return None
        waited_s = perf_counter() - wait.began_s
        if wait.until is ThreadWaitTimeoutKind.TIMEOUT:
            has_sleeper = any(
                other.wait is not None and other.wait.until is ThreadWaitTimeoutKind.SLEPT for other in self._queue
            )
            is_patient = self._has_others and not has_sleeper  # Only a thread outside of the scheduler can still end this wait.
            is_early = waited_s < wait.timeout_s and (bool(running) or self._unscheduled_threads_work(is_patient=is_patient))
        elif not all(other.wait is None and _is_locked_out(other) for other in running):
            is_early = waited_s < min(wait.timeout_s, TURN_S)
        else:
            is_early = waited_s < min(wait.timeout_s, _POLL_S) and self._unscheduled_threads_work(only_users=True)
        if is_early:
            return None
        self._clock.forward(wait.due_s - self._clock.passed_s)
        return actor

    def _unscheduled_threads_work(self, *, is_patient: bool = False, only_users: bool = False) -> bool:
        """Returns whether a thread outside of the scheduler, such as one from before the check, runs the user's code or has
        just made progress. With ``is_patient``, a sleep counts as work, and a thread must be idle for a whole turn."""
        tops = []
        is_busy = False
        for top in sys._current_frames().values():
            files = [frame.f_code.co_filename for frame in frames_from(top)]
            has_users = any(map(is_user_file, files))
            is_left_out = not has_users and (only_users or any(file.startswith(_EXPLORER) for file in files))
            if _DIRECTING.isdisjoint(files) and not is_left_out:
                tops.append(top)
                is_busy |= has_users and not _waits(top) and (is_patient or not _is_at(top, _SLEEPING))
        places = [(id(top), top.f_lasti) for top in tops]
        if places != self._unscheduled_positions[0]:
            self._unscheduled_positions = places, perf_counter()
        are_idle_workers = all(top.f_globals.get("__name__") == "concurrent.futures.thread" for top in tops)
        rest_s = TURN_S if is_patient and not are_idle_workers else _LOOK_S
        return is_busy or (bool(tops) and perf_counter() - self._unscheduled_positions[1] < rest_s)


def _is_at(frame: FrameType, pattern: re.Pattern[str]) -> bool:
    return pattern.search(linecache.getline(frame.f_code.co_filename, frame.f_lineno)) is not None


def _waits(top: FrameType) -> bool:
    return top.f_code.co_filename in (threading.__file__, selectors.__file__) or _is_at(top, _LOCKING)


def _is_locked_out(actor: ScheduledThread) -> bool:
    """Returns whether a thread seems blocked: it stays at a line that takes a lock, or in an idle event loop. This is a guess,
    since Python does not expose which threads wait."""
    frame = sys._current_frames().get(actor.ident or 0)
    if frame is None or frame.f_code.co_filename.startswith(_EXPLORER):
        return False
    place = frame.f_code, frame.f_lasti
    if place != actor.place[0]:
        actor.place = place, perf_counter()
    stays_s = perf_counter() - actor.place[1]
    if frame.f_code.co_filename == selectors.__file__:
        return stays_s >= _SELECT_S
    return stays_s >= _LOOK_S and frame.f_code.co_filename != threading.__file__ and _is_at(frame, _LOCKING)
