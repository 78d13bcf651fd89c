"""Chooses the records that a handler thread runs next, and whether a consumer's handlers use one thread or all of them."""

from bisect import bisect
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, count, islice

from bothends.brokers.contract import Partition
from bothends.engine.handling.transactions.crash_suspects import Name
from bothends.engine.worker.work import DispatchKey, HandlerWorkItem, InFlightRecord
from bothends.stores.inbox_types import BlockedKeyLease

_TURN_S = 0.1
"""Seconds for which one partition's records run while those of other partitions wait."""
_SHARES_MAX = 16
"""When a thread's share of the keys is computed, records are examined for at most this many batches."""
RETRIES_S = 1.0
"""Seconds for which retries may go first while new records wait. Without a limit, keys that fail forever and are always due
would starve the records."""
SOON_S = 0.02
"""Seconds for which a message may wait behind others while a thread is free."""
_CPU_BOUND, _CPU_BOUND_ON_A_LOOP = 0.4, 0.6
"""The share of one core from which work counts as CPU-bound. If a single thread uses less, more threads are added. If all
threads together use more, a single thread is tried. The threshold is higher for coroutines, because switching between them
costs less."""
_CPU_BOUND_UNBATCHED = 0.75
"""The CPU-bound threshold when each message has its own transaction. The thread then waits for three more answers from the
database, one of them from the disk, and those waits are long enough for other threads to use."""
_WINDOW_S, _WINDOW_MAX_S = 0.2, 6.4
"""Seconds between decisions. The period with all threads doubles each time a single thread turns out to be waiting again."""
_DIPS, _DIPS_AFTER_SLOWDOWN = 5, 32
"""The number of decisions for which half of the CPU-bound threshold is enough to stay single-threaded. The first is granted
after a single thread was CPU-bound, because a relay in the same process takes the interpreter now and then. The second is
granted after all threads were slower than one. Decisions are counted instead of seconds, so that idle time does not use them
up."""
_IO_BOUND = 0.005
"""Handlers that use the CPU for less than this share of their time count as I/O-bound. Hundreds of them can occupy a core, but
a single one would achieve little."""
_WEIGHT = 0.2
"""Weight of the newest batch in the average time of a message."""


