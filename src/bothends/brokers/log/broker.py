"""Implements ``contract.Broker`` and its publisher for brokers that keep consumer groups (``LogBroker``), and for those that
keep none (``RecordsBroker``)."""

from __future__ import annotations

import copy
import itertools
import math
import time
import uuid
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, cast

from bothends.base.config.urls import mask
from bothends.base.system.waiting import LockWithDuty
from bothends.brokers.contract import (
    BatchReport,
    Broker,
    DatabaseId,
    Features,
    Lag,
    Outgoing,
    Partition,
    Publisher,
    StartAt,
    Subscription,
    TopicState,
)
from bothends.brokers.log.group_membership import IdlePollWaker
from bothends.brokers.log.groups import ConsumerDatabaseGroupStore
from bothends.brokers.log.log import (
    LEASE_S,
    PARTITIONS_MAX,
    ConsumerGroupMember,
    ConsumerGroupStore,
    GroupCoordinator,
    Log,
    PublishFailureLogger,
    Records,
    first_offsets,
    not_sent,
    topics_of,
)
from bothends.brokers.log.memberships import GroupMembershipManager
from bothends.brokers.log.subscription import LogSubscription
from bothends.core.retention import TopicRetention
from bothends.core.risks import ConfigurationRisk
from bothends.errors import Blame, ConfigError, PublishError
from bothends.message import Record, RecordPosition
from bothends.stores import Store

_QUEUED_MAX = 100_000
_STOP_CHECK_S = 0.05
_TOGETHER = 2_000
"""The most records that one append combines from several batches. A single larger batch is not split."""
__all__ = ["LogBroker", "RecordsBroker", "keep_s_of"]

_LOOK_AGAIN_S = 0.1
_RETENTION_DAYS = 7.0


class LogPublisher:
    """Implements ``contract.Publisher`` for a partitioned log. ``send`` only queues a batch, and ``poll`` appends it. While the
    log cannot be reached, batches stay queued and unreported."""

    def __init__(self, log: Records) -> None:
        self._log: Records | None = log
        self._waiting: deque[tuple[int, Sequence[Outgoing]]] = deque()
        self._ended: list[BatchReport] = []
        self._queued = 0
        self._unreported = 0
        self._culprit: PublishError | None = None
        self._broken: PublishError | None = None
        self._failures = PublishFailureLogger()

    def send(self, batch: int, records: Sequence[Outgoing]) -> None:
        log = self._open()
        if self._queued + len(records) > _QUEUED_MAX:
            # The queue is full. Try to append some of it first, and refuse the new batch only if that frees too little.
            self._write(log, _STOP_CHECK_S)
            if self._queued + len(records) > _QUEUED_MAX:
                raise PublishError(
                    f"no capacity for {len(records)} more records: {self._queued} of at most {_QUEUED_MAX} are already "
                    "waiting to be written to the broker's log; send again later",
                    blame=Blame.BROKER,
                    reason="full",
                )
        self._waiting.append((batch, records))
        self._queued += len(records)
        self._unreported += len(records)

    def poll(self, timeout_s: float) -> list[BatchReport]:
        log = self._open()
        if self._waiting:
            began = time.monotonic()
            self._write(log, timeout_s)
            # Batches are left. A server that refuses connections answers at once, so without this pause the caller would retry
            # in a tight loop.
            if self._waiting:
                time.sleep(max(0.0, min(_STOP_CHECK_S, began + timeout_s - time.monotonic())))
        ended, self._ended = self._ended, []
        self._unreported = self._queued
        return ended

    def _write(self, log: Records, timeout_s: float) -> None:
        """Appends the queued batches until ``timeout_s`` is over: several at once if they are small, or one by one after the
        log has refused a record. The batches that are confirmed by then are reported, so that a slow log still makes
        progress."""
        deadline = time.monotonic() + timeout_s
        one_by_one = False
        try:
            while self._waiting:
                count = 1 if one_by_one or self._culprit else self._count_together()
                # The batches stay in the queue during the append. If it raises, the outcome is unknown, and the next poll
                # appends the same records again.
                records = [record for _, batch in itertools.islice(self._waiting, count) for record in batch]
                cause = self._culprit
                if cause is None:
                    failures = log.append(records, max(0.0, deadline - time.monotonic()))
                    self._failures.succeeded()
                    # The failures are indexes into several combined batches, but each batch needs its own report. Append the
                    # batches again one by one, so that those before the refused record are still confirmed.
                    if failures and count > 1:
                        one_by_one = True
                        continue
                    self._culprit = next((f for f in failures.values() if f.reason != "not_sent"), None)
                else:
                    # An earlier record was refused. Fail all later batches without sending them, or a later record of the same
                    # key would overtake it.
                    failures = {index: not_sent(cause) for index in range(len(records))}
                for _ in range(count):
                    self._end(failures)
                if cause is None and time.monotonic() >= deadline:
                    return
        except PublishError as error:
            self._failures.failed(error)
            # An immediate retry would fail again at once. Mark the publisher as broken, so that the relay pauses
            # before it retries. After any other error the batches stay queued for the next poll.
            if error.lasts or error.reason == "disk_full":
                self._broken = error
                self._waiting.clear()
                self._queued = 0

    def _count_together(self) -> int:
        """Returns how many batches, from the first one on, have at most ``_TOGETHER`` records in all; at least 1."""
        sizes = itertools.accumulate(len(records) for _, records in self._waiting)
        return max(1, sum(1 for _ in itertools.takewhile(lambda size: size <= _TOGETHER, sizes)))

    def _end(self, failures: dict[int, PublishError]) -> None:
        batch, records = self._waiting.popleft()
        self._queued -= len(records)
        self._ended.append(BatchReport(batch, failures))

    def pending(self) -> int:
        return self._unreported

    def broken(self) -> PublishError | None:
        return self._broken

    def abandon(self) -> None:
        log, self._log = self._log, None
        self._waiting.clear()
        self._ended.clear()
        self._queued = self._unreported = 0
        if log is not None:
            log.close()

    def close(self, timeout_s: float) -> list[BatchReport]:
        if self._log is None:
            return []
        reports = self.poll(timeout_s)
        self.abandon()
        return reports

    def _open(self) -> Records:
        if self._log is None:
            raise PublishError(
                "this publisher is closed; create a new publisher from the broker", blame=Blame.BROKER, reason="closed"
            )
        return self._log


