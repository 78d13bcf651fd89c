"""Names processes in the database, finds out whether a named process still runs, reads its memory and the boot clock, and reaps
orphans.

A name is ``host:pid:started``. ``host`` includes the number of the process-id namespace, since containers may share a host
name. ``started`` is the time when the process began, since process ids are reused.

A database with a server (``Dialect.has_server``) is shared by machines, and these may have the same host name and namespace
number. There ``host`` also includes the boot id. A database without a server is used by one machine and has no heartbeats.
There ``host`` must stay the same after a reboot, or the processes from before it would never be known to have ended.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import socket
import sys
import threading
import time
from collections.abc import Collection, Iterable
from functools import cache, lru_cache
from pathlib import Path
from subprocess import Popen
from typing import NamedTuple

_HOST_MAX = 40
_ASK_S = 5.0
_PR_GET_CHILD_SUBREAPER = 37
_AT_ONCE_MAX = 1_000


class ProcessStat(NamedTuple):
    """The fields of ``/proc/PID/stat`` that bothends uses."""

    state: str
    """A letter, such as ``T`` for a stopped process, or ``Z`` for one that has ended and only waits for its parent."""
    parent: int
    session: int
    started: int
    """Clock ticks since the boot. With the process id, this identifies the process, because ids are reused."""


def read_stat(pid: int) -> ProcessStat | None:
    """Returns None if the process has ended or is hidden, or if there is no /proc."""
    try:
        # The program's name comes first, in parentheses. It may contain spaces, parentheses, and bytes that are not UTF-8.
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        return ProcessStat(fields[0].decode(), int(fields[1]), int(fields[3]), int(fields[19]))
    except OSError, IndexError:
        return None


def read_all_stats() -> dict[int, ProcessStat] | None:
    """Returns all visible processes by id. Returns None if /proc is missing, or shows the ids of another namespace."""
    try:
        if os.readlink("/proc/self") != str(os.getpid()):
            return None
        pids = [int(name) for name in os.listdir("/proc") if name.isdigit()]
    except OSError:
        return None
    return {pid: stat for pid in pids if (stat := read_stat(pid)) is not None}


def this_process(has_server: bool) -> str:
    """Returns the name of this process. No other process on this host has had it since boot."""
    return f"{_host(has_server)}:{os.getpid()}:{_started_here(os.getpid())}"


def lives(name: str, has_server: bool) -> bool | None:
    """Returns whether the process with that name still runs. None if it may be on another host, or is hidden from this user."""
    if name == this_process(has_server):  # called before each task, so avoid reading /proc
        return True
    host, _, rest = name.rpartition(":")[0].rpartition(":")
    if host != _host(has_server) or not rest.isdigit():
        return None
    if _started(int(rest)) == name.rpartition(":")[2]:
        return True
    return None if _is_hidden(int(rest)) else False


def _is_hidden(pid: int) -> bool:
    """Returns whether another user has a process with this id that /proc does not show, as with ``hidepid``."""
    if not Path("/proc/self/stat").exists() or os.access(Path(f"/proc/{pid}/stat"), os.R_OK):
        return False
    try:
        os.kill(pid, 0)  # sends nothing
    except (OSError, OverflowError) as error:
        return isinstance(error, PermissionError)
    return False


def is_stopped(pid: int) -> bool:
    """Returns whether a signal or a debugger has stopped the process. Without /proc this runs ``ps``."""
    state = _ask("ps", "-o", "state=", "-p", str(pid)) if (stat := read_stat(pid)) is None else stat.state
    return state.startswith(("T", "t"))


def resident_mb() -> float:
    """Returns the resident memory of this process in MB, or its peak if there is no /proc."""
    try:
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1024**2
    except OSError:
        import resource  # missing on Windows

        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / (1024**2 if sys.platform == "darwin" else 1024)


def boot_clock() -> float:
    """Returns the seconds since the machine started, including sleep. Changes of the time of day do not affect it."""
    if hasattr(time, "CLOCK_BOOTTIME"):
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()  # macOS: also counts from the start of the machine


@lru_cache(maxsize=1)
def boot_id() -> str:
    """Returns an id that changes when the machine restarts. The boot clock only counts within one boot id."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    except OSError:
        return _ask("sysctl", "-n", "kern.bootsessionuuid") or "unknown"


def _host(has_server: bool) -> str:
    host = f"{socket.gethostname()[:_HOST_MAX]}/{_name_space()}"
    return f"{host}-{_machine()}" if has_server else host


