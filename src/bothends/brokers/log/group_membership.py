"""Holds the state that a group member's poll thread shares with the heartbeat and topic lookup threads, and wakes idle poll
threads when they are needed.

``poll`` never waits for the database: while a poll hangs, the worker replaces no stuck handler and cannot stop. So it uses the
result of the last heartbeat. If that is older than the member's lease, the partitions may belong to other members by now, and
the poll delivers no records.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Protocol

from bothends.brokers.contract import Partition, StartAt
from bothends.brokers.log import groups
from bothends.brokers.log.log import ConsumerGroupMember, PartitionAssignment, PartitionClaim, Records
from bothends.brokers.time_limit import time_left
from bothends.core.thread_context import empty_context
from bothends.errors import StoreUnavailable
from bothends.stores.groups import BrokerTopicInfo, GroupMemberLoad, GroupStateDigest

_STORED_S = 1.0
"""Seconds that a poll waits at most until a position is stored, for consumers that must never handle a message twice."""
_LEAVE_S = 4.0
_ASK_EVERY_S = 0.1


class _MembershipRegistry(Protocol):
    changed: threading.Condition

    def add(self, membership: GroupMembership) -> None: ...

    def remove(self, membership: GroupMembership) -> None: ...


class GroupMembership:
    """One member's membership in a consumer group that is stored in the consumer's database. Implements ``GroupCoordinator``.

    The methods only record a request, which ``GroupMembershipManager`` carries out a moment later on its own threads. With
    ``at_most_once``, ``store`` waits until the positions are stored. If ``records`` is given, the member's topics are looked up
    there instead of at the broker. ``keeper.changed`` guards the fields that several threads change.
    """

    beat_s = 0.2
    member: ConsumerGroupMember

    def __init__(self, keeper: _MembershipRegistry, *, at_most_once: bool, records: Records | None = None) -> None:
        self._keeper, self._changed = keeper, keeper.changed
        self.at_most_once, self.records = at_most_once, records
        self._added = False
        self.ended = False
        self._error: Exception | None = None

        # Requests of the member
        self.known: Container[str] = ()
        self.to_store: dict[Partition, PartitionClaim] = {}
        self.to_give_up: set[Partition] = set()
        self.leaving = False
        self.load = GroupMemberLoad.FREE

        # Answers of the broker
        self.logs: list[BrokerTopicInfo] | None = None
        """The member's topics that exist. None while the lookup fails, in which case the lease is not renewed."""
        self.is_owner = False
        """Whether the member's database is confirmed as the owner of the group."""
        self.to_begin: dict[BrokerTopicInfo, StartAt] = {}
        self.firsts: dict[BrokerTopicInfo, dict[int, int]] = {}
        """The offsets at which the group begins, once they are found for ``to_begin``."""

        # Answers of the database
        self.joined = False
        self.token = ""
        """The token in the member's database row, which depends on its load."""
        self.others_are_free = self.any_is_busy = False
        self.log_of: dict[str, str] = {}
        """The id that each topic had when the member last got partitions of it."""
        self.answer = PartitionAssignment({}, [], wanting=True, absent=())
        self.answered_at: float | None = None
        self.decided_from: tuple[GroupStateDigest, list[BrokerTopicInfo], int, GroupMemberLoad] | None = None
        """The group's digest, the topics, the failover count and the load from which ``answer`` was computed. None means that
        it must be computed again."""
        self.failing_since: float | None = None
        self.again_at = -math.inf
        self._stored: set[Partition] = set()
        self._all_stored = False

    def join(self, member: ConsumerGroupMember) -> None:
        self.member, self.token, self._added = member, member.token, True
        self._keeper.add(self)

    def beat(self, member: ConsumerGroupMember, known: Container[str]) -> PartitionAssignment:
        with self._changed:
            self.known = known
            if self._error is not None:
                raise self._error
            # No heartbeat has succeeded for a whole lease, so other members may have taken the partitions. Raising makes the
            # poll deliver nothing until a heartbeat succeeds again.
            if self.answered_at is not None and time.monotonic() >= self.answered_at + groups.LEASE_S:
                raise StoreUnavailable(f"group {member.group!r}: its database has not answered for {groups.LEASE_S:.0f} s")
            return self.answer

    def has_news(self, since: PartitionAssignment | None) -> bool:
        """Returns whether ``beat`` would raise an error, or return a different assignment than ``since``. Any thread may call
        it."""
        answered_at = self.answered_at
        has_expired = answered_at is not None and time.monotonic() >= answered_at + groups.LEASE_S
        return self.ended or self.answer is not since or has_expired

    def store(self, group: str, claims: dict[Partition, PartitionClaim]) -> set[Partition]:
        with self._changed:
            # Build a new dict instead of updating the old one. The heartbeat thread may be storing the old one right now, and
            # ``stored`` tells by identity whether positions were added meanwhile.
            self.to_store = self.to_store | claims
            self._all_stored = False
            self._changed.notify_all()
            if not self.at_most_once:
                return set(claims)
            if not self._changed.wait_for(lambda: self._all_stored or self.ended, time_left(_STORED_S)):
                raise StoreUnavailable(f"group {group!r}: its positions are not stored yet")
            # If the membership ended first, ``_stored`` still describes earlier positions, and confirms none of these.
            return set(claims) & self._stored if self._all_stored else set()

    def store_later(self, claims: dict[Partition, PartitionClaim]) -> threading.Condition:
        """Queues positions for storing, without waiting and without waking the heartbeat thread. They are stored together with
        those of all other members when the returned condition is notified, or at the next heartbeat."""
        with self._changed:
            self.to_store = self.to_store | claims
        return self._changed

    def give_up(self, member: ConsumerGroupMember, partitions: Sequence[Partition]) -> None:
        with self._changed:
            self.to_give_up = self.to_give_up.union(partitions)
            # Remove the partitions from the assignment now. The database releases them only later, and until then the next
            # ``beat`` would hand them back to the subscription.
            self.answer = self._without_given_up(self.answer)
            self._changed.notify_all()

    def report_load(self, load: GroupMemberLoad) -> None:
        """Reports whether this member can take more work. A member that has given up its partitions (``GroupMemberLoad.ASIDE``)
        keeps that state for as long as it is blocked. Any thread may call this."""
        with self._changed:
            if load is not self.load and (load, self.load) != (GroupMemberLoad.BLOCKED, GroupMemberLoad.ASIDE):
                self.load = load
                self._changed.notify_all()

    def leave(self, member: ConsumerGroupMember) -> None:
        if not self._added:
            return
        with self._changed:
            self.leaving = True
            self._changed.notify_all()
            if not self._changed.wait_for(lambda: self.ended, _LEAVE_S):
                raise StoreUnavailable(f"group {member.group!r}: its database does not answer")

    def close(self) -> None:
        self.end(None)
        self._keeper.remove(self)

    # Called by the membership threads

    def stored(self, claims: dict[Partition, PartitionClaim], kept: set[Partition]) -> None:
        """Records that the positions in ``claims`` were written, and that the member still owns the partitions in ``kept``. If
        positions were added to ``to_store`` meanwhile, all of them stay queued and are stored again."""
        with self._changed:
            if self.to_store is claims:
                self.to_store, self._stored, self._all_stored = {}, kept, True
                if self.at_most_once:
                    self._changed.notify_all()

    def answered(self, answer: PartitionAssignment, asked_at: float) -> None:
        """Records the assignment from a heartbeat that was sent at ``asked_at``. Keeps the previous assignment object if only
        positions differ: under the same epoch, the member has stored those itself."""
        with self._changed:
            answer, self.answered_at = self._without_given_up(answer), asked_at
            if _without_positions(answer) != _without_positions(self.answer):
                self.answer = answer

    def _without_given_up(self, answer: PartitionAssignment) -> PartitionAssignment:
        return replace(
            answer,
            held={partition: claim for partition, claim in answer.held.items() if partition not in self.to_give_up},
            surplus=[partition for partition in answer.surplus if partition not in self.to_give_up],
        )

    def end(self, error: Exception | None) -> None:
        """Ends the membership. If ``error`` is given, the member's next ``beat`` raises it."""
        with self._changed:
            self._error, self.ended = self._error or error, True
            self._changed.notify_all()


