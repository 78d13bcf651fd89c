"""Defines the broker contract: all that a broker promises to the relay and to the worker.

One thread at a time calls the methods of an object. Every wait has a limit. An adapter must pass
``bothends.testing.conformance``, and declares in ``Features`` what its broker cannot do.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal, NamedTuple, Protocol, runtime_checkable

from bothends.base.events import queue_of
from bothends.core.retention import TopicRetention
from bothends.core.risks import ConfigurationRisk
from bothends.errors import PublishError
from bothends.message import Headers, Record, RecordPosition
from bothends.stores import Store

__all__ = [
    "BatchReport",
    "Broker",
    "Checked",
    "DatabaseId",
    "ExpiresRecordsOnRequest",
    "Features",
    "KeepsUnreadRecords",
    "Outgoing",
    "Partition",
    "Publisher",
    "QueueState",
    "Queues",
    "Resource",
    "StartAt",
    "SupportsPerTopicBalancing",
    "Subscription",
    "TopicState",
    "expire",
    "queues_for",
]


class Outgoing(NamedTuple):
    """One record to publish. It is encoded already, and its names and sizes are checked."""

    topic: str
    key: bytes | None
    value: bytes | None
    headers: list[tuple[str, bytes]]


class Checked(list[Outgoing]):
    """Records whose header names are known to be UTF-8 without NUL, so that a publisher need not check them again."""


class BatchReport(NamedTuple):
    """Tells how one batch ended. ``failures`` maps the index of each failed record to its error. All other records of the
    batch were confirmed by the broker."""

    batch: int
    failures: dict[int, PublishError]


class Publisher(Protocol):
    """Publishes records in order per topic and key.

    The records of one key are appended in the order in which they were handed over. After a failure, no later record of that
    key is appended, so the log has no holes. Records never expire while they wait: if the broker is away, their batches stay
    unreported and do not fail.

    Raises ``PublishError`` with blame ``BROKER`` if the connection can never succeed as configured.
    """

    def send(self, batch: int, records: Sequence[Outgoing]) -> None:
        """Hands over one batch without waiting for the broker. Batch numbers grow by one. Raises ``PublishError`` (BROKER,
        ``full``) if there is no room; then no record of the batch was queued, and room comes only with the next report.

        Does not check whether a topic exists: call ``Broker.topic`` before the first record for a topic. If a topic is
        missing, its records fail after some seconds (blame TOPIC), and no later record overtakes them.

        After a refused record, the rest of its batch is not sent, nor are batches that were handed over before the failure was
        reported. Those records fail with reason ``not_sent`` and the blame of the refused record, or BROKER if that is not
        known yet. ``not_sent`` says nothing about the record itself.
        """
        ...

    def poll(self, timeout_s: float) -> list[BatchReport]:
        """Returns reports of batches that have ended, in any order. Each batch is reported once. After a report with failures,
        or when ``broken()`` is set, only ``poll`` and ``abandon`` may be called."""
        ...

    def pending(self) -> int:
        """Returns the number of records that were handed over and are not reported yet."""
        ...

    def broken(self) -> PublishError | None:
        """Returns the fatal error of the client, or None. After a fatal error this publisher can publish no more: abandon it
        and make a new one."""
        ...

    def abandon(self) -> None:
        """Drops all queued records and frees the client, in at most one second. Records that were already sent may still be
        appended."""
        ...

    def close(self, timeout_s: float) -> list[BatchReport]:
        """Waits up to ``timeout_s`` for the queued records, frees the client, and returns the last reports."""
        ...


class DatabaseId(NamedTuple):
    """Names the database that has the inbox of a consumer group."""

    id: str
    """Differs for each database, also for a copy."""
    name: str
    """Its address, for people."""


class Partition(NamedTuple):
    topic: str
    number: int


@dataclass(frozen=True, slots=True)
class StartAt:
    """Says where a consumer begins if it has no stored position."""

    at: Literal["earliest", "latest"] | datetime = "earliest"
    known: frozenset[str] = frozenset()
    """Topics that the consumer has read before. If one of them was deleted and created again, it is read from its first
    record."""


class Subscription(Protocol):
    """Reads records as one member of a consumer group. ``poll`` also keeps the membership alive. ``poll`` and ``close`` call
    the two callbacks that ``Broker.subscribe`` was given:

    - ``assigned(partitions)``: records of these partitions will follow. An empty list means that
      another member had the next records before, and may have died while it handled them. It may call ``pause``.
    - ``revoked(partitions, lost)``: these partitions go to another member. With ``lost`` False they are still this member's,
      and acknowledgements made inside the callback count. With ``lost`` True they are gone already.
    """

    def poll(self, max_records: int, timeout_s: float) -> list[Record]:
        """Returns up to ``max_records`` records, in log order per partition, as soon as there are any. Returns an empty list,
        and no error, while the broker is away.

        Raises ``PositionLost`` if the log no longer has the stored position. The error names the missing range, is raised at
        least once, and comes after the records that other partitions had. The partition then delivers nothing until
        ``rewind``; the others go on.

        Raises ``PublishError`` if this member can never go on, because another process took its name or access is denied:
        close it. Also raises what a callback raised, once no fetched record can get lost by that.
        """
        ...

    def ack(self, positions: Sequence[RecordPosition]) -> None:
        """Marks records as settled. The stored position of a partition moves only over an unbroken run of settled records.
        Positions that this member was never given, or whose partition is gone, are ignored.

        The position is stored within 1 s, and at the latest when the partition is revoked or on ``close``.
        """
        ...

    def pause(self, partitions: Sequence[Partition]) -> None: ...

    def resume(self, partitions: Sequence[Partition]) -> None: ...

    def rewind(self, position: RecordPosition) -> None:
        """Delivers the partition again from ``position`` on, including records that were delivered but not acknowledged."""
        ...

    def topic_ids(self) -> dict[str, str]:
        """Returns the id of each topic of which this member has partitions. A topic that is deleted and created again gets
        another id. Its partitions are then reported as lost, and assigned again at their first record."""
        ...

    def close(self) -> None:
        """Stores the acknowledged positions and leaves the group, in at most 5 s."""
        ...


class Features(NamedTuple):
    header_order: bool = True
    """Headers of different names come back in the order in which they were sent."""
    trim: bool = True
    """Records below an offset can be removed at any time, not only by the topic's retention."""
    queues: bool = False
    """Consumers can read queues that other programs fill, as the topic ``queue:NAME``. It has no positions."""
    positions: bool = True
    """Topics are logs, which can be read from any position. Without positions, each consumer has a queue for each of its topics
    (see ``Queues``), and ``lag``, ``starts``, ``set_position`` and ``read`` raise ConfigError."""


