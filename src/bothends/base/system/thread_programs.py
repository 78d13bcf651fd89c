"""Finds the programs that one thread of this process has started, so that they can be killed after a timeout.

This needs Linux's /proc. Elsewhere no program is found.
"""

import contextlib
import os
import signal
import threading
from functools import partial
from pathlib import Path
from typing import NamedTuple

from bothends.base.system.processes import read_stat

_PROGRAMS_MAX = 10_000
_READ_SIZE = 4096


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
        self._spared = _read_child_ids(self._thread)
        """The children of the thread that must not be killed. None if they are unknown, which spares all."""
        self._noted: dict[int, set[Program]] = {}
        """Each noted child of the thread, with its descendants."""
        _THREAD.run = self

    def note(self, only: int | None = None) -> None:
        """Notes the run's programs, or only the one with this id, and their descendants. The run's thread must be alive."""
        if self._spared is not None:
            own = (_read_child_ids(self._thread) or set()) - self._spared
            for child in _read_programs(own if only is None else own & {only}):
                self._noted.setdefault(child.pid, set()).update(_with_descendants([child]))

    def list_children(self) -> set[int]:
        return (_read_child_ids(self._thread) or set()).union(self._noted.copy())

    def spare_children(self, *, other_than: set[int]) -> None:
        """Keeps the programs alive that the thread has started since ``list_children`` returned ``other_than``."""
        if self._spared is not None:
            self._spared.update(self.list_children() - other_than)

    def kill(self) -> None:
        """Kills the noted programs. Those that the handler has started later, to clean up, are left to finish."""
        spared = self._spared or set()
        kill_programs(set().union(*(programs for pid, programs in self._noted.copy().items() if pid not in spared)))

    def end_run(self) -> None:
        """Makes ``get_current_run`` return None. Only the run's thread may call it."""
        _THREAD.run = None


def get_current_run() -> RunPrograms | None:
    return _THREAD.run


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
                    programs += _read_programs(_read_child_ids(thread) or set())
    return found


def _read_child_ids(thread: str | Path) -> set[int] | None:
    """Returns None if the list cannot be read. This avoids ``open``, which an application's tests may have patched."""
    try:
        descriptor = os.open(f"{thread}/children", os.O_RDONLY)
        try:
            return set(map(int, b"".join(iter(partial(os.read, descriptor, _READ_SIZE), b"")).split()))
        finally:
            os.close(descriptor)
    except OSError:
        return None


def _read_programs(pids: set[int]) -> list[Program]:
    return [program for pid in pids if (program := read_program(pid)) is not None]


def read_program(pid: int) -> Program | None:
    return None if (stat := read_stat(pid)) is None else Program(pid, stat.started)
