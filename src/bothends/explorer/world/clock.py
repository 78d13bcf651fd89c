"""Controls time and randomness during an exploration, so that each run repeats exactly.

``installed`` replaces the readings of ``time``, ``os.urandom``, ``random``, the ids of events, and ``datetime`` in the user's
modules. SQLite's time functions are replaced on each connection, and waiting is in ``threads.py``. Only one exploration can
run at a time.

``asyncio.sleep`` is simulated too: sleeps overlap, and the clock moves only when no task of the user's has anything to do.
"""

from __future__ import annotations

import asyncio
import datetime as datetime_module
import logging.handlers
import os
import random
import selectors
import sqlite3
import sys
import threading
import time
import weakref
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from datetime import UTC, date, datetime, tzinfo
from time import perf_counter
from types import ModuleType
from typing import Any

from bothends.base import ids
from bothends.telemetry import outages
from bothends.testing.guard import is_user_file

_PATIENCE_S = 1.0
"""Real seconds after which a sleep ends although another task still works."""
_TIMEOUT_ROUNDS = 3
"""Rounds of the event loop in which a timeout that has run out during a sleep cancels it."""
_BETWEEN_TASKS = tuple(
    os.path.join(os.path.dirname(asyncio.__file__), f"{name}.py") for name in ("locks", "queues", "tasks", "taskgroups")
)
EPOCH_S = 1_893_456_000.0
"""The start time of each run: 2030-01-01T00:00:00Z."""
_BOOT_S = 1_000_000.0
_READING_S = 1e-6
"""Seconds by which each reading moves the clock, so that two readings differ."""
_OTHER_READING_S = 7e-6
"""The value of ``_READING_S`` in a run that reveals which values vary. It differs so that measured durations vary too."""
_EPOCH_JULIAN = 2440587.5
_IDLE_S = 1.0
"""Real seconds after which an event loop is taken to wait for its timers alone, and not for a thread."""
_BUSY = threading.Lock()
_LOGS = ("bothends", "sqlalchemy.pool")


class AsyncSleepSimulator:
    """Implements ``asyncio.sleep`` on the simulated clock. ``pass_on`` lets the other tasks run once. ``passed_s`` reads the
    clock, and ``forward`` advances it."""

    def __init__(
        self,
        pass_on: Callable[[], Awaitable[object]],
        passed_s: Callable[[], float],
        forward: Callable[[float], None],
    ) -> None:
        self._pass_on = pass_on
        self._passed_s = passed_s
        self._forward = forward
        self._due_s: dict[asyncio.Task[Any] | None, float] = {}

    async def sleep(self, seconds: float) -> None:
        task = asyncio.current_task()
        due_s = self._due_s[task] = self._passed_s() + seconds
        until_s = perf_counter() + min(seconds, _PATIENCE_S)
        try:
            await self._pass_on()
            while self._passed_s() < due_s and (self._is_behind(due_s) or (perf_counter() < until_s and self._others_work())):
                await self._pass_on()
        finally:
            del self._due_s[task]
        self._forward(due_s - self._passed_s())
        for _ in range(_TIMEOUT_ROUNDS if seconds > 0 else 0):
            await self._pass_on()

    def _is_behind(self, due_s: float) -> bool:
        return any(self._due_s.get(task, due_s) < due_s for task in asyncio.all_tasks())

    def _others_work(self) -> bool:
        return any(_works(task) for task in asyncio.all_tasks() if task not in self._due_s)


def _works(task: asyncio.Task[Any]) -> bool:
    """Returns whether a task of the user's can run, or waits for something other than tasks, such as a database."""
    files = []
    name = ""
    step: Any = task.get_coro()
    while (frame := getattr(step, "cr_frame", None) or getattr(step, "gi_frame", None)) is not None:
        files.append(frame.f_code.co_filename)
        name = frame.f_code.co_qualname
        step = getattr(step, "cr_await", None) or getattr(step, "gi_yieldfrom", None)
    if getattr(task, "_fut_waiter", None) is None:
        return any(map(is_user_file, files)) or files == [os.path.join(os.path.dirname(__file__), "clock.py")]
    if name == "TaskGroup.__aexit__":  # also that of anyio
        return False
    return any(map(is_user_file, files)) and not (is_user_file(files[-1]) or files[-1] in _BETWEEN_TASKS)


