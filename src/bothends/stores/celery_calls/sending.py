"""Adds Celery calls to their table, leases the due ones to a relay, and records what the broker has answered."""

import json
from collections.abc import Collection, Sequence
from typing import NamedTuple

from bothends.stores import Store
from bothends.stores.celery_calls.rows import COLUMNS, CallRow, call_rows
from bothends.stores.steps import Steps

REVOCATION_KEEP_S = 10_800.0
"""For how long a revocation also applies to calls that are added later. Celery's workers remember one equally long."""
_BATCH_BYTES = 8 * 1024 * 1024
"""A batch ends with the message that exceeds this size, so that a relay can send it within its lease."""
_REVOCATIONS_LOCK = "celery revocations"
_UNSENT = "state not in ('sent', 'arrived', 'started', 'dead', 'ended')"
_NEW = "id text, task_id text, task text, queue text, stamps text, caused_by text, due_s float8, first int, size int"
_REVOKE = (
    "update {s}.celery_calls set revoked = true, "
    f"deadline = case when {_UNSENT} then {{now}} else deadline end, "
    "due_at = case when due_at > {now} then {now} else due_at end "
    "where state not in ('dead', 'ended') and not revoked and "
)


class NewCall(NamedTuple):
    """A call that a relay has read from the outbox."""

    row: CallRow
    stamps: Sequence[str]
    """Each is one line of text that stands for a stamped header and one of its values."""
    caused_by: str | None
    called_s: float
    """Unix seconds, by the caller's clock."""
    eta_s: float | None
    worker_eta_s: float | None = None
    """The end of a countdown that does not wait in the table, but in a Celery worker."""


def add(store: Store, calls: Sequence[NewCall], lease_s: float) -> Steps[set[str]]:
    """Adds calls, and returns the ids of those that were new. Calls without an ``eta`` are leased to the caller for ``lease_s``
    seconds. Runs in the caller's transaction, which only calls with an ``eta`` need."""
    given, first = [], 1
    for call in calls:
        size, stamps = len(call.row.message or b""), "".join(f"\n{stamp}\n" for stamp in call.stamps) or None
        given.append(
            {name: getattr(call.row, name) for name in ("id", "task_id", "task", "queue")}
            | {"stamps": stamps, "caused_by": call.caused_by, "due_s": call.called_s, "first": first, "size": size}
            | {"eta_s": call.eta_s, "start_s": call.eta_s or call.worker_eta_s}
        )
        first += size
    added = yield from store.admin.insert_new(
        "insert into {s}.celery_calls (id, task_id, task, queue, state, message, stamps, caused_by, due_at, deadline, "
        "changed_at) select id, task_id, task, queue, 'waiting', substr(cast(:messages as {type:blob}), first, size), stamps, "
        "caused_by, case when start_s > due_s then {epoch:start_s} when due_s < {unix} then {epoch:due_s} else {now} end, "
        f"coalesce({{epoch:eta_s}}, {{in:lease_s}}), {{now}} "
        f"from {{rows:calls {_NEW}, eta_s float8, start_s float8}} where true",
        returning="id",
        calls=json.dumps(given),
        messages=b"".join(call.row.message or b"" for call in calls),
        lease_s=float(lease_s),
    )
    yield from _apply_revocations(store, [call for call in calls if call.eta_s is not None])
    return {id for (id,) in added.rows}


def _apply_revocations(store: Store, calls: Sequence[NewCall]) -> Steps[None]:
    """Marks the calls that were revoked while they were in the outbox, or before their transaction committed."""
    if not calls:
        return
    admin = store.admin
    names = {call.row.id: {_revocation_id(name) for name in (call.row.task_id, *call.stamps)} for call in calls}
    yield from admin.lock(_REVOCATIONS_LOCK)
    found = yield admin.sql(
        "select id from {s}.celery_calls where id {text:ids}", ids=admin.values(set().union(*names.values()))
    )
    revocations = {id for (id,) in found.rows}
    if revoked := [id for id, own in names.items() if own & revocations]:
        yield admin.change(_REVOKE + "id {text:ids}", ids=admin.values(revoked))


