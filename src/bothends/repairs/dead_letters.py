"""Lists, shows, edits and discards dead letters. Redrive is in ``redrive.py``."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from bothends.asking.reply_rows import is_over
from bothends.codecs.requests import FAILED, REPLY_TO, Failed, Reply
from bothends.core.content_hash import content_hash
from bothends.core.display import shown
from bothends.errors import ConfigError
from bothends.message import Record
from bothends.repairs.audit import Actor, audit, consumer_row
from bothends.repairs.errors import NotThere, Refused
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import audit_log, dead_letter_rows, effect_rows, inbox_rows, key_rows
from bothends.stores.operations.dead_letter_rows import DeadLetter
from bothends.stores.operations.letter_selection import Moment, Selection
from bothends.stores.steps import Steps

__all__ = [
    "LIST_MAX",
    "DeadLetter",
    "Filter",
    "discard",
    "edit",
    "let_key_go",
    "letters",
    "locked",
    "other_holds",
    "owners",
    "record_of",
    "seen_now",
    "selection_of",
    "show",
]

LIST_MAX = 10_000
TEXT_MAX = 100_000
"""Largest number of a body's bytes that are shown."""


@dataclass(frozen=True, slots=True)
class Filter:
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
    """An answer of ``seen_now``. Leaves out dead letters that have come, died again or been edited since."""
    name: str | None = None
    """The name of a task, or an event's type."""

    def narrow(self) -> bool:
        """Returns whether any condition is given. A command on all dead letters needs an option that says so."""
        return bool(self.ids or self.consumer or self.fingerprint or self.reason or self.older_than_s or self.name)


def seen_now(admin: AdminSteps) -> Steps[str]:
    """Returns a mark of this moment, for ``Filter.seen``."""
    moment = yield from dead_letter_rows.this_moment(admin)
    return f"{moment.last_id}_{moment.at}"


def _parts(mark: str, second: str) -> tuple[int, str]:
    found = re.fullmatch(f"(-?[0-9]{{1,18}})_({second})", mark)
    if found is None:
        raise ConfigError(f"{mark[:60]!r} does not come from a list of dead letters; load the list again")
    return int(found[1]), found[2]


def selection_of(admin: AdminSteps, wanted: Filter) -> Steps[Selection]:
    """Returns ``wanted`` as the store takes it. Raises NotThere for a consumer that has not run, and ConfigError if ``seen`` is
    no answer of ``seen_now``."""
    consumer = None if wanted.consumer is None else (yield from consumer_row(admin, wanted.consumer)).id
    return Selection(
        ids=wanted.ids,
        consumer=consumer,
        fingerprint=wanted.fingerprint,
        reason=wanted.reason,
        older_than_s=wanted.older_than_s,
        states=wanted.states,
        prefixes=wanted.prefixes,
        seen=None if wanted.seen is None else Moment(*_parts(wanted.seen, "[0-9T:.-]{19,26}Z")),
        name=wanted.name,
    )


def letters(admin: AdminSteps, wanted: Filter, *, limit: int = 100, after: str | None = None) -> Steps[list[DeadLetter]]:
    """Returns at most ``limit`` (10,000) dead letters, in the order in which their messages first failed. ``after`` is the
    ``cursor`` of the last one on the page before."""
    selection = yield from selection_of(admin, wanted)
    last = None
    if after:
        position, id_ = _parts(after, "[0-9]{1,18}")
        last = position, int(id_)
    return (yield from dead_letter_rows.page(admin, selection, limit=min(limit, LIST_MAX), after=last))


def owners(admin: AdminSteps, ids: Sequence[int]) -> Steps[dict[int, str]]:
    """Returns the full name of each dead letter's consumer. Raises NotThere for the first id that is no dead letter."""
    found = yield from dead_letter_rows.consumers_of(admin, ids)
    for number in ids:
        if number not in found:
            raise _missing(number)
    return found


def _missing(letter_id: int) -> NotThere:
    return NotThere(f"there is no dead letter {letter_id}; `bothends dead list` shows them")


def locked(admin: AdminSteps, letter_id: int) -> Steps[DeadLetter]:
    """Returns the dead letter, and locks its row until the transaction ends. Raises NotThere if there is none with that id."""
    yield from dead_letter_rows.lock(admin, letter_id)
    return (yield from _one(admin, letter_id))


def _one(admin: AdminSteps, letter_id: int) -> Steps[DeadLetter]:
    if (letter := (yield from dead_letter_rows.find(admin, letter_id))) is None:
        raise _missing(letter_id)
    return letter


def show(admin: AdminSteps, letter_id: int) -> Steps[dict[str, Any]]:
    """Returns everything about one dead letter: body, headers, history, both hashes, audit rows and outside calls.

    ``attempts`` counts the runs before it last became a dead letter. ``history`` has the failed runs of all times
    (``HISTORY_MAX``). ``ended`` says how it was closed; None while it is open.
    """
    letter = yield from _one(admin, letter_id)
    body, headers, history, hash_, edited, changed_at = yield from dead_letter_rows.contents_of(admin, letter_id)
    audited = yield from audit_log.of_target(admin, f"dead letter {letter_id}")
    effects = yield from effect_rows.details(admin, letter.inbox)
    is_overdue = letter.state == "done" and REPLY_TO in dict(headers) and is_over(dict(headers), changed_at)
    lapse = (yield from _lapse(admin, letter)) if is_overdue else None
    return {
        **letter.as_json(),
        "body": _text(body),
        "body_cut": len(body or b"") > TEXT_MAX,
        "headers": [[name, _text(value)] for name, value in headers],
        "ended": f"{changed_at}: {lapse}" if lapse else _ended(letter, changed_at),
        "closed_late": lapse is not None,
        "history": json.loads(history),
        "hash": _hex(hash_),
        "edited_hash": _hex(edited),
        "audit": audited,
        "effects": effects,
    }


