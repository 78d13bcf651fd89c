"""Keeps all members of a process in their consumer groups, with one thread and one connection to the groups' database.

Each second, one statement renews their leases and returns a digest of each group. A member's partitions are recomputed only
when that digest or its topics have changed. No statement waits long for a row lock. A member whose statement has failed is left
out of the shared statements and retries separately until it succeeds, so that its problem costs no other member its lease.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Collection, Sequence
from typing import Protocol

from bothends.brokers.contract import Partition, StartAt
from bothends.brokers.log import groups, topic_watcher
from bothends.brokers.log.group_membership import GroupMembership
from bothends.brokers.log.groups import GroupDatabaseConnection, assignment_of
from bothends.brokers.log.log import PartitionClaim, Records, fenced
from bothends.core.thread_context import empty_context
from bothends.errors import StoreUnavailable
from bothends.stores import Store
from bothends.stores.faults import StoreFault, fault_within, is_refusal
from bothends.stores.groups import BrokerTopicInfo, GroupMemberLoad, GroupPartitionOffset, GroupRows
from bothends.stores.steps import Steps
from bothends.telemetry import outages

_CLOSE_S = 0.5
_EPOCHS = 1 << 40
"""Added to a member's epochs for each failover. It is larger than any epoch that a partition reaches."""


class _MembershipThreadTask(Protocol):
    """The recurring work of one of the two membership threads: sending heartbeats, or looking up topics."""

    def due_at(self, seats: Collection[GroupMembership]) -> float:
        """Returns when the next round is due, by the monotonic clock."""

    def round(self, seats: Sequence[GroupMembership]) -> None: ...

    def close(self) -> None: ...


class GroupMembershipManager:
    """Maintains all group memberships of a process. While there are any, it runs a heartbeat thread and a topic lookup thread.
    ``open_records`` opens the broker's record log, and is needed unless each membership has its own."""

    def __init__(self, store: Store, open_records: Callable[[], Records] | None = None) -> None:
        self.changed = threading.Condition(lock := threading.RLock())
        self._to_look = threading.Condition(lock)
        """Wakes the topic lookup thread. It is separate from ``changed``, because most changes do not concern that thread."""
        self.connection = GroupDatabaseConnection(store)
        self._seats: list[GroupMembership] = []
        self._threads: dict[str, threading.Thread] = {}
        self._work: dict[str, Callable[[], _MembershipThreadTask]] = {
            "bothends-groups": lambda: _GroupHeartbeatTask(self._to_look, self.connection),
            "bothends-topics": lambda: topic_watcher.TopicMetadataWatcher(self.changed, open_records, store.url),
        }

    @property
    def rows(self) -> GroupRows:
        """The groups' step functions, for other users of the shared connection. They wait for locks only while no active member
        needs that connection for its heartbeats."""
        rows = self.connection.store.groups
        return rows.impatient() if self._active_memberships() else rows

    def seat(self, *, at_most_once: bool, records: Records | None = None) -> GroupMembership:
        return GroupMembership(self, at_most_once=at_most_once, records=records)

    def add(self, seat: GroupMembership) -> None:
        with self.changed:
            self._seats.append(seat)
            for name in [name for name in self._work if name not in self._threads]:
                thread = threading.Thread(target=self._run, args=(name,), name=name, daemon=True, **empty_context())
                thread.start()
                self._threads[name] = thread
            self.changed.notify_all()
            self._to_look.notify()

    def remove(self, seat: GroupMembership) -> None:
        """Removes a membership. If it was the last, waits briefly for the threads to close their connections."""
        with self.changed:
            self._seats = [other for other in self._seats if other is not seat]
            self.changed.notify_all()
            self._to_look.notify()
            self.changed.wait_for(lambda: self._active_memberships() or not self._threads, _CLOSE_S)

    def close(self) -> None:
        """Closes the connection to the groups' database, unless active members still need it."""
        if not self._active_memberships():
            self.connection.close()

    def _active_memberships(self) -> list[GroupMembership]:
        return [seat for seat in self._seats if not seat.ended]

    def _run(self, name: str) -> None:
        while True:
            try:
                self._serve(self._work[name]())
            except Exception as error:
                for seat in self._active_memberships():
                    seat.end(error)
            with self.changed:
                # A member that was added while this thread was closing found it still listed, and started no new one. In that
                # case this thread must go on.
                if not self._active_memberships():
                    del self._threads[name]
                    self.changed.notify_all()
                    return

    def _serve(self, rounds: _MembershipThreadTask) -> None:
        try:
            while seats := self._when_due(rounds):
                rounds.round(seats)
        finally:
            rounds.close()

    def _when_due(self, rounds: _MembershipThreadTask) -> list[GroupMembership]:
        woken = self._to_look if isinstance(rounds, topic_watcher.TopicMetadataWatcher) else self.changed
        with woken:
            while (seats := self._active_memberships()) and (left_s := rounds.due_at(seats) - time.monotonic()) > 0:
                woken.wait(left_s)
            return seats


