"""Reads a log as one member of a consumer group."""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from itertools import groupby
from operator import attrgetter, itemgetter
from typing import cast

from bothends.base.config.urls import mask
from bothends.brokers.contract import Partition
from bothends.brokers.log.group_membership import GroupMembership, IdlePollWaker
from bothends.brokers.log.log import (
    ConsumerGroupMember,
    GroupCoordinator,
    PartitionAssignment,
    PartitionClaim,
    Records,
    Wakes,
    is_fatal_for_member,
)
from bothends.brokers.log.shared_poller import CaughtUpPartitions, ReadPosition, RecordPage, SharedPoller, SupportsSharedPolling
from bothends.brokers.time_limit import may_begin, poll_limit
from bothends.core.positions import OffsetTracker
from bothends.errors import Blame, PositionLost, PublishError, StoreUnavailable
from bothends.message import Record, RecordPosition
from bothends.telemetry import logs, outages

_log = logs.get("brokers")

STORE_EVERY_S = 0.5
_LOOK_AGAIN_S = 0.05
_PARTITION, _OFFSET = itemgetter(0, 1), itemgetter(2)  # of a RecordPosition
_RECORD_OFFSET = attrgetter("origin.offset")


class OffsetSubscription:
    """The base class for subscriptions that acknowledge records by offset. It tracks the positions and the paused
    partitions."""

    def __init__(
        self,
        group: str,
        assigned: Callable[[Sequence[Partition]], None],
        revoked: Callable[[Sequence[Partition], bool], None],
        *,
        at_most_once: bool,
    ) -> None:
        self._group, self._at_most_once = group, at_most_once
        self._assigned, self._revoked = assigned, revoked
        self._offsets: OffsetTracker[Partition] = OffsetTracker()
        self._paused: set[Partition] = set()
        self._missing: set[str] = set()
        """Topics that were logged as missing."""
        self._store_at = 0.0
        self._closed = False

    def ack(self, positions: Sequence[RecordPosition]) -> None:
        # An acknowledgement only changes memory, and a later poll stores the position. If the process dies in between, the
        # records are delivered again.
        for partition, run in groupby(positions, _PARTITION):
            self._offsets.settle(Partition(*partition), *map(_OFFSET, run))

    def pause(self, partitions: Sequence[Partition]) -> None:
        self._paused.update(partition for partition in partitions if partition in self._offsets)

    def resume(self, partitions: Sequence[Partition]) -> None:
        self._paused.difference_update(partitions)

    def _due(self, partitions: Iterable[Partition]) -> dict[Partition, int]:
        """Returns the positions of these partitions that still have to be stored. With ``at_most_once`` there are none, because
        positions are stored before delivery."""
        due = {} if self._at_most_once else self._offsets.to_store()
        return {partition: due[partition] for partition in partitions if partition in due}

    def _is_missing(self, topic: str) -> None:
        if topic not in self._missing:
            self._missing.add(topic)
            _log.warning(
                "topic_unavailable", consumer=self._group, topic=topic, reason="unknown_topic", do="bothends topics create"
            )


