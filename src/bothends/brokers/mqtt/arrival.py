"""Parses MQTT PUBLISH packets. paho takes several times as long for the properties. It also ends the connection at a U+FEFF in
a property, which MQTT allows, so that such a message would be redelivered for ever."""

from __future__ import annotations

from typing import NamedTuple

_EXPIRY, _CONTENT_TYPE, _SUBSCRIPTION, _USER = 0x02, 0x03, 0x0B, 0x26
_FIXED = {0x01: 1, _EXPIRY: 4, 0x23: 2}
"""Bytes of the properties that are numbers: payload format, expiry and topic alias."""
_SIZED = (_CONTENT_TYPE, 0x08, 0x09)
"""Properties that begin with their length; the others are response topic and correlation data."""


class IncomingMqttMessage(NamedTuple):
    topic: str
    payload: bytes
    mid: int
    """The packet's number, by which it is acknowledged. 0: it has QoS 0, and needs no acknowledgement."""
    again: bool
    pairs: list[tuple[str, str]]
    """The message's user properties."""
    content_type: str
    expiry_s: int | None = None
    """Seconds until the server drops the message, if the server reports that."""


def arrival_of(flags: int, packet: bytes) -> IncomingMqttMessage:
    """Parses an MQTT PUBLISH packet. ``flags`` is its first byte, and ``packet`` what follows its length. Raises ValueError if
    it is malformed."""
    topic, at = _sized(packet, 0)
    mid, at = (int.from_bytes(packet[at : at + 2]), at + 2) if flags & 0x06 else (0, at)
    length, at = _number(packet, at)
    if (end := at + length) > len(packet):
        raise ValueError("a message ends within its properties")
    pairs, content_type = [], b""
    expiry_s = None
    while at < end:
        property_id, at = packet[at], at + 1
        if property_id == _USER:
            name, at = _sized(packet, at)
            value, at = _sized(packet, at)
            pairs.append((name.decode(), value.decode()))
        elif property_id in _SIZED:
            value, at = _sized(packet, at)
            content_type = value if property_id == _CONTENT_TYPE else content_type
        elif property_id == _SUBSCRIPTION:
            at = _number(packet, at)[1]
        elif property_id in _FIXED:
            expiry_s = int.from_bytes(packet[at : at + 4]) if property_id == _EXPIRY else expiry_s
            at += _FIXED[property_id]
        else:
            raise ValueError(f"a message has the unknown property {property_id}")
    if at != end:
        raise ValueError("a property of a message is longer than all of them")
    return IncomingMqttMessage(topic.decode(), packet[end:], mid, bool(flags & 0x08), pairs, content_type.decode(), expiry_s)


def _sized(packet: bytes, at: int) -> tuple[bytes, int]:
    end = at + 2 + int.from_bytes(packet[at : at + 2])
    return packet[at + 2 : end], end


def _number(packet: bytes, at: int) -> tuple[int, int]:
    """Reads an MQTT variable-length integer: up to four bytes of seven bits each, the lowest first. Returns it and the index
    after it."""
    number = 0
    for count, byte in enumerate(packet[at : at + 4]):
        number |= (byte & 0x7F) << 7 * count
        if byte < 0x80:
            return number, at + count + 1
    raise ValueError("a message has a length without an end")
