"""Keeps consumer groups in a database, for brokers that keep none. ``memberships.py`` does so for running members."""

from __future__ import annotations

import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Container, Sequence
from typing import TypeVar

from bothends.brokers.contract import DatabaseId, Partition, StartAt
from bothends.brokers.log.log import LEASE_S, Assignment, Claim, Member, Records, first_offsets
from bothends.brokers.log.refusing import check_claim, fenced
from bothends.config.urls import mask
from bothends.errors import Blame, PublishError, StoreUnavailable
from bothends.message import RecordPosition
from bothends.stores import Store, schema
from bothends.stores.connection import Connection
from bothends.stores.faults import StoreFault, fault_of
from bothends.stores.groups import GroupRows, GroupShare, LogPosition, TopicLog
from bothends.stores.steps import Steps, run

__all__ = ["LEASE_S", "OWNER_EVERY_S", "GroupsConnection", "GroupsInRows", "StoredGroups", "assignment_of"]

T = TypeVar("T")
OWNER_EVERY_S = 10.0
"""Seconds between two checks at the broker that the group still belongs to this database."""
_CLOSE_S = 0.5


def assignment_of(member: Member, logs: Sequence[TopicLog], share: GroupShare, shift: int = 0) -> Assignment:
    """``shift`` is added to the stored epochs."""
    topics = {log: topic for topic, log, _ in logs}
    return Assignment(
        {Partition(topics[log], number): Claim(log, epoch + shift, at) for log, number, epoch, at in share.mine},
        [Partition(topics[log], number) for log, number in share.surplus],
        share.wanting or bool(share.missing),
        set(member.topics).difference(topics.values()),
    )


class GroupsInRows(ABC):
    """Implements ``log.Groups`` over ``GroupRows``. A subclass says how their steps are run."""

    beat_s = 1.0

    def __init__(self, records: Records, rows: GroupRows) -> None:
        self._records, self._rows = records, rows
        self._checked_at: dict[str, float] = {}
        self._logs: dict[str, str] = {}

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
        if member.database is not None and time.monotonic() >= self._checked_at.get(member.group, 0.0) + OWNER_EVERY_S:
            self.claim(member.group, member.database)
        logs = [TopicLog(name, found.id, found.partitions) for name in member.topics if (found := self._records.topic(name))]
        self._logs |= {topic: log for topic, log, _ in logs}
        share = self._share(member, logs)
        if share.missing:
            for topic in share.missing:
                self._begin(member, topic, anew=topic.topic in known)
            share = self._share(member, logs)
        return assignment_of(member, logs, share)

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
        rows = [LogPosition(log, one.number, epoch, at) for one, (log, epoch, at) in claims.items()]
        stored = self._run(self._rows.store(group, rows))
        return {partition for partition, claim in claims.items() if (claim.log, partition.number) in stored}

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


class GroupsConnection:
    """Lends one connection to the database of the groups, to one thread at a time. The first use opens it."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.server: str | None = None
        """The database's server, as of the latest answer that named it."""
        self.failovers = 0
        """How often that has changed."""
        self._connection: Connection | None = None
        self._turn = threading.Lock()

    def run(self, steps: Steps[T]) -> T:
        """Raises StoreUnavailable if the database cannot be used."""
        where = f"consumer groups are kept in {mask(self.store.url)}"
        if not self._turn.acquire(timeout=2 * max(LEASE_S, 1.0)):
            raise StoreUnavailable(f"{where}, which does not answer")
        try:
            if self._connection is None or not self._connection.usable():
                self._drop()
                self._connection = self.store.connect_groups(name="bothends groups")
                self.heard_from(run(self.store.sessions.server(), self._connection))
            return run(steps, self._connection)
        except Exception as error:
            if (fault := fault_of(error)) is not StoreFault.CONTENTION:
                self._drop()
            if fault is None:
                raise
            if misfit := schema.misfit(self.store, error):
                raise misfit from error
            raise StoreUnavailable(f"{where}, which failed: {error}") from error
        finally:
            self._turn.release()

    def heard_from(self, server: str | None) -> None:
        if server is not None:
            self.failovers += self.server not in (None, server)
            self.server = server

    @property
    def is_open(self) -> bool:
        return self._connection is not None

    def _drop(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def close(self) -> None:
        """Leaves the connection to a thread that is stuck in a statement. The next use opens another."""
        if self._turn.acquire(timeout=_CLOSE_S):
            try:
                self._drop()
            finally:
                self._turn.release()


class StoredGroups(GroupsInRows):
    """Reads and changes the groups of a broker that has none, for one thread at a time. Raises StoreUnavailable if the database
    cannot be used, and PublishError if the broker cannot."""

    def __init__(self, records: Records, connection: GroupsConnection, rows: GroupRows) -> None:
        super().__init__(records, rows)
        self._connection = connection

    def _run(self, steps: Steps[T]) -> T:
        return self._connection.run(steps)

    def abandoned(self) -> dict[str, int]:
        return {}  # the broker removes records by their age, whether a group has read them or not

    def close(self) -> None:
        """Has nothing of its own to close."""
