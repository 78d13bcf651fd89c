"""Writes, reads and compares surfaces.

A surface has one line for each thing that a program can use: its kind, its name, and facts about it. A name that ends in
parentheses is an input of the name before them, as in ``python bothends.Retry(attempts): keyword optional``.
"""

from pathlib import Path

Surface = dict[str, set[str]]

SNAPSHOT = Path(__file__).with_name("snapshot.txt")


def written(surface: Surface) -> str:
    return "".join(f"{name}: {' '.join(sorted(facts))}\n" if facts else f"{name}\n" for name, facts in sorted(surface.items()))


def read(text: str) -> Surface:
    return {name: set(facts.split()) for name, _, facts in (line.partition(": ") for line in text.splitlines())}


def snapshot() -> Surface:
    return read(SNAPSHOT.read_text())


def with_types_of_nulls(surface: Surface, other: Surface) -> Surface:
    """Gives each JSON field that was only seen as null the types that it has in ``other``. Whether a rate or an estimate is
    null depends on timing."""
    return surface | {name: other.get(name, facts) for name, facts in surface.items() if name.startswith("json ") and not facts}


def differences(before: Surface, after: Surface) -> list[str]:
    """Returns the lines that only one of the surfaces has, marked with ``-`` or ``+`` as in a diff."""
    old = set(written(with_types_of_nulls(before, after)).splitlines())
    new = set(written(with_types_of_nulls(after, before)).splitlines())
    return [f"{'-' if line in old else '+'} {line}" for line in sorted(old ^ new)]