def revoke(store: Store, task_ids: Collection[str], stamps: Collection[str]) -> Steps[None]:
    """Marks calls as revoked, and makes the waiting ones due. Runs in the caller's transaction."""
    admin = store.admin
    yield from admin.lock(_REVOCATIONS_LOCK)
    yield from admin.upsert(
        "insert into {s}.celery_calls (id, task_id, task, queue, state, due_at, deadline, changed_at) "
        "select id, '', '', '', 'ended', {now}, {in:keep_s}, {now} from {rows:names id text} where true",
        unique="id",
        update="deadline = excluded.deadline",
        names=json.dumps([{"id": _revocation_id(name)} for name in {*task_ids, *stamps}]),
        keep_s=REVOCATION_KEEP_S,
    )
    if task_ids:
        yield admin.change(_REVOKE + "task_id {text:ids}", ids=admin.values(task_ids))
    for stamp in stamps:
        yield admin.change(_REVOKE + f"stamps is not null and {admin.contains('stamps', 'stamp')}", stamp=f"\n{stamp}\n")


def _revocation_id(name: str) -> str:
    return f"revoked {name}"


def next_due_s(store: Store) -> Steps[dict[str, float]]:
    """Returns, for the states ``waiting`` and ``held``, the seconds until the next call is due. Omits a state without calls."""
    states = ("waiting", "held")
    first = "order by deadline limit 1"  # with outdated statistics, min() reads every call in that state
    queries = (f"(select -{{age:deadline}} from {{s}}.celery_calls where state = '{state}' {first})" for state in states)
    result = yield store.admin.sql(f"select {', '.join(queries)}")
    return {state: left_s for state, left_s in zip(states, result.rows[0], strict=True) if left_s is not None}


def lease(store: Store, state: str, most: int, lease_s: float) -> Steps[list[CallRow]]:
    """Leases the calls in ``state`` that have been due for longest."""
    sized = "select id, sum(size) over (order by deadline, id) - size as earlier from due"
    batch = f"{_with_due(state, most)} select id from ({sized}) sized where earlier < {_BATCH_BYTES}"
    result = yield from store.admin.change_returning(
        f"update {{s}}.celery_calls set deadline = {{in:lease_s}} where id in ({batch})",
        returning=f"{COLUMNS}, {{unixof:due_at}}",
        lease_s=float(lease_s),
    )
    return call_rows([row[:-1] for row in sorted(result.rows, key=lambda row: (row[-1], row[0]))])


def hold_due(store: Store, note: str, most: int) -> Steps[int]:
    """Marks due calls as held while the broker is down, and returns their number. They stay due for other relays."""
    result = yield from store.admin.change_returning(
        f"update {{s}}.celery_calls set state = 'held', note = :note, changed_at = {{now}} "
        f"where id in ({_with_due('waiting', most)} select id from due)",
        returning="1",
        note=note,
    )
    return len(result.rows)


def _with_due(state: str, most: int) -> str:
    return (
        "with due as materialized (select id, deadline, coalesce(length(message), 0) as size from {s}.celery_calls "
        f"where state = '{state}' and deadline <= {{now}} order by deadline limit {most:d} {{skip}})"
    )


def mark_sent(store: Store, ids: Sequence[str]) -> Steps[None]:
    """Skips a locked row, since a worker has that call already."""
    yield store.admin.change(
        "update {s}.celery_calls set state = 'sent', note = null, deadline = {now}, changed_at = {now} "
        f"where id in (select id from {{s}}.celery_calls where id {{text:ids}} and {_UNSENT} {{skip}})",
        ids=store.admin.values(ids),
    )


def hold(store: Store, ids: Sequence[str], note: str, pause_s: float, *, is_refusal: bool) -> Steps[None]:
    """Records that the broker has not accepted these calls, which are due again after ``pause_s`` seconds."""
    yield store.admin.change(
        "update {s}.celery_calls set state = 'held', note = :note, attempts = attempts + 1, refusals = refusals + :refusals, "
        f"deadline = {{in:pause_s}}, changed_at = {{now}} where id {{text:ids}} and {_UNSENT}",
        ids=store.admin.values(ids),
        note=note,
        refusals=int(is_refusal),
        pause_s=float(pause_s),
    )
