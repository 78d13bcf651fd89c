"""Defines the two contracts for brokers with a partitioned log, ``Records`` and ``ConsumerGroupStore``, and builds the errors
for records and group members that a log refuses. All such brokers share the publisher, subscription and broker classes.

A broker that stores consumer groups implements ``Log``, which combines the two. Any other implements ``Records``, and its
groups are stored in the database of each consumer (``groups.py``).
"""

from __future__ import annotations

import math
import time
import uuid
from collections.abc import Callable, Collection, Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Annotated, NamedTuple, Protocol, runtime_checkable

import msgspec

from bothends.brokers.contract import DatabaseId, Outgoing, Partition, StartAt
from bothends.brokers.notes import NoteId
from bothends.core.risks import ConfigurationRisk
from bothends.errors import Blame, ConfigError, PublishError
from bothends.message import Record, RecordPosition
from bothends.telemetry import logs

LEASE_S = 4.0
"""A member that has sent no heartbeat for this many seconds loses its partitions."""
_NEIGHBOURS = 1_000
"""How many neighbouring records the search by time inspects around a record whose time is missing or wrong."""
RECORD_BYTES_MAX = 1_048_576
"""Bytes of key, value and headers of one record. Larger records are refused, as Kafka does by default."""
_TOLD_AFTER_S = 15.0
_log = logs.get("brokers")


@dataclass(frozen=True, slots=True)
class ConsumerGroupMember:
    """Describes one member of a consumer group. A new process may take over its ``name``, but ``token`` is unique to this
    process."""

    group: str
    name: str
    topics: tuple[str, ...]
    start: StartAt
    database: DatabaseId | None = None
    token: str = field(default_factory=lambda: uuid.uuid4().hex)


class PartitionClaim(NamedTuple):
    """Describes a partition that a member has taken, and its position there."""

    log: str
    """The topic's id. It changes if the topic is deleted and created again."""
    epoch: int
    """Grows each time that the partition is taken. A member with an older epoch can store no position any more."""
    position: int


@dataclass(frozen=True, slots=True)
class PartitionAssignment:
    """Lists the partitions of a member, as of its last heartbeat."""

    held: dict[Partition, PartitionClaim]
    """The member's partitions, with their stored positions."""
    surplus: list[Partition]
    """The partitions in ``held`` that the member should give up to other members."""
    wanting: bool
    """True while other members still have partitions that this one should get."""
    absent: Collection[str] | None = None
    """The member's topics that do not exist. None means that the broker must be asked."""


PARTITIONS_MAX = 10_000
Partitions = Annotated[int, msgspec.Meta(ge=1, le=PARTITIONS_MAX)]
Seconds = Annotated[float, msgspec.Meta(ge=0)]


class TopicMetadata(msgspec.Struct, frozen=True, omit_defaults=True):
    """A topic's id, partition count and retention."""

    id: NoteId
    """Changes if the topic is deleted and created again."""
    partitions: Partitions
    keep_s: Seconds | None = None
    """Seconds that its records are kept. None: there is no limit to rely on."""
    least_s: Seconds | None = None
    """If ``keep_s`` is None, the retention that the topic was created with. Records are kept at least that long. 0 means for
    ever, and None unknown."""


class Records(Protocol):
    """Reads and writes a broker's partitioned log. Reading must change nothing at the broker, so that a reader that was taken
    for dead cannot take a record from its successor.

    All methods raise PublishError (BROKER) if the log cannot be reached within ``timeout_s``, or within some seconds where
    they have no such parameter.
    """

    def identity(self) -> str: ...

    def ping(self, timeout_s: float) -> None: ...

    def topic(self, name: str) -> TopicMetadata | None: ...

    def create(self, topic: str, partitions: int) -> bool: ...

    def delete(self, topic: str) -> None: ...

    def append(self, records: Sequence[Outgoing], timeout_s: float) -> dict[int, PublishError]:
        """Appends the records, and returns when the broker has confirmed them. If any are refused, returns their errors by
        index. A partition must always accept a prefix of its records, never a later record without the earlier ones. Raises
        PublishError (BROKER) if the outcome is unknown; the caller then appends all records again."""
        ...

    def ends(self, topic: str) -> list[tuple[int, int]]:
        """Returns (low, high) of each partition: its first offset, and the offset of the next record."""
        ...

    def read(self, partition: Partition, offset: int, max_records: int, log: str | None = None) -> list[Record]:
        """Returns records from ``offset`` on, without waiting. Raises PositionLost if the offset is below the log's first
        record or beyond its end. With ``log``, returns nothing if the topic has another id by now."""
        ...

    def version(self) -> int:
        """Returns a number that changes when records may have been appended."""
        ...

    def wait(self, version: int, timeout_s: float) -> None:
        """Returns when ``version()`` is no longer ``version``, or after ``timeout_s``."""
        ...

    def trim(self, partition: Partition, before: int) -> None:
        """Removes the records below the offset ``before``."""
        ...

    def owner(self, group: str, database: DatabaseId, *, adopt: bool = False) -> DatabaseId:
        """Returns the database that owns the consumer group's name. Two databases with a group of the same name would both
        handle every message. A group without an owner is given to ``database``, and with ``adopt`` any group is. Concurrent
        callers must get the same answer."""
        ...

    def disown(self, group: str) -> None:
        """Records that the group belongs to no database. An unknown group is no error."""
        ...

    def close(self) -> None: ...


