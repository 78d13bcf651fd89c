"""Records one run, boundary by boundary. Every action that can be disturbed passes through it, and the plan decides which of
them fail.

Each step has the line of the user's code that causes it, also if a greenlet or a thread makes the step on its behalf.
"""

from __future__ import annotations

import asyncio
import sys
import traceback
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from itertools import islice
from types import FrameType
from typing import Any, NoReturn

from bothends.explorer.world.boundaries import ARRIVALS, RELAY, Crash, Fault, FaultBoundary, FaultPointKind, Plan
from bothends.explorer.world.retries import CallRetries
from bothends.explorer.world.turns import RacingMessageThread
from bothends.testing.guard import SourceLocation
from bothends.testing.stand_ins import RecordedExternalCall

BOUNDARIES_MAX = 20_000
"""Largest number of boundaries in one run. A case with a few events has some hundreds."""
ENDS_AN_ATTEMPT = ("raises", "retries", "outcome", "undone", "waits", "starts")
"""The kinds of timeline events after which the user's code begins a new attempt."""
Place = tuple[SourceLocation, ...]
"""A line of the user's code, followed by the user's lines that called it. One helper with two callers makes two places."""

_FRAMES_MAX = 400
_ASK_S = 1.0


class EndlessRun(BaseException):
    """Raised to stop a simulated run that does not come to an end."""


@dataclass(frozen=True, slots=True)
class RunTimelineEvent:
    """An event in a run's timeline that is not a fault boundary, such as a crash, a restart or a message's outcome. ``after``
    is the number of boundaries before it."""

    after: int
    process: str
    kind: str
    """``fault``, ``dies``, ``starts``, ``ran``, ``outcome``, ``remembers``, ``forgets``, ``waits``, ``undone``,
    ``raises``, ``tells``, ``passes``, ``deadlock``, ``shares``, ``retries``, ``logs``, ``differs``."""
    text: str
    consumer: str = ""
    message: str = ""
    beside: bool = False


@dataclass(frozen=True, slots=True)
class CheckerDeadLetterCause:
    """Describes why a message became a dead letter during a run."""

    reason: str
    error: str
    where: SourceLocation | None
    """The line of the user's code that raised."""
    refused: bool
    """Whether the handler raised ``Permanent`` or ``Transient`` itself."""


