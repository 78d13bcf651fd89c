"""Compares the lines of ``releases.toml`` with the code that they name."""

import re

from tests.releases.listed import RELEASES, Release
from tests.releases.surface.lines import Surface


def of(surface: Surface) -> dict[str, str]:
    return {name.removeprefix("format "): min(facts) for name, facts in surface.items() if name.startswith("format ")}


def number(version: str) -> tuple[int, ...]:
    """Returns major, minor and patch, by which versions are ordered."""
    return tuple(map(int, re.findall(r"\d+", version)[:3]))


def wrong_in_line(release: Release, surface: Surface) -> list[str]:
    """Says what is wrong in the line of a release whose code has this surface."""
    wrong = []
    for name, actual in of(surface).items():
        listed = getattr(release, name)
        if actual in ("True", "False") and actual != str(bool(listed)):
            should = "1 or more" if actual == "True" else "0"
            wrong.append(f"releases.toml: {release} has {name} = {listed}; write {should}")
        elif actual not in ("True", "False", str(listed)):
            wrong.append(f"releases.toml: {release} has {name} = {listed}, but its code has {actual}; write that")
    earlier = RELEASES[: RELEASES.index(release)]
    if len(earlier) > 1 and number(release.version) <= number(earlier[-1].version):  # the first two share a version
        wrong.append(
            f"releases.toml: {release} needs a version above {earlier[-1].version}; raise __version__ in "
            "src/bothends/__init__.py, commit that, and list the new commit"
        )
    return wrong