class KeyOrderDispatcher:
    """Chooses the next records for a consumer's handler threads, preserving the order within each key.

    All threads share one queue. A record stays at its position until it is done, and its key is *locked* while it runs: no
    other thread gets records of that key. So a key runs in order, and can move to another thread as soon as none of its records
    is running.

    A message is *claimed* while a run that began under an earlier partition assignment may still commit it, in this worker or
    another. Its record is *held back*: it locks its key as if it were running, but no thread has it.

    A search for ready records *sets aside* those whose key is locked, until that key is free. So a search takes no longer with
    a thousand running keys than with four.

    ``now_s`` must always come from the same monotonic clock.
    """

    def __init__(self) -> None:
        self.leases: deque[BlockedKeyLease] = deque()
        """The leased keys whose retry is due. They go before new records, unless those have waited for longer than
        ``RETRIES_S``."""
        self._retries_first_since_s: float | None = None
        """Since when retries have gone before records that could have run."""
        self._queue: OrderedDict[InFlightRecord, int] = OrderedDict()
        """Each record with its rank. Ranks rise along the queue."""
        self._ranks = count()
        self._candidates: list[InFlightRecord] = []
        """The records that are not set aside, by rank."""
        self._set_aside: defaultdict[DispatchKey | InFlightRecord, list[InFlightRecord]] = defaultdict(list)
        """The records that are set aside, by their key. A record without a key serves as its own key."""
        self._running: set[InFlightRecord] = set()
        self._locked_keys: set[DispatchKey | InFlightRecord] = set()
        self._held_back: dict[InFlightRecord, Name] = {}
        self._favoured_partition: tuple[Partition, float] | None = None
        """The partition whose records run first, and since when."""

    def __iter__(self) -> Iterator[InFlightRecord]:
        """Yields the records that run or wait."""
        return iter(self._queue)

    @property
    def waiting(self) -> int:
        """The number of queued records that have not been handed to a thread."""
        return len(self._queue) - len(self._running)

    @property
    def running(self) -> int:
        """The number of records that have been handed to threads."""
        return len(self._running)

    def is_free(self, lease: BlockedKeyLease) -> bool:
        """Returns whether no record of the leased key is running or held back."""
        return _key_of(lease) not in self._locked_keys

    def add(self, items: Sequence[InFlightRecord]) -> None:
        if not self.waiting:
            self._favoured_partition = None
        self._queue.update(zip(items, self._ranks, strict=False))
        self._candidates += items

    def drop(self, gone: Callable[[InFlightRecord], bool]) -> None:
        """Removes the records for which ``gone`` returns True, except those that a thread is running."""
        self._set_aside.clear()
        for item in [item for item in self._queue if gone(item) and item not in self._running]:
            del self._queue[item]
            if item in self._held_back:
                self._release_held_record(item)
        self._candidates = list(self._queue)

    def next_lease(self, now_s: float) -> BlockedKeyLease | None:
        """Removes and returns the first leased key that is not locked. Returns None if there is none, or if new records have
        waited too long behind retries. The caller must then call ``lock_keys``."""
        lease = next((lease for lease in self.leases if _key_of(lease) not in self._locked_keys), None)
        if lease is None:
            return None
        if not self._find_ready_records(1):
            self._retries_first_since_s = None
        elif self._retries_first_since_s is None:
            self._retries_first_since_s = now_s
        elif now_s - self._retries_first_since_s > RETRIES_S:
            return None
        self.leases.remove(lease)
        return lease

    def next_records(self, most: int, now_s: float, free: int, is_soon_done: Callable[[int], bool]) -> list[InFlightRecord]:
        """Returns at most ``most`` records for one of ``free`` idle threads. The caller must then call ``lock_keys``.

        The thread gets its share of the keys and leaves the rest to the other threads, unless ``is_soon_done`` says that one
        thread will finish all of them quickly.
        """
        self._retries_first_since_s = None
        self._rotate_partitions(now_s)
        ready = self._find_ready_records(most * min(free, _SHARES_MAX))
        if free > 1 and not is_soon_done(len(ready)):
            # Divide by key, not by record. The thread locks every key that it gets, so other threads could not take the
            # remaining records of those keys anyway.
            keys = list(dict.fromkeys(item.key or item for item in ready))
            share = set(keys[: -(-len(keys) // free)])
            ready = [item for item in ready if (item.key or item) in share]
        return ready[:most]

    def has_ready(self) -> bool:
        """Returns whether any waiting record or leased key could run now, because its key is not locked."""
        return any(_key_of(lease) not in self._locked_keys for lease in self.leases) or bool(self._find_ready_records(1))

    def count_ready_keys(self, most: int) -> int:
        """Returns how many threads could begin with the records that wait, up to ``most``."""
        return min(most, len({item.key or item for item in self._find_ready_records(len(self._candidates))})) if most else 0

    def peek_next_records(self, most: int) -> list[InFlightRecord]:
        """Returns the first ``most`` waiting records, without handing them out."""
        return list(islice((item for item in self._queue if item not in self._running), most))

    def lock_keys(self, work: HandlerWorkItem) -> None:
        """Locks the keys of a work item, so that no other thread gets their records."""
        self._running.update(work.items)
        self._locked_keys.update(_keys_of(work))

    def unlock_keys(self, work: HandlerWorkItem, done: Sequence[InFlightRecord] = ()) -> None:
        """Unlocks the keys of a work item, and removes the ``done`` records. Its other records wait at their old positions."""
        self._running.difference_update(work.items)
        self._free_keys(_keys_of(work), done)
        for item in done:
            del self._queue[item]

    # Claims

    def held_back_names(self) -> Iterable[Name]:
        return self._held_back.values()

    def hold_back(
        self, items: Sequence[InFlightRecord], names: Sequence[Name], is_claimed: Callable[[Name], bool]
    ) -> list[int]:
        """Holds back those of the records whose message is claimed by an earlier run. No thread may have the records yet.
        Returns the indexes of the records that may run.

        A claimed record behind a runnable one of the same key waits as usual, until it is the first of its key.
        """
        runnable: list[int] = []
        may_run: dict[DispatchKey | InFlightRecord, bool] = {}
        for index, (item, name) in enumerate(zip(items, names, strict=True)):
            key = item.key or item
            if is_claimed(name):
                # Only the first record of a key is held back. It locks the key, which makes the later ones wait.
                if key not in may_run:
                    self._held_back[item] = name
                    self._locked_keys.add(key)
                may_run[key] = False
            elif may_run.setdefault(key, True):
                runnable.append(index)
        return runnable

    def release_unclaimed(self, is_claimed: Callable[[Name], bool]) -> None:
        for item in [item for item, name in self._held_back.items() if not is_claimed(name)]:
            self._release_held_record(item)

    def _release_held_record(self, item: InFlightRecord) -> None:
        del self._held_back[item]
        self._free_keys([item.key or item])

    # Order

    def _find_ready_records(self, most: int) -> list[InFlightRecord]:
        """Returns the first records whose key is not locked."""
        candidates = self._candidates
        locked = self._locked_keys
        ready: list[InFlightRecord] = []
        seen = 0
        while chunk := candidates[seen : seen + most - len(ready)]:
            seen += len(chunk)
            if not locked:
                return chunk
            for item in chunk:
                key = item.key or item
                if key in locked:
                    self._set_aside[key].append(item)
                else:
                    ready.append(item)
        # Drop the records that were set aside from the candidates, so that the next search does not pass over them again.
        candidates[:seen] = ready
        return ready

    def _free_keys(self, keys: Sequence[DispatchKey | InFlightRecord], done: Sequence[InFlightRecord] = ()) -> None:
        """Unlocks these keys. Their records become candidates again, at their old positions, except those that are ``done``."""
        self._locked_keys.difference_update(keys)
        returning = [item for key in keys for item in self._set_aside.pop(key, ())] if self._set_aside else []
        if returning or done:
            # Only the candidates up to the last affected rank change, so only that prefix is rebuilt.
            rank = self._queue.__getitem__
            end = bisect(self._candidates, max(map(rank, chain(returning, done))), key=rank)
            gone = set(done)
            kept = [item for item in chain(self._candidates[:end], returning) if item not in gone]
            self._candidates[:end] = sorted(kept, key=rank)

    def _rotate_partitions(self, now_s: float) -> None:
        """Moves the partition at the front of the queue behind the others once it has run for ``_TURN_S``. A poll may bring
        hundreds of records of one partition, which would otherwise delay all the others. The order within a partition never
        changes."""
        if not (ready := self._find_ready_records(1)):
            return
        head = ready[0]
        if self._favoured_partition is None or self._favoured_partition[0] != head.partition:
            self._favoured_partition = head.partition, now_s
        elif now_s - self._favoured_partition[1] > _TURN_S:
            by_partition: defaultdict[Partition, list[InFlightRecord]] = defaultdict(list)
            for item in self._queue:
                by_partition[item.partition].append(item)
            first = by_partition.pop(head.partition)
            self._queue = OrderedDict(zip(chain(*by_partition.values(), first), self._ranks, strict=False))
            self._candidates.sort(key=self._queue.__getitem__)
            self._favoured_partition = self._find_ready_records(1)[0].partition, now_s


def _key_of(lease: BlockedKeyLease) -> DispatchKey:
    return lease.key.topic, lease.key.key


def _keys_of(work: HandlerWorkItem) -> list[DispatchKey | InFlightRecord]:
    return [item.key or item for item in work.items] if work.lease is None else [_key_of(work.lease)]


class SerialOrParallelChooser:
    """Decides from the timing of finished batches whether handlers should run on one thread or on several. Until the first
    batch has finished, handlers are assumed to be slow and I/O-bound.

    Python executes one thread at a time. More threads gain only the time in which the first one waits, and each switch between
    threads costs time. Threads that wait for each other look like threads that wait for a server, so whether handlers really
    wait for I/O can be measured only while a single thread works. The waits may also be too short to exploit, which shows only
    after all threads have been tried.
    """

    def __init__(self, *, coroutines: bool = False, singly: bool = False) -> None:
        self.is_single_threaded = False
        """Whether one thread should do all the work."""
        self._cpu_bound_share = _CPU_BOUND_UNBATCHED if singly else _CPU_BOUND_ON_A_LOOP if coroutines else _CPU_BOUND
        self._mean_message_s = SOON_S
        self._parallel_window_s = _WINDOW_S
        self._single_thread_per_s = 0.0
        """The throughput in messages per second that was last measured with a single thread."""
        self._tolerated_dips = 0
        """The number of further decisions at which half of the CPU-bound threshold is enough to stay single-threaded."""
        self._decided_at_s: float | None = None
        self._messages, self._busy_s, self._cpu_s = 0, 0.0, 0.0
        """Totals of the batches since the last decision."""

    def note_batch(self, messages: int, began_s: float, now_s: float, cpu_s: float) -> None:
        """Records a finished batch, for which its thread used ``cpu_s`` of CPU time. Decides on the number of threads once
        enough time has been measured."""
        if messages:
            self._mean_message_s += _WEIGHT * ((now_s - began_s) / messages - self._mean_message_s)
        if self._decided_at_s is None:
            self._decided_at_s = began_s
        # This batch began while all threads were working, so it says nothing about a single thread.
        if self.is_single_threaded and began_s < self._decided_at_s:
            return
        self._messages += messages
        self._busy_s = self._busy_s + now_s - began_s
        self._cpu_s = self._cpu_s + cpu_s
        seconds = self._busy_s if self.is_single_threaded else now_s - self._decided_at_s
        # With several threads, the measuring window must be longer than a batch, because the batches of the other threads are
        # counted only when they end.
        if seconds < (_WINDOW_S if self.is_single_threaded else max(self._parallel_window_s, 2 * (now_s - began_s))):
            return
        self._choose_thread_count(self._messages / seconds, self._cpu_s / seconds)
        self._decided_at_s = now_s
        self._messages, self._busy_s, self._cpu_s = 0, 0.0, 0.0

    def _choose_thread_count(self, per_s: float, share: float) -> None:
        if self.is_single_threaded:
            self.is_single_threaded = share >= self._cpu_bound_share / (2 if self._tolerated_dips else 1)
            self._tolerated_dips = max(self._tolerated_dips - 1, _DIPS if share >= self._cpu_bound_share else 0)
            self._single_thread_per_s = per_s
            self._parallel_window_s = (
                _WINDOW_S / 2 if self.is_single_threaded else min(2 * self._parallel_window_s, _WINDOW_MAX_S)
            )
        elif share >= self._cpu_bound_share and self._cpu_s >= _IO_BOUND * self._busy_s:
            self.is_single_threaded = True
            self._tolerated_dips = _DIPS_AFTER_SLOWDOWN if per_s < self._single_thread_per_s else 0

    def estimate_s(self, messages: int) -> float:
        """Returns the seconds that one thread is expected to need for this many messages."""
        return messages * self._mean_message_s

    def is_soon_done(self, messages: int) -> bool:
        """Returns whether this many messages are so quick that one transaction is better than spreading them over threads."""
        return self.estimate_s(messages) <= SOON_S
