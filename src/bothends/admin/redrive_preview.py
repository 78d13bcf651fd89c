"""Chooses the dead letters of a redrive, and predicts what it would do with each. Changes nothing.

A redrive by filter leaves out the dead letters that could do harm: those that may have been handled, and the overtaken ones
unless the operator includes them. A dead letter that the operator names by its id is never left out.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal

from bothends.admin import dead_letters
from bothends.admin.console import AdminDatabase, AdminSession
from bothends.core.message_names import CELERY_TASK_TYPE
from bothends.core.open_calls import lacks_events
from bothends.engine.repairs.dead_letters import DeadLetterFilter
from bothends.engine.repairs.redrive import (
    READ_MAX,
    REFUSABLE,
    OvertakenLetters,
    UnknownEffectDecision,
    find_overtaken,
    refusal,
)
from bothends.service import Consumer
from bothends.service.requests.reply_rows import is_over
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import dead_letter_rows
from bothends.stores.operations.dead_letter_rows import DeadLetter
from bothends.stores.steps import Steps, run

QUICK_READ_MAX = 2_000
"""Largest number of a partition's records that a page of the dashboard reads."""
RedriveVerdict = Literal["ready", "overtaken", "unsure", "maybe_handled", "incomplete", "refused", "needless", "expired"]
"""What a redrive would do with a dead letter. ``unsure``: it may be overtaken, which could not be checked. ``incomplete``: its
handler did not emit a completed call's events again, which a redrive would accept. ``needless``: its message was already
handled, or is already waiting to run. ``expired``: it is a request that will be answered with ``expired``, and not carried
out."""


@dataclass
class RedrivePlan:
    """The dead letters that a redrive has selected, oldest first, and what it would do with each."""

    harmful: tuple[RedriveVerdict, ...]
    """The verdicts of the dead letters that are left out."""
    verdicts: dict[int, RedriveVerdict] = field(default_factory=dict)
    letters: list[DeadLetter] = field(default_factory=list)
    refusals: dict[int, str] = field(default_factory=dict)
    """The reason for each dead letter that would be refused."""
    taken: list[int] = field(default_factory=list)
    """The ids of the dead letters that are not left out."""
    more: bool = False
    """Whether further dead letters match, beyond the limit."""

    def ids(self, *verdicts: RedriveVerdict) -> list[int]:
        """Returns the ids of the dead letters that have one of these verdicts."""
        return [id_ for id_, verdict in self.verdicts.items() if verdict in verdicts]

    @property
    def left_out(self) -> list[int]:
        return self.ids(*self.harmful)


def takes_overtaken(wanted: DeadLetterFilter, choice: bool | None) -> bool:
    """Returns whether a redrive runs overtaken dead letters. Unless the operator has chosen, it runs those selected by ID."""
    return bool(wanted.ids) if choice is None else choice


def plan(
    console: AdminSession,
    database: AdminDatabase,
    wanted: DeadLetterFilter,
    decisions: Mapping[str, UnknownEffectDecision],
    *,
    limit: int,
    include_overtaken: bool | None = None,
    is_quick: bool = False,
) -> RedrivePlan:
    """Plans a redrive of up to ``limit`` of the dead letters that ``wanted`` selects, with these ``decisions``.

    Dead letters that are left out do not count towards the limit, since they would otherwise hide the rest from every later
    redrive. A plan that ``is_quick``, for a page, counts them, reads less of each topic, and has the database's time limit.
    """
    result = RedrivePlan(() if wanted.ids else ("maybe_handled", "incomplete"))
    if not takes_overtaken(wanted, include_overtaken):
        result.harmful += ("overtaken", "unsure")
    admin = database.store.admin
    size = min(limit, dead_letters.LIST_MAX)
    while True:
        after = result.letters[-1].cursor if result.letters else None
        page = database.ask_list(dead_letters.letters(admin, wanted, limit=size, after=after))
        judging = _judge(console, admin, page, decisions, QUICK_READ_MAX if is_quick else READ_MAX)
        verdicts, refusals = database.ask(judging) if is_quick else run(judging, database.connection)
        for letter in page:
            result.letters.append(letter)
            result.verdicts[letter.id] = verdicts[letter.id]
            if letter.id in refusals:
                result.refusals[letter.id] = refusals[letter.id]
            if verdicts[letter.id] not in result.harmful:
                result.taken.append(letter.id)
            if len(result.letters if is_quick else result.taken) == limit:
                result.more = bool(database.ask(dead_letters.letters(admin, wanted, limit=1, after=letter.cursor)))
                return result
        if len(page) < size:
            return result
        size = dead_letters.LIST_MAX


