"""Reads the records that Debezium's outbox router makes from outbox rows (docs/how-to/debezium.md), and refuses events that
Debezium cannot publish.

The router makes a header from each column, even from a null. So the envelope has empty headers for attributes that are not set,
and the event's own headers are packed into the last header.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from bothends.base.codecs.cloudevents import unpack_headers
from bothends.base.codecs.confluent import SUBJECT
from bothends.errors import InvalidEvent
from bothends.message import Record

if TYPE_CHECKING:
    from bothends.base.codecs.outbox_rows import OutboxRow


PACKED = "bothends-packed-headers"


def unpack_debezium_record(record: Record) -> Record:
    """Returns a record from Debezium as a relay would have sent it, and any other record as it is."""
    headers = record.headers
    if not headers or headers[-1][0] != PACKED:
        return record
    try:
        event_headers = unpack_headers(headers[-1][1])
    except (msgspec.DecodeError, UnicodeDecodeError):  # another program's header of that name
        return record
    return msgspec.structs.replace(record, headers=[*(header for header in headers[:-1] if header[1]), *event_headers])


def check_for_debezium(row: OutboxRow) -> None:
    """Raises InvalidEvent for an event that Debezium cannot publish: a delayed event, or one whose schema must be
    registered."""
    if row.deliver_at is not None or row.delay_s is not None:
        name = "delay" if row.deliver_at is None else "deliver_at"
        raise InvalidEvent(
            f"{name}: Debezium publishes each event at its commit, so none can wait for its time; leave {name}= out, or add "
            f"the event from a job when it is due"
        )
    if row.headers and row.headers[-1][0] == SUBJECT:
        raise InvalidEvent(
            f"{row.type} has codec=, but Debezium does not register its schema as a relay does; leave codec= out, or publish "
            f"with a relay"
        )
