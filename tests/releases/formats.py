"""Compares the lines of ``releases.toml`` with the versions and formats that a snapshot of the surface states."""

import re
from pathlib import Path

from tests.releases.listed import ROOT, Release
from tests.releases.surface import lines


def number(version: str) -> tuple[int, ...]:
    """Returns major, minor and patch, by which versions are ordered."""
    return tuple(map(int, re.findall(r"\d+", version)[:3]))


def of(tree: Path) -> dict[str, str]:
    """Returns the version and the formats of the code in ``tree``."""
    surface = lines.read((tree / lines.SNAPSHOT.relative_to(ROOT)).read_text())
    return {name.removeprefix("format "): min(facts) for name, facts in surface.items() if name.startswith("format ")}


def wrong_in_line(release: Release, tree: Path) -> list[str]:
    """Says where the line of a release differs from the code in ``tree``."""
    return [
        f"releases.toml: {release} has {name} = {getattr(release, name)}, but its code has {actual}; write that"
        for name, actual in of(tree).items()
        if actual != str(getattr(release, name))
    ]
