"""Reads the faults in ``faults/``. Imports only the standard library.

A fault is ``NAME.patch``: four lines, an empty one, and what ``git diff`` prints.

    Fault: one sentence that says what is wrong
    Part: engine, or the part of the product that has the fault
    Test: the id of the one case that must turn red
    Fails with: a piece of that case's failed assertion, which shows that it has seen this fault
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]
FOLDER = Path(__file__).with_name("faults")
_FIELDS = {
    "Fault": (r"\S.*\.", "a sentence that says what is wrong, with its full stop"),
    "Part": (r"[a-z]+", "one word in small letters, such as engine"),
    "Test": (r"tests/\S+\.py::\S.*", "the id of one case, as `pytest --collect-only -q` prints it"),
    "Fails with": (r"\S.*", "a piece of the failed assertion"),
}


class Malformed(Exception):
    """A patch's header is not as it must be."""


@dataclass(frozen=True)
class Fault:
    patch: Path
    sentence: str
    part: str
    test: str
    fails_with: str

    @property
    def name(self) -> str:
        return self.patch.stem

    @property
    def of_engine(self) -> bool:
        return self.part == "engine"


def faults(folder: Path = FOLDER) -> list[Fault]:
    """Returns all faults, by name. Raises Malformed, also for a file that would be passed over for its name."""
    return [read(path) for path in sorted(folder.iterdir()) if not path.name.startswith(".")]


def read(patch: Path) -> Fault:
    if patch.suffix != ".patch":
        raise Malformed(f"{patch} would never be planted; name it NAME.patch, or remove it")
    lines = patch.read_text(encoding="utf-8").splitlines()
    values = []
    for number, (field, (pattern, meaning)) in enumerate(_FIELDS.items()):
        if not (found := re.fullmatch(f"{field}: ({pattern})", "".join(lines[number : number + 1]).rstrip())):
            raise Malformed(f"{patch}:{number + 1}: write `{field}: ` and then {meaning}")
        values.append(found[1])
    if not re.match(r"\n(diff --git|---) a/", "\n".join(lines[len(_FIELDS) :])):
        raise Malformed(f"{patch}:{len(_FIELDS) + 1}: after the header, write an empty line and what `git diff` prints")
    return Fault(patch, *values)
