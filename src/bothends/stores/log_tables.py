"""Describes the tables in which a database serves as a broker. ``brokers/database.py`` builds on them."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple, Protocol

from bothends.core.risks import Risk
from bothends.errors import Blame, PublishError

__all__ = ["LEAP_MIN", "Appended", "LogPage", "LogRow", "LogTables", "TopicEnds", "TopicUnusable"]

LEAP_MIN = 1_000_000_000
"""After a failover or a restore, offsets leap by at least so much."""


class TopicUnusable(PublishError):
    """A topic is missing, or its table is."""

    def __init__(self, topic: str, message: str, *, reason: str) -> None:
        super().__init__(message, blame=Blame.TOPIC, reason=reason)
        self.topic = topic


class LogRow(NamedTuple):
    topic: str
    hash: int
    """Modulo the topic's number of partitions, it is the record's partition."""
    key: bytes | None
    value: bytes | None
    headers: bytes


class Appended(NamedTuple):
    history: str
    """Changes with each failover or restore."""
    leapt: list[str]
    """Topics for which this was the first append since such a change."""
    ends: list[tuple[str, int, str, int]]
    """Topic, number, topic id and new end of each partition that got records."""


class TopicEnds(NamedTuple):
    log: str
    partitions: int
    keep_s: float | None
    highs: list[int]
    """The offset of the next record in each partition. Empty unless it was asked for."""


class LogPage(NamedTuple):
    """Has records of one segment of a partition, and the offsets that tell whether any are missing."""

    log: str
    low: int
    high: int
    follows: int
    """The offset behind the last record of earlier segments."""
    starts: int
    """The offset of this segment's first record. It is greater than ``follows`` only after a failover or a restore."""
    stops: int
    """The offset behind this segment's last record."""
    rows: list[tuple[int, int, bytes | None, bytes | None, bytes]]
    """Offset, time in milliseconds, key, value and headers."""


class LogTables(Protocol):
    """Uses the tables over one connection, for one thread at a time. The first use opens it, and so does the next one after an
    error. The methods are those of ``brokers.log.log.Records``. They raise PublishError, and ConfigError for a wrong URL or an
    unknown format."""

    listens: bool
    """Whether ``news`` hears of every append since ``listen``."""

    @property
    def is_open(self) -> bool: ...

    def open(self) -> None: ...

    def identity(self) -> str: ...

    def history(self) -> str | None:
        """Returns what an append would report now, or None if the tables do not exist."""

    def ping(self, timeout_s: float, *, writes: bool) -> None: ...

    def risks(self) -> list[Risk]: ...

    def topic(self, name: str) -> tuple[str, int, float | None] | None:
        """Returns its id, its number of partitions, and the seconds for which it keeps records."""

    def topics(self, names: Sequence[str], *, with_ends: Collection[str]) -> dict[str, TopicEnds]:
        """Returns those that exist, by one statement. Raises TopicUnusable for one of ``with_ends``."""

    def create(self, topic: str, partitions: int, keep_s: float | None) -> bool:
        """Also creates the tables, if this is the first topic."""

    def upgrade(self) -> None:
        """Brings tables of an earlier release up to date, if this role owns them. They work without, so a failure of the
        change itself is raised only if it lasts."""

    def delete(self, topic: str) -> None: ...

    def append(self, rows: Sequence[LogRow]) -> Appended:
        """Appends all rows or none, durably. No lock may wait for this process. Raises TopicUnusable."""

    def ends(self, topic: str) -> list[tuple[int, int]]: ...

    def leaps(self, topic: str) -> list[tuple[int, int, int]]:
        """Returns each leap of the topic's offsets that records follow, in order: its partition, ``follows`` and ``starts``."""

    def read(self, topic: str, number: int, offset: int, max_records: int) -> LogPage | None:
        """Returns None if there is no such partition."""

    def pages(self, wanted: Sequence[tuple[str, int, int, int]]) -> list[LogPage | None]:
        """Does what ``read`` does for each of these arguments, by one statement. Once the answer has a few megabytes, the
        remaining pages are left out. Raises TopicUnusable."""

    def listen(self) -> bool:
        """Returns False if no notification can come, as behind a pooler."""

    def news(self, timeout_s: float) -> set[tuple[str, int]]:
        """Returns the partitions that were appended to since the last call. Waits up to ``timeout_s`` for one. Only while
        it ``listens``, which ends with an error."""

    def news_since(self, mark: str | None) -> tuple[str, set[tuple[str, int]]] | None:
        """Takes the place of ``news`` where no notification can come, and costs the server far less than ``topics``. Returns a
        new mark, and the partitions that may have been appended to since the call that returned ``mark``. Without ``mark`` it
        returns no partitions, or None if this role may not ask or the tables do not exist."""

    def trim(self, topic: str, number: int, before: int) -> None: ...

    def expire(self) -> bool:
        """Removes some expired records, of any topic. Returns whether more can be removed at once."""

    def owner(self, group: str, database: str, *, adopt: bool) -> str: ...

    def owners(self, groups: Mapping[str, str]) -> dict[str, str]:
        """Does what ``owner`` does for each group and its database, by one statement."""

    def disown(self, group: str) -> None: ...

    def close(self) -> None: ...
