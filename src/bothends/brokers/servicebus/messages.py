"""Turns records into messages and back, and sends them.

Headers are application properties with text values, since the service takes no binary ones. A prefix marks each exception.
"""

import base64
import contextlib
import hashlib
import json
import re
import time
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

from azure.servicebus import ServiceBusMessage, ServiceBusReceivedMessage, ServiceBusSender
from azure.servicebus.amqp import AmqpMessageBodyType

from bothends.brokers.contract import Outgoing, Partition
from bothends.brokers.queue.contract import EncodedMessage, digest_of
from bothends.brokers.servicebus.namespace import Namespace, topic_name, translated
from bothends.brokers.servicebus.sdk import ANSWER_S, allow_slow_writes, open_within
from bothends.errors import Blame, PublishError
from bothends.message import Record, RecordPosition

_PREFIX = "bothends-"
_LAYOUT, _KEY, _TOMBSTONE = "bothends-layout", "bothends-key", "bothends-tombstone"
_BASE64, _ESCAPED = "bothends-base64-", "bothends-own-"
_AGAIN = re.compile(r"bothends-again-\d+-(.*)", re.DOTALL)
_CLOUD_EVENTS = re.compile(r"(?:cloudevents[_:]|ce-)(.+)", re.IGNORECASE)
_SHORT = re.compile(rb"[!-~]([ -~]{0,126}[!-~])?")
"""Matches the values that are certainly valid as a session id, or as another of the service's own properties."""
_ATTRIBUTES = (("subject", "ce_type"), ("content_type", "content-type"), ("correlation_id", "ce_correlationid"))
_PROPERTY_MAX, _PROPERTIES_MAX = 32_000, 62_000
_FIELD_BYTES, _MESSAGE_BYTES = 10, 300
"""Upper bounds for the bytes that AMQP adds to one property, and to one message with its ids."""
_SLACK_BYTES = 5_000
"""The service allows this much more than ``message_bytes``, which is what an event may have."""
_IDLE_S = 120.0
"""The service ends a connection after 240 silent seconds."""


def encode(message_bytes: int, record: Outgoing) -> EncodedMessage:
    digest, key = digest_of(record), record.key
    values: dict[str, bytes] = {_LAYOUT: b"1"} | ({_TOMBSTONE: b"true"} if record.value is None else {})
    if key is None:
        session = f"{_PREFIX}no-key-{digest[0]}"
    elif _SHORT.fullmatch(key) and not key.startswith(_PREFIX.encode()):
        session = key.decode()
    else:
        session, values[_KEY] = _PREFIX + hashlib.sha256(key).hexdigest(), key
    for name, value in record.headers:
        name = _ESCAPED + name if name.startswith(_PREFIX) else name
        values[f"{_PREFIX}again-{len(values):06}-{name}" if name in values else name] = value
    properties: dict[Any, Any] = dict(_text(name, value) for name, value in values.items())
    known: dict[str, Any] = {
        field: values[name].decode() for field, name in _ATTRIBUTES if _SHORT.fullmatch(values.get(name, b""))
    }
    sizes = [len(name.encode()) + len(text.encode()) + _FIELD_BYTES for name, text in (properties | known).items()]
    size = len(record.value or b"") + sum(sizes) + _MESSAGE_BYTES
    if size > message_bytes + _SLACK_BYTES or max(sizes) > _PROPERTY_MAX or sum(sizes) > _PROPERTIES_MAX:
        raise PublishError(
            f"the message has {size} bytes, {sum(sizes)} of them in headers; Service Bus allows {message_bytes} in total, "
            f"{_PROPERTIES_MAX} in headers and {_PROPERTY_MAX} in one header; store the data elsewhere, and send its address",
            blame=Blame.MESSAGE,
            reason="too_large",
        )
    known |= {"session_id": session, "message_id": digest}
    return EncodedMessage(ServiceBusMessage(record.value or b"", application_properties=properties, **known), size)


def _text(name: str, value: bytes) -> tuple[str, str]:
    try:
        return name, value.decode()
    except UnicodeDecodeError:
        return _BASE64 + name, base64.b64encode(value).decode()


def _bytes(value: object) -> bytes:
    return value if isinstance(value, bytes) else str(value).encode(errors="replace")


