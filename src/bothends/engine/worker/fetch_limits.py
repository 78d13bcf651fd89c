"""Limits the records that a worker has fetched and not finished, and how many it takes from queues in advance."""

import math
from collections import deque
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
SOON_S = 1.0
"""Seconds of work that a worker takes ahead."""
ANSWER_S = 5.0
"""The seconds that a queue may need to deliver a waiting message, including the time to connect."""
_FRESH_S = 30.0
"""A message that is older than this many seconds comes from a backlog. The value is well below the time that the verifier waits
on queues."""


class FetchBufferLimiter:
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


class QueuePrefetchSizer:
    """Decides how many messages to prefetch from a queue, by counting those that were recently handled quickly. It does not
    extrapolate, because after one quick message the next hundred may be slow. Under a backlog the count doubles with each
    request. Times are seconds of one monotonic clock.

    A queue counts each fetch as a delivery, and may move a message out after a few deliveries, even if it never ran. A fetched
    message is also hidden from all other workers. So a worker takes one message for each free thread, plus as many as it has
    just handled quickly.
    """

    def __init__(self, soon_s: float) -> None:
        self.soon_s = soon_s
        self.is_quick = True
        """Whether the latest batch has taken at most ``soon_s``."""
        self._batches: deque[tuple[float, int]] = deque()
        """End and size of the quick batches within the last ``soon_s``."""
        self._messages = 0
        self._had_backlog = False
        self._slow_ended_s = -math.inf

    def note_message_age(self, age_s: float) -> None:
        """Notes for how long the latest message has waited in its queue."""
        self._had_backlog = age_s > _FRESH_S

    def expects_more(self, now_s: float) -> bool:
        """Returns whether an empty poll may only mean that the next message of a backlog is still on its way. That happens only
        with slow handlers, because quick ones prefetch."""
        return self._had_backlog and now_s < self._slow_ended_s + ANSWER_S

    def time_to_finish_taken_s(self) -> float:
        """Returns the seconds within which the prefetched messages should have begun to run. Returns 0 if handlers are slow."""
        return 2 * self.soon_s if self.is_quick else 0.0

    def note_batch(self, messages: int, began_s: float, now_s: float) -> None:
        self.is_quick = now_s - began_s <= self.soon_s
        if self.is_quick:
            self._batches.append((now_s, messages))
            self._messages += messages
        else:
            self._slow_ended_s = now_s

    def count_messages_to_prefetch(self, now_s: float) -> int:
        """Returns how many messages may wait for a thread."""
        while self._batches and self._batches[0][0] < now_s - self.soon_s:
            self._messages -= self._batches.popleft()[1]
        return self._messages
