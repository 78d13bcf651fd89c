"""Keeps all members of a process in their consumer groups, with one thread and one connection to the groups' database.

Each second, one statement renews their leases and returns a digest of each group. A member's partitions are recomputed only
when that digest or its topics have changed. Members that join, rebalance or leave at the same time share their round trips.

No statement waits long for a row lock. A member whose statement has failed is left out of the shared statements and retries
separately until it succeeds, so that its problem costs no other member its lease.
"""

import math
import threading
import time
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Protocol

from bothends.brokers.contract import Partition, StartAt
from bothends.brokers.log import groups, topic_watcher
from bothends.brokers.log.group_membership import GroupMembership
from bothends.brokers.log.groups import GroupDatabaseConnection, assignment_of
from bothends.brokers.log.log import PartitionClaim, Records, fenced
from bothends.core.thread_context import empty_context
from bothends.errors import StoreUnavailable
from bothends.stores import Store
from bothends.stores.faults import DatabaseErrorKind, fault_within, is_refusal
from bothends.stores.groups import BrokerTopicInfo, GroupMemberLoad, GroupPartitionOffset, GroupRows
from bothends.stores.steps import Steps
from bothends.telemetry import logs, outages

_CLOSE_S = 0.5
_EPOCHS = 1 << 40
"""Added to a member's epochs for each failover. It is larger than any epoch that a partition reaches."""
_log = logs.get("brokers")


class _MembershipThreadTask(Protocol):
    """The recurring work of one of the two membership threads: sending heartbeats, or looking up topics."""

    def due_at(self, memberships: Collection[GroupMembership]) -> float:
        """Returns when the next round is due, by the monotonic clock."""

    def round(self, memberships: Sequence[GroupMembership]) -> None: ...

    def close(self) -> None: ...


