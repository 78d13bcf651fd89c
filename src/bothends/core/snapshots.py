"""Parses PostgreSQL snapshots (text ``xmin:xmax:xip,xip``; manual, 9.27.10) and determines which transactions they see."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple, Self

from bothends.core.lanes import LANES, lane
from bothends.core.relay_rules import OutboxLaneGroupCursor


class PostgresqlSnapshot(NamedTuple):
    """A PostgreSQL snapshot. It sees a transaction whose id is below ``xmax`` and not in ``running``."""

    xmin: int
    xmax: int
    running: frozenset[int]

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parses a snapshot in PostgreSQL's form ``xmin:xmax:xip,xip``. Raises ValueError for any other text."""
        xmin, xmax, running = text.split(":")
        return cls(int(xmin), int(xmax), frozenset(int(xid) for xid in running.split(",") if xid))

    def sees(self, xid: int) -> bool:
        return xid < self.xmin or (xid < self.xmax and xid not in self.running)

    def includes(self, other: PostgresqlSnapshot) -> bool:
        """Whether every transaction that ``other`` sees is seen here too."""
        if self.xmax < other.xmax:
            return False
        return not any(other.sees(xid) for xid in self.running)

    def ended_since(self, earlier: PostgresqlSnapshot) -> list[tuple[int, int]]:
        """Returns the transactions that are seen here and not by ``earlier``, as ranges of ids: (first, last)."""
        ranges = [(xid, xid) for xid in sorted(earlier.running) if self.sees(xid)]
        first = earlier.xmax
        for unseen in (*sorted(xid for xid in self.running if xid >= first), self.xmax):
            if first < unseen:
                ranges.append((first, unseen - 1))
            first = unseen + 1
        return ranges


def covers(streams: Sequence[OutboxLaneGroupCursor]) -> Callable[[int, int, bytes | None], bool]:
    """Returns a function of (seq, xid, key) that says whether the cursors of these streams have already passed that outbox
    row."""
    cursors = [(stream.lanes, stream.hwm, PostgresqlSnapshot.parse(stream.snapshot)) for stream in streams]
    newest = max((snapshot.xmax for _, _, snapshot in cursors), default=0)
    highest = max((hwm for _, hwm, _ in cursors), default=0)

    def covered(seq: int, xid: int, key: bytes | None) -> bool:
        if seq > highest or xid >= newest:  # true for nearly every row, and saves computing its lane
            return False
        lane_bit = 1 << (lane(key) if key is not None else seq % LANES)
        return any(seq <= hwm and snapshot.sees(xid) for lanes, hwm, snapshot in cursors if lanes & lane_bit)

    return covered
