"""Empties our tables between two tests of an application."""

from __future__ import annotations

import json

from bothends.stores.dialect import AdminSteps
from bothends.stores.schema_detection import columns_file
from bothends.stores.steps import Steps

_SPARED = frozenset(
    {
        "consumers",
        "group_members",
        "group_positions",
        "kept_topics",
        "meta",
        "parked_seq",
        "relay_lanes",
        "relay_log",
        "relay_progress",
        "relays",
        "sources",
    }
)
"""The tables that are not emptied. They hold no messages, but say how far relays and consumers have read: without that, old
events would come again."""


def delete_messages(admin: AdminSteps) -> Steps[None]:
    """Deletes all events, inbox rows, dead letters and other traces of messages."""
    versions = json.loads(columns_file(admin.dialect.name).read_text("utf-8")).values()
    for table in sorted((yield from admin.columns()).keys() & set().union(*versions)):  # the schema may have others too
        if (name := table.removeprefix("bothends_")) not in _SPARED:
            yield admin.change(f"delete from {{s}}.{name}")
