"""Predicts what a redrive does with each dead letter, by the rules of the redrive itself. Changes nothing."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from bothends.admin.console import Console
from bothends.asking.reply_rows import is_over
from bothends.repairs.dead_letters import DeadLetter
from bothends.repairs.redrive import READ_MAX, REFUSABLE, Decision, refusal, sorting
from bothends.stores.contract import AdminSteps
from bothends.stores.rows import unpack_headers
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
    found = yield admin.sql(
        """select id, (select case when i.state in ('p', 'k') then 'known' when i.hash <> d.hash then 'other' end
               from {s}.inbox i where i.consumer = d.consumer and i.id = d.message_id and i.source = d.source)
           from {s}.dead_letters d where id {any:ids}""",
        ids=admin.values(letter.id for letter in letters),
    )
    inbox = {id_: row for id_, row in found.rows if row}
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
    found = yield admin.sql(
        """select headers, {at:moment} from {s}.dead_letters d, (select {now} as moment) clock
           where d.id = :id and not exists (select 1 from {s}.effects e where e.consumer = d.consumer
               and e.message_id = d.message_id and e.source = d.source and not (e.name = '(deadline)' and e.key = 'missed'))""",
        id=letter.id,
    )
    return any(is_over(dict(unpack_headers(bytes(headers))), now) for headers, now in found.rows)
