"""Tracks which position of a partition may be stored, although records are finished in any order.

A stored position says that every record before it is done. Records are given to the worker in the order of the log, but
are settled in any order, so the position must only move past records that are all settled. Offsets may have gaps
(transaction markers, compaction, retention), so only the offsets that were handed out count.
"""

from collections import deque
from collections.abc import Hashable, Iterator, Mapping
from operator import attrgetter, lt

_IN_FLIGHT, _NEXT = attrgetter("_in_flight"), attrgetter("next")

UNSETTLED_MAX = 100_000
"""Most records that one member of a consumer group may have in flight, over all its partitions."""


class PartitionOffsetTracker:
    """Tracks one partition: its records in flight, oldest first, and the position up to which all are settled.

    ``position`` must only grow, except by ``rewind``. Every record in flight must have an offset of at least
    ``position``, and the oldest of them must not be settled.
    """

    __slots__ = ("_in_flight", "_settled", "next", "position", "stored")

    def __init__(self, position: int) -> None:
        self.position = position
        """The position that may be stored. All records before it are settled."""
        self.stored: int | None = position
        """The position that was last stored, or None if storing it has failed."""
        self.next = position
        """The lowest offset that may be handed out next."""
        self._in_flight: deque[int] = deque()
        self._settled: set[int] = set()

    def __len__(self) -> int:
        return len(self._in_flight)

    def hand_out(self, *offsets: int) -> None:
        """Records that the records at ``offsets`` are now in flight at the worker. Raises ValueError unless the offsets
        increase within the partition."""
        if not offsets:
            return
        if offsets[0] < self.next or not all(map(lt, offsets, offsets[1:], strict=False)):
            raise ValueError(f"an offset from {offsets[0]} on was handed out before; the next one is at least {self.next}")
        self._in_flight.extend(offsets)
        self.next = offsets[-1] + 1

    def settle(self, *offsets: int) -> None:
        """Marks the records at ``offsets`` as done, and advances ``position`` up to the oldest record that is still in flight.
        Ignores offsets that are unknown or already settled."""
        in_flight = self._in_flight
        settled = self._settled
        if not in_flight:
            return
        # Fast path: the worker settles exactly the records in flight, in order, so none needs to be remembered.
        if not settled and len(offsets) == len(in_flight) and offsets == tuple(in_flight):
            self.position = in_flight[-1] + 1
            in_flight.clear()
            return
        first = in_flight[0]
        end = self.next
        # Ignore offsets outside the range in flight. After a rewind, a late settle can name an offset that will be handed out
        # again. If it were remembered, the position would later pass that record before it has been handled again.
        settled.update([offset for offset in offsets if first <= offset < end])
        # Advance only over the settled records at the front. If 6 is done while 5 still runs, storing position 7 would skip
        # record 5 after a crash.
        while in_flight and in_flight[0] in settled:
            head = in_flight.popleft()
            settled.remove(head)
            self.position = head + 1
        if not in_flight:
            # Any offsets that remain lie in a gap of the log and were never handed out, so the loop above would never remove
            # them.
            settled.clear()

    def rewind(self, offset: int) -> None:
        """Rewinds the partition, so that records from ``offset`` on are handed out again. Earlier records stay in flight."""
        while self._in_flight and self._in_flight[-1] >= offset:
            self._in_flight.pop()
        # Records from ``offset`` on will be delivered again, so forget that they were settled. Otherwise the position could
        # pass them while their second delivery is still in flight.
        self._settled = {settled for settled in self._settled if settled < offset}
        # An older record may still be in flight, so the position must not jump forward to ``offset``.
        self.position = min(self.position, offset)
        self.next = offset


class OffsetTracker[P: Hashable]:
    """Tracks all partitions of one member of a consumer group, and which of their positions are still to be stored."""

    def __init__(self, unsettled_max: int = UNSETTLED_MAX) -> None:
        self._runs: dict[P, PartitionOffsetTracker] = {}
        self._unsettled_max = unsettled_max

    def __contains__(self, partition: P) -> bool:
        return partition in self._runs

    def __len__(self) -> int:
        return len(self._runs)

    def __iter__(self) -> Iterator[P]:
        return iter(self._runs)

    @property
    def room(self) -> int:
        """How many more records may be handed out before the limit on records in flight is reached. Never negative."""
        return max(0, self._unsettled_max - sum(map(len, map(_IN_FLIGHT, self._runs.values()))))

    def begin(self, partition: P, position: int) -> None:
        """Begins to track a partition that was assigned to this member. Forgets what is left of an earlier assignment."""
        self._runs[partition] = PartitionOffsetTracker(position)

    def end(self, partition: P) -> None:
        """Stops tracking a partition. Settling its records has no effect any more."""
        self._runs.pop(partition, None)

    def hand_out(self, partition: P, *offsets: int) -> None:
        self._runs[partition].hand_out(*offsets)

    def settle(self, partition: P, *offsets: int) -> None:
        tracked = self._runs.get(partition)
        # The partition may have been taken away while its records were being handled. Settling them then has no effect.
        if tracked is not None:
            tracked.settle(*offsets)

    def rewind(self, partition: P, offset: int) -> bool:
        """Rewinds a partition, so that its records from ``offset`` on are handed out again. Returns False if the partition is
        not assigned to this member."""
        tracked = self._runs.get(partition)
        if tracked is not None:
            tracked.rewind(offset)
        return tracked is not None

    def next(self, partition: P) -> int:
        return self._runs[partition].next

    def nexts(self) -> dict[P, int]:
        """Returns, for each partition, the lowest offset that may be handed out next."""
        return dict(zip(self._runs, map(_NEXT, self._runs.values()), strict=True))

    def to_store(self) -> dict[P, int]:
        """Returns the position of each partition whose current position has not been stored yet."""
        return {partition: tracked.position for partition, tracked in self._runs.items() if tracked.position != tracked.stored}

    def stored(self, positions: Mapping[P, int]) -> None:
        """Records that these positions were stored. A partition that has advanced in the meantime must be stored again."""
        for partition, position in positions.items():
            if partition in self._runs:
                self._runs[partition].stored = position

    def not_stored(self, partition: P) -> None:
        """Records that storing a partition's position has failed, so that ``to_store`` returns it again."""
        if partition in self._runs:
            self._runs[partition].stored = None
