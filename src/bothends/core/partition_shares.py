"""Decides which partitions of a topic a member of a consumer group takes, and which it gives up.

Every member decides for itself from the same facts, inside one transaction. The quotas of all live members add up to the
number of partitions. So once each has given up its surplus and taken free partitions, every partition has exactly one
member.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple


class PartitionRebalancePlan(NamedTuple):
    """The partitions that one member of a consumer group takes and gives up in a rebalance."""

    take: list[int]
    """Free partitions that this member takes."""
    give_up: list[int]
    """Partitions above this member's quota. It finishes their records in flight, then releases them."""
    wanting: bool
    """Whether other members still hold partitions that this member should get. It must then rebalance again soon."""


def quota(partitions: int, claims: Mapping[int, str], members: Sequence[str], me: str, salt: int = 0) -> int:
    """Returns how many of a topic's ``partitions`` the group member ``me`` should own. ``members`` are all live members, in an
    order that must be the same for each of them.

    If the partitions don't divide evenly, the members that already have most get one more, so that no partition moves without
    need. Ties are broken by ``salt``, which comes from the topic, so that the same member does not win for every topic.
    """
    held = Counter(claims.values())
    rank = {member: (-held[member], (index + salt) % len(members)) for index, member in enumerate(members)}
    ahead = sum(other < rank[me] for other in rank.values())
    return partitions // len(members) + (ahead < partitions % len(members))


def share(partitions: int, claims: Mapping[int, str], members: Sequence[str], me: str, salt: int = 0) -> PartitionRebalancePlan:
    """Decides which partitions the group member ``me`` takes and gives up. ``claims`` maps each taken partition to its
    owner."""
    due = quota(partitions, claims, members, me, salt)
    owned = sorted(number for number, member in claims.items() if member == me and number < partitions)
    free = [number for number in range(partitions) if number not in claims]
    take = free[: max(0, due - len(owned))]
    return PartitionRebalancePlan(take, owned[due:], len(owned) + len(take) < due)
