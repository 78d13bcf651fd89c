"""Keeps the processes of the marketplace running, as a service manager does, and ends them as by `kill -9`."""

import random
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

SOON_S = 1.0


class Processes:
    """Python programs, each with a log file. One that has ended is started again."""

    def __init__(self, commands: Mapping[str, Sequence[str]], environ: Mapping[str, str], folder: Path) -> None:
        self.commands, self.environ, self.folder = commands, environ, folder
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.kills = 0
        self.kill_at: list[float] = []
        self.lock = threading.Lock()
        self.closing = threading.Event()
        self.keeper = threading.Thread(target=self.keep_running)

    def start(self) -> None:
        for name in self.commands:
            self.start_one(name)
        self.keeper.start()

    def start_one(self, name: str) -> None:
        command = [sys.executable, "-m", *self.commands[name]]
        with (self.folder / f"{name}.log").open("ab") as log:
            self.running[name] = subprocess.Popen(
                command, env=dict(self.environ), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def keep_running(self) -> None:
        while not self.closing.wait(0.05):
            with self.lock:
                while self.kill_at and time.monotonic() > self.kill_at[0]:
                    self.kill_at.pop(0)
                    self.end(random.choice(list(self.running)))
                for name, process in list(self.running.items()):
                    if process.poll() is not None:
                        self.start_one(name)

    def end_one_soon(self) -> None:
        """Ends any process at some moment of the next second. On a slow machine, more would keep all from ever starting."""
        self.kill_at.append(time.monotonic() + random.uniform(0, SOON_S))

    def end(self, name: str) -> None:
        """Ends a process as by `kill -9`. It is started again at once."""
        self.running[name].kill()
        self.kills += 1

    @contextmanager
    def without(self, name: str) -> Iterator[None]:
        """Stops a process, and starts it again after the block."""
        with self.lock:
            process = self.running.pop(name)
        process.terminate()
        process.wait()
        yield
        with self.lock:
            self.start_one(name)

    def stop(self) -> None:
        self.closing.set()
        if self.keeper.ident is not None:
            self.keeper.join()
        for process in self.running.values():
            process.terminate()
        for process in self.running.values():
            process.wait()
