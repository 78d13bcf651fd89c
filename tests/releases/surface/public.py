"""Reads ``public.txt``, the list of the Python names that are public. Its head explains the format."""

from tests.releases.listed import ROOT

FILE = "public.txt"
MADE = "__init__"
"""Among the members of a class: programs call the class themselves."""


def listed() -> dict[str, list[str]]:
    """Returns each name with its members."""
    found: dict[str, list[str]] = {}
    for line in (ROOT / FILE).read_text("utf-8").splitlines():
        if name := line.partition("#")[0].partition(":")[0].strip():
            found.setdefault(name, []).extend(line.partition("#")[0].partition(":")[2].split())
    return found
