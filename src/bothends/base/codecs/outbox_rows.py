"""Checks and encodes an event for the outbox, before any SQL: a refused event leaves the transaction as it was.

It also refuses an event that is too large for the service's broker, by the limits in ``base/config/urls.py``, or that
Debezium cannot publish, and reads the records that Debezium's outbox router makes from outbox rows
(docs/reference/debezium.md).
"""

import re
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from enum import Enum
from functools import lru_cache
from typing import Any, Final, NamedTuple, Protocol
from urllib.parse import parse_qsl
from uuid import UUID

import msgspec

from bothends.base.codecs.binary import mark_of, marked
from bothends.base.codecs.casts import encode_all_versions
from bothends.base.codecs.cloudevents import ATTRIBUTE_MAX, is_text, unpack_headers
from bothends.base.codecs.confluent import SCHEMA, SUBJECT, framed
from bothends.base.codecs.json import encode
from bothends.base.config.urls import SCHEMES, BrokerSizeLimit, parts_of
from bothends.base.events import (
    SEQUENCE_MAX,
    TOPIC_MAX,
    TYPE_MAX,
    UNSET,
    VERSION_MAX,
    EventType,
    Tombstone,
    describe,
    find_event_type,
    is_event_like,
    is_topic,
)
from bothends.base.ids import uuid7
from bothends.errors import ConfigError, InvalidEvent, MissingKey
from bothends.message import Headers, Record

SMALL = 8_000
"""An event with at most so many bytes of body and own headers fits every broker, whatever its key and attributes."""
REPLY_BYTES = 8_000
"""Bytes that are reserved for the headers and the source that a reply gets after its handler has ended."""
_LATER_BYTES = 1_000
"""Bytes that are reserved for the envelope's fixed headers, and for what is added after the check: a trace's parent and a
request's reply address."""
_CONTROLS = bytes(set(range(32)) - set(b"\t\n\r"))
PACKED = "bothends-packed-headers"


class EventSizeLimits(NamedTuple):
    """The size limits of one event that apply with every broker. Sizes are in bytes of UTF-8, and lengths in characters."""

    event_bytes: int = 900_000
    """Body, key and headers together."""
    key_bytes: int = 1_000
    topic_chars: int = TOPIC_MAX
    type_chars: int = TYPE_MAX
    header_name_chars: int = 255
    headers: int = 64
    id_chars: int = 255
    """The most characters in an id, a source or a content type."""
    attribute_bytes: int = ATTRIBUTE_MAX
    """The most bytes in a subject, a correlation id or a causation id."""
    delay: timedelta = timedelta(days=36_525)
    """How far ahead an event may be due: a hundred years. Later dates are beyond what databases and clocks agree on."""


LIMITS: Final = EventSizeLimits()

_SURROGATE = re.compile("[\ud800-\udfff]")
_BYTES = (bytes, bytearray, memoryview)
_BARE = (dict, frozendict, list, *_BYTES)
_is_topic = lru_cache(maxsize=256)(is_topic)


class OutboxRow(msgspec.Struct, frozen=True):
    """The validated columns of one outbox row. ``key`` is None (not ``b""``) for an event without a key, and ``body`` is None
    for a tombstone."""

    id: str
    source: str
    type: str
    topic: str
    key: bytes | None
    body: bytes | None
    content_type: str | None
    time: str
    """RFC 3339 in UTC, from this machine's clock. It is only for people, and never decides order or leases."""
    version: int
    attributes: dict[str, str]
    """CloudEvents names: subject, correlationid, causationid, traceparent; only those that are set."""
    headers: list[tuple[str, bytes]]
    deliver_at: datetime | None
    """When the event is due, in UTC."""
    delay_s: float | None
    """Seconds from the insert until the event is due, by the database's clock. Above 0."""
    strict: bool
    given_id: bool
    """Whether the caller chose the id, so that an event with this id may exist already."""


class BodyEnvelopeFormat(Protocol):
    """A service's custom format that wraps each event's body, such as ``ForeignJson``."""

    def written(self, data: bytes, *, id: str, type: str, source: str, time: str, version: int) -> bytes: ...


