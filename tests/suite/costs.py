"""Reads and writes ``costs.txt``, the record of what each case costs. A case's name is its id without ``tests/``."""

import json
from collections.abc import Iterable, Mapping
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

RECORD = Path("tests/suite/costs.txt")
"""Below pytest's root directory."""
_HEAD = """\
# Milliseconds of each case: processor time with its children and servers, and elapsed time beside the other lanes.
# `make costs` writes this file.
"""


class Cost(NamedTuple):
    processor_s: float
    elapsed_s: float


def total(costs: Iterable[Cost]) -> Cost:
    return Cost(*map(sum, zip(Cost(0, 0), *costs, strict=True)))


def case_of(nodeid: str) -> str:
    return nodeid.removeprefix("tests/")


def file_of(case: str) -> str:
    return case.partition("::")[0]


def read(path: Path) -> dict[str, Cost]:
    """Returns the cases in the order of the file. Without the file no case has a record."""
    costs: dict[str, Cost] = {}
    file = ""
    for number, line in enumerate(path.read_text("utf-8").splitlines() if path.exists() else (), 1):
        try:
            if line.startswith(" "):
                processor_ms, elapsed_ms, name = line.split(maxsplit=2)
                costs[f"{file}::{name}"] = Cost(int(processor_ms) / 1000, int(elapsed_ms) / 1000)
            elif line.endswith(".py"):
                file = line
            elif line and not line.startswith("#"):
                raise ValueError(line)
        except ValueError:
            raise ValueError(f"{path}:{number} is no record: {line!r}; take the file from git, and run `make costs`") from None
    return costs


def written(costs: Mapping[str, Cost]) -> str:
    lines = []
    for file, cases in groupby(sorted(costs), file_of):
        lines.append(f"{file}\n")
        for case in cases:
            processor_s, elapsed_s = costs[case]
            lines.append(f" {processor_s * 1000:.0f} {elapsed_s * 1000:.0f} {case.partition('::')[2]}\n")
    return _HEAD + "".join(lines)


def measured_in(path: Path) -> dict[str, Cost]:
    """Reads what ``pytest --measure PATH`` has written."""
    lines = path.read_text().split("\n")[:-1] if path.exists() else []  # a kill can cut the last line
    return {case: Cost(*cost) for case, *cost in map(json.loads, lines)}
