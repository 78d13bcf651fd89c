"""Message: the envelope of one event. Record: the raw bytes of one delivered copy.

Attribute names are those of CloudEvents 1.0; ``dataversion``, the correlation id and the causation id are extensions.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import NamedTuple

from msgspec import Struct, field

__all__ = ["Headers", "Message", "RecordPosition", "Record"]

Headers = Sequence[tuple[str, bytes]]


class RecordPosition(NamedTuple):
    """The position of one copy in a broker's log: topic, partition and offset."""

    topic: str
    partition: int
    offset: int


position_of: Callable[[tuple[str, int, int]], RecordPosition] = functools.partial(tuple.__new__, RecordPosition)
"""Builds a ``RecordPosition`` from a tuple in half the time of the constructor, for loops over many records."""


class Message(Struct, frozen=True):
    """One event with its metadata, as a consumer receives it or as the relay sends it.

    ``id``, ``source``, ``type``, ``subject`` and ``time`` are the CloudEvents attributes. ``key`` is the record's key.
    ``topic``, ``partition`` and ``offset`` give the record's position in the broker; the numbers are -1 if it has no position.
    ``correlation_id`` is the same for all events of one business process, ``causation_id`` is the id of the event that caused
    this event, and ``traceparent`` is the W3C trace context.

    ``headers`` holds the headers that are not envelope attributes, in their original order and including repeated names; the
    values are raw bytes. ``body`` is ``None`` for a tombstone, which differs from ``b""`` and from JSON ``null``.
    """

    id: str
    source: str
    type: str
    key: bytes | None = None
    headers: Headers = ()
    body: bytes | None = None
    time: str | None = None
    """The event's time in RFC 3339 format, as the producer wrote it."""
    subject: str | None = None
    content_type: str | None = None
    version: int | None = None
    """The ``dataversion`` attribute, or ``None`` if the producer did not send it."""
    correlation_id: str | None = None
    causation_id: str | None = None
    traceparent: str | None = None
    extensions: dict[str, str] = field(default_factory=dict)
    """Other CloudEvents attributes, without the ``ce_`` prefix."""
    topic: str = ""
    partition: int = -1
    offset: int = -1
    log: str = ""
    """The topic's id, which distinguishes the topic from an earlier, deleted topic with the same name."""


class Record(Struct, frozen=True):
    """The raw bytes of one copy, as a broker delivers it, before decoding.

    Header names are decoded as UTF-8 with ``surrogateescape``, so that no header can stop a consumer; values stay bytes.
    """

    origin: RecordPosition
    key: bytes | None
    value: bytes | None
    headers: Headers
    timestamp_ms: int
    """The record's timestamp, set by the broker or the producer, in Unix milliseconds; -1 if unknown."""
    log: str = ""
    """The topic's id. It distinguishes a topic from an earlier, deleted topic with the same name, whose offsets were the
    same."""