def outbox_row(
    event: object,
    source: str,
    default_topic: str,
    repeated_headers: bool = True,
    format: BodyEnvelopeFormat | None = None,
    *,
    key: str | UNSET | None = UNSET,
    type: str | None = None,
    version: int | None = None,
    topic: str | None = None,
    id: str | None = None,
    derived_id: str | None = None,
    subject: str | None = None,
    correlation_id: str | None = None,
    causation_id: str | None = None,
    traceparent: str | None = None,
    content_type: str | None = None,
    headers: Headers = (),
    delay: timedelta | None = None,
    deliver_at: datetime | None = None,
) -> OutboxRow:
    """Validates and encodes one event as an outbox row. A parameter overrides what ``@event`` declares.

    ``id`` is chosen by the caller, and is checked for duplicates. ``derived_id`` is an id that a handler's run has derived.
    ``format`` is the envelope that wraps the body.

    Raises TypeError for a value that is not an event (None, a class, text), MissingKey if the declared key is None, and
    InvalidEvent, naming the field, for any value, size or name that cannot be carried exactly.
    """
    declared, type_name = _type(event, type)
    key_bytes = _key(event, declared, key)
    if declared is not None and declared.sequence is not None:
        # Called only to validate: an invalid entity version is refused now, before the event is stored and published.
        sequence_of(event, declared)
    # Rarely used options are tested inline, so that an ordinary event skips their functions. The application runs other code
    # between two calls of ``add``, so each extra function is likely to miss the CPU cache.
    row_headers = _headers(headers, repeated_headers) if headers else []
    if declared is not None and "down" in declared.casts and version is None:
        # From here on, ``event`` is the oldest published version, which becomes the body. Newer versions travel in headers.
        event, version, version_headers = encode_all_versions(event, declared)
        row_headers += version_headers
    body, content_type = _body(event, content_type)
    cls: Any = event.__class__
    if declared is not None and body is not None and (row_headers or mark_of(cls)) and not isinstance(event, bytes):
        # Record how this class encodes its bytes fields. A caller may pass on the headers of a received message, so a copied
        # mark is removed even if this class needs none. Otherwise a reader would convert fields by the wrong encoding.
        row_headers = marked(row_headers, mark_of(cls))
    topic = _topic(topic, declared, default_topic)
    if declared is not None and declared.codec is not None and body is not None:
        body, content_type, schema_headers = framed(body, declared, topic)
        # These headers must stay last, because the last header is what marks a row whose schema needs a registry id.
        row_headers += schema_headers
    # Remember this before ``id`` is filled in below. Afterwards a generated id would look like the caller's, and would be
    # checked for duplicates.
    is_id_given = id is not None
    event_time = _now()
    version_number = _version(version, declared)
    if id is not None:
        check_text("id", id, LIMITS.id_chars)
    else:
        id = derived_id if derived_id is not None else uuid7()
    if format is not None and body is not None:
        body = format.written(body, id=id, type=type_name, source=source, time=event_time, version=version_number)
    # Check the size only now, because version headers, the schema and the envelope have all added to it.
    _check_size(body, key_bytes, row_headers)
    due, delay_s = (None, None) if delay is None and deliver_at is None else _due(delay, deliver_at)
    attributes: dict[str, str] = {}
    if not (subject is None and correlation_id is None and causation_id is None and traceparent is None):
        attributes = _attributes(subject, correlation_id, causation_id, traceparent)
    check_text("source", source, LIMITS.id_chars)
    if content_type is not None:
        check_text("content_type", content_type, LIMITS.id_chars)
    return OutboxRow(
        id=id,
        source=source,
        type=type_name,
        topic=topic,
        key=key_bytes,
        body=body,
        content_type=content_type,
        time=event_time,
        version=version_number,
        attributes=attributes,
        headers=row_headers,
        deliver_at=due,
        delay_s=delay_s,
        strict=declared is not None and declared.strict and key_bytes is not None,
        given_id=is_id_given,
    )


def reply_row(answer: object) -> OutboxRow:
    """Validates and encodes the reply to a command. Refuses a class with ``codec=``, because a reply is stored without headers
    and so cannot carry a schema."""
    declared = find_event_type(type(answer))
    if declared is not None and declared.codec is not None:
        raise InvalidEvent(f"{declared.type} has codec=, which a reply cannot have; reply with a class that has no codec")
    return outbox_row(answer, source="reply", default_topic="replies", key=None)


def _now() -> str:
    seconds, ns = divmod(time.time_ns(), 1_000_000_000)
    return f"{_second(seconds)}.{ns // 1_000:06d}Z"


@lru_cache(maxsize=1)
def _second(seconds: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(seconds))


