"""Finds the Celery calls of a story. The id of a task, of one of its calls or of one of its dead letters leads to all calls
with that task id, since each retry is a call of its own."""

from collections.abc import Callable, Iterable, Mapping, Sequence

from bothends.admin.trace import Entry, find_entries
from bothends.core.message_names import CELERY_TASK_TYPE, task_from
from bothends.stores.celery_calls import tracing
from bothends.stores.celery_calls.tracing import TracedCeleryCall
from bothends.stores.consumers import StoredConsumer
from bothends.stores.contract import AdminSteps
from bothends.stores.operations.trace import unpublished_ids
from bothends.stores.steps import Steps

CALL = "celery call"
"""The ``where`` of an entry from the table ``celery_calls``."""


def find_entries_with_calls(
    admin: AdminSteps,
    consumers: Sequence[StoredConsumer],
    ids: Sequence[str],
    note: Callable[[str], object],
    *,
    may_scan: bool = False,
) -> Steps[list[tuple[str, Entry]]]:
    """Returns what ``find_entries`` does, and for each id the entries of the Celery task that it belongs to. With ``may_scan``,
    an id that is no message's is also searched for as a task id in the bodies of outbox rows and dead letters."""
    found = yield from find_entries(admin, consumers, ids)
    known = {id for id, _ in found}
    related: dict[str, list[str]] = {id: [] for id in ids}
    # The outbox is read first, so a call that a relay moves meanwhile is not missed.
    for id in (id for id in ids if may_scan and id and id not in known):
        related[id] += yield from _scan(admin, consumers, id)
    calls = yield from _find_calls(admin, ids, found, note)
    for id, of_task in calls.items():
        related[id] += [other for call in of_task for other in (call.id, call.letter) if other]
    found += yield from _find_related(admin, consumers, related)
    # The inbox row of a call only shows that it has arrived at a worker.
    arrivals = {id for id, of_task in calls.items() if any(call.id == id for call in of_task)}
    found = [(id, entry) for id, entry in found if id not in arrivals or entry["where"] != "inbox"]
    return found + [(id, _to_entry(call)) for id, of_task in calls.items() for call in of_task]


def _scan(admin: AdminSteps, consumers: Iterable[StoredConsumer], task_id: str) -> Steps[list[str]]:
    ids = yield from tracing.calls_in_outbox(admin, task_id)
    for consumer in consumers:
        if consumer.name.endswith(".celery"):
            ids += yield from tracing.letters_of_task(admin, consumer.id, task_id)
    return ids


def _find_calls(
    admin: AdminSteps, ids: Sequence[str], found: Sequence[tuple[str, Entry]], note: Callable[[str], object]
) -> Steps[dict[str, list[TracedCeleryCall]]]:
    """Returns the calls of the task that each id belongs to. ``found`` has the entries of these ids."""
    call_ids = {id: id for id in ids}
    if letters := {e["dead_letter"]: id for id, e in found if e["where"] == "dead letter" and e["type"] == CELERY_TASK_TYPE}:
        call_ids |= {letters[n]: call for n, call in (yield from tracing.calls_of_letters(admin, list(letters))).items()}
    of_calls = yield from tracing.task_ids_of(admin, list(call_ids.values()))
    task_ids = {id: of_calls.get(call, id) for id, call in call_ids.items()}
    calls = yield from tracing.calls_of_tasks(admin, list(task_ids.values()))
    if len(calls) >= tracing.CALLS_MAX:
        note(f"only the latest {tracing.CALLS_MAX} Celery calls are shown")
    by_task: dict[str, list[TracedCeleryCall]] = {}
    for call in calls:
        by_task.setdefault(call.task_id, []).append(call)
    return {id: by_task[task_id] for id, task_id in task_ids.items() if task_id in by_task}


def _find_related(
    admin: AdminSteps, consumers: Sequence[StoredConsumer], related: Mapping[str, Sequence[str]]
) -> Steps[list[tuple[str, Entry]]]:
    """Returns (id, entry) for the outbox rows and dead letters of the other messages that belong to each id."""
    pairs = [(id, other) for id, others in related.items() for other in dict.fromkeys(others) if other != id]
    if not pairs:
        return []
    others = list({other for _, other in pairs})
    unpublished = set((yield from unpublished_ids(admin, others)))
    entries: dict[str, list[Entry]] = {}
    for other, entry in (yield from find_entries(admin, consumers, others)):
        if entry["where"] == "outbox" and other in unpublished:
            entry["state"] = "unpublished"
        if entry["where"] != "inbox":
            entries.setdefault(other, []).append(entry)
    return [(id, entry) for id, other in pairs for entry in entries.get(other, ())]


def _to_entry(call: TracedCeleryCall) -> Entry:
    fields = {name: value for name, value in call._asdict().items() if value is not None and name not in ("task", "letter")}
    return {"where": CALL, "type": CELERY_TASK_TYPE, "name": task_from(CELERY_TASK_TYPE, call.task), **fields}
