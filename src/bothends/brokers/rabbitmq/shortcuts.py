"""Hands whole deliveries to their readers before pika makes objects of their frames. pika gets all other bytes, in order."""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any

from pika.channel import Channel

from bothends.brokers.rabbitmq.nesting import DeepHeaderTolerantConnection

Shortcut = Callable[[int, bytes, bytes], bool]
"""A callback that gets a delivery's tag, its encoded properties and its body. It returns False to leave that delivery to
pika."""

_METHOD = struct.Struct(">BHIIB")
"""Begins a method frame: type, channel, size, class with method, and in a delivery the length of the consumer's tag."""
_HEADER = struct.Struct(">BBHI4xQ")
"""The end of a frame, and the begin of a header frame: type, channel, size, and the size of the body."""
_BODY = struct.Struct(">BBHI")
"""The end of a frame, and the begin of a body frame: type, channel and size."""
_DELIVER, _END, _HEAD = 0x003C003C, 0xCE, 7


class FastDeliveryPikaConnection(DeepHeaderTolerantConnection):
    """A pika connection that passes complete deliveries straight to a callback, without pika's slower frame decoding. It relies
    on pika's buffer holding only the start of an incomplete frame."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._shortcuts: dict[int, tuple[Channel, Shortcut]] = {}
        super().__init__(*arguments, **options)

    def add_shortcut(self, channel: Channel, take: Shortcut) -> None:
        """Offers each delivery of the channel to ``take`` before pika decodes it, until the channel closes. The channel must
        have only one consumer."""
        self._shortcuts[channel.channel_number] = channel, take
        channel.add_on_close_callback(self._remove_shortcut)

    def _remove_shortcut(self, channel: Channel, _: Exception) -> None:
        self._shortcuts.pop(channel.channel_number, None)

    def write(self, frames: bytes) -> None:
        self._output_marshaled_frames([frames])

    def _on_data_available(self, data_in: bytes) -> None:
        if not self._shortcuts:
            super()._on_data_available(data_in)
            return
        at, begun = 0, self._frame_buffer
        while at < len(data_in) and self._frame_buffer is begun:  # pika replaces its buffer when the connection ends
            if not begun and (end := self._deliver(data_in, at)) > at:
                self.bytes_received += end - at  # pika's heartbeat check counts these bytes
            else:
                head = bytes(begun[:_HEAD]) + data_in[at : at + _HEAD]
                missing = _HEAD + int.from_bytes(head[3:_HEAD]) + 1 - len(begun)
                end = at + missing if len(head) >= _HEAD and missing > 0 else len(data_in)
                super()._on_data_available(data_in[at:end])
            at = end

    def _deliver(self, data: bytes, at: int) -> int:
        """Passes the complete deliveries with one body frame, from index ``at`` on, to their channels' callbacks. Returns the
        index after the last one that was taken."""
        size = len(data)
        while at + _METHOD.size <= size:
            frame_type, number, length, method, name_length = _METHOD.unpack_from(data, at)
            header_at = at + _HEAD + length
            if frame_type != 1 or method != _DELIVER or number not in self._shortcuts or header_at + _HEADER.size > size:
                break
            first_end, frame_type, header_of, length, body_size = _HEADER.unpack_from(data, header_at)
            body_at = header_at + 1 + _HEAD + length
            end = body_at + _BODY.size + body_size
            if (first_end, frame_type, header_of) != (_END, 2, number) or end >= size:
                break
            if _BODY.unpack_from(data, body_at) != (_END, 3, number, body_size) or data[end] != _END:
                break
            channel, take = self._shortcuts[number]
            tag_at = at + _METHOD.size + name_length
            if not channel.is_open or not take(
                int.from_bytes(data[tag_at : tag_at + 8]), data[header_at + _HEADER.size : body_at], data[end - body_size : end]
            ):
                break
            at = end + 1
        return at
