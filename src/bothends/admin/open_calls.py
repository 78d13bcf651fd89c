"""Describes the ``ctx.once`` calls with an unknown outcome, for the commands that would end their messages."""

from collections.abc import Collection, Iterable

from bothends.core.open_calls import describe_open_call
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import inbox_rows
from bothends.stores.operations.dead_letter_rows import DeadLetter
from bothends.stores.operations.inbox_rows import OpenCallRow
from bothends.stores.steps import Steps

LISTED_MAX = 100
"""The most calls that are listed for a whole consumer."""


def describe(calls: Iterable[OpenCallRow]) -> list[str]:
    return [f"{describe_open_call(call.name, call.key)} for message {call.message_id}" for call in calls]


def of_messages(admin: AdminSteps, consumer: int, ids: Collection[str]) -> Steps[list[str]]:
    return describe((yield from inbox_rows.open_calls(admin, consumer, ids)))


def of_letters(admin: AdminSteps, letters: Collection[DeadLetter]) -> Steps[list[str]]:
    """A conflict has no calls: those with its id belong to another message."""
    described = []
    for consumer in sorted({letter.consumer_id for letter in letters}):
        names = {(x.source, x.message_id) for x in letters if x.consumer_id == consumer and x.reason != "conflict"}
        calls = yield from inbox_rows.open_calls(admin, consumer, {id for _, id in names})
        described += describe(call for call in calls if (call.source, call.message_id) in names)
    return described


def of_consumer(admin: AdminSteps, consumer: int, *, only_unread: bool = False) -> Steps[list[str]]:
    """Describes the open calls of the messages that have not ended. With ``only_unread``, these are only the messages that
    went back to the broker, for example because a stop has interrupted them."""
    return describe((yield from inbox_rows.unsettled_calls(admin, consumer, only_unread=only_unread, limit=LISTED_MAX)))
