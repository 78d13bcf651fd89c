"""Turns records into AMQP messages and back.

Header values are sent as text if they are UTF-8, so that other programs can read them, and as bytes otherwise. RabbitMQ sorts
headers by name and keeps only one value per name, so further values of a name are sent under other names.
"""

from __future__ import annotations

import re
import time
from datetime import datetime
from typing import Any

import pika

from bothends.base.codecs.requests import REPLY_QUEUE, REPLY_TO, REQUEST_ID, TO_QUEUES, is_reply_topic
from bothends.brokers.contract import Outgoing, Partition
from bothends.errors import Blame, PublishError
from bothends.message import Record, RecordPosition

PARTITION = "bothends-partition"
"""Header with the number of the partition. Messages of other producers do not have it, and go to partition 0."""
OFFSET, STAMP = "x-stream-offset", "timestamp_in_ms"
KEY, _TOMBSTONE = "bothends-key", "bothends-tombstone"
_ESCAPED = "bothends-own-"
"""Prefix for headers whose name is a command to the server or a name that bothends uses itself."""
_AGAIN = "bothends-again-"
"""Prefix for a further value of a header; its number and the header's name follow."""
_AGAIN_NAME = re.compile(rf"{_AGAIN}\d+-(.*)", re.DOTALL)
_CLOUD_EVENTS = re.compile(r"(?:cloudevents[_:]|ce-)(.+)", re.IGNORECASE)
"""Headers with the CloudEvents attributes of other producers."""
YEAR_10000_MS = 253_402_300_800_000
COMMANDS = frozenset(
    {
        "CC",
        "BCC",
        OFFSET,
        STAMP,
        "x-death",
        "x-exchange",
        "x-routing-key",
        "x-cc",
        "x-basic-type",
        "x-basic-delivery-mode",
        "x-basic-expiration",
        "x-amqp-1.0-properties",
        "x-amqp-1.0-app-properties",
        "x-amqp-1.0-message-annotations",
    }
)
"""Headers that the server obeys, drops or decodes. It closes the connection at one that it cannot decode."""
_SHORT_MAX = 255
"""Bytes that a property, the routing key or a header's name may have."""
_HEADERS_MAX = 120_000
"""Bytes that key and headers may have together. All properties of a message travel in one frame."""
_FIELD_BYTES = 6
_PROPERTIES_MAX = 131_072 - 20
"""Bytes that the properties may have in a frame of the default size. The server closes the connection at a larger frame."""
ATTRIBUTES = (
    ("message_id", "ce_id"),
    ("type", "ce_type"),
    ("app_id", "ce_source"),
    ("content_type", "content-type"),
    ("correlation_id", "ce_correlationid"),
)
"""AMQP properties for values that bothends sends in headers: RabbitMQ's console and other clients show them."""


def stream(topic: str, number: int) -> str:
    return f"{topic}-{number}"


def _text(value: bytes) -> str | bytes:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value


def _is_short(text: str) -> bool:
    return len(text) <= _SHORT_MAX // 4 or len(text.encode()) <= _SHORT_MAX  # a character has at most four bytes