def _without_positions(answer: PartitionAssignment) -> PartitionAssignment:
    return replace(answer, held={partition: claim._replace(position=0) for partition, claim in answer.held.items()})


class IdlePollWaker:
    """Checks the wake-up conditions of idle poll threads ten times a second. Its thread runs only while a poll thread is idle.

    One thread checks for all, which is cheaper than each poll thread waking up to check.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._resting: dict[Callable[[], bool], Callable[[], None]] = {}
        self._runs = False

    @contextmanager
    def set(self, is_needed: Callable[[], bool], wake: Callable[[], None]) -> Iterator[None]:
        """While the block runs, calls ``wake`` whenever a periodic check finds ``is_needed()`` true. Neither callback may
        block."""
        with self._lock:
            if not self._runs:
                threading.Thread(target=self._run, name="bothends-idle-waker", daemon=True, **empty_context()).start()
                self._runs = True
            self._resting[is_needed] = wake
        try:
            yield
        finally:
            with self._lock:
                del self._resting[is_needed]

    def _run(self) -> None:
        while True:
            time.sleep(_ASK_EVERY_S)
            with self._lock:
                resting = list(self._resting.items())
                if not resting:
                    self._runs = False
                    return
            for is_needed, wake in resting:
                if is_needed():
                    wake()
