"""Starts, kills and stops the relays and workers of a run.

Each is a supervisor with children, as ``bothends relay`` and ``bothends work`` start them. A kill hits the supervisor or
one of its children. A supervisor restarts its own children; ``tend`` restarts a killed supervisor.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from bothends.base.system.processes import read_all_stats
from bothends.core.stop_times import STOP_TIMEOUT_S

STOP_S = STOP_TIMEOUT_S + 10
OUTCOMES = ("processed", "duplicate", "conflict", "parked", "dead", "ignored")
RESTARTS_MAX = 20
"""How many times in a row a process may exit on its own before the demo run gives up."""
_LOG_TAIL = 64 * 1024
_LOOK_S = 0.02
_PR_SET_PDEATHSIG = 1
_TIE = f"""import ctypes, os, sys
ctypes.CDLL(None).prctl({_PR_SET_PDEATHSIG}, {signal.SIGTERM:d}, 0, 0, 0)
if os.getppid() == int(sys.argv[1]):
    os.execvp(sys.argv[2], sys.argv[2:])"""


def terminate_with_parent(command: Sequence[str]) -> list[str]:
    """Wraps ``command`` so that its process receives SIGTERM when the thread that started it ends or is killed (Linux only).

    ``preexec_fn`` is not used because it would run the fork handlers of all libraries, and those of gRPC can abort the child.
    """
    if sys.platform != "linux":
        return [*command]
    return [sys.executable, "-I", "-S", "-c", _TIE, str(os.getpid()), *command]


def start_self_killing_process(module: str, argument: str, environ: Mapping[str, str], folder: Path) -> subprocess.Popen[str]:
    """Starts a demo module that runs a relay or worker which kills itself. Like a supervisor's child, the process gets its own
    session, and so a full share of CPU time."""
    with (folder / "logs" / f"{module}.log").open("ab") as log:
        return subprocess.Popen(
            terminate_with_parent([sys.executable, "-m", f"bothends.demo.{module}", argument]),
            env=dict(environ),
            cwd=folder,
            text=True,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=log,
            start_new_session=True,
        )


def children_of(pid: int) -> list[int]:
    """Returns the child processes of ``pid``, from /proc. Empty on systems without it."""
    return [child for child, stat in (read_all_stats() or {}).items() if stat.parent == pid and stat.state != "Z"]


@dataclass(frozen=True)
class DemoKilledProcess:
    """A process that the demo has killed. ``what`` is ``supervisor`` or ``child``."""

    name: str
    pid: int
    what: str


@dataclass(eq=False)
class DemoProcess:
    """A relay or worker process that the demo starts, kills and restarts, with its log file. ``wanted`` says whether it should
    be running."""

    name: str
    command: Sequence[str]
    environ: Mapping[str, str]
    log: Path
    folder: Path
    """The working directory."""
    own_session: bool = False
    """Whether the process runs in its own session, as under a service manager or in a container. Linux divides CPU time by
    session, so it then gets a full share; a terminal's signals do not reach it."""
    tied: bool = False
    """Whether the process is terminated when the thread that started it ends or is killed."""
    wanted: bool = False
    restarts: int = 0
    started: int = 0
    stop_by: float = 0.0
    running: subprocess.Popen[bytes] | None = field(default=None, repr=False)

    def start(self) -> None:
        self.wanted = True
        self.started += 1
        with self.log.open("ab") as log:
            self.running = subprocess.Popen(
                terminate_with_parent(self.command) if self.tied else self.command,
                env=dict(self.environ),
                cwd=self.folder,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=self.own_session,
            )

    def begin_stop(self) -> None:
        """Asks the process to stop with SIGTERM. Call it only once, since a second signal would abort the messages being
        handled."""
        self.wanted = False
        if self.running is not None and self.running.poll() is None:
            self.running.terminate()
            self.stop_by = time.monotonic() + STOP_S

    def has_stopped(self) -> bool:
        """Returns whether the process has ended since ``begin_stop``. Kills it after ``STOP_S``."""
        if self.running is None or self.running.poll() is not None:
            return True
        if time.monotonic() > self.stop_by:
            self.running.kill()
            self.running.wait()
        return self.running.returncode is not None

    def kill(self, rng: random.Random) -> DemoKilledProcess | None:
        """Sends SIGKILL to the supervisor (one time in three) or to one of its children. Returns None if neither was alive."""
        if self.running is None or self.running.poll() is not None:
            return None
        children = children_of(self.running.pid)
        supervisor = not children or rng.random() < 1 / 3
        pid = self.running.pid if supervisor else rng.choice(children)
        try:
            os.kill(pid, signal.SIGKILL)
        except ProcessLookupError:  # it has just ended by itself
            return None
        if supervisor:
            self.running.wait()
            # the demo killed it, so the next restart must not count as an unexpected exit
            self.restarts = -1
        return DemoKilledProcess(self.name, pid, "supervisor" if supervisor else "child")

    def last_words(self, lines: int = 8) -> str:
        """Returns the last lines of the log."""
        try:
            with self.log.open("rb") as log:
                log.seek(max(0, log.seek(0, os.SEEK_END) - _LOG_TAIL))
                return "\n".join(log.read().decode(errors="replace").splitlines()[-lines:])
        except OSError as error:
            return str(error)

    def log_lines(self) -> Iterator[dict[str, Any]]:
        """Yields the log's JSON lines. Skips others, such as tracebacks of an interpreter that was killed."""
        with contextlib.suppress(FileNotFoundError), self.log.open(encoding="utf-8", errors="replace") as log:
            for line in log:
                if line.startswith("{"):
                    with contextlib.suppress(ValueError):
                        yield json.loads(line)