class LogBroker(ABC):
    """The base class for brokers that store a partitioned log and their own consumer groups. It implements ``contract.Broker``,
    and a subclass implements ``open_records``."""

    features = Features()
    _may_share_database = False
    """Whether the log may be in the same database as its consumer groups, so that one failover rolls both back."""

    def __init__(self, url: str) -> None:
        self.url = url
        self._own: Records | None = None
        self._using = LockWithDuty()
        self._alarm = IdlePollWaker()

    @abstractmethod
    def open_records(self) -> Records:
        """Opens the record log for one more publisher, member or operator. A broker that stores its own consumer groups returns
        a ``Log``."""

    def _open_member(self, *, at_most_once: bool) -> tuple[Records, GroupCoordinator]:
        log = cast(Log, self.open_records())
        return log, log

    def grouped(self, store: Store) -> Broker:
        """Returns this broker, since it keeps its groups itself."""
        return self

    def __repr__(self) -> str:
        return f"{type(self).__name__}({mask(self.url)!r})"

    @property
    def _records(self) -> Records:
        if self._own is None:
            self._own = self.open_records()
        return self._own

    @property
    def _groups(self) -> ConsumerGroupStore:
        return cast(Log, self._records)

    def cluster_id(self) -> str:
        with self._using:
            return self._records.identity()

    def ping(self, timeout_s: float) -> None:
        with self._using:
            self._records.ping(timeout_s)

    def publisher(self, name: str) -> Publisher:
        return LogPublisher(self.open_records())

    def subscribe(
        self,
        group: str,
        topics: Sequence[str],
        *,
        start: StartAt,
        member: str | None = None,
        assigned: Callable[[Sequence[Partition]], None],
        revoked: Callable[[Sequence[Partition], bool], None],
        at_most_once: bool = False,
        database: DatabaseId | None = None,
    ) -> Subscription:
        group_member = ConsumerGroupMember(
            group, member or f"anonymous-{uuid.uuid4().hex}", tuple(dict.fromkeys(topics)), start, database
        )
        records, groups = self._open_member(at_most_once=at_most_once)
        return LogSubscription(
            records,
            groups,
            group_member,
            self._alarm,
            url=self.url,
            assigned=assigned,
            revoked=revoked,
            at_most_once=at_most_once,
            may_share_database=self._may_share_database,
        )

    def topic(self, name: str, timeout_s: float | None = None) -> TopicState:
        with self._using:
            metadata = self._records.topic(name)
        return TopicState("ok", metadata.partitions) if metadata else TopicState("missing", detail="there is no such topic")

    def topic_ids(self, names: Sequence[str]) -> dict[str, str]:
        with self._using:
            return {name: metadata.id for name, metadata in topics_of(self._records, names).items()}

    def create_topic(self, name: str, partitions: int) -> bool:
        if not 1 <= partitions <= PARTITIONS_MAX:
            raise ConfigError(f"topic {name!r} must have 1 to {PARTITIONS_MAX} partitions, not {partitions}")
        with self._using:
            return self._records.create(name, partitions)

    def delete_topic(self, name: str) -> None:
        with self._using:
            self._records.delete(name)

    def window(self, topic: str) -> TopicRetention:
        with self._using:
            metadata = self._records.topic(topic)
            return TopicRetention(topic, metadata.keep_s if metadata else None)

    def risks(self, topic: str | None = None) -> list[ConfigurationRisk]:
        return []

    def lag(self, group: str, topics: Sequence[str]) -> list[Lag]:
        lags = []
        with self._using:
            for topic in dict.fromkeys(topics):
                positions = self._positions(group, topic)
                for number, (low, high) in enumerate(self._records.ends(topic)):
                    lags.append(Lag(topic, number, positions.get(number, -1), low, high))
        return lags

    def _positions(self, group: str, topic: str) -> dict[int, int]:
        return self._groups.positions(group, topic)

    def claim(self, group: str, database: DatabaseId, *, adopt: bool = False) -> None:
        self._when_empty(group, lambda: self._groups.claim(group, database, adopt=adopt))

    def starts(self, topics: Sequence[str], start: StartAt) -> dict[Partition, int]:
        with self._using:
            return {
                partition: offset
                for topic in topics
                for partition, offset in first_offsets(self._records, topic, start).items()
            }

    def set_position(self, group: str, position: RecordPosition) -> None:
        self._when_empty(group, lambda: self._groups.set_position(group, position))

    def forget(self, group: str) -> None:
        self._when_empty(group, lambda: self._groups.forget(group))

    def abandoned(self) -> dict[str, int]:
        with self._using:
            return self._groups.abandoned()

    def _when_empty(self, group: str, change: Callable[[], bool]) -> None:
        """Repeats ``change``, which needs a group without live members, until it returns True. A member that died counts as
        live until its lease ends, so this waits that long before it raises ConfigError."""
        deadline = time.monotonic() + LEASE_S + 1.0
        while True:
            with self._using:
                if change():
                    return
            if time.monotonic() >= deadline:
                raise ConfigError(
                    f"group {group!r} has live members, and changing its positions would undo their work; stop its workers "
                    "first"
                )
            time.sleep(_LOOK_AGAIN_S)

    def read(self, topic: str, *, partition: int, offset: int, max_records: int) -> list[Record]:
        with self._using:
            ends = self._records.ends(topic)
            if partition >= len(ends):
                raise PublishError(f"topic {topic!r} has no partition {partition}", blame=Blame.TOPIC, reason="unknown_topic")
            if offset >= ends[partition][1]:
                return []
            return self._records.read(Partition(topic, partition), offset, max_records)

    def trim(self, topic: str, *, partition: int, before: int) -> None:
        """Removes the records of a partition below the offset ``before``, as retention does."""
        with self._using:
            self._records.trim(Partition(topic, partition), before)

    def close(self) -> None:
        with self._using:
            records, self._own = self._own, None
            if records is not None:
                records.close()


