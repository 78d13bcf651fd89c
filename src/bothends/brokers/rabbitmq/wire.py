"""Encodes and decodes the usual message of bothends without pika, which takes several times as long.

``messages.py`` defines the layout. This module gives the same results, and leaves every unusual message to it.
"""

import struct
import time
from functools import lru_cache
from typing import Any, NamedTuple

from pika.spec import BasicProperties

from bothends.base.codecs.requests import REPLY_TO, REQUEST_ID, TO_QUEUES
from bothends.brokers.contract import Outgoing
from bothends.brokers.rabbitmq.messages import ATTRIBUTES, COMMANDS, KEY, OFFSET, PARTITION, STAMP, YEAR_10000_MS, message_of
from bothends.errors import Blame, PublishError
from bothends.message import Headers

_SHORT_MAX = 255
"""The length of a short string is one byte."""
_LENGTHS = [length.to_bytes(4) for length in range(_SHORT_MAX + 1)]
_NAMES_MAX = 100
"""The most headers on the fast path. This many short headers always fit into a frame."""
_LAYOUTS_MAX = 1_024
_PUBLISH = struct.Struct(">BHIHHH")
"""Begins a method frame: type, channel, size, class, method, and a field without use."""
_HEADER = struct.Struct(">BBBHIHHQ")
"""The method's flags and the end of its frame. Then the header frame: type, channel, size, class, weight, size of the body."""
_BODY = struct.Struct(">BHI")
_END, _AROUND_BODY, _AROUND_PROPERTIES = b"\xce", 8, 20
_DIRECT = b"amq.rabbitmq.reply-to"
"""Begins the addresses of direct replies. The server may return such a reply although it has delivered it."""


def _short(text: bytes) -> bytes:
    return b"%c%b" % (len(text), text)


def _is_plain(name: str) -> bool:
    """Returns whether a header travels under its own name."""
    return name.isascii() and len(name) <= _SHORT_MAX and name not in COMMANDS and not name.startswith("bothends-")


# Publishing

_OWN = struct.Struct(">20si17sq")
_PARTITION_IS, _STAMP_IS, _KEY_IS = (
    _short(name.encode()) + type_tag for name, type_tag in ((PARTITION, b"I"), (STAMP, b"l"), (KEY, b"S"))
)


class EncodedAmqpMessage(NamedTuple):
    frames: bytes
    is_reply: bool
    """Whether the message goes straight to another program's queue."""


class _AmqpHeaderTemplate(NamedTuple):
    """The encoded parts that all AMQP messages with the same header names share."""

    fields: list[bytes]
    """Each header's name and type."""
    flags: bytes
    attributes: list[int | None]
    """For each of ``ATTRIBUTES``, the number of its header."""


@lru_cache(_LAYOUTS_MAX)
def _layout(names: tuple[str, ...]) -> _AmqpHeaderTemplate | None:
    if len(set(names)) < len(names) or not all(map(_is_plain, names)) or REPLY_TO in names or REQUEST_ID in names:
        return None
    present: dict[str, Any] = {field: "" for field, name in ATTRIBUTES if name in names}
    flags = BasicProperties(headers={}, delivery_mode=2, timestamp=0, **present).encode()[0]
    return _AmqpHeaderTemplate(
        [_short(name.encode()) + b"S" for name in names],
        flags,
        [names.index(name) if name in names else None for _, name in ATTRIBUTES],
    )


