"""Stores consumer groups in a database, for brokers that have none. ``memberships.py`` does the same for running members."""

import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Container, Sequence

from bothends.base.config.urls import mask
from bothends.brokers.contract import DatabaseId, Partition, StartAt
from bothends.brokers.log.log import (
    LEASE_S,
    ConsumerGroupMember,
    PartitionAssignment,
    PartitionClaim,
    Records,
    check_claim,
    fenced,
    first_offsets,
)
from bothends.errors import Blame, PublishError, StoreUnavailable
from bothends.message import RecordPosition
from bothends.stores import Store, schema
from bothends.stores.connection import Connection
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.groups import BrokerTopicInfo, GroupPartitionOffset, GroupRows, MemberPartitions
from bothends.stores.steps import Steps, run
from bothends.stores.together import run_outside_transaction

__all__ = [
    "LEASE_S",
    "OWNER_EVERY_S",
    "GroupDatabaseConnection",
    "SqlConsumerGroupStore",
    "ConsumerDatabaseGroupStore",
    "assignment_of",
]

OWNER_EVERY_S = 10.0
"""Seconds between two checks at the broker that the group still belongs to this database."""
_CLOSE_S = 0.5


def assignment_of(
    member: ConsumerGroupMember, logs: Sequence[BrokerTopicInfo], share: MemberPartitions, shift: int = 0
) -> PartitionAssignment:
    """Converts the database's answer to a heartbeat into the member's assignment. ``shift`` is added to the stored epochs."""
    topics = {log: topic for topic, log, _ in logs}
    return PartitionAssignment(
        {Partition(topics[log], number): PartitionClaim(log, epoch + shift, at) for log, number, epoch, at in share.mine},
        [Partition(topics[log], number) for log, number in share.surplus],
        share.wanting or bool(share.missing),
        set(member.topics).difference(topics.values()),
    )


class SqlConsumerGroupStore(ABC):
    """Implements ``ConsumerGroupStore`` with the step functions of ``GroupRows``. A subclass decides on which connection they
    run."""

    beat_s = 1.0

    def __init__(self, records: Records, rows: GroupRows) -> None:
        self._records, self._rows = records, rows
        self._checked_at: dict[str, float] = {}
        self._logs: dict[str, str] = {}

    @abstractmethod
    def _run[T](self, steps: Steps[T]) -> T:
        """Runs ``steps`` on the database that stores the consumer groups, and returns their result."""

    def claim(self, group: str, database: DatabaseId, *, adopt: bool = False) -> bool:
        if adopt and not self._run(self._rows.is_deserted(group, lease_s=LEASE_S)):
            return False
        check_claim(group, self._records.owner(group, database, adopt=adopt), database)
        self._checked_at[group] = time.monotonic()
        return True

    def join(self, member: ConsumerGroupMember) -> None:
        if member.database is not None:
            self.claim(member.group, member.database)
        self._run(self._rows.join(member.group, member.name, member.token, member.topics))

    def beat(self, member: ConsumerGroupMember, known: Container[str]) -> PartitionAssignment:
        if member.database is not None and time.monotonic() >= self._checked_at.get(member.group, 0.0) + OWNER_EVERY_S:
            self.claim(member.group, member.database)
        logs = [
            BrokerTopicInfo(name, metadata.id, metadata.partitions)
            for name in member.topics
            if (metadata := self._records.topic(name))
        ]
        self._logs |= {topic: log for topic, log, _ in logs}
        share = self._share(member, logs)
        if share.missing:
            for topic in share.missing:
                self._begin(member, topic, anew=topic.topic in known)
            share = self._share(member, logs)
        return assignment_of(member, logs, share)

    def _share(self, member: ConsumerGroupMember, logs: Sequence[BrokerTopicInfo]) -> MemberPartitions:
        share = self._run(self._rows.beat(member.group, member.name, member.token, logs, member.topics, lease_s=LEASE_S))
        if share is None:
            raise fenced(member)
        return share

    def _begin(self, member: ConsumerGroupMember, log: BrokerTopicInfo, *, anew: bool) -> None:
        """Stores start positions for the topic's partitions that have none. A group that is new to the topic starts where its
        member's ``start`` says. Any other starts at the first record."""
        known = anew or self._run(self._rows.has_read(member.group, log.topic))
        offsets = first_offsets(self._records, log.topic, StartAt() if known else member.start)
        self._run(self._rows.begin(member.group, log.topic, log.log, {p.number: offset for p, offset in offsets.items()}))

    def store(self, group: str, claims: dict[Partition, PartitionClaim]) -> set[Partition]:
        rows = [GroupPartitionOffset(log, partition.number, epoch, at) for partition, (log, epoch, at) in claims.items()]
        stored = self._run(self._rows.store(group, rows))
        return {partition for partition, claim in claims.items() if (claim.log, partition.number) in stored}

    def give_up(self, member: ConsumerGroupMember, partitions: Sequence[Partition]) -> None:
        released = [(self._logs[topic], number) for topic, number in partitions if topic in self._logs]
        self._run(self._rows.give_up(member.group, member.token, released))

    def leave(self, member: ConsumerGroupMember) -> None:
        self._run(self._rows.leave(member.group, member.token))

    def positions(self, group: str, topic: str) -> dict[int, int]:
        metadata = self._records.topic(topic)
        return {
            row.number: row.position for row in self._run(self._rows.positions(group)) if metadata and row.log == metadata.id
        }

    def set_position(self, group: str, position: RecordPosition) -> bool:
        topic, number, offset = position
        metadata = self._records.topic(topic)
        if metadata is None or number >= metadata.partitions:
            raise PublishError(f"topic {topic!r} has no partition {number}", blame=Blame.TOPIC, reason="unknown_topic")
        return self._run(self._rows.set_position(group, topic, metadata.id, number, offset, lease_s=LEASE_S))

    def forget(self, group: str) -> bool:
        if not self._run(self._rows.forget(group, lease_s=LEASE_S)):
            return False
        self._records.disown(group)
        return True


