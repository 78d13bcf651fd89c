"""Reads ``public.txt``, the list of the Python names that are public. Its head explains the format."""

from pathlib import Path

from tests.releases.listed import ROOT

FILE = "public.txt"
MADE = "__init__"
"""Among the members of a class: programs call the class themselves."""


def listed(tree: Path = ROOT) -> dict[str, list[str]]:
    """Returns each name with its members."""
    found: dict[str, list[str]] = {}
    for line in (tree / FILE).read_text("utf-8").splitlines():
        if name := line.partition("#")[0].partition(":")[0].strip():
            found.setdefault(name, []).extend(line.partition("#")[0].partition(":")[2].split())
    return found
