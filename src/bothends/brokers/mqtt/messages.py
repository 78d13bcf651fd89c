"""Turns records into MQTT messages and back. Headers are user properties, which take only printable text."""

import random
import re
import time
import zlib
from base64 import b64decode, b64encode
from typing import NamedTuple

from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from bothends.base.events import queue_of
from bothends.brokers.contract import Outgoing, Partition
from bothends.brokers.log.log import RECORD_BYTES_MAX
from bothends.brokers.mqtt.connection import IncomingMqttMessage, properties_of
from bothends.brokers.queue.contract import EncodedMessage, digest_of, offset_of
from bothends.errors import Blame, PublishError
from bothends.message import Record, RecordPosition

_KEY, _TIME, _TOMBSTONE = "bothends-key", "bothends-time", "bothends-tombstone"
_KEY_64, _HEADER_64 = "bothends-key-base64", "bothends-header-base64"
_TEXT_MAX = 65_535
_FRAME_BYTES = 32
"""Bytes of a packet beside topic, payload and properties, with room for the partition's number."""
_ATTRIBUTE = re.compile(r"[a-z0-9]+")
_MILLISECONDS = re.compile(r"[0-9]{1,14}")


class EncodedMqttMessage(NamedTuple):
    spread: int
    """Modulo the number of partitions, this is the message's partition."""
    payload: bytes
    properties: Properties
    packet_bytes: int


def _text(value: bytes) -> str | None:
    text = value.decode("utf-8", "surrogateescape")
    return text if text.isprintable() else None


def _raw(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def encode(record: Outgoing) -> EncodedMessage:
    pairs, others, body = [(_TIME, str(time.time_ns() // 1_000_000))], {}, record.value or b""
    if record.key is not None:
        key = _text(record.key)
        pairs.append((_KEY_64, b64encode(record.key).decode()) if key is None else (_KEY, key))
    if record.value is None:
        pairs.append((_TOMBSTONE, "true"))
    for name, value in record.headers:
        if (text := _text(value)) is None or not name.isprintable() or name.startswith("bothends-"):
            pairs.append((_HEADER_64, (b64encode(_raw(name)) + b":" + b64encode(value)).decode()))
            continue
        pairs.append((name, text))
        if name == "content-type":
            others["ContentType"] = text
    sizes = [len(text.encode()) for pair in (*pairs, *others.items()) for text in pair]
    size = len(body) + len(record.topic) + sum(sizes) + 3 * len(sizes) + _FRAME_BYTES
    if max(sizes) > _TEXT_MAX:
        raise PublishError(
            f"the key or a header has {max(sizes)} bytes as text, but MQTT allows at most {_TEXT_MAX}",
            blame=Blame.MESSAGE,
            reason="too_large",
        )
    if size > RECORD_BYTES_MAX:
        raise PublishError(
            f"topic {record.topic!r}: a record has {size} bytes, but the limit is {RECORD_BYTES_MAX}",
            blame=Blame.MESSAGE,
            reason="too_large",
        )
    spread = random.getrandbits(32) if record.key is None else zlib.crc32(record.key)
    properties = properties_of(PacketTypes.PUBLISH, UserProperty=pairs, **others)
    return EncodedMessage(EncodedMqttMessage(spread, body, properties, size), size)


def _header(name: str, text: str) -> tuple[str, bytes]:
    """Converts an MQTT user property into a header, and decodes it if bothends encoded it in base64. An invalid encoding is
    returned unchanged."""
    try:
        if name == _KEY_64:
            return _KEY, b64decode(text, validate=True)
        if name == _HEADER_64:
            raw_name, value = (b64decode(part, validate=True) for part in text.split(":"))
            return raw_name.decode("utf-8", "surrogateescape"), value
    except ValueError:
        return name, text.encode()
    return name, text.encode()


def record_of(partition: Partition, message: IncomingMqttMessage) -> Record:
    pairs, properties = message.pairs, dict(message.pairs)
    headers = [_header(name, text) for name, text in pairs if name not in (_KEY, _KEY_64, _TIME, _TOMBSTONE)]
    key = next((_header(name, properties[name])[1] for name in (_KEY, _KEY_64) if name in properties), None)
    if _TIME not in properties:
        headers = _of_another_program(partition.topic, message, headers)
        key = dict(headers).get("ce_partitionkey") if key is None else key
        if key is None and queue_of(partition.topic) is not None:
            key = message.topic.encode()
    body = None if _TOMBSTONE in properties else message.payload
    if message.mid and (_TIME in properties or any(name == "ce_id" for name, _ in headers)):
        # A packet id stays the same on redelivery, but is later reused for other messages. Only an event id or a send time
        # tells those messages apart.
        offset = offset_of(f"{message.mid}:{properties.get(_TIME)}:{digest_of(Outgoing('', key, body, _hashable(pairs)))}")
    else:
        offset = random.SystemRandom().getrandbits(63)
    at_ms = int(properties[_TIME]) if _MILLISECONDS.fullmatch(properties.get(_TIME, "")) else -1
    return Record(RecordPosition(*partition, offset), key, body, headers, at_ms)


def _hashable(pairs: list[tuple[str, str]]) -> list[tuple[str, bytes]]:
    return [(name, text.encode()) for name, text in pairs]


def _of_another_program(topic: str, message: IncomingMqttMessage, headers: list[tuple[str, bytes]]) -> list[tuple[str, bytes]]:
    """Returns the headers of another program's message, plus the CloudEvents headers that consumers need. CloudEvents' MQTT
    binding sends attributes as user properties without a prefix."""
    existing = dict(headers)
    derived = {"ce_type": message.topic.encode(), "ce_source": topic.encode(), "mqtt-topic": message.topic.encode()}
    for name, value in existing.items():
        if name in ("id", "type", "source") or ("specversion" in existing and _ATTRIBUTE.fullmatch(name)):
            derived["content-type" if name == "datacontenttype" else f"ce_{name}"] = value
    if message.content_type:
        derived["content-type"] = message.content_type.encode()
    return headers + [(name, value) for name, value in derived.items() if name not in existing]
