"""Predicts what a redrive would do with each dead letter, using the same rules as the redrive itself. Changes nothing."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from bothends.admin.console import AdminSession
from bothends.engine.repairs.redrive import READ_MAX, REFUSABLE, UnknownEffectDecision, refusal, sorting
from bothends.service.requests.reply_rows import is_over
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import dead_letter_rows
from bothends.stores.operations.dead_letter_rows import DeadLetter
from bothends.stores.steps import Steps


class RedrivePreview(NamedTuple):
    """The predicted result of a redrive. The id of each dead letter appears in exactly one field."""

    ready: list[int]
    overtaken: list[int]
    refused: dict[int, str]
    """The reason for each dead letter that would be refused."""
    needless: list[int]
    """Dead letters whose message was already handled, or is already waiting to run."""
    expired: list[int]
    """Requests that will be answered with ``expired``, and not carried out."""
    unsure: int
    """How many of ``overtaken`` are only assumed to be overtaken, because that could not be checked."""


def preview(
    console: AdminSession,
    admin: AdminSteps,
    letters: Sequence[DeadLetter],
    decisions: Mapping[str, UnknownEffectDecision],
    read_max: int = READ_MAX,
) -> Steps[RedrivePreview]:
    """Classifies ``letters`` by what a redrive with these ``decisions`` would do with them now."""
    inbox = yield from dead_letter_rows.inbox_matches(admin, [letter.id for letter in letters])
    over = set((yield from expired_requests(console, admin, letters)))
    refused = dict[int, str]()
    needless = list[int]()
    expired = list[int]()
    runs = list[DeadLetter]()
    for letter in letters:
        is_doubtful = decisions or letter.reason in REFUSABLE or letter.id in inbox
        if is_doubtful and (why := (yield from refusal(admin, letter, decisions))):
            refused[letter.id] = why
        elif inbox.get(letter.id) == "known":
            needless.append(letter.id)
        elif letter.id in over:
            expired.append(letter.id)
        else:
            runs.append(letter)
    parts = yield from sorting(admin, console.broker_of, runs, read_max)
    ready, overtaken = ([letter.id for letter in group] for group in (parts.ready, parts.overtaken))
    return RedrivePreview(ready, overtaken, refused, needless, expired, parts.unsure)


def expired_requests(console: AdminSession, admin: AdminSteps, letters: Sequence[DeadLetter]) -> Steps[list[int]]:
    """Returns the ids of the dead letters that are requests, and whose deadline would keep them from being carried out."""
    declared = {name: console.declared(name) for name in {letter.consumer for letter in letters}}
    commands = {(name, type_) for name, consumer in declared.items() if consumer is not None for type_ in consumer.commands}
    expired = []
    for letter in letters:
        if (letter.consumer, letter.type) in commands and (yield from _has_expired(admin, letter)):
            expired.append(letter.id)
    return expired


def _has_expired(admin: AdminSteps, letter: DeadLetter) -> Steps[bool]:
    """Returns whether a dead-lettered request is past its deadline. A request never expires once a handler with
    ``effects=True`` has started it."""
    if (row := (yield from dead_letter_rows.headers_unless_started(admin, letter.id))) is None:
        return False
    headers, now = row
    return is_over(dict(headers), now)
