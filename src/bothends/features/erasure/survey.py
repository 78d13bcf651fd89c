"""Describes the keys to erase, and what a search has found for them."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from bothends.admin.console import AdminDatabase
from bothends.base.codecs.cloudevents import from_record
from bothends.core.content_hash import key_digest
from bothends.core.display import shown
from bothends.core.message_names import CELERY_CALL_HEADER, CELERY_TASK_TYPE
from bothends.engine.handling.transactions import dead_letter_topic
from bothends.engine.handling.transactions.delivery import DecodeStatus, Delivery, with_body
from bothends.errors import ConfigError, Undecodable
from bothends.features.erasure.result import CausedEventWithOwnKey, TaskCallMentioningKey, UnhandledMessageToErase
from bothends.message import Record, RecordPosition
from bothends.service import Consumer
from bothends.stores.common.parked_messages import Name
from bothends.stores.common.sequences import VersionedEntityKey
from bothends.stores.consumers import StoredConsumer
from bothends.stores.erasure.key_search import CAUSE, Ref, RowMentioningKey
from bothends.stores.lost_events import received_manifests
from bothends.stores.rows import queue_key
from bothends.stores.sagas.instance import SagaStepRecord, message_id

KEYS_MAX = 100_000
_CHUNK = 500
_AUDITED_MAX = 1_000
"""The maximum length, in characters, of the target of an audit row."""


class KeysToErase:
    """The keys to erase, in one topic or, if ``topic`` is None, in all but the ``kept`` topics. A message without a key is
    matched by its id, as in ``bothends keys``. Raises ConfigError for a selection that cannot be meant."""

    def __init__(self, keys: Iterable[bytes], topic: str | None = None, kept: Iterable[str] = ()) -> None:
        self.keys = dict.fromkeys(keys)
        self.topic = topic
        self.kept = frozenset(kept)
        if not 0 < len(self.keys) <= KEYS_MAX:
            raise ConfigError(f"{len(self.keys):,} keys were given, so nothing was erased; pass 1 to {KEYS_MAX:,} at a time")
        if topic == "" or "" in self.kept:
            raise ConfigError("the name of a topic cannot be empty")
        if topic in self.kept:
            raise ConfigError(f"the topic {topic} cannot be both erased and kept")
        self.caused: set[str] = set()
        """The ids of the messages without a key that the keys' messages have caused, as far as they have been found."""
        self._kept_digests = {key_digest(b"", name)[len(key_digest(b"", None)) :] for name in self.kept}
        self.by_short = {queue_key(key): key for key in self.keys}
        """The keys by the form in which consumers store them."""
        self._by_digest = {key_digest(key, topic): key for key in self.keys}
        self._digest_size = len(key_digest(b"", topic))
        self._full_digest_size = len(key_digest(b"", ""))
        self._by_audited = {f"{word} {shown(key)} of "[:_AUDITED_MAX]: key for key in self.keys for word in ("key", "value")}

    def key_in_digest(self, digests: bytes | None) -> bytes | None:
        """Returns a key to erase whose digest is among the concatenated ``digests``, or None."""
        if not digests:
            return None
        size = self._full_digest_size
        parts = [bytes(digests[begin : begin + size]) for begin in range(0, len(digests), size)]
        if any(part.endswith(kept) for kept in self._kept_digests for part in parts):
            return None
        return next((key for part in parts if (key := self._by_digest.get(part[: self._digest_size])) is not None), None)

    def covers(self, topic: str | None) -> bool:
        """Returns whether the keys are to be erased in this topic."""
        return self.topic in (None, topic) and topic not in self.kept

    def is_call_to_erase(self, id: str, topic: str) -> bool:
        """Returns whether a task call is to be erased, because its id is among the keys or an erased message has caused it."""
        return id in self.caused or (id.encode(errors="replace") in self.keys and self.covers(topic))

    def key_in_audit(self, target: str) -> bytes | None:
        """Returns the key that an audit row's target names, as in ``key 7 of shop.mail``, if it is one of the keys to erase."""
        beginnings = [target[: match.start() + len(" of ")] for match in re.finditer("(?= of )", target)]
        return next((self._by_audited[beginning] for beginning in (*beginnings, target) if beginning in self._by_audited), None)

    def has_topic(self, record: Record) -> bool:
        """Returns whether the record is in the topic to erase from. A copy in a dead-letter topic also counts for its original
        topic."""
        return (self.topic is None or self.topic in _topics_of(record)) and not self.keeps(record)

    def keeps(self, record: Record) -> bool:
        """Returns whether the record is in a topic that must be kept, or is a copy from one."""
        return bool(self.kept) and not self.kept.isdisjoint(_topics_of(record))

    def has(self, record: Record, id: str) -> bool:
        return self.key_of(record, id) is not None and self.has_topic(record)

    def key_of(self, record: Record, id: str) -> bytes | None:
        """Returns the record's key, or its id if it has no key, provided that this is one of the keys to erase. The dead
        letter of a Celery task also matches the id of its call."""
        if (call := call_of(record)) is not None and call in self.keys:
            return call
        key = dict(record.headers).get(dead_letter_topic.KEY) if record.key is None else record.key
        key = id.encode(errors="replace") if key is None and id else key
        return key if key in self.keys else None

    def keys_of_step(self, instance: str, step: SagaStepRecord) -> list[bytes]:
        """Returns the keys to erase that a saga step's command or undo command has. A command without a key that an
        erased message has caused counts with its id."""
        keys = []
        for command in (step.command, step.undo):
            if command is not None:
                id = message_id(instance, step.name, "do" if command is step.command else "undo")
                key = (id if command.key is None else command.key).encode()
                if id in self.caused or (key in self.keys and self.covers(command.topic)):
                    keys.append(key)
        return keys


