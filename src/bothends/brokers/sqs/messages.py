"""Turns records into entries of SNS, and messages of SQS into records.

A raw subscription drops a message with more than ten attributes, and tracing libraries add their own. So key and headers travel
together in the attribute ``bothends``, and four headers have a copy beside it, for filters and other programs.
"""

import hashlib
import json
import re
from base64 import b64encode
from collections.abc import Mapping
from typing import Any, Literal

import msgspec

from bothends.brokers.contract import Outgoing, Partition
from bothends.brokers.queue.contract import EncodedMessage, digest_of, offset_of
from bothends.errors import Blame, PublishError
from bothends.message import Record, RecordPosition

BYTES_MAX = 262_144
"""The most bytes of bodies and attributes, both in one message and in one request."""
_PACKED = "bothends"
_COPIED = ("ce_id", "ce_source", "ce_type", "content-type")
_COPY_MAX = 1024
_NO_TEXT = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]")
"""Characters that SQS refuses."""
_NO_ATTRIBUTE = re.compile("[\x00-\x1f\x7f-\x9f\ufffe-\U0010ffff]")
"""Characters that stay out of attributes. SNS refuses those above U+FFFF, and promises nothing for control characters."""
_GROUP_ID = re.compile(rb"[!-~]{1,128}")
_CLOUD_EVENTS = re.compile(r"(?:cloudevents[_:]|ce[-_])(.+)", re.IGNORECASE)
_PLAIN = {"type": "ce_type", "contentType": "content-type"}
"""Attributes of other programs that stand in for missing headers."""


class _Base64Value(msgspec.Struct):
    base64: bytes


class _SqsKeyAndHeadersAttribute(msgspec.Struct):
    headers: list[tuple[str, str | _Base64Value]]
    key: str | _Base64Value | None = None
    body: Literal["text", "base64", "empty", "none"] = "text"


class _SnsMessageAttribute(msgspec.Struct, rename="pascal"):
    type: str
    value: str


class _SnsEnvelope(msgspec.Struct, rename="pascal"):
    """The JSON envelope that SNS puts around a message if the subscription has no raw delivery."""

    type: Literal["Notification"]
    topic_arn: str
    message_id: str
    message: str
    message_attributes: dict[str, _SnsMessageAttribute] = {}


class _StructuredCloudEvent(msgspec.Struct):
    specversion: str
    id: str
    source: str
    type: str


_UNREADABLE = (msgspec.DecodeError, ValueError, RecursionError)


def _text(value: bytes) -> str | None:
    try:
        text = value.decode()
    except UnicodeDecodeError:
        return None
    return None if _NO_TEXT.search(text) else text


def _packed(value: bytes) -> str | dict[str, str]:
    """Returns a value as text if it is safe in an SNS attribute, or else as base64. JSON escapes would need more space than the
    outbox's ``add`` allows for."""
    if (text := _text(value)) is None or _NO_ATTRIBUTE.search(text):
        return {"base64": b64encode(value).decode()}
    return text


def encode(record: Outgoing) -> EncodedMessage:
    """Returns an entry of PublishBatch without its id. Raises PublishError (MESSAGE) if SNS cannot carry the record."""
    try:
        digest = digest_of(record)
    except UnicodeEncodeError as error:
        raise PublishError(f"a header name is not valid UTF-8: {error}", blame=Blame.MESSAGE, reason="header") from error
    packed: dict[str, Any] = {"headers": [(name, _packed(value)) for name, value in record.headers]}
    if record.key is not None:
        packed["key"] = _packed(record.key)
    if not record.value:  # SNS takes no empty body
        body, packed["body"] = "-", "none" if record.value is None else "empty"
    elif (text := _text(record.value)) is None or text.isspace():
        body, packed["body"] = b64encode(record.value).decode(), "base64"
    else:
        body = text
    attributes = {
        name: copy
        for name, value in record.headers
        if name in _COPIED and len(value) <= _COPY_MAX and isinstance(copy := _packed(value), str) and copy.strip()
    }
    packed_json = json.dumps(packed, ensure_ascii=False, separators=(",", ":"))
    attributes[_PACKED] = _NO_ATTRIBUTE.sub(lambda match: json.dumps(match[0])[1:-1], packed_json)
    size = len(body.encode()) + sum(len(name) + len("String") + len(value.encode()) for name, value in attributes.items())
    if size > BYTES_MAX:
        raise PublishError(
            f"topic {record.topic!r}: body and attributes have {size} bytes, but SNS allows at most {BYTES_MAX}; store the "
            "data elsewhere and send its address",
            blame=Blame.MESSAGE,
            reason="too_large",
        )
    return EncodedMessage(
        {
            "Message": body,
            "MessageGroupId": digest if record.key is None else _group_id(record.key),
            "MessageDeduplicationId": digest,
            "MessageAttributes": {name: {"DataType": "String", "StringValue": value} for name, value in attributes.items()},
        },
        size,
    )


