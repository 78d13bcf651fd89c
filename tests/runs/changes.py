"""Reads ``changes.toml``, and says which areas a changed file selects."""

import subprocess
import tomllib
from collections.abc import Iterable, Mapping
from pathlib import Path, PurePosixPath
from typing import Any

from tests.runs.areas import AREAS, Selection, is_test_file, within

TABLE = tomllib.loads(Path(__file__).with_name("changes.toml").read_text())


def git(root: Path, command: str, *arguments: str) -> list[str]:
    """Returns the paths that the git command prints."""
    printed = subprocess.run(["git", command, "-z", *arguments], cwd=root, stdout=subprocess.PIPE, check=True).stdout
    return sorted({*printed.decode(errors="surrogateescape").split("\0")} - {""})


def rows_of(path: str, table: Mapping[str, Any] = TABLE) -> list[str]:
    return [place for place in table["rows"] if within(path, place)]


def _areas_beside(path: str, areas: Mapping[str, Selection]) -> set[str]:
    """A file of tests belongs to its own areas. Any other file below ``tests`` may serve every test in its folder."""
    folder = str(PurePosixPath(path).parent)
    serves_folder = not is_test_file(path) and folder.startswith("tests/")
    return {
        name
        for name, area in areas.items()
        if area.has(path) or (serves_folder and any(within(place, folder) for place in area.tests))
    }


def selected_by(paths: Iterable[str], table: Mapping[str, Any] = TABLE, areas: Mapping[str, Selection] = AREAS) -> set[str]:
    """Returns the names of the areas that must run after a change to these files."""
    selected: set[str] = set()
    for path in paths:
        named = (name for place in rows_of(path, table) for name in table["rows"][place])
        selected |= {area for name in named for area in table["groups"].get(name, [name])} | _areas_beside(path, areas)
    return selected
