"""Decides which messages a batch handler gets in one call, so that the messages of each key stay in order."""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import TypeVar

T = TypeVar("T")


def grouped(items: Iterable[tuple[T, Hashable, Hashable | None]]) -> list[list[T]]:
    """Groups items into handler calls, and returns the groups in the order in which they must be handled.

    Each item is given as (item, key, handler). Items of the same handler share a group, and an item whose handler is None gets
    its own group. Items with the same key keep their order, even across handlers: an item starts a new group if its handler's
    current group would run before an older item with that key.
    """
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