def _topics_of(record: Record) -> tuple[str, str]:
    origin = dict(record.headers).get(dead_letter_topic.ORIGIN, b"").decode(errors="replace")
    return record.origin.topic, origin.rsplit(":", 2)[0]


def is_keyless(record: Record) -> bool:
    return record.key is None and dead_letter_topic.KEY not in dict(record.headers)


def envelope_of(record: Record) -> tuple[Name, str | None]:
    """Returns a record's source and id, which are empty if it has none, and the id of its cause. The cause of a Celery task's
    dead letter is its call."""
    headers = dict(record.headers)
    if "ce_id" in headers:
        cause = headers.get(f"ce_{CAUSE}") or call_of(record)
        return name_of(record), cause.decode(errors="replace") if cause else None
    try:
        message = from_record(record)
    except Undecodable:
        return ("", ""), None
    return (message.source, message.id), message.causation_id


def call_of(record: Record) -> bytes | None:
    """Returns the id of the call if the record is the dead letter of a Celery task, or its redriven copy."""
    headers = dict(record.headers) if record.key is None else {}
    return headers.get(CELERY_CALL_HEADER) if headers.get("ce_type") == CELERY_TASK_TYPE.encode() else None


def name_of(record: Record) -> Name:
    """Returns the source and id in a record's headers; empty if it has none."""
    headers = dict(record.headers)
    return headers.get("ce_source", b"").decode(errors="replace"), headers.get("ce_id", b"").decode(errors="replace")


@dataclass(frozen=True, slots=True, eq=False)
class ErasureConsumerAndDatabase:
    """A consumer that the application declares and that has run at least once, with its database and its stored record."""

    database: AdminDatabase
    row: StoredConsumer
    declared: Consumer
    envelope: Callable[[Record], Delivery]
    """Decodes all of a record but its event, as this consumer would."""

    def absent(self, source: str, ids: Sequence[str]) -> set[str]:
        """Returns those ``ids`` of a source that have not reached this consumer."""
        return self.database.ask(received_manifests.absent(self.database.store.admin, self.row.id, source, ids))

    def arrival(self, record: Record) -> DecodedEventToErase | None:
        """Decodes a record as this consumer would. Returns None if the consumer would ignore it."""
        delivery = with_body(self.envelope(record))
        if delivery.decoded is DecodeStatus.IGNORE:
            return None
        if delivery.message is None:
            return DecodedEventToErase(self, record.origin.topic, ("", ""), "", None)
        return DecodedEventToErase(self, record.origin.topic, delivery.name, delivery.message.type, delivery.sequence)