class SimulatedClock:
    """The simulated clock of one run, in Unix time. It moves only by ``forward``, and by a tiny step with each reading."""

    def __init__(self, start_s: float = EPOCH_S) -> None:
        self._start_s = start_s
        self.passed_s = 0.0
        self._reading_s = _READING_S
        self.plain = sqlite3.Connection(":memory:", check_same_thread=False)
        """A connection with SQLite's original functions."""
        weakref.finalize(self, self.plain.close)

    def now_s(self) -> float:
        self.passed_s += self._reading_s
        return self._start_s + self.passed_s

    def peek_s(self) -> float:
        """Returns the time without moving the clock."""
        return self._start_s + self.passed_s

    def now(self) -> str:
        """Returns the time as RFC 3339 text."""
        return datetime.fromtimestamp(self.now_s(), UTC).isoformat(timespec="milliseconds")

    def monotonic_s(self) -> float:
        self.passed_s += self._reading_s
        return _BOOT_S + self.passed_s

    def forward(self, seconds: float) -> None:
        self.passed_s += max(0.0, seconds)

    def days(self) -> tuple[date, date]:
        """Returns the simulated date on which the run began, and the current one."""
        return datetime.fromtimestamp(self._start_s, UTC).date(), datetime.fromtimestamp(self.peek_s(), UTC).date()

    def restart(self, start_s: float, passed_s: float = 0.0, *, is_noise: bool = False) -> None:
        self._reading_s = _OTHER_READING_S if is_noise else _READING_S
        self._start_s = start_s
        self.passed_s = passed_s


@contextmanager
def installed(
    clock: SimulatedClock,
    chance: random.Random,
    modules: Iterable[ModuleType],
    takes_part: Callable[[], bool] = lambda: True,
    pause: Callable[[], None] = lambda: None,
) -> Iterator[None]:
    """Makes the process use ``clock`` and ``chance`` until the end of the block. Threads in which ``takes_part`` returns False
    keep the real ``time`` and ``os.urandom``. ``asyncio.sleep`` calls ``pause``. Raises RuntimeError if another exploration is
    running."""
    if not _BUSY.acquire(blocking=False):
        raise RuntimeError("an exploration is already running in this process; run explorations one at a time")
    undo: list[Callable[[], None]] = []

    def put(owner: Any, name: str, value: Any) -> None:
        before = getattr(owner, name)
        undo.append(lambda: setattr(owner, name, before))
        setattr(owner, name, value)

    def simulate(owner: Any, name: str, simulated: Callable[..., Any]) -> None:
        real = getattr(owner, name)

        def read(*arguments: Any) -> Any:
            if not undo:  # a module that was imported during the block has kept this function
                return getattr(owner, name)(*arguments)
            return (simulated if takes_part() else real)(*arguments)

        put(owner, name, read)
        for module in modules:
            for alias in [alias for alias, value in vars(module).items() if value is real]:
                put(module, alias, getattr(owner, name))

    state = random.getstate()
    levels = {log: log.level for log in map(logging.getLogger, _LOGS)}
    try:
        for log in levels:
            log.setLevel(logging.CRITICAL)  # otherwise logs thousands of simulated outages
        simulate(time, "time", clock.now_s)
        simulate(time, "time_ns", lambda: int(clock.now_s() * 1e9))
        simulate(time, "monotonic", clock.monotonic_s)
        simulate(time, "monotonic_ns", lambda: int(clock.monotonic_s() * 1e9))
        if hasattr(time, "clock_gettime"):  # not on Windows
            simulate(time, "clock_gettime", lambda _: clock.monotonic_s())
        _install_sleep(clock, modules, put, lambda: bool(undo) and takes_part(), pause)
        simulate(os, "urandom", chance.randbytes)
        simulate(random, "_urandom", chance.randbytes)
        put(outages, "_outages", {})  # a remembered outage would read the clock, which moves it
        for handler in (logging.handlers.TimedRotatingFileHandler, logging.handlers.RotatingFileHandler):
            put(handler, "shouldRollover", lambda *_: False)  # simulated days and runs must not push out real logs
        _install_datetime(clock, modules, put)
        ids._start_afresh()
        yield
    finally:
        for restore in reversed(undo):
            restore()
        undo.clear()
        random.setstate(state)
        for log, level in levels.items():
            log.setLevel(level)
        ids._start_afresh()
        _BUSY.release()


class ClockAdvancingSelector(selectors.DefaultSelector):
    """An event loop selector that advances the simulated clock while the loop waits for nothing but a timer, which would
    otherwise never be due."""

    def __init__(self, clock: SimulatedClock) -> None:
        super().__init__()
        self._clock = clock
        self._idle_s = 0.0

    def select(self, timeout: float | None = None) -> Any:
        events = super().select(timeout)
        if events or not timeout or len(self.get_map()) > 1:  # the loop has one socket of its own
            self._idle_s = 0.0
        else:
            self._idle_s += timeout
            self._clock.forward(timeout if self._idle_s >= _IDLE_S else 0.0)
        return events


def _install_sleep(
    clock: SimulatedClock,
    modules: Iterable[ModuleType],
    put: Callable[[Any, str, Any], None],
    takes_part: Callable[[], bool],
    pause: Callable[[], None],
) -> None:
    original_sleep = asyncio.sleep
    sleeps = AsyncSleepSimulator(lambda: original_sleep(0), lambda: clock.passed_s, clock.forward)

    async def sleep(delay: float, result: Any = None) -> Any:
        if not takes_part():
            other_sleep = original_sleep if asyncio.sleep is sleep else asyncio.sleep  # that of a later exploration
            return await other_sleep(delay, result)
        if is_user_file(sys._getframe(1).f_code.co_filename):
            pause()
        await sleeps.sleep(delay)
        return result

    for module in (asyncio, asyncio.tasks, *modules):
        for name, value in list(vars(module).items()):
            if value is original_sleep:
                put(module, name, sleep)


