"""Reads CloudEvents 1.0 from broker records, in binary and structured mode, with the header names of the Kafka protocol
binding.

``from_record`` accepts whatever can be understood, and never lets a header stop a consumer. A value that is not valid text
stays in ``Message.headers`` as raw bytes, and only a missing id, source or type makes a record ``Undecodable``. The headers
that relays send are made in ``engine/relay/records.py``.
"""

import base64
import re
from codecs import BOM_UTF8
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

import msgspec

from bothends.errors import Undecodable
from bothends.message import Headers, Message, Record

STRUCTURED = "application/cloudevents"
ATTRIBUTE_MAX = 1_024
"""The most bytes in an attribute. A longer value stays among the headers. The limit exists because ids become part of index
entries."""

ATTRIBUTES = ("subject", "correlationid", "causationid", "traceparent")
"""Attributes that the outbox keeps together in one column."""

_KNOWN_NAMES = ("specversion", "id", "source", "type", "time", "partitionkey", "dataversion", *ATTRIBUTES)
_KNOWN = {"content-type": "datacontenttype", **{f"ce_{name}": name for name in _KNOWN_NAMES}}
_FORBIDDEN = re.compile("[\x00-\x1f\x7f-\x9f\ud800-\udfff]")
_INTEGER = re.compile(r"[1-9][0-9]{0,8}")

_pack_json = msgspec.json.Encoder().encode
_pack_msgpack = msgspec.msgpack.Encoder().encode
_attributes = msgspec.json.Decoder(dict[str, str])
_headers = msgspec.msgpack.Decoder(list[tuple[str, bytes]])


def is_text(value: str) -> bool:
    """Whether CloudEvents allows ``value`` as an attribute: no control characters, no surrogates."""
    return value.isprintable() or _FORBIDDEN.search(value) is None


def is_name(value: str, most: int = ATTRIBUTE_MAX) -> bool:
    """Returns whether ``value`` can be an event's id, source or type: text of 1 to ``most`` bytes. Two such values fit into one
    database index entry."""
    return is_text(value) and 0 < len(value.encode()) <= most


def pack_attributes(attributes: Mapping[str, str]) -> str | None:
    """Encodes CloudEvents attributes as JSON for the column ``attributes``. Returns None if there are none."""
    return _pack_json(attributes).decode() if attributes else None


def unpack_attributes(column: str | None) -> dict[str, str]:
    return _attributes.decode(column) if column else {}


def pack_headers(headers: Headers) -> bytes | None:
    """Encodes headers for the column ``headers``, as MessagePack of [[name, value], ...]. Returns None if there are none."""
    return _pack_msgpack(headers) if headers else None


def unpack_headers(column: bytes | None) -> list[tuple[str, bytes]]:
    return _headers.decode(column) if column else []


def from_record(record: Record) -> Message:
    """Decodes a broker record as a CloudEvent, in binary or structured mode. ``Message.key`` is the record's key, whatever the
    headers say.

    Raises ``Undecodable`` with reason ``no_id`` if there is no id, and with ``undecodable`` for a missing source or type, batch
    mode, an unknown format or a broken structured event.
    """
    attributes: dict[str, str] = {}
    rest: list[tuple[str, bytes]] = []
    for header in record.headers:
        name, value = header
        attribute = _KNOWN.get(name) or _attribute_name(name)
        if attribute is not None and len(value) <= ATTRIBUTE_MAX:
            try:
                text = value.decode()
            except UnicodeDecodeError:
                rest.append(header)
                continue
            if text.isprintable() or is_text(text):
                attributes[attribute] = text
                continue
        rest.append(header)
    content_type = attributes.get("datacontenttype", "")
    if _is_structured(content_type):
        return _structured(record, content_type)
    return _message(record, attributes, rest, record.value)


def _attribute_name(header: str) -> str | None:
    """Returns the name of the CloudEvents attribute that a header carries, or None for one of the event's own headers."""
    name = header.lower()
    if name.startswith("ce_"):
        return name[3:] or None
    return "datacontenttype" if name == "content-type" else None


@lru_cache(maxsize=64)
def _is_structured(content_type: str) -> bool:
    return content_type.lower().startswith(STRUCTURED)


@lru_cache(maxsize=64)
def _version(text: str) -> int | None:
    return int(text) if _INTEGER.fullmatch(text) else None


