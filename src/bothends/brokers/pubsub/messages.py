"""Turns records into Pub/Sub messages and back, and publishes them.

The body is the data, and headers are attributes, with ``ce-`` for ``ce_`` as in CloudEvents' binding for Pub/Sub. Attributes
are short texts without order. So the attribute ``bothends`` lists the headers, with the values of those that cannot be
attributes. It is JSON, and goes on in ``bothends-1``, ``bothends-2``...
"""

import hashlib
import json
import re
from collections.abc import Mapping, Sequence
from itertools import takewhile
from typing import Any

import msgspec
from google.pubsub_v1 import PublishRequest, PubsubMessage

from bothends.base.codecs.cloudevents import STRUCTURED
from bothends.brokers.contract import Outgoing, Partition
from bothends.brokers.log.log import not_sent
from bothends.brokers.pubsub.client import CALL_S, PubSubClient
from bothends.brokers.queue.contract import EncodedMessage, offset_of
from bothends.errors import Blame, PublishError
from bothends.message import Record, RecordPosition

REQUEST_BYTES = 9_990_000
"""Bytes that the messages of one request may have, out of Pub/Sub's 10 MB."""
_TEXT_BYTES = 1_024
"""The most bytes of an attribute's value, and of an ordering key."""
_PARTS = ("bothends", *(f"bothends-{number}" for number in range(1, 68)))
_PLAIN_MAX = 100 - len(_PARTS)
"""The most headers that are sent as attributes of their own."""
_PLAIN_NAME = re.compile(r"(?!(?i:goog)|ce-|bothends(-\d+)?$)[!-~]{1,256}")
_HASHED = "bothends-sha256-"
_Message = PubsubMessage.pb()
_SLOWEST_BYTES_S = 500_000
"""The upload rate that a request's timeout allows for: half of what Pub/Sub accepts for one ordering key."""


class _PubSubHeaderLayout(msgspec.Struct, omit_defaults=True, forbid_unknown_fields=True):
    headers: list[str | tuple[str, bytes]]
    """The name of an attribute, or a header's name with its value."""
    key: bytes | None = None
    """The record's key. It is set only if the ordering key is a hash of it."""
    tombstone: bool = False


_layouts = msgspec.json.Decoder(_PubSubHeaderLayout)


def _text(value: bytes) -> str:
    """Decodes a value for use as an attribute or ordering key. Returns an empty string if it is too long or not UTF-8."""
    try:
        return value.decode() if len(value) <= _TEXT_BYTES else ""
    except UnicodeDecodeError:
        return ""


