"""Tracks which position of a partition may be stored, although records are finished in any order.

A stored position says that every record before it is done. Records are given to the worker in the order of the log, but
are settled in any order, so the position must only move past records that are all settled. Offsets may have gaps
(transaction markers, compaction, retention), so only the offsets that were handed out count.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable, Iterator, Mapping
from operator import attrgetter, lt
from typing import Generic, TypeVar

__all__ = ["UNSETTLED_MAX", "OffsetTracker", "PartitionOffsets"]

P = TypeVar("P", bound=Hashable)
_IN_FLIGHT, _NEXT = attrgetter("_in_flight"), attrgetter("next")

UNSETTLED_MAX = 100_000
"""Most records that one member of a consumer group may have in flight, over all its partitions."""


class PartitionOffsets:
    """Tracks one partition: its records in flight, oldest first, and the position up to which all are settled.

    ``position`` must only grow, except by ``rewind``. Every record in flight must have an offset of at least
    ``position``, and the oldest of them must not be settled.
    """

    __slots__ = ("_in_flight", "_settled", "next", "position", "stored")

    def __init__(self, position: int) -> None:
        self.position = position
        """The position that may be stored. All records before it are settled."""
        self.stored: int | None = position
        """The position that is stored; None if storing has failed."""
        self.next = position
        """The lowest offset that may be handed out next."""
        self._in_flight: deque[int] = deque()
        self._settled: set[int] = set()

    def __len__(self) -> int:
        return len(self._in_flight)

    def hand_out(self, *offsets: int) -> None:
        """Notes that the worker gets the records at ``offsets``. Offsets must grow within a partition."""
        if not offsets:
            return
        if offsets[0] < self.next or not all(map(lt, offsets, offsets[1:])):
            raise ValueError(f"an offset from {offsets[0]} on was handed out before; the next one is at least {self.next}")
        self._in_flight.extend(offsets)
        self.next = offsets[-1] + 1

    def settle(self, *offsets: int) -> None:
        """Notes that the records at ``offsets`` are done. ``position`` moves once no older one is in flight. Ignores offsets
        that are unknown or settled already."""
        in_flight = self._in_flight
        settled = self._settled
        if not in_flight:
            return
        if not settled and len(offsets) == len(in_flight) and offsets == tuple(in_flight):
            self.position = in_flight[-1] + 1
            in_flight.clear()
            return
        first = in_flight[0]
        end = self.next
        settled.update([offset for offset in offsets if first <= offset < end])
        while in_flight and in_flight[0] in settled:
            head = in_flight.popleft()
            settled.remove(head)
            self.position = head + 1
        if not in_flight:
            settled.clear()  # offsets that are left lie in a gap, and were never handed out

    def rewind(self, offset: int) -> None:
        """Goes back, so that records from ``offset`` on are handed out again. Those before it stay in flight."""
        while self._in_flight and self._in_flight[-1] >= offset:
            self._in_flight.pop()
        self._settled = {settled for settled in self._settled if settled < offset}
        self.position = min(self.position, offset)
        self.next = offset


class OffsetTracker(Generic[P]):
    """Tracks all partitions of one member of a consumer group, and which of their positions are still to be stored."""

    def __init__(self, unsettled_max: int = UNSETTLED_MAX) -> None:
        self._runs: dict[P, PartitionOffsets] = {}
        self._unsettled_max = unsettled_max

    def __contains__(self, partition: P) -> bool:
        return partition in self._runs

    def __len__(self) -> int:
        return len(self._runs)

    def __iter__(self) -> Iterator[P]:
        return iter(self._runs)

    @property
    def room(self) -> int:
        """How many more records may be handed out now; never negative."""
        return max(0, self._unsettled_max - sum(map(len, map(_IN_FLIGHT, self._runs.values()))))

    def begin(self, partition: P, position: int) -> None:
        """Begins to track a partition that was assigned to this member. Forgets what is left of an earlier assignment."""
        self._runs[partition] = PartitionOffsets(position)

    def end(self, partition: P) -> None:
        """Stops tracking a partition. Settling its records has no effect any more."""
        self._runs.pop(partition, None)

    def hand_out(self, partition: P, *offsets: int) -> None:
        self._runs[partition].hand_out(*offsets)

    def settle(self, partition: P, *offsets: int) -> None:
        run = self._runs.get(partition)
        if run is not None:
            run.settle(*offsets)

    def rewind(self, partition: P, offset: int) -> bool:
        """Goes back to ``offset``. Returns False if the partition is not assigned to this member."""
        run = self._runs.get(partition)
        if run is not None:
            run.rewind(offset)
        return run is not None

    def next(self, partition: P) -> int:
        return self._runs[partition].next

    def nexts(self) -> dict[P, int]:
        """Returns ``next`` of each partition."""
        return dict(zip(self._runs, map(_NEXT, self._runs.values()), strict=True))

    def to_store(self) -> dict[P, int]:
        """Returns the positions that are not stored."""
        return {partition: run.position for partition, run in self._runs.items() if run.position != run.stored}

    def stored(self, positions: Mapping[P, int]) -> None:
        """Notes that these positions are stored. A partition that has moved on meanwhile must be stored again."""
        for partition, position in positions.items():
            if partition in self._runs:
                self._runs[partition].stored = position

    def not_stored(self, partition: P) -> None:
        """Notes that storing has failed, so that the position is stored again."""
        if partition in self._runs:
            self._runs[partition].stored = None
