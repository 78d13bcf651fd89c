"""Decides which thread handles which message, and whether it may commit. This is a pure state machine: it has no lock, reads no
clock and never waits. ``in_flight_lock.py`` puts the lock around it.

**Two fences.** A run may *begin* only while its partitions are assigned to this worker. Once it has begun, it may *commit*
without them: the partition's next owner reads that message before later ones of its key, and the inbox lets only one run
commit. The next owner holds the message back, but only to avoid duplicate work (``dispatcher.py``).

**A work item is moved, never copied.** It can be taken from its thread between ``enter`` and ``leave``, and at no other time.
Whichever of ``leave`` and ``time_out`` gets the lock first wins. If that is ``leave``, the run counts, even if its deadline has
passed. If it is ``time_out``, the whole work item goes to a new thread, and the old thread can commit nothing.

    reader or poll thread   assign ─▶ take_in ─┐      clock thread   time_out ─▶ a new thread            ┌─▶ acknowledge
                                               ▼                        ▲                                │
    handler thread                 hand_out ─▶ name_records ─▶ begin ─▶ enter ─▶ leave ─▶ may_commit ─▶ settle
"""

import enum
import heapq
import math
from collections.abc import Callable, Collection, Container, Iterable, Sequence, Set
from dataclasses import replace
from itertools import groupby
from operator import attrgetter
from typing import Literal

from bothends.brokers.contract import Partition
from bothends.engine.handling.transactions.crash_suspects import Name
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.engine.worker.dispatcher import SOON_S, KeyOrderDispatcher, SerialOrParallelChooser
from bothends.engine.worker.fetch_limits import FetchBufferLimiter, QueuePrefetchSizer, size_of
from bothends.engine.worker.outcome_counts import OutcomeCounts
from bothends.engine.worker.priority_bands import PriorityDispatcher
from bothends.engine.worker.work import DispatchKey, HandlerWorkItem, InFlightRecord, TimedOutWorkItem, WorkStall
from bothends.message import Record, RecordPosition
from bothends.stores.common.sessions import Session
from bothends.stores.inbox_types import BlockedKeyLease
from bothends.stores.rows import OrderingKey

_LEASES_MAX = 64
"""The maximum number of leased keys, unless there are more slots than that."""
_AHEAD_SLOTS = 32
"""Full batches are fetched ahead for at most this many slots."""
_OVERDUE = 2
"""A work item is overdue after this many times its expected duration. A retry is overdue at once, because it is unknown how
many messages are parked behind it."""
_SLOW_CHECK_S, _SLOW_CHECK_IN_BACKLOG_S, _BACKLOG_S = 0.01, 0.05, 0.25
"""Seconds between two checks for slow slots. Checks are less frequent while CPU-bound handlers have a backlog of more than
``_BACKLOG_S``, because each check takes the interpreter from them."""
_TOPIC_AND_PARTITION = attrgetter("origin.topic", "origin.partition")
_NAMELESS: Name = ("", "")
_FAILED_OVER = "the database has failed over or was restarted"
_ASSIGNMENT, _SIZE = attrgetter("partition", "assignment"), attrgetter("size")

Pause = Literal["operator", "full", "stopping"]
"""Why no new records are taken in: an operator has paused the consumer, the limit of parked messages is reached, or the
worker is stopping. During an operator's pause, no run begins either."""


class WorkerPhase(enum.IntEnum):
    """The lifecycle phases of a worker, in the order in which it goes through them."""

    RUNNING = 0
    STOPPING = 1
    """No new work is handed out."""
    HALTED = 2
    """The stop timeout has expired. No user code may begin, and nothing may be committed."""