def _group_id(key: bytes) -> str:
    return key.decode() if _GROUP_ID.fullmatch(key) else hashlib.sha256(key).hexdigest()


def _bytes(value: str | bytes | _Base64Value) -> bytes:
    if isinstance(value, _Base64Value):
        return value.base64
    return value if isinstance(value, bytes) else value.encode("utf-8", "surrogatepass")


def _from_base64(text: str | bytes) -> bytes:
    return msgspec.convert(text if isinstance(text, str) else text.decode(), bytes)


def record_of(partition: Partition, message: Mapping[str, Any]) -> Record:
    """Converts an SQS message into a record. It never raises because of the content: a message that is not understood is
    delivered as it is."""
    system, body, message_id = message.get("Attributes", {}), _bytes(message.get("Body", "")), message["MessageId"]
    origin = RecordPosition(*partition, offset_of(message_id))
    attributes = {
        name: _bytes(value.get("StringValue") or value.get("BinaryValue") or b"")
        for name, value in message.get("MessageAttributes", {}).items()
    }
    sent_ms = int(system.get("SentTimestamp", -1))
    if _PACKED not in attributes and (inner := _unwrapped(body)) is not None:
        message_id, body, attributes = inner
    if _PACKED in attributes and (unpacked := _unpacked(attributes[_PACKED], body)) is not None:
        return Record(origin, *unpacked, sent_ms)
    headers = _foreign_headers(attributes, body, message_id, partition.topic)
    key = headers.get("ce_partitionkey", system.get("MessageGroupId"))
    return Record(origin, None if key is None else _bytes(key), body, list(headers.items()), sent_ms)


def _unwrapped(body: bytes) -> tuple[str, bytes, dict[str, bytes]] | None:
    """Returns id, body and attributes if ``body`` is a notification of SNS."""
    try:
        notification = msgspec.json.decode(body, type=_SnsEnvelope)
        attributes = {
            name: _from_base64(attribute.value) if attribute.type.startswith("Binary") else _bytes(attribute.value)
            for name, attribute in notification.message_attributes.items()
        }
        return notification.message_id, _bytes(notification.message), attributes
    except _UNREADABLE:
        return None


def _unpacked(attribute: bytes, body: bytes) -> tuple[bytes | None, bytes | None, list[tuple[str, bytes]]] | None:
    """Returns key, value and headers, or None if bothends has not written the attribute."""
    try:
        packed = msgspec.json.decode(attribute, type=_SqsKeyAndHeadersAttribute)
        value = _from_base64(body) if packed.body == "base64" else {"text": body, "empty": b"", "none": None}[packed.body]
    except _UNREADABLE:
        return None
    return None if packed.key is None else _bytes(packed.key), value, [(name, _bytes(data)) for name, data in packed.headers]


def _foreign_headers(attributes: Mapping[str, bytes], body: bytes, message_id: str, topic: str) -> dict[str, bytes]:
    """Returns the attributes of another program's message, with the headers that make it an event if it has a type."""
    headers: dict[str, bytes] = {}
    for name, value in attributes.items():
        known = f"ce_{match[1].lower()}" if (match := _CLOUD_EVENTS.fullmatch(name)) else name
        known = "content-type" if known.lower() in ("ce_datacontenttype", "content-type") else known
        headers[name if known in attributes else known] = value
    if "ce_type" not in headers and _is_structured(body):
        return headers | {"content-type": b"application/cloudevents+json"}
    if "ce_type" in headers or "type" in headers:
        plain = {header: headers[name] for name, header in _PLAIN.items() if name in headers}
        for header, value in ({"ce_id": _bytes(message_id), "ce_source": topic.encode()} | plain).items():
            headers.setdefault(header, value)
    return headers


def _is_structured(body: bytes) -> bool:
    try:
        msgspec.json.decode(body, type=_StructuredCloudEvent)
    except _UNREADABLE:
        return False
    return True
