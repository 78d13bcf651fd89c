"""Runs a program of the search for a test. A world takes its process over, and a fork of pytest would have its patches."""

import subprocess
import sys
from pathlib import Path

from tests.waiting import HANG_S


def output_of(module, *arguments):
    """Fails with the output unless the program exits with 0."""
    done = subprocess.run(
        [sys.executable, "-m", module, *map(str, arguments)],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        timeout=3 * HANG_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