def _lapse(admin: AdminSteps, letter: DeadLetter) -> Steps[str | None]:
    """Says what became of a request that was done after its deadline. None if it was carried out: only its reply tells."""
    if (result := (yield from inbox_rows.result_of(admin, letter.inbox))) is None:
        return "it was past its deadline, and may not have been carried out; the inbox no longer tells"
    try:
        reply = msgspec.msgpack.decode(result, type=Reply)
        has_expired = reply.type == FAILED and msgspec.json.decode(reply.body, type=Failed).reason == "expired"
    except msgspec.DecodeError:  # no reply is stored
        return None
    return "the request was past its deadline, and was not carried out" if has_expired else None


def _ended(letter: DeadLetter, changed_at: str) -> str | None:
    match letter.state:
        case "done":
            how = f"the run after redrive {letter.redrives} succeeded" if letter.redrives else "it was handled without one"
            return f"{changed_at}: {how}"
        case "redriven":
            return f"{changed_at}: redriven, it waits for its run"
        case "discarded":
            return f"{changed_at}: discarded"
    return None


def _text(value: bytes | None) -> str | None:
    """Returns at most ``TEXT_MAX`` bytes: unchanged if they are printable text, else as base64."""
    if value is None:
        return None
    part = bytes(value[:TEXT_MAX])
    lines = part.decode("utf-8", "replace").split("\n")
    if "\ufffd" not in lines[-1] and all(line.rstrip("\r").replace("\t", "").isprintable() for line in lines):
        return "\n".join(lines)
    return shown(part)


def _hex(value: bytes | None) -> str | None:
    return None if value is None else bytes(value).hex()


def record_of(admin: AdminSteps, letter_id: int) -> Steps[tuple[str, Record]]:
    """Returns the consumer's name, and the record as it was delivered, with the body that the dead letter has now."""
    if (found := (yield from dead_letter_rows.record_of(admin, letter_id))) is None:
        raise _missing(letter_id)
    return found


def edit(admin: AdminSteps, letter_id: int, body: bytes | None, actor: Actor) -> Steps[bool]:
    """Replaces the body of an open dead letter. Its id stays, and the hashes of the old and the new body are kept.

    Returns False if it has this body already.
    """
    letter = yield from locked(admin, letter_id)
    if letter.state != "open":
        raise Refused(f"dead letter {letter_id} is {letter.state}: only an open one is edited")
    old, old_hash = yield from dead_letter_rows.body_of(admin, letter_id)
    if (old is None) == (body is None) and (old is None or bytes(old) == body):
        return False
    new_hash = content_hash(body)
    yield from dead_letter_rows.replace_body(admin, letter_id, body, new_hash)
    yield from audit(
        admin,
        actor,
        "dead edit",
        f"dead letter {letter_id}",
        {"message_id": letter.message_id, "hash": _hex(old_hash), "edited_hash": new_hash.hex()},
    )
    return True


def discard(admin: AdminSteps, letter_id: int, actor: Actor) -> Steps[bool]:
    """Closes an open dead letter for good. Returns False if it was already discarded.

    Its inbox row stays, marked as discarded, and a key that it held goes on.
    """
    letter = yield from locked(admin, letter_id)
    if letter.state == "discarded":
        return False
    if letter.state != "open":
        raise Refused(f"dead letter {letter_id} is {letter.state}: it cannot be discarded any more")
    if letter.reason != "conflict":  # else the inbox row belongs to another message
        yield from inbox_rows.mark_discarded(admin, letter.inbox)
    released = yield from let_key_go(admin, letter)
    yield from dead_letter_rows.mark_discarded(admin, letter_id)
    yield from audit(
        admin,
        actor,
        "dead discard",
        f"dead letter {letter_id}",
        {"consumer": letter.consumer, "message_id": letter.message_id, "key_released": released},
    )
    return True


def let_key_go(admin: AdminSteps, letter: DeadLetter) -> Steps[bool]:
    """Lets a held key go on, unless another dead letter holds it. Must be called before ``letter`` is closed."""
    if letter.key is None or not letter.keyed:
        return False
    if not (yield from key_rows.is_held_once_locked(admin, letter.queue)) or (yield from other_holds(admin, letter)):
        return False
    yield from key_rows.go_on(admin, letter.queue)
    return True


def other_holds(admin: AdminSteps, letter: DeadLetter) -> Steps[bool]:
    """Returns whether a dead letter other than ``letter`` holds its key, which must be held."""
    return (yield from dead_letter_rows.holding(admin, letter.queue)) not in ([], [letter.id])
