"""Processes of a test: started in a folder, waited for by what they say, ended with SIGTERM."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from uuid import uuid4

from tests.waiting import HANG_S, until


class Running:
    """One process, and the file that has its output."""

    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
        self.process, self._log = process, log

    def said(self) -> str:
        return self._log.read_text(errors="replace")

    def line_with(self, text: str) -> str:
        """The first whole line with ``text``. Fails at once if the process ends without one."""

        def lines() -> list[str]:
            return [line for line in self.said().split("\n")[:-1] if text in line]

        until(lambda: lines() or self.process.poll() is not None, said=self.said)
        assert lines(), f"no {text!r} in:\n{self.said()}"
        return lines()[0]

    def stop(self) -> int:
        """SIGTERM; the exit status."""
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(HANG_S)


@contextmanager
def running(folder: Path, *arguments: str, **variables: str) -> Iterator[Running]:
    """Python with these arguments, in ``folder``; killed at the end if it still runs."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("BOTHENDS_", "PYTEST_"))}
    environment |= {"PYTHONUNBUFFERED": "1", "BOTHENDS_STOP_TIMEOUT_S": str(HANG_S), **variables}
    log = folder / f"{uuid4().hex}.log"
    with (
        log.open("wb") as out,
        subprocess.Popen(
            [sys.executable, *arguments],
            cwd=folder,
            env=environment,
            stdout=out,
            stderr=out,
        ) as process,
    ):
        try:
            yield Running(process, log)
        finally:
            process.kill()


def prefix_topics(folder: Path, prefix: str, *topics: str) -> None:
    """Changes the copies of programs in ``folder``, so that no other test or run has their topics."""
    for program in folder.glob("*.py"):
        text = program.read_text()
        for topic in topics:
            text = text.replace(f'"{topic}"', f'"{prefix}{topic}"')
        program.write_text(text)
