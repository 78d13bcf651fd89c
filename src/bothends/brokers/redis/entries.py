"""Turns records into the entries of a stream, and the entries of any program into records. Also trims streams, and
distinguishes a gap between ids from entries that were removed.

Offsets keep the order of ids, in three ranges: our own ids (``0-1``), ids that another program counts (``1-0``), and ids that
begin with a time (``XADD ... *``). Only the first range has no gaps.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import redis

from bothends.brokers.contract import Outgoing, Partition
from bothends.brokers.redis.client import fields_of
from bothends.message import Headers, Record, RecordPosition, position_of

FOREIGN, _TIMED = 1 << 49, 1 << 50
"""The first offsets of the second and the third range."""
_COUNTED_BITS, _TIMED_BITS = 20, 21
"""Bits for the second part of an id."""
_OFFSET_MAX = (1 << 63) - 2
_TIMES_MS = range(10**12, 10**13)
"""Any other number is no time in milliseconds."""
_ABSENT = b"none"
_FIRST_FIELDS = [[body, key, b"at"] for body in (b"body", _ABSENT) for key in (b"key", _ABSENT)]
_STREAMS_MAX, _RECORD_BYTES_MAX = 128, 8 * 1024
"""These limits keep the answer near 1 MB. Streams beyond them never count as unchanged."""
_TRIMMED = "bothends:trimmed"
"""The hash that has each stream's trim offset under the stream's name, and that offset with the count of removed entries under
``_counted(stream)``. An offset without a count is trusted: a trim is under way, or an earlier release wrote it."""


def stream_of(partition: Partition) -> str:
    return f"{partition.topic}:{partition.number}"


def id_of(offset: int) -> str:
    if offset < FOREIGN:
        return f"0-{offset + 1}"
    if offset < _TIMED:
        first, second = divmod(offset - FOREIGN, 1 << _COUNTED_BITS)
        return f"{first + 1}-{second}"
    first, second = divmod(offset, 1 << _TIMED_BITS)
    return f"{first}-{second}"


def offset_of(id: bytes) -> int:
    """Converts a Redis stream entry id into an offset. If a part of the id is too large, returns the nearest offset below
    it."""
    first, second = map(int, id.split(b"-"))
    if not first:
        return min(second, FOREIGN) - 1
    if first << _TIMED_BITS < _TIMED:
        return FOREIGN + ((first - 1) << _COUNTED_BITS) + min(second, (1 << _COUNTED_BITS) - 1)
    return min((first << _TIMED_BITS) + min(second, (1 << _TIMED_BITS) - 1), _OFFSET_MAX)


def has_offset(id: bytes) -> bool:
    return id_of(offset_of(id)).encode() == id


def entry_of(record: Outgoing, at: bytes) -> list[bytes]:
    """Returns the fields of an entry. Body, key and time are known by their position, so that a header may have any name, and
    several may have the same."""
    _, key, value, headers = record
    fields = [_ABSENT if value is None else b"body", value or b"", _ABSENT if key is None else b"key", key or b"", b"at", at]
    for name, data in headers:
        fields += (name.encode("utf-8", "surrogateescape"), data)
    return fields


def record_of(partition: Partition, log: str, id: bytes, fields: list[bytes]) -> Record:
    """Converts a stream entry, written by any program, into a record. The record's time is -1 if the entry has none."""
    origin = RecordPosition(*partition, offset_of(id))
    pairs = list(zip(fields[::2], fields[1::2], strict=True))
    if fields[0:5:2] in _FIRST_FIELDS and (at_ms := _time_of(fields[5])) >= 0:
        (has_body, body), (has_key, key) = pairs[:2]
        return Record(
            origin, None if has_key == _ABSENT else key, None if has_body == _ABSENT else body, _headers(pairs[3:]), at_ms, log
        )
    named = dict(pairs)
    headers = _headers([p for p in pairs if p[0] not in (b"key", b"body")])
    return Record(origin, named.get(b"key"), named.get(b"body"), headers, _time_of(id.partition(b"-")[0]), log)


