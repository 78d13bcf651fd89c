"""Decides which thread has which message, and whether it may commit it. This is a pure state machine: it has no lock, reads
no clock and never waits. ``in_flight_lock.py`` puts the lock around it.

    reader or poll thread   assign ─▶ take_in ─┐      clock thread   time_out ─▶ a new thread            ┌─▶ acknowledge
                                               ▼                        ▲                                │
    handler thread                 hand_out ─▶ name_records ─▶ begin ─▶ enter ─▶ leave ─▶ may_commit ─▶ settle

**Two fences.** A run may *begin* only while its partitions are this worker's. Once it has begun, it may *commit* without them:
whoever reads a partition next meets that message before later ones of its key, and the inbox admits one run. That reader
waits with the message, but only so that no work is done twice (``dispatcher.py``).

**Work is moved, never copied.** Between ``enter`` and ``leave`` the work can be taken from its thread, and at no other time.
Exactly one of ``leave`` and ``time_out`` wins, whichever gets the lock first. If it is ``leave``, the run counts, even if
its deadline has passed. If it is ``time_out``, the whole work goes to a new thread, and the old one can commit nothing.
"""

from __future__ import annotations

import enum
import heapq
import math
from collections.abc import Callable, Collection, Container, Iterable, Sequence, Set
from dataclasses import replace
from itertools import groupby
from operator import attrgetter
from typing import Literal

from bothends.brokers.contract import Partition
from bothends.handling.transactions.crash_suspects import Name
from bothends.handling.transactions.delivery import Delivery
from bothends.message import Record, RecordPosition
from bothends.stores.common.sessions import Session
from bothends.stores.inbox_types import Lease
from bothends.stores.rows import OrderingKey
from bothends.worker.adaptive_concurrency import SOON_S, AdaptiveConcurrency
from bothends.worker.dispatcher import Dispatcher
from bothends.worker.fetch_limits import FetchedRecords, size_of
from bothends.worker.outcome_counts import OutcomeCounts
from bothends.worker.priority_bands import BandedDispatcher
from bothends.worker.queue_prefetch import QueuePrefetch
from bothends.worker.work import DispatchKey, Item, Stall, TimedOut, Work

__all__ = ["InFlight", "Phase"]

_LEASES_MAX = 64
"""Most leased keys, unless there are more slots."""
_AHEAD_SLOTS = 32
"""Most slots for which whole batches are fetched ahead."""
_OVERDUE = 2
"""Work is overdue after this many times its expected time. A retry is at once: it is unknown how much is parked behind it."""
_SLOW_CHECK_S, _SLOW_CHECK_IN_BACKLOG_S, _BACKLOG_S = 0.01, 0.05, 0.25
"""Seconds between two checks for slow slots. They are rarer while handlers have so much to compute, since each check takes the
interpreter from them."""
_TOPIC_AND_PARTITION = attrgetter("origin.topic", "origin.partition")
_NAMELESS: Name = ("", "")
_FAILED_OVER = "the database has failed over or was restarted"
_ASSIGNMENT, _SIZE = attrgetter("partition", "assignment"), attrgetter("size")

Pause = Literal["operator", "full", "stopping"]
"""Why no new records are taken in: an operator has paused the consumer, the limit of parked messages is reached, or the
worker is stopping."""


class Phase(enum.IntEnum):
    """A worker goes through these in order."""

    RUNNING = 0
    STOPPING = 1
    """No new work is handed out."""
    HALTED = 2
    """The time to stop is over. No user code may begin, and nothing may be committed."""