class FaultInjectingRunRecorder:
    """Records the boundaries and events of one run, and decides where a fault is injected. ``plan`` holds the faults by number
    of boundary.

    With ``detailed``, each boundary that the user's code causes has its source line. ``is_users`` returns whether a file
    belongs to the user.
    """

    def __init__(self, plan: Plan, *, detailed: bool = False, is_users: Callable[[str], bool] = lambda _: False) -> None:
        self.plan = plan
        self.most = BOUNDARIES_MAX
        self.boundaries: list[FaultBoundary] = []
        self.places: dict[int, Place] = {}
        """The user's call stack at each boundary that has a source line, by boundary number."""
        self.occurrences: list[RunTimelineEvent] = []
        self.applied: list[FaultBoundary] = []
        """The boundaries at which a fault has happened."""
        self.process = RELAY
        self.consumer = self.message = ""
        self.handler: SourceLocation | None = None
        """The line at which the running handler is defined."""
        self.running = False
        """Whether a handler runs. Statements then come from the user's code."""
        self.dead = self.over = False
        self.given_up: dict[tuple[str, str], CheckerDeadLetterCause] = {}
        """Dead letters by (consumer, message)."""
        self.raised_at: SourceLocation | None = None
        """The line at which a loop or a function of the user's last raised an error."""
        self._detailed = detailed
        self._is_users = is_users
        self.keys: dict[str, tuple[str, bytes | None]] = {}
        """Topic and key of each message that was delivered."""
        self.versions: set[tuple[str, str]] = set()
        """Each (consumer, message) whose event declares ``sequence=``."""
        self.last_runs: dict[str, int] = {}
        """The first boundary of each job's last run. That run is not disturbed: if it were late, it might rightly do the work
        of a next one."""
        self.follow_ups_from: int | None = None
        """The number of the first boundary of a follow-up task. No fault is injected into those tasks."""
        self.followed: set[int] = set()
        """The boundaries that have queued a follow-up whose steps are compared in their place."""
        self.not_followed: dict[str, str] = {}
        """The follow-ups that cannot run, each with the reason."""
        self.sweeps = 1
        """How often the code of ``--then`` runs, if there is any."""
        self.passed_s: Callable[[], float] = lambda: 0.0
        """Returns the simulated seconds since the run began."""
        self.reached_s: dict[int, float] = {}
        """The simulated seconds since the run began at each boundary, by boundary number."""
        self.meet: Callable[[], None] = lambda: None
        """Handles the second message of a race. It is called in a thread of its own."""
        self.fire_timers: Callable[[], None] = lambda: None
        self.between_attempts: Callable[[], None] = lambda: None
        """A hook that is called between two attempts, from the first fault on."""
        self.loop: Callable[[], asyncio.AbstractEventLoop | None] = lambda: None
        """Returns the event loop of the message whose turn it is."""
        self.beside: RacingMessageThread | None = None
        """The thread of the second message of a race, once it has begun."""
        self.is_beside = False
        """Whether it is the second message's turn."""
        self._aside: tuple[str, str, bool, SourceLocation | None] = ("", "", False, None)
        """The ``consumer``, ``message``, ``running`` and ``handler`` of the message that is waiting for its turn."""
        self.is_moot = False
        """Whether the run is abandoned, as when the second message has to wait for the first, so that the two cannot run
        concurrently."""
        self.has_stalled = False
        """Whether the second message has waited for something other than the database."""
        self.has_lost_thread = False
        """Whether the code has waited in vain for a thread that the check has ended."""
        self.accepted: set[str] = set()
        """The calls of a function that have ended without an error or a refusal."""
        self.new_values: dict[str, set[str]] = {}
        """After an undisturbed run, the tables that have each value which no table had at the start."""
        self.retries = CallRetries(plan)
        self._is_meeting = False
        self._names: dict[tuple[str, str], str] = {}
        self._members: dict[str, tuple[str, ...]] = {}

    def resume(self, before: FaultInjectingRunRecorder) -> None:
        """Continues from the recording ``before``: copies its boundaries, events and message names into this one."""
        self.boundaries = list(before.boundaries)
        self.reached_s = dict(before.reached_s)
        self.occurrences = list(before.occurrences)
        self._names = dict(before._names)
        self._members = dict(before._members)

    # Names

    def name(self, source: str, id: str, type: str) -> str:
        """Returns a message's name, such as ``order.paid #1``. All copies have the same name."""
        name = self._names.get((source, id))
        if name is None:
            name = self._names[(source, id)] = f"{type} #{len(self._names) + 1}"
        return name

    def together(self, names: Sequence[str]) -> str:
        """Returns one name for messages that are handled together."""
        name = " + ".join(names)
        self._members[name] = tuple(names)
        return name

    def members(self, name: str) -> tuple[str, ...]:
        """Returns the names of the messages that ``name`` stands for."""
        return self._members.get(name, (name,))

    # Boundaries

    def through[T](
        self,
        kind: FaultPointKind,
        text: str,
        do: Callable[[], T],
        fail: Callable[[], BaseException],
        *,
        users: bool = False,
        durable: bool = False,
    ) -> T:
        """Records an action, and performs it by calling ``do()``, with the fault that the plan has for it. ``fail()`` returns
        the error for a fault that makes the action fail."""
        fault = self.arrive(kind, text, users=users, durable=durable)
        if fault is Fault.FAILS:
            raise fail()
        result = do()
        if fault is Fault.CRASH_AFTER:
            self.die()
        if fault is Fault.HAPPENED:
            raise fail()
        if fault is Fault.DUPLICATE:
            do()
        return result

    def arrive(
        self,
        kind: FaultPointKind,
        text: str,
        *,
        users: bool = False,
        durable: bool = False,
        call: RecordedExternalCall | None = None,
        connection: int = 0,
    ) -> Fault | None:
        """Records that a boundary is reached. Returns the fault that the caller must carry out, or None. Raises Crash."""
        if self.dead or self.over:
            raise Crash
        self.take_turns()
        number = len(self.boundaries)
        if number >= self.most:
            raise EndlessRun(f"a run of this case has more than {self.most} fault points; give the case fewer events")
        is_task = call is not None and call.task is not None
        where = self._where() if is_task or (self._detailed and users) else None
        boundary = FaultBoundary(
            number,
            kind,
            self.process,
            text,
            self.consumer,
            self.message,
            users,
            durable,
            where,
            call=call,
            on_commit=users and self.handler is None,
            beside=self.is_beside,
            connection=connection,
        )
        self.boundaries.append(boundary)
        self.reached_s[number] = self.passed_s()
        if where is not None:
            self.places[number] = (where, *users_place(self._is_users))
        if self.applied and kind in ARRIVALS:
            self._end_attempt()
        if (failed := self.retries.failed_call) is not None and boundary.repeats(failed):
            self.retries.note(failed, number, self.passed_s() - self.reached_s[failed.number])
        fault = self.plan.get(number)
        if fault is not None:
            if call is not None and fault.is_error and not self.applied:
                self.retries.failed_call = boundary
            self.applied.append(boundary)
            self.note("fault", fault.value)
            if fault is Fault.CRASH_BEFORE:
                self.die()
            if fault is Fault.FIRES_FIRST:
                self.fire_timers()
                return None
            if fault is Fault.MEETS:
                self._is_meeting = True
                return None
            if fault in (Fault.CRASH_MEETS, Fault.CRASH_FOR_A_DAY):  # they differ only in what follows the death
                return Fault.CRASH_AFTER
        return fault

    def _end_attempt(self) -> None:
        self.retries.failed_call = None
        self.between_attempts()

    def take_turns(self, *, to_the_end: bool = False) -> None:
        """Lets the second message of a race begin, or continue if it no longer waits for a lock. Raises Crash if it cannot."""
        if self.is_beside or self.dead or self.over:
            return
        if self._is_meeting:
            self._is_meeting, self.beside = False, RacingMessageThread(self.meet)
        elif self.beside is None or self.beside.is_done or (self.beside.is_blocked() and not to_the_end):
            return
        self._swap()
        try:
            moved = self.beside.go_on(to_the_end=to_the_end)
            if not self.beside.is_done:
                self.note("tells", "waits for a lock")
        finally:
            self._swap()
        if not moved or self.is_moot:
            self.has_stalled = not moved
            self.give_up()

    def _swap(self) -> None:
        here = self.consumer, self.message, self.running, self.handler
        self.consumer, self.message, self.running, self.handler = self._aside
        self._aside, self.is_beside = here, not self.is_beside

    def give_up(self) -> NoReturn:
        """Abandons the run without a result by raising Crash, as when its two messages cannot be handled concurrently."""
        self.is_moot, self.over = True, not self.is_beside  # the second one still closes its connections
        raise Crash

    @property
    def last_fault(self) -> Fault | None:
        return self.plan[self.applied[-1].number] if self.applied else None

    def die(self) -> None:
        """Simulates a crash: marks the process as dead, so that each further boundary raises too, and raises Crash."""
        self.dead = True
        self.note("dies", "dies")
        raise Crash

    def revive(self) -> None:
        """Marks the process as alive, after the explorer has cleaned up the dead one."""
        self.dead = self.running = False
        self.consumer = self.message = ""
        self.handler = None

    def note(self, kind: str, text: str) -> None:
        if self.applied and kind in ENDS_AN_ATTEMPT:
            self._end_attempt()
        self.occurrences.append(
            RunTimelineEvent(len(self.boundaries), self.process, kind, text, self.consumer, self.message, self.is_beside)
        )

    def noted(self, kind: str) -> list[RunTimelineEvent]:
        return [occurrence for occurrence in self.occurrences if occurrence.kind == kind]

    def note_error(self, error: BaseException) -> None:
        """Records an error that a function of the user's has raised, with its source line."""
        self.raised_at = self.line_of(error)
        first_line = str(error).partition("\n")[0]
        self.note("raises", f"{type(error).__name__}: {first_line}")

    def in_order(self) -> Iterator[FaultBoundary | RunTimelineEvent]:
        """Returns boundaries and occurrences in the order in which they happened."""
        index = 0
        for boundary in self.boundaries:
            while index < len(self.occurrences) and self.occurrences[index].after <= boundary.number:
                yield self.occurrences[index]
                index += 1
            yield boundary
        yield from self.occurrences[index:]

    def line_of(self, error: BaseException) -> SourceLocation | None:
        """Returns the innermost line of the user's code in the traceback of ``error``."""
        where = None
        for frame, line in traceback.walk_tb(error.__traceback__):
            if self._is_users(frame.f_code.co_filename):
                where = SourceLocation(frame.f_code.co_filename, line, frame.f_code.co_name)
        return where

    def _where(self) -> SourceLocation | None:
        return users_line(self._is_users, self.loop()) or self.handler


