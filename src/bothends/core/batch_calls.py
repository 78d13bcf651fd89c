"""Decides which messages a batch handler gets in one call, so that the messages of each key stay in order."""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import TypeVar

__all__ = ["grouped"]

T = TypeVar("T")


def grouped(items: Iterable[tuple[T, Hashable, Hashable | None]]) -> list[list[T]]:
    """Returns groups of items, in the order in which they must be handled. Items are given as (item, key, handler). Those
    of one handler share a group; one whose handler is None has a group of its own. Items of one key keep their order,
    across handlers too: an item opens a new group if its handler's group comes before an older item of its key."""
    groups: list[list[T]] = []
    joinable: dict[Hashable, int] = {}
    latest: dict[Hashable, int] = {}
    for item, key, handler in items:
        group = joinable.get(handler, -1) if handler is not None else -1
        if group < 0 or group < latest.get(key, -1):
            group = len(groups)
            groups.append([])
            if handler is not None:
                joinable[handler] = group
        groups[group].append(item)
        latest[key] = group
    return groups