class DemoProcessGroup:
    """The relay and worker processes of a demo run, which are started, restarted and stopped together."""

    def __init__(self, logs: Path) -> None:
        self._logs = logs
        self.processes: dict[str, DemoProcess] = {}

    def add(self, name: str, arguments: Sequence[str], environ: Mapping[str, str], folder: Path) -> DemoProcess:
        process = DemoProcess(name, [sys.executable, "-m", *arguments], environ, self._logs / f"{name}.log", folder)
        self.processes[name] = process
        return process

    def start(self) -> None:
        for process in self.processes.values():
            process.start()

    def tend(self) -> None:
        """Starts each process again that should be running but has ended. Raises RuntimeError if one keeps ending by
        itself."""
        for process in self.processes.values():
            if process.wanted and process.running is not None and process.running.poll() is not None:
                process.restarts += 1
                if process.restarts > RESTARTS_MAX or (process.started == 1 and process.running.returncode == 2):
                    raise RuntimeError(
                        f"{process.name} exited with status {process.running.returncode}; "
                        f"its log ends with:\n{process.last_words()}"
                    )
                process.start()

    def outcomes(self) -> Counter[str]:
        """Counts the outcomes of deliveries, from the lines ``counts`` of all workers.

        Workers log these at intervals, so the last counts of killed workers are missing.
        """
        outcomes: Counter[str] = Counter()
        for process in self.processes.values():
            for line in process.log_lines():
                if line.get("event") == "counts" and "consumer" in line:
                    outcomes.update({name: line[name] for name in OUTCOMES if name in line})
        return outcomes

    def sources(self) -> dict[str, int]:
        """Counts how often relays have begun to read from each source: ``poll``, ``wal``, ``message``, ``standby``."""
        lines = (line for process in self.processes.values() for line in process.log_lines())
        return dict(sorted(Counter(str(line["source"]) for line in lines if line.get("event") == "relay_source").items()))

    def stop(self) -> None:
        """Stops all processes at the same time. Sends SIGKILL to those that do not end in time."""
        for process in self.processes.values():
            if process.wanted:
                process.begin_stop()
        while not all([process.has_stopped() for process in self.processes.values()]):
            time.sleep(_LOOK_S)