@runtime_checkable
class LooksUpMany(Protocol):
    """An optional extension of ``Records`` that looks up many topics, or many groups' owners, in one request."""

    def topics(self, names: Collection[str]) -> dict[str, TopicMetadata]:
        """Returns the metadata of the named topics that exist."""
        ...

    def owners(self, groups: Mapping[str, DatabaseId]) -> dict[str, DatabaseId]:
        """Returns the owning database of each group, as ``Records.owner`` does for one. May leave out groups that have no
        owner."""
        ...


@runtime_checkable
class Wakes(Protocol):
    """An optional extension of ``Records`` that can wait for new records at almost no cost, so that idle members stop
    polling."""

    def rest(self, version: int, timeout_s: float) -> None:
        """Sleeps until records may have been appended, ``wake`` is called, or ``timeout_s`` is over. It is called only after a
        read of each of the member's partitions has returned nothing."""
        ...

    def wake(self) -> None:
        """Interrupts the current ``rest``, or the next one unless ``version`` is called first. Any thread may call it."""
        ...


class GroupCoordinator(Protocol):
    """What a member needs from its consumer group: joining, heartbeats, storing positions and leaving. Every method that
    changes something is one transaction."""

    beat_s: float
    """Seconds between two heartbeats of a member."""

    def join(self, member: ConsumerGroupMember) -> None:
        """Adds the member to its group. If another process had the name, that process is fenced, and its partitions go to the
        new member."""
        ...

    def beat(self, member: ConsumerGroupMember, known: Container[str]) -> PartitionAssignment:
        """Renews the member's lease and takes free partitions. If the group has no position in a topic that is ``known`` to
        it, the topic was created again, and is read from its start. Raises PublishError ``fenced`` if another process took the
        name."""
        ...

    def store(self, group: str, claims: dict[Partition, PartitionClaim]) -> set[Partition]:
        """Moves positions forward, never back. Returns the partitions that still belong to the member. Partitions that were
        taken again since, or whose topic was deleted, are left out."""
        ...

    def give_up(self, member: ConsumerGroupMember, partitions: Sequence[Partition]) -> None: ...

    def leave(self, member: ConsumerGroupMember) -> None: ...

    def close(self) -> None: ...


class ConsumerGroupStore(GroupCoordinator, Protocol):
    """Stores which member of a consumer group reads which partition, and from which position."""

    def positions(self, group: str, topic: str) -> dict[int, int]: ...

    def set_position(self, group: str, position: RecordPosition) -> bool:
        """Moves a position anywhere, also back. Returns False, and changes nothing, if the group has a live member."""
        ...

    def forget(self, group: str) -> bool:
        """Removes the group and its positions. Returns False, and changes nothing, if it has a live member."""
        ...

    def abandoned(self) -> dict[str, int]:
        """Returns the groups that have no live member and keep records from being removed, each with its number of unread
        records."""
        ...

    def claim(self, group: str, database: DatabaseId, *, adopt: bool = False) -> bool:
        """Records that the group belongs to ``database``. Without ``adopt``, raises ConfigError if it belongs to another
        database; ``join`` and ``beat`` make the same check. With ``adopt``, replaces the owner, or returns False if the group
        has a live member."""
        ...


class Log(Records, ConsumerGroupStore, Protocol):
    """A partitioned log that also stores its consumer groups."""


def topics_of(records: Records, names: Collection[str]) -> dict[str, TopicMetadata]:
    """Returns the metadata of the named topics that exist, in one request if the log supports that."""
    if isinstance(records, LooksUpMany):
        return records.topics(names)
    return {name: topic for name in names if (topic := records.topic(name))}


def first_offsets(records: Records, topic: str, start: StartAt) -> dict[Partition, int]:
    """Returns the offset at which a group begins that is new to the topic, for each partition."""
    offsets = {}
    for number, (low, high) in enumerate(records.ends(topic)):
        partition = Partition(topic, number)
        if isinstance(start.at, str):
            offsets[partition] = low if start.at == "earliest" else high
        else:
            offsets[partition] = since(records, partition, low, high, int(start.at.timestamp() * 1000))
    return offsets


def since(records: Records, partition: Partition, low: int, high: int, at_ms: int) -> int:
    """Returns the offset of the first record that was appended at ``at_ms`` or later, or ``high`` if there is none.

    Other programs may send records without a time, or with an old one. A record without a time counts as new, unless the next
    record with a time is old. The ``_NEIGHBOURS`` records before the result are checked too, so that a wrong time hides no new
    record among them.
    """
    while True:
        high = _bisect_by_time(records, partition, low, high, at_ms)
        before = _between(records, partition, max(low, high - _NEIGHBOURS), high)
        if (new := next((record for record in before if record.timestamp_ms >= at_ms), None)) is None:
            return high
        high = new.origin.offset