def users_line(is_users: Callable[[str], bool], loop: asyncio.AbstractEventLoop | None) -> SourceLocation | None:
    """Returns the innermost line of the user's code on the stack. In the thread of aiosqlite or of ``sync_to_async``, returns
    the line at which a coroutine of ``loop`` waits."""
    frames = list(islice(_stack(), _FRAMES_MAX))
    asgiref_frame = next((frame for frame in frames if frame.f_code.co_name == "thread_handler"), None)  # of asgiref
    inner_frames = frames[: frames.index(asgiref_frame)] if asgiref_frame else frames
    if (user_frame := next((frame for frame in inner_frames if is_users(frame.f_code.co_filename)), None)) is not None:
        return _where(user_frame)
    loop = asgiref_frame.f_locals.get("loop") if asgiref_frame else loop
    if loop is None or not loop.is_running() or asyncio._get_running_loop() is loop:
        return None
    answer: Future[SourceLocation | None] = Future()
    loop.call_soon_threadsafe(lambda: answer.set_result(_waiting(is_users)))  # by then the coroutine waits
    try:
        return answer.result(_ASK_S)
    except TimeoutError:  # the loop is blocked
        return None


def users_place(is_users: Callable[[str], bool]) -> Place:
    """Returns the lines of the user's code on the stack, from the innermost."""
    return tuple(_where(frame) for frame in islice(_stack(), _FRAMES_MAX) if is_users(frame.f_code.co_filename))


