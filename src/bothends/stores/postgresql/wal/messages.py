"""Adds events that exist only in the write-ahead log (``relay_source`` is ``message``).

A message of the log holds a MessagePack array of events. Each event is an array, in the order and with the types of a row that
a store gives to a relay. The events of one ``add_many`` share messages: a message with hundreds of events is read as fast as
one with a single event.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Literal

import msgspec

from bothends.codecs.cloudevents import pack_attributes, pack_headers
from bothends.codecs.outbox_rows import LIMITS, OutboxRow
from bothends.errors import InvalidEvent
from bothends.events import VERSION_MAX
from bothends.stores.dialect import quoted_schema
from bothends.stores.postgresql.outbox import lock_keys, statements
from bothends.stores.steps import Sql, Steps

__all__ = ["EVENTS_MAX", "Content", "PostgresqlMessages", "check", "pack", "prefix", "unpack"]

_Id = Annotated[bytes, msgspec.Meta(max_length=4 * LIMITS.id_chars)]
_Text = Annotated[str, msgspec.Meta(max_length=LIMITS.id_chars)]
_Topic = Annotated[str, msgspec.Meta(max_length=LIMITS.topic_chars)]
_Key = Annotated[bytes, msgspec.Meta(max_length=LIMITS.key_bytes)]
Content = tuple[
    _Id,
    _Text,
    _Text,
    _Topic,
    _Key | None,
    bytes | None,
    _Text | None,
    bytes,
    Annotated[int, msgspec.Meta(ge=1, le=VERSION_MAX)],
    str | None,
    bytes | None,
]
"""id, source, type, topic, key, body, content type, time, version, attributes, headers. The lengths are limited as in ``add``:
longer values, which only another program could write, fit into no index, and such an event could never be held."""

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[Content]).decode
EVENTS_MAX = 10_000
"""Events that are accepted in one message: twenty times as many as ``add_many`` puts into one. A message is handed over as a
whole."""
_HEAD = 3
"""Bytes of an array's length, at most. They may contain zeros."""
_TEXTS: tuple[Literal[1, 2, 3, 6, 9], ...] = (1, 2, 3, 6, 9)


def prefix(schema: str) -> str:
    """Returns the prefix of the log's messages that belong to the outbox in ``schema``."""
    return f"bothends.{schema}"


def pack(rows_added: Sequence[OutboxRow]) -> bytes:
    """Returns the content of a message for these events, in their order."""
    return _encode(
        [
            (
                row.id.encode(),
                row.source,
                row.type,
                row.topic,
                row.key,
                row.body,
                row.content_type,
                row.time.encode(),
                row.version,
                pack_attributes(row.attributes),
                pack_headers(row.headers),
            )
            for row in rows_added
        ]
    )


def unpack(content: bytes) -> list[Content]:
    """Returns the rows that ``pack`` wrote. Raises ValueError for values that a row of the outbox could not hold: another
    program wrote that message."""
    rows = _decode(content)
    if not rows or len(rows) > EVENTS_MAX:
        raise ValueError(f"a message of {len(rows)} events")
    zeros = content.find(0, _HEAD) >= 0
    for row in rows:
        if zeros and (0 in row[0] or 0 in row[7] or any("\0" in (row[at] or "") for at in _TEXTS)):
            raise ValueError("NUL in a text")
        if not (row[0].isascii() and row[7].isascii()):
            row[0].decode()
            row[7].decode()
    return rows


def check(row: OutboxRow) -> None:
    """Raises InvalidEvent for an event that needs the outbox table."""
    if row.given_id:
        raise InvalidEvent(
            f"id={row.id!r}: with relay_source message no event is stored, so it is not known whether this id was there "
            "before; leave id= out, or set relay_source to auto"
        )
    if row.deliver_at is not None or row.delay_s is not None:
        name = "delay" if row.deliver_at is None else "deliver_at"
        raise InvalidEvent(
            f"{name}: with relay_source message no event is stored, so none can wait for its time; leave {name}= out, or set "
            f"relay_source to auto"
        )


class PostgresqlMessages:
    """Implements ``OutboxSteps`` for one schema, in place of ``PostgresqlOutbox``."""

    def __init__(self, schema: str) -> None:
        self._s = quoted_schema(schema)  # refuses a name with quotes, so the prefix has none
        self._emit = f"select pg_logical_emit_message(true, '{prefix(schema)}', :content::bytea)"

    def plain(self, row: OutboxRow) -> Sql | None:
        """Returns the one statement that adds an ordinary event, without a result to wait for. Returns None if the event needs
        more. Raises InvalidEvent for events that ``check`` refuses."""
        check(row)
        return None if row.strict else Sql(self._emit, {"content": pack([row])}, rows=False)

    def add(self, rows_added: Sequence[OutboxRow], *, again: bool = False) -> Steps[None]:
        """Writes the messages in their order, and waits for no result. They appear in the log if the transaction commits, in
        the order of commits. Raises InvalidEvent, before any SQL, for events that ``check`` refuses. ``again`` changes
        nothing, since no row can be there already."""
        if len(rows_added) == 1 and (statement := self.plain(rows_added[0])) is not None:
            yield statement
            return
        for row in rows_added:
            check(row)
        yield from lock_keys(self._s, rows_added)
        for some in statements(rows_added):
            yield Sql(self._emit, {"content": pack(some)}, rows=False)