def _message(record: Record, attributes: dict[str, str], headers: Headers, body: bytes | None) -> Message:
    take = attributes.pop
    specversion = take("specversion", "1.0")
    if specversion[:2] != "1.":
        raise Undecodable(f"{_place(record)}: CloudEvents {specversion[:20]!r} is not supported, only 1.x")
    if "partitionkey" in attributes and attributes["partitionkey"].encode() == record.key:
        del attributes["partitionkey"]
    version = _version(attributes.get("dataversion", ""))
    if version is not None:
        del attributes["dataversion"]
    topic, partition, offset = record.origin
    # The arguments are positional, because with so many keywords Python would build a dict first.
    return Message(
        take("id", "") or _missing(record, "id", "no_id"),
        take("source", "") or _missing(record, "source"),
        take("type", "") or _missing(record, "type"),
        record.key,
        headers,
        body,
        take("time", None),
        take("subject", None),
        take("datacontenttype", None),
        version,
        take("correlationid", None),
        take("causationid", None),
        take("traceparent", None),
        attributes,
        topic,
        partition,
        offset,
        record.log,
    )


def _missing(record: Record, name: str, reason: str = "undecodable") -> str:
    other = (" or, on RabbitMQ, the property message_id") if name == "id" else ""
    raise Undecodable(
        f"{_place(record)} has no CloudEvents {name} (header ce_{name}{other}, 1 to {ATTRIBUTE_MAX} bytes of UTF-8 without "
        f"control characters); for records of another format declare consumer(format=ForeignJson(...))",
        reason=reason,
    )


def _place(record: Record) -> str:
    return f"record {record.origin.topic}:{record.origin.partition}:{record.origin.offset}"


_structured_event = msgspec.json.Decoder(dict[str, msgspec.Raw])


def _structured(record: Record, content_type: str) -> Message:
    media_type = content_type.split(";", 1)[0].strip().lower()
    if media_type.startswith("application/cloudevents-batch"):
        raise Undecodable(f"{_place(record)}: CloudEvents batch mode is not accepted; send one event per record")
    if media_type != "application/cloudevents+json":
        raise Undecodable(f"{_place(record)}: the event format {media_type[:60]!r} is not supported, only JSON")
    if record.value is None:
        raise Undecodable(f"{_place(record)}: structured mode without a value", reason="no_id")
    try:
        members = _structured_event.decode(record.value.removeprefix(BOM_UTF8))
        data, data_base64 = members.pop("data", None), members.pop("data_base64", None)
        attributes = {name: text for name, raw in members.items() if (text := _member(name, raw)) is not None}
        body = _data(data, data_base64, attributes)
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise Undecodable(f"{_place(record)}: broken structured event: {error}") from error
    headers = [(name, value) for name, value in record.headers if name.lower() != "content-type"]
    return _message(record, attributes, headers, body)


def _member(name: str, raw: msgspec.Raw) -> str | None:
    """Converts an attribute of a structured CloudEvent to text. Strings, integers and booleans are allowed, and null means
    absent. Raises ValueError for anything else."""
    value: Any = msgspec.json.decode(raw)
    if value is None:
        return None
    if isinstance(value, str):
        if not is_text(value) or len(value.encode()) > ATTRIBUTE_MAX:
            raise ValueError(f"{name} contains control characters or has more than {ATTRIBUTE_MAX} bytes")
        return value
    if isinstance(value, (bool, int)):
        return bytes(raw).decode()
    raise ValueError(f"{name} must be a string, an integer or a boolean")


def _data(data: msgspec.Raw | None, data_base64: msgspec.Raw | None, attributes: dict[str, str]) -> bytes | None:
    if data_base64 is not None:
        if data is not None:
            raise ValueError("data and data_base64 cannot be used together")
        return base64.b64decode(msgspec.json.decode(data_base64, type=str), validate=True)
    if data is None:
        return None
    raw = bytes(data)
    media_type = attributes.setdefault("datacontenttype", "application/json").split(";", 1)[0].strip().lower()
    if raw.startswith(b'"') and not (media_type.endswith(("/json", "+json"))):
        return msgspec.json.decode(raw, type=str).encode()
    return raw


def carrier_of(message: Message | None) -> dict[str, str]:
    """Returns a message's trace context, ``traceparent`` and ``tracestate``. Takes it from the CloudEvents attributes, or else
    from the plain headers that other libraries write."""
    if message is None:
        return {}
    if message.traceparent is not None:
        return {"traceparent": message.traceparent, "tracestate": message.extensions.get("tracestate", "")}
    return {name: value.decode(errors="replace") for name, value in message.headers if name in ("traceparent", "tracestate")}
