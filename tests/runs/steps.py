"""The steps of ``make test-all``: the static checks, each area, and each leg of ``scripts/versions``."""

import subprocess
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Literal

from tests.runs.areas import ALONE, AREAS, lanes_of
from tests.suite import costs

ROOT = Path(__file__).parents[2]
PYTEST = (sys.executable, "-m", "pytest", "-q", "--start-services")
SIDE_BY_SIDE = ("--lanes", "--tier=logic,contract,long")
ONE_AT_A_TIME = ("--tier=smoke,alone",)


@dataclass(frozen=True)
class Step:
    name: str
    kind: Literal["static", "area", "leg"]
    command: Sequence[str]
    depends_on: Callable[[str], bool] = lambda path: path != costs.RECORD.as_posix()
    """Says whether the step must run again after a change to this file. The record of costs only orders the tests."""

    def described(self) -> str:
        """Returns what decides the step's result, apart from files."""
        day = date.today() if self.name == "versions-newest" else None  # it installs the packages of that day
        return repr((sys.version, day, self.command))


STATIC = Step("static", "static", ("make", "check"), depends_on=lambda path: True)


def _options(name: str) -> Sequence[str]:
    return ONE_AT_A_TIME if name == ALONE else (*SIDE_BY_SIDE, f"--maxprocesses={lanes_of(name)}")


def areas() -> list[Step]:
    return [Step(name, "area", (*PYTEST, *_options(name), *area.arguments())) for name, area in AREAS.items()]


def legs() -> list[Step]:
    names = subprocess.check_output([ROOT / "scripts/versions", "--list"], text=True).split()
    return [Step(f"versions-{leg}", "leg", ("scripts/versions", leg, "--")) for leg in names]