@lru_cache(maxsize=1)
def _machine() -> str:
    """Returns a short hash of the boot id, which identifies this machine. If the system hides the boot id or the pid namespace,
    it is unknown which processes can see each other. The result is then random, so that each process counts as another host."""
    is_known = boot_id() not in ("", "unknown") and (_name_space() != "0" or sys.platform != "linux")
    return (hashlib.sha256(boot_id().encode()).digest() if is_known else os.urandom(6))[:6].hex()


@lru_cache(maxsize=1)
def _name_space() -> str:
    try:
        return os.readlink("/proc/self/ns/pid").strip("pid:[]")
    except OSError:  # no /proc
        return "0"


@lru_cache(maxsize=4)
def _started_here(pid: int) -> str:
    return _started(pid)


def _started(pid: int) -> str:
    """Returns when the process began, by the kernel (macOS: by ``ps``, to the second); ``0`` if there is no such process, or
    if it has ended and only waits for its parent."""
    if (stat := read_stat(pid)) is not None:
        return "0" if stat.state == "Z" else str(stat.started)
    if Path("/proc/self/stat").exists():
        return "0"
    state, _, began = _ask("ps", "-o", "state=", "-o", "lstart=", "-p", str(pid)).partition(" ")
    return "0" if state.startswith("Z") else "".join(c for c in began if c.isalnum()) or "0"


def _ask(*command: str) -> str:
    """Returns the output of a system command; empty if the command is missing or finds nothing."""
    import subprocess  # never needed on Linux

    try:
        environment = {**os.environ, "TZ": "UTC", "LC_ALL": "C"}
        completed = subprocess.run(command, capture_output=True, text=True, timeout=_ASK_S, check=False, env=environment)
        return completed.stdout.strip()
    except OSError, subprocess.TimeoutExpired:
        return ""


def reap_orphans(started: Iterable[Popen[bytes]], earlier: Collection[int]) -> None:
    """Reaps the orphaned processes that have ended. Never blocks.

    It never takes an exit status that other code waits for. The processes in ``started`` are polled through their ``Popen``.
    The application's children are left alone: those in ``earlier``, which existed before any worker, those of other threads,
    and those in this process's own session. Orphans come from workers, which have other sessions.

    An orphan is a process that the kernel hands to process 1, or to a subreaper, when its parent ends.
    """
    if sys.platform != "linux":
        return
    known = {process.pid: process for process in started}
    for _ in range(_AT_ONCE_MAX):
        if (pid := _first_ended()) is None:
            return
        if pid in known:
            known.pop(pid).poll()
        elif not _adopts():
            return
        elif not _reap(pid, earlier):
            # This process belongs to the application, and waitid() returns it until its owner reaps it. So try the other
            # children one by one.
            for other in children() - known.keys():
                _reap(other, earlier)
            return


def _first_ended() -> int | None:
    """Returns the pid of a child process that has ended, without reaping it. None if there is none."""
    try:
        status = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return None
    return None if status is None else status.si_pid


def _reap(pid: int, earlier: Collection[int]) -> bool:
    """Reaps a child if it is an orphan and has ended. Returns False if it is the application's."""
    with contextlib.suppress(ChildProcessError, ProcessLookupError):  # its owner has reaped it already
        if pid in earlier or os.getsid(pid) == os.getsid(0) or _is_of_a_thread(pid):
            return False
        os.waitpid(pid, os.WNOHANG)
    return True


def _is_of_a_thread(pid: int) -> bool:
    others = (thread for thread in threading.enumerate() if thread is not threading.main_thread())
    return any(pid in children(thread.native_id) for thread in others if thread.native_id)


def children(thread: int | None = None) -> set[int]:
    """Returns the pids of a thread's child processes, by default those of the main thread, which inherits orphans. Empty if the
    kernel does not list them."""
    try:
        return set(map(int, Path(f"/proc/self/task/{thread or os.getpid()}/children").read_text().split()))
    except OSError:
        return set()


@cache
def _adopts() -> bool:
    if os.getpid() == 1:
        return True
    import ctypes  # imported late, so that a restarted supervisor starts faster

    is_subreaper = ctypes.c_int()
    ctypes.CDLL(None).prctl(_PR_GET_CHILD_SUBREAPER, ctypes.byref(is_subreaper), 0, 0, 0)
    return bool(is_subreaper.value)
