"""Says how many connections a database allows."""

from __future__ import annotations

import math
from typing import NamedTuple

__all__ = ["ConnectionLimit"]


class ConnectionLimit(NamedTuple):
    """The connections that the role which has logged in may have, by each limit. Infinite where there is none."""

    role: float = math.inf
    database: float = math.inf
    server: float = math.inf

    @property
    def least(self) -> float:
        return min(self)
