"""Receives messages whose headers nest deeper than pika decodes. pika would reject them, and a queue would then drop them."""

from __future__ import annotations

from typing import Any

import pika
from pika import data
from pika.spec import BasicProperties

_PROPERTIES_AT = 19
"""Bytes of a header frame before the properties: type, channel, size, class, weight and the size of the body."""


class DeepHeaderTolerantConnection(pika.SelectConnection):
    """A pika connection that also delivers messages whose headers nest too deeply for pika. Their tables and arrays arrive as
    bytes. It relies on how pika walks through its buffer."""

    _buffer_at = _frame_at = 0
    """Numbers of received bytes before the buffer, and before the present frame."""

    def _on_data_available(self, data_in: bytes) -> None:
        self._buffer_at = self._frame_at = self.bytes_received
        super()._on_data_available(data_in)

    def _process_frame(self, frame_value: Any) -> None:
        if getattr(frame_value, "decode_error", None) is not None:
            frame = self._frame_buffer[self._frame_at - self._buffer_at : self.bytes_received - self._buffer_at]
            frame_value.properties, frame_value.decode_error = _flattened(bytes(frame[_PROPERTIES_AT:-1])), None
        self._frame_at = self.bytes_received
        super()._process_frame(frame_value)


def _flattened(encoded: bytes) -> BasicProperties:
    """Decodes AMQP properties, and leaves the headers that are tables or arrays as raw bytes. All three types begin with their
    length, so only the type tag has to change."""
    flat, flags, at = bytearray(encoded), int.from_bytes(encoded[:2], "big"), 2
    for flag in (BasicProperties.FLAG_CONTENT_TYPE, BasicProperties.FLAG_CONTENT_ENCODING):
        if flags & flag:
            at += 1 + encoded[at]
    at, end = at + 4, at + 4 + int.from_bytes(encoded[at : at + 4], "big")
    while at < end:
        at += 1 + encoded[at]  # the header's name
        if encoded[at] in b"FA":
            flat[at] = ord("x")
            at += 5 + int.from_bytes(encoded[at + 1 : at + 5], "big")
        else:
            _, at = data.decode_value(encoded, at)
    return BasicProperties().decode(bytes(flat))
