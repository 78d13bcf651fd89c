"""Adds events that exist only in the write-ahead log (``relay_source`` is ``message``).

A message of the log holds a MessagePack array of events. Each event is an array, in the order and with the types of a row that
a store gives to a relay. The events of one ``add_many`` share messages: a message with hundreds of events is read as fast as
one with a single event.
"""

from collections.abc import Sequence
from typing import Annotated, Literal

import msgspec

from bothends.base.codecs.cloudevents import pack_attributes, pack_headers
from bothends.base.codecs.outbox_rows import LIMITS, OutboxRow
from bothends.base.events import VERSION_MAX
from bothends.errors import InvalidEvent
from bothends.stores.dialect import quoted_schema
from bothends.stores.postgresql.outbox import lock_keys, statements
from bothends.stores.steps import Sql, Steps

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
"""The most events that are accepted in one log message: twenty times as many as ``add_many`` puts into one. A message is handed
over as a whole."""
_HEAD = 3
"""The most bytes that the header of the MessagePack array takes. They may contain zeros, unlike the texts after them."""
_TEXTS: tuple[Literal[1, 2, 3, 6, 9], ...] = (1, 2, 3, 6, 9)


def prefix(schema: str) -> str:
    """Returns the prefix that marks logical decoding messages as belonging to the outbox in ``schema``."""
    return f"bothends.{schema}"


def pack(rows_added: Sequence[OutboxRow]) -> bytes:
    """Encodes events, in order, as the content of one logical decoding message."""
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
    """Decodes the events that ``pack`` wrote into a logical decoding message. Raises ValueError for values that an outbox row
    could not hold, which means that another program wrote the message."""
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
    """Raises InvalidEvent for an event that cannot go through the write-ahead log alone, because it has a given id or a
    delay."""
    if row.given_id:
        raise InvalidEvent(
            f"id={row.id!r}: with relay_source=message events are not stored in a table, so a reused id cannot be detected; "
            "leave id= out, or set relay_source to auto"
        )
    if row.deliver_at is not None or row.delay_s is not None:
        name = "delay" if row.deliver_at is None else "deliver_at"
        raise InvalidEvent(
            f"{name}: with relay_source=message events are not stored in a table, so they cannot be delayed; leave {name}= "
            "out, or set relay_source to auto"
        )


class WalMessageOutbox:
    """Adds events as logical decoding messages in the write-ahead log instead of outbox rows, for one schema: see
    ``OutboxSteps``."""

    def __init__(self, schema: str) -> None:
        self._s = quoted_schema(schema)  # refuses a name with quotes, so the prefix has none
        self._emit = f"select pg_logical_emit_message(true, '{prefix(schema)}', :content::bytea)"

    def plain(self, row: OutboxRow) -> Sql | None:
        """Returns the single statement that emits an ordinary event, without a result to wait for. Returns None for a
        ``strict`` event, whose key must be locked first. Raises InvalidEvent for events that ``check`` refuses."""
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
        for batch in statements(rows_added):
            yield Sql(self._emit, {"content": pack(batch)}, rows=False)
