"""Decides which partitions of a topic a member of a consumer group takes, and which it gives up.

Every member decides for itself from the same facts, inside one transaction. The quotas of all live members add up to the
number of partitions. So once each has given up its surplus and taken free partitions, every partition has exactly one
member.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

__all__ = ["Share", "quota", "share"]


class Share(NamedTuple):
    take: list[int]
    """Free partitions that this member takes."""
    give_up: list[int]
    """Partitions above this member's quota. It finishes their records in flight, then releases them."""
    wanting: bool
    """Whether other members still have partitions that are due to this one. It must then decide again soon."""


def quota(partitions: int, claims: Mapping[int, str], members: Sequence[str], me: str, salt: int = 0) -> int:
    """Returns how many of ``partitions`` are due to ``me``. ``members`` are all live ones, in an order that must be the
    same for every member.

    If the partitions don't divide evenly, the members that already have most get one more, so that none moves without
    need. Among equals ``salt`` (of the topic) decides, so that it is not the same member for every topic.
    """
    held = Counter(claims.values())
    rank = {member: (-held[member], (index + salt) % len(members)) for index, member in enumerate(members)}
    ahead = sum(other < rank[me] for other in rank.values())
    return partitions // len(members) + (ahead < partitions % len(members))


def share(partitions: int, claims: Mapping[int, str], members: Sequence[str], me: str, salt: int = 0) -> Share:
    """Decides what ``me`` takes and gives up. ``claims`` names the member of each taken partition."""
    due = quota(partitions, claims, members, me, salt)
    mine = sorted(number for number, member in claims.items() if member == me and number < partitions)
    free = [number for number in range(partitions) if number not in claims]
    take = free[: max(0, due - len(mine))]
    return Share(take, mine[due:], len(mine) + len(take) < due)
