"""Prepares rows of the outbox for SQL."""

from typing import Any

from msgspec.structs import asdict

from bothends.base.codecs.cloudevents import pack_attributes, pack_headers
from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.errors import DuplicateEventId


def columns(row: OutboxRow) -> dict[str, Any]:
    """Returns an outbox row as SQL parameters, named like the fields of ``OutboxRow``, with attributes and headers packed."""
    return asdict(row) | {"attributes": pack_attributes(row.attributes), "headers": pack_headers(row.headers)}


def duplicate(row: OutboxRow) -> DuplicateEventId:
    return DuplicateEventId(
        f"source {row.source!r} already has an event with id {row.id!r}; nothing was written, and the transaction is still "
        "usable. If this is the same event, continue; otherwise give it a different id"
    )
