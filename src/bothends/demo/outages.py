"""Makes a broker or a database unavailable, without touching the servers.

Servers are behind the demo's proxies, which cut connections and refuse new ones. For SQLite files, a process holds the
write lock longer than any busy timeout, one file after another.
"""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from bothends.demo.proxies import ProxyProcessController

CUT_S = 4.0
HOLD_S = 6.5
"""Seconds for which a lock is held: longer than the busy timeout of 5 s."""


class SimulatedNetworkOutage:
    """A simulated outage of a server, made by cutting its proxy. Once the time is up, a call of ``ended`` lets clients connect
    again."""

    def __init__(self, proxies: ProxyProcessController, name: str, seconds: float = CUT_S) -> None:
        self._proxies = proxies
        self._name = name
        self._until: float | None = time.monotonic() + seconds
        proxies.cut(name)

    def ended(self) -> bool:
        if self._until is not None and time.monotonic() >= self._until:
            self.end()
        return self._until is None

    def end(self) -> None:
        if self._until is not None:
            self._until = None
            self._proxies.restore(self._name)

    @property
    def happened(self) -> bool:
        return True


class SqliteLockOutage:
    """A simulated outage of SQLite files, made by holding their write locks from another process. ``happened`` is true if each
    lock was held for the full time."""

    def __init__(self, files: Sequence[Path], seconds: float | None = None) -> None:
        seconds = HOLD_S if seconds is None else seconds
        self._process = subprocess.Popen(
            [sys.executable, "-m", "bothends.demo.lockholder", str(seconds), *map(str, files)],
            stdout=subprocess.DEVNULL,
        )

    def ended(self) -> bool:
        return self._process.poll() is not None

    def end(self) -> None:
        if self._process.poll() is None:
            self._process.kill()
            self._process.wait()

    @property
    def happened(self) -> bool:
        return self._process.returncode == 0


Outage = SimulatedNetworkOutage | SqliteLockOutage
