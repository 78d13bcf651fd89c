"""The pure ``InFlightTracker`` as a state machine. Each call of it is one hold of the in-flight lock, and they come in any
order."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from dataclasses import dataclass, replace
from typing import Any

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from bothends.brokers.contract import Partition
from bothends.engine.handling.transactions.crash_suspects import Name
from bothends.engine.worker.in_flight import InFlightTracker, WorkerPhase
from bothends.engine.worker.priority_bands import PASSES
from bothends.engine.worker.work import HandlerWorkItem, InFlightRecord, TimedOutWorkItem, WorkStall
from bothends.message import Record, RecordPosition
from bothends.stores.inbox_types import BlockedKeyLease
from bothends.stores.rows import OrderingKey

__all__ = ["Threads"]

TOPICS = ("t", "u")
PARTITIONS = (Partition("t", 0), Partition("t", 1), Partition("u", 0))
TIMEOUT_S = 1.0
CULPRITS: Any = ("a delivery",)

partitions = st.sampled_from(PARTITIONS)
polls = st.lists(st.tuples(partitions, st.sampled_from([b"a", b"b", b"c", None])), min_size=1, max_size=5)
NAMES = 4
"""Records whose offsets differ by so much are copies of one message."""
moves = st.lists(st.integers(0, 35), max_size=6)
"""Each says which thread makes its next call, and how many records that call is about."""


@dataclass
class Job:
    """What a handler thread knows of its work. ``next`` names its next call."""

    work: HandlerWorkItem
    next: str
    deadline_s: float = math.inf
    committed: int = 0
    named: bool = False
    """Whether the inbox knows all of its messages."""
    begun: bool = False
    void: bool = False


@dataclass
class Fate:
    """What has become of a record: "open", "given up", "settled" or "acknowledged"."""

    partition: Partition
    assignment: int
    key: bytes | None
    state: str = "open"


def name_of(item: InFlightRecord) -> Name:
    return "s", str(item.record.origin.offset % NAMES)


class Threads(RuleBasedStateMachine):
    """Hypothesis leaves whole rules out of an example, so handler threads go on after each rule."""

    @initialize(
        threads=st.integers(1, 3), acknowledged_first=st.sampled_from([False, False, True]), banded=st.booleans(), poll=polls
    )
    def begin(self, threads: int, acknowledged_first: bool, banded: bool, poll: Any) -> None:
        self.flight = InFlightTracker(threads, 3, acknowledged_first=acknowledged_first, bands=TOPICS if banded else ())
        self.dispatchers = self.flight._bands._bands if self.flight._bands is not None else [self.flight._dispatcher]
        self.passes = 0
        """Batches of the higher band since the latest of the lower one."""
        self.size, self.acknowledged_first, self.now_s = threads, acknowledged_first, 0.0
        self.fates: list[Fate] = []
        """By offset. A record that is delivered again counts as another one."""
        self.owned: dict[Partition, int] = {}
        self.revoked: set[Partition] = set()
        self.assignment, self.last_checked, self.jammed = 0, -1, False
        self.jobs: dict[int, Job] = {}
        self.claimed: set[Name] = set()
        """The messages that other workers run."""
        self.abandoned: list[HandlerWorkItem] = []
        self.has_request = False
        for partition in PARTITIONS:
            self.assign(partition, True, [])
        self.take_in(poll, [])

    def is_owned(self, fate: Fate) -> bool:
        return self.owned.get(fate.partition) == fate.assignment

    def may_run(self, fate: Fate) -> bool:
        return self.acknowledged_first or self.is_owned(fate)

    def fate(self, item: InFlightRecord) -> Fate:
        return self.fates[item.record.origin.offset]

    def owns(self, work: HandlerWorkItem) -> bool:
        return all(self.may_run(self.fate(item)) for item in work.items)

    def may_commit(self, job: Job) -> bool:
        return (
            self.flight.phase is not WorkerPhase.HALTED and not job.void and (self.owns(job.work) or (job.begun and job.named))
        )

    def all_claimed(self) -> set[Name]:
        finishing = [job.work for job in self.jobs.values() if job.named and not self.owns(job.work)]
        return self.claimed | {name_of(item) for work in finishing for item in work.items}

    @property
    def is_running(self) -> bool:
        return self.flight.phase is WorkerPhase.RUNNING

    # The poll thread

    @rule(partition=partitions, checked=st.booleans(), then=moves)
    def assign(self, partition: Partition, checked: bool, then: list[int]) -> None:
        self.flight.assign([partition])
        self.assignment += 1
        self.owned[partition] = self.assignment
        self.revoked.discard(partition)
        self.go_on(then)
        if checked:
            self.check(0, [])

    @precondition(lambda self: self.is_running)
    @rule(poll=polls, then=moves)
    def take_in(self, poll: Any, then: list[int]) -> None:
        records = []
        for partition, key in poll:
            if partition not in self.revoked:  # the poll thread is within the broker's callback
                records.append(Record(RecordPosition(*partition, len(self.fates)), key, b"", (), 0))
                state = "open" if partition in self.owned else "given up"
                self.fates.append(Fate(partition, self.owned.get(partition, -1), key, state))
        self.flight.take_in(records, [one.key and (one.origin.topic, one.key) for one in records])
        self.go_on(then)

    @rule(partition=partitions, lost=st.booleans(), then=moves)
    def revoke(self, partition: Partition, lost: bool, then: list[int]) -> None:
        """Begins a revocation, in which running work may finish, or ends it."""
        if partition not in self.revoked:
            self.flight.drop_waiting_records({partition})
            self.note_given_up(set() if self.acknowledged_first else {partition})
        if lost or partition in self.revoked:
            self.flight.revoke([partition])
            self.owned.pop(partition, None)
            self.revoked.discard(partition)
        else:
            self.revoked.add(partition)
        self.go_on(then)

    def note_given_up(self, gone: set[Partition]) -> None:
        begun = {item.record.origin.offset for job in self.jobs.values() for item in job.work.items}
        for offset, fate in enumerate(self.fates):
            if fate.state == "open" and fate.partition in gone and offset not in begun:
                fate.state = "given up"

    @rule(then=moves)
    def the_topic_is_made_anew(self, then: list[int]) -> None:
        for partition in PARTITIONS:
            self.revoke(partition, True, [])
        self.flight.note_topics_recreated(TOPICS)
        for job in self.jobs.values():
            job.void |= not self.owns(job.work)
        for partition in PARTITIONS:
            self.assign(partition, True, [])
        self.go_on(then)

    @rule(then=moves)
    def acknowledge(self, then: list[int]) -> None:
        for position in self.flight.acknowledge():
            fate = self.fates[position.offset]
            assert fate.state == "settled", f"{fate} is acknowledged"
            assert self.is_owned(fate), f"{fate} is acknowledged under an old assignment"
            fate.state = "acknowledged"
        assert not [fate for fate in self.fates if fate.state == "settled" and self.is_owned(fate)], "not acknowledged"
        self.go_on(then)

    @rule(seconds=st.sampled_from([0.0, 0.01, 0.2, TIMEOUT_S]), then=moves)
    def time_passes(self, seconds: float, then: list[int]) -> None:
        self.now_s += seconds
        self.go_on(then)
        self.replace(self.flight.time_out(self.now_s), self.now_s)
        self.go_on([])

    @precondition(lambda self: any(job.next == "leave" for job in self.jobs.values()))
    @rule(returns_first=st.booleans(), then=moves)
    def a_handler_returns_at_its_very_deadline(self, returns_first: bool, then: list[int]) -> None:
        job = next(job for job in self.jobs.values() if job.next == "leave")
        self.now_s = max(self.now_s, job.deadline_s)
        if returns_first:
            self.leave(job, 0)
        self.replace(self.flight.time_out(self.now_s), self.now_s)
        assert job.work.taken is not returns_first, "exactly one must win"
        if not returns_first:
            self.an_abandoned_handler_returns([])
        self.go_on(then)

    def replace(self, late: list[TimedOutWorkItem], now_s: float) -> None:
        due = {index for index, job in self.jobs.items() if job.next == "leave" and job.deadline_s <= now_s}
        assert sorted(one.work.thread for one in late) == sorted(due), "only user code that is past its deadline times out"
        for one in late:
            old = self.jobs[one.work.thread].work
            assert (list(one.work.items), one.work.lease, one.culprits) == (list(old.items), old.lease, CULPRITS)
            self.abandoned.append(old)
            self.jobs[old.thread] = replace(self.jobs[old.thread], work=one.work, next="commit")

    @rule(then=moves)
    def jam_or_end_it(self, then: list[int]) -> None:
        self.jammed = not self.jammed
        self.flight.set_stuck(WorkStall(self.now_s, "stuck") if self.jammed else None)
        self.go_on(then)

    @precondition(lambda self: len(self.fates) > 10)
    @rule(then=moves)
    def stop_or_halt(self, then: list[int]) -> None:
        if self.is_running:
            self.flight.stop()
        else:
            self.replace(self.flight.halt(), math.inf)
        self.note_given_up(set(PARTITIONS))
        self.go_on(then)

    # The maintenance thread, whose answers may be out of date

    @rule(behind=st.sampled_from([0, 0, 1]), then=moves)
    def check(self, behind: int, then: list[int]) -> None:
        if (assignment := self.flight.unchecked_assignment()) is not None:
            self.last_checked = assignment - behind
            self.flight.mark_checked(self.last_checked)
        self.go_on(then)

    @rule(numbers=st.sets(st.integers(0, NAMES - 1)), then=moves)
    def others_claim(self, numbers: set[int], then: list[int]) -> None:
        self.claimed = {("s", str(number)) for number in numbers}
        self.flight.set_claims_of_others(self.claimed)
        self.go_on(then)

    @rule(topic=st.sampled_from(TOPICS), key=st.sampled_from([b"a", b"b", b"d"]), then=moves)
    def lease(self, topic: str, key: bytes, then: list[int]) -> None:
        self.flight.take_in_key(BlockedKeyLease(OrderingKey(topic, True, key), "retrying", 1))
        self.go_on(then)

    # Handler threads

    @rule(then=moves)
    def go_on(self, then: list[int]) -> None:
        self.wake()
        for move in then:
            count, index = move // 3 % 4, move % self.size
            if job := self.jobs.get(index):
                getattr(self, job.next)(job, count)
            elif self.has_request:
                self.grant(count + 1)
            self.wake()

    def wake(self) -> None:
        """Does what ``HandlerRunScheduler`` does when the lock is released. Work for which it requests no loan waits for
        ever."""
        if self.flight.has_news:
            self.flight.has_news = False
            self.has_request = self.flight.next_slot() is not None
        assert self.has_request or self.flight.next_slot() is None, "no loan is requested for work that is ready"

    def grant(self, most: int) -> None:
        """The loan may come at any time after its request, and the batch is cut only then."""
        self.has_request = False
        if (index := self.flight.next_slot()) is not None:
            self.hand_out(index, most)
            assert index in self.jobs, "work is ready, but none is handed out"

    def hand_out(self, index: int, most: int) -> None:
        if work := self.flight.hand_out(index, most, self.now_s):
            assert (self.is_running, self.jammed, self.last_checked) == (True, False, self.assignment)
            assert len(work.items) <= most
            assert all(self.may_run(self.fate(item)) for item in work.items)
            if len(self.dispatchers) > 1 and work.items:
                [topic] = {item.partition.topic for item in work.items}
                assert topic == "t" or self.passes >= PASSES or not self.dispatchers[0].has_ready(), "a lower band goes first"
                self.passes = self.passes + 1 if topic == "t" else 0
            self.jobs[index] = Job(work, "shorten" if work.lease is None else "call")

    def shorten(self, job: Job, count: int) -> None:
        self.flight.shorten_work(job.work, count + 1)
        job.next = "name"

    def name(self, job: Job, count: int) -> None:
        """Every fourth time a message has no id."""
        work, claimed, owned = job.work, self.all_claimed(), self.owns(job.work)
        before = list(work.items)
        names = [("", "") if count == 3 and item is before[-1] else name_of(item) for item in before]
        kept = self.flight.name_records(work, names)
        assert list(work.items) == [before[index] for index in kept]
        for index, item in enumerate(before):
            ahead = [number for number in range(index + 1) if (before[number].key or before[number]) == (item.key or item)]
            waits = owned and any(names[number] in claimed for number in ahead)
            assert (index not in kept) is waits, "exactly the claimed messages wait, with their keys"
        job.named, job.next = owned and all(names[index][1] for index in kept), "call" if kept else "settle"

    def call(self, job: Job, count: int) -> None:
        begun = self.flight.begin(job.work)
        assert begun is (self.owns(job.work) and self.may_commit(job) and not self.jammed)
        job.begun |= begun
        job.next = "enter" if begun else "commit" if job.begun else "settle"

    def enter(self, job: Job, count: int) -> None:
        job.deadline_s = self.now_s + TIMEOUT_S
        entered = self.flight.enter(job.work, CULPRITS, job.deadline_s)
        assert entered is (self.flight.phase is not WorkerPhase.HALTED and not self.jammed)
        job.next = "leave" if entered else "settle"

    def leave(self, job: Job, count: int) -> None:
        assert self.flight.leave(job.work), "neither the thread nor the timeout has won"
        job.next = "call" if count == 1 else "commit"

    def commit(self, job: Job, count: int) -> None:
        if self.flight.may_commit(job.work):
            job.committed = count
        job.next = "settle"

    def settle(self, job: Job, count: int) -> None:
        done = job.work.items[: job.committed]
        for item in done:
            fate = self.fate(item)
            assert fate.state == "open", f"{fate} is settled"
            before = Fate(fate.partition, fate.assignment, fate.key)
            assert fate.key is None or before not in self.fates[: item.record.origin.offset], f"{fate} has overtaken"
            fate.state = "settled"
        self.flight.settle(job.work, done, self.now_s, TIMEOUT_S * (count % 2))
        del self.jobs[job.work.thread]

    @precondition(lambda self: self.abandoned)
    @rule(then=moves)
    def an_abandoned_handler_returns(self, then: list[int]) -> None:
        work = self.abandoned.pop()
        assert not self.flight.leave(work), "both the thread and the timeout have won"
        assert not self.flight.may_commit(work), "work that was taken may commit"
        self.go_on(then)

    # Invariants

    @invariant()
    def only_the_owner_and_begun_runs_may_commit(self) -> None:
        assert not any(map(self.flight.may_commit, self.abandoned)), "work that was taken may commit"
        for job in self.jobs.values():
            assert self.flight.may_commit(job.work) is self.may_commit(job)
            assert self.flight.must_cancel(job.work) is not self.may_commit(job)

    @invariant()
    def everything_has_one_place(self) -> None:
        flight, running, keys = self.flight, Counter[int](), defaultdict(set)
        for index in range(self.size):
            work = self.jobs[index].work if index in self.jobs else HandlerWorkItem(index)
            assert flight._working_slots.get(index) is (work if index in self.jobs else None)
            running.update(item.record.origin.offset for item in work.items)
            for key in [item.key for item in work.items] + ([(work.lease.key.topic, work.lease.key.key)] if work.lease else []):
                keys[key].add(index)
        keys.pop(None, None)
        assert all(len(threads) == 1 for threads in keys.values()), f"a key is on two threads: {keys}"
        assert set(running.values()) <= {1}, "a record is on two threads"
        held_back = {item: name for one in self.dispatchers for item, name in one._held_back.items()}
        assert set(held_back.values()) <= self.all_claimed(), "a record waits for no run"
        assert flight.waits_for_other_workers() is bool(self.claimed & set(held_back.values()))
        assert not {item.key for item in held_back} & keys.keys(), "a key runs past its claimed message"
        waiting = {item.key for item in held_back if item.key}
        assert {key for one in self.dispatchers for key in one._locked_keys if isinstance(key, tuple)} == keys.keys() | waiting
        assert not (self.jammed and flight._dispatcher.leases), "a jammed worker keeps a key from the others"
        for partition in PARTITIONS:
            offsets = [item.record.origin.offset for item in flight._dispatcher if item.partition == partition]
            assert offsets == sorted(offsets), f"{partition} is out of order"
        places = Counter(item.record.origin.offset for item in flight._dispatcher)
        assert flight._dispatcher.waiting == len(places.keys() - running.keys())
        for offset, fate in enumerate(self.fates):
            allowed = (0,) if fate.state != "open" else (1,) if self.may_run(fate) else (0, 1)
            assert places[offset] in allowed, f"{fate} is in {places[offset]} places"
        assert len(flight) == sum(self.is_owned(fate) and fate.state != "acknowledged" for fate in self.fates)

    @precondition(lambda self: self.is_running and len(self.fates) > 5)
    @rule()
    def all_comes_to_rest(self) -> None:
        if self.jammed:
            self.jam_or_end_it([])
        self.check(0, [])
        self.others_claim(set(), [])
        for _ in range(1_000):
            if not self.jobs and not self.has_request:
                break
            self.go_on([9, 10, 11])
        self.acknowledge([])
        assert not [fate for fate in self.fates if fate.state == "open" and self.may_run(fate)]
        assert ([key for one in self.dispatchers for key in one._locked_keys], self.flight.leases()) == ([], ())
        assert not self.flight.has_records()
