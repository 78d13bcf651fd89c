"""Reads a duration as people type it. Settings, options and forms all use this one grammar."""

from __future__ import annotations

import re
from decimal import Decimal

EXAMPLES = "90s, 30m, 1.5h or 2d"
_UNITS: dict[str, Decimal | int] = {"ms": Decimal("0.001"), "s": 1, "m": 60, "min": 60, "h": 3_600, "d": 86_400}
_DURATION = re.compile(rf"(\d{{1,9}}(?:\.\d{{1,9}})?|\.\d{{1,9}}) ?({'|'.join(_UNITS)})")


def seconds_of(text: str) -> float | None:
    """Converts a duration such as ``90s`` or ``1.5h`` to seconds. Returns None for any other text.

    A number without a unit is left to the caller, since it is valid only where a setting or an option has a default unit.
    """
    match = _DURATION.fullmatch(text.strip())
    return None if match is None else float(Decimal(match[1]) * _UNITS[match[2]])