class RecordsBroker(LogBroker):
    """Implements ``contract.Broker`` for a broker that keeps a log and no groups. A subclass implements ``open_records``.
    Relays use the object as it is; consumers use the one that ``grouped`` returns."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self._memberships: GroupMembershipManager | None = None
        self._store: Store | None = None
        self._grouped: dict[int, RecordsBroker] = {}

    def grouped(self, store: Store) -> RecordsBroker:
        """Returns this broker with its groups in ``store``. The same store gives the same object, whose members
        share one connection to it."""
        with self._using:
            if id(store) not in self._grouped:
                broker = copy.copy(self)
                RecordsBroker.__init__(broker, self.url)
                broker._store, broker._memberships = store, GroupMembershipManager(store, broker.open_records)
                self._grouped[id(store)] = broker
            return self._grouped[id(store)]

    def _members(self) -> GroupMembershipManager:
        if self._memberships is None:
            raise ConfigError(
                f"{mask(self.url)} does not store consumer groups: use broker.grouped(store), which stores them in the "
                "consumer's database"
            )
        return self._memberships

    def _open_member(self, *, at_most_once: bool) -> tuple[Records, GroupCoordinator]:
        groups = self._members().create_membership(at_most_once=at_most_once)
        return self.open_records(), groups

    @property
    def _groups(self) -> ConsumerGroupStore:
        members = self._members()
        return ConsumerDatabaseGroupStore(self._records, members.connection, members.rows)

    def _positions(self, group: str, topic: str) -> dict[int, int]:
        return {} if self._store is None else super()._positions(group, topic)

    def close(self) -> None:
        super().close()
        with self._using:
            grouped = list(self._grouped.values())
        for resource in (self._memberships, *grouped):
            if resource is not None:
                resource.close()


def keep_s_of(options: dict[str, Any], url: str) -> float | None:
    """Removes ``retention_days`` from a URL's options, and returns it in seconds. None means that new topics keep their records
    for ever."""
    try:
        days = float(options.pop("retention_days", _RETENTION_DAYS))
    except ValueError:
        days = math.nan
    if not 0 <= days < math.inf:
        raise ConfigError(f"{mask(url)}: retention_days must be a number of days (0 keeps records forever)")
    return days * 86_400 or None
