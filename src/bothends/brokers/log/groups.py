"""Keeps consumer groups in a database, for brokers that keep none.

A thread of each member asks the database, so that ``poll`` never waits for it. While a poll hangs, the worker replaces no stuck
handler and cannot stop. So ``poll`` uses the last answer of the database. If that answer is
older than the member's lease, its partitions may belong to others by now, and it delivers no more records.
"""

from __future__ import annotations

import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Container, Sequence
from typing import TypeVar

from bothends.brokers.contract import DatabaseId, Partition, StartAt
from bothends.brokers.log.log import LEASE_S, Assignment, Claim, Groups, Member, Records, first_offsets
from bothends.brokers.log.refusing import check_claim, ends_member, fenced
from bothends.brokers.time_limit import time_left
from bothends.config.urls import mask
from bothends.errors import Blame, PublishError, StoreUnavailable
from bothends.message import RecordPosition
from bothends.stores import Store, schema
from bothends.stores.connection import Connection
from bothends.stores.faults import fault_of, is_refusal
from bothends.stores.groups import GroupRows, GroupShare, LogPosition, TopicLog
from bothends.stores.steps import Steps, run
from bothends.telemetry import outages

__all__ = ["BackgroundGroups", "GroupsInRows", "StoredGroups"]

T = TypeVar("T")
_OWNER_EVERY_S = 10.0
"""Seconds between two checks at the broker that the group still belongs to this database."""
_LOOK_AGAIN_S = 0.1
"""Pause before the next question while other members still have partitions that this one should get, and during an outage of
the database."""
_STORED_S = 1.0
"""Seconds that a poll waits at most until a position is stored, for consumers that must never handle a message twice."""
_LEAVE_S, _CLOSE_S = 4.0, 0.5
_EPOCHS = 1 << 40
"""More than a partition ever has."""


class GroupsInRows(ABC):
    """Implements ``log.Groups`` over ``GroupRows``. A subclass says how their steps are run."""

    beat_s = 1.0

    def __init__(self, records: Records, rows: GroupRows) -> None:
        self._records, self._rows = records, rows
        self._checked_at: dict[str, float] = {}
        self._logs: dict[str, str] = {}
        self._shift = 0
        """Is added to the stored epochs. Raising it voids all claims, and members begin again at the stored positions."""

    @abstractmethod
    def _run(self, steps: Steps[T]) -> T:
        """Runs ``steps`` on the database that has the groups."""

    def claim(self, group: str, database: DatabaseId, *, adopt: bool = False) -> bool:
        if adopt and not self._run(self._rows.is_deserted(group, lease_s=LEASE_S)):
            return False
        check_claim(group, self._records.owner(group, database, adopt=adopt), database)
        self._checked_at[group] = time.monotonic()
        return True

    def join(self, member: Member) -> None:
        if member.database is not None:
            self.claim(member.group, member.database)
        self._run(self._rows.join(member.group, member.name, member.token, member.topics))

    def beat(self, member: Member, known: Container[str]) -> Assignment:
        if member.database is not None and time.monotonic() >= self._checked_at.get(member.group, 0.0) + _OWNER_EVERY_S:
            self.claim(member.group, member.database)
        logs = [TopicLog(name, found.id, found.partitions) for name in member.topics if (found := self._records.topic(name))]
        self._logs |= {topic: log for topic, log, _ in logs}
        share = self._share(member, logs)
        if share.missing:
            for topic in share.missing:
                self._begin(member, topic, anew=topic.topic in known)
            share = self._share(member, logs)
        topics = {log: topic for topic, log, _ in logs}
        return Assignment(
            {Partition(topics[log], number): Claim(log, epoch + self._shift, at) for log, number, epoch, at in share.mine},
            [Partition(topics[log], number) for log, number in share.surplus],
            share.wanting,
        )

    def _share(self, member: Member, logs: Sequence[TopicLog]) -> GroupShare:
        share = self._run(self._rows.beat(member.group, member.name, member.token, logs, member.topics, lease_s=LEASE_S))
        if share is None:
            raise fenced(member)
        return share

    def _begin(self, member: Member, log: TopicLog, *, anew: bool) -> None:
        """Stores first positions for partitions that have none. A group that is new to the topic begins as its member
        declares, else at the first record."""
        known = anew or self._run(self._rows.has_read(member.group, log.topic))
        offsets = first_offsets(self._records, log.topic, StartAt() if known else member.start)
        self._run(self._rows.begin(member.group, log.topic, log.log, {p.number: offset for p, offset in offsets.items()}))

    def store(self, group: str, claims: dict[Partition, Claim]) -> set[Partition]:
        stored = self._run(self._storing(group, claims))
        return {partition for partition, claim in claims.items() if (claim.log, partition.number) in stored}

    def _storing(self, group: str, claims: dict[Partition, Claim]) -> Steps[list[tuple[str, int]]]:
        """Reads ``_shift`` only when the steps run, since connecting may raise it."""
        rows = [LogPosition(log, one.number, epoch - self._shift, at) for one, (log, epoch, at) in claims.items()]
        return (yield from self._rows.store(group, rows))

    def give_up(self, member: Member, partitions: Sequence[Partition]) -> None:
        self._run(
            self._rows.give_up(
                member.group, member.token, [(self._logs[topic], number) for topic, number in partitions if topic in self._logs]
            )
        )

    def leave(self, member: Member) -> None:
        self._run(self._rows.leave(member.group, member.token))

    def positions(self, group: str, topic: str) -> dict[int, int]:
        found = self._records.topic(topic)
        return {one.number: one.position for one in self._run(self._rows.positions(group)) if found and one.log == found.id}

    def set_position(self, group: str, position: RecordPosition) -> bool:
        topic, number, offset = position
        found = self._records.topic(topic)
        if found is None or number >= found.partitions:
            raise PublishError(f"topic {topic!r} has no partition {number}", blame=Blame.TOPIC, reason="unknown_topic")
        return self._run(self._rows.set_position(group, topic, found.id, number, offset, lease_s=LEASE_S))

    def forget(self, group: str) -> bool:
        if not self._run(self._rows.forget(group, lease_s=LEASE_S)):
            return False
        self._records.disown(group)
        return True