class InFlight:
    """A *slot* has one work at a time.

    With ``acknowledged_first`` (``at_most_once``) records are acknowledged before they run. No other member gets them
    then, so they stay with this worker even if their partition is taken away. With ``positions_in_database`` the positions are
    in the handlers' database, and go back with it. With ``soon_s`` the records come from queues, and only those are fetched
    that will run in about that time. With ``bands`` these are all topics, and the records of an earlier one go first. Times are
    seconds of one monotonic clock."""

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
        self.phase = Phase.RUNNING
        self.has_news = False
        """Whether work may be ready, the phase has changed, or ``needs_poll`` is set. ``Slots`` resets both."""
        self.needs_poll = False
        """Whether partitions must be paused or resumed, or a queue has room again."""
        self.must_rejoin = False
        """Whether the worker must join its group anew, and read from the stored positions."""
        self.leaves_work_to_others = False
        """Whether all slots are in long runs while another worker is free. ``LoadReporter`` sets it."""
        self.slot_count = threads
        self.counts = OutcomeCounts()
        self._acknowledged_first = acknowledged_first
        self._positions_in_database = positions_in_database
        self._server: str | None = None
        self._bands = BandedDispatcher(bands, threads) if bands else None
        self._dispatcher = Dispatcher() if self._bands is None else self._bands
        self._concurrency = AdaptiveConcurrency(coroutines=coroutines, singly=batch_max == 1)
        self.prefetch = None if soon_s is None else QueuePrefetch(soon_s)
        self._has_backlog = False
        """Whether records waited at the last ``has_lasting_backlog``, and no new ones have found the queue empty since."""
        records_max = 4 * max(batch_max * min(threads, _AHEAD_SLOTS), threads)
        # A thread that finds no urgent record takes another. So each partition must be able to occupy all threads.
        self._fetched = FetchedRecords(records_max, records_max if bands else 2 * batch_max)
        self._vacant_slots = list(range(threads))
        """A heap of the slots without work."""
        self._working_slots: dict[int, Work] = {}
        self._quick_slots: dict[int, Work] = {}
        """The working slots that are not *slow*. A slow one's work has not got on, or has been overdue, for ``SOON_S``. Another
        thread may then work in its stead."""
        self._coroutines = coroutines
        self._assignment = 0
        """The number of the newest assignment."""
        self._checked_assignment = -1
        """The newest assignment whose messages may run."""
        self._owned: dict[Partition, int] = {}
        self._paused: set[Partition] = set()
        self._pauses: set[Pause] = set()
        self._paused_topics: Collection[str] = ()
        self._stuck_reason: Stall | None = None
        self._abandoned_sessions: list[Session] = []
        self._markers_to_void: list[int] = []
        self._settled: list[Item] = []
        self._leases: dict[OrderingKey, Lease] = {}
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
        """Notes that these partitions are assigned to this worker. Their records wait until ``mark_checked`` names this
        assignment."""
        partitions = list(partitions)
        self._assignment += 1
        self._fetched.forget(partitions)
        for partition in partitions:
            self._owned[partition] = self._assignment
            self._paused.discard(partition)
        if partitions:
            self._release_revoked_partitions()

    def revoke(self, partitions: Iterable[Partition] | None = None) -> None:
        """Notes that these partitions (None: all) belong to another member. Their messages in flight are never
        acknowledged."""
        partitions = list(self._owned if partitions is None else partitions)
        self._fetched.forget(partitions)
        for partition in partitions:
            self._owned.pop(partition, None)
            self._paused.discard(partition)
        self._release_revoked_partitions()

    def note_topics_recreated(self, topics: Container[str]) -> None:
        """Notes that these topics were deleted and made anew. No reader will meet their old messages again."""
        for work in self.unsettled_work():
            if not self._owns_partitions(work) and any(partition.topic in topics for partition, _ in work.assignments):
                work.void = "its topic was deleted and made anew"

    def needs_partitions(self) -> bool:
        """Returns whether work would be thrown away if this worker left its group now."""
        works = [work for work in self.unsettled_work() if work.items and self._owns_partitions(work)]
        return not self._acknowledged_first and any(not work.names for work in works)

    def take_rejoin_request(self) -> bool:
        """Returns ``must_rejoin``, and resets it."""
        must, self.must_rejoin = self.must_rejoin, False
        return must

    def drop_waiting_records(self, partitions: set[Partition] | None = None) -> None:
        """Drops records of these partitions (None: of all) that no thread has begun."""
        if partitions is not None and self._acknowledged_first:
            return
        self._drop_records(lambda item: partitions is None or item.partition in partitions)

    def has_records(self, partitions: set[Partition] | None = None) -> bool:
        """Returns whether records of these partitions (None: of any) run or wait."""
        return any(partitions is None or item.partition in partitions for item in self._dispatcher)

    def pause(self, why: Pause, on: bool) -> None:
        """Stops taking in new records for this reason, or ends that reason."""
        if on != (why in self._pauses):
            self._pauses ^= {why}
            self.has_news = self.needs_poll = True

    def pause_topics(self, topics: Collection[str]) -> None:
        """Stops taking in records of these topics, since they would only wait for a limit."""
        if topics != self._paused_topics:
            self._paused_topics = topics
            self.has_news = self.needs_poll = True

    def set_stuck(self, why: Stall | None) -> None:
        """Stops handing out work, because too many abandoned threads are stuck. None ends that."""
        self._stuck_reason = why
        self.has_news = self.needs_poll = True
        if why:
            self.drop_waiting_keys()

    def drop_waiting_keys(self) -> None:
        """Lets the leases expire that no thread has begun, so that other workers can retry their keys."""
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
        """Returns how many records the next poll may fetch. Only on queues can that be none."""
        most = self._fetched.max_records_to_poll()
        if self.prefetch is None:
            return most
        if self._bands is not None:
            return min(most, sum(self.count_records_to_fetch_by_band(now_s, for_one_thread=for_one_thread).values()))
        ahead = self.prefetch.count_messages_to_prefetch(now_s)
        waiting = self._dispatcher.waiting
        idle = len(self._vacant_slots)
        if self._dispatcher.leases:  # threads go from retry to retry, and give a turn only to records that wait here
            idle += sum(work.lease is not None for work in self.unsettled_work())
        if for_one_thread:
            most = min(most, max(1, ahead // self.slot_count))
        wanted = idle + ahead - waiting if waiting <= ahead // 2 else 0  # fewer and fuller requests, which are billed
        return min(most, wanted if wanted >= idle else idle - self._dispatcher.count_ready_keys(idle))

    def count_records_to_fetch_by_band(self, now_s: float, *, for_one_thread: bool = False) -> dict[str, int]:
        """Divides the records to fetch among the queues of bands; is empty for other topics. Lower bands take no room from
        higher ones. One record of each is taken ahead: a queue answers too late for a thread that has just become free."""
        if self._bands is None or self.prefetch is None:
            return {}
        ahead = self.prefetch.count_messages_to_prefetch(now_s)
        idle = len(self._vacant_slots)
        waiting = 0
        rooms = {}
        most = max(1, ahead // self.slot_count) if for_one_thread else idle + ahead
        for band, (topic, own) in enumerate(zip(self._bands.topics, self._bands.waiting_by_band(), strict=True)):
            waiting += own
            wanted = idle + ahead - waiting if waiting <= ahead // 2 else 0
            rooms[topic] = max(min(most, max(wanted, idle - self._bands.count_ready_keys(idle, band + 1))), 0 if own else 1)
        return rooms

    def find_oldest_band_record(self) -> Record | None:
        """A band that falls behind is seldom taken from, but one of its records is always here. None without bands."""
        heads = () if self._bands is None else (item.record for item in self._bands.first_record_of_each_band())
        return min((one for one in heads if one.timestamp_ms > 0), key=attrgetter("timestamp_ms"), default=None)

    def take_in(self, records: Sequence[Record], keys: Iterable[DispatchKey | None]) -> None:
        """Queues records. Those that have the same of ``keys`` run in order. Drops records of partitions that belong to other
        members."""
        items: list[Item] = []
        keys = iter(keys)
        for (topic, number), run in groupby(records, _TOPIC_AND_PARTITION):
            partition = Partition(topic, number)
            assignment = self._owned.get(partition, -1)
            taken = [Item(one, partition, assignment, next(keys), size_of(one)) for one in run]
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
        return not (len(self) or self._working_slots or self._dispatcher.leases)

    def has_settled(self) -> bool:
        return bool(self._settled)

    # The clock thread

    def time_out(self, now_s: float, left_s: Callable[[Work], float] = lambda _: 0.0) -> list[TimedOut]:
        """Takes the work from each thread whose user code has run past its deadline. The caller must start a new thread
        for each. Also notes which threads are slow, so it is due at ``slow_check_at_s`` too. ``left_s`` returns the
        seconds that a work has after its deadline."""
        found = []
        # Coroutines time themselves.
        for index, old in list((self._quick_slots if self._coroutines else self._working_slots).items()):
            if old.waits_since_s is not None and self.phase is not Phase.HALTED:
                continue
            if index in self._quick_slots:
                if old.seen[0] != old.deadline_s:
                    old.seen = old.deadline_s, now_s
                due_s = old.began_s + _OVERDUE * self._concurrency.estimate_s(len(old.items))
                if now_s - min(old.seen[1], due_s) >= SOON_S:
                    del self._quick_slots[index]
                    self._note_waiting_work()
            if not old.culprits or old.deadline_s > now_s:
                continue
            if (more_s := left_s(old)) > 0:
                old.deadline_s = now_s + more_s
            else:
                new = replace(
                    old, culprits=(), deadline_s=math.inf, waits_since_s=None, effects=set(), stall=None, session=None
                )
                self._working_slots[index] = new
                if index in self._quick_slots:
                    self._quick_slots[index] = new
                old.taken = True
                found.append(TimedOut(new, old.culprits, old.session))
                self._abandoned_sessions += filter(None, [old.session])
        return found

    def next_deadline_s(self) -> float:
        """Returns when ``time_out`` must be called for the handlers that run now."""
        works = () if self._coroutines else self.unsettled_work()
        return min((work.deadline_s for work in works if work.culprits and work.waits_since_s is None), default=math.inf)

    def slow_check_at_s(self, now_s: float) -> float:
        """Returns when ``time_out`` must be called because work waits for a slot that may turn out to be slow."""
        if not (self._vacant_slots and self._has_waiting_work()) or self._choose_free_slot() is not None:
            return math.inf
        concurrency = self._concurrency
        computes = concurrency.is_single_threaded and len(self._quick_slots) == len(self._working_slots)
        has_backlog = computes and concurrency.estimate_s(self._dispatcher.waiting) > _BACKLOG_S
        return now_s + (_SLOW_CHECK_IN_BACKLOG_S if has_backlog else _SLOW_CHECK_S)

    def has_free_slot(self) -> bool:
        """May be called without the lock."""
        return bool(self._vacant_slots) and self._stuck_reason is None

    def latest_begin_s(self) -> float:
        """Returns since when all slots have been in their present runs. Infinity if one is in none. Stuck threads count as
        runs that began long ago."""
        if self._stuck_reason is not None:
            return -math.inf
        works = self.unsettled_work()
        is_full = not self._vacant_slots and all(work.begun for work in works)
        return max(work.began_s for work in works) if is_full else math.inf

    def has_ready_work(self) -> bool:
        return self._dispatcher.has_ready()

    def stop(self) -> None:
        """Hands out no more work. Records that no thread has begun are left to the other members of the group."""
        self.phase = max(self.phase, Phase.STOPPING)
        self.has_news = True
        self.drop_waiting_records()

    def halt(self) -> list[TimedOut]:
        """Ends the time to stop, at which every deadline is due."""
        self.phase = Phase.HALTED
        self.stop()
        return self.time_out(math.inf)

    def unsettled_work(self) -> list[Work]:
        return list(self._working_slots.values())

    # Handler threads

    def next_slot(self) -> int | None:
        """Returns the only slot that may get work now, if any is ready."""
        if self.phase is not Phase.RUNNING or self._checked_assignment != self._assignment or self._stuck_reason is not None:
            return None
        index = self._choose_free_slot() if self._has_waiting_work() else None
        return index if index is not None and self._dispatcher.has_ready() else None

    def hand_out(self, index: int, most: int, now_s: float) -> Work | None:
        """Returns the next work of a slot: a key, or at most ``most`` records. Returns None if it has none now."""
        if self.next_slot() != index:
            return None
        free = 1 if self._concurrency.is_single_threaded else len(self._vacant_slots)
        if lease := self._dispatcher.next_lease(now_s):
            work = Work(index, lease=lease)
        elif items := self._dispatcher.next_records(most, now_s, free, self._concurrency.is_soon_done):
            work = Work(index, items, assignments=frozenset(map(_ASSIGNMENT, items)))
        else:
            return None
        heapq.heappop(self._vacant_slots)
        self._working_slots[index] = self._quick_slots[index] = work
        work.began_s, work.seen = now_s, (math.inf, now_s)
        self._dispatcher.lock_keys(work)
        self._note_waiting_work()
        self._note_room_for_queue_messages(now_s)
        return work

    def shorten_work(self, work: Work, count: int) -> list[Item]:
        """Takes back all but the first ``count`` records. Returns the records that the thread is likely to get next; they stay
        in the queue."""
        if count < len(work.items):
            was_owned = self._owns_partitions(work)
            self._dispatcher.unlock_keys(work)
            self._assign_records(work, work.items[:count])
            if not was_owned:
                self._drop_revoked_records()
        return self._dispatcher.peek_next_records(count) if len(self._working_slots) == 1 else []

    def name_records(self, work: Work, names: Sequence[Name], *, has_inbox: bool = True) -> Sequence[int]:
        """Notes by which names the inbox knows the records; it knows none without an id. Takes back those that are claimed,
        and later ones of their keys. Returns the indexes of the others."""
        runnable: Sequence[int] = range(len(names))
        if (self._claimed_elsewhere or self._claimed_here) and self._owns_partitions(work):
            self._dispatcher.unlock_keys(work)
            runnable = self._dispatcher.hold_back(work.items, names, self._is_claimed)
            names = [names[index] for index in runnable]
            self._assign_records(work, [work.items[index] for index in runnable])
        if has_inbox and _NAMELESS not in names and self._owns_partitions(work):
            work.names = names
        return runnable

    def _assign_records(self, work: Work, items: Sequence[Item]) -> None:
        """Gives a work, whose keys are released, these of its records."""
        work.items = items
        work.assignments = frozenset(map(_ASSIGNMENT, items))
        self._dispatcher.lock_keys(work)
        self._note_waiting_work()

    def may_begin(self, work: Work) -> bool:
        """The first fence. Returns whether a handler may be called."""
        return self._stuck_reason is None and self._owns_partitions(work) and self.may_commit(work)

    def begin(self, work: Work) -> bool:
        """Notes that a handler is called, unless it must not be."""
        if not self.may_begin(work):
            return False
        work.begun = True
        return True

    def enter(self, work: Work, culprits: Sequence[Delivery], deadline_s: float) -> bool:
        """Notes that user code begins to run for these messages. Returns False if it must not: no timeout would follow, or
        one more thread might get stuck."""
        if self.phase is Phase.HALTED or self._stuck_reason is not None:
            return False
        work.culprits = culprits
        work.deadline_s = deadline_s
        return True

    def leave(self, work: Work) -> bool:
        """Notes that the user code has returned. Returns False if the work is no longer this thread's."""
        work.culprits = ()
        return not work.taken

    def may_commit(self, work: Work) -> bool:
        """The second fence. Returns whether the work may be committed."""
        return self.reason_not_to_commit(work) is None

    def reason_not_to_commit(self, work: Work) -> str | None:
        """Returns why the work must not be committed, or None if it may be."""
        if work.taken:
            return "a handler has run longer than timeout_s"
        if self.phase is Phase.HALTED:
            return "the process stops, and stop_timeout_s is over"
        if work.void is not None or (work.begun and work.names) or self._owns_partitions(work):
            return work.void
        if work.begun:
            return "its partition was taken away, and a message of its transaction has no inbox row"
        return "its partition was taken away"

    def must_cancel(self, work: Work) -> bool:
        """Returns whether a coroutine should end now. An outside call that is torn off has an unknown outcome, so it may run
        on until the time to stop is over, even if it cannot commit."""
        return not self.may_commit(work) and (not work.effects or self.phase is Phase.HALTED)

    def settle(self, work: Work, done: Sequence[Item], now_s: float, cpu_s: float = 0.0) -> None:
        """Ends the work, for which its thread has used the processor for ``cpu_s``. ``done`` is committed and may be
        acknowledged; the other records run again."""
        assert self._working_slots[work.thread] is work
        del self._working_slots[work.thread]
        self._quick_slots.pop(work.thread, None)
        heapq.heappush(self._vacant_slots, work.thread)
        self.has_news = True
        if not work.items and work.lease is None:  # all of its records were taken back
            return
        if self.prefetch is not None and work.lease is None:
            self.prefetch.note_batch(len(done), work.began_s, now_s)
        self._concurrency.note_batch(len(work.items), work.began_s, now_s, cpu_s)
        if self._bands is not None:
            self._bands.note_work_time(work, work.began_s, now_s)
        self._dispatcher.unlock_keys(work, done)
        self._note_settled(done)
        self._note_room_for_queue_messages(now_s)
        if work.transaction is not None and work.transaction.marker.id is not None:
            self._markers_to_void.append(work.transaction.marker.id)
        if not self._owns_partitions(work):
            self._claimed_here.difference_update(work.names)
            self._dispatcher.release_unclaimed(self._is_claimed)
            if len(done) < len(work.items):
                self._drop_revoked_records()
        if work.lease is not None:
            self._end_lease(work.lease)

    def _note_settled(self, done: Sequence[Item]) -> None:
        for (partition, assignment), run in groupby(done, _ASSIGNMENT):
            if self._owned.get(partition) == assignment:
                self._settled += (items := list(run))
                self._fetched.remove(partition, *map(_SIZE, items))
                self.needs_poll |= partition in self._paused and self._fetched.fill_ratio(partition, len(self._owned)) <= 0.5

    def _note_room_for_queue_messages(self, now_s: float) -> None:
        """A queue also withholds a key's next message until this one is acknowledged."""
        if self.prefetch is not None and (not self._dispatcher.waiting or self.count_records_to_fetch(now_s) > 0):
            self.has_news = self.needs_poll = True

    def end_connection_wait(self, work: Work, now_s: float) -> None:
        """Ends the wait for a connection, with or without one, and gives the work its time back."""
        since_s, work.waits_since_s = work.waits_since_s, None
        if since_s is not None:
            work.deadline_s += now_s - since_s
            work.began_s += now_s - since_s
            work.seen = work.deadline_s, now_s

    def should_give_back(self, work: Work) -> bool:
        """Returns whether work that has written and run nothing should be given back, and not wait for a connection."""
        is_untouched = not work.begun and (work.transaction is None or work.transaction.marker.id is None)
        is_acknowledged = self._acknowledged_first and bool(work.items)  # no other member would get them
        return is_untouched and not is_acknowledged and (self.phase is not Phase.RUNNING or not self.may_begin(work))

    def note_server(self, work: Work, server: str, first: str | None = None) -> None:
        """Notes the server of the new connection for ``work``. Another one than before may lack the latest commits, so what was
        read behind these must not run ahead of them: the messages of a leased key, and with ``positions_in_database`` all
        records. ``first`` is the server that another consumer of the process has reached first."""
        self._server = self._server or first
        has_read = work.lease is not None and work.transaction is not None and work.transaction.deliveries
        if work.server not in (None, server) and has_read:
            work.void = _FAILED_OVER
        if self._server not in (None, server) and self._positions_in_database:
            for one in self.unsettled_work():
                if one.items:
                    one.void = _FAILED_OVER
            self.revoke()
            self.must_rejoin = self.has_news = self.needs_poll = True
        self._server = work.server = server

    def _is_claimed(self, name: Name) -> bool:
        return name in self._claimed_elsewhere or name in self._claimed_here

    def _end_lease(self, lease: Lease) -> None:
        if self._leases.get(lease.key) is lease:  # else the key was leased again since the thread's COMMIT
            del self._leases[lease.key]

    def _owns_partitions(self, work: Work) -> bool:
        return self._acknowledged_first or self._owned.items() >= work.assignments

    def _release_revoked_partitions(self) -> None:
        """Releases the partitions that were taken away. Their begun runs claim their messages, since a partition can return."""
        self._drop_revoked_records()
        self._settled = [item for item in self._settled if self._owned.get(item.partition) == item.assignment]
        for work in self.unsettled_work():
            if not self._owns_partitions(work):
                self._claimed_here.update(work.names)

    def _drop_revoked_records(self) -> None:
        """Drops the waiting records whose partition was taken away."""
        if not self._acknowledged_first:
            self._drop_records(lambda item: self._owned.get(item.partition) != item.assignment)

    def _drop_records(self, is_gone: Callable[[Item], bool]) -> None:
        self._dispatcher.drop(is_gone)
        self._note_waiting_work()  # a record that was held back has locked its key, whose retry may now begin

    def _choose_free_slot(self) -> int | None:
        """Returns the slot that may begin work: the first free one, so that a light load needs one thread. None may if an
        earlier one works alone or will soon have done all, since fewer transactions cost less. A slow one does not count."""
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
        """Notes which messages other workers are running now. Records that were held back for any other message go on."""
        self._claimed_elsewhere = names
        self._dispatcher.release_unclaimed(self._is_claimed)
        self._fetched.claimed = len(names)
        self._note_waiting_work()

    def waits_for_other_workers(self) -> bool:
        """Returns whether a record is held back until ``set_claims_of_others`` leaves its message out."""
        return not self._claimed_elsewhere.isdisjoint(self._dispatcher.held_back_names())

    def has_lasting_backlog(self) -> bool:
        """Returns whether records have waited for a thread all the time since the last call. The backlog of slow handlers
        waits in its queue, so there it counts that no thread is free, unless ``count_records_to_fetch`` asks between retries
        and gets nothing."""
        was, self._has_backlog = self._has_backlog, self._dispatcher.waiting > 0
        is_busy = not self._vacant_slots and (len(self) > 0 or not self._dispatcher.leases)
        return (was and self._has_backlog) or (self.prefetch is not None and is_busy)

    def count_keys_to_lease(self) -> int:
        """Returns how many more keys may be leased now."""
        closed = self.phase is not Phase.RUNNING or self._stuck_reason is not None or "operator" in self._pauses
        return 0 if closed or self.leaves_work_to_others else max(_LEASES_MAX, self.slot_count) - len(self._leases)

    def take_in_key(self, lease: Lease) -> None:
        """Queues a leased key whose retry is due."""
        # It began after ``count_keys_to_lease``; the lease expires, like those that ``set_stuck`` ends.
        if self._stuck_reason is not None:
            return
        self._leases[lease.key] = lease
        self._dispatcher.leases.append(lease)
        self._note_waiting_work()

    def take_abandoned_sessions(self) -> list[Session]:
        """Returns the sessions of threads whose work was taken, each once."""
        taken, self._abandoned_sessions = self._abandoned_sessions, []
        return taken

    def take_markers_to_void(self) -> list[int]:
        """Returns the start markers that ended work could not delete, each once; after ``halt`` also those of unsettled work.
        They must be voided, or their messages would be crash suspects."""
        taken, self._markers_to_void = self._markers_to_void, []
        works = self.unsettled_work() if self.phase is Phase.HALTED else []
        markers = [work.transaction.marker.id for work in works if work.transaction is not None]
        return taken + [marker for marker in markers if marker is not None]

    def leases(self) -> tuple[Lease, ...]:
        return tuple(self._leases.values())

    def stalls(self) -> list[Stall]:
        return list(filter(None, (self._stuck_reason, *(work.stall for work in self.unsettled_work()))))
