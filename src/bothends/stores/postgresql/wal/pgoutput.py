"""Decodes the stream of a logical replication slot (pgoutput) to pages of outbox rows. Protocol version 1, binary values.

Source: PostgreSQL documentation, 55.5 (logical streaming replication) and 55.9 (message formats).

An INSERT message is decoded for every event, and neighbouring rows are often alike. So parts that repeat from row to row are
compared as bytes and not decoded again, and the fixed fields between them are unpacked at once.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from struct import Struct
from struct import error as StructError
from typing import Any, NamedTuple

from bothends.core.lanes import lane
from bothends.core.relay_rules import BODY_MAX, DELAYED, MESSAGE_SEQ, PAGE_BYTES, TOO_LARGE, UNREADABLE, OutboxCursor
from bothends.stores.postgresql.wal.messages import unpack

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
_SEEN_MAX = 100_000
"""The most events of one transaction that are remembered. A later one is published twice if it was moved."""
_RELATION_AT = HEADER + 1
_ID = _RELATION_AT + 38
"""Where the id begins: behind the relation, 'N', the number of columns, seq and xid with their lengths, and the id's own
length."""
_LENGTH = Struct(">i").unpack_from
_TIME_HEAD = b"b\0\0\0\x1b"
_TIME_BYTES = 27
Covers = Callable[[int, int, bytes | None], bool]
"""A function that returns whether the relay's cursor covers the row (seq, xid, key), which is then published already."""

_WAL, _KEEPALIVE = ord("w"), ord("k")
_BEGIN, _COMMIT, _INSERT, _MESSAGE, _RELATION = (ord(c) for c in "BCIMR")
_LONG = Struct(">q").unpack_from


class LogUnreadable(Exception):
    """Raised when this package cannot read on in the replication stream, as when it has another format. The text says why."""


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
            row_relation, seq, xid, length, id, row_names, key_format, size = head(data, _RELATION_AT)
        except StructError:  # this row is shorter than the beginning of the last one
            row_relation = int.from_bytes(data[_RELATION_AT : _RELATION_AT + 4], "big")
            length = -2
            row_names = b""
        if row_relation != relation:
            return None
        if row_names != names or length != id_length:
            learn(data)
            _, seq, xid, _, id, _, key_format, size = head(data, _RELATION_AT)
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


class WalStreamEnded(Exception):
    """Raised when the server has ended the replication stream."""


class WalEventPage(NamedTuple):
    """Outbox rows read from the write-ahead log, in commit order and as ``relay.records`` has them. When they and all earlier
    rows are published, so is everything before the log ``position`` (0: no progress) and before ``cursor``."""

    rows: list[Row]
    position: int
    cursor: OutboxCursor | None