def _judge(
    console: AdminSession,
    admin: AdminSteps,
    letters: Sequence[DeadLetter],
    decisions: Mapping[str, UnknownEffectDecision],
    read_max: int,
) -> Steps[tuple[dict[int, RedriveVerdict], dict[int, str]]]:
    """Returns the verdict on each dead letter, and the reason for each refusal."""
    inbox = yield from dead_letter_rows.inbox_matches(admin, [letter.id for letter in letters])
    over = set((yield from expired_requests(console, admin, letters)))
    declared = _declared(console, letters)
    verdicts = dict[int, RedriveVerdict]()
    refusals = dict[int, str]()
    for letter in letters:
        is_doubtful = decisions or letter.reason in REFUSABLE or letter.id in inbox
        if is_doubtful and (why := (yield from refusal(admin, letter, decisions))):
            verdicts[letter.id] = "refused"
            refusals[letter.id] = why
        elif inbox.get(letter.id) == "known":
            verdicts[letter.id] = "needless"
        elif letter.id in over:
            verdicts[letter.id] = "expired"
        elif _may_have_been_handled(letter, declared[letter.consumer]):
            verdicts[letter.id] = "maybe_handled"
        elif lacks_events(letter.error):
            verdicts[letter.id] = "incomplete"
    runs = [letter for letter in letters if letter.id not in verdicts]
    found = yield from overtaken(console, admin, runs, read_max)
    for letter in runs:
        verdicts[letter.id] = "overtaken" if letter.id in found.certain else "unsure" if letter.id in found else "ready"
    return verdicts, refusals


def _may_have_been_handled(letter: DeadLetter, consumer: Consumer | None) -> bool:
    """Returns whether the message may have taken effect in a way that neither the inbox nor ``ctx.once`` would recognise."""
    if letter.type == CELERY_TASK_TYPE:
        return letter.reason in ("worker_lost", "call_lost")
    if letter.reason == "worker_lost":  # the transaction of any other consumer was rolled back
        return consumer is not None and consumer.at_most_once
    return letter.reason in ("maybe_handled", "transaction_ended")


def overtaken(
    console: AdminSession, admin: AdminSteps, letters: Sequence[DeadLetter], read_max: int = READ_MAX
) -> Steps[OvertakenLetters]:
    """Finds the dead letters that a redrive would run after later messages of their key. If all events of a consumer have
    ``sequence=``, none is overtaken: the worker applies each in the order of the versions, or ignores it."""
    sequenced = {
        (name, type_)
        for name, consumer in _declared(console, letters).items()
        if consumer is not None and all(handler.event.sequence is not None for handler in consumer.handlers.values())
        for type_ in consumer.handlers
    }
    by_arrival = [letter for letter in letters if (letter.consumer, letter.type) not in sequenced]
    return find_overtaken(admin, console.broker_of, by_arrival, read_max)


def _declared(console: AdminSession, letters: Sequence[DeadLetter]) -> dict[str, Consumer | None]:
    return {name: console.declared(name) for name in {letter.consumer for letter in letters}}


def expired_requests(console: AdminSession, admin: AdminSteps, letters: Sequence[DeadLetter]) -> Steps[list[int]]:
    """Returns the ids of the dead letters that are requests, and whose deadline would keep them from being carried out."""
    declared = _declared(console, letters)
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