def _plain(value: Any) -> Any:
    """Converts a decoded AMQP value for JSON, by turning its bytes into text. The SDK returns all AMQP strings as bytes."""
    if isinstance(value, dict):
        return {str(_plain(name)): _plain(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [_plain(item) for item in value]
    return value.decode(errors="replace") if isinstance(value, bytes) else value


def _body(message: ServiceBusReceivedMessage) -> bytes:
    """Returns a received message's body as bytes. An AMQP value or sequence that is not text is encoded as JSON."""
    body = message.body
    if body is None or isinstance(body, bytes | str):
        return _bytes(body or b"")
    if message.body_type == AmqpMessageBodyType.DATA:
        return b"".join(body)
    return json.dumps(_plain(list(body) if message.body_type == AmqpMessageBodyType.SEQUENCE else body), default=str).encode()


def record_of(partition: Partition, log: str, message: ServiceBusReceivedMessage) -> Record:
    properties: dict[str, bytes] = {}
    for raw_name, value in (message.application_properties or {}).items():
        name = _bytes(raw_name).decode(errors="surrogateescape")
        if name.startswith(_BASE64):
            with contextlib.suppress(ValueError):  # then another program has used the prefix, and the header stays as it is
                name, value = name.removeprefix(_BASE64), base64.b64decode(_bytes(value), validate=True)
        if isinstance(value, int) and name.lower().endswith("time") and _CLOUD_EVENTS.fullmatch(name):
            with contextlib.suppress(ValueError, OverflowError, OSError):  # an AMQP timestamp, unless it is out of range
                value = datetime.fromtimestamp(value / 1000, UTC).isoformat()
        if value is not None:
            properties[name] = _bytes(value)
    by_bothends, key, tombstone = properties.pop(_LAYOUT, None), properties.pop(_KEY, None), properties.pop(_TOMBSTONE, None)
    session = _bytes(message.session_id or b"")
    if key is None and session and not (by_bothends and session.startswith(_PREFIX.encode())):
        key = session
    if not by_bothends:
        properties = _envelope(partition.topic, message, properties) | properties
    again = {name: match[1] for name in sorted(properties) if (match := _AGAIN.fullmatch(name))}
    headers = [(name.removeprefix(_ESCAPED), value) for name, value in properties.items() if name not in again]
    headers += [(original.removeprefix(_ESCAPED), properties[name]) for name, original in again.items()]
    at = message.enqueued_time_utc
    return Record(
        RecordPosition(*partition, message.sequence_number or 0),
        key,
        None if tombstone else _body(message),
        headers,
        int(at.timestamp() * 1000) if at else -1,
        log,
    )


def _envelope(topic: str, message: ServiceBusReceivedMessage, properties: Mapping[str, bytes]) -> dict[str, bytes]:
    """Returns the headers that consumers need: from another producer's CloudEvents attributes, else from its properties."""
    headers = {name: getattr(message, field) for field, name in (*_ATTRIBUTES, ("message_id", "ce_id"))} | {"ce_source": topic}
    for name, value in properties.items():
        if match := _CLOUD_EVENTS.fullmatch(name):
            headers["content-type" if match[1].lower() == "datacontenttype" else f"ce_{match[1].lower()}"] = value
    return {name: _bytes(value) for name, value in headers.items() if value}


class ServiceBusBatchSender:
    """Publishes messages to Service Bus topics. Implements ``Sender``. The service stores a batch completely or not at
    all."""

    def __init__(self, namespace: Namespace) -> None:
        self._client = namespace.client(ANSWER_S)
        self._senders: dict[str, tuple[ServiceBusSender, float]] = {}

    def send(self, topic: str, messages: Sequence[Any]) -> Mapping[int, PublishError]:
        sender, used_s = self._senders.pop(topic, (None, 0.0))
        with translated(topic), contextlib.ExitStack() as after_failure:
            if sender is not None and time.monotonic() > used_s + _IDLE_S:
                sender.close()
                sender = None
            # Without keep_alive, the SDK starts no thread that would read from this connection.
            sender = sender or self._client.get_topic_sender(topic_name(topic), keep_alive=0)
            after_failure.callback(sender.close)
            open_within(ANSWER_S, sender)
            allow_slow_writes(sender)
            sender.send_messages(messages[0] if len(messages) == 1 else list(messages), timeout=ANSWER_S)
            after_failure.pop_all()
        self._senders[topic] = sender, time.monotonic()
        return {}

    def close(self) -> None:
        self._client.close()
