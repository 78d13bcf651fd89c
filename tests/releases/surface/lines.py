"""Writes, reads and compares surfaces.

A surface has one line for each thing that a program can use: its kind, its name, and facts about it. A name that ends in
parentheses is an input of the name before them, as in ``python bothends.Retry(attempts): keyword optional``.
"""

import re
from pathlib import Path

Surface = dict[str, set[str]]

_INPUT = re.compile(r"(.*)\([^()]+\)")
_LIMITS = {"min": float.__le__, "max": float.__ge__}
_RENAMED = {"python bothends.testing.conformance.stores.StoreConformance.lease(drainer)": "worker"}
"""Parameters that have left their position to a successor with the same meaning, and its name."""


def path_of(release) -> Path:
    return Path(__file__).with_name(f"{release}.txt")


def written(surface: Surface) -> str:
    return "".join(f"{name}: {' '.join(sorted(facts))}\n" if facts else f"{name}\n" for name, facts in sorted(surface.items()))


def read(text: str) -> Surface:
    return {name: set(facts.split()) for name, _, facts in (line.partition(": ") for line in text.splitlines())}


def breaks(then: Surface, now: Surface) -> list[str]:
    """Says what a program that was written for ``then`` can no longer rely on. Additions are no break."""
    found, gone = [], then.keys() - now.keys()
    for name, facts in then.items():
        if name in gone:
            if not any(name[: part.start()] in gone for part in re.finditer(r"[ .(\[]|->", name)):
                found.append(f"{name} is gone")
        elif lost := sorted(fact for fact in facts if not _holds(fact, now[name] | _as_renamed(name, now))):
            found.append(f"{name} is no longer {', '.join(lost)} (today: {' '.join(sorted(now[name]))})")
        elif demands := sorted(fact for fact in now[name] if _is_new_demand(fact, facts)):
            found.append(f"{name} is now {', '.join(demands)}")
    for name, facts in now.items():
        owner = _INPUT.fullmatch(name)
        if owner and name not in then and "optional" not in facts and "call" in then.get(owner[1], ()):
            found.append(f"{name} is new and required")
    return sorted(found)


def _is_new_demand(fact: str, then: set[str]) -> bool:
    """Says whether the fact is a first limit or list of choices, or makes a function of a value."""
    kind = fact.partition("=")[0]
    return kind in ("sync", "async", "takes", *_LIMITS) and not any(one.partition("=")[0] == kind for one in then)


def _as_renamed(name: str, now: Surface) -> set[str]:
    """Returns the position of the parameter that has taken the place of ``name``."""
    return _positions(now.get(f"{name.rpartition('(')[0]}({_RENAMED.get(name)})", set()))


def _positions(facts: set[str]) -> set[str]:
    return {fact for fact in facts if fact.startswith("position=")}


def _holds(fact: str, today: set[str]) -> bool:
    kind, _, limit = fact.partition("=")
    if kind in _LIMITS:
        return all(_LIMITS[kind](float(one.partition("=")[2]), float(limit)) for one in today if one.startswith(f"{kind}="))
    return fact in today or (kind == "type" and not today)  # null has no type
