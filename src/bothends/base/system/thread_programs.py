"""Finds the programs that one thread of this process has started, so that they can be killed after that thread has ended.

This needs Linux's /proc. Elsewhere no program is found.
"""

import contextlib
import os
import signal
import threading
import time
from pathlib import Path
from typing import NamedTuple

_PROGRAMS_MAX = 10_000


class Program(NamedTuple):
    """A running process. Its start time, in clock ticks since the boot, tells it from a later process with the same id."""

    pid: int
    started: int


def find_programs(thread_id: int, *, since_s: float) -> set[Program]:
    """Returns the programs that the thread has started since ``time.monotonic()`` was ``since_s``, with their descendants."""
    native_id = next((thread.native_id for thread in threading.enumerate() if thread.ident == thread_id), None)
    if not (children := _read_children(Path(f"/proc/{os.getpid()}/task/{native_id}"))):
        return set()
    since = _to_boot_ticks(since_s)
    return _with_descendants([program for program in children if program.started >= since])


def _to_boot_ticks(monotonic_s: float) -> int:
    """Converts a time of the monotonic clock to the unit of ``Program.started``. The result is never too late, which would hide
    a program: a pause between the readings of the two clocks only makes their difference smaller, and the largest is used."""
    difference_s = max(time.clock_gettime(time.CLOCK_BOOTTIME) - time.monotonic() for _ in range(3))
    return int((monotonic_s + difference_s) * os.sysconf("SC_CLK_TCK"))


def find_running(programs: set[Program]) -> set[Program]:
    """Returns those of the programs that still run, with their descendants."""
    return _with_descendants([program for program in sorted(programs) if read_program(program.pid) == program])


def kill_programs(programs: set[Program]) -> None:
    """Kills those of the programs that still run, and the programs that they have started since. All are stopped first,
    because a shell that sees its program die would begin its next command."""
    for number in (signal.SIGSTOP, signal.SIGKILL) if programs else ():
        programs = find_running(programs)
        for program in programs:
            with contextlib.suppress(ProcessLookupError, PermissionError):  # it has ended, or runs as another user
                os.kill(program.pid, number)


def _with_descendants(programs: list[Program]) -> set[Program]:
    found: set[Program] = set()
    while programs and len(found) < _PROGRAMS_MAX:
        if (program := programs.pop()) not in found:
            found.add(program)
            with contextlib.suppress(OSError):  # it has ended meanwhile
                for thread in Path(f"/proc/{program.pid}/task").iterdir():
                    programs += _read_children(thread)
    return found


def _read_children(thread: Path) -> list[Program]:
    try:
        pids = (thread / "children").read_text().split()
    except OSError:
        return []
    return [program for pid in pids if (program := read_program(int(pid))) is not None]


def read_program(pid: int) -> Program | None:
    try:
        return Program(pid, int(Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[19]))
    except OSError, IndexError:
        return None
