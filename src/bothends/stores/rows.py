"""Defines rows of the consumer's database: parked messages and dead letters with their raw bytes, and effects."""

from collections.abc import Sequence
from hashlib import sha256
from typing import Any, NamedTuple

import msgspec

from bothends.message import Headers, Record, RecordPosition

KEY_MAX = 1_000
"""Bytes of a key that is stored in indexes as it is. PostgreSQL accepts index entries of 2,700 bytes. ``add`` refuses longer
keys."""
_BEGINNING = 60


class OrderingKey(NamedTuple):
    """Identifies a sequence of messages that must run in order: those of one key of one topic. A message without a key is a
    sequence of its own; ``keyed`` is False then, and ``key`` is the message's id."""

    topic: str
    keyed: bool
    key: bytes


def queue_key(key: bytes) -> bytes:
    """Returns ``OrderingKey.key`` for a message's key. A key that is too long for an index entry is replaced by its beginning
    and its hash, since brokers deliver keys of any length."""
    if len(key) <= KEY_MAX:
        return key
    return key[:_BEGINNING].decode(errors="ignore").encode() + b"~sha256:" + sha256(key).hexdigest().encode()


class BlockedKey(NamedTuple):
    """An ordering key to block: its state, and the seconds until its first message is tried again."""

    key: OrderingKey
    state: str
    delay_s: float


class ParkedOrDeadMessage(NamedTuple):
    """A parked message or dead letter, with the columns that the tables ``parked`` and ``dead_letters`` share. ``position`` is
    None until the database assigns one; it stays the same through redrives, and the messages of a key are retried in its order.
    ``source`` and ``id`` are empty if the message could not be decoded."""

    queue: OrderingKey
    source: str
    id: str
    type: str
    hash: bytes | None
    log: str
    """The broker's id of the topic that the message was read from."""
    partition: int
    offset: int
    timestamp_ms: int
    record_key: bytes | None
    body: bytes | None
    headers: bytes
    attempts: int = 0
    crashes: int = 0
    redrives: int = 0
    dead_letter: int | None = None
    reason: str = ""
    error: str = ""
    fingerprint: str = ""
    history: str = "[]"
    position: int | None = None
    parked_s: float = 0.0
    """Seconds since it was parked, by the database's clock."""

    def record(self) -> Record:
        """Returns the record as it was first delivered."""
        origin = RecordPosition(self.queue.topic, self.partition, self.offset)
        return Record(origin, self.record_key, self.body, unpack_headers(self.headers), self.timestamp_ms, self.log)


class ExternalCallPrimaryKey(NamedTuple):
    """Identifies one call to another system (``ctx.once``): the call ``name`` in the handler of one message."""

    consumer: int
    source: str
    message_id: str
    name: str


class ExternalCallRow(NamedTuple):
    """The stored state of one call to another system (``ctx.once``)."""

    state: str
    key: str
    """The idempotency key of the first run."""
    result: bytes | None
    error: str
    runs: int
    """The number of times that the call was made, which grows with every claim. A claim succeeds only if it has not changed
    since it was read."""
    leased: bool
    """True if the call is in progress and its worker's lease has not ended."""
    left_s: float = 0.0
    """Seconds until that lease ends, unless it is renewed."""
    outputs: bytes | None = None
    """What the function of a completed call has added to its transaction (``base/codecs/call_outputs.py``)."""
    age_s: float = 0.0
    """Seconds since the first call that may have reached the other system."""
    is_open: bool = False
    """Whether it is unknown if the call took effect."""
    decided_s: float | None = None
    """Seconds since an operator's decision, if the call has not been made since."""


class RecordedCall(NamedTuple):
    """One ``ctx.once`` call in a list of the calls of several messages."""

    source: str
    message_id: str
    name: str
    key: str
    error: str
    is_open: bool
    """Whether it is unknown if the call took effect."""
    outputs: bytes | None


_NAMED_BY_TEXT = msgspec.msgpack.Decoder(list[tuple[str, bytes]])


def pack_headers(headers: Headers) -> bytes:
    """Packs headers as MessagePack ``[[name, bytes], ...]``. A name that is not UTF-8 is packed as its original bytes."""
    rows: list[tuple[str | bytes, bytes]] = []
    for name, value in headers:
        try:
            name.encode()
            rows.append((name, value))
        except UnicodeEncodeError:
            rows.append((name.encode("utf-8", "surrogateescape"), value))
    return msgspec.msgpack.encode(rows)


def unpack_headers(packed: bytes) -> Sequence[tuple[str, bytes]]:
    """Reverses ``pack_headers``. Names that are not UTF-8 come back with ``surrogateescape``."""
    try:
        return _NAMED_BY_TEXT.decode(packed)
    except msgspec.ValidationError:
        rows = msgspec.msgpack.decode(packed, type=list[tuple[Any, bytes]])  # Any: text or raw bytes, as packed
    return [(n.decode("utf-8", "surrogateescape") if isinstance(n, bytes) else n, v) for n, v in rows]