@dataclass(frozen=True, slots=True)
class TopicState:
    """Tells whether one topic can be used now."""

    state: Literal["ok", "missing", "denied", "no_leader"]
    partitions: int = 0
    detail: str = ""


class Lag(NamedTuple):
    """Tells how far a group is behind in one partition. ``position`` is the next offset that it will read; -1 means that none
    is stored."""

    topic: str
    partition: int
    position: int
    low: int
    high: int
    gaps: tuple[tuple[int, int], ...] = ()
    """Ranges of offsets (first, behind the last) that the broker knows to have no records, in ascending order. It may have
    further gaps, so only reading tells the exact number of records."""

    @property
    def unread(self) -> int:
        """The number of records from the position on, at most."""
        begin = max(self.position, self.low)
        return max(0, self.high - begin - sum(max(0, end - max(first, begin)) for first, end in self.gaps))

    def has(self, position: int) -> bool:
        """Returns whether a group can go on from ``position``. Inside a gap it is that of records which were lost."""
        return self.low <= position <= self.high and not any(first < position < end for first, end in self.gaps)

    def back(self, offset: int, count: int) -> int:
        """Returns the offset that lies ``count`` offsets outside of gaps before ``offset``, or ``low``."""
        begin = offset - count
        for first, end in reversed(self.gaps):
            if first < offset and begin < end:
                begin -= min(end, offset) - first
        return max(self.low, begin)

    def as_json(self) -> dict[str, object]:
        return dict(zip(self._fields, self[:5], strict=False)) | {"lag": self.unread}