class StoredGroups(GroupsInRows):
    """Keeps the groups of a broker that has none in the consumer's own database, for one thread at a time. Raises
    StoreUnavailable if the database cannot be used, and PublishError if the broker cannot.

    A failover takes positions and epochs back together with the effects. With ``goes_back`` a member follows whenever the
    server has changed: what it has settled in memory would skip records whose effects are gone."""

    def __init__(self, records: Records, store: Store, *, goes_back: bool = False) -> None:
        super().__init__(records, store.groups)
        self._store, self._goes_back = store, goes_back
        self._server: str | None = None
        self._connection: Connection | None = None

    def _run(self, steps: Steps[T]) -> T:
        try:
            if self._connection is None or not self._connection.usable():
                self._connection = self._store.connect_groups(name="bothends groups")
                if self._goes_back:
                    before, self._server = self._server, run(self._store.sessions.server(), self._connection)
                    self._shift += _EPOCHS if before not in (None, self._server) else 0
            return run(steps, self._connection)
        except Exception as error:
            self._drop()
            if fault_of(error) is None:
                raise
            if misfit := schema.misfit(self._store, error):
                raise misfit from error
            raise StoreUnavailable(f"consumer groups are kept in {mask(self._store.url)}, which failed: {error}") from error

    def _drop(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def abandoned(self) -> dict[str, int]:
        return {}  # the broker removes records by their age, whether a group has read them or not

    def close(self) -> None:
        self._drop()
        self._records.close()


class BackgroundGroups:
    """Implements ``log.Membership`` for one member. Its methods only note the request; a thread carries it out a moment later.
    With ``at_most_once``, ``store`` waits until the positions are stored. ``url`` is that of the database."""

    beat_s = 0.2

    def __init__(self, open_groups: Callable[[], Groups], url: str, *, at_most_once: bool) -> None:
        self._open_groups, self._url, self._at_most_once = open_groups, url, at_most_once
        self._changed = threading.Condition()
        self._thread: threading.Thread | None = None
        self._known: Container[str] = ()
        self._answer = Assignment({}, [], wanting=True)
        self._answered_at: float | None = None
        self._error: Exception | None = None
        self._to_store: dict[Partition, Claim] = {}
        self._to_give_up: set[Partition] = set()
        self._stored: set[Partition] = set()
        self._joined = self._leaving = self._all_stored = self._hurried = self._ended = False

    def join(self, member: Member) -> None:
        self._thread = threading.Thread(target=self._run, args=(member,), name="bothends-groups", daemon=True)
        self._thread.start()

    def beat(self, member: Member, known: Container[str]) -> Assignment:
        with self._changed:
            self._known = known
            if self._error is not None:
                raise self._error
            if self._answered_at is not None and time.monotonic() >= self._answered_at + LEASE_S:
                raise StoreUnavailable(f"group {member.group!r}: its database has not answered for {LEASE_S:.0f} s")
            return self._answer

    def store(self, group: str, claims: dict[Partition, Claim]) -> set[Partition]:
        with self._changed:
            self._to_store |= claims
            self._all_stored = False
            self._hurry()
            if not self._at_most_once:
                return set(claims)
            if not self._changed.wait_for(lambda: self._all_stored or self._ended, time_left(_STORED_S)):
                raise StoreUnavailable(f"group {group!r}: its positions are not stored yet")
            return set(claims) & self._stored if self._all_stored else set()  # else ``_stored`` is about earlier positions

    def give_up(self, member: Member, partitions: Sequence[Partition]) -> None:
        with self._changed:
            self._to_give_up.update(partitions)
            self._answer = self._without_given_up(self._answer)
            self._hurry()

    def leave(self, member: Member) -> None:
        if self._thread is None:
            return
        with self._changed:
            self._leaving = True
            self._hurry()
            if not self._changed.wait_for(lambda: self._ended, _LEAVE_S):
                raise StoreUnavailable(f"group {member.group!r}: its database does not answer")

    def close(self) -> None:
        self._end(self._error)
        if self._thread is not None:
            self._thread.join(_CLOSE_S)

    def _hurry(self) -> None:
        self._hurried = True
        self._changed.notify_all()

    def _without_given_up(self, answer: Assignment) -> Assignment:
        gone = self._to_give_up
        return Assignment(
            {partition: claim for partition, claim in answer.held.items() if partition not in gone},
            [partition for partition in answer.surplus if partition not in gone],
            answer.wanting,
        )

    # In the thread

    def _run(self, member: Member) -> None:
        groups = self._open_groups()
        try:
            while not self._ended:
                pause_s = self._work(groups, member)
                with self._changed:
                    self._changed.wait_for(lambda: self._hurried or self._ended, pause_s)
                    self._hurried = False
        finally:
            groups.close()

    def _work(self, groups: Groups, member: Member) -> float:
        """Carries out the noted requests and renews the member's lease. Returns the seconds until the next heartbeat."""
        user = f"{member.group} groups"
        with self._changed:
            to_store, self._to_store = self._to_store, {}
            to_give_up, leaving = set(self._to_give_up), self._leaving
        try:
            self._tell(groups, member, to_store, to_give_up)
            if leaving:
                groups.leave(member)
                self._end(None)
            else:
                self._ask(groups, member)
            outages.back(self._url, user)
            return _LOOK_AGAIN_S if self._answer.wanting else groups.beat_s
        except (PublishError, StoreUnavailable) as error:
            if isinstance(error, PublishError) and ends_member(error):
                self._end(error)
            elif isinstance(error, StoreUnavailable) or error.lasts:  # polls notice and report a broker that is away
                outages.lost(self._url, user, error, refused=is_refusal(error))
            with self._changed:
                self._to_store = to_store | self._to_store
        except Exception as error:
            self._end(error)
        return _LOOK_AGAIN_S

    def _tell(self, groups: Groups, member: Member, to_store: dict[Partition, Claim], to_give_up: set[Partition]) -> None:
        if to_store:
            stored = groups.store(member.group, to_store)
            to_store.clear()
            with self._changed:
                self._stored, self._all_stored = stored, not self._to_store
                self._changed.notify_all()
        if to_give_up:
            groups.give_up(member, sorted(to_give_up))
            with self._changed:
                self._to_give_up -= to_give_up

    def _ask(self, groups: Groups, member: Member) -> None:
        began = time.monotonic()
        if not self._joined:
            groups.join(member)
            self._joined = True
        answer = groups.beat(member, self._known)
        with self._changed:
            self._answer, self._answered_at = self._without_given_up(answer), began

    def _end(self, error: Exception | None) -> None:
        with self._changed:
            self._error, self._ended = error, True
            self._changed.notify_all()
