"""Processes: a relay as a group of its own, and what it and the servers have used of the machine."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import psutil
import psycopg

from bench.peers.peer import Unavailable
from bothends.base.system.processes import read_stat

__all__ = ["Group", "Servers", "group"]

_STOP_S = 15.0
_TAIL, _SAID_MAX = 6, 600


def _seconds(processes: Iterable[psutil.Process], *, waited_for: bool = True) -> float:
    """User and system time; with ``waited_for`` also that of children that have ended."""
    seconds = 0.0
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            used = process.cpu_times()
            seconds += used.user + used.system + (used.children_user + used.children_system if waited_for else 0)
    return seconds


class Group:
    """A relay's processes, by their process group."""

    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
        self.process, self._log = process, log

    def check(self) -> None:
        """Raises Unavailable with the log's end where the relay has ended by itself."""
        if self.process.poll() is not None:
            raise Unavailable(f"its relay ended with status {self.process.returncode}: {self.said()}")

    def said(self) -> str:
        """The end of its log, without stack traces."""
        lines = [line.strip() for line in self._log.read_text(errors="replace").splitlines()]
        told = [line for line in lines if line and not line.startswith(("at ", "... ", "File "))]
        return " / ".join(told[-_TAIL:])[-_SAID_MAX:]

    def _members(self) -> Iterator[psutil.Process]:
        for process in psutil.process_iter():
            with contextlib.suppress(ProcessLookupError):
                if os.getpgid(process.pid) == self.process.pid:
                    yield process

    def has_ended(self) -> bool:
        return all((stat := read_stat(member.pid)) is None or stat.state in "ZX" for member in self._members())

    def cpu_s(self) -> float:
        return _seconds(self._members())

    def peak_mb(self) -> float:
        """The most that each process has ever had resident, added up."""
        kilobytes = 0
        for member in self._members():
            with contextlib.suppress(OSError):
                for line in Path(f"/proc/{member.pid}/status").read_text().splitlines():
                    if line.startswith("VmHWM:"):
                        kilobytes += int(line.split()[1])
        return kilobytes / 1024

    def end(self) -> None:
        for sign in (signal.SIGTERM, signal.SIGKILL):
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, sign)
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.process.wait(_STOP_S)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        deadline, pause = time.monotonic() + _STOP_S, threading.Event()
        while not self.has_ended() and time.monotonic() < deadline:
            pause.wait(0.01)  # nobody can wait for the children of another process


@contextmanager
def group(command: Sequence[str | Path], folder: Path, environment: Mapping[str, str], cwd: Path) -> Iterator[Group]:
    """Starts a relay; its input stays open, its output goes to a file. Ended on the way out."""
    log = folder / "log"
    with log.open("ab") as output:
        process = subprocess.Popen(
            [str(word) for word in command],
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
            cwd=cwd,
            env=os.environ | environment,
            start_new_session=True,
        )
    running = Group(process, log)
    try:
        yield running
    finally:
        running.end()
        assert process.stdin is not None
        with contextlib.suppress(BrokenPipeError):
            process.stdin.close()


class Servers:
    """What PostgreSQL and Kafka have used, where they run on this machine; otherwise nothing is known."""

    def __init__(self, connection: psycopg.Connection[Any], kafka: str) -> None:
        backend = connection.info.backend_pid
        stat = read_stat(backend)
        self._postmaster = stat.parent if stat is not None and _name(backend) == "postgres" else 0
        self._kafka = _listener(urlsplit(f"//{kafka}").port or 0)

    def cpu_s(self) -> tuple[float, float]:
        """Of PostgreSQL with all its backends, and of Kafka."""
        postmaster, kafka = _process(self._postmaster), _process(self._kafka)
        backends = [backend for process in postmaster for backend in process.children()]
        return _seconds(postmaster) + _seconds(backends, waited_for=False), _seconds(kafka)


def _process(pid: int) -> list[psutil.Process]:
    """The process with this id, or nothing if the id is 0 or the process has ended."""
    return [process for process in psutil.process_iter() if pid and process.pid == pid]


def _name(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/comm").read_text().strip()
    except OSError:
        return ""


def _listener(port: int) -> int:
    """The process that listens on ``port``; 0 where it cannot be seen."""
    sockets = {f"socket:[{inode}]" for table in ("tcp", "tcp6") for inode in _listening(table, port)}
    for entry in os.listdir("/proc") if sockets else ():
        if entry.isdigit() and any(target in sockets for target in _targets(f"/proc/{entry}/fd")):
            return int(entry)
    return 0


def _listening(table: str, port: int) -> list[str]:
    try:
        lines = Path(f"/proc/net/{table}").read_text().splitlines()[1:]
    except OSError:
        return []
    rows = [line.split() for line in lines]
    return [row[9] for row in rows if row[3] == "0A" and int(row[1].rpartition(":")[2], 16) == port]


def _targets(folder: str) -> Iterable[str]:
    with contextlib.suppress(OSError):
        for name in os.listdir(folder):
            with contextlib.suppress(OSError):
                yield os.readlink(f"{folder}/{name}")