def message_of(record: Outgoing, partition: int) -> tuple[str, str | bytes, bytes, pika.BasicProperties]:
    """Returns exchange, routing key, body and properties. The routing key is the event's type, so that queues can bind to
    types. Raises PublishError (MESSAGE) if RabbitMQ cannot carry the record."""
    now_ms = time.time_ns() // 1_000_000
    headers: dict[str, Any] = {PARTITION: partition, STAMP: now_ms}
    if record.key is not None:
        headers[KEY] = _text(record.key)
    if record.value is None:
        headers[_TOMBSTONE] = True
    size = len(record.key or b"")
    for name, value in record.headers:
        size += len(name) + len(value) + _FIELD_BYTES
        if not name.isascii() and any("\ud800" <= letter <= "\udfff" for letter in name):
            raise PublishError(
                f"the header name {name[:40]!r} is not UTF-8, which RabbitMQ needs; rename the header",
                blame=Blame.MESSAGE,
                reason="header",
            )
        if name in COMMANDS or name.startswith("bothends-"):
            name = _ESCAPED + name
        if name in headers:
            name = f"{_AGAIN}{len(headers):06}-{name}"
        if not _is_short(name):
            raise PublishError(
                f"the header name {name[:40]!r}... has more than {_SHORT_MAX} bytes, which is RabbitMQ's limit",
                blame=Blame.MESSAGE,
                reason="header",
            )
        headers[name] = _text(value)
    if size > _HEADERS_MAX:
        raise PublishError(
            f"key and headers have {size} bytes, but RabbitMQ allows at most {_HEADERS_MAX}",
            blame=Blame.MESSAGE,
            reason="too_large",
        )
    known: dict[str, Any] = {
        field: text for field, name in ATTRIBUTES if isinstance(text := headers.get(name), str) and _is_short(text)
    }
    if REPLY_TO in headers or REQUEST_ID in headers:
        known |= _request_properties(headers)
    properties = pika.BasicProperties(headers=headers, delivery_mode=2, timestamp=now_ms // 1000, **known)
    # So far ``size`` counts characters instead of bytes, and leaves out the prefixes of names. Near the limit, measure the
    # encoded size.
    if size + _SHORT_MAX * len(headers) > _HEADERS_MAX and (size := sum(map(len, properties.encode()))) > _PROPERTIES_MAX:
        raise PublishError(
            f"key and headers have {size} bytes when encoded, but RabbitMQ allows at most {_PROPERTIES_MAX}; send fewer "
            "headers",
            blame=Blame.MESSAGE,
            reason="too_large",
        )
    if record.topic == TO_QUEUES:
        return "", headers[REPLY_QUEUE], record.value or b"", properties
    return record.topic, known.get("type", ""), record.value or b"", properties


def _request_properties(headers: dict[str, Any]) -> dict[str, Any]:
    """Returns the AMQP properties by which other programs answer a request, or recognise a reply. Such programs send replies
    straight to a queue, so ``reply_to`` names the first stream of the reply topic."""
    properties = {"correlation_id": headers.get(REQUEST_ID, headers.get("ce_id"))}
    if isinstance(topic := headers.get(REPLY_TO), str) and is_reply_topic(topic):
        properties["reply_to"] = stream(topic, 0)
    return {name: value for name, value in properties.items() if value and len(_bytes(value)) <= _SHORT_MAX}


def _bytes(value: Any) -> bytes:
    return value if isinstance(value, bytes) else str(value).encode()


def _name(name: str | bytes) -> str:
    return (name if isinstance(name, str) else name.decode("utf-8", "surrogateescape")).removeprefix(_ESCAPED)


def record_of(
    partition: Partition, offset: int, properties: pika.BasicProperties, routing_key: str, body: bytes, log: str
) -> Record:
    raw_headers: dict[Any, Any] = dict(properties.headers or {})  # the connection's thread may still read them
    raw_headers.pop(OFFSET, None)
    stamp = raw_headers.pop(STAMP, None)
    by_bothends = raw_headers.pop(PARTITION, None) is not None
    key, tombstone = raw_headers.pop(KEY, None), raw_headers.pop(_TOMBSTONE, False)
    again = {name: match[1] for name in raw_headers if isinstance(name, str) and (match := _AGAIN_NAME.fullmatch(name))}
    if not by_bothends:
        raw_headers = {
            name: value for name, value in raw_headers.items() if value is not None or not _name(name).startswith("ce_")
        }
        attributes, known_as = _cloud_events_of(raw_headers), properties.type or routing_key
        if properties.message_id and _bytes(attributes.get("ce_type", known_as)) == _bytes(known_as):
            # Inboxes of earlier releases recorded this message under the id from its AMQP properties. With a different id it
            # would be handled twice.
            attributes = {name: value for name, value in attributes.items() if name not in ("ce_id", "ce_source")}
        raw_headers |= attributes
    headers = [(_name(name), _bytes(value)) for name, value in raw_headers.items() if name not in again]
    headers += [(_name(again[name]), _bytes(raw_headers[name])) for name in sorted(again)]
    if not by_bothends:
        headers += _attributes_of(partition.topic, properties, routing_key, raw_headers)
        key = raw_headers.get("ce_partitionkey") if key is None else key
    return Record(
        RecordPosition(*partition, offset),
        None if key is None else _bytes(key),
        None if tombstone else body,
        headers,
        _time_ms(stamp, properties.timestamp),
        log,
    )


def _time_ms(stamp: object, timestamp: int | None) -> int:
    """Returns when a message was sent, or -1. AMQP's ``timestamp`` is in seconds, but many producers write milliseconds."""
    for at_ms in (stamp, (timestamp or 0) * 1000, timestamp):
        if isinstance(at_ms, int) and 0 < at_ms < YEAR_10000_MS:
            return int(at_ms)
    return -1


def _cloud_events_of(raw_headers: dict[Any, Any]) -> dict[str, Any]:
    """Returns the CloudEvents attributes that another producer has sent under a different header prefix, renamed to the headers
    that bothends reads."""
    attributes = {}
    for name, value in raw_headers.items():
        if value is not None and (match := _CLOUD_EVENTS.fullmatch(_name(name))):
            attribute = match[1].lower()
            header_name = "content-type" if attribute == "datacontenttype" else f"ce_{attribute}"
            if header_name not in raw_headers:
                attributes[header_name] = value.isoformat() if isinstance(value, datetime) else value
    return attributes


def _attributes_of(
    topic: str, properties: pika.BasicProperties, routing_key: str, raw_headers: dict[Any, Any]
) -> list[tuple[str, bytes]]:
    """Returns the headers that bothends consumers need, from the AMQP properties of another producer's message."""
    attributes = {name: getattr(properties, field) for field, name in ATTRIBUTES}
    attributes["ce_type"] = attributes["ce_type"] or routing_key
    attributes["ce_source"] = attributes["ce_source"] or topic
    if properties.reply_to:
        attributes |= {REPLY_TO: b"queue:" + _bytes(properties.reply_to), REQUEST_ID: properties.correlation_id}
    return [(name, _bytes(value)) for name, value in attributes.items() if value and name not in raw_headers]
