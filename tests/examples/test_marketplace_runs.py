"""`make marketplace` as a user runs it: real processes, killed while the cases run."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]


def play(*arguments: str) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "examples.marketplace.play", "--json", *arguments],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    result = json.loads(done.stdout)
    assert result["ok"]
    assert len(result["cases"]) > 20


@pytest.mark.timeout(900)
def test_the_marketplace_runs_on_files_under_kills() -> None:
    play("--kill")


@pytest.mark.timeout(900)
def test_the_marketplace_runs_on_servers(postgresql_url: str, amqp_url: str) -> None:
    play("--database", postgresql_url, "--broker", amqp_url)