class GroupMembershipManager:
    """Maintains all group memberships of a process. While there are any, it runs a heartbeat thread and a topic lookup thread.
    ``open_records`` opens the broker's record log, and is needed unless each membership has its own."""

    def __init__(self, store: Store, open_records: Callable[[], Records] | None = None) -> None:
        self.changed = threading.Condition(lock := threading.RLock())
        self._to_look = threading.Condition(lock)
        """Wakes the topic lookup thread. It is separate from ``changed``, because most changes do not concern that thread."""
        self.connection = GroupDatabaseConnection(store)
        self._memberships: list[GroupMembership] = []
        self._threads: dict[str, threading.Thread] = {}
        self._work: dict[str, Callable[[], _MembershipThreadTask]] = {
            "bothends-groups": lambda: _GroupHeartbeatTask(self._to_look, self.connection),
            "bothends-topics": lambda: topic_watcher.LogBrokerTopicWatcher(self.changed, open_records, store.url),
        }

    @property
    def rows(self) -> GroupRows:
        """The groups' step functions, for other users of the shared connection. They wait for locks only while no active member
        needs that connection for its heartbeats."""
        rows = self.connection.store.groups
        return rows.impatient() if self._active_memberships() else rows

    def create_membership(self, *, at_most_once: bool, records: Records | None = None) -> GroupMembership:
        return GroupMembership(self, at_most_once=at_most_once, records=records)

    def add(self, membership: GroupMembership) -> None:
        with self.changed:
            self._memberships.append(membership)
            for name in [name for name in self._work if name not in self._threads]:
                thread = threading.Thread(target=self._run, args=(name,), name=name, daemon=True, **empty_context())
                thread.start()
                self._threads[name] = thread
            self.changed.notify_all()
            self._to_look.notify()

    def remove(self, membership: GroupMembership) -> None:
        """Removes a membership. If it was the last, waits briefly for the threads to close their connections."""
        with self.changed:
            self._memberships = [other for other in self._memberships if other is not membership]
            self.changed.notify_all()
            self._to_look.notify()
            self.changed.wait_for(lambda: self._active_memberships() or not self._threads, _CLOSE_S)

    def close(self) -> None:
        """Closes the connection to the groups' database, unless active members still need it."""
        if not self._active_memberships():
            self.connection.close()

    def _active_memberships(self) -> list[GroupMembership]:
        return [membership for membership in self._memberships if not membership.ended]

    def _run(self, name: str) -> None:
        while True:
            try:
                self._serve(self._work[name]())
            except Exception as error:
                for membership in self._active_memberships():
                    membership.end(error)
            with self.changed:
                # A member that was added while this thread was closing found it still listed, and started no new one. In that
                # case this thread must go on.
                if not self._active_memberships():
                    del self._threads[name]
                    self.changed.notify_all()
                    return

    def _serve(self, rounds: _MembershipThreadTask) -> None:
        try:
            while memberships := self._when_due(rounds):
                rounds.round(memberships)
        finally:
            rounds.close()

    def _when_due(self, rounds: _MembershipThreadTask) -> list[GroupMembership]:
        woken = self._to_look if isinstance(rounds, topic_watcher.LogBrokerTopicWatcher) else self.changed
        with woken:
            while (memberships := self._active_memberships()) and (left_s := rounds.due_at(memberships) - time.monotonic()) > 0:
                woken.wait(left_s)
            return memberships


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

    def due_at(self, memberships: Collection[GroupMembership]) -> float:
        turns = [membership.again_at for membership in self._with_work(memberships)]
        return max(self._resume_at, min([self._renew_at(memberships), *turns]))

    def _renew_at(self, memberships: Collection[GroupMembership]) -> float:
        wanting = self._healthy([membership for membership in memberships if membership.answer.wanting])
        return self._renewed_at + (topic_watcher.LOOK_AGAIN_S if wanting else groups.SqlConsumerGroupStore.beat_s)

    # These three methods filter whole lists, so that a round makes no function call for a member that has nothing to do.

    @staticmethod
    def _healthy(memberships: Collection[GroupMembership]) -> list[GroupMembership]:
        return [
            membership
            for membership in memberships
            if membership.joined and membership.logs is not None and membership.failing_since is None and not membership.ended
        ]

    def _with_work(self, memberships: Collection[GroupMembership]) -> list[GroupMembership]:
        undecided = self._needing_assignment(memberships)
        return [
            membership
            for membership in memberships
            if not membership.ended
            and (membership.to_store or membership.to_give_up or membership.leaving or membership in undecided)
        ]

    def _needing_assignment(self, memberships: Collection[GroupMembership]) -> set[GroupMembership]:
        failovers = self._connection.failovers
        return {
            membership
            for membership in memberships
            if membership.logs is not None
            and (membership.firsts or (membership.decided_from or ())[1:] != (membership.logs, failovers, membership.load))
        }

    def round(self, memberships: Sequence[GroupMembership]) -> None:
        self._run_shared_statements(memberships)
        waiting = sorted(self._with_work(memberships), key=lambda membership: membership.again_at)
        if len(waiting) > 1 and self._connection.store.dialect.has_server and (now := time.monotonic()) >= self._resume_at:
            sound = [membership for membership in waiting if membership.failing_since is None and now >= membership.again_at]
            if len(sound) > 1:
                self._try(sound, partial(self._take_turns_together, waiting))
        for membership in waiting:
            if time.monotonic() >= max(self._resume_at, membership.again_at) and self._with_work([membership]):
                self._try([membership], self._take_turn)
                # Renew the leases, if due, after each member's own statements. Otherwise many slow members in a row could make
                # the leases of all the others end.
                self._run_shared_statements(memberships)

    def _run_shared_statements(self, memberships: Sequence[GroupMembership]) -> None:
        if time.monotonic() >= max(self._resume_at, self._renew_at(memberships)):
            self._renewed_at = time.monotonic()
            self._try(self._healthy(memberships), self._renew)
        if time.monotonic() >= self._resume_at:
            self._try(self._healthy([membership for membership in memberships if membership.to_store]), self._store)

    def _try(self, memberships: Sequence[GroupMembership], work: Callable[[Sequence[GroupMembership]], None]) -> None:
        began = time.monotonic()
        try:
            if memberships:
                work(memberships)
        except StoreUnavailable as error:
            now, locked = time.monotonic(), fault_within(error) is DatabaseErrorKind.CONTENTION
            if not self._connection.is_open:
                self._resume_at = now + topic_watcher.LOOK_AGAIN_S
            for membership in memberships:
                membership.decided_from, membership.again_at = None, now + topic_watcher.LOOK_AGAIN_S
                membership.failing_since = began if membership.failing_since is None else membership.failing_since
                # A lock conflict is reported as an outage only once it has lasted as long as a lease.
                if not locked or now - membership.failing_since >= groups.LEASE_S:
                    outages.lost(self._url, f"{membership.member.group} groups", error, refused=is_refusal(error))
        except Exception as error:
            for membership in memberships:
                membership.end(error)

    # For all members at once

    def _renew(self, memberships: Sequence[GroupMembership]) -> None:
        began = time.monotonic()
        group_names = {membership.member.group for membership in memberships}
        tokens = [membership.token for membership in memberships]
        renewal = self._run(self._rows.renew(group_names, tokens, lease_s=groups.LEASE_S))
        self._connection.heard_from(renewal.server)
        for membership in memberships:
            digest = renewal.digests.get(membership.token)
            if membership.decided_from == (digest, membership.logs, self._connection.failovers, membership.load):
                # Count the lease from before the statement was sent. Counted from the answer, it could last longer here than in
                # the database, and the member would deliver records of partitions that others have taken.
                membership.answered_at = began
                outages.back(self._url, f"{membership.member.group} groups")
            else:
                # The group, the topics, the server or the load has changed, so the assignment must be computed again.
                membership.decided_from = None

    def _store(self, memberships: Sequence[GroupMembership]) -> None:
        self._run(self._store_positions(memberships))

    def _store_positions(self, memberships: Sequence[GroupMembership]) -> Steps[None]:
        for at_most_once in (True, False):
            if claims := {
                membership: membership.to_store for membership in memberships if membership.at_most_once is at_most_once
            }:
                yield from self._storing(claims, goes_back=not at_most_once)

    def _storing(self, claims: dict[GroupMembership, dict[Partition, PartitionClaim]], *, goes_back: bool) -> Steps[None]:
        """A step function that stores the positions of several members together. With ``goes_back``, they are stored only on
        the server that the connection last saw. The server and the failover count are read only when the steps run, because
        connecting may find a different server."""
        rows = {
            (membership, partition): (
                membership.member.group,
                GroupPartitionOffset(log, partition.number, epoch - self._shift(membership), at),
            )
            for membership, member_claims in claims.items()
            for partition, (log, epoch, at) in member_claims.items()
        }
        stored = set((yield from self._rows.store_all(list(rows.values()), self._connection.server if goes_back else None)))
        for membership, member_claims in claims.items():
            membership.stored(
                member_claims,
                {
                    partition
                    for partition in member_claims
                    if (membership.member.group, *rows[membership, partition][1][:3]) in stored
                },
            )

    def _shift(self, membership: GroupMembership) -> int:
        return 0 if membership.at_most_once else _EPOCHS * self._connection.failovers

    def _take_turns_together(self, waiting: list[GroupMembership], memberships: Sequence[GroupMembership]) -> None:
        """Takes the turns of several members in the same round trips, and removes them from ``waiting``. After an error that
        may concern only one of them, they stay there, and take their turns separately."""
        # All processes lock the rows in this order.
        memberships = sorted(memberships, key=lambda membership: membership.member.group)
        try:
            outcomes = self._connection.run_together(list(map(self._turn, memberships)))
        except Exception as error:
            if isinstance(error, StoreUnavailable) and fault_within(error) is not DatabaseErrorKind.CONTENTION:
                raise
            _log.debug("joint_turn_failed", error=error, effect="each group member takes its turn by itself")
            return
        for membership, has_its_name in zip(memberships, outcomes, strict=True):
            if has_its_name:
                waiting.remove(membership)

    # For one member

    def _take_turn(self, memberships: Sequence[GroupMembership]) -> None:
        [membership] = memberships
        if not self._run(self._turn(membership)):
            raise fenced(membership.member)

    def _turn(self, membership: GroupMembership) -> Steps[bool]:
        """Carries out the member's requests. Returns False if another process has taken its name."""
        member = membership.member
        # A member records its positions before it asks to give up their partitions. Read all requests under one lock and store
        # the positions first. Otherwise the next owner would start at an older position.
        with self._to_look:
            has_positions, to_give_up, leaving = bool(membership.to_store), membership.to_give_up, membership.leaving
        if has_positions:
            yield from self._store_positions([membership])
        if to_give_up:
            yield from self._give_up(membership, to_give_up)
        if leaving:
            yield from self._rows.leave(member.group, membership.token)
            membership.end(None)
        elif (logs := membership.logs) is not None and self._needing_assignment([membership]):
            has_its_name = yield from self._decide(membership, logs)
            if not has_its_name:
                return False
        membership.failing_since = None
        outages.back(self._url, f"{member.group} groups")
        return True

    def _give_up(self, membership: GroupMembership, partitions: set[Partition]) -> Steps[None]:
        released = [(membership.log_of[topic], number) for topic, number in sorted(partitions) if topic in membership.log_of]
        yield from self._rows.give_up(membership.member.group, membership.member.token, released)
        with self._to_look:
            membership.to_give_up, membership.decided_from = membership.to_give_up - partitions, None

    def _decide(self, membership: GroupMembership, logs: list[BrokerTopicInfo]) -> Steps[bool]:
        """Renews the member's lease, and takes the partitions that are due to it. Returns False if another process has taken
        its name."""
        member, rows, began, firsts, load = membership.member, self._rows, time.monotonic(), membership.firsts, membership.load
        if not membership.joined:
            yield from rows.join(member.group, member.name, member.token, member.topics)
            membership.joined = True
        for log, offsets in firsts.items():
            yield from rows.begin(member.group, log.topic, log.log, offsets)
        # The connection is open by now, and no other thread can use it until the steps end. So the answer comes from the
        # server that these describe.
        failovers, shift = self._connection.failovers, self._shift(membership)
        share = yield from rows.beat(
            member.group, member.name, member.token, logs, member.topics, lease_s=groups.LEASE_S, load=load
        )
        if share is None:
            return False
        membership.token = load.token(member.token)
        membership.others_are_free, membership.any_is_busy = share.others_are_free, share.digest.busy > 0
        # A group that is new to a topic starts where its member's ``start`` says. Any other starts at the first record.
        to_begin = {}
        for log in share.missing:
            is_known = log.topic in membership.known or (yield from rows.has_read(member.group, log.topic))
            to_begin[log] = StartAt() if is_known else member.start
        membership.log_of |= {topic: log for topic, log, _ in logs}
        membership.answered(assignment_of(member, logs, share, shift), began)
        with self._to_look:
            membership.decided_from = (share.digest, logs, failovers, load)
            membership.firsts, membership.to_begin = {}, to_begin
            if membership.load is load is GroupMemberLoad.BLOCKED and share.others_are_free and not share.mine:
                membership.load = GroupMemberLoad.ASIDE
            if to_begin:
                self._to_look.notify()
        # Start offsets were just stored for this topic, but some partitions still have none. Pause before the next try, so that
        # this does not spin.
        if firsts.keys() & to_begin.keys():
            membership.again_at = time.monotonic() + topic_watcher.LOOK_AGAIN_S
        return True

    def close(self) -> None:
        self._connection.close()