def encode(record: Outgoing) -> EncodedMessage:
    layout = _PubSubHeaderLayout([], tombstone=record.value is None)
    attributes: dict[str, str] = {}
    for name, value in record.headers:
        attribute = f"ce-{name[3:]}" if name.startswith("ce_") else name
        if (
            attribute not in attributes
            and len(attributes) < _PLAIN_MAX
            and _PLAIN_NAME.fullmatch(name)
            and (text := _text(value))
        ):
            attributes[attribute] = text
            layout.headers.append(attribute)
        elif re.search("[\ud800-\udfff]", name):
            raise PublishError(f"the header name {name[:40]!r} is not valid UTF-8", blame=Blame.MESSAGE, reason="header")
        else:
            layout.headers.append((name, value))
    ordering_key = _text(record.key or b"")
    if record.key is not None and (not ordering_key or ordering_key.startswith(_HASHED)):
        ordering_key, layout.key = _HASHED + hashlib.sha256(record.key).hexdigest(), record.key
    listed = json.dumps(msgspec.to_builtins(layout), separators=(",", ":"))  # ASCII, so it can be cut anywhere
    if len(listed) > len(_PARTS) * _TEXT_BYTES:
        raise PublishError(
            f"key and headers need {len(listed)} bytes of attributes, but Pub/Sub allows at most {len(_PARTS) * _TEXT_BYTES}",
            blame=Blame.MESSAGE,
            reason="too_large",
        )
    attributes |= {_PARTS[at // _TEXT_BYTES]: listed[at : at + _TEXT_BYTES] for at in range(0, len(listed), _TEXT_BYTES)}
    message = _Message(data=record.value or b"", attributes=attributes, ordering_key=ordering_key)
    if (size := message.ByteSize() + 5) > REQUEST_BYTES:  # with its tag and length in the request
        raise PublishError(
            f"a message has {size} bytes, but Pub/Sub allows at most {REQUEST_BYTES}", blame=Blame.MESSAGE, reason="too_large"
        )
    return EncodedMessage(message, size)


def record_of(message: Any, partition: Partition, log: str) -> Record:
    attributes: dict[str, str] = dict(message.attributes)
    key = message.ordering_key.encode() or None
    parts = list(takewhile(attributes.__contains__, _PARTS))
    try:
        layout = _layouts.decode("".join(attributes[part] for part in parts))
    except msgspec.DecodeError:  # the message comes from another program
        layout = _PubSubHeaderLayout([])
        headers = _foreign(attributes, message.message_id, partition.topic)
        key = key or dict(headers).get("ce_partitionkey")
    else:
        for part in parts:
            del attributes[part]
        headers = [
            _header(header, attributes.pop(header)) if isinstance(header, str) else header
            for header in layout.headers
            if not isinstance(header, str) or header in attributes
        ]
        headers += [_header(*added) for added in sorted(attributes.items())]
    return Record(
        RecordPosition(*partition, offset_of(message.message_id)),
        key if layout.key is None else layout.key,
        None if layout.tombstone else message.data,
        headers,
        message.publish_time.ToMilliseconds() or -1,
        log,
    )


def _header(attribute: str, value: str) -> tuple[str, bytes]:
    return f"ce_{attribute[3:]}" if attribute.startswith("ce-") else attribute, value.encode()


def _foreign(attributes: Mapping[str, str], message_id: str, topic: str) -> list[tuple[str, bytes]]:
    """Returns the headers of another program's message, and completes its envelope."""
    headers = dict(
        _header(name.lower() if name.lower().startswith(("ce-", "ce_", "content-type")) else name, value)
        for name, value in sorted(attributes.items())
    )
    if "ce_datacontenttype" in headers:
        headers.setdefault("content-type", headers.pop("ce_datacontenttype"))
    if not headers.get("content-type", b"").lower().startswith(STRUCTURED.encode()):
        event_type = attributes.get("type") or attributes.get("eventType") or topic
        for name, value in (("ce_id", message_id), ("ce_source", topic), ("ce_type", event_type)):
            headers.setdefault(name, value.encode())
    return list(headers.items())


class PubSubSender:
    """Publishes messages to Pub/Sub topics. Implements ``Sender``.

    It uses plain requests. Only the SDK's batching client pauses a key after a failure, so no key has to be resumed.
    """

    def __init__(self, client: PubSubClient) -> None:
        self._client = client

    def send(self, topic: str, messages: Sequence[Any]) -> Mapping[int, PublishError]:
        """Publishes the messages, and returns the errors of the unconfirmed ones by index. One message that breaks the topic's
        schema fails the whole request, so the request is halved until that message is found."""
        path, start, count = self._client.target.topic(topic), 0, len(messages)
        while chunk := messages[start : start + count]:
            try:
                self._publish(path, chunk)
                start += len(chunk)
            except PublishError as error:
                if error.blame is not Blame.MESSAGE:
                    return dict.fromkeys(range(start, len(messages)), error)
                if len(chunk) == 1:
                    return {start: error} | dict.fromkeys(range(start + 1, len(messages)), not_sent(error))
                count = len(chunk) // 2
        return {}

    def _publish(self, path: str, messages: Sequence[Any]) -> None:
        request = PublishRequest.pb()(topic=path, messages=messages)
        timeout_s = CALL_S + request.ByteSize() / _SLOWEST_BYTES_S
        answer = self._client.call("publish", path, PublishRequest.wrap(request), timeout_s)
        if len(answer.message_ids) != len(messages):
            raise PublishError(
                f"{path} has confirmed {len(answer.message_ids)} of {len(messages)} messages",
                blame=Blame.BROKER,
                reason="unavailable",
            )

    def close(self) -> None:
        self._client.close()
