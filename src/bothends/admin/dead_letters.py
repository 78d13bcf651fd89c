"""Lists and shows dead letters. ``engine/repairs/dead_letters.py`` changes them."""

from collections.abc import Sequence
from typing import Any

import msgspec

from bothends.base.codecs import erased
from bothends.base.codecs.requests import FAILED, REPLY_TO, EncodedReply, FailureReply
from bothends.core.begun import failed_runs
from bothends.core.display import as_text, shown
from bothends.core.open_calls import needs_decision
from bothends.core.redaction import NO_RULES
from bothends.engine.repairs.dead_letters import DeadLetterFilter, hex_of, letter_of, no_such_letter, selection_of, split_mark
from bothends.message import Record
from bothends.service.requests.reply_rows import is_over
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import audit_log, dead_letter_rows, inbox_rows
from bothends.stores.operations.dead_letter_rows import DeadLetter
from bothends.stores.steps import Steps

LIST_MAX = 10_000
TEXT_MAX = 100_000
"""Largest number of a body's bytes that are shown."""


def seen_now(admin: AdminSteps) -> Steps[str]:
    """Returns a token for ``DeadLetterFilter.seen``, with which a later command selects only the dead letters that exist
    now."""
    moment = yield from dead_letter_rows.this_moment(admin)
    return f"{moment.last_id}_{moment.at}"


def letters(
    admin: AdminSteps, wanted: DeadLetterFilter, *, limit: int = 100, after: str | None = None
) -> Steps[list[DeadLetter]]:
    """Returns at most ``limit`` (10,000) dead letters, in the order in which their messages first failed. ``after`` is the
    ``cursor`` of the last one on the page before."""
    selection = yield from selection_of(admin, wanted)
    last = None
    if after:
        position, id_ = split_mark(after, "[0-9]{1,18}")
        last = position, int(id_)
    return (yield from dead_letter_rows.page(admin, selection, limit=min(limit, LIST_MAX), after=last))


def owners(admin: AdminSteps, ids: Sequence[int]) -> Steps[dict[int, str]]:
    """Returns the full name of each dead letter's consumer. Raises OperatorTargetNotFound for the first id that is not a dead
    letter."""
    names = yield from dead_letter_rows.consumers_of(admin, ids)
    for number in ids:
        if number not in names:
            raise no_such_letter(number)
    return names


def show(admin: AdminSteps, letter_id: int) -> Steps[dict[str, Any]]:
    """Returns everything about one dead letter: body, headers, history, original and edited hash, audit rows and external
    calls.

    ``attempts`` counts the runs before it last became a dead letter. ``history`` also has the failed runs before earlier
    redrives, up to ``HISTORY_MAX``. ``ended`` says how it was closed, and is None while it is open.
    """
    letter = yield from letter_of(admin, letter_id)
    body, headers, history, hash_, edited, changed_at = yield from dead_letter_rows.contents_of(admin, letter_id)
    audited = yield from audit_log.of_target(admin, f"dead letter {letter_id}")
    effects = yield from inbox_rows.details(admin, letter.inbox)
    is_overdue = letter.state == "done" and REPLY_TO in dict(headers) and is_over(dict(headers), changed_at)
    late_outcome = (yield from _describe_late_request(admin, letter)) if is_overdue else None
    return {
        **letter.as_json(),
        "body": _text(body and NO_RULES.body(bytes(body))),  # once it is cut or encoded, what it hides cannot be found
        "body_cut": len(body or b"") > TEXT_MAX,
        "headers": [[name, _text(value)] for name, value in headers],
        "ended": f"{changed_at}: {late_outcome}" if late_outcome else _ended(letter, changed_at),
        "closed_late": late_outcome is not None,
        "erased": letter.error == erased.ERROR,
        "history": failed_runs(history),
        "hash": hex_of(hash_),
        "edited_hash": hex_of(edited),
        "audit": audited,
        "effects": effects,
        "needs_decision": needs_decision(letter.reason, letter.error),
    }


def _describe_late_request(admin: AdminSteps, letter: DeadLetter) -> Steps[str | None]:
    """Describes the outcome of a dead-lettered request that was closed after its deadline. Returns None if the request was
    carried out, which only its stored reply shows."""
    if (result := (yield from inbox_rows.result_of(admin, letter.inbox))) is None:
        return "the request was past its deadline, and may not have been carried out; the inbox no longer has its result"
    try:
        reply = msgspec.msgpack.decode(result, type=EncodedReply)
        has_expired = reply.type == FAILED and msgspec.json.decode(reply.body, type=FailureReply).reason == "expired"
    except msgspec.DecodeError:  # no reply is stored
        return None
    return "the request was past its deadline, and was not carried out" if has_expired else None


def _ended(letter: DeadLetter, changed_at: str) -> str | None:
    match letter.state:
        case "done" if letter.error == erased.ERROR:
            return f"{changed_at}: closed, and later erased"
        case "done":
            how = (
                f"the attempt after redrive {letter.redrives} succeeded"
                if letter.redrives
                else "the message was handled without a redrive"
            )
            return f"{changed_at}: {how}"
        case "redriven":
            return f"{changed_at}: redriven, and waiting to be handled"
        case "discarded":
            return f"{changed_at}: discarded"
    return None


def _text(value: bytes | None) -> str | None:
    """Returns at most ``TEXT_MAX`` bytes: unchanged if they are text, else as base64."""
    if value is None:
        return None
    part = bytes(value[:TEXT_MAX])
    return as_text(part, is_cut=len(value) > TEXT_MAX) or shown(part)


def record_of(admin: AdminSteps, letter_id: int) -> Steps[tuple[str, Record]]:
    """Returns the consumer's name, and the record as it was delivered, with the body that the dead letter has now."""
    if (name_and_record := (yield from dead_letter_rows.record_of(admin, letter_id))) is None:
        raise no_such_letter(letter_id)
    return name_and_record