class Broker(Protocol):
    """Connects to one broker by URL. Creating the object does no I/O."""

    url: str
    features: Features

    def cluster_id(self) -> str:
        """Returns an identity of the broker that never changes: Kafka's cluster id, or the id of the log file."""
        ...

    def ping(self, timeout_s: float) -> None:
        """Returns when the broker answers. Raises ``PublishError`` with blame BROKER if it does not within ``timeout_s``."""
        ...

    def publisher(self, name: str) -> Publisher: ...

    def grouped(self, store: Store) -> Broker:
        """Returns the broker for the consumers of ``store``: this object if the broker keeps consumer groups itself, else one
        that keeps them in ``store``. Closing this broker closes that one too."""
        ...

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
        """Joins ``group`` and returns the subscription. The group accepts members of one ``database`` only:
        ``Subscription.poll`` raises ConfigError if the group belongs to another one."""
        ...

    def claim(self, group: str, database: DatabaseId, *, adopt: bool = False) -> None:
        """Records that the group belongs to ``database``. Raises ConfigError if it belongs to another one.

        With ``adopt`` the group changes over to ``database``. That needs a group without live members: it waits for members
        that died, and raises ConfigError while one lives, as ``set_position`` does.
        """
        ...

    def topic(self, name: str, timeout_s: float | None = None) -> TopicState:
        """Returns whether the topic can be used. Raises ``PublishError`` if the broker does not answer within ``timeout_s``
        (None: some seconds)."""
        ...

    def topic_ids(self, names: Sequence[str]) -> dict[str, str]:
        """Returns the id of each of these topics that exists. No other topic ever gets the same id, not even a later one of
        the same name."""
        ...

    def create_topic(self, name: str, partitions: int) -> bool:
        """Creates the topic. Returns False if it exists already."""
        ...

    def delete_topic(self, name: str) -> None: ...

    def window(self, topic: str) -> TopicRetention:
        """Returns how long the topic can still deliver a record, by its settings. An inbox must remember its messages for
        longer. Raises PublishError if the broker does not answer. A missing topic has no limit, or is an error (TOPIC)."""
        ...

    def risks(self, topic: str | None = None) -> list[ConfigurationRisk]:
        """Returns the settings of the server, or of an existing topic, that can lose confirmed records. Raises PublishError if
        the broker does not answer."""
        ...

    def lag(self, group: str, topics: Sequence[str]) -> list[Lag]: ...

    def starts(self, topics: Sequence[str], start: StartAt) -> dict[Partition, int]:
        """Returns the offset at which a new group would begin, for each partition of these topics."""
        ...

    def set_position(self, group: str, position: RecordPosition) -> None:
        """Sets the stored position of a group without live members, for operators and tests. A member that died, or a named
        one that has just left, counts as live until its lease ends. This waits for that for up to 12 s, then raises
        ConfigError."""
        ...

    def forget(self, group: str) -> None:
        """Removes a group and its positions for good. An unknown group is no error. Waits for members that died, and raises
        ConfigError while one lives, as ``set_position`` does."""
        ...

    def abandoned(self) -> dict[str, int]:
        """Returns groups without a live member that keep records from being removed, each with its number of unread records.
        Empty if the broker's retention does not depend on groups."""
        ...

    def read(self, topic: str, *, partition: int, offset: int, max_records: int) -> list[Record]:
        """Reads records straight from the log, without a group, for ``tail``, ``trace`` and tests."""
        ...

    def close(self) -> None: ...


@runtime_checkable
class SupportsPerTopicBalancing(Protocol):
    """A broker whose consumer groups can balance the partitions of each topic separately, if the subscriber asks for that."""

    def subscribe_by_topic(self, group: str, topics: Sequence[str], usual: str, **options: Any) -> Subscription:
        """Subscribes like ``Broker.subscribe``, but spreads each topic's partitions evenly over the group's members. ``usual``
        is the topic that has the most records."""
        ...


@runtime_checkable
class ReportsManyLags(Protocol):
    """A broker that can read the lag of many consumer groups with fewer requests than one group after the other."""

    def lags(self, topics_by_group: Mapping[str, Sequence[str]]) -> dict[str, list[Lag]]:
        """Returns the result of ``Broker.lag`` for each group. Raises if that would raise for any of them."""
        ...


@runtime_checkable
class ReadsManyRecords(Protocol):
    """A broker that can read from many partitions with one request."""

    def first_records(self, positions: Sequence[RecordPosition]) -> dict[RecordPosition, Record]:
        """Returns the first record that ``Broker.read`` finds from each position on. May leave out any position, and does so if
        ``read`` would find none. Raises PublishError and PositionLost."""
        ...


