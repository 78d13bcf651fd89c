"""Limits the records that a worker has fetched and not finished."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from bothends.brokers.contract import Partition
from bothends.message import Record

BYTES_MAX = 32 * 1024 * 1024
"""The maximum total size of fetched records over all partitions. The last poll may exceed it."""
_POLL_MAX = 500
_RECORD_BYTES = 64 * 1024
"""Expected size of a record before any was fetched."""
_WEIGHT = 0.2
"""Weight of the newest record in the average size."""


class FetchBufferLimits:
    """Counts the fetched, unfinished records and their bytes per partition, to decide how many more may be fetched.
    ``records_max`` applies to all partitions together, but each partition may always have ``partition_max``."""

    def __init__(self, records_max: int, partition_max: int) -> None:
        self.claimed = 0
        """The number of messages that other workers are running. Their records may wait here for a long time, so the limit is
        raised by that number."""
        self._records_max = records_max
        self._partition_max = partition_max
        self._records: dict[Partition, int] = {}
        self._bytes: dict[Partition, int] = {}
        self._mean_record_bytes = float(_RECORD_BYTES)

    def __len__(self) -> int:
        return sum(self._records.values())

    def __iter__(self) -> Iterator[Partition]:
        """Yields the partitions that have records."""
        return iter(self._records)

    def add(self, partition: Partition, *sizes: int) -> None:
        self._records[partition] = self._records.get(partition, 0) + len(sizes)
        self._bytes[partition] = self._bytes.get(partition, 0) + sum(sizes)
        for size in sizes:
            self._mean_record_bytes += _WEIGHT * (size - self._mean_record_bytes)

    def remove(self, partition: Partition, *sizes: int) -> None:
        left = self._records.get(partition, 0) - len(sizes)
        if left > 0:
            self._records[partition] = left
            self._bytes[partition] -= sum(sizes)
        else:
            self.forget([partition])

    def forget(self, partitions: Iterable[Partition]) -> None:
        """Drops the counts of partitions that were taken away or assigned again."""
        for partition in partitions:
            self._records.pop(partition, None)
            self._bytes.pop(partition, None)

    def max_records_to_poll(self) -> int:
        """Returns how many records may be fetched now."""
        free_bytes = BYTES_MAX - sum(self._bytes.values())
        return max(1, min(_POLL_MAX, int(free_bytes / max(1.0, self._mean_record_bytes))))

    def fill_ratio(self, partition: Partition, partitions: int) -> float:
        """Returns how full a partition's buffer is, given that ``partitions`` partitions share the limits. The partition must
        be paused at 1, and may be resumed at 0.5."""
        if partition not in self._records:
            return 0.0
        records = max(self._partition_max, self._records_max // partitions)
        return max((self._records[partition] - self.claimed) / records, self._bytes[partition] * partitions / BYTES_MAX)


def size_of(record: Record) -> int:
    """Returns the bytes of a record's body, key and headers."""
    size = len(record.value or b"") + len(record.key or b"")
    for name, value in record.headers:
        size += len(name) + len(value)
    return size
