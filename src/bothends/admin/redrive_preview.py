"""Predicts what a redrive does with each dead letter, by the rules of the redrive itself. Changes nothing."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from bothends.admin.console import Console
from bothends.asking.reply_rows import is_over
from bothends.repairs.redrive import READ_MAX, REFUSABLE, Decision, refusal, sorting
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import dead_letter_rows
from bothends.stores.operations.dead_letter_rows import DeadLetter
from bothends.stores.steps import Steps

__all__ = ["Preview", "expired_requests", "preview"]


class Preview(NamedTuple):
    """The ids of dead letters, each in one field."""

    ready: list[int]
    overtaken: list[int]
    refused: dict[int, str]
    """With the reason of each."""
    needless: list[int]
    """Their message was handled, or waits for its run, already."""
    expired: list[int]
    """Requests that will be answered with ``expired``, and not carried out."""
    unsure: int
    """How many of ``overtaken`` are so only perhaps."""


def preview(
    console: Console,
    admin: AdminSteps,
    letters: Sequence[DeadLetter],
    decisions: Mapping[str, Decision],
    read_max: int = READ_MAX,
) -> Steps[Preview]:
    """Sorts ``letters`` by what a redrive with these ``decisions`` would do now."""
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
    ready, overtaken = ([letter.id for letter in some] for some in (parts.ready, parts.overtaken))
    return Preview(ready, overtaken, refused, needless, expired, parts.unsure)


def expired_requests(console: Console, admin: AdminSteps, letters: Sequence[DeadLetter]) -> Steps[list[int]]:
    """Returns the ids of the dead letters that are requests, and whose deadline would keep them from being carried out."""
    declared = {name: console.declared(name) for name in {letter.consumer for letter in letters}}
    commands = {(name, type_) for name, consumer in declared.items() if consumer is not None for type_ in consumer.commands}
    found = []
    for letter in letters:
        if (letter.consumer, letter.type) in commands and (yield from _has_expired(admin, letter)):
            found.append(letter.id)
    return found


def _has_expired(admin: AdminSteps, letter: DeadLetter) -> Steps[bool]:
    """A request whose handler with ``effects=True`` has started once does not expire."""
    if (found := (yield from dead_letter_rows.headers_unless_started(admin, letter.id))) is None:
        return False
    headers, now = found
    return is_over(dict(headers), now)