def _stack() -> Iterator[FrameType]:
    """Yields frames from the innermost, and goes on in the greenlet that SQLAlchemy's asyncio layer has left."""
    frame: FrameType | None = sys._getframe(2)
    greenlet = sys.modules["greenlet"].getcurrent() if "greenlet" in sys.modules else None
    while frame is not None:
        yield frame
        frame = frame.f_back
        if frame is None and greenlet is not None and (greenlet := greenlet.parent) is not None:
            frame = greenlet.gr_frame


def _waiting(is_users: Callable[[str], bool]) -> SourceLocation | None:
    """Returns the innermost line of the user's code at which an asyncio task is suspended. A task that waits for other tasks is
    chosen last."""
    candidates: list[tuple[bool, int, SourceLocation]] = []
    for task in asyncio.all_tasks():
        step: Any = task.get_coro()
        where = None
        while (frame := getattr(step, "cr_frame", None) or getattr(step, "gi_frame", None)) is not None:
            where = _where(frame) if is_users(frame.f_code.co_filename) else where
            step = getattr(step, "cr_await", None) or getattr(step, "gi_yieldfrom", None)
        if where is not None:
            candidates.append((hasattr(getattr(task, "_fut_waiter", None), "_children"), where.line, where))
    return min(candidates, key=lambda candidate: candidate[:2])[2] if candidates else None


def _where(frame: FrameType) -> SourceLocation:
    return SourceLocation(frame.f_code.co_filename, frame.f_lineno, frame.f_code.co_name)