def _bisect_by_time(records: Records, partition: Partition, low: int, high: int, at_ms: int) -> int:
    while low < high:
        middle = (low + high) // 2
        following = islice(_between(records, partition, middle, high), _NEIGHBOURS)
        timed = next((record for record in following if record.timestamp_ms >= 0), None)
        if timed is not None and timed.timestamp_ms < at_ms:
            low = timed.origin.offset + 1
        else:
            high = middle
    return low


def _between(records: Records, partition: Partition, begin: int, end: int) -> Iterator[Record]:
    """Yields the records from offset ``begin`` up to, but not including, ``end``. The page size doubles from 1 to 128."""
    count = 1
    while begin < end and (page := records.read(partition, begin, min(count, end - begin))):
        yield from (record for record in page if record.origin.offset < end)
        begin, count = page[-1].origin.offset + 1, min(2 * count, 128)


class PublishFailureLogger:
    """Logs one warning when a publisher's requests have kept failing for 15 s. The relay itself only sees that nothing is
    confirmed."""

    def __init__(self) -> None:
        self._since: float | None = None

    def failed(self, error: PublishError) -> None:
        self._since = time.monotonic() if self._since is None else self._since
        if time.monotonic() - self._since < _TOLD_AFTER_S:
            _log.debug("request_failed", error=error)
        else:
            self._since = math.inf
            _log.warning("publish_failed", error=error, effect="unconfirmed events are sent again")

    def succeeded(self) -> None:
        self._since = None


def refusals(records: Sequence[Outgoing], topic_of: Callable[[str], object]) -> dict[int, PublishError]:
    """Checks a batch before it is written, and returns the error of each record by its index. ``topic_of`` returns
    something false for a missing topic. If one record is refused, all others fail with reason ``not_sent``."""
    errors: dict[int, PublishError] = {}
    topics = {topic for topic, _, _, _ in records}
    missing = {topic for topic in topics if not topic_of(topic)}
    for index, (topic, key, value, headers) in enumerate(records):
        size = len(key or b"") + len(value or b"") + sum(len(name) + len(data) for name, data in headers)
        if topic in missing:
            errors[index] = PublishError(
                f"topic {topic!r} does not exist; create it with: bothends topics create",
                blame=Blame.TOPIC,
                reason="unknown_topic",
            )
        elif size > RECORD_BYTES_MAX:
            errors[index] = PublishError(
                f"topic {topic!r}: a record has {size} bytes, but the limit is {RECORD_BYTES_MAX}",
                blame=Blame.MESSAGE,
                reason="too_large",
            )
    if errors:
        errors |= {index: not_sent(next(iter(errors.values()))) for index in range(len(records)) if index not in errors}
    return errors


def refused_topics(records: Sequence[Outgoing], topics: Collection[str], refusal: PublishError) -> dict[int, PublishError]:
    """Returns an error for each record, by index, after the broker has refused ``topics``: ``refusal`` for the records of those
    topics, and ``not_sent`` for the others."""
    return {index: refusal if record.topic in topics else not_sent(refusal) for index, record in enumerate(records)}


def size_risk(size: int, fix: str) -> ConfigurationRisk:
    """Returns the warning for a broker whose message size limit, ``size`` bytes, is below what the outbox's ``add`` accepts."""
    return ConfigurationRisk(
        "warning",
        "message-size",
        f"it accepts at most {size} bytes, so a larger event passes `add`, but then stays in the outbox as a dead event and "
        "blocks its key",
        fix,
    )


def fenced(member: ConsumerGroupMember) -> PublishError:
    return PublishError(
        f"group {member.group!r}: another process has joined as member {member.name!r}; give each process its own number "
        "(--member N)",
        blame=Blame.BROKER,
        reason="fenced",
    )


def is_fatal_for_member(error: PublishError) -> bool:
    """Returns whether the error ends a group member for good: it was fenced, or the broker denies it access. A single denied
    topic does not, because the member can still read its other topics."""
    return error.reason == "fenced" or (error.reason == "denied" and error.blame is Blame.BROKER)


def not_sent(cause: PublishError) -> PublishError:
    return PublishError(
        f"not sent, because of an earlier failure of this publisher: {cause}", blame=cause.blame, reason="not_sent"
    )


def check_claim(group: str, owner: DatabaseId | None, mine: DatabaseId | None) -> None:
    """Raises ConfigError if the consumer group's ``owner`` is another database than ``mine``. Each database would get only a
    part of the events, and both would look healthy. The check passes if either is None, which means unknown."""
    if owner is None or mine is None or owner.id == mine.id:
        return
    raise ConfigError(
        f"consumer group {group} belongs to the database {owner.name} ({owner.id}), but this worker uses {mine.name} "
        f"({mine.id}): each database would get only some of the events. If these are two deployments, give this one a "
        "group_prefix (BOTHENDS_GROUP_PREFIX) or its service another name. If the database was moved, upgraded or restored, "
        "stop all workers of the group, then start them once with --adopt"
    )