class GroupDatabaseConnection:
    """Shares one connection to the database that stores the consumer groups, with one thread at a time. The first use opens
    it."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.server: str | None = None
        """The identity of the database server, from the latest answer that included it."""
        self.failovers = 0
        """How often ``server`` has changed."""
        self._connection: Connection | None = None
        self._turn = threading.Lock()

    def run[T](self, steps: Steps[T]) -> T:
        """Runs ``steps`` on the shared connection, and reconnects first if needed. Raises StoreUnavailable if the database
        cannot be used."""
        return self._use(lambda connection: run(steps, connection))

    def run_together[T](self, functions: Sequence[Steps[T]]) -> list[T]:
        """Like ``run``, for the step functions of several members, which share their round trips."""
        return self._use(lambda connection: run_outside_transaction(self.store.admin, functions, connection))

    def _use[T](self, action: Callable[[Connection], T]) -> T:
        where = f"consumer groups are kept in {mask(self.store.url)}"
        if not self._turn.acquire(timeout=2 * max(LEASE_S, 1.0)):
            raise StoreUnavailable(f"{where}, which does not answer")
        try:
            if self._connection is None or not self._connection.usable():
                self._drop()
                self._connection = self.store.connect_groups(name="bothends groups")
                self.heard_from(run(self.store.sessions.server(), self._connection))
            return action(self._connection)
        except Exception as error:
            # A lock conflict leaves the connection usable. After any other error, the next call reconnects.
            if (fault := fault_of(error)) is not DatabaseErrorKind.CONTENTION:
                self._drop()
            if fault is None:
                raise
            if misfit := schema.schema_mismatch_error(self.store, error):
                raise misfit from error
            raise StoreUnavailable(f"{where}, which failed: {error}") from error
        finally:
            self._turn.release()

    def heard_from(self, server: str | None) -> None:
        """Records which database server has answered, and counts a failover if it is not the previous one."""
        if server is not None:
            if self.server not in (None, server):
                self.failovers += 1
            self.server = server

    @property
    def is_open(self) -> bool:
        return self._connection is not None

    def _drop(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def close(self) -> None:
        """Closes the connection, unless another thread is stuck in a statement on it. After closing, the next use opens a new
        one."""
        if self._turn.acquire(timeout=_CLOSE_S):
            try:
                self._drop()
            finally:
                self._turn.release()


class ConsumerDatabaseGroupStore(SqlConsumerGroupStore):
    """Reads and changes consumer groups in the consumer's database, for a broker that stores none. For one thread at a time.
    Raises StoreUnavailable if the database cannot be used, and PublishError if the broker cannot."""

    def __init__(self, records: Records, connection: GroupDatabaseConnection, rows: GroupRows) -> None:
        super().__init__(records, rows)
        self._connection = connection

    def _run[T](self, steps: Steps[T]) -> T:
        return self._connection.run(steps)

    def abandoned(self) -> dict[str, int]:
        return {}  # the broker removes records by their age, whether a group has read them or not

    def close(self) -> None:
        """Does nothing, because the connection and the record log belong to the caller."""
