"""Describes the key to erase, and what a search has found of it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple, TypeVar

from bothends.admin.console import Database
from bothends.codecs.cloudevents import is_name
from bothends.core.sagas import Step, message_id
from bothends.handling.transactions import dead_letter_topic
from bothends.handling.transactions.delivery import DecodeResult, Delivery, read, read_envelope
from bothends.message import Record
from bothends.service import Consumer
from bothends.stores.carried_over import Carried
from bothends.stores.common.parked_messages import Name
from bothends.stores.common.sequences import Entity
from bothends.stores.consumers import Recorded
from bothends.stores.operations.key_search import Mention, Ref

__all__ = ["Arrival", "Reader", "Row", "State", "Survey", "Target", "Unhandled", "chunks", "grouped", "name_of"]

T = TypeVar("T")
K = TypeVar("K", bound=Hashable)
State = Literal["unpublished", "scheduled", "unread", "parked", "dead", "running", "awaited"]
_CHUNK = 500


class Target(NamedTuple):
    """A key, in one topic or with None in all. A message without a key counts under its id, as in ``bothends keys``."""

    key: bytes
    topic: str | None = None

    @property
    def id(self) -> str | None:
        """The key as a message's id. None if no message can have that."""
        text = self.key.decode(errors="surrogateescape")
        return text if text.isprintable() and is_name(text) else None

    def has_topic(self, record: Record) -> bool:
        """The copy in a dead-letter topic also counts for the topic from which it came."""
        origin = dict(record.headers).get(dead_letter_topic.ORIGIN, b"").decode(errors="replace")
        return self.topic in (None, record.origin.topic, origin.rsplit(":", 2)[0])

    def has(self, record: Record, id: str) -> bool:
        key = dict(record.headers).get(dead_letter_topic.KEY) if record.key is None else record.key
        return (id == self.id if key is None else key == self.key) and self.has_topic(record)

    def has_step(self, instance: str, step: Step) -> bool:
        sent = {message_id(instance, step.name, "do"): step.command, message_id(instance, step.name, "undo"): step.undo}
        return any(
            (id if one.key is None else one.key).encode() == self.key and self.topic in (None, one.topic)
            for id, one in sent.items()
            if one is not None
        )


def name_of(record: Record) -> Name:
    """Returns the source and id in a record's headers; empty if it has none."""
    headers = dict(record.headers)
    return headers.get("ce_source", b"").decode(errors="replace"), headers.get("ce_id", b"").decode(errors="replace")


@dataclass(frozen=True, slots=True, eq=False)
class Reader:
    """A consumer that the application declares, and that has run."""

    database: Database
    row: Recorded
    declared: Consumer
    carried: Carried | None

    def envelope(self, record: Record) -> Delivery:
        return read_envelope(self.declared, record if self.carried is None else self.carried.as_then(record))

    def arrival(self, record: Record) -> Arrival | None:
        """Returns what the consumer makes of a record. None if it would ignore it."""
        delivery = read(self.declared, record if self.carried is None else self.carried.as_then(record))
        if delivery.decoded is DecodeResult.IGNORE:
            return None
        if delivery.message is None:
            return Arrival(self, record.origin.topic, ("", ""), "", None)
        return Arrival(self, record.origin.topic, delivery.name, delivery.message.type, delivery.sequence)


class Arrival(NamedTuple):
    """An event as one consumer knows it, or would know it."""

    reader: Reader
    topic: str
    name: Name
    type: str
    sequence: tuple[Entity, int] | None


class Row(NamedTuple):
    """A row with the content of one message. Of a kept page there is one for each event."""

    database: Database
    table: str
    ref: Ref
    topic: str
    name: Name
    is_settled: bool
    lane: int = 0


class Unhandled(NamedTuple):
    """Something of the key that has not had its effect."""

    service: str
    state: State
    topic: str | None
    id: str
    consumer: str | None = None
    stuck: str | None = None
    """Why it cannot be given up now, and what to do."""


@dataclass(slots=True)
class Survey:
    """All that the application's databases have of the key at one time."""

    rows: list[Row] = field(default_factory=list)
    mentions: list[tuple[Database, Mention]] = field(default_factory=list)
    results: Counter[tuple[str, str]] = field(default_factory=Counter)
    """By service and table, the number of rows that have content under a message's id."""
    names: list[Name] = field(default_factory=list)
    """The key's messages."""
    replies: set[Name] = field(default_factory=set)
    """The names of replies among ``rows``, which only their requests tie to the key."""
    unhandled: list[Unhandled] = field(default_factory=list)
    expected: list[Arrival] = field(default_factory=list)
    """What consumers have not had, and must take for a duplicate once it is given up."""
    abandoned: list[Arrival] = field(default_factory=list)
    """Parked and dead messages with a version, which their entities must pass."""
    awaited: list[Name] = field(default_factory=list)
    """Requests whose callers wait."""

    def counts(self) -> Counter[tuple[str, str, str | None]]:
        """Returns the number of rows by service, table and topic."""
        counts = Counter[tuple[str, str, str | None]]((row.database.name, row.table, row.topic) for row in self.rows)
        counts.update((database.name, mention.table, None) for database, mention in self.mentions)
        counts.update({(service, table, None): count for (service, table), count in self.results.items()})
        return counts


def chunks(values: Sequence[T], size: int = _CHUNK) -> Iterator[Sequence[T]]:
    return (values[begin : begin + size] for begin in range(0, len(values), size))


def grouped(values: Iterable[T], by: Callable[[T], K]) -> dict[K, list[T]]:
    groups: dict[K, list[T]] = {}
    for value in values:
        groups.setdefault(by(value), []).append(value)
    return groups
