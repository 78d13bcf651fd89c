"""Tracks which messages a worker has in flight, which thread has each, and whether they still belong to this worker.

    assign ─▶ take_in ─▶ hand_out ─▶ (a thread runs them) ─▶ settle ─▶ acknowledge
                 │                                             └─▶ what did not run is handed out again
                 └─▶ give_up, expire: the partition is another member's now

The poll thread assigns, takes in, acknowledges and expires; worker threads are handed work and settle it; the maintenance
thread adds keys whose retry is due. Every method may be called while the others run.
"""

from __future__ import annotations

import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from itertools import chain, groupby, islice
from operator import attrgetter
from typing import Literal

from msgspec import Struct

from bothends.brokers.contract import Partition
from bothends.message import Record, RecordPosition
from bothends.stores.inbox_types import Lease
from bothends.stores.rows import OrderingKey

__all__ = ["SOON_S", "DispatchKey", "Dispatcher", "FetchedRecords", "InFlight", "Item"]

DispatchKey = tuple[str, bytes]
"""(topic, key). Messages of a partition that have the same value must run in order."""
SOON_S = 0.02
_FIRST_S = SOON_S
"""Seconds that a message is expected to take before any was handled. With so many, each thread gets one message."""
_LOOK_S = 0.2
_TURN_S = 0.1
"""Seconds for which a thread runs one partition's records while those of other partitions wait."""
BYTES_MAX = 32 * 1024 * 1024
"""Most bytes of records over all partitions. One more poll may exceed it."""
_POLL_MAX = 500
_RECORD_BYTES = 64 * 1024
"""Expected size of a record before any was fetched."""
_WEIGHT = 0.2
"""Weight of the newest record in the average size, and of the newest batch in the average time of a message."""

Halt = Literal["paused", "full", "stopping"]
"""Why no new records are taken in: an operator has paused the consumer, the limit of parked messages is reached, or the
worker is stopping."""


class Item(Struct, frozen=True, eq=False):
    """A record in flight. ``assignment`` is the number of the assignment of its partition under which it came."""

    record: Record
    partition: Partition
    assignment: int
    key: DispatchKey | None
    """The key within which the record must keep its order."""
    size: int


_PLACE = attrgetter("origin.topic", "origin.partition")
_ASSIGNMENT, _SIZE = attrgetter("partition", "assignment"), attrgetter("size")


class _Thread:
    """The work of one worker thread."""

    __slots__ = ("changed", "keys", "queue", "running", "turn")

    def __init__(self) -> None:
        self.changed = threading.Condition()
        self.queue: deque[Item] = deque()
        self.keys: deque[Lease] = deque()
        self.running: frozenset[tuple[Partition, int]] = frozenset()
        """The partitions, with their assignments, of the records that the thread runs."""
        self.turn: tuple[Partition, float] | None = None
        """The partition at the head of the queue, and since when it is there. None after the queue was empty."""

    def take(self, most: int, now_s: float) -> list[Item]:
        """Takes the next records. A poll may bring hundreds of records of one partition, so partitions take turns: one that
        has had its time goes behind the others. The order within a partition never changes."""
        head = self.queue[0].partition
        if self.turn is None or self.turn[0] != head:
            self.turn = head, now_s
        elif now_s - self.turn[1] > _TURN_S:
            waiting: defaultdict[Partition, list[Item]] = defaultdict(list)
            for item in self.queue:
                waiting[item.partition].append(item)
            first, *others = waiting.values()
            self.queue = deque(chain(*others, first))
            self.turn = self.queue[0].partition, now_s
        return [self.queue.popleft() for _ in range(min(most, len(self.queue)))]


