"""Reads a duration as people type it. Settings, options and forms all use this one grammar."""

from __future__ import annotations

import re
from decimal import Decimal

__all__ = ["EXAMPLES", "seconds_of"]

EXAMPLES = "90s, 30m, 1.5h or 2d"
_UNITS: dict[str, Decimal | int] = {"ms": Decimal("0.001"), "s": 1, "m": 60, "min": 60, "h": 3_600, "d": 86_400}
_DURATION = re.compile(rf"(\d{{1,9}}(?:\.\d{{1,9}})?|\.\d{{1,9}}) ?({'|'.join(_UNITS)})")


def seconds_of(text: str) -> float | None:
    """Returns the seconds of a number with its unit, or None for any other text.

    A number alone is left to the caller: it counts only where a setting or an option has a unit of its own.
    """
    found = _DURATION.fullmatch(text.strip())
    return None if found is None else float(Decimal(found[1]) * _UNITS[found[2]])
