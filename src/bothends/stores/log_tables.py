"""Describes the tables in which a database serves as a broker. ``brokers/database.py`` builds on them."""

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple, Protocol

from bothends.core.risks import ConfigurationRisk
from bothends.errors import Blame, PublishError

LEAP_MIN = 1_000_000_000
"""The minimum by which a partition's offsets jump forward after a failover or a restore."""


class TopicUnusable(PublishError):
    """Raised when a database that serves as a broker lacks a topic, or the topic's table."""

    def __init__(self, topic: str, message: str, *, reason: str) -> None:
        super().__init__(message, blame=Blame.TOPIC, reason=reason)
        self.topic = topic


class BrokerTableRow(NamedTuple):
    """A record to append to a topic of a database that serves as a broker."""

    topic: str
    hash: int
    """A hash that, modulo the topic's number of partitions, gives the record's partition."""
    key: bytes | None
    value: bytes | None
    headers: bytes


class BrokerAppendResult(NamedTuple):
    history: str
    """An identifier of the database's history, which changes with each failover or restore."""
    leapt: list[str]
    """Topics for which this was the first append since a failover or restore, so that their offsets jumped."""
    ends: list[tuple[str, int, str, int]]
    """Topic, number, topic id and new end of each partition that got records."""


class TopicEndOffsets(NamedTuple):
    log: str
    partitions: int
    keep_s: float | None
    highs: list[int]
    """The offset of the next record in each partition. Empty unless it was asked for."""


class PartitionRecordPage(NamedTuple):
    """Records from one segment of a partition, with the offsets that show whether any are missing."""

    log: str
    low: int
    high: int
    follows: int
    """The offset after the last record of earlier segments."""
    starts: int
    """The offset of this segment's first record. It is greater than ``follows`` only after a failover or a restore."""
    stops: int
    """The offset after this segment's last record."""
    rows: list[tuple[int, int, bytes | None, bytes | None, bytes]]
    """Offset, time in milliseconds, key, value and headers."""


class BrokerTableClient(Protocol):
    """Access to the tables in which a database serves as a broker, over one connection and for one thread at a time. The first
    use opens the connection, and so does the next one after an error. The methods are those of ``brokers.log.log.Records``.
    They raise PublishError, and ConfigError for a wrong URL or an unknown format."""

    listens: bool
    """Whether ``news`` is notified of every append since ``listen`` was called."""

    @property
    def is_open(self) -> bool: ...

    def open(self) -> None: ...

    def identity(self) -> str: ...

    def history(self) -> str | None:
        """Returns an identifier that changes with each failover or restore, as ``append`` would report it now. None if the
        tables do not exist."""

    def ping(self, timeout_s: float, *, writes: bool) -> None: ...

    def risks(self) -> list[ConfigurationRisk]: ...

    def topic(self, name: str) -> tuple[str, int, float | None] | None:
        """Returns a topic's id, its number of partitions, and the seconds for which it keeps records; None if it does not
        exist."""

    def topics(self, names: Sequence[str], *, with_ends: Collection[str]) -> dict[str, TopicEndOffsets]:
        """Describes those of the named topics that exist, with one statement, including the end offsets of those in
        ``with_ends``. Raises TopicUnusable if one of the latter cannot be read."""

    def create(self, topic: str, partitions: int, keep_s: float | None) -> bool:
        """Creates a topic that keeps records for ``keep_s`` seconds, and also the broker's tables if this is the first
        topic."""

    def upgrade(self) -> None:
        """Upgrades broker tables of an earlier release, if this role owns them. They also work without the upgrade, so an error
        from it is raised only if it is permanent."""

    def delete(self, topic: str) -> None: ...

    def append(self, rows: Sequence[BrokerTableRow]) -> BrokerAppendResult:
        """Appends all rows to their topics durably, or none. Must not hold a lock while the server waits for this process.
        Raises TopicUnusable."""

    def ends(self, topic: str) -> list[tuple[int, int]]: ...

    def leaps(self, topic: str) -> list[tuple[int, int, int]]:
        """Returns, in order, each jump in the topic's offsets (after a failover or restore) that has records after it: the
        partition, the offset before the jump (``follows``), and the offset after it (``starts``)."""

    def read(self, topic: str, number: int, offset: int, max_records: int) -> PartitionRecordPage | None:
        """Reads up to ``max_records`` from partition ``number`` of a topic, starting at ``offset``. Returns None if there is no
        such partition."""

    def pages(self, wanted: Sequence[tuple[str, int, int, int]]) -> list[PartitionRecordPage | None]:
        """Reads several partitions with one statement; each element of ``wanted`` has the arguments of ``read``. Once the
        answer has a few megabytes, the remaining pages are left out. Raises TopicUnusable."""

    def listen(self) -> bool:
        """Subscribes to notifications of appended records. Returns False if none can arrive, as behind a connection pooler."""

    def news(self, timeout_s: float) -> set[tuple[str, int]]:
        """Returns the partitions that were appended to since the last call, waiting up to ``timeout_s`` for one. Only valid
        while ``listens`` is true, which ends with any error."""

    def news_since(self, mark: str | None) -> tuple[str, set[tuple[str, int]]] | None:
        """Polls for appended records where notifications cannot arrive, at far less cost to the server than ``topics``. Returns
        a new mark, and the partitions that may have been appended to since the call that returned ``mark``. Without ``mark`` it
        returns no partitions, or None if this role lacks the privilege or the tables do not exist."""

    def trim(self, topic: str, number: int, before: int) -> None: ...

    def expire(self) -> bool:
        """Removes some expired records, of any topic. Returns whether more can be removed at once."""

    def inventory(self) -> tuple[list[str], dict[str, str]]:
        """Returns the names of all topics, and the database that owns each consumer group. Raises PublishError with the reason
        ``denied`` if this role cannot ``blank`` records."""

    def blank(self, topic_id: str, number: int, headers: Mapping[int, bytes]) -> None:
        """Removes key and value from the records of partition ``number`` at the offsets in ``headers``, and replaces their
        headers, in one transaction."""

    def owner(self, group: str, database: str, *, adopt: bool) -> str: ...

    def owners(self, groups: Mapping[str, str]) -> dict[str, str]:
        """Calls ``owner`` for several consumer groups with one statement: given each group's database, returns the database
        that owns the group."""

    def disown(self, group: str) -> None: ...

    def close(self) -> None: ...
