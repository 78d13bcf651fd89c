"""Decodes the stream of a logical replication slot (pgoutput) to pages of outbox rows. Protocol version 1, binary values.

Source: PostgreSQL documentation, 55.5 (logical streaming replication) and 55.9 (message formats).
"""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import NamedTuple

from bothends.core.relay_rules import BODY_MAX, DELAYED, MESSAGE_SEQ, PAGE_BYTES, TOO_LARGE, UNREADABLE, OutboxCursor
from bothends.stores.postgresql.wal.inserts import COLUMNS, HEADER, LogUnreadable, Row, inserts
from bothends.stores.postgresql.wal.messages import unpack

Covers = Callable[[int, int, bytes | None], bool]
"""A function that returns whether the relay's cursor covers the row (seq, xid, key), which is then published already."""

_WAL, _KEEPALIVE = ord("w"), ord("k")
_BEGIN, _COMMIT, _INSERT, _MESSAGE, _RELATION = (ord(c) for c in "BCIMR")
_LONG = Struct(">q").unpack_from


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
        decode, covers, append = self._row, self.covers, rows.append  # local names, since the loop runs for every event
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
                    if row is None or (covers is not None and covers(row[1], row[0], row[7])):
                        continue
                    if count > BODY_MAX and len(row[8] or b"") > BODY_MAX:
                        append((*row[:2], TOO_LARGE, *row[3:]))
                        continue
                    due = row[14]
                    if due is not None and due > _LONG(self._began, HEADER + 9)[0]:
                        row = (*row[:2], DELAYED, *row[3:])
                    append(row)
                elif kind == _BEGIN:
                    self._began = data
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