class InFlightTracker:
    """Tracks a consumer's records from the poll to their acknowledgement, and hands them to *slots*. A slot handles one work
    item at a time.

    With ``acknowledged_first``, records are acknowledged before they run. No other group member gets them
    then, so they stay with this worker even if their partition is revoked. With ``positions_in_database`` the consumer's
    positions are stored in the handlers' database, and a failover rolls them back with it. With ``soon_s`` the records come
    from queues, and only as many are fetched as will run in about that time. With ``bands`` these are the consumer's topics in
    order of priority. Times are seconds of one monotonic clock.
    """

    def __init__(
        self,
        threads: int,
        batch_max: int,
        *,
        acknowledged_first: bool = False,
        coroutines: bool = False,
        positions_in_database: bool = False,
        soon_s: float | None = None,
        bands: Sequence[str] = (),
    ) -> None:
        self.phase = WorkerPhase.RUNNING
        self.has_news = False
        """Whether work may be ready, the phase has changed, or ``needs_poll`` is set. ``HandlerRunScheduler`` resets both
        flags."""
        self.needs_poll = False
        """Whether partitions must be paused or resumed, or more messages may be taken from a queue."""
        self.must_rejoin = False
        """Whether the worker must join its group anew, and read from the stored positions."""
        self.leaves_work_to_others = False
        """Whether all slots are in long runs while another worker is free. ``ConsumerGroupBusyNotifier`` sets it."""
        self.stuck_call: WorkStall | None = None
        """Set while an abandoned thread is stuck in a ``ctx.once`` call. ``AbandonedThreadWatcher`` sets it."""
        self.overdue_run: WorkStall | None = None
        """Set while any run is a minute past its timeout. ``OverdueRunWatcher`` sets it."""
        self.slot_count = threads
        self.counts = OutcomeCounts()
        self._acknowledged_first = acknowledged_first
        self._positions_in_database = positions_in_database
        self._server: str | None = None
        self._bands = PriorityDispatcher(bands, threads) if bands else None
        self._dispatcher = KeyOrderDispatcher() if self._bands is None else self._bands
        self._concurrency = SerialOrParallelChooser(coroutines=coroutines, singly=batch_max == 1)
        self.prefetch = None if soon_s is None else QueuePrefetchSizer(soon_s)
        self._has_backlog = False
        """Whether records waited at the last ``has_lasting_backlog``, and no new ones have found the queue empty since."""
        records_max = 4 * max(batch_max * min(threads, _AHEAD_SLOTS), threads)
        # With priorities, a thread that finds no urgent record takes a less urgent one. So each partition must be allowed
        # enough records to occupy all threads.
        self._fetched = FetchBufferLimiter(records_max, records_max if bands else 2 * batch_max)
        self._vacant_slots = list(range(threads))
        """A heap of the slots without work."""
        self._working_slots: dict[int, HandlerWorkItem] = {}
        self._quick_slots: dict[int, HandlerWorkItem] = {}
        """The working slots that are not *slow*. A slot is slow once its work item has made no progress, or has been overdue,
        for ``SOON_S``. Another thread may then start beside it."""
        self._coroutines = coroutines
        self._assignment = 0
        """The number of the newest assignment."""
        self._checked_assignment = -1
        """The newest assignment whose messages may run."""
        self._owned: dict[Partition, int] = {}
        self._paused: set[Partition] = set()
        self._pauses: set[Pause] = set()
        self._operator_pause_read_at_s = -math.inf
        self._paused_topics: Collection[str] = ()
        self._stuck_reason: WorkStall | None = None
        self._abandoned_sessions: list[Session] = []
        self._markers_to_void: list[int] = []
        self._settled: list[InFlightRecord] = []
        self._leases: dict[OrderingKey, BlockedKeyLease] = {}
        self._claimed_elsewhere: Set[Name] = frozenset()
        self._claimed_here: set[Name] = set()

    def __len__(self) -> int:
        """Returns the number of records taken in and not acknowledged."""
        return len(self._fetched) + len(self._settled)

    @property
    def partitions(self) -> set[Partition]:
        """The partitions that are assigned to this worker."""
        return set(self._owned)

    # The reader or poll thread

    def assign(self, partitions: Iterable[Partition]) -> None:
        """Records that these partitions are assigned to this worker. No record runs until ``mark_checked`` is called for this
        assignment."""
        partitions = list(partitions)
        self._assignment += 1
        self._fetched.forget(partitions)
        for partition in partitions:
            self._owned[partition] = self._assignment
            self._paused.discard(partition)
        # A partition may be assigned again without having been revoked. Its records from the earlier assignment are stale then,
        # and must be neither started nor acknowledged.
        if partitions:
            self._release_revoked_partitions()

    def revoke(self, partitions: Iterable[Partition] | None = None) -> None:
        """Records that these partitions (None: all) now belong to another group member. Their messages in flight are never
        acknowledged."""
        partitions = list(self._owned if partitions is None else partitions)
        self._fetched.forget(partitions)
        for partition in partitions:
            self._owned.pop(partition, None)
            self._paused.discard(partition)
        self._release_revoked_partitions()

    def note_topics_recreated(self, topics: Container[str]) -> None:
        """Records that these topics were deleted and recreated. Work items that have lost a partition of such a topic may no
        longer commit, because no worker will read their messages again to keep the order."""
        for work in self.unsettled_work():
            if not self._owns_partitions(work) and any(partition.topic in topics for partition, _ in work.assignments):
                work.void = "its topic was deleted and created again"

    def needs_partitions(self) -> bool:
        """Returns whether a running work item would be unable to commit if this worker left its group now."""
        works = [work for work in self.unsettled_work() if work.items and self._owns_partitions(work)]
        return not self._acknowledged_first and any(not work.names for work in works)

    def take_rejoin_request(self) -> bool:
        """Returns ``must_rejoin``, and resets it."""
        requested, self.must_rejoin = self.must_rejoin, False
        return requested

    def drop_waiting_records(self, partitions: set[Partition] | None = None) -> None:
        """Drops records of these partitions (None: of all) that no thread has begun."""
        if partitions is not None and self._acknowledged_first:
            return
        self._drop_records(lambda item: partitions is None or item.partition in partitions)

    def has_records(self, partitions: set[Partition] | None = None) -> bool:
        """Returns whether records of these partitions (None: of any) run or wait."""
        return any(partitions is None or item.partition in partitions for item in self._dispatcher)

    def pause(self, why: Pause, on: bool) -> None:
        """Sets or clears one reason for not fetching new records."""
        if on != (why in self._pauses):
            self._pauses ^= {why}
            self.has_news = self.needs_poll = True

    def note_operator_pause(self, paused: bool, read_at_s: float) -> None:
        """Applies a reading of the operator's pause, unless a later one is known. Fetched records keep their places during a
        pause. Leased keys are given up, so that operators can change them."""
        if read_at_s >= self._operator_pause_read_at_s:
            self._operator_pause_read_at_s = read_at_s
            self.pause("operator", paused)
            if paused:
                self.drop_waiting_keys()

    def pause_topics(self, topics: Collection[str]) -> None:
        """Stops taking in records of these topics, since they would only wait for a limit."""
        if topics != self._paused_topics:
            self._paused_topics = topics
            self.has_news = self.needs_poll = True

    def set_stuck(self, why: WorkStall | None) -> None:
        """Stops handing out work because too many abandoned threads are stuck. ``None`` resumes it."""
        self._stuck_reason = why
        self.has_news = self.needs_poll = True
        if why:
            self.drop_waiting_keys()

    def drop_waiting_keys(self) -> None:
        """Stops renewing the leases of keys that no thread has started on, so that they expire and other workers can retry
        those keys."""
        while self._dispatcher.leases:
            self._end_lease(self._dispatcher.leases.pop())

    def choose_partitions_to_pause_and_resume(self) -> tuple[list[Partition], list[Partition]]:
        """Returns the partitions to pause, because their records pile up or none are taken in, and those to resume."""
        all_closed = bool(self._pauses or self._stuck_reason)
        owned = self._owned
        paused = self._paused
        pause = []
        resume = []
        for partition in owned if all_closed or paused or self._paused_topics else self._fetched:
            closed = all_closed or partition.topic in self._paused_topics
            fill = self._fetched.fill_ratio(partition, len(owned))
            if partition not in paused:
                if fill >= 1 or closed:
                    pause.append(partition)
            # Resume only at half of the limit, so that a partition is not paused and resumed with every record.
            elif not closed and fill <= 0.5:
                resume.append(partition)
        if pause or resume:
            paused.update(pause)
            paused.difference_update(resume)
        return pause, resume

    def is_reading(self) -> bool:
        """Returns whether this worker has partitions, and has paused none."""
        return bool(self._owned) and not (self._paused or self._pauses or self._stuck_reason)

    def has_full_partition(self) -> bool:
        """Returns whether a partition is paused until its records have run."""
        return not self._paused.isdisjoint(self._fetched)

    def count_records_to_fetch(self, now_s: float, *, for_one_thread: bool = False) -> int:
        """Returns how many records the next poll may fetch. The result can be zero only for queues."""
        most = self._fetched.max_records_to_poll()
        if self.prefetch is None:
            return most
        if self._bands is not None:
            return min(most, sum(self.count_records_to_fetch_by_band(now_s, for_one_thread=for_one_thread).values()))
        ahead = self.prefetch.count_messages_to_prefetch(now_s)
        waiting = self._dispatcher.waiting
        idle = len(self._vacant_slots)
        # While retries are waiting, threads go from one retry to the next, and let a record run only if it is already here.
        # Count those threads as idle, or nothing would be fetched.
        if self._dispatcher.leases:
            idle += sum(work.lease is not None for work in self.unsettled_work())
        if for_one_thread:
            most = min(most, max(1, ahead // self.slot_count))
        # Refill only when half of the prefetched records are used up. That makes fewer and fuller requests, and requests are
        # billed.
        wanted = idle + ahead - waiting if waiting <= ahead // 2 else 0
        return min(most, wanted if wanted >= idle else idle - self._dispatcher.count_ready_keys(idle))

    def count_records_to_fetch_by_band(self, now_s: float, *, for_one_thread: bool = False) -> dict[str, int]:
        """Returns how many records to fetch from the queue of each priority; empty if the consumer has no such queues. Lower
        priorities take no capacity from higher ones. One record of each is always prefetched, because a queue answers too late
        for a thread that has just become free."""
        if self._bands is None or self.prefetch is None:
            return {}
        ahead = self.prefetch.count_messages_to_prefetch(now_s)
        idle = len(self._vacant_slots)
        waiting = 0
        limits = {}
        most = max(1, ahead // self.slot_count) if for_one_thread else idle + ahead
        for band, (topic, waiting_in_band) in enumerate(zip(self._bands.topics, self._bands.waiting_by_band(), strict=True)):
            waiting += waiting_in_band
            wanted = idle + ahead - waiting if waiting <= ahead // 2 else 0
            without_work = idle - self._bands.count_ready_keys(idle, band + 1)
            limits[topic] = max(min(most, max(wanted, without_work)), 0 if waiting_in_band else 1)
        return limits

    def find_oldest_band_record(self) -> Record | None:
        """Returns the oldest of the first records of each priority, or None if there is none or the consumer has no priorities.
        A priority that falls behind is seldom fetched from, but one of its records is always here."""
        heads = () if self._bands is None else (item.record for item in self._bands.first_record_of_each_band())
        return min((record for record in heads if record.timestamp_ms > 0), key=attrgetter("timestamp_ms"), default=None)

    def take_in(self, records: Sequence[Record], keys: Iterable[DispatchKey | None]) -> None:
        """Queues fetched records. Records with the same entry in ``keys`` run in order. Drops records of partitions that belong
        to other group members."""
        items: list[InFlightRecord] = []
        keys = iter(keys)
        for (topic, number), partition_records in groupby(records, _TOPIC_AND_PARTITION):
            partition = Partition(topic, number)
            assignment = self._owned.get(partition, -1)
            # Build the items even if the partition is not assigned, so that ``keys`` stays aligned with the records.
            taken = [InFlightRecord(record, partition, assignment, next(keys), size_of(record)) for record in partition_records]
            if assignment >= 0:
                self._fetched.add(partition, *map(_SIZE, taken))
                items += taken
        self._has_backlog = self._has_backlog and self._dispatcher.waiting > 0
        self._dispatcher.add(items)
        self._note_waiting_work()

    def acknowledge(self) -> list[RecordPosition]:
        """Returns the positions of settled records that still belong to this worker, each once."""
        settled, self._settled = self._settled, []
        return [item.record.origin for item in settled]

    def is_idle(self) -> bool:
        """Returns whether there is nothing to do. Records that wait for the end of an operator's pause do not count."""
        has_records = self._settled if "operator" in self._pauses else len(self)
        return not (has_records or self._working_slots or self._dispatcher.leases)

    def has_settled(self) -> bool:
        return bool(self._settled)

    # The clock thread

    def time_out(self, now_s: float, left_s: Callable[[HandlerWorkItem], float] = lambda _: 0.0) -> list[TimedOutWorkItem]:
        """Takes the work item away from each thread whose user code has run past its deadline, and returns these items. The
        caller must start a new thread for each.

        Also marks slow slots, so it must be called at ``slow_check_at_s`` too. ``left_s`` returns the extra seconds that a work
        item is granted after its deadline.
        """
        timed_out = []
        # Coroutines enforce their own timeout, so for them only the check for slow slots is needed.
        for index, old in list((self._quick_slots if self._coroutines else self._working_slots).items()):
            # Waiting for a connection does not count towards the timeout, unless the worker is being halted.
            if old.waits_since_s is not None and self.phase is not WorkerPhase.HALTED:
                continue
            if index in self._quick_slots:
                # Each handler call sets a new deadline, so a changed deadline shows that the batch is making progress.
                if old.seen[0] != old.deadline_s:
                    old.seen = old.deadline_s, now_s
                due_s = old.began_s + _OVERDUE * self._concurrency.estimate_s(len(old.items))
                if now_s - min(old.seen[1], due_s) >= SOON_S:
                    del self._quick_slots[index]
                    self._note_waiting_work()
            # Only a thread that is inside user code can lose its work item. Otherwise it might be about to commit.
            if not old.culprits or old.deadline_s > now_s:
                continue
            if (more_s := left_s(old)) > 0:
                old.deadline_s = now_s + more_s
            else:
                # The new thread gets a copy, and the old object is marked as taken for good. When the old thread returns from
                # the handler, ``leave`` sees that mark, and the thread ends without committing.
                new = replace(
                    old, culprits=(), deadline_s=math.inf, waits_since_s=None, effects=set(), stall=None, session=None
                )
                self._working_slots[index] = new
                if index in self._quick_slots:
                    self._quick_slots[index] = new
                old.taken = True
                timed_out.append(TimedOutWorkItem(new, old.culprits, old.session))
                self._abandoned_sessions += filter(None, [old.session])
        return timed_out

    def next_deadline_s(self) -> float:
        """Returns when ``time_out`` must be called for the handlers that run now."""
        works = () if self._coroutines else self.unsettled_work()
        return min((work.deadline_s for work in works if work.culprits and work.waits_since_s is None), default=math.inf)

    def slow_check_at_s(self, now_s: float) -> float:
        """Returns when ``time_out`` must next check for slow slots. That is needed only while waiting work is kept from a free
        slot because a busy slot is expected to finish soon."""
        if not (self._vacant_slots and self._has_waiting_work()) or self._choose_free_slot() is not None:
            return math.inf
        concurrency = self._concurrency
        computes = concurrency.is_single_threaded and len(self._quick_slots) == len(self._working_slots)
        has_backlog = computes and concurrency.estimate_s(self._dispatcher.waiting) > _BACKLOG_S
        return now_s + (_SLOW_CHECK_IN_BACKLOG_S if has_backlog else _SLOW_CHECK_S)

    def has_free_slot(self) -> bool:
        """Returns whether a slot could take work now. May be called without the lock."""
        return bool(self._vacant_slots) and self._stuck_reason is None

    def latest_begin_s(self) -> float:
        """Returns the time since which every slot has been busy with its current run, or infinity if any slot is not in a run.
        Stuck threads count as runs that began long ago."""
        if self._stuck_reason is not None:
            return -math.inf
        works = self.unsettled_work()
        is_full = not self._vacant_slots and all(work.begun for work in works)
        return max(work.began_s for work in works) if is_full else math.inf

    def has_ready_work(self) -> bool:
        return self._dispatcher.has_ready()

    def stop(self) -> None:
        """Hands out no more work. Records that no thread has begun are left to the other members of the group."""
        self.phase = max(self.phase, WorkerPhase.STOPPING)
        self.has_news = True
        self.drop_waiting_records()

    def halt(self) -> list[TimedOutWorkItem]:
        """Ends the grace period of a stop. Every running handler times out at once, and their work items are returned."""
        self.phase = WorkerPhase.HALTED
        self.stop()
        return self.time_out(math.inf)

    def unsettled_work(self) -> list[HandlerWorkItem]:
        return list(self._working_slots.values())

    # Handler threads

    def next_slot(self) -> int | None:
        """Returns the index of the slot that should get the next work item, or None if no work may start now."""
        # After a new assignment nothing starts until the other workers' start markers have been read. Otherwise a crash suspect
        # could run without isolation, or a message that still runs elsewhere could run twice.
        is_checked = self._checked_assignment == self._assignment
        if self.phase is not WorkerPhase.RUNNING or not is_checked or self._stuck_reason is not None:
            return None
        # Records that are already acknowledged are handed out during a pause too, and their slot parks them.
        if "operator" in self._pauses and not self._acknowledged_first:
            return None
        index = self._choose_free_slot() if self._has_waiting_work() else None
        return index if index is not None and self._dispatcher.has_ready() else None

    def hand_out(self, index: int, most: int, now_s: float) -> HandlerWorkItem | None:
        """Returns the next work item for a slot: a leased key, or at most ``most`` records. Returns None if there is none for
        it now."""
        if self.next_slot() != index:
            return None
        free = 1 if self._concurrency.is_single_threaded else len(self._vacant_slots)
        if lease := self._dispatcher.next_lease(now_s):
            work = HandlerWorkItem(index, lease=lease)
        elif items := self._dispatcher.next_records(most, now_s, free, self._concurrency.is_soon_done):
            work = HandlerWorkItem(index, items, assignments=frozenset(map(_ASSIGNMENT, items)))
        else:
            return None
        heapq.heappop(self._vacant_slots)
        self._working_slots[index] = self._quick_slots[index] = work
        work.began_s, work.seen = now_s, (math.inf, now_s)
        self._dispatcher.lock_keys(work)
        self._note_waiting_work()
        self._note_room_for_queue_messages(now_s)
        return work

    def shorten_work(self, work: HandlerWorkItem, count: int) -> list[InFlightRecord]:
        """Reduces a work item to its first ``count`` records, and requeues the others. Returns the records that the thread is
        likely to get next, which stay in the queue."""
        if count < len(work.items):
            was_owned = self._owns_partitions(work)
            self._dispatcher.unlock_keys(work)
            self._assign_records(work, work.items[:count])
            # The partition was revoked while the batch was being decoded. The requeued records are the new owner's.
            if not was_owned:
                self._drop_revoked_records()
        return self._dispatcher.peek_next_records(count) if len(self._working_slots) == 1 else []

    def name_records(self, work: HandlerWorkItem, names: Sequence[Name], *, has_inbox: bool = True) -> Sequence[int]:
        """Stores the inbox names (source, id) of a work item's records, unless one has no id. Requeues the records that an
        earlier run has claimed, with the later records of their keys. Returns the indexes of the remaining records."""
        runnable: Sequence[int] = range(len(names))
        if (self._claimed_elsewhere or self._claimed_here) and self._owns_partitions(work):
            self._dispatcher.unlock_keys(work)
            runnable = self._dispatcher.hold_back(work.items, names, self._is_claimed)
            names = [names[index] for index in runnable]
            self._assign_records(work, [work.items[index] for index in runnable])
        # Having names is what lets a run commit after its partition is revoked. That is safe only if the inbox will recognise
        # every one of these messages when the next owner reads them.
        if has_inbox and _NAMELESS not in names and self._owns_partitions(work):
            work.names = names
        return runnable

    def _assign_records(self, work: HandlerWorkItem, items: Sequence[InFlightRecord]) -> None:
        """Sets the records of a work item and locks their keys. Its previous keys must have been unlocked."""
        work.items = items
        work.assignments = frozenset(map(_ASSIGNMENT, items))
        self._dispatcher.lock_keys(work)
        self._note_waiting_work()

    def may_begin(self, work: HandlerWorkItem) -> bool:
        """Returns whether a handler may be called for this work item. This is the first fence."""
        is_open = self._stuck_reason is None and "operator" not in self._pauses
        return is_open and self._owns_partitions(work) and self.may_commit(work)

    def begin(self, work: HandlerWorkItem) -> bool:
        """Marks the work item as begun before a handler is called. Returns False if no handler may be called."""
        if not self.may_begin(work):
            return False
        work.begun = True
        return True

    def enter(self, work: HandlerWorkItem, culprits: Sequence[Delivery], deadline_s: float) -> bool:
        """Records that user code is about to run for the messages ``culprits``, and sets its deadline. Returns False if it must
        not run: the worker is halted, so no timeout would follow, or too many threads are already stuck."""
        if self.phase is WorkerPhase.HALTED or self._stuck_reason is not None:
            return False
        work.culprits = culprits
        work.deadline_s = deadline_s
        return True

    def leave(self, work: HandlerWorkItem) -> bool:
        """Records that the user code has returned. Returns False if the work item has timed out and was given to another
        thread."""
        work.culprits = ()
        return not work.taken

    def may_commit(self, work: HandlerWorkItem) -> bool:
        """Returns whether the work item's transaction may be committed. This is the second fence."""
        return self.reason_not_to_commit(work) is None

    def reason_not_to_commit(self, work: HandlerWorkItem) -> str | None:
        """Returns why the work must not be committed, or None if it may be."""
        if work.taken:
            return "a handler has run longer than timeout_s"
        if self.phase is WorkerPhase.HALTED:
            return "the process is stopping, and stop_timeout_s has elapsed"
        # A voided work item reports its reason. Any other may commit if it still has its partitions, or if it has begun and the
        # inbox knows all of its messages; ``void`` is None then.
        if work.void is not None or (work.begun and work.names) or self._owns_partitions(work):
            return work.void
        if work.begun:
            return "its partition was revoked, and a message of its transaction has no inbox row"
        return "its partition was revoked"

    def must_cancel(self, work: HandlerWorkItem) -> bool:
        """Returns whether the work item's coroutine should be cancelled now, because it can no longer commit. Cancelling a
        ``ctx.once`` call would leave its outcome unknown, so such a call may continue until the stop timeout expires."""
        may_go_on = work.is_given_up or (work.effects and self.phase is not WorkerPhase.HALTED)
        return not (may_go_on or self.may_commit(work))

    def settle(self, work: HandlerWorkItem, done: Sequence[InFlightRecord], now_s: float, cpu_s: float = 0.0) -> None:
        """Finishes a work item and frees its slot. The ``done`` records are committed and may be acknowledged; the others run
        again. ``cpu_s`` is the CPU time that its thread used."""
        assert self._working_slots[work.thread] is work
        del self._working_slots[work.thread]
        self._quick_slots.pop(work.thread, None)
        heapq.heappush(self._vacant_slots, work.thread)
        self.has_news = True
        if not work.items and work.lease is None:  # all of its records were requeued
            return
        if self.prefetch is not None and work.lease is None:
            self.prefetch.note_batch(len(done), work.began_s, now_s)
        self._concurrency.note_batch(len(work.items), work.began_s, now_s, cpu_s)
        if self._bands is not None:
            self._bands.note_work_time(work, work.began_s, now_s)
        self._dispatcher.unlock_keys(work, done)
        self._note_settled(done)
        self._note_room_for_queue_messages(now_s)
        # The work item could not delete its start marker. Have the maintenance thread void it, or its messages would become
        # crash suspects although no crash interrupted them.
        if work.transaction is not None and work.transaction.marker.id is not None:
            self._markers_to_void.append(work.transaction.marker.id)
        # The partition was revoked during the run. If it has been assigned again since, the redelivered records were held back
        # for this run, and may go on now.
        if not self._owns_partitions(work):
            self._claimed_here.difference_update(work.names)
            self._dispatcher.release_unclaimed(self._is_claimed)
            if len(done) < len(work.items):
                self._drop_revoked_records()
        if work.lease is not None:
            self._end_lease(work.lease)

    def _note_settled(self, done: Sequence[InFlightRecord]) -> None:
        for (partition, assignment), group in groupby(done, _ASSIGNMENT):
            # Acknowledge a record only under the assignment with which it came. After a revoke, the position belongs to the
            # partition's new owner.
            if self._owned.get(partition) == assignment:
                self._settled += (items := list(group))
                self._fetched.remove(partition, *map(_SIZE, items))
                self.needs_poll |= partition in self._paused and self._fetched.fill_ratio(partition, len(self._owned)) <= 0.5

    def _note_room_for_queue_messages(self, now_s: float) -> None:
        """Requests a poll if more messages may be taken from a queue, or none is waiting. A poll also sends the
        acknowledgements, and a queue withholds a key's next message until the previous one is acknowledged."""
        if self.prefetch is not None and (not self._dispatcher.waiting or self.count_records_to_fetch(now_s) > 0):
            self.has_news = self.needs_poll = True

    def end_connection_wait(self, work: HandlerWorkItem, now_s: float) -> None:
        """Ends a work item's wait for a connection, whether or not it got one, and postpones its deadline by the time it
        waited."""
        since_s, work.waits_since_s = work.waits_since_s, None
        if since_s is not None:
            work.deadline_s += now_s - since_s
            work.began_s += now_s - since_s
            work.seen = work.deadline_s, now_s

    def should_give_back(self, work: HandlerWorkItem) -> bool:
        """Returns whether a work item that has not run or written anything should be given back instead of waiting for a
        connection, because the worker is stopping or the item may no longer begin."""
        is_untouched = not work.begun and (work.transaction is None or work.transaction.marker.id is None)
        is_acknowledged = self._acknowledged_first and bool(work.items)  # no other group member would get these records
        return is_untouched and not is_acknowledged and (self.phase is not WorkerPhase.RUNNING or not self.may_begin(work))

    def note_server(self, work: HandlerWorkItem, server: str, first: str | None = None) -> None:
        """Records which database server the work item's new connection has reached, and handles a failover.

        A different server may lack the latest commits, so messages that were read after those commits must not run ahead of
        them. That voids the messages already read for a leased key, and with ``positions_in_database`` all records. ``first``
        is the server that any consumer of this process reached first.
        """
        self._server = self._server or first
        has_read = work.lease is not None and work.transaction is not None and work.transaction.deliveries
        if work.server not in (None, server) and has_read:
            work.void = _FAILED_OVER
        if self._server not in (None, server) and self._positions_in_database:
            for other in self.unsettled_work():
                if other.items:
                    other.void = _FAILED_OVER
            self.revoke()
            self.must_rejoin = self.has_news = self.needs_poll = True
        self._server = work.server = server

    def _is_claimed(self, name: Name) -> bool:
        return name in self._claimed_elsewhere or name in self._claimed_here

    def _end_lease(self, lease: BlockedKeyLease) -> None:
        # Otherwise the key was leased again between the thread's COMMIT and now, and the new lease must be kept.
        if self._leases.get(lease.key) is lease:
            del self._leases[lease.key]

    def _owns_partitions(self, work: HandlerWorkItem) -> bool:
        return self._acknowledged_first or self._owned.items() >= work.assignments

    def _release_revoked_partitions(self) -> None:
        """Drops the waiting and unacknowledged records of revoked partitions. Work items that are still running claim their
        messages, because the partition may be assigned to this worker again and deliver them a second time."""
        self._drop_revoked_records()
        self._settled = [item for item in self._settled if self._owned.get(item.partition) == item.assignment]
        for work in self.unsettled_work():
            if not self._owns_partitions(work):
                self._claimed_here.update(work.names)

    def _drop_revoked_records(self) -> None:
        """Drops the waiting records whose partition was taken away."""
        if not self._acknowledged_first:
            self._drop_records(lambda item: self._owned.get(item.partition) != item.assignment)

    def _drop_records(self, is_gone: Callable[[InFlightRecord], bool]) -> None:
        self._dispatcher.drop(is_gone)
        # A dropped record may have been held back. Its key is unlocked now, so that key's retry may begin.
        self._note_waiting_work()

    def _choose_free_slot(self) -> int | None:
        """Returns the lowest free slot, so that a light load needs only one thread. Returns None if a lower slot is working in
        single-threaded mode, or will soon have handled everything, because fewer transactions cost less. Slow slots are
        ignored."""
        if not self._vacant_slots:
            return None
        first = self._vacant_slots[0]
        concurrency = self._concurrency
        waiting = self._dispatcher.waiting
        may_be_soon = not self._dispatcher.leases and concurrency.is_soon_done(waiting)
        if first and (concurrency.is_single_threaded or may_be_soon):
            for index, work in self._quick_slots.items():
                if index < first and (concurrency.is_single_threaded or concurrency.is_soon_done(len(work.items) + waiting)):
                    return None
        return first

    def _has_waiting_work(self) -> bool:
        return bool(self._dispatcher.waiting or self._dispatcher.leases)

    def _note_waiting_work(self) -> None:
        self.has_news = self.has_news or self._has_waiting_work()

    # The host's threads: heartbeat and maintenance

    def unchecked_assignment(self) -> int | None:
        """Returns the assignment whose messages wait for ``mark_checked``, or None."""
        assignment = self._assignment
        return assignment if assignment != self._checked_assignment else None

    def mark_checked(self, assignment: int) -> None:
        """Lets the messages of this assignment run. The start markers of other workers must have been read after it."""
        self._checked_assignment = assignment
        self.has_news = True

    def set_claims_of_others(self, names: Set[Name]) -> None:
        """Sets the messages that other workers are running now. Records that were held back for any other message are
        released."""
        self._claimed_elsewhere = names
        self._dispatcher.release_unclaimed(self._is_claimed)
        self._fetched.claimed = len(names)
        self._note_waiting_work()

    def waits_for_other_workers(self) -> bool:
        """Returns whether a record is held back because another worker is running its message. ``set_claims_of_others``
        releases it."""
        return not self._claimed_elsewhere.isdisjoint(self._dispatcher.held_back_names())

    def has_lasting_backlog(self) -> bool:
        """Returns whether records have been waiting for a thread the whole time since the last call.

        With a queue broker, the backlog of slow handlers stays in the queue. There it also counts as a backlog if no slot is
        free, unless the slots are only busy with retries and the polls between them fetch nothing.
        """
        had_backlog, self._has_backlog = self._has_backlog, self._dispatcher.waiting > 0
        is_busy = not self._vacant_slots and (len(self) > 0 or not self._dispatcher.leases)
        return (had_backlog and self._has_backlog) or (self.prefetch is not None and is_busy)

    def count_keys_to_lease(self) -> int:
        """Returns how many more keys may be leased now."""
        closed = self.phase is not WorkerPhase.RUNNING or self._stuck_reason is not None or "operator" in self._pauses
        return 0 if closed or self.leaves_work_to_others else max(_LEASES_MAX, self.slot_count) - len(self._leases)

    def take_in_key(self, lease: BlockedKeyLease) -> None:
        """Queues a leased key whose retry is due."""
        # The worker got stuck or was paused after ``count_keys_to_lease``. Let the lease expire, as ``drop_waiting_keys`` does.
        if self._stuck_reason is not None or "operator" in self._pauses:
            return
        self._leases[lease.key] = lease
        self._dispatcher.leases.append(lease)
        self._note_waiting_work()

    def take_abandoned_sessions(self) -> list[Session]:
        """Returns and forgets the database sessions of the threads whose work item has timed out."""
        taken, self._abandoned_sessions = self._abandoned_sessions, []
        return taken

    def take_markers_to_void(self) -> list[int]:
        """Returns and forgets the start markers that finished work items could not delete. After ``halt`` it also returns those
        of unfinished work items. They must be voided, or their messages would become crash suspects."""
        taken, self._markers_to_void = self._markers_to_void, []
        works = self.unsettled_work() if self.phase is WorkerPhase.HALTED else []
        markers = [work.transaction.marker.id for work in works if work.transaction is not None and not work.is_given_up]
        return taken + [marker for marker in markers if marker is not None]

    def leases(self) -> tuple[BlockedKeyLease, ...]:
        return tuple(self._leases.values())

    def stalls(self) -> list[WorkStall]:
        stalls = self._stuck_reason, self.stuck_call, self.overdue_run, *(work.stall for work in self.unsettled_work())
        return list(filter(None, stalls))