def _type(event: object, explicit_type: str | None) -> tuple[EventType | None, str]:
    """Returns the event's ``@event`` declaration, if its class has one, and the name of its event type. ``explicit_type``
    overrides the declared name."""
    cls = event.__class__
    declared: EventType | None = None
    name = explicit_type
    if isinstance(event, Tombstone):
        if isinstance(event.type, type):
            declared = describe(event.type)
        elif name is None:
            name = event.type
    elif event is None:
        raise TypeError("None is not an event; to mark an entity as deleted, add Tombstone(type, key=...)")
    elif isinstance(event, type):
        raise TypeError(f"{event.__qualname__} is a class; add an instance of it")
    elif cls not in _BARE:
        declared = find_event_type(cls)
        if declared is None and not isinstance(event, _BARE) and not is_event_like(cls):
            raise TypeError(
                f"a {cls.__qualname__} is not an event: add a dataclass, a Struct, a pydantic model, a dict or bytes"
            )
    if name is None and declared is not None:
        return declared, declared.type
    if name is None:
        raise InvalidEvent(f"type= is required, because {cls.__qualname__} itself is not decorated with @event")
    check_text("type", name, LIMITS.type_chars)
    return declared, name


def _key(event: object, declared: EventType | None, explicit_key: str | UNSET | None) -> bytes | None:
    # UNSET means that the caller passed no key, so the declared key applies. An explicit None means no key at all.
    if explicit_key is UNSET:
        key = _declared_key(event, declared)
        if key is None:
            return None
    elif explicit_key is None:
        return None
    elif isinstance(explicit_key, str):
        key = explicit_key
    else:
        raise InvalidEvent(f"key must be a str or None, got {explicit_key.__class__.__qualname__}; write key=str(...)")
    if key.__class__ is not str:
        if isinstance(key, (bool, Enum)) or not isinstance(key, (str, int, UUID)):
            raise InvalidEvent(f"key is a {key.__class__.__qualname__}; it must be a str, an int or a UUID")
        key = str(key)
    if "\0" in key or (not key.isascii() and _SURROGATE.search(key)):
        raise InvalidEvent("key contains a NUL character or a lone surrogate, which is not allowed")
    encoded: bytes = key.encode()
    if len(encoded) > LIMITS.key_bytes:
        raise InvalidEvent(f"key has {len(encoded)} bytes, the limit is {LIMITS.key_bytes}")
    return encoded


def sequence_of(event: object, declared: EventType) -> tuple[bytes, int] | None:
    """Returns the key and the version number of the entity that an event belongs to. Returns None without ``sequence=``, and
    for a tombstone. Raises InvalidEvent for an invalid version number."""
    if declared.sequence is None or event is None or isinstance(event, Tombstone):
        return None
    version = getattr(event, declared.sequence)
    if version.__class__ is not int or not 1 <= version <= SEQUENCE_MAX:
        raise InvalidEvent(f"{declared.sequence} must be a whole number from 1 to 2**63 - 1, not {version!r:.40}")
    return _key(event, declared, UNSET) or b"", version


def _declared_key(event: object, declared: EventType | None) -> Any:
    if isinstance(event, Tombstone):
        if event.key is None:
            raise MissingKey("a tombstone needs the key of the deleted entity: Tombstone(type, key=...)")
        return event.key
    rule = declared.key if declared is not None else None
    if declared is None or rule is None:
        return None
    key: Any = getattr(event, rule, None) if isinstance(rule, str) else rule(event)
    if key is None:
        name = rule if isinstance(rule, str) else getattr(rule, "__name__", "its function")
        raise MissingKey(
            f"{declared.cls.__qualname__}: the declared key ({name}) is None; flush before you build the event, or pass "
            "key=None if the event needs no ordering"
        )
    return key


def _body(event: object, content_type: str | None) -> tuple[bytes | None, str | None]:
    if isinstance(event, Tombstone):
        return None, content_type
    if isinstance(event, _BYTES):
        return bytes(event), content_type
    return encode(event), content_type if content_type is not None else "application/json"


def _headers(headers: Headers, repeated: bool) -> list[tuple[str, bytes]]:
    if len(headers) > LIMITS.headers:
        raise InvalidEvent(f"{len(headers)} headers, the limit is {LIMITS.headers}")
    checked: list[tuple[str, bytes]] = []
    seen: set[str] = set()
    for pair in headers:
        if pair.__class__ is not tuple or len(pair) != 2:
            raise InvalidEvent(f"headers must be (name, bytes) pairs, got {pair.__class__.__qualname__}")
        name, value = pair
        check_text("header name", name, LIMITS.header_name_chars)
        lower = name.lower()
        if lower.startswith("ce_") or lower == "content-type":
            raise InvalidEvent(f"header {name!r} is reserved for the envelope; use the parameters of add instead")
        if not isinstance(value, _BYTES):
            raise InvalidEvent(f"header {name!r}: its value is a {value.__class__.__qualname__}, it must be bytes")
        if not repeated and name in seen:
            raise InvalidEvent(f"header {name!r} appears twice, which this service's broker does not support")
        seen.add(name)
        checked.append((name, bytes(value)))
    return checked


