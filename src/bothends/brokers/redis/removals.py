"""Trims Redis streams, and distinguishes a gap between ids from entries that were removed.

Redis counts the entries that a stream has ever had, but does not record the id of the last one that was trimmed. So a hash
keeps, for each stream, an offset below which all entries are gone, and how many were gone then. While that count is unchanged,
nothing after the offset was removed.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, NamedTuple

import redis

from bothends.brokers.redis.client import fields_of
from bothends.brokers.redis.entries import FOREIGN, id_of, offset_of

_TRIMMED = "bothends:trimmed"
"""The hash that has each stream's trim offset under the stream's name, and that offset with the count of removed entries under
``_counted(stream)``. An offset without a count is trusted: a trim is under way, or an earlier release wrote it."""


class RedisStreamInfo(NamedTuple):
    """A snapshot of a Redis stream's offsets and entry counts."""

    first: int
    """The offset of its first entry, or ``high``."""
    high: int
    added: int
    removed: int
    deleted: int
    """The highest offset that XDEL has removed, or -1."""


def _counted(stream: str) -> str:
    return f"{stream} counted"


class RedisStreamTrimmer:
    """Trims Redis streams, and records how far each was trimmed. The methods raise the errors of redis-py, and all work on a
    server that is out of memory."""

    def __init__(self, client: Any) -> None:
        self._ask = client.execute_command

    def extent(self, stream: str) -> RedisStreamInfo | None:
        """Returns the stream's current offsets and entry counts, or None if it does not exist."""
        try:
            info = fields_of(self._ask("XINFO", "STREAM", stream))
        except redis.ResponseError as error:
            if "no such key" in str(error):
                return None
            raise
        high, first, added = offset_of(info[b"last-generated-id"]) + 1, info[b"first-entry"], info[b"entries-added"]
        return RedisStreamInfo(
            offset_of(first[0]) if first else high,
            high,
            added,
            added - info[b"length"],
            offset_of(info[b"max-deleted-entry-id"]),
        )

    def low(self, stream: str, extent: RedisStreamInfo) -> int:
        """Returns the lowest offset from which on no entry is known or suspected to be trimmed."""
        if not extent.removed:
            return 0
        if extent.first < FOREIGN or extent.first == extent.high:
            return extent.first
        offset, removed = self._noted(stream)
        return min(offset, extent.first) if removed in (None, extent.removed) else extent.first

    def _noted(self, stream: str) -> tuple[int, int | None]:
        offset = int(self._ask("HGET", _TRIMMED, stream) or 0)
        counted, removed = map(int, (self._ask("HGET", _TRIMMED, _counted(stream)) or b"0 0").split())
        return offset, removed if counted == offset else None

    def note(self, stream: str, offset: int, removed: int) -> None:
        """Records that the stream's entries below ``offset`` are gone, ``removed`` in total, and that no later entry is."""
        if self._noted(stream) != (offset, removed):
            self._write(stream, offset, _counted(stream), f"{offset} {removed}")

    def _write(self, *fields: str | int) -> None:
        # Without this record, a reader may report a loss that did not happen, but it never misses one.
        with suppress(redis.OutOfMemoryError):
            self._ask("HSET", _TRIMMED, *fields)

    def trim(self, stream: str, before: int) -> None:
        if last := self._ask("XREVRANGE", stream, id_of(before - 1), "-", "COUNT", 1):
            offset = offset_of(last[0][0]) + 1
            self._write(stream, offset)
            self._cut(stream, offset)

    def count(self, stream: str) -> None:
        """Completes a recorded trim offset that has no count of removed entries yet, if no entry below it is left."""
        offset, removed = self._noted(stream)
        if removed is None and not self._ask("XREVRANGE", stream, id_of(offset - 1), "-", "COUNT", 1):
            self._cut(stream, offset)

    def _cut(self, stream: str, offset: int) -> None:
        self._ask("XTRIM", stream, "MINID", id_of(offset))
        if extent := self.extent(stream):
            self.note(stream, offset, extent.removed)

    def forget(self, streams: list[str]) -> None:
        if streams:
            self._ask("HDEL", _TRIMMED, *streams, *map(_counted, streams))
