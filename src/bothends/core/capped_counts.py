"""Marks counts that have stopped at a limit, so that no text, page or JSON shows them as exact."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


class CappedCount(int):
    """A count that stopped at a limit, so the real value may be higher. It is printed with a trailing ``+``, and so is any sum
    that includes it. In JSON it is a plain number."""

    __slots__ = ()

    def __add__(self, other: object) -> CappedCount:
        return CappedCount(int(self) + other) if isinstance(other, int) else NotImplemented

    __radd__ = __add__

    def __str__(self) -> str:
        return format(self)

    def __format__(self, spec: str) -> str:
        return f"{int(self):{spec}}+"


def at_least(count: int, stopped: bool) -> int:
    """Returns ``count``, as a ``CappedCount`` (a lower bound) if counting ``stopped`` before the end."""
    return CappedCount(count) if stopped else count


def capped_names(row: Mapping[str, object]) -> list[str]:
    """Returns the names of the fields in ``row`` whose counts stopped at a limit, and so are only lower bounds."""
    return [name for name, value in row.items() if isinstance(value, CappedCount)]


def with_capped(row: dict[str, Any]) -> dict[str, Any]:
    """Returns ``row`` with a field ``capped``, which tells readers of the JSON which counts are only lower bounds."""
    return row | {"capped": capped_names(row)}
