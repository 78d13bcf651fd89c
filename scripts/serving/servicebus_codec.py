"""AMQP 1.0's types and frames, as far as the stand-in for Service Bus needs them."""

import struct
import uuid
from typing import Any, NamedTuple


class Described(NamedTuple):
    code: Any
    value: Any


class Raw(bytes):
    """A value that is encoded already."""


_NUMBERS = {
    0x50: "B",
    0x51: "b",
    0x52: "B",
    0x53: "B",
    0x54: "b",
    0x55: "b",
    0x56: "?",
    0x60: "H",
    0x61: "h",
    0x70: "I",
    0x71: "i",
    0x72: "f",
    0x73: "I",
    0x80: "Q",
    0x81: "q",
    0x82: "d",
    0x83: "q",
}
_CONSTANTS = {0x40: None, 0x41: True, 0x42: False, 0x43: 0, 0x44: 0}


def decode(data: bytes, at: int = 0, code: int | None = None) -> tuple[Any, int]:
    """Returns the value that begins at ``at``, and where it ends. The items of an array share one ``code``."""
    if code is None:
        code, at = data[at], at + 1
    if code == 0:
        descriptor, at = decode(data, at)
        value, at = decode(data, at)
        return Described(descriptor, value), at
    if code in _CONSTANTS or code == 0x45:
        return _CONSTANTS.get(code, []), at
    if code in _NUMBERS:
        return struct.unpack_from(">" + _NUMBERS[code], data, at)[0], at + struct.calcsize(">" + _NUMBERS[code])
    if code == 0x98:
        return uuid.UUID(bytes=data[at : at + 16]), at + 16
    width = 4 if code & 0x10 else 1
    end, at = at + width + int.from_bytes(data[at : at + width]), at + width
    if code in (0xA0, 0xB0):
        return data[at:end], end
    if code in (0xA1, 0xB1, 0xA3, 0xB3):
        return data[at:end].decode(errors="surrogateescape"), end
    count, at, items, shared = int.from_bytes(data[at : at + width]), at + width, [], None
    if code in (0xE0, 0xF0):
        shared, at = data[at], at + 1
    for _ in range(count):
        item, at = decode(data, at, shared)
        items.append(item)
    return dict(zip(items[::2], items[1::2], strict=True)) if code in (0xC1, 0xD1) else items, end


def number(code: int, value: int) -> Raw:
    return Raw(bytes([code]) + struct.pack(">" + _NUMBERS[code], value))


def symbol(name: str) -> Raw:
    return Raw(b"\xa3" + bytes([len(name)]) + name.encode())


def moment(at_s: float) -> Raw:
    return number(0x83, int(at_s * 1000))


def encode(value: Any) -> bytes:
    """An ``int`` becomes an unsigned one of 32 bits; ``number`` makes the others."""
    match value:
        case Raw():
            return value
        case None | bool():
            return {None: b"\x40", True: b"\x41", False: b"\x42"}[value]
        case int():
            return number(0x70, value)
        case Described():
            return b"\x00\x53" + bytes([value.code]) + encode(value.value)
        case uuid.UUID():
            return b"\x98" + value.bytes
        case bytes():
            return b"\xb0" + len(value).to_bytes(4) + value
        case str():
            return b"\xb1" + len(value.encode()).to_bytes(4) + value.encode()
    items = [part for pair in value.items() for part in pair] if isinstance(value, dict) else value
    body = len(items).to_bytes(4) + b"".join(map(encode, items))
    return (b"\xd1" if isinstance(value, dict) else b"\xd0") + len(body).to_bytes(4) + body


def frame(code: int, fields: list[Any], payload: bytes = b"", *, kind: int = 0, channel: int = 0) -> bytes:
    body = encode(Described(code, fields)) + payload
    return struct.pack(">IBBH", len(body) + 8, 2, kind, channel) + body


def sections(message: bytes) -> list[tuple[int, Any, bytes]]:
    """Returns code, value and bytes of each section of a message."""
    found, at = [], 0
    while at < len(message):
        section, end = decode(message, at)
        found.append((section.code, section.value, message[at:end]))
        at = end
    return found


def padded(fields: list[Any] | None) -> list[Any]:
    """A sender may leave out the last fields of a list."""
    return [*(fields or ()), *[None] * 14]