class _GroupHeartbeatTask:
    """Runs the database statements for all group members of a process: heartbeats, stored positions, rebalancing and leaving.

    A failover rolls positions and epochs back together with the handlers' effects. A member that went on from its position in
    memory would skip records whose effects are gone. So its epochs are shifted whenever the server has changed. That
    invalidates its claims, and it starts again at the stored positions. A member with ``at_most_once`` continues where it was.
    """

    def __init__(self, to_look: threading.Condition, connection: GroupDatabaseConnection) -> None:
        """``to_look`` wakes the topic lookup thread. Its lock also guards the memberships' shared state."""
        self._to_look, self._connection, self._run = to_look, connection, connection.run
        self._rows, self._url = connection.store.groups.impatient(), connection.store.url
        self._renewed_at = time.monotonic()
        self._resume_at = -math.inf
        """No statement runs before this time. After a lost connection all members pause together, so that thirty members do not
        reconnect thirty times as often."""

    def due_at(self, seats: Collection[GroupMembership]) -> float:
        turns = [seat.again_at for seat in self._with_work(seats)]
        return max(self._resume_at, min([self._renew_at(seats), *turns]))

    def _renew_at(self, seats: Collection[GroupMembership]) -> float:
        wanting = self._healthy([seat for seat in seats if seat.answer.wanting])
        return self._renewed_at + (topic_watcher.LOOK_AGAIN_S if wanting else groups.SqlConsumerGroupStore.beat_s)

    # These three methods filter whole lists, so that a round makes no function call for a member that has nothing to do.

    @staticmethod
    def _healthy(seats: Collection[GroupMembership]) -> list[GroupMembership]:
        return [
            seat for seat in seats if seat.joined and seat.logs is not None and seat.failing_since is None and not seat.ended
        ]

    def _with_work(self, seats: Collection[GroupMembership]) -> list[GroupMembership]:
        undecided = self._needing_assignment(seats)
        return [
            seat for seat in seats if not seat.ended and (seat.to_store or seat.to_give_up or seat.leaving or seat in undecided)
        ]

    def _needing_assignment(self, seats: Collection[GroupMembership]) -> set[GroupMembership]:
        failovers = self._connection.failovers
        return {
            seat
            for seat in seats
            if seat.logs is not None and (seat.firsts or (seat.decided_from or ())[1:] != (seat.logs, failovers, seat.load))
        }

    def round(self, seats: Sequence[GroupMembership]) -> None:
        self._run_shared_statements(seats)
        for seat in sorted(self._with_work(seats), key=lambda seat: seat.again_at):
            if time.monotonic() >= max(self._resume_at, seat.again_at) and self._with_work([seat]):
                self._try([seat], self._take_turn)
                # Renew the leases, if due, after each member's own statements. Otherwise many slow members in a row could make
                # the leases of all the others end.
                self._run_shared_statements(seats)

    def _run_shared_statements(self, seats: Sequence[GroupMembership]) -> None:
        if time.monotonic() >= max(self._resume_at, self._renew_at(seats)):
            self._renewed_at = time.monotonic()
            self._try(self._healthy(seats), self._renew)
        if time.monotonic() >= self._resume_at:
            self._try(self._healthy([seat for seat in seats if seat.to_store]), self._store)

    def _try(self, seats: Sequence[GroupMembership], work: Callable[[Sequence[GroupMembership]], None]) -> None:
        began = time.monotonic()
        try:
            if seats:
                work(seats)
        except StoreUnavailable as error:
            now, locked = time.monotonic(), fault_within(error) is StoreFault.CONTENTION
            if not self._connection.is_open:
                self._resume_at = now + topic_watcher.LOOK_AGAIN_S
            for seat in seats:
                seat.decided_from, seat.again_at = None, now + topic_watcher.LOOK_AGAIN_S
                seat.failing_since = began if seat.failing_since is None else seat.failing_since
                # A lock conflict is reported as an outage only once it has lasted as long as a lease.
                if not locked or now - seat.failing_since >= groups.LEASE_S:
                    outages.lost(self._url, f"{seat.member.group} groups", error, refused=is_refusal(error))
        except Exception as error:
            for seat in seats:
                seat.end(error)

    # For all members at once

    def _renew(self, seats: Sequence[GroupMembership]) -> None:
        began = time.monotonic()
        renewal = self._run(
            self._rows.renew({seat.member.group for seat in seats}, [seat.token for seat in seats], lease_s=groups.LEASE_S)
        )
        self._connection.heard_from(renewal.server)
        for seat in seats:
            if seat.decided_from == (renewal.digests.get(seat.token), seat.logs, self._connection.failovers, seat.load):
                # Count the lease from before the statement was sent. Counted from the answer, it could last longer here than in
                # the database, and the member would deliver records of partitions that others have taken.
                seat.answered_at = began
                outages.back(self._url, f"{seat.member.group} groups")
            else:
                # The group, the topics, the server or the load has changed, so the assignment must be computed again.
                seat.decided_from = None

    def _store(self, seats: Sequence[GroupMembership]) -> None:
        for at_most_once in (True, False):
            if claims := {seat: seat.to_store for seat in seats if seat.at_most_once is at_most_once}:
                self._run(self._storing(claims, goes_back=not at_most_once))

    def _storing(self, claims: dict[GroupMembership, dict[Partition, PartitionClaim]], *, goes_back: bool) -> Steps[None]:
        """A step function that stores the positions of several members together. With ``goes_back``, they are stored only on
        the server that the connection last saw. The server and the failover count are read only when the steps run, because
        connecting may find a different server."""
        rows = {
            (seat, partition): (seat.member.group, GroupPartitionOffset(log, partition.number, epoch - self._shift(seat), at))
            for seat, member_claims in claims.items()
            for partition, (log, epoch, at) in member_claims.items()
        }
        stored = set((yield from self._rows.store_all(list(rows.values()), self._connection.server if goes_back else None)))
        for seat, member_claims in claims.items():
            seat.stored(
                member_claims,
                {partition for partition in member_claims if (seat.member.group, *rows[seat, partition][1][:3]) in stored},
            )

    def _shift(self, seat: GroupMembership) -> int:
        return 0 if seat.at_most_once else _EPOCHS * self._connection.failovers

    # For one member

    def _take_turn(self, seats: Sequence[GroupMembership]) -> None:
        [seat] = seats
        member = seat.member
        # A member records its positions before it asks to give up their partitions. Read all requests under one lock and store
        # the positions first. Otherwise the next owner would start at an older position.
        with self._to_look:
            has_positions, to_give_up, leaving = bool(seat.to_store), seat.to_give_up, seat.leaving
        if has_positions:
            self._store(seats)
        if to_give_up:
            self._give_up(seat, to_give_up)
        if leaving:
            self._run(self._rows.leave(member.group, seat.token))
            seat.end(None)
        elif (logs := seat.logs) is not None and self._needing_assignment(seats):
            self._decide(seat, logs)
        seat.failing_since = None
        outages.back(self._url, f"{member.group} groups")

    def _give_up(self, seat: GroupMembership, partitions: set[Partition]) -> None:
        released = [(seat.log_of[topic], number) for topic, number in sorted(partitions) if topic in seat.log_of]
        self._run(self._rows.give_up(seat.member.group, seat.member.token, released))
        with self._to_look:
            seat.to_give_up, seat.decided_from = seat.to_give_up - partitions, None

    def _decide(self, seat: GroupMembership, logs: list[BrokerTopicInfo]) -> None:
        """Renews the member's lease, and takes the partitions that are due to it."""
        member, rows, began, firsts, load = seat.member, self._rows, time.monotonic(), seat.firsts, seat.load
        if not seat.joined:
            self._run(rows.join(member.group, member.name, member.token, member.topics))
            seat.joined = True
        for log, offsets in firsts.items():
            self._run(rows.begin(member.group, log.topic, log.log, offsets))
        # Read these before the statement. If it reconnects to another server, the check below then sees the change.
        failovers, shift = self._connection.failovers, self._shift(seat)
        share = self._run(
            rows.beat(member.group, member.name, member.token, logs, member.topics, lease_s=groups.LEASE_S, load=load)
        )
        if share is None:
            raise fenced(member)
        seat.token = load.token(member.token)
        seat.others_are_free, seat.any_is_busy = share.others_are_free, share.digest.busy > 0
        # A failover happened during the statement. With the old shift, its answer would confirm claims that are no longer
        # valid, so drop the answer.
        if failovers != self._connection.failovers:
            return
        # A group that is new to a topic starts where its member's ``start`` says. Any other starts at the first record.
        to_begin = {
            log: StartAt() if log.topic in seat.known or self._run(rows.has_read(member.group, log.topic)) else member.start
            for log in share.missing
        }
        seat.log_of |= {topic: log for topic, log, _ in logs}
        seat.answered(assignment_of(member, logs, share, shift), began)
        with self._to_look:
            seat.decided_from, seat.firsts, seat.to_begin = (share.digest, logs, failovers, load), {}, to_begin
            if seat.load is load is GroupMemberLoad.BLOCKED and share.others_are_free and not share.mine:
                seat.load = GroupMemberLoad.ASIDE
            if to_begin:
                self._to_look.notify()
        # Start offsets were just stored for this topic, but some partitions still have none. Pause before the next try, so that
        # this does not spin.
        if firsts.keys() & to_begin.keys():
            seat.again_at = time.monotonic() + topic_watcher.LOOK_AGAIN_S

    def close(self) -> None:
        self._connection.close()
