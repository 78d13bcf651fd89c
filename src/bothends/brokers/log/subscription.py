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

from bothends.brokers.contract import Partition
from bothends.brokers.log.alarm import Alarm
from bothends.brokers.log.log import Assignment, Claim, Member, Membership, Records, Wakes
from bothends.brokers.log.quiet import Quiet
from bothends.brokers.log.refusing import ends_member
from bothends.brokers.log.seat import Seat
from bothends.brokers.log.shared_poller import Page, Place, ReadsTogether, SharedPoller
from bothends.brokers.time_limit import may_begin, poll_limit
from bothends.config.urls import mask
from bothends.core.positions import OffsetTracker
from bothends.errors import Blame, PositionLost, PublishError, StoreUnavailable
from bothends.message import Record, RecordPosition
from bothends.telemetry import logs, outages

__all__ = ["STORE_EVERY_S", "LogSubscription", "OffsetSubscription"]

_log = logs.get("brokers")

STORE_EVERY_S = 0.5
_LOOK_AGAIN_S = 0.05
_PARTITION, _OFFSET = itemgetter(0, 1), itemgetter(2)  # of a RecordPosition
_RECORD_OFFSET = attrgetter("origin.offset")


class OffsetSubscription:
    """Has what all subscriptions share that settle records by their offsets."""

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
        for partition, run in groupby(positions, _PARTITION):
            self._offsets.settle(Partition(*partition), *map(_OFFSET, run))

    def pause(self, partitions: Sequence[Partition]) -> None:
        self._paused.update(partition for partition in partitions if partition in self._offsets)

    def resume(self, partitions: Sequence[Partition]) -> None:
        self._paused.difference_update(partitions)

    def _due(self, partitions: Iterable[Partition]) -> dict[Partition, int]:
        """Returns the positions of these partitions that are not stored yet. With ``at_most_once`` all are, before delivery."""
        due = {} if self._at_most_once else self._offsets.to_store()
        return {partition: due[partition] for partition in partitions if partition in due}

    def _is_missing(self, topic: str) -> None:
        if topic not in self._missing:
            self._missing.add(topic)
            _log.warning(
                "topic_unavailable", consumer=self._group, topic=topic, reason="unknown_topic", do="bothends topics create"
            )


