"""Implements ``contract.Broker`` for brokers that keep consumer groups (``LogBroker``), and for those that keep none
(``RecordsBroker``)."""

from __future__ import annotations

import copy
import math
import threading
import time
import uuid
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, cast

from bothends.base.config.urls import mask
from bothends.brokers.contract import Broker, DatabaseId, Features, Lag, Partition, Publisher, StartAt, Subscription, TopicState
from bothends.brokers.log.group_membership import IdlePollWaker
from bothends.brokers.log.groups import ConsumerDatabaseGroupStore
from bothends.brokers.log.log import (
    LEASE_S,
    PARTITIONS_MAX,
    ConsumerGroupMember,
    ConsumerGroupStore,
    GroupCoordinator,
    Log,
    Records,
    first_offsets,
    topics_of,
)
from bothends.brokers.log.memberships import GroupMembershipManager
from bothends.brokers.log.publisher import LogPublisher
from bothends.brokers.log.subscription import LogSubscription
from bothends.core.retention import TopicRetentionWindow
from bothends.core.risks import ConfigurationRisk
from bothends.errors import Blame, ConfigError, PublishError
from bothends.message import Record, RecordPosition
from bothends.stores import Store

__all__ = ["LogBroker", "RecordsBroker", "keep_s_of"]

_LOOK_AGAIN_S = 0.1
_RETENTION_DAYS = 7.0


class LogBroker(ABC):
    """The base class for brokers that store a partitioned log and their own consumer groups. It implements ``contract.Broker``,
    and a subclass implements ``open_records``."""

    features = Features()
    _may_share_database = False
    """Whether the log may be in the same database as its consumer groups, so that one failover rolls both back."""

    def __init__(self, url: str) -> None:
        self.url = url
        self._own: Records | None = None
        self._using = threading.RLock()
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
            raise ConfigError(f"topic {name!r}: 1 to {PARTITIONS_MAX} partitions, not {partitions}")
        with self._using:
            return self._records.create(name, partitions)

    def delete_topic(self, name: str) -> None:
        with self._using:
            self._records.delete(name)

    def window(self, topic: str) -> TopicRetentionWindow:
        with self._using:
            metadata = self._records.topic(topic)
            return TopicRetentionWindow(topic, metadata.keep_s if metadata else None)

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
                    f"group {group!r} has live members, whose work a change of its positions would undo; stop its workers first"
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
                f"{mask(self.url)} keeps no consumer groups: use broker.grouped(store), which keeps them in the "
                f"consumer's database"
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
        raise ConfigError(f"{mask(url)}: retention_days is a number of days, 0 keeps records for ever")
    return days * 86_400 or None
