"""Machine: on what it was measured, and how busy that was meanwhile with other things."""

from __future__ import annotations

import os
import platform
import threading
import time
from importlib.metadata import version
from pathlib import Path
from typing import Any

import psycopg

from bench.places import service_url

__all__ = ["Load", "describe", "settle"]

_LOOK_S = 1.0
_QUIET_PERCENT, _QUIET_LOOK_S, _QUIET_LOOKS = 15, 0.5, 16


def describe() -> dict[str, Any]:
    """Processor, memory, kernel, and the versions that matter."""
    with psycopg.connect(service_url("postgresql")) as server:
        row = server.execute("show server_version").fetchone()
    return {
        "cpu": _first("/proc/cpuinfo", "model name") or platform.machine(),
        "cores": os.cpu_count() or 0,
        "memory_gb": round(int((_first("/proc/meminfo", "MemTotal") or "0 kB").split()[0]) / 1024 / 1024, 1),
        "kernel": platform.release(),
        "python": platform.python_version(),
        "postgresql": str(row[0]).split()[0] if row else "?",
        **{name: version(name) for name in ("psycopg", "confluent-kafka", "bothends")},
    }


def _first(path: str, name: str) -> str:
    try:
        lines = Path(path).read_text().splitlines()
    except OSError:
        return ""
    return next((line.partition(":")[2].strip() for line in lines if line.startswith(name)), "")


def settle() -> int:
    """Writes out what earlier work has left, and waits up to 8 s for quiet. Returns how busy the processors are, in percent."""
    with psycopg.connect(service_url("postgresql"), autocommit=True) as server:
        server.execute("checkpoint")
    for _ in range(_QUIET_LOOKS):
        before = _ticks()
        time.sleep(_QUIET_LOOK_S)
        idle, total = (now - then for now, then in zip(_ticks(), before, strict=True))
        if (busy := round(100 - 100 * idle / max(1, total))) <= _QUIET_PERCENT:
            break
    return busy


def _ticks() -> tuple[int, int]:
    """Idle and all ticks of the processors. Waiting for the disk is not idle."""
    ticks = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    return ticks[3], sum(ticks)


class Load:
    """Around a measurement: the load average (1 min).

    Load includes the measurement's own processes; ``before`` is what was there without them.
    """

    def __init__(self) -> None:
        self._over = threading.Event()
        self._seen: list[float] = []
        self._thread = threading.Thread(target=self._look, daemon=True)

    def __enter__(self) -> Load:
        self.before = os.getloadavg()[0]
        self.began = time.monotonic()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.seconds = time.monotonic() - self.began
        self._over.set()
        self._thread.join()

    def _look(self) -> None:
        while True:
            self._seen.append(os.getloadavg()[0])
            if self._over.wait(_LOOK_S):
                return

    def figures(self) -> dict[str, float]:
        return {
            "before": round(self.before, 1),
            "mean": round(sum(self._seen) / len(self._seen), 1),
            "max": round(max(self._seen), 1),
            "seconds": round(self.seconds, 1),
        }
