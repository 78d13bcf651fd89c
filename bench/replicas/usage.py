"""Usage: reads what a worker and its sessions of the server have used so far. The server must run on this machine."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

import psutil

from bench.timing import cpu_s

__all__ = ["context_switches", "cpu_s_by_pid", "increase", "ports_of"]


def cpu_s_by_pid(pids: Iterable[int]) -> dict[int, float]:
    """Returns the processor time of each process that still lives."""
    return {pid: seconds for pid in pids if (seconds := cpu_s(pid))}


def context_switches(pids: Iterable[int]) -> dict[int, float]:
    """Returns the context switches of each thread of these processes."""
    found: dict[int, float] = {}
    for pid in pids:
        for thread in Path(f"/proc/{pid}/task").glob("*"):
            with suppress(FileNotFoundError, ProcessLookupError):
                lines = (thread / "status").read_text().splitlines()
                found[int(thread.name)] = sum(int(line.split()[1]) for line in lines if "ctxt_switches" in line)
    return found


def ports_of(processes: Iterable[psutil.Process]) -> set[int]:
    """Returns the local ports of these processes' TCP connections, by which the server's sessions can be told apart."""
    ports = set()
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            ports |= {connection.laddr.port for connection in process.net_connections("tcp")}
    return ports


def increase(before: Mapping[int, float], after: Mapping[int, float]) -> float:
    """Returns the sum of what each has added. A process or thread that has ended in between is left out."""
    return sum(value - before.get(id, 0) for id, value in after.items())
