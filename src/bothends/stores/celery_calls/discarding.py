"""Ends Celery calls that an operator discards or erases, and so removes their arguments. The step functions that change rows
run in the caller's transaction."""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from bothends.core.message_names import CELERY_TASK_TYPE
from bothends.stores.celery_calls.rows import DISCARDED, END, ENDED_KEEP_S, ERASED
from bothends.stores.celery_calls.tracing import calls_of_letters
from bothends.stores.dialect import AdminSteps
from bothends.stores.operations.dead_letter_rows import DeadLetter
from bothends.stores.steps import Steps

_END = f"update {{s}}.celery_calls set {END}, letter = null"
_IS_LEASED = "state = 'waiting' and due_at <= {now} and deadline > {now}"


class ErasableCeleryCall(NamedTuple):
    id: str
    task: str
    queue: str
    state: str
    is_scheduled: bool


def end_call_of_letter(admin: AdminSteps, letter: DeadLetter) -> Steps[None]:
    """Ends the call of a dead letter that is being discarded. Leaves a call alone that has turned up or was sent again, or that
    has another dead letter by now."""
    if letter.type != CELERY_TASK_TYPE:
        return
    for call in (yield from calls_of_letters(admin, [letter.id])).values():
        yield admin.change(
            f"{_END} where id = :call and state = 'dead' and letter = :letter",
            call=call,
            letter=letter.message_id,
            note=DISCARDED,
            keep_s=ENDED_KEEP_S,
        )


def end_calls_of_consumer(admin: AdminSteps, consumer: int) -> Steps[None]:
    """Ends the calls of all dead letters of a consumer that is being forgotten."""
    yield admin.change(
        f"{_END} where state = 'dead' and letter in (select message_id from {{s}}.dead_letters where consumer = :consumer)",
        consumer=consumer,
        note=DISCARDED,
        keep_s=ENDED_KEEP_S,
    )


def erasable_calls(admin: AdminSteps, ids: Sequence[str]) -> Steps[list[ErasableCeleryCall]]:
    """Returns those of these calls that have a row and are not erased yet."""
    result = yield admin.sql(
        "select id, task, queue, state, due_at > {now} from {s}.celery_calls where id {text:ids} and task_id <> '' "
        "and (state <> 'ended' or note <> :erased)",
        ids=admin.values(ids),
        erased=ERASED,
    )
    return [ErasableCeleryCall._make(row) for row in result.rows]


def erase_calls(admin: AdminSteps, ids: Sequence[str], states: Collection[str]) -> Steps[list[str]]:
    """Ends those of these calls that are in one of ``states``, and removes their content. Returns their ids. Leaves out a call
    that a relay is sending."""
    erased = yield from admin.change_returning(
        f"{_END} where id {{text:ids}} and state {{text:states}} and not ({_IS_LEASED})",
        returning="id",
        ids=admin.values(ids),
        states=admin.values(states),
        note=ERASED,
        keep_s=ENDED_KEEP_S,
    )
    return [id for (id,) in erased.rows]
