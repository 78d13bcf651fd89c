"""Says how many connections a database allows."""

from __future__ import annotations

import math
from typing import NamedTuple


class ConnectionLimit(NamedTuple):
    """How many connections the current database role may open under each of three limits. Infinite where there is no limit."""

    role: float = math.inf
    database: float = math.inf
    server: float = math.inf

    @property
    def least(self) -> float:
        return min(self)