class PgOutputDecoder:
    """Decodes one logical replication stream to pages of outbox rows.

    A marker is a message that the relay writes to the log to tie a cursor to a log position. ``markers`` has the cursor of each
    marker that was sent and has not come back, by the marker's text. Until the first one comes back, ``covers`` is called for
    each row to skip those that are published already.

    An event that was moved at COMMIT (ADR 88) is in its transaction twice: first with the number that ``add`` gave it, and then
    with the one that it has in the table. The second insert is dropped.
    """

    def __init__(self, prefix: str, *, messages: bool, covers: Covers | None) -> None:
        self._events = prefix.encode() + b"\0" if messages else None
        self._marks = prefix.encode() + b".marker\0"
        self._schema = prefix.partition(".")[2].encode()
        self.markers: dict[bytes, OutboxCursor] = {}
        self.covers = covers
        self._row: Callable[[bytes], Row | None] | None = None
        """Decodes inserts of the outbox. Set once the stream has described that table."""
        self._began = b""
        self._seen: set[tuple[bytes, str]] = set()
        """The id and source of the current transaction's events that may come a second time."""
        self._covered_lanes: set[int] = set()
        """The lanes in which the cursor has covered an event of the current transaction."""
        self.position = 0
        """The end of the last transaction, or a later position from a keepalive."""
        self.reply = False
        """True if the server has asked for an answer."""

    def page(self, receive: Callable[[int], tuple[int, memoryview]], consume: Callable[[], None], limit: int) -> WalEventPage:
        """Decodes the replication messages that have arrived, up to ``limit`` rows or PAGE_BYTES. The events of one message
        stay together. Raises ``WalStreamEnded``, LogUnreadable, and the driver's errors."""
        rows: list[Row] = []
        before = self.position
        cursor: OutboxCursor | None = None
        consumed = False
        size = 0
        # Local names, since the loop runs for every event.
        decode, covers, append, seen = self._row, self.covers, rows.append, self._seen
        while len(rows) < limit and size < PAGE_BYTES:
            count, view = receive(1)
            if count <= 0:
                if count < 0:
                    raise WalStreamEnded
                if consumed:
                    break
                consume()
                consumed = True
                continue
            consumed = False
            data = view.tobytes()
            if data[0] == _WAL:
                kind = data[HEADER]
                if kind == _INSERT:
                    size += count
                    row = decode(data) if decode is not None else None
                    if row is None or (covers is not None and self._was_polled(row, covers)):
                        continue
                    due = row[14]
                    if due is None and row[7] is not None:
                        if (name := row[3:5]) in seen:
                            continue
                        if len(seen) < _SEEN_MAX:
                            seen.add(name)
                    if count > BODY_MAX and len(row[8] or b"") > BODY_MAX:
                        append((*row[:2], TOO_LARGE, *row[3:]))
                        continue
                    if due is not None and due > _LONG(self._began, HEADER + 9)[0]:
                        row = (*row[:2], DELAYED, *row[3:])
                    append(row)
                elif kind == _BEGIN:
                    self._began = data
                    seen.clear()
                    self._covered_lanes.clear()
                elif kind == _COMMIT:
                    self.position = _LONG(data, HEADER + 10)[0]
                elif kind == _MESSAGE:
                    size += count
                    cursor = self._message(data, rows) or cursor
                    covers = self.covers
                elif kind == _RELATION:
                    self._describe(data)
                    decode = self._row
            elif data[0] == _KEEPALIVE:
                self.reply = self.reply or data[17] == 1
                self.position = max(self.position, _LONG(data, 1)[0])
        moved = self.position if self.position > before else 0
        return WalEventPage(rows, moved, cursor)

    def _was_polled(self, row: Row, covers: Covers) -> bool:
        """Returns whether polling has published the row. Raises LogUnreadable if the cursor lies between two events of one
        transaction and lane: if these were moved, polling has not seen the first either, and the second would overtake it."""
        is_covered = covers(row[1], row[0], row[7])
        if row[7] is not None and row[14] is None:
            if is_covered:
                self._covered_lanes.add(lane(row[7]))
            elif self._covered_lanes and lane(row[7]) in self._covered_lanes:
                raise LogUnreadable("polling has stopped within a transaction, and must catch up first")
        return is_covered

    def _message(self, data: bytes, rows: list[Row]) -> OutboxCursor | None:
        """Handles a logical decoding message: returns the cursor if it is one of the relay's markers, or appends its events to
        ``rows``. Ignores messages of other programs."""
        position = _LONG(data, HEADER + 2)[0]
        begin = HEADER + 10
        if self._events is not None and data.startswith(self._events, begin):
            content = data[begin + len(self._events) + 4 :]
            try:
                rows += [(0, MESSAGE_SEQ + position + at, 0, *event, None) for at, event in enumerate(unpack(content))]
            except ValueError:  # any program that may connect can write such a message
                name = f"{position:X}".encode()
                unknown = (name, "", "unreadable", "", None, content, None, b"", 1, None, None, None)
                rows.append((0, MESSAGE_SEQ + position, UNREADABLE, *unknown))
        elif data.startswith(self._marks, begin):
            cursor = self.markers.pop(data[begin + len(self._marks) + 4 :], None)
            if cursor is not None:
                self.covers = None
            if not data[HEADER + 1]:  # it belongs to no transaction: everything before it has been sent
                self.position = max(self.position, position)
            return cursor
        return None

    def _describe(self, data: bytes) -> None:
        """Handles a Relation message: if it describes the outbox table, sets up the decoder for its inserts. Raises
        LogUnreadable if the columns are not those that this package reads."""
        at = data.index(b"\0", data.index(b"\0", HEADER + 5) + 1) + 2
        names: list[str] = []
        columns = int.from_bytes(data[at : at + 2], "big")
        at += 2
        for _ in range(columns):
            end = data.index(b"\0", at + 1)
            names.append(data[at + 1 : end].decode())
            at = end + 9
        schema, name = data[HEADER + 5 :].split(b"\0", 2)[:2]
        if name != b"outbox" or schema != self._schema:
            return
        if tuple(names) != COLUMNS:
            raise LogUnreadable(f"the outbox has the columns {', '.join(names)}: apply the schema of this version")
        self._row = inserts(int.from_bytes(data[HEADER + 1 : HEADER + 5], "big"))