class InFlight:
    """``key_of`` returns the key of a record. With ``acknowledged_first`` (``at_most_once``) records are acknowledged
    before they run. No other member gets them then, so they stay with this worker even if their partition is taken away."""

    def __init__(
        self, threads: int, batch_max: int, key_of: Callable[[Record], DispatchKey | None], *, acknowledged_first: bool = False,
    ) -> None:
        self._key_of, self._acknowledged_first = key_of, acknowledged_first
        self._dispatcher = Dispatcher(threads)
        self._fetched = FetchedRecords(4 * batch_max * threads, 2 * batch_max)
        self._threads = [_Thread() for _ in range(threads)]
        self._assignment = 0
        """The number of the newest assignment."""
        self._checked = -1
        """The newest assignment whose messages may run."""
        self._owned: dict[Partition, int] = {}
        self._paused: set[Partition] = set()
        self._halts: set[Halt] = set()
        self._settled: deque[Sequence[Item]] = deque()
        self._leases: dict[OrderingKey, Lease] = {}
        self._lock = threading.Lock()

    def __len__(self) -> int:
        """Returns the number of records taken in and not acknowledged."""
        return len(self._fetched)

    @property
    def partitions(self) -> set[Partition]:
        """The partitions that are assigned to this worker."""
        return set(self._owned)

    # Partitions

    def assign(self, partitions: Iterable[Partition]) -> None:
        """Notes that these partitions are assigned to this worker. Their records wait until ``checked`` names this
        assignment."""
        partitions = list(partitions)
        self._assignment += 1
        self._fetched.forget(partitions)
        for partition in partitions:
            self._owned[partition] = self._assignment
            self._paused.discard(partition)

    def expire(self, partitions: Iterable[Partition] | None = None) -> None:
        """Notes that these partitions (None: all) belong to another member. Their messages in flight are never
        acknowledged."""
        partitions = list(self._owned if partitions is None else partitions)
        self._fetched.forget(partitions)
        for partition in partitions:
            self._owned.pop(partition, None)
            self._paused.discard(partition)

    def unchecked(self) -> int | None:
        """Returns the assignment whose messages wait for ``checked``, or None."""
        assignment = self._assignment
        return assignment if assignment != self._checked else None

    def checked(self, assignment: int) -> None:
        """Lets the messages of this assignment run. The start markers that dead workers left must have been read after
        it."""
        self._checked = assignment
        self.wake()

    def halt(self, why: Halt, on: bool) -> None:
        """Stops taking in new records for this reason, or ends that reason."""
        if on:
            self._halts.add(why)
        else:
            self._halts.discard(why)

    def balance(self) -> tuple[list[Partition], list[Partition]]:
        """Returns the partitions to pause, because their records pile up or all are halted, and those to resume."""
        halted, owned, paused = bool(self._halts), self._owned, self._paused
        pause, resume = [], []
        for partition in owned:
            fill = self._fetched.fill(partition, len(owned))
            if partition not in paused:
                if fill >= 1 or halted:
                    pause.append(partition)
            elif not halted and fill <= 0.5:
                resume.append(partition)
        if pause or resume:
            paused.update(pause)
            paused.difference_update(resume)
        return pause, resume

    # Records

    def room(self) -> int:
        """Returns how many records the next poll may fetch."""
        return self._fetched.poll_max()

    def take_in(self, records: Sequence[Record]) -> None:
        """Gives each record to a thread, the same one for all records of a key. Drops records of partitions that belong
        to other members."""
        items: list[Item] = []
        key_of = self._key_of if len(self._threads) > 1 else None  # one thread keeps the order of each partition
        for (topic, number), run in groupby(records, _PLACE):
            partition = Partition(topic, number)
            if (assignment := self._owned.get(partition)) is not None:
                taken = [Item(one, partition, assignment, key_of(one) if key_of else None, _size_of(one)) for one in run]
                self._fetched.add(partition, *map(_SIZE, taken))
                items += taken
        shares: defaultdict[int, list[Item]] = defaultdict(list)
        for index, item in zip(self._dispatcher.dispatch([item.key for item in items], time.monotonic()), items, strict=True):
            shares[index].append(item)
        for index, share in shares.items():
            thread = self._threads[index]
            with thread.changed:
                if not thread.queue:
                    thread.turn = None
                thread.queue.extend(share)
                thread.changed.notify_all()

    def acknowledge(self) -> list[RecordPosition]:
        """Returns the positions of settled records that still belong to this worker, each once."""
        found: list[RecordPosition] = []
        while self._settled:
            for (partition, assignment), run in groupby(self._settled.popleft(), _ASSIGNMENT):
                if self._owned.get(partition) == assignment:
                    items = list(run)
                    self._fetched.done(partition, *map(_SIZE, items))
                    found += [item.record.origin for item in items]
        return found

    def give_up(self, partitions: set[Partition] | None = None) -> None:
        """Drops records of these partitions (None: of all) that no thread has begun."""
        if partitions is not None and self._acknowledged_first:
            return
        for index, thread in enumerate(self._threads):
            with thread.changed:
                gone = [item for item in thread.queue if partitions is None or item.partition in partitions]
                if gone:
                    kept = [item for item in thread.queue if partitions is not None and item.partition not in partitions]
                    thread.queue.clear()
                    thread.queue.extend(kept)
            self._dispatcher.leave(index, [item.key for item in gone])

    def busy(self, partitions: set[Partition] | None = None) -> list[int]:
        """Returns the threads on which records of these partitions (None: of any) run or wait."""
        found = []
        for index, thread in enumerate(self._threads):
            with thread.changed:
                there = {partition for partition, _ in thread.running} | {item.partition for item in thread.queue}
            if there if partitions is None else there & partitions:
                found.append(index)
        return found

    # Keys whose retry is due

    def take_in_key(self, lease: Lease) -> None:
        """Gives a leased key to the thread that has its messages in flight, or to any."""
        with self._lock:
            self._leases[lease.key] = lease
        thread = self._threads[self._dispatcher.dispatch([(lease.key.topic, lease.key.key)], time.monotonic())[0]]
        with thread.changed:
            thread.keys.append(lease)
            thread.changed.notify_all()

    def leases(self) -> list[Lease]:
        """Returns the leases of the keys in flight. They have to be renewed."""
        with self._lock:
            return list(self._leases.values())

    # Worker threads

    def hand_out(self, index: int, most: int, over: Callable[[], bool]) -> Lease | list[Item] | None:
        """Waits for the next work of a thread and returns it: a key, or at most ``most`` records. Returns None as soon as
        ``over()`` is true."""
        thread = self._threads[index]
        with thread.changed:
            while not over():
                if self._checked != self._assignment or not (thread.keys or thread.queue):
                    thread.changed.wait(_LOOK_S)
                    continue
                if thread.keys:
                    self._dispatcher.begin(index, time.monotonic())
                    return thread.keys.popleft()
                items = self._still_owned(index, thread.take(most, time.monotonic()))
                if items:
                    thread.running = frozenset(map(_ASSIGNMENT, items))
                    self._dispatcher.begin(index, time.monotonic())
                    return items
            return None

    def queued(self, index: int, most: int) -> list[Item]:
        """Returns the records that the thread is likely to get next. They stay in its queue."""
        thread = self._threads[index]
        with thread.changed:
            return list(islice(thread.queue, most))

    def hand_back(self, index: int, items: Sequence[Item], kept: Sequence[Item]) -> None:
        """Takes ``items`` back from a thread, as its next work. The thread only runs ``kept`` now."""
        thread = self._threads[index]
        with thread.changed:
            thread.queue.extendleft(reversed(items))
            thread.running = frozenset(map(_ASSIGNMENT, kept))

    def lost(self, index: int) -> bool:
        """Returns whether the thread must not commit, since a partition of its work was taken away."""
        owned = self._owned
        return not self._acknowledged_first and any(owned.get(p) != number for p, number in self._threads[index].running)

    def settle(self, index: int, done: Sequence[Item], again: Sequence[Item] = ()) -> None:
        """Ends the thread's work. ``done`` is committed and may be acknowledged; ``again`` is the thread's next work."""
        self._dispatcher.end(index, time.monotonic(), len(done) + len(again))
        self._settled.append(done)
        self._dispatcher.leave(index, [item.key for item in done])
        self.hand_back(index, self._still_owned(index, again), ())

    def settle_key(self, index: int, lease: Lease) -> None:
        """Ends the thread's work on a leased key."""
        self._dispatcher.end(index, time.monotonic(), 0)
        self._dispatcher.leave(index, [(lease.key.topic, lease.key.key)])
        with self._lock:
            if self._leases.get(lease.key) is lease:  # else the key was leased again since the thread's COMMIT
                del self._leases[lease.key]

    def wake(self) -> None:
        """Wakes the threads that wait for work, so that they look again whether they should end."""
        for thread in self._threads:
            with thread.changed:
                thread.changed.notify_all()

    def _still_owned(self, index: int, items: Sequence[Item]) -> list[Item]:
        """Returns the records that may run. Drops those whose partition was taken away."""
        if self._acknowledged_first:
            return list(items)
        owned = self._owned
        kept = [item for item in items if owned.get(item.partition) == item.assignment]
        if len(kept) < len(items):
            staying = set(kept)  # the poll thread may have taken more partitions away by now
            self._dispatcher.leave(index, [item.key for item in items if item not in staying])
        return kept