def _encoded(record: Outgoing, partition: int) -> tuple[bytes, bytes] | None:
    """Encodes a typical record without pika. Returns the length-prefixed routing key and the AMQP properties, or None if the
    record needs the general encoder."""
    topic, key, body, headers = record
    if body is None or topic == TO_QUEUES or not 0 < len(headers) <= _NAMES_MAX:
        return None
    names, values = zip(*headers, strict=True)
    if (layout := _layout(names)) is None or max(map(len, values)) > _SHORT_MAX or not b"".join(values).isascii():
        return None
    now_ms = time.time_ns() // 1_000_000
    table = _OWN.pack(_PARTITION_IS, partition, _STAMP_IS, now_ms)
    if key is not None:
        if len(key) > _SHORT_MAX or not key.isascii():
            return None
        table += _KEY_IS + _LENGTHS[len(key)] + key
    table += b"".join([field + _LENGTHS[len(value)] + value for field, value in zip(layout.fields, values, strict=True)])
    id, event_type, source, content_type, correlation = [
        b"" if at is None else b"%c%b" % (len(values[at]), values[at]) for at in layout.attributes
    ]
    return event_type or b"\0", b"".join(
        (
            layout.flags,
            content_type,
            len(table).to_bytes(4),
            table,
            b"\2",
            correlation,
            id,
            (now_ms // 1000).to_bytes(8),
            event_type,
            source,
        )
    )


def frames_of(record: Outgoing, partition: int, channel: int, frame_max: int) -> EncodedAmqpMessage:
    """Encodes a record as the AMQP frames that publish it. The message and the errors are those of ``message_of``. Also raises
    PublishError if the properties do not fit into one frame."""
    exchange, body, mandatory = record.topic, record.value or b"", True
    if (encoded := _encoded(record, partition)) is None:
        exchange, key, body, basic_properties = message_of(record, partition)
        address = key if isinstance(key, bytes) else key.encode()
        mandatory = bool(exchange) or not address.startswith(_DIRECT)
        encoded = _short(address), b"".join(basic_properties.encode())
    route, properties = _short(exchange.encode()) + encoded[0], encoded[1]
    if len(properties) > frame_max - _AROUND_PROPERTIES:  # the server would close the connection
        raise PublishError(
            f"key and headers have {len(properties)} bytes when encoded, and must fit into one frame of {frame_max}; raise the "
            f"server's frame_max, or send fewer headers",
            blame=Blame.MESSAGE,
            reason="too_large",
        )
    parts = [
        _PUBLISH.pack(1, channel, len(route) + 7, 60, 40, 0),
        route,
        _HEADER.pack(mandatory, _END[0], 2, channel, len(properties) + 12, 60, 0, len(body)),
        properties,
        _END,
    ]
    most = frame_max - _AROUND_BODY
    for start in range(0, len(body), most):
        part = body[start : start + most]
        parts += (_BODY.pack(3, channel, len(part)), part, _END)
    return EncodedAmqpMessage(b"".join(parts), not exchange)


# Reading

_SIZE = struct.Struct(">I").unpack_from
_NUMBERS = {
    _short(name.encode()) + type_tag: (name, size)
    for name in (PARTITION, STAMP, OFFSET)
    for type_tag, size in ((b"I", 4), (b"l", 8))
}


@lru_cache(_LAYOUTS_MAX)
def _text_name(field: bytes) -> str | None:
    """Returns the name of a header whose value is text or bytes, if that is the key or a plain header."""
    name = field[1:-1].decode("latin-1")
    return name if field[-1] in b"Sx" and (name == KEY or _is_plain(name)) else None


def usual_fields(properties: bytes) -> tuple[int, bytes | None, Headers, int] | None:
    """Parses the encoded AMQP properties of a typical bothends message without pika. Returns its stream offset, key, headers
    and time, or None if the message needs the general decoder."""
    flags, at = properties[0] << 8 | properties[1], 2
    if flags & (BasicProperties.FLAG_HEADERS | BasicProperties.FLAG_CONTENT_ENCODING | 1) != BasicProperties.FLAG_HEADERS:
        return None
    if flags & BasicProperties.FLAG_CONTENT_TYPE:
        at += 1 + properties[at]
    at, end = at + 4, at + 4 + _SIZE(properties, at)[0]
    texts: dict[str, bytes] = {}
    numbers: dict[str, int] = {}
    while at < end:
        start = at + 2 + properties[at]
        field = properties[at:start]
        if name := _text_name(field):
            at = start + 4 + _SIZE(properties, start)[0]
            texts[name] = properties[start + 4 : at]
        elif number := _NUMBERS.get(field):
            at = start + number[1]
            numbers[number[0]] = int.from_bytes(properties[start:at], signed=True)
        else:
            return None
    if len(numbers) < 3 or not 0 < numbers[STAMP] < YEAR_10000_MS:
        return None
    return numbers[OFFSET], texts.pop(KEY, None), list(texts.items()), numbers[STAMP]
