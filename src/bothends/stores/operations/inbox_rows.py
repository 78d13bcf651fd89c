"""Reads and changes the inbox row of one message, for repairs."""

from __future__ import annotations

from typing import NamedTuple

from bothends.stores.dialect import AdminSteps
from bothends.stores.steps import Steps

INBOX = "consumer = :consumer and id = :id and source = :source"
"""Selects the inbox row of one message. Its parameters are the fields of an ``InboxKey``."""


class InboxKey(NamedTuple):
    """The primary key of an inbox row: one message of one consumer."""

    consumer: int
    id: str
    source: str


def is_processed(admin: AdminSteps, message: InboxKey) -> Steps[bool | None]:
    """Returns whether the message was processed. None if it has no row."""
    result = yield admin.sql(f"select state from {{s}}.inbox where {INBOX}", **message._asdict())
    return bool(result.rows[0][0] == "p") if result.rows else None


def result_of(admin: AdminSteps, message: InboxKey) -> Steps[bytes | None]:
    """Returns the stored result, which is empty if the handler has left none. None if the message has no row."""
    result = yield admin.sql(f"select result from {{s}}.inbox where {INBOX}", **message._asdict())
    return bytes(result.rows[0][0] or b"") if result.rows else None


def mark_parked(admin: AdminSteps, message: InboxKey) -> Steps[bool]:
    """Changes a dead or discarded message's inbox row to parked. Returns False if it is in another state. Runs in the caller's
    transaction."""
    changed = yield admin.sql(
        f"update {{s}}.inbox set state = 'k', changed_at = {{now}} where {INBOX} and state in ('d', 'x')", **message._asdict()
    )
    return bool(changed.count)


def mark_dead(admin: AdminSteps, message: InboxKey) -> Steps[None]:
    """Changes a message's inbox row to dead, if it is parked. Runs in the caller's transaction."""
    yield admin.sql(
        f"update {{s}}.inbox set state = 'd', changed_at = {{now}} where {INBOX} and state = 'k'", **message._asdict()
    )


def mark_discarded(admin: AdminSteps, message: InboxKey) -> Steps[None]:
    """Changes a message's inbox row to discarded, if it is dead. Runs in the caller's transaction."""
    yield admin.sql(
        f"update {{s}}.inbox set state = 'x', changed_at = {{now}} where {INBOX} and state = 'd'", **message._asdict()
    )
