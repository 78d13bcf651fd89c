"""Shows how far a check has got, and names the call that takes most of its time.

A thread of its own reads the real clock and samples the stacks. It starts before the simulation does, takes no part in it,
and writes to nothing but its stream, so it changes no story.
"""

from __future__ import annotations

import linecache
import re
import shutil
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from time import perf_counter  # which the simulation leaves alone
from types import FrameType
from typing import NamedTuple, TextIO

from bothends.core.display import escape_for_terminal
from bothends.explorer.findings.stories import relative
from bothends.testing.guard import SourceLocation, is_user_file

QUIET_S = 1.0
"""Seconds from the start of a check until its progress is first shown and sampled."""
TICK_S = 0.1
FIRST_LINE_S, LINES_APART_MAX_S = 15.0, 120.0
"""Without a terminal: seconds until the first progress line, and the largest interval between lines. The interval doubles each
time."""
SAMPLES_MIN = 40
_FRAMES_MAX = 200
_CALLS_MAX = 1_000
_CLEAR = "\r\x1b[K"
_WAITING = ("threading", "selectors", "queue")
_HASHING = re.compile(r"pbkdf2|scrypt|bcrypt|argon2|hashpw|checkpw|passlib|pwdlib|werkzeug\.security|auth\.hashers")
_DJANGOS_HASHERS = "django.contrib.auth.hashers"

_shown: ContextVar[CheckProgressDisplay | None] = ContextVar("bothends_progress", default=None)


class ProfilerSample(NamedTuple):
    """A profiling sample: what one thread is executing at one moment."""

    where: SourceLocation | None
    """The innermost line of the user's code."""
    modules: tuple[str, ...]
    """The library modules that this line has called into, from the innermost."""
    function: str
    """The innermost function of a library, if there is one."""

    @property
    def is_hashing(self) -> bool:
        line = linecache.getline(self.where.file, self.where.line) if self.where and not self.modules else ""
        return _HASHING.search(" ".join((*self.modules, line))) is not None


def call_in(innermost: FrameType) -> ProfilerSample | None:
    """Returns a sample of what the thread with the ``innermost`` frame is executing, or None if it waits or does the check's
    own work."""
    frame: FrameType | None = innermost
    modules: dict[str, None] = {}
    for _ in range(_FRAMES_MAX):
        if frame is None:
            break
        code = frame.f_code
        module = str(frame.f_globals.get("__name__"))
        if is_user_file(code.co_filename):
            where = SourceLocation(code.co_filename, frame.f_lineno, code.co_name)
            return ProfilerSample(where, tuple(modules), innermost.f_code.co_name if modules else "")
        if module.startswith("bothends.") or (frame is innermost and module in _WAITING):
            break
        modules[module] = None
        frame = frame.f_back
    call = ProfilerSample(None, tuple(modules), innermost.f_code.co_name)
    return call if call.is_hashing else None  # such as a framework's own view that logs in


class CheckProgressDisplay:
    """Prints the progress of a check, and names a call that takes most of its time. The search sets ``runs``, and ``expected``,
    the smallest number of runs that it will take."""

    def __init__(self, name: str = "", stream: TextIO | None = None) -> None:
        self.runs = 0
        self.expected = 0
        self._prefix = f"checking {name}: "
        self._stream = stream
        self._is_live = stream is not None and stream.isatty()
        self._live_text = ""
        self._next_line_s = FIRST_LINE_S
        self._samples = 0
        self._calls: Counter[ProfilerSample] = Counter()
        self.has_named_a_call = False

    def show(self, passed_s: float) -> None:
        expected = f" of at least {self.expected}" if self.expected > self.runs else ""
        text = f"run {self.runs}{expected}" if self.runs else "preparing the first run"
        text = f"{text}, {passed_s:.0f} s"
        if self._is_live:
            self._replace_live_line(escape_for_terminal(self._prefix + text)[: shutil.get_terminal_size().columns - 1])
        elif passed_s >= self._next_line_s:
            self._next_line_s = passed_s + min(passed_s, LINES_APART_MAX_S)
            self._say(text)

    def add_sample(self, calls: set[ProfilerSample]) -> None:
        """Adds one profiling sample of all threads. The first call that appears in more than half of all samples is reported to
        the user."""
        self._samples += 1
        self._calls.update(call for call in calls if call in self._calls or len(self._calls) < _CALLS_MAX)
        if self._samples < SAMPLES_MIN or self.has_named_a_call:
            return
        for call in calls:
            if 2 * self._calls[call] > self._samples:
                self.has_named_a_call = True
                self._say(_describe(call))
                return

    def clear(self) -> None:
        self._replace_live_line("")

    def _replace_live_line(self, text: str) -> None:
        if text != self._live_text:
            self._live_text = text
            self._write(_CLEAR + text)

    def _say(self, text: str) -> None:
        self.clear()
        self._write(escape_for_terminal(self._prefix + text) + "\n")

    def _write(self, text: str) -> None:
        if self._stream is not None:
            self._stream.write(text)
            self._stream.flush()


def _describe(call: ProfilerSample) -> str:
    place = f" at {relative(call.where)}" if call.where else ""
    if not call.is_hashing:
        what = f"{call.modules[0]}.{call.function}" if call.modules else "the call"
        return (
            f"most of the time is spent in {what}{place}, which every run repeats; replace it with something fast during the "
            "check"
        )
    if _DJANGOS_HASHERS in call.modules:
        act = f'set PASSWORD_HASHERS = ["{_DJANGOS_HASHERS}.MD5PasswordHasher"] in settings that only the check uses'
    else:
        act = "configure the lowest number of rounds, in settings that only the check uses"
    return f"most of the time is spent hashing a password{place}; {act}"


def current() -> CheckProgressDisplay:
    """Returns the progress display of the current check, or a silent one if no progress is shown."""
    return _shown.get() or CheckProgressDisplay()


@contextmanager
def shown_on(stream: TextIO, name: str) -> Iterator[None]:
    """Shows the progress of the exploration within the block."""
    progress = CheckProgressDisplay(name, stream)
    going_on = threading.Lock()  # the simulation changes how an Event waits
    going_on.acquire()
    other_threads = set(sys._current_frames()) - {threading.get_ident()}
    thread = threading.Thread(target=_follow, args=(progress, going_on, other_threads), name="bothends-progress", daemon=True)
    thread.start()
    token = _shown.set(progress)
    try:
        yield
    finally:
        _shown.reset(token)
        going_on.release()
        thread.join()
        progress.clear()


def _follow(progress: CheckProgressDisplay, going_on: threading.Lock, other_threads: set[int]) -> None:
    begun_s = perf_counter()
    wait_s = QUIET_S
    while not going_on.acquire(timeout=wait_s):
        wait_s = TICK_S
        progress.show(perf_counter() - begun_s)
        if progress.runs and not progress.has_named_a_call:
            progress.add_sample(_sample_calls(other_threads))


def _sample_calls(other_threads: set[int]) -> set[ProfilerSample]:
    """Samples what each thread is executing, except for ``other_threads``. No frame is kept, since that would keep the checked
    code's objects alive."""
    calls = (call_in(frame) for thread, frame in sys._current_frames().items() if thread not in other_threads)
    return {call for call in calls if call is not None}