class DecodedEventToErase(NamedTuple):
    """An event as one consumer decodes it, whether or not the consumer has received it yet."""

    reader: ErasureConsumerAndDatabase
    topic: str
    name: Name
    type: str
    sequence: tuple[VersionedEntityKey, int] | None


class ErasableMessageRow(NamedTuple):
    """A database row that holds the content of one message to erase. A page of kept events has one instance for each event."""

    database: AdminDatabase
    table: str
    ref: Ref
    topic: str
    name: Name
    is_settled: bool
    lane: int = 0


class ErasableRecord(NamedTuple):
    """A record at a broker that has content to erase."""

    position: RecordPosition
    topic_id: str
    names: tuple[Name, ...]
    """The sources and ids under which consumers know the event. A blanked record keeps the first."""


class ErasableTopicRecords(NamedTuple):
    """The records of one topic that an erasure must blank, or whose ids it must remember in ``database``."""

    database: AdminDatabase
    topic: str
    records: Sequence[ErasableRecord]


@dataclass(slots=True)
class ErasureSearchResult:
    """Everything that one search has found for the keys to erase."""

    rows: list[ErasableMessageRow] = field(default_factory=list)
    mentions: list[tuple[AdminDatabase, RowMentioningKey]] = field(default_factory=list)
    results: Counter[tuple[str, str]] = field(default_factory=Counter)
    """By service and table, the number of rows that have content under a message's id."""
    names: list[Name] = field(default_factory=list)
    """The source and id of each message with one of the keys."""
    linked: set[Name] = field(default_factory=set)
    """The source and id of those ``rows`` that are linked to a key only through another row: a reply through its request, and a
    Celery call through its dead letter."""
    unhandled: list[UnhandledMessageToErase] = field(default_factory=list)
    expected: list[DecodedEventToErase] = field(default_factory=list)
    """The events that consumers have not received. Once these are discarded, consumers must treat them as duplicates."""
    abandoned: list[DecodedEventToErase] = field(default_factory=list)
    """Parked messages and dead letters with an entity version, which must be marked as handled."""
    awaited: list[Name] = field(default_factory=list)
    """Requests whose callers are still waiting for a reply."""
    calls: dict[str, TaskCallMentioningKey] = field(default_factory=dict)
    """The matching task calls, by id. They are only reported, since the same text may mean something else in their
    arguments."""
    caused: list[CausedEventWithOwnKey] = field(default_factory=list)
    """The caused events that may be somebody else's. They are only reported too."""
    doubtful: set[str] = field(default_factory=set)
    """The ids of those ``caused`` events that have no key, and are left because their cause may be somebody else's event."""
    to_blank: list[ErasableTopicRecords] = field(default_factory=list)
    to_remember: list[ErasableTopicRecords] = field(default_factory=list)
    """The records that stay at their brokers, and whose ids are not remembered yet."""

    @property
    def is_empty(self) -> bool:
        """Whether nothing is left that an erasure could change."""
        return not self.counts() and not self.unhandled

    def counts(self) -> Counter[tuple[str, str, str | None]]:
        """Returns the number of rows and records by service, table and topic."""
        counts = Counter[tuple[str, str, str | None]]((row.database.name, row.table, row.topic) for row in self.rows)
        counts.update((database.name, mention.table, None) for database, mention in self.mentions)
        counts.update({(service, table, None): count for (service, table), count in self.results.items()})
        for what, topics in (("broker records", self.to_blank), ("ids of broker records", self.to_remember)):
            for database, topic, records in topics:
                counts[database.name, what, topic] += len(records)
        return counts


def chunks[T](values: Sequence[T], size: int = _CHUNK) -> Iterator[Sequence[T]]:
    return (values[begin : begin + size] for begin in range(0, len(values), size))


def grouped[T, K: Hashable](values: Iterable[T], by: Callable[[T], K]) -> dict[K, list[T]]:
    groups: dict[K, list[T]] = {}
    for value in values:
        groups.setdefault(by(value), []).append(value)
    return groups