def own_records(partition: Partition, log: str, entries: Sequence[tuple[bytes, list[bytes]]]) -> list[Record]:
    """A fast path for ``record_of``: converts the stream entries up to the first one that bothends has not written.
    Neighbouring entries mostly share their header names and time, which are decoded once."""
    if not entries or offset_of(entries[-1][0]) >= FOREIGN - 1:
        return []
    records: list[Record] = []
    (topic, number), names, at, at_ms = partition, None, b"", -1
    for id, fields in entries:
        if fields[::2] != names:
            names = fields[::2]
            if names[:3] not in _FIRST_FIELDS:
                break
            has_body, has_key = names[0] != _ABSENT, names[1] != _ABSENT
            decoded = [name.decode("utf-8", "surrogateescape") for name in names[3:]]
        if fields[5] != at:
            at, at_ms = fields[5], _time_of(fields[5])
        if at_ms < 0:
            break
        records.append(
            Record(
                position_of((topic, number, int(id[2:]) - 1)),
                fields[3] if has_key else None,
                fields[1] if has_body else None,
                list(zip(decoded, fields[7::2])),  # noqa: B905
                at_ms,
                log,
            )
        )
    return records


def added_ms(record: Record) -> int:
    """Returns when the record was added, in milliseconds, or -1. A time in the entry's id takes precedence over one in its
    fields."""
    in_id = record.origin.offset >> _TIMED_BITS
    return in_id if in_id in _TIMES_MS else record.timestamp_ms


def _time_of(text: bytes) -> int:
    return int(text) if len(text) == 13 and text.isdigit() and int(text) in _TIMES_MS else -1


def _headers(pairs: Sequence[tuple[bytes, bytes]]) -> Headers:
    return [(name.decode("utf-8", "surrogateescape"), data) for name, data in pairs]


class StreamChangeDetector:
    """Checks with one request which streams of an idle group member are unchanged. XREAD shows only new entries, and not that a
    stream was deleted or truncated."""

    def __init__(self, client: Any) -> None:
        self._client = client
        self._questions: dict[Partition, tuple[str | int | bytes, ...]] = {}
        self._answers: dict[Partition, Any] = {}

    def note(self, partition: Partition, last: Record | None) -> None:
        """Notes that a read has found nothing new. ``last`` is the record before its offset, if the stream still has it."""
        if last is None:
            self._questions[partition] = ("XINFO", "STREAM", stream_of(partition))
        elif _size(last) <= _RECORD_BYTES_MAX:
            self._questions[partition] = ("XRANGE", stream_of(partition), id_of(last.origin.offset), "+", "COUNT", 2)
        else:
            self._questions.pop(partition, None)

    def unchanged(self, partitions: Iterable[Partition]) -> list[Partition]:
        """Returns the partitions whose streams look the same as at the previous call. The caller must read the others, and so
        finds any change or refusal. Raises the errors of redis-py."""
        asked = [partition for partition in partitions if partition in self._questions][:_STREAMS_MAX]
        before, self._answers = self._answers, {}
        with self._client.pipeline(transaction=False) as pipe:
            for partition in asked:
                pipe.execute_command(*self._questions[partition])
            answers = zip(asked, pipe.execute(raise_on_error=False), strict=True)
        self._answers = {partition: answer for partition, answer in answers if answer and not isinstance(answer, Exception)}
        return [partition for partition, answer in self._answers.items() if answer == before.get(partition)]


def _size(record: Record) -> int:
    return len(record.key or b"") + len(record.value or b"") + sum(len(name) + len(data) for name, data in record.headers)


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
    server that is out of memory.

    Redis counts the entries that a stream has ever had, but does not record the id of the last one that was trimmed. So a hash
    keeps, for each stream, an offset below which all entries are gone, and how many were gone then. While that count is
    unchanged, nothing after the offset was removed.
    """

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
        first_offset = offset_of(first[0]) if first else high
        return RedisStreamInfo(first_offset, high, added, added - info[b"length"], offset_of(info[b"max-deleted-entry-id"]))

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
