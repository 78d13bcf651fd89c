"""Turns rows of the outbox into records for a publisher. This is done for every event, so bodies are never decoded, and
headers that repeat from row to row are made once."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Any

from bothends.base.codecs.cloudevents import ATTRIBUTES, is_text, unpack_attributes, unpack_headers
from bothends.base.codecs.resent import ID_PREFIX
from bothends.brokers.contract import Checked, Outgoing

Row = tuple[Any, ...]

# Positions of the columns in a row that a store returns. The id and the time, which never repeat, come as bytes.
# The table ``kept`` stores such rows, so the positions from ID to HEADERS must stay.
SEQ, FLAG, ID, SOURCE, TYPE, TOPIC, KEY, BODY, TIME, HEADERS = 1, 2, 3, 4, 5, 6, 7, 8, 10, 13
ATTEMPTS, STATE, LANE = 14, 15, 16
"""These columns exist in held rows only."""

_EVENT_COLUMNS = slice(3, 14)
"""The columns that become the record."""
_RESENT_ID_PREFIX = ID_PREFIX.encode()
_CACHED_MAX = 1000
_SPEC_HEADER = ("ce_specversion", b"1.0")
_ATTRIBUTE_HEADERS = {name: f"ce_{name}" for name in ATTRIBUTES}


class _HeaderCache(dict[Any, tuple[str, bytes]]):
    """Caches the encoded ``(name, value)`` pairs of one header by value. Holds at most ``_CACHED_MAX`` entries."""

    def __init__(self, name: str, encode: Callable[[Any], bytes]) -> None:
        super().__init__()
        self._name = name
        self._encode = encode

    def __missing__(self, value: Any) -> tuple[str, bytes]:
        if len(self) >= _CACHED_MAX:
            self.clear()
        pair = self[value] = (self._name, self._encode(value))
        return pair


_source_headers = _HeaderCache("ce_source", str.encode)
_type_headers = _HeaderCache("ce_type", str.encode)
_content_type_headers = _HeaderCache("content-type", str.encode)
_version_headers = _HeaderCache("ce_dataversion", lambda version: str(version).encode())


def rows_to_records(rows: Sequence[Row]) -> Checked:
    """Makes one record per row. Raises ValueError if a row's attributes or headers cannot be read, or cannot be written."""
    new = tuple.__new__
    cls = Outgoing
    records = Checked()
    append = records.append
    envelope: tuple[Any, ...] = ()
    source_header = type_header = version_header = content_type_header = _SPEC_HEADER
    last_packed_headers: bytes | None = None
    custom_headers: list[tuple[str, bytes]] = []
    for row in rows:
        id, source, type, topic, key, body, content, time, version, attributes, packed_headers = row[_EVENT_COLUMNS]
        if envelope != (source, type, version, content):
            envelope = (source, type, version, content)
            source_header = _source_headers[source]
            type_header = _type_headers[type]
            version_header = _version_headers[version]
            if content is not None:
                content_type_header = _content_type_headers[content]
        # A row without a type is a copy of a dead letter or of a kept event. Its stored headers are already complete.
        headers = [_SPEC_HEADER, ("ce_id", id), source_header, type_header, ("ce_time", time), version_header] if type else []
        if content is not None:
            headers.append(content_type_header)
        if key and type:
            try:
                text = key.decode()
                if text.isprintable() or is_text(text):
                    headers.append(("ce_partitionkey", key))
            except UnicodeDecodeError:
                pass
        if attributes is not None:
            pairs = [(_ATTRIBUTE_HEADERS.get(n) or f"ce_{n}", v.encode()) for n, v in unpack_attributes(attributes).items()]
            _refuse_nul_in_header_names(pairs)
            headers += pairs
        if packed_headers is not None:
            if packed_headers != last_packed_headers:
                custom_headers = unpack_headers(packed_headers)
                if b"\0" in packed_headers:
                    _refuse_nul_in_header_names(custom_headers)
                last_packed_headers = packed_headers
            headers += custom_headers
        append(new(cls, (topic, key, body, headers)))
    return records


def added_at(row: Row) -> float:
    """Returns the event's time, as set by the application's clock, in Unix seconds. Returns 0 if it cannot be parsed."""
    try:
        return max(0.0, datetime.fromisoformat(row[TIME].decode()).timestamp())
    except (ValueError, OverflowError, OSError):
        return 0.0


def is_resent(row: Row) -> bool:
    """Returns whether the row is a copy of a kept event that is being resent."""
    return not row[TYPE] and bool(row[ID].startswith(_RESENT_ID_PREFIX))


def _refuse_nul_in_header_names(pairs: Sequence[tuple[str, bytes]]) -> None:
    for name, _ in pairs:
        if "\0" in name:
            raise ValueError(f"NUL in the header name {name!r}")


def with_read_errors(rows: Sequence[Row]) -> list[tuple[Row, str]]:
    """Pairs each row with the text of the error that prevents converting it into a record. The text is empty for a valid row,
    and ``add`` writes only valid rows."""
    results: list[tuple[Row, str]] = []
    for row in rows:
        try:
            rows_to_records([row])
        except ValueError as error:
            results.append((row, f"{type(error).__name__}: {error}"))
        else:
            results.append((row, ""))
    return results