@runtime_checkable
class ExpiresRecordsOnRequest(Protocol):
    """A broker that has no process of its own to remove old records. Each purge calls its ``expire`` instead."""

    def expire(self, keep_going: Callable[[], bool]) -> None:
        """Removes the expired records of all topics, in short steps while ``keep_going()``. Any thread may call it. Raises
        PublishError."""
        ...


@runtime_checkable
class BlanksRecords(Protocol):
    """A broker that can remove the content of single records, for ``bothends erase``."""

    def inventory(self) -> tuple[list[str], dict[str, DatabaseId]]:
        """Returns the names of all topics, and the database that owns each consumer group. Raises PublishError, with the reason
        ``denied`` if this client could not blank records."""
        ...

    def blank(self, partition: Partition, topic_id: str, headers: Mapping[int, Headers]) -> None:
        """Durably removes the key and the value of the records at the offsets in ``headers``, and replaces their headers. Skips
        records that no longer exist, and does nothing if the topic has another id. Raises PublishError."""
        ...


@runtime_checkable
class KeepsUnreadRecords(Protocol):
    """A broker that removes no record before every consumer group has read it. Its ``window`` therefore has no limit."""

    def keeps_read_s(self) -> float | None:
        """Returns the age in seconds at which the broker removes records that every group has read, or None if it never
        does."""
        ...


def expire(broker: object, keep_going: Callable[[], bool] = lambda: True) -> None:
    """Removes the expired records of a broker that implements ``ExpiresRecordsOnRequest``. Does nothing for other brokers,
    which remove them by themselves."""
    if isinstance(broker, ExpiresRecordsOnRequest):
        broker.expire(keep_going)


class QueueState(NamedTuple):
    """Describes the queue from which a consumer reads a topic. None always means that the broker does not tell."""

    name: str
    """As the broker's console shows it."""
    ordered: bool
    """Whether the broker keeps the order of each key."""
    waiting: int | None = None
    """Messages that are not settled. Includes those that workers have taken, if the broker counts them."""
    oldest_s: float | None = None
    """The age of the oldest of them."""
    keep_s: float | None = None
    """The age at which the broker deletes a message, settled or not. None also if it never does."""
    deliveries_max: int | None = None
    """Deliveries after which the broker takes a message out of the queue. None also if it never does."""
    id: str = ""
    """Changes if the queue is deleted and created again. Empty: the broker has no such value."""
    owner: DatabaseId | None = None
    broken: str = ""
    """Why events of the topic do not reach the queue, or arrive changed, and what to do. Empty: no reason is known."""
    risks: tuple[ConfigurationRisk, ...] = ()
    disorder: str = ""
    """Why events can reach the queue in another order than they were published in, and what to do. Empty: no reason is
    known."""
    lease_s: float | None = None
    """For how long a message stays hidden if its worker dies, or never gets it."""


class Resource(NamedTuple):
    """Describes something that must exist at the broker, for people who create it with other tools."""

    kind: str
    name: str
    settings: dict[str, str]
    """In the broker's own words. For rights: each action, with what it must be allowed on."""


class Queues(Protocol):
    """Reads and manages the queues of consumers: ``broker.queues``, which a broker that has only logs leaves out."""

    def state(self, group: str, topic: str) -> QueueState | None:
        """Returns None if the queue does not exist. Raises PublishError if the broker does not answer, or denies it."""
        ...

    def create(self, group: str, topic: str) -> bool:
        """Creates the queue, which then gets all later events of the topic. Returns False if it exists already. Raises
        ConfigError for a missing queue of another program."""
        ...

    def resources(self, topic: str, groups: Sequence[str]) -> list[Resource]:
        """Returns what ``create_topic`` and ``create`` would make, and the least rights of relays and workers."""
        ...

    def subscribe(
        self,
        group: str,
        topics: Sequence[str],
        *,
        ordered: bool,
        database: DatabaseId | None,
        assigned: Callable[[Sequence[Partition]], None],
        revoked: Callable[[Sequence[Partition], bool], None],
    ) -> Subscription:
        """As ``Broker.subscribe``. With ``ordered``, ``poll`` raises ConfigError for a queue that can break a key's order."""
        ...


def queues_for(broker: Broker, topic: str) -> Queues | None:
    """Returns the broker's queues if consumers read ``topic`` from one, and None if they read it by positions."""
    if broker.features.positions and queue_of(topic) is None:
        return None
    queues: Queues | None = getattr(broker, "queues", None)
    return queues
