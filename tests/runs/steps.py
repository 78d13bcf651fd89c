"""The steps of ``make test-all``: the static checks, each area, and each leg of ``scripts/versions``."""

import hashlib
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Literal

from tests.runs.areas import ALONE, AREAS, Selection, lanes_of
from tests.runs.dependencies import Tree

ROOT = Path(__file__).parents[2]
PYTEST = (sys.executable, "-m", "pytest", "-q", "--start-services")
SIDE_BY_SIDE = ("--lanes", "--tier=logic,contract,long")
ONE_AT_A_TIME = ("--tier=smoke,alone",)


@dataclass(frozen=True)
class Step:
    name: str
    kind: Literal["static", "area", "leg"]
    command: Sequence[str]
    selection: Selection | None = None
    """Without it the step depends on every file."""

    def needs(self, tree: Tree) -> set[str]:
        return tree.needed_by(self.selection) if self.selection else {*tree.files}

    def digest(self, tree: Tree) -> str:
        """Returns a hash of all that the step depends on."""
        day = date.today() if self.name == "versions-newest" else None  # it installs the packages of that day
        return hashlib.sha256(repr((sys.version, day, self.command, tree.digest(self.needs(tree)))).encode()).hexdigest()


STATIC = Step("static", "static", ("make", "check"))


def _options(name: str) -> Sequence[str]:
    return ONE_AT_A_TIME if name == ALONE else (*SIDE_BY_SIDE, f"--maxprocesses={lanes_of(name)}")


def areas() -> list[Step]:
    return [Step(name, "area", (*PYTEST, *_options(name), *area.arguments()), area) for name, area in AREAS.items()]


def legs() -> list[Step]:
    listed = subprocess.check_output([ROOT / "scripts/versions", "--paths"], text=True)
    return [
        Step(f"versions-{leg}", "leg", ("scripts/versions", leg, "--"), Selection(paths))
        for leg, *paths in map(str.split, listed.splitlines())
    ]