def _check_size(body: bytes | None, key: bytes | None, headers: list[tuple[str, bytes]]) -> None:
    size = len(body or b"") + len(key or b"")
    if headers:
        size += sum(len(name.encode()) + len(value) for name, value in headers)
    if size > LIMITS.event_bytes:
        raise InvalidEvent(
            f"body, key and headers have {size} bytes, the limit is {LIMITS.event_bytes}; keep the content elsewhere "
            f"and add a reference to it"
        )


def _topic(explicit_topic: str | None, declared: EventType | None, default: str) -> str:
    topic = explicit_topic if explicit_topic is not None else declared.topic if declared is not None else None
    if topic is None:
        topic = default
    if len(topic) > LIMITS.topic_chars or not _is_topic(topic):
        raise InvalidEvent(f"topic {topic!r:.80} must consist of 1 to {LIMITS.topic_chars} of the characters A-Z a-z 0-9 . _ -")
    return topic


def _version(explicit_version: int | None, declared: EventType | None) -> int:
    if explicit_version is None:
        return declared.version if declared is not None else 1
    if type(explicit_version) is not int or not 1 <= explicit_version <= VERSION_MAX:
        raise InvalidEvent(f"version must be a whole number from 1 to {VERSION_MAX}, not {explicit_version!r:.40}")
    return explicit_version


def _attributes(
    subject: str | None, correlation_id: str | None, causation_id: str | None, traceparent: str | None
) -> dict[str, str]:
    attributes: dict[str, str] = {}
    for name, attribute, value in (
        ("subject", "subject", subject),
        ("correlation_id", "correlationid", correlation_id),
        ("causation_id", "causationid", causation_id),
        ("traceparent", "traceparent", traceparent),
    ):
        if value is not None:
            # This counts characters. Non-ASCII text can pass it and still have too many bytes, which the next line checks.
            check_text(name, value, LIMITS.attribute_bytes)
            if len(value.encode()) > LIMITS.attribute_bytes:
                raise InvalidEvent(f"{name} has {len(value.encode())} bytes, the limit is {LIMITS.attribute_bytes}")
            attributes[attribute] = value
    return attributes


def _due(delay: timedelta | None, deliver_at: datetime | None) -> tuple[datetime | None, float | None]:
    if delay is not None:
        if deliver_at is not None:
            raise InvalidEvent("delay and deliver_at cannot be used together")
        if not isinstance(delay, timedelta):
            raise InvalidEvent(f"delay must be a timedelta, got {delay.__class__.__qualname__}")
        if delay > LIMITS.delay:
            raise InvalidEvent(f"delay is {delay.days} days, the limit is {LIMITS.delay.days}")
        return None, delay.total_seconds() if delay > timedelta(0) else None
    assert deliver_at is not None
    if not isinstance(deliver_at, datetime):
        raise InvalidEvent(f"deliver_at must be a datetime, got {deliver_at.__class__.__qualname__}")
    if deliver_at.utcoffset() is None:
        raise InvalidEvent("deliver_at has no time zone; use datetime.now(timezone.utc) + ...")
    try:
        due = deliver_at.astimezone(UTC)
        too_far = due - datetime.now(UTC) > LIMITS.delay
    except OverflowError:
        # Converting a date near datetime.min or datetime.max to UTC overflows. Refuse it with InvalidEvent below, instead of
        # letting OverflowError reach the caller.
        due = deliver_at
        too_far = True
    if too_far:
        raise InvalidEvent(f"deliver_at {deliver_at.isoformat()} is beyond the limit of {LIMITS.delay.days} days ahead")
    return due, None


def check_text(field: str, value: object, limit: int) -> None:
    """Raises InvalidEvent, naming ``field``, unless ``value`` is a string of 1 to ``limit`` characters without control
    characters or lone surrogates."""
    # Fast path for ordinary text. Some valid text is not printable, such as a no-break space, so a failure here only
    # leads to the exact checks below.
    if value.__class__ is str and 0 < len(value) <= limit and value.isprintable():
        return
    if not isinstance(value, str):
        raise InvalidEvent(f"{field} must be a str, got {value.__class__.__qualname__}")
    if not value or len(value) > limit:
        raise InvalidEvent(f"{field} has {len(value)} characters; 1 to {limit} are allowed")
    if not is_text(value):
        raise InvalidEvent(f"{field} contains a control character (such as NUL) or a lone surrogate, which is not allowed")


