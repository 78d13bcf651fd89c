"""Finds and kills the programs that a child process of the supervisor has started, directly or through other programs.

Each child leads a session of its own, which its programs inherit and keep when the child dies. A program that starts another
session can be found only through its parent, and so only while that parent is alive. Every process in such a session also
descends from the child, because no process can join an existing session.
"""

from __future__ import annotations

import contextlib
import os
import signal
from subprocess import Popen

from bothends.base.system.processes import ProcessStat, read_all_stats

_ROUNDS_MAX = 100


class StartedPrograms:
    """The programs that descend from ``process``, which must lead a session."""

    def __init__(self, process: Popen[bytes]) -> None:
        self._process = process
        self._known: set[tuple[int, int]] = set()

    def remember(self) -> None:
        """Notes the programs that run now, so that ``kill`` also finds those in other sessions after the process has ended."""
        self._known = self._find(read_all_stats() or {})

    def kill(self) -> None:
        """Kills the process, if it still runs, and its programs. Without /proc, this reaches only its process group."""
        if (processes := read_all_stats()) is None:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self._process.pid, signal.SIGKILL)
            return
        # Stop all before killing any. Otherwise one could start another program, or take a killed one for finished.
        stopped: set[tuple[int, int]] = set()
        for _ in range(_ROUNDS_MAX):
            self._known = self._find(processes)
            if self._known <= stopped:
                break
            _send(self._known - stopped, signal.SIGSTOP)
            stopped |= self._known
            processes = read_all_stats() or {}
        _send(self._known, signal.SIGKILL)

    def _find(self, processes: dict[int, ProcessStat]) -> set[tuple[int, int]]:
        """Returns the id and start time of the process and of each of its programs."""
        sessions = {entry.session for pid, entry in processes.items() if (pid, entry.started) in self._known}
        # An id is not reused while a session has it. So if another process has this id now, the session has ended.
        if self._process.returncode is None or self._process.pid not in processes:
            sessions.add(self._process.pid)
        while True:
            members = {pid for pid, entry in processes.items() if entry.session in sessions}
            started = {entry.session for entry in processes.values() if entry.parent in members}
            if started <= sessions:
                return {(pid, processes[pid].started) for pid in members}
            sessions |= started


def _send(programs: set[tuple[int, int]], number: int) -> None:
    for pid, _ in sorted(programs, key=lambda program: program[::-1]):  # parents first
        with contextlib.suppress(ProcessLookupError, PermissionError):  # it has ended, or runs as another user
            os.kill(pid, number)
