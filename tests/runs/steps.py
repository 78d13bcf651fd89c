"""The steps of ``make test-all``: the static checks, each area, and each leg of ``scripts/versions``."""

import subprocess
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import date
from functools import partial
from pathlib import Path
from typing import Literal

from tests.runs.areas import ALONE, AREAS, lanes_of, within
from tests.runs.changes import selected_by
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
    depends_on: Callable[[str], bool] = lambda path: True
    """Says whether the step must run again after a change to this file."""

    def described(self) -> str:
        """Returns what decides the step's result, apart from files."""
        day = date.today() if self.name == "versions-newest" else None  # it installs the packages of that day
        return repr((sys.version, day, self.command))


STATIC = Step("static", "static", ("make", "check"))


def _options(name: str) -> Sequence[str]:
    return ONE_AT_A_TIME if name == ALONE else (*SIDE_BY_SIDE, f"--maxprocesses={lanes_of(name)}")


def _affects(name: str, path: str, *, all_source: bool) -> bool:
    return (all_source and (within(path, "src") or path == "requirements.lock")) or name in selected_by([path])


def areas(*, all_source: bool = False) -> list[Step]:
    """An area depends on the files that select it. For a release, ``all_source`` adds the whole product and its packages."""
    return [
        Step(name, "area", (*PYTEST, *_options(name), *area.arguments()), partial(_affects, name, all_source=all_source))
        for name, area in AREAS.items()
    ]


def _affects_a_leg(path: str) -> bool:
    return not path.endswith(".md") and path != costs.RECORD.as_posix()


def legs() -> list[Step]:
    names = subprocess.check_output([ROOT / "scripts/versions", "--list"], text=True).split()
    return [Step(f"versions-{leg}", "leg", ("scripts/versions", leg, "--"), _affects_a_leg) for leg in names]