class LogSubscription(OffsetSubscription):
    """Implements ``contract.Subscription``."""

    def __init__(
        self,
        records: Records,
        groups: Membership,
        member: Member,
        alarm: Alarm,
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
        self._claims: dict[Partition, Claim] = {}
        self._known = set(member.start.known)
        self._turns: deque[Partition] = deque()
        """The member's partitions, in the order in which they are read next."""
        self._unreadable: dict[Partition, PublishError] = {}
        """Partitions that refused their latest read. The outage lasts while there is one, however well the others go."""
        self._doubted: dict[Partition, tuple[PositionLost, float]] = {}
        """Positions that seem lost, and since when. After a failover the log can answer before the group's database has voided
        the claims, so the error waits until that has confirmed them. The partition is not read meanwhile: its log may grow."""
        self._confirmed_at = -math.inf
        """When the question was sent whose answer the claims reflect."""
        self._beat_at = 0.0
        self._assignment: Assignment | None = None
        self._caught_up_at: int | None = None
        """The version of the records, if the latest poll has asked each partition and found nothing."""
        self._wakes = records if isinstance(records, Wakes) else None
        self._joined = False
        self._seat = groups if isinstance(groups, Seat) else None
        self._shared = records if isinstance(records, ReadsTogether) and self._seat and not at_most_once else None
        self._quiet: Quiet | None = None
        """Is known from the first poll on, if there can be a poller."""
        self._is_sound = False
        """Whether the latest poll has ended without an error, and has left room for more unsettled records."""
        self._failed: set[Partition] = set()
        """Partitions whose latest read failed or met a gap. Only the member's own poll reads them, and reports the cause."""
        self._highs: dict[Partition, int] = {}
        """The ends of partitions in which a shared read has left records."""
        self.served_in = 0
        """The poller's latest turn that has given this member records."""

    @property
    def seat(self) -> Seat | None:
        """Its membership, if the group is in the consumer's database."""
        return self._seat

    def poll(self, max_records: int, timeout_s: float) -> list[Record]:
        if self._closed:
            raise RuntimeError("this subscription is closed")
        self._caught_up_at = None
        with poll_limit(timeout_s) as deadline:
            return self._poll(max_records, deadline)

    def rest(self, most_s: float, is_needed: Callable[[], bool]) -> bool:
        """Sleeps after an empty poll, until the next one may have something to do, or ``is_needed`` is true. Another thread
        asks that ten times a second. Returns False at once if this member cannot rest, or is needed."""
        records, version, since = self._wakes, self._caught_up_at, self._assignment
        if records is None or version is None or self._due(self._offsets) or is_needed():
            return False
        self._caught_up_at = None
        if seat := self._seat:
            self._beat_at = 0.0
        else:  # its polls send the heartbeats
            most_s = min(most_s, max(0.0, self._beat_at - time.monotonic()))
        try:
            with self._alarm.set(lambda: is_needed() or (seat is not None and seat.has_news(since)), records.wake):
                records.rest(version, most_s)
        except PublishError as error:
            if not ends_member(error):  # else the next poll raises it
                outages.lost(self._url, self._group, error)
            return False
        return True

    def _poll(self, max_records: int, deadline: float) -> list[Record]:
        while True:
            records: list[Record] = []
            pause_s = min(max(0.0, deadline - time.monotonic()), _LOOK_AGAIN_S)
            self._is_sound = False
            try:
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
                if isinstance(error, PublishError):  # the other one is logged by the thread of the groups
                    if ends_member(error):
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
                    self._turns.rotate(1)  # else busy partitions would put the error off for ever
                if not records:  # first deliver what other partitions had; the error is raised at this one's next turn
                    raise
                break
        if self._at_most_once and records:
            ends = {Partition(r.origin.topic, r.origin.partition): r.origin.offset + 1 for r in records}
            stored = self._groups.store(self._group, self._at(ends))
            records = [record for record in records if record.origin[:2] in stored]
        for place, run in groupby([record.origin for record in records], _PARTITION):
            self._offsets.hand_out(Partition(*place), *map(_OFFSET, run))
        return records

    def _read_partition(self, partition: Partition, wanted: int) -> list[Record]:
        if partition in self._doubted:
            lost, since = self._doubted[partition]
            if self._confirmed_at <= since:
                return []
            raise lost.with_traceback(None)
        try:
            return self._records.read(partition, self._offsets.next(partition), wanted, self._claims[partition].log)
        except PositionLost as error:
            if error.position < error.low or not self._may_share_database:  # a failover moves no position forward
                raise
            self._doubted[partition] = (error, time.monotonic())
            return []

    # Polling together with other subscriptions

    def poller(self) -> SharedPoller | None:
        """Returns what can poll this subscription together with others, on one thread. Returns None while its next poll needs
        a thread of its own, because it may wait, raise an error, or call ``assigned`` or ``revoked``. Never waits."""
        shared, seat = self._shared, self._seat
        if shared is None or seat is None or seat.answered_at is None or not self._is_sound or self._failed or self._doubted:
            return None
        return shared.poller if shared.is_watching() and not seat.has_news(self._assignment) else None

    def watch(self, on_news: Callable[[], None] | None) -> None:
        """Implements ``SharedPoller.watch``. Only the poller calls this method and the next four."""
        if (quiet := self._quiet) is not None:
            quiet.on_news = on_news
            if on_news is not None and self._unread(quiet):
                on_news()

    def store_later(self) -> threading.Condition | None:
        """Passes the due positions to ``Seat.store_later``, if there are any, and returns its result."""
        if self._seat is None or not (positions := self._offsets.to_store()):
            return None
        self._offsets.stored(positions)
        return self._seat.store_later(self._at(positions))

    def plan_read(self, room: int, recent: dict[Place, int], backlogs: dict[Place, int]) -> dict[Place, int]:
        """Returns how many records to read from each place that may have some, which is 0 once ``room`` is used up. Also adds
        these numbers to ``backlogs`` if the partition is known to have records, and otherwise to ``recent``."""
        if room <= 0 or (quiet := self._quiet) is None or not (unread := self._unread(quiet)):
            return {}
        self._caught_up_at = None
        if (free := self._offsets.room) == 0:
            self._is_sound = False
        plan, left = {}, min(room, free)
        share = -(-left // len(unread))
        for place in unread:
            partition, offset, _ = place
            behind = self._highs.get(partition, 0) - offset
            plan[place] = count = min(left, max(share, behind))
            if count > 0:
                quiet.reading(partition)
                wanted = backlogs if behind > 0 else recent
                wanted[place] = max(count, wanted.get(place, 0))
                left -= count
        return plan

    def read_pages(self, wanted: Mapping[Place, int]) -> Mapping[Place, Page | None]:
        return cast(ReadsTogether, self._shared).pages(wanted)

    def take_pages(self, plan: Mapping[Place, int], pages: Mapping[Place, Page | None]) -> list[Record]:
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
                self._failed.add(partition)
                has_more = True
            else:
                self._turns.remove(partition)
                self._turns.append(partition)
                if taken := page.records[:count]:
                    self._offsets.hand_out(partition, *map(_RECORD_OFFSET, taken))
                    records += taken
                    end = taken[-1].origin.offset + 1
                if end == page.high:
                    quiet.read_to_end(partition, log, end)
                else:
                    self._highs[partition], has_more = page.high, True
        if has_more:
            quiet.wake()
        return records

    def _unread(self, quiet: Quiet) -> list[Place]:
        """Returns the places that may have records, in the order of their turns."""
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
            if self._seat and (answered_at := self._seat.answered_at) is not None:
                confirmed_at = answered_at  # read first, so that the answer is never older
            assignment = self._assignment = self._groups.beat(self._member, self._known)
        except PublishError as error:
            if error.reason == "fenced":
                self._drop(list(self._offsets))
            raise
        # Another epoch: the partition was taken again while this member was frozen. Another id: the topic was created again.
        self._drop(
            [
                partition
                for partition, claim in self._claims.items()
                if partition not in assignment.held or assignment.held[partition][:2] != claim[:2]
            ]
        )
        self._confirmed_at = confirmed_at
        if assignment.surplus:
            self._give_up(assignment.surplus)
        given = [p for p in assignment.held if p not in self._offsets and p not in assignment.surplus]
        for partition in given:
            self._known.add(partition.topic)
            self._claims[partition] = assignment.held[partition]
            self._offsets.begin(partition, assignment.held[partition].position)
            self._turns.append(partition)
        self._beat_at = now + (min(self._groups.beat_s, _LOOK_AGAIN_S) if assignment.wanting else self._groups.beat_s)
        self._look_for_topics(assignment.absent)
        if given:
            self._assigned(given)

    def _look_for_topics(self, absent: Container[str] | None) -> None:
        """Logs each missing topic once, and again if it existed in between."""
        there = {partition.topic for partition in self._offsets}
        self._missing -= there
        for topic in self._member.topics:
            if topic in there or topic in self._missing:
                continue
            if self._records.topic(topic) is None if absent is None else topic in absent:
                self._is_missing(topic)

    def _give_up(self, partitions: list[Partition]) -> None:
        held = [partition for partition in partitions if partition in self._offsets]
        if held:
            self._revoked(held, False)
            self._store(held)
        self._groups.give_up(self._member, partitions)
        for partition in held:
            self._forget(partition)

    def _drop(self, partitions: list[Partition]) -> None:
        for partition in partitions:
            self._forget(partition)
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
            self._offsets.stored(positions)

    def _at(self, positions: dict[Partition, int]) -> dict[Partition, Claim]:
        return {partition: Claim(*self._claims[partition][:2], offset) for partition, offset in positions.items()}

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
                self._store(partitions)
                self._groups.leave(self._member)
            except (PublishError, StoreUnavailable) as error:
                _log.warning(
                    "positions_not_stored", server=mask(self._url), error=error, effect="their records are delivered again"
                )
            self._groups.close()
            self._records.close()
