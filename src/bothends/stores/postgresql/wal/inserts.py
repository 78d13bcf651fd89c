"""Decodes INSERT messages of the write-ahead log to outbox rows. A relay that reads the log runs this for every event.

Source: PostgreSQL documentation, 55.9 (message formats: Insert, TupleData). Neighbouring rows are often alike. So parts that
repeat from row to row are compared as bytes and not decoded again, and the fixed fields between them are unpacked at once.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from struct import Struct
from struct import error as StructError
from typing import Any

COLUMNS = (
    "seq",
    "xid",
    "id",
    "source",
    "type",
    "topic",
    "key",
    "body",
    "content_type",
    "time",
    "version",
    "attributes",
    "headers",
    "deliver_at",
)
HEADER = 25
"""The size in bytes of the XLogData header that precedes each message."""

Row = tuple[Any, ...]

_NULL, _BINARY = ord("n"), ord("b")
_RELATION = HEADER + 1
_ID = _RELATION + 38
"""Where the id begins: behind the relation, 'N', the number of columns, seq and xid with their lengths, and the id's own
length."""
_LENGTH = Struct(">i").unpack_from
_TIME_HEAD = b"b\0\0\0\x1b"
_TIME_BYTES = 27


class LogUnreadable(Exception):
    """Raised when the replication stream has another format than this package reads. The text says what is wrong."""


@lru_cache(256)
def _head(id: int, names: int) -> Callable[[bytes, int], tuple[Any, ...]]:
    """Returns a function that unpacks the fields before the key: the relation, seq, xid, the id's length and the id, the
    names, whether there is a key, and its length. ``id`` and ``names`` are numbers of bytes."""
    return Struct(f">I3x5xq5xQxi{id}s{names}sBi").unpack_from


def inserts(relation: int) -> Callable[[bytes], Row | None]:
    """Returns a decoder for pgoutput INSERT messages of the table with the OID ``relation``. The decoder returns an outbox row
    as ``relay.records`` has it, with the xid as its first value, or None for another table. It raises LogUnreadable for an
    unexpected format."""
    names = kind = rest = b""
    source = type = topic = ""
    content_type: str | None = None
    version = 1
    attributes = None
    headers = None
    deliver_at = None
    head = _head(0, 0)
    id_length = -1
    key_at = 0

    def learn(data: bytes) -> None:
        nonlocal names, source, type, topic, head, id_length, key_at
        id_length = _LENGTH(data, _ID - 4)[0]
        begin = _ID + id_length
        first, at = _value(data, begin)
        second, at = _value(data, at)
        third, at = _value(data, at)
        names, source, type, topic = data[begin:at], _text(first), _text(second), _text(third)
        head = _head(id_length, len(names))
        key_at = at + 5

    def insert(data: bytes) -> Row | None:
        nonlocal kind, content_type, rest, version, attributes, headers, deliver_at
        try:
            row_relation, seq, xid, length, id, row_names, key_format, size = head(data, _RELATION)
        except StructError:  # this row is shorter than the beginning of the last one
            row_relation = int.from_bytes(data[_RELATION : _RELATION + 4], "big")
            length = -2
            row_names = b""
        if row_relation != relation:
            return None
        if row_names != names or length != id_length:
            learn(data)
            _, seq, xid, _, id, _, key_format, size = head(data, _RELATION)
        if key_format == _BINARY:
            at = key_at + size
            key: bytes | None = data[key_at:at]
        else:
            key, at = _value(data, key_at - 5)
        if data[at] == _BINARY:
            end = at + 5 + _LENGTH(data, at + 1)[0]
            body: bytes | None = data[at + 5 : end]
        else:
            body, end = _value(data, at)
        at = end + len(kind)
        if kind and data[end:at] == kind:
            end = at + _TIME_BYTES
            time: bytes | None = data[at:end]
        else:
            value, at = _value(data, end)
            content_type = None if value is None else _text(value)
            kind = data[end : at + 5] if data[at : at + 5] == _TIME_HEAD else b""
            time, end = _value(data, at)
        if data[end:] != rest:
            rest = data[end:]
            first, at = _value(data, end)
            second, at = _value(data, at)
            headers, at = _value(data, at)
            third, at = _value(data, at)
            version = int.from_bytes(first or b"", "big", signed=True)
            attributes = None if second is None else _text(second)
            deliver_at = None if third is None else int.from_bytes(third, "big", signed=True)
        return (xid, seq, 0, id, source, type, topic, key, body, content_type, time, version, attributes, headers, deliver_at)

    return insert


def _value(data: bytes, at: int) -> tuple[bytes | None, int]:
    """Returns the binary value of the column at offset ``at`` of a pgoutput message, or None for null, and the offset of the
    next column."""
    if data[at] == _NULL:
        return None, at + 1
    if data[at] != _BINARY:
        raise LogUnreadable("a column is not binary")
    end = at + 5 + _LENGTH(data, at + 1)[0]
    return data[at + 5 : end], end


def _text(value: bytes | None) -> str:
    if value is None:
        raise LogUnreadable("a column that is never null is null")
    return value.decode()
