"""Turns records into the entries of a stream, and the entries of any program into records.

Offsets keep the order of ids, in three ranges: our own ids (``0-1``), ids that another program counts (``1-0``), and ids that
begin with a time (``XADD ... *``). Only the first range has no gaps.
"""

from __future__ import annotations

from collections.abc import Sequence

from bothends.brokers.contract import Outgoing, Partition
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
    return Record(
        origin,
        named.get(b"key"),
        named.get(b"body"),
        _headers([p for p in pairs if p[0] not in (b"key", b"body")]),
        _time_of(id.partition(b"-")[0]),
        log,
    )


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
