"""Describes the outcome of an erasure."""

from dataclasses import dataclass
from typing import Literal, NamedTuple

State = Literal["unpublished", "scheduled", "unread", "parked", "dead", "running", "awaited"]


class ErasureProblem(NamedTuple):
    """A reason why an erasure is not complete."""

    what: str
    fix: str
    is_lasting: bool = False
    """True if repeating the same erasure later does not help."""


class ErasedRowCount(NamedTuple):
    """The number of rows with content to erase in one table, or of records in one topic."""

    service: str
    table: str
    topic: str | None
    rows: int


class UnhandledMessageToErase(NamedTuple):
    """A message with a key to erase that has not taken effect yet: it is unpublished, unread, parked, dead, running or
    awaited."""

    service: str
    state: State
    topic: str | None
    id: str
    consumer: str | None = None
    stuck: str | None = None
    """Why the message cannot be discarded now, and what to do. None if it can."""
    key: str | None = None
    """The key that the message belongs to, if a row or a record shows that."""


class TaskCallMentioningKey(NamedTuple):
    """The call of a Django or Celery task that has one of the keys in its arguments or its result."""

    id: str
    topic: str
    task: str
    key: str


class CausedEventWithOwnKey(NamedTuple):
    """An event that an erased event may have caused, and that is not erased because its key or its cause may be somebody
    else's."""

    id: str
    topic: str
    key: str | None
    contains: str | None
    """An erased key that occurs in the event, if there is one."""


class UnerasedDataLocation(NamedTuple):
    """A place where erased content may remain, such as a broker's topic or a backup, and for how long."""

    what: str
    lasts: str
    topic: str | None = None
    until: str | None = None
    """The time by which the content is gone (RFC 3339), if the broker's settings determine one."""


@dataclass(frozen=True, slots=True)
class ErasureResult:
    """What ``erase`` has done, and what remains."""

    erased: bool
    """Whether the erasure is complete: it was no dry run, and has no ``problems``."""
    problems: list[ErasureProblem]
    """Why the erasure is not complete, or would not be, and what to do."""
    rows: list[ErasedRowCount]
    """What the first search has found."""
    not_found: list[str]
    """The keys for which no data was found. They may be misspelt, or erased already."""
    given_up: list[UnhandledMessageToErase]
    """The unhandled messages that were discarded."""
    unhandled: list[UnhandledMessageToErase]
    """The messages that are still unhandled."""
    task_calls: list[TaskCallMentioningKey]
    """The task calls that contain a key, and were not erased."""
    caused: list[CausedEventWithOwnKey]
    """The events that the keys' events have caused, and that were not erased because they may be somebody else's."""
    out_of_reach: list[UnerasedDataLocation]
    """The places that no erasure reaches, such as backups."""