class FetchedRecords:
    """Counts the records that a worker has fetched and not finished, and limits their number and bytes. Used by the poll
    thread only. ``records_max`` is for all partitions together, but each may have ``partition_max``. Sizes are bytes."""

    def __init__(self, records_max: int, partition_max: int) -> None:
        self._records_max, self._partition_max = records_max, partition_max
        self._records: dict[Partition, int] = {}
        self._bytes: dict[Partition, int] = {}
        self._record_bytes = float(_RECORD_BYTES)

    def __len__(self) -> int:
        return sum(self._records.values())

    def add(self, partition: Partition, *sizes: int) -> None:
        self._records[partition] = self._records.get(partition, 0) + len(sizes)
        self._bytes[partition] = self._bytes.get(partition, 0) + sum(sizes)
        for size in sizes:
            self._record_bytes += _WEIGHT * (size - self._record_bytes)

    def done(self, partition: Partition, *sizes: int) -> None:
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

    def poll_max(self) -> int:
        """Returns how many records may be fetched now."""
        room = BYTES_MAX - sum(self._bytes.values())
        return max(1, min(_POLL_MAX, int(room / max(1.0, self._record_bytes))))

    def fill(self, partition: Partition, partitions: int) -> float:
        """Returns how full one of ``partitions`` partitions is. It must pause at 1, and may go on at 0.5."""
        if partition not in self._records:
            return 0.0
        records = max(self._partition_max, self._records_max // partitions)
        return max(self._records[partition] / records, self._bytes[partition] * partitions / BYTES_MAX)


def _size_of(record: Record) -> int:
    """Returns the bytes of a record's body, key and headers."""
    size = len(record.value or b"") + len(record.key or b"")
    for name, value in record.headers:
        size += len(name) + len(value)
    return size


class Dispatcher:
    """Chooses the worker thread for each message. Messages of one key that are in flight are on one thread, which keeps them in
    order. Any other message goes to the first thread that will soon be done with its work. So quick handlers fill the batches
    of one thread, which saves transactions, and slow handlers use all threads.

    ``now_s`` must always be the time of the same monotonic clock. Any thread may call the methods."""

    def __init__(self, threads: int) -> None:
        self._keys: dict[DispatchKey, list[int]] = {}  # thread, messages on it
        self._loads = [0] * threads
        self._since: list[float | None] = [None] * threads
        self._cost_s = _FIRST_S
        self._lock = threading.Lock()

    def dispatch(self, keys: Sequence[DispatchKey | None], now_s: float) -> list[int]:
        """Chooses the threads for more messages, given by their keys (None if one has none). A message counts for its thread
        until ``leave``."""
        threads, several = [], len(self._loads) > 1
        with self._lock:
            for key in keys:
                found = self._keys.get(key) if key is not None else None
                if found is None:
                    thread = self._choose(now_s) if several else 0
                    if key is not None:
                        self._keys[key] = [thread, 1]
                else:
                    thread = found[0]
                    found[1] += 1
                self._loads[thread] += 1
                threads.append(thread)
        return threads

    def leave(self, thread: int, keys: Sequence[DispatchKey | None]) -> None:
        """Removes one message per key from the thread's load. Call it when a message is done, postponed or dropped."""
        with self._lock:
            self._loads[thread] -= len(keys)
            for key in keys:
                if key is not None and (found := self._keys.get(key)) is not None:
                    found[1] -= 1
                    if not found[1]:
                        del self._keys[key]

    def begin(self, thread: int, now_s: float) -> None:
        """Notes that the thread begins a batch."""
        self._since[thread] = now_s

    def end(self, thread: int, now_s: float, messages: int) -> None:
        """Notes that the thread's batch has ended, committed or not."""
        with self._lock:
            began_s, self._since[thread] = self._since[thread], None
            if began_s is not None and messages:
                self._cost_s += _WEIGHT * ((now_s - began_s) / messages - self._cost_s)

    def _choose(self, now_s: float) -> int:
        best, best_rank = 0, (True, 1 << 62)
        for thread, load in enumerate(self._loads):
            since = self._since[thread]
            late = since is not None and now_s - since > SOON_S
            if not load or (not late and (load + 1) * self._cost_s <= SOON_S):
                return thread
            rank = (late, load)
            if rank < best_rank:
                best, best_rank = thread, rank
        return best
