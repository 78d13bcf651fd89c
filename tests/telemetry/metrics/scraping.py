"""Reads metrics as their users do."""

import subprocess

from tests.cli.test_processes import Running
from tests.waiting import HANG_S


def samples(text: str) -> dict[str, float]:
    """The value of each line, by its name without ``bothends_`` and its labels without quotes."""
    lines = (line.rpartition(" ") for line in text.splitlines() if line.startswith("bothends_"))
    return {name.removeprefix("bothends_").replace('"', ""): float(value) for name, _, value in lines}


def curl(url: str) -> tuple[int, str]:
    done = subprocess.run(
        ["curl", "-sS", "--noproxy", "*", "-m", str(HANG_S), "-w", "%{http_code}", url],
        text=True,
        stdout=subprocess.PIPE,
        check=True,
    )
    return int(done.stdout[-3:]), done.stdout[:-3]


def address(running: Running) -> str:
    running.until(lambda: running.lines("metrics_served"))
    return str(running.lines("metrics_served")[0]["url"].removesuffix("/metrics"))