class BrokerSizeChecker:
    """Checks events against the message size limit of a service's broker. ``url`` is called once, for the first event that is
    not small."""

    def __init__(self, url: Callable[[], str | None]) -> None:
        self._url = url
        self._known = False
        self._limit: BrokerSizeLimit | None = None

    def check(self, row: OutboxRow, more: int = 0) -> None:
        """Raises InvalidEvent if the broker would refuse this event with ``more`` bytes of headers."""
        if len(row.body or b"") + sum([4 * len(name) + len(value) for name, value in row.headers]) <= SMALL:
            return
        if not self._known:
            self._limit = _limit_of(self._url())
            self._known = True
        if (limit := self._limit) is None:
            return
        head = _head_bytes(row, limit) + more
        if limit.head_bytes is not None and head > limit.head_bytes:
            raise InvalidEvent(
                f"{row.type}: key and headers need {head} bytes on {limit.name}, whose limit for them is {limit.head_bytes}; "
                f"move the content of large headers into the body"
            )
        body = row.body or b""
        encoded = limit.text_only and not _is_text(body)
        if (size := head + ((len(body) + 2) // 3 * 4 if encoded else len(body))) > limit.bytes:
            how = (" (the body as base64, since it is not text)") if encoded else ""
            higher = (
                (f", or set {limit.option} in the broker's URL if the broker accepts larger messages") if limit.option else ""
            )
            raise InvalidEvent(
                f"{row.type}: body, key and headers need {size} bytes{how} on {limit.name}, whose limit is {limit.bytes}; keep "
                f"the content elsewhere and add a reference to it{higher}"
            )


def _limit_of(url: str | None) -> BrokerSizeLimit | None:
    if url is None or (limit := SCHEMES[url.partition("://")[0]].size) is None:
        return None
    option_value = dict(parse_qsl(parts_of(url)[3])).get(limit.option)
    if option_value is None:
        return limit
    if not (option_value.isascii() and option_value.isdigit() and len(option_value) < 10):
        raise ConfigError(f"the broker URL's option {limit.option} must be a number of bytes, not {option_value!r:.40}")
    return limit._replace(bytes=int(option_value))


def _head_bytes(row: OutboxRow, limit: BrokerSizeLimit) -> int:
    """Returns an upper estimate of the bytes that an event needs besides its body. A relay sends the key twice and no schema,
    and these brokers may need base64 for a header."""
    texts = [row.id, row.source, row.type, row.content_type or "", *row.attributes.values()]
    event_headers = [(name, value) for name, value in row.headers if name not in (SCHEMA, SUBJECT)]
    size = _LATER_BYTES + 2 * len(row.key or b"") + sum(len(text.encode()) for text in texts)
    headers_size = sum(len(name.encode()) + len(value) + 16 for name, value in event_headers)
    return 2 * (size + headers_size) if limit.text_only else size + headers_size * 4 // 3


def _is_text(body: bytes) -> bool:
    """Returns whether ``body`` is UTF-8 of the characters that XML allows, and more than white space."""
    try:
        text = body.decode()
    except UnicodeDecodeError:
        return False
    return len(body.translate(None, _CONTROLS)) == len(body) and not ("\ufffe" in text or "\uffff" in text or text.isspace())


def unpack_debezium_record(record: Record) -> Record:
    """Returns a record from Debezium as a relay would have sent it, and any other record as it is.

    The router makes a header from each column, even from a null. So the envelope has empty headers for attributes that are not
    set, and the event's own headers are packed into the last header.
    """
    headers = record.headers
    if not headers or headers[-1][0] != PACKED:
        return record
    try:
        event_headers = unpack_headers(headers[-1][1])
    except msgspec.DecodeError, UnicodeDecodeError:  # another program's header of that name
        return record
    return msgspec.structs.replace(record, headers=[*(header for header in headers[:-1] if header[1]), *event_headers])


def check_for_debezium(row: OutboxRow) -> None:
    """Raises InvalidEvent for an event that Debezium cannot publish: a delayed event, or one whose schema must be
    registered."""
    if row.deliver_at is not None or row.delay_s is not None:
        name = "delay" if row.deliver_at is None else "deliver_at"
        raise InvalidEvent(
            f"{name}: Debezium publishes each event as soon as it is committed, so events cannot be delayed; leave {name}= "
            "out, or add the event from a job when it is due"
        )
    if row.headers and row.headers[-1][0] == SUBJECT:
        raise InvalidEvent(
            f"{row.type} has codec=, but Debezium does not register its schema as a relay does; leave codec= out, or publish "
            f"with a relay"
        )
