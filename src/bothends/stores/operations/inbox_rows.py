"""Reads and changes what the inbox knows of one message, for repairs: its row, and the outcomes of its external calls
(``ctx.once``)."""

from collections.abc import Collection
from typing import Any, Literal, NamedTuple

from bothends.stores.common.effects import IS_CALL, IS_OPEN
from bothends.stores.dialect import AdminSteps
from bothends.stores.on_dead import ON_DEAD
from bothends.stores.operations.queries import named
from bothends.stores.steps import Steps

INBOX = "consumer = :consumer and id = :id and source = :source"
"""Selects the inbox row of one message. Its parameters are the fields of an ``InboxKey``."""
OF_MESSAGE = "consumer = :consumer and message_id = :id and source = :source"
"""The SQL condition for the external calls, or the dead letters, of one message. Its parameters are the fields of an
``InboxKey``."""
_CALLS = f"{OF_MESSAGE} and name <> '{ON_DEAD}'"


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
    query = f"update {{s}}.inbox set state = 'k', changed_at = {{now}} where {INBOX} and state in ('d', 'x')"
    changed = yield admin.sql(query, **message._asdict())
    return bool(changed.count)


def mark_dead(admin: AdminSteps, message: InboxKey) -> Steps[None]:
    """Changes a message's inbox row to dead, if it is parked. Runs in the caller's transaction."""
    query = f"update {{s}}.inbox set state = 'd', changed_at = {{now}} where {INBOX} and state = 'k'"
    yield admin.sql(query, **message._asdict())


def mark_discarded(admin: AdminSteps, message: InboxKey) -> Steps[None]:
    """Changes a message's inbox row to discarded, if it is dead. Runs in the caller's transaction."""
    query = f"update {{s}}.inbox set state = 'x', changed_at = {{now}} where {INBOX} and state = 'd'"
    yield admin.sql(query, **message._asdict())


class ExternalCallState(NamedTuple):
    """The name and state of one call that a handler has made to another system with ``ctx.once``."""

    name: str
    state: str
    decided_by: str | None
    """The verdict of an operator."""


def states(admin: AdminSteps, message: InboxKey, *, lock: bool) -> Steps[list[ExternalCallState]]:
    """Returns the states of a message's external calls. ``lock`` locks their rows until the transaction ends."""
    query = f"select name, state, decided_by from {{s}}.effects where {_CALLS} {'{lock}' if lock else ''}"
    result = yield admin.sql(query, **message._asdict())
    return [ExternalCallState(*row) for row in result.rows]


def details(admin: AdminSteps, message: InboxKey) -> Steps[list[dict[str, Any]]]:
    """Returns up to 100 of a message's external calls (``ctx.once``) as dicts, sorted by name."""
    result = yield admin.sql(
        f"select name, state, key, error, runs, decided_by, {IS_CALL} and {IS_OPEN} from {{s}}.effects where {_CALLS} "
        "order by name limit 100",
        **message._asdict(),
    )
    return [row | {"open": bool(row["open"])} for row in named(result, "name state key error runs decided_by open")]


class OpenCallRow(NamedTuple):
    """A ``ctx.once`` call that may or may not have taken effect."""

    source: str
    message_id: str
    name: str
    key: str
    error: str


_OPEN_CALLS = (
    f"select source, message_id, name, key, error from {{s}}.effects e where consumer = :consumer and {IS_CALL} and {IS_OPEN}"
)


def open_calls(admin: AdminSteps, consumer: int, ids: Collection[str]) -> Steps[list[OpenCallRow]]:
    """Returns the open calls of the consumer's messages with these ids."""
    query = f"{_OPEN_CALLS} and message_id {{text:ids}} order by message_id, name"
    result = yield admin.sql(query, consumer=consumer, ids=admin.values(ids))
    return [OpenCallRow(*row) for row in result.rows]


def unsettled_calls(admin: AdminSteps, consumer: int, *, only_unread: bool, limit: int) -> Steps[list[OpenCallRow]]:
    """Returns the open calls of the consumer's messages that are neither processed nor discarded. With ``only_unread``, only
    of those that have no inbox row. Reads all calls of the consumer."""
    settled = "" if only_unread else "and i.state in ('p', 'x')"
    result = yield admin.sql(
        f"{_OPEN_CALLS} and not exists (select 1 from {{s}}.inbox i where i.consumer = e.consumer and i.id = e.message_id "
        f"and i.source = e.source {settled}) order by message_id, name limit :limit",
        consumer=consumer,
        limit=limit,
    )
    return [OpenCallRow(*row) for row in result.rows]


def decide(
    admin: AdminSteps,
    message: InboxKey,
    name: str,
    *,
    state: Literal["completed", "not_sent"],
    verdict: str,
    result: bytes | None,
) -> Steps[None]:
    """Stores an operator's verdict on one external call, and the call's ``result`` if it is completed. Runs in the caller's
    transaction."""
    yield admin.sql(
        f"update {{s}}.effects set state = :state, decided_by = :verdict, worker = '', changed_at = {{now}}, result = case "
        f"when :state = 'completed' then cast(:result as {{type:blob}}) else result end where {OF_MESSAGE} and name = :name",
        **message._asdict(),
        name=name,
        state=state,
        verdict=verdict,
        result=result,
    )
