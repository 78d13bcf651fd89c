"""Finds the Celery calls of a task id, or of a handled message, for ``bothends trace``."""

import json
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from bothends.core.message_names import CELERY_CALL_HEADER, CELERY_TASK_TYPE
from bothends.stores.dialect import AdminSteps
from bothends.stores.operations.queries import COUNT_MAX, SCAN_MAX
from bothends.stores.rows import unpack_headers
from bothends.stores.steps import Steps

CALLS_MAX = 1_000
"""Largest number of calls that one query returns. The latest are chosen."""
_BODIES_MAX = 100
"""Largest number of bodies that one query returns."""
_COLUMNS = (
    "id, task_id, task, queue, state, {at:changed_at}, case when state = 'waiting' and due_at > {now} then {at:due_at} end, "
    "case when state = 'held' then {at:deadline} end, worker, starts, case when state = 'held' then note end, "
    "case when state = 'ended' then note end, caused_by, letter"
)


class TracedCeleryCall(NamedTuple):
    """A row of ``celery_calls`` without its message. Times are RFC 3339."""

    id: str
    task_id: str
    task: str
    queue: str
    state: str
    at: str
    """When the call entered its state."""
    due_at: str | None
    """The end of a countdown that is still running."""
    next_at: str | None
    worker: str | None
    starts: int
    error: str | None
    """Why the call is held."""
    outcome: str | None
    causation_id: str | None
    letter: str | None


def calls_of_tasks(admin: AdminSteps, task_ids: Sequence[str]) -> Steps[list[TracedCeleryCall]]:
    """Returns the calls with these task ids. The retries of a task share its id."""
    result = yield admin.sql(
        f"select {_COLUMNS} from {{s}}.celery_calls where task_id {{text:ids}} order by changed_at desc limit {CALLS_MAX}",
        ids=admin.values(filter(None, task_ids)),  # rows without a task id only remember a revocation
    )
    return [TracedCeleryCall._make(row) for row in result.rows]


def task_ids_of(admin: AdminSteps, call_ids: Sequence[str]) -> Steps[dict[str, str]]:
    """Returns the task id of each of these calls that has a row."""
    result = yield admin.sql("select id, task_id from {s}.celery_calls where id {text:ids}", ids=admin.values(call_ids))
    return dict(result.rows)


def calls_caused_by(admin: AdminSteps, message_ids: Sequence[str]) -> Steps[list[tuple[str, str]]]:
    """Returns (call id, message id) for the calls that the handlers of these messages have made."""
    query = f"select id, caused_by from {{s}}.celery_calls where caused_by {{text:ids}} limit {COUNT_MAX}"
    return [(id, cause) for id, cause in (yield admin.sql(query, ids=admin.values(message_ids))).rows]


def calls_of_letters(admin: AdminSteps, numbers: Sequence[int]) -> Steps[dict[int, str]]:
    """Returns the call id of each of these dead letters that has one."""
    result = yield admin.sql("select id, headers from {s}.dead_letters where id {any:ids}", ids=admin.values(numbers))
    calls = {number: dict(unpack_headers(bytes(headers))).get(CELERY_CALL_HEADER) for number, headers in result.rows}
    return {number: call.decode(errors="replace") for number, call in calls.items() if call}


def calls_in_outbox(admin: AdminSteps, task_id: str) -> Steps[list[str]]:
    """Returns the ids of the calls with this task id that no relay has taken from the outbox. No column has the task id, so it
    is searched for in the bodies of up to ``SCAN_MAX`` rows. Celery sends it as the message's correlation id."""
    ids = []
    for rows in (admin.unread_events(), "{s}.held"):
        result = yield admin.sql(
            f"select id, body from (select id, type, body from {rows} e limit :scan_max) searched "
            f"where type = '{CELERY_TASK_TYPE}' and {admin.contains('body', 'marker')} limit {_BODIES_MAX}",
            marker=f'"correlation_id": {json.dumps(task_id)}'.encode(),
            scan_max=SCAN_MAX,
        )
        ids += [id for id, body in result.rows if _task_id_of_call(bytes(body)) == task_id]
    return ids


def _task_id_of_call(body: bytes) -> object:
    """Reads the task id from a ``StoredCeleryCall``. Returns None if the body is damaged."""
    try:
        first_message = msgspec.msgpack.decode(body)[3][0]
        return json.loads(first_message[1])["correlation_id"]
    except msgspec.DecodeError, ValueError, LookupError, TypeError:
        return None


def letters_of_task(admin: AdminSteps, consumer: int, task_id: str) -> Steps[list[str]]:
    """Returns the message ids of a consumer's dead letters whose JSON body has this task id. That finds letters to which no
    call refers: closed ones, and those of earlier releases."""
    text = json.dumps(task_id)
    result = yield admin.sql(
        "select message_id, body from (select message_id, body from {s}.dead_letters where consumer = :consumer "
        f"limit {SCAN_MAX}) searched where {admin.contains('body', 'spaced')} or {admin.contains('body', 'compact')} "
        f"limit {_BODIES_MAX}",
        consumer=consumer,
        spaced=f'"task_id": {text}'.encode(),
        compact=f'"task_id":{text}'.encode(),
    )
    return [id for id, body in result.rows if _task_id_of_letter(bytes(body)) == task_id]


def _task_id_of_letter(body: bytes) -> object:
    try:
        return json.loads(body)["options"]["task_id"]
    except ValueError, LookupError, TypeError, RecursionError:
        return None