class LogSubscription(OffsetSubscription):
    """Reads a partitioned log as one member of a consumer group. Implements ``contract.Subscription``."""

    def __init__(
        self,
        records: Records,
        groups: GroupCoordinator,
        member: ConsumerGroupMember,
        alarm: IdlePollWaker,
        *,
        url: str,
        assigned: Callable[[Sequence[Partition]], None],
        revoked: Callable[[Sequence[Partition], bool], None],
        at_most_once: bool,
        may_share_database: bool,
    ) -> None:
        super().__init__(member.group, assigned, revoked, at_most_once=at_most_once)
        self._may_share_database = may_share_database
        self._records, self._groups, self._member = records, groups, member
        self._alarm, self._url = alarm, url
        self._claims: dict[Partition, PartitionClaim] = {}
        self._known = set(member.start.known)
        self._turns: deque[Partition] = deque()
        """The member's partitions, in the order in which they are read next."""
        self._unreadable: dict[Partition, PublishError] = {}
        """Partitions whose latest read was refused. The outage is reported for as long as there is one, even if the others
        work."""
        self._doubted: dict[Partition, tuple[PositionLost, float]] = {}
        """Positions that seem lost, and since when. After a failover, the log can answer before the heartbeat has invalidated
        the claims. So the error is held back until a later heartbeat confirms them. The partition is not read meanwhile,
        because its log may grow past the position."""
        self._confirmed_at = -math.inf
        """When the heartbeat was sent that the current claims come from."""
        self._beat_at = 0.0
        self._assignment: PartitionAssignment | None = None
        self._caught_up_at: int | None = None
        """The log's version, if the latest poll read every partition and found nothing."""
        self._wakes = records if isinstance(records, Wakes) else None
        self._joined = False
        self._membership = groups if isinstance(groups, GroupMembership) else None
        self._shared = records if isinstance(records, SupportsSharedPolling) and self._membership and not at_most_once else None
        self._quiet: CaughtUpPartitions | None = None
        """The caught-up partitions. Set by the first poll, if the log supports shared polling."""
        self._is_sound = False
        """Whether the latest poll ended without an error, and left capacity for more unacknowledged records."""
        self._failed: set[Partition] = set()
        """Partitions whose latest read failed or met a gap. Only the member's own poll reads them, and reports the cause."""
        self._highs: dict[Partition, int] = {}
        """The ends of partitions in which a shared read has left records."""
        self.served_in = 0
        """The number of the latest shared poll that gave this member records."""

    @property
    def membership(self) -> GroupMembership | None:
        """This subscription's group membership, if the group is stored in the consumer's database."""
        return self._membership

    def poll(self, max_records: int, timeout_s: float) -> list[Record]:
        if self._closed:
            raise RuntimeError("this subscription is closed")
        self._caught_up_at = None
        with poll_limit(timeout_s) as deadline:
            return self._poll(max_records, deadline)

    def rest(self, most_s: float, is_needed: Callable[[], bool]) -> bool:
        """Sleeps after an empty poll for up to ``most_s``, until the next poll may have work or ``is_needed()`` is true.
        Another thread checks that ten times a second. Returns False at once if this member cannot sleep, or is needed
        already."""
        records, version, since = self._wakes, self._caught_up_at, self._assignment
        # Stay awake while positions are unstored. Only a poll passes them on, so they would wait for the whole sleep.
        if records is None or version is None or self._due(self._offsets) or is_needed():
            return False
        self._caught_up_at = None
        if membership := self._membership:
            # The assignment may change during the sleep, so the next poll must fetch it at once.
            self._beat_at = 0.0
        else:  # Its polls send the heartbeats, so wake up in time for the next one.
            most_s = min(most_s, max(0.0, self._beat_at - time.monotonic()))
        try:
            with self._alarm.set(lambda: is_needed() or (membership is not None and membership.has_news(since)), records.wake):
                records.rest(version, most_s)
        except PublishError as error:
            if not is_fatal_for_member(error):  # Otherwise the next poll raises it.
                outages.lost(self._url, self._group, error)
            return False
        return True

    def _poll(self, max_records: int, deadline: float) -> list[Record]:
        while True:
            records: list[Record] = []
            pause_s = min(max(0.0, deadline - time.monotonic()), _LOOK_AGAIN_S)
            self._is_sound = False
            try:
                # Take the version before reading. A record that is appended after its partition was read then ends the wait
                # below at once. In the other order, the poll would sleep although a record is there.
                version = self._records.version()
                self._beat_if_due()
                self._store_if_due()
                records = self._read(min(max_records, self._offsets.room))
                if self._shared is not None:
                    self._quiet, self._is_sound = self._shared.quiet, self._offsets.room > 0
                if self._unreadable:
                    outages.lost(self._url, self._group, next(iter(self._unreadable.values())))
                else:
                    outages.back(self._url, self._group)
                if records or time.monotonic() >= deadline:
                    # Allow ``rest`` only if every partition was really read and was empty. A poll that skipped some, because
                    # they were paused, had failed, or capacity or time ran out, may have left records that no wake-up will
                    # announce.
                    if (
                        not (records or self._paused or self._unreadable or self._doubted)
                        and min(max_records, self._offsets.room)
                        and may_begin()
                    ):
                        self._caught_up_at = version
                    return records
                now = time.monotonic()
                self._records.wait(version, min(deadline - now, max(self._beat_at - now, pause_s)))
            except (PublishError, StoreUnavailable) as error:
                if isinstance(error, PublishError):  # The heartbeat thread logs StoreUnavailable.
                    if is_fatal_for_member(error):
                        raise
                    outages.lost(self._url, self._group, error)
                if time.monotonic() >= deadline:
                    return []
                time.sleep(pause_s)

    def _read(self, wanted: int) -> list[Record]:
        records: list[Record] = []
        for turn in range(len(self._turns)):
            if len(records) >= wanted or (turn and not may_begin()):
                break
            partition = self._turns[0]
            # Rotate before reading, so that the next poll starts at the following partition even if this one fills the batch or
            # raises.
            self._turns.rotate(-1)
            self._unreadable.pop(partition, None)
            self._failed.discard(partition)
            if partition in self._paused:
                continue
            try:
                records += self._read_partition(partition, wanted - len(records))
            except (PositionLost, PublishError) as error:
                self._failed.add(partition)
                if isinstance(error, PublishError) and (error.blame is Blame.TOPIC or error.lasts):
                    self._unreadable[partition] = error
                if isinstance(error, PositionLost) and records:
                    # Put this partition first for the next poll. Otherwise busy partitions could return records before it every
                    # time, and the error would never be raised.
                    self._turns.rotate(1)
                # Deliver the records of the other partitions first. The error is raised when this partition is read again.
                if not records:
                    raise
                break
        if self._at_most_once and records:
            ends = {Partition(r.origin.topic, r.origin.partition): r.origin.offset + 1 for r in records}
            # Store the positions before delivering, so that a crash cannot bring these records again. If a partition went to
            # another member meanwhile, its position is not stored, and its records are dropped here.
            stored = self._groups.store(self._group, self._at(ends))
            records = [record for record in records if record.origin[:2] in stored]
        for place, run in groupby([record.origin for record in records], _PARTITION):
            self._offsets.hand_out(Partition(*place), *map(_OFFSET, run))
        return records

    def _read_partition(self, partition: Partition, wanted: int) -> list[Record]:
        if partition in self._doubted:
            lost, since = self._doubted[partition]
            # Wait for a heartbeat that was sent after the failed read. If there was a failover, that heartbeat drops the claim
            # together with this error. If the claim survives it, the position is really lost.
            if self._confirmed_at <= since:
                return []
            raise lost.with_traceback(None)
        try:
            return self._records.read(partition, self._offsets.next(partition), wanted, self._claims[partition].log)
        except PositionLost as error:
            # A failover that rolls back both the log and the group leaves this member ahead of the log, never behind its start.
            # Only that case can resolve itself, so any other is raised at once.
            if error.position < error.low or not self._may_share_database:
                raise
            self._doubted[partition] = (error, time.monotonic())
            return []

    # Polling together with other subscriptions

    def poller(self) -> SharedPoller | None:
        """Returns the shared poller that can poll this subscription together with others. Returns None while the next poll
        needs a thread of its own, because it may wait, raise an error, or call ``assigned`` or ``revoked``. Never blocks."""
        shared, membership = self._shared, self._membership
        if shared is None or membership is None or membership.answered_at is None:
            return None
        if not self._is_sound or self._failed or self._doubted:
            return None
        return shared.poller if shared.is_watching() and not membership.has_news(self._assignment) else None

    def watch(self, on_news: Callable[[], None] | None) -> None:
        """Registers the callback for new records, for ``SharedPoller.watch``. Only the poller calls this method and the next
        four."""
        if (quiet := self._quiet) is not None:
            quiet.on_news = on_news
            # Check after registering. Records that arrived earlier woke nobody, and no second notification will come for them.
            if on_news is not None and self._unread(quiet):
                on_news()

    def store_later(self) -> threading.Condition | None:
        """Queues the acknowledged positions with ``GroupMembership.store_later``. Returns the condition that wakes the
        heartbeat thread, or None if there is nothing to store."""
        if self._membership is None or not (positions := self._offsets.to_store()):
            return None
        # They can count as stored already: the membership keeps them, and retries until the database has them.
        self._offsets.stored(positions)
        return self._membership.store_later(self._at(positions))

    def plan_read(
        self, room: int, recent: dict[ReadPosition, int], backlogs: dict[ReadPosition, int]
    ) -> dict[ReadPosition, int]:
        """Plans this subscription's part of a shared read. Returns how many records to read from each position that may have
        some, which is 0 once ``room`` records are planned. Also adds these numbers to ``backlogs`` if the partition is known to
        have records, and otherwise to ``recent``."""
        if room <= 0 or (quiet := self._quiet) is None or not (unread := self._unread(quiet)):
            return {}
        self._caught_up_at = None
        if (free := self._offsets.room) == 0:
            self._is_sound = False
        plan, left = {}, min(room, free)
        # Divide the capacity evenly, rounding up. A partition with a known backlog may take more than its share.
        share = -(-left // len(unread))
        for place in unread:
            partition, offset, _ = place
            behind = self._highs.get(partition, 0) - offset
            plan[place] = count = min(left, max(share, behind))
            if count > 0:
                # Mark the read before the request is sent. An append during the request removes the mark, so that
                # ``take_pages`` cannot record the partition as caught up.
                quiet.reading(partition)
                wanted = backlogs if behind > 0 else recent
                # Subscriptions at the same position share one read, which must be as large as the largest of their plans.
                wanted[place] = max(count, wanted.get(place, 0))
                left -= count
        return plan

    def read_pages(self, wanted: Mapping[ReadPosition, int]) -> Mapping[ReadPosition, RecordPage | None]:
        return cast(SupportsSharedPolling, self._shared).pages(wanted)

    def take_pages(self, plan: Mapping[ReadPosition, int], pages: Mapping[ReadPosition, RecordPage | None]) -> list[Record]:
        """Hands out the records that were read for ``plan``, and calls ``on_news`` if more may be waiting."""
        if (quiet := self._quiet) is None:
            return []
        records: list[Record] = []
        has_more = False
        for place, count in plan.items():
            partition, end, log = place
            if count <= 0 or place not in pages:
                has_more = True
            elif (page := pages[place]) is None:
                # Leave this partition to the subscription's own poll, which can raise the error. ``poller`` returns None until
                # then.
                self._failed.add(partition)
                has_more = True
            else:
                # Move the partition to the end of the order, so that those which this request left out come first next time.
                self._turns.remove(partition)
                self._turns.append(partition)
                # The page may have been read for a subscription with more capacity, so take only what was planned here.
                if taken := page.records[:count]:
                    self._offsets.hand_out(partition, *map(_RECORD_OFFSET, taken))
                    records += taken
                    end = taken[-1].origin.offset + 1
                if end == page.high:
                    quiet.read_to_end(partition, log, end)
                else:
                    self._highs[partition], has_more = page.high, True
        if has_more:
            # The remaining records are in the log already, and no notification will announce them. Ask for another poll.
            quiet.wake()
        return records

    def _unread(self, quiet: CaughtUpPartitions) -> list[ReadPosition]:
        """Returns the read positions of the unpaused partitions that may have records, in the order in which they are read
        next."""
        nexts, claims, ends, paused = self._offsets.nexts(), self._claims, quiet.ends, self._paused
        return [
            (partition, offset, log)
            for partition in self._turns
            if ends.get(partition) != (log := claims[partition].log, offset := nexts[partition]) and partition not in paused
        ]

    # Membership

    def _beat_if_due(self) -> None:
        now = time.monotonic()
        if now < self._beat_at:
            return
        confirmed_at = self._confirmed_at
        try:
            if not self._joined:
                self._groups.join(self._member)
                self._joined = True
            if self._membership and (answered_at := self._membership.answered_at) is not None:
                # Read the time before the assignment. If a heartbeat ends in between, the time is too old, which is safe. In
                # the other order, an old assignment could pass as confirmed after a failover.
                confirmed_at = answered_at
            assignment = self._assignment = self._groups.beat(self._member, self._known)
        except PublishError as error:
            if error.reason == "fenced":
                self._drop(list(self._offsets))
            raise
        # Drop the claims that are no longer valid. A different epoch means that the partition was taken again while this member
        # was stalled, or that there was a failover. A different id means that the topic was recreated.
        invalid = [
            partition
            for partition, claim in self._claims.items()
            if partition not in assignment.held or assignment.held[partition][:2] != claim[:2]
        ]
        self._drop(invalid)
        self._confirmed_at = confirmed_at
        if assignment.surplus:
            self._give_up(assignment.surplus)
        added = [p for p in assignment.held if p not in self._offsets and p not in assignment.surplus]
        for partition in added:
            self._known.add(partition.topic)
            self._claims[partition] = assignment.held[partition]
            self._offsets.begin(partition, assignment.held[partition].position)
            self._turns.append(partition)
        self._beat_at = now + (min(self._groups.beat_s, _LOOK_AGAIN_S) if assignment.wanting else self._groups.beat_s)
        self._look_for_topics(assignment.absent)
        if added:
            self._assigned(added)

    def _look_for_topics(self, absent: Container[str] | None) -> None:
        """Logs each missing topic once, and again if it existed in between."""
        assigned_topics = {partition.topic for partition in self._offsets}
        self._missing -= assigned_topics
        for topic in self._member.topics:
            if topic in assigned_topics or topic in self._missing:
                continue
            is_absent = self._records.topic(topic) is None if absent is None else topic in absent
            if is_absent:
                self._is_missing(topic)

    def _give_up(self, partitions: list[Partition]) -> None:
        held = [partition for partition in partitions if partition in self._offsets]
        if held:
            # The worker may acknowledge more records inside the callback. Store the positions after it, and release the
            # partitions last. In any other order, the next owner would get handled records again.
            self._revoked(held, False)
            self._store(held)
        self._groups.give_up(self._member, partitions)
        for partition in held:
            self._forget(partition)

    def _drop(self, partitions: list[Partition]) -> None:
        for partition in partitions:
            self._forget(partition)
        # These partitions are lost already. They were forgotten above, before the callback, so that acknowledgements inside it
        # are ignored and no position is stored for them.
        if partitions:
            self._revoked(partitions, True)

    def _forget(self, partition: Partition) -> None:
        self._offsets.end(partition)
        self._claims.pop(partition, None)
        self._unreadable.pop(partition, None)
        self._doubted.pop(partition, None)
        self._failed.discard(partition)
        self._highs.pop(partition, None)
        self._paused.discard(partition)
        if partition in self._turns:
            self._turns.remove(partition)

    # Positions

    def _store_if_due(self) -> None:
        now = time.monotonic()
        if now >= self._store_at:
            self._store(self._offsets)
            self._store_at = now + STORE_EVERY_S

    def _store(self, partitions: Iterable[Partition]) -> None:
        if positions := self._due(partitions):
            self._groups.store(self._group, self._at(positions))
            # Mark them only after ``store`` has returned. If it raises, they stay due, and the next poll tries again.
            self._offsets.stored(positions)

    def _at(self, positions: dict[Partition, int]) -> dict[Partition, PartitionClaim]:
        return {partition: PartitionClaim(*self._claims[partition][:2], offset) for partition, offset in positions.items()}

    def rewind(self, position: RecordPosition) -> None:
        self._caught_up_at = None
        partition = Partition(position.topic, position.partition)
        self._doubted.pop(partition, None)
        self._offsets.rewind(partition, position.offset)

    def topic_ids(self) -> dict[str, str]:
        return {partition.topic: claim.log for partition, claim in self._claims.items()}

    def close(self) -> None:
        if self._closed:
            return
        self._closed, self._is_sound = True, False
        partitions = list(self._offsets)
        try:
            if partitions:
                self._revoked(partitions, False)
        finally:
            try:
                # Store after the callback, which may acknowledge more records, and before leaving, which releases the
                # partitions to other members.
                self._store(partitions)
                self._groups.leave(self._member)
            except (PublishError, StoreUnavailable) as error:
                _log.warning(
                    "positions_not_stored", server=mask(self._url), error=error, effect="their records are delivered again"
                )
            self._groups.close()
            self._records.close()
