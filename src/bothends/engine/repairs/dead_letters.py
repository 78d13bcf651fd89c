"""Selects, edits and discards dead letters. Redrive is in ``redrive.py``; ``admin/dead_letters.py`` lists and shows them."""

import re
from collections.abc import Sequence
from dataclasses import dataclass

from bothends.core.content_hash import content_hash
from bothends.engine.repairs.audit import AuditActor, audit, consumer_row
from bothends.engine.repairs.errors import OperatorCommandRefused, OperatorTargetNotFound
from bothends.errors import ConfigError
from bothends.stores.celery_calls.discarding import end_call_of_letter
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import dead_letter_rows, inbox_rows, key_rows
from bothends.stores.operations.dead_letter_rows import DeadLetter, DeadLetterCutoff, DeadLetterSelection
from bothends.stores.steps import Steps


@dataclass(frozen=True, slots=True)
class DeadLetterFilter:
    """Selects the dead letters that match every given condition."""

    ids: Sequence[int] = ()
    consumer: str | None = None
    fingerprint: str | None = None
    """The fingerprint, or the beginning of it."""
    reason: str | None = None
    older_than_s: float | None = None
    states: Sequence[str] = ("open",)
    prefixes: Sequence[str] = ()
    """Only dead letters of consumers whose full name is one of these, or begins with one that ends with a dot. Empty: of all
    consumers."""
    seen: str | None = None
    """A token from ``seen_now``. Excludes dead letters that were added, have failed again or were edited since."""
    name: str | None = None
    """The message's subtype, or else its type."""

    def narrow(self) -> bool:
        """Returns whether the filter has any condition. A command on all dead letters needs an explicit option."""
        return bool(self.ids or self.consumer or self.fingerprint or self.reason or self.older_than_s or self.name)


def split_mark(mark: str, second: str) -> tuple[int, str]:
    """Splits a page cursor, or a token from ``seen_now``, into its number and its text. ``second`` is the regular expression
    for the text. Raises ConfigError if ``mark`` has another form."""
    match = re.fullmatch(f"(-?[0-9]{{1,18}})_({second})", mark)
    if match is None:
        raise ConfigError(f"{mark[:60]!r} does not come from a list of dead letters; load the list again")
    return int(match[1]), match[2]


def selection_of(admin: AdminSteps, wanted: DeadLetterFilter) -> Steps[DeadLetterSelection]:
    """Converts a dead letter filter to the form that the store's queries take. Raises OperatorTargetNotFound for a consumer
    that has not run, and ConfigError if ``seen`` is not a token from ``seen_now``."""
    consumer = None if wanted.consumer is None else (yield from consumer_row(admin, wanted.consumer)).id
    return DeadLetterSelection(
        ids=wanted.ids,
        consumer=consumer,
        fingerprint=wanted.fingerprint,
        reason=wanted.reason,
        older_than_s=wanted.older_than_s,
        states=wanted.states,
        prefixes=wanted.prefixes,
        seen=None if wanted.seen is None else DeadLetterCutoff(*split_mark(wanted.seen, "[0-9T:.-]{19,26}Z")),
        name=wanted.name,
    )


def no_such_letter(letter_id: int) -> OperatorTargetNotFound:
    """Returns the error for an id that is no dead letter."""
    return OperatorTargetNotFound(f"there is no dead letter {letter_id}; `bothends dead list` shows them")


def locked(admin: AdminSteps, letter_id: int) -> Steps[DeadLetter]:
    """Returns the dead letter, and locks its row until the transaction ends. Raises OperatorTargetNotFound if there is none
    with that id."""
    yield from dead_letter_rows.lock(admin, letter_id)
    return (yield from letter_of(admin, letter_id))


def letter_of(admin: AdminSteps, letter_id: int) -> Steps[DeadLetter]:
    """Returns the dead letter. Raises OperatorTargetNotFound if there is none with that id."""
    if (letter := (yield from dead_letter_rows.find(admin, letter_id))) is None:
        raise no_such_letter(letter_id)
    return letter


def hex_of(value: bytes | None) -> str | None:
    """Returns a stored hash as text."""
    return None if value is None else bytes(value).hex()


def edit(admin: AdminSteps, letter_id: int, body: bytes | None, actor: AuditActor) -> Steps[bool]:
    """Replaces the body of an open dead letter. Its id stays, and the hashes of the old and the new body are kept.

    Returns False if it has this body already.
    """
    letter = yield from locked(admin, letter_id)
    if letter.state != "open":
        raise OperatorCommandRefused(f"dead letter {letter_id} is {letter.state}: only an open dead letter can be edited")
    old, old_hash = yield from dead_letter_rows.body_of(admin, letter_id)
    if (old is None) == (body is None) and (old is None or bytes(old) == body):
        return False
    new_hash = content_hash(body)
    # A redriven dead letter that changed after another one of its key had failed would be taken for the one that holds the key.
    keeps_time = letter.redrives > 0 and (yield from is_held_by_other_letter(admin, letter))
    yield from dead_letter_rows.replace_body(admin, letter_id, body, new_hash, keeps_time=keeps_time)
    detail = {"message_id": letter.message_id, "hash": hex_of(old_hash), "edited_hash": new_hash.hex()}
    yield from audit(admin, actor, "dead edit", f"dead letter {letter_id}", detail)
    return True


def discard(admin: AdminSteps, letter_id: int, actor: AuditActor) -> Steps[bool]:
    """Closes an open dead letter permanently. Returns False if it was already discarded.

    Its inbox row stays, marked as discarded, and a key that it blocked is released.
    """
    letter = yield from locked(admin, letter_id)
    if letter.state == "discarded":
        return False
    if letter.state != "open":
        raise OperatorCommandRefused(f"dead letter {letter_id} is {letter.state}: it cannot be discarded any more")
    if letter.reason != "conflict":  # else the inbox row belongs to another message
        yield from inbox_rows.mark_discarded(admin, letter.inbox)
    released = yield from release_held_key(admin, letter)
    yield from mark_discarded(admin, letter)
    detail: dict[str, object] = {"consumer": letter.consumer, "message_id": letter.message_id, "key_released": released}
    if letter.reason != "conflict" and (
        calls := (yield from inbox_rows.open_calls(admin, letter.consumer_id, [letter.message_id]))
    ):
        detail["open_calls"] = [call.name for call in calls]
    yield from audit(admin, actor, "dead discard", f"dead letter {letter_id}", detail)
    return True


def mark_discarded(admin: AdminSteps, letter: DeadLetter) -> Steps[None]:
    """Closes a dead letter as discarded, and removes the other stored copy of its content, if there is one."""
    yield from dead_letter_rows.close(admin, letter.id, "discarded")
    yield from end_call_of_letter(admin, letter)


def release_held_key(admin: AdminSteps, letter: DeadLetter) -> Steps[bool]:
    """Unblocks the key that ``letter`` holds, unless another dead letter holds it too. Returns whether it did. Must be called
    before ``letter`` is closed."""
    if letter.key is None or not letter.keyed:
        return False
    if not (yield from key_rows.is_held_once_locked(admin, letter.queue)) or (
        yield from is_held_by_other_letter(admin, letter)
    ):
        return False
    yield from key_rows.resume_key(admin, letter.queue)
    return True


def is_held_by_other_letter(admin: AdminSteps, letter: DeadLetter) -> Steps[bool]:
    """Returns whether a dead letter other than ``letter`` blocks the same key, provided that the key is held."""
    return (yield from dead_letter_rows.holding(admin, letter.queue)) not in ([], [letter.id])
