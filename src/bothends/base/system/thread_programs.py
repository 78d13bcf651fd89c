"""Finds the programs that one thread of this process has started, so that they can be killed after a timeout.

This needs Linux's /proc. Elsewhere no program is found.
"""

import contextlib
import os
import signal
import threading
from pathlib import Path
from typing import NamedTuple

_PROGRAMS_MAX = 10_000


class Program(NamedTuple):
    """A running process. Its start time, in clock ticks since the boot, tells it from a later process with the same id."""

    pid: int
    started: int


class _ThreadState(threading.local):
    run: RunPrograms | None = None


_THREAD = _ThreadState()


class RunPrograms:
    """The programs that the current thread starts from now on, and their descendants.

    A descendant can be found only while its parent is alive, so it must be noted before that parent is killed. The programs of
    earlier runs are told apart by their ids, because start times have a resolution of only 10 milliseconds.
    """

    def __init__(self) -> None:
        self._thread = f"/proc/self/task/{threading.get_native_id()}"
        self._earlier = _read_child_ids(self._thread)
        self._noted: set[Program] = set()
        _THREAD.run = self

    def note(self, only: int | None = None) -> None:
        """Notes the run's programs, or only the one with this id, and their descendants. The run's thread must be alive."""
        own = _read_child_ids(self._thread) - self._earlier
        self._noted.update(_with_descendants(_read_programs(own if only is None else own & {only})))

    def kill(self) -> None:
        self.note()
        kill_programs(self._noted.copy())

    def end_run(self) -> None:
        """Makes ``note_descendants`` ignore this thread. Only the run's thread may call it."""
        _THREAD.run = None


def note_descendants(pid: int) -> None:
    """Notes the descendants of a program that the current thread is about to signal, if this thread's run has started it."""
    if (run := _THREAD.run) is not None:
        run.note(pid)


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
                    programs += _read_programs(_read_child_ids(thread))
    return found


def _read_child_ids(thread: str | Path) -> set[int]:
    try:
        with open(f"{thread}/children", "rb", buffering=0) as children:
            return set(map(int, children.read().split()))
    except OSError:
        return set()


def _read_programs(pids: set[int]) -> list[Program]:
    return [program for pid in pids if (program := read_program(pid)) is not None]


def read_program(pid: int) -> Program | None:
    try:
        return Program(pid, int(Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[19]))
    except OSError, IndexError:
        return None
