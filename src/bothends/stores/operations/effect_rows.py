"""Reads the external calls (``ctx.once``) of one message, and records an operator's verdict on their outcome."""

from __future__ import annotations

from typing import Any, Literal, NamedTuple

from bothends.stores.dialect import AdminSteps
from bothends.stores.on_dead import ON_DEAD
from bothends.stores.operations.inbox_rows import InboxKey
from bothends.stores.operations.queries import named
from bothends.stores.steps import Steps

OF_MESSAGE = "consumer = :consumer and message_id = :id and source = :source"
"""The SQL condition for the external calls, or the dead letters, of one message. Its parameters are the fields of an
``InboxKey``."""
_CALLS = f"{OF_MESSAGE} and name <> '{ON_DEAD}'"


class ExternalCallState(NamedTuple):
    """The name and state of one call that a handler has made to another system with ``ctx.once``."""

    name: str
    state: str
    decided_by: str | None
    """The verdict of an operator."""


def states(admin: AdminSteps, message: InboxKey, *, lock: bool) -> Steps[list[ExternalCallState]]:
    """Returns the states of a message's external calls. ``lock`` locks their rows until the transaction ends."""
    result = yield admin.sql(
        f"select name, state, decided_by from {{s}}.effects where {_CALLS} {'{lock}' if lock else ''}", **message._asdict()
    )
    return [ExternalCallState(*row) for row in result.rows]


def details(admin: AdminSteps, message: InboxKey) -> Steps[list[dict[str, Any]]]:
    """Returns up to 100 of a message's external calls (``ctx.once``) as dicts, sorted by name."""
    result = yield admin.sql(
        f"select name, state, key, error, runs, decided_by from {{s}}.effects where {_CALLS} order by name limit 100",
        **message._asdict(),
    )
    return named(result, "name state key error runs decided_by")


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
        f"update {{s}}.effects set state = :state, decided_by = :verdict, changed_at = {{now}}, result = case "
        f"when :state = 'completed' then cast(:result as {{type:blob}}) else result end where {OF_MESSAGE} and name = :name",
        **message._asdict(),
        name=name,
        state=state,
        verdict=verdict,
        result=result,
    )
