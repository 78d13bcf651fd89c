"""Names processes in the database, finds out whether a named process still runs, and reads its memory and the boot clock.

A name is ``host:pid:started``. ``host`` includes the number of the process-id namespace, since containers may share a host
name. ``started`` is the time when the process began, since process ids are reused.

A database with a server (``Dialect.has_server``) is shared by machines, and these may have the same host name and namespace
number. There ``host`` also includes the boot id. A database without a server is used by one machine and has no heartbeats.
There ``host`` must stay the same after a reboot, or the processes from before it would never be known to have ended.
"""

from __future__ import annotations

import hashlib
import os
import socket
import sys
import time
from functools import lru_cache
from pathlib import Path

_HOST_MAX = 40
_ASK_S = 5.0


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
    try:
        state = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[0].decode()
    except OSError:
        state = _ask("ps", "-o", "state=", "-p", str(pid))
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
    try:
        stat = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        return "0" if stat[0] == "Z" else stat[19]
    except OSError:
        if Path("/proc/self/stat").exists():
            return "0"
    state, _, began = _ask("ps", "-o", "state=", "-o", "lstart=", "-p", str(pid)).partition(" ")
    return "0" if state.startswith("Z") else "".join(c for c in began if c.isalnum()) or "0"


def _ask(*command: str) -> str:
    """Returns the output of a system command; empty if the command is missing or finds nothing."""
    import subprocess  # never needed on Linux

    try:
        completed = subprocess.run(
            command,
            capture_output=True,
            text=True,
            timeout=_ASK_S,
            check=False,
            env={**os.environ, "TZ": "UTC", "LC_ALL": "C"},
        )
        return completed.stdout.strip()
    except (OSError, subprocess.TimeoutExpired):
        return ""