def _install_datetime(clock: SimulatedClock, modules: Iterable[ModuleType], put: Callable[[Any, str, Any], None]) -> None:
    """Gives the user's modules ``datetime`` classes that use the clock, since ``datetime`` itself cannot be changed."""
    moment = _datetime_class(clock)
    day = _date_class(clock)
    patched_module = ModuleType("datetime")
    patched_module.__dict__.update(vars(datetime_module), datetime=moment, date=day)
    for module in (*modules, *filter(None, [sys.modules.get("django.utils.timezone")])):
        for name, value in list(vars(module).items()):
            if value is datetime:
                put(module, name, moment)
            elif value is date:
                put(module, name, day)
            elif value is datetime_module:
                put(module, name, patched_module)


class _SimulatedDatetimeMeta(type):
    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, datetime)


class _SimulatedDateMeta(type):
    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, date)


def _datetime_class(clock: SimulatedClock) -> type[datetime]:
    class SimulatedDatetime(datetime, metaclass=_SimulatedDatetimeMeta):
        """A ``datetime`` class that reads the simulated clock. It creates ordinary ``datetime`` objects."""

        def __new__(cls, *arguments: Any, **options: Any) -> Any:
            return datetime(*arguments, **options)

        @classmethod
        def now(cls, tz: tzinfo | None = None) -> Any:
            return datetime.fromtimestamp(clock.now_s(), tz)

        @classmethod
        def utcnow(cls) -> Any:
            return datetime.fromtimestamp(clock.now_s(), UTC).replace(tzinfo=None)

        @classmethod
        def today(cls) -> Any:
            return datetime.fromtimestamp(clock.now_s())

    for name in ("fromtimestamp", "fromisoformat", "strptime", "combine", "fromordinal", "utcfromtimestamp"):
        setattr(SimulatedDatetime, name, staticmethod(getattr(datetime, name)))
    return SimulatedDatetime


def _date_class(clock: SimulatedClock) -> type[date]:
    class SimulatedDate(date, metaclass=_SimulatedDateMeta):
        def __new__(cls, *arguments: Any, **options: Any) -> Any:
            return date(*arguments, **options)

        @classmethod
        def today(cls) -> Any:
            return datetime.fromtimestamp(clock.now_s()).date()

    for name in ("fromtimestamp", "fromisoformat", "fromordinal", "fromisocalendar"):
        setattr(SimulatedDate, name, staticmethod(getattr(date, name)))
    return SimulatedDate


# SQLite

_HELPER_FUNCTIONS = ("datetime", "date", "time", "strftime", "unixepoch")
_WORDS = {"current_timestamp": "%Y-%m-%d %H:%M:%S", "current_date": "%Y-%m-%d", "current_time": "%H:%M:%S"}


def install_sqlite_clock(driver: sqlite3.Connection, clock: SimulatedClock) -> None:
    """Replaces the connection's time functions, so that they use ``clock`` instead of the system's time."""
    plain = clock.plain

    def julianday(*values: Any) -> Any:
        if not values or values == ("now",):
            return clock.now_s() / 86400.0 + _EPOCH_JULIAN
        return _ask(plain, "julianday", _without_now(values, 0, clock))

    driver.create_function("julianday", -1, julianday)
    for name in _HELPER_FUNCTIONS:
        driver.create_function(name, -1, _time_function(plain, name, clock))
    for name, format in _WORDS.items():
        driver.create_function(name, 0, _time_keyword(format, clock))


def _time_function(plain: sqlite3.Connection, name: str, clock: SimulatedClock) -> Callable[..., Any]:
    place = 1 if name == "strftime" else 0
    return lambda *values: _ask(plain, name, _without_now(values, place, clock))


def _time_keyword(format: str, clock: SimulatedClock) -> Callable[[], str]:
    return lambda: datetime.fromtimestamp(clock.now_s(), UTC).strftime(format)


def _without_now(values: tuple[Any, ...], place: int, clock: SimulatedClock) -> list[Any]:
    arguments = list(values)
    if len(arguments) == place:
        arguments.append("now")
    if len(arguments) > place and arguments[place] == "now":
        arguments[place] = datetime.fromtimestamp(clock.now_s(), UTC).strftime("%Y-%m-%d %H:%M:%S.%f")[:-3]
    return arguments


def _ask(plain: sqlite3.Connection, name: str, values: list[Any]) -> Any:
    marks = ", ".join("?" * len(values))
    return plain.execute(f"select {name}({marks})", values).fetchone()[0]
