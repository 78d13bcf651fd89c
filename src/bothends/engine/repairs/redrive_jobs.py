"""Redrives many dead letters as a job, which outlives the process that started it. For scheduled jobs, see ``jobs.py``.

``start`` stores the list of selected dead letters. ``advance`` redrives the next few and counts the results, in one transaction
that locks the job's row. So any process may call it, and may die at any moment. Workers take over each job that no process has
advanced for three seconds.
"""

from __future__ import annotations

import hashlib
import json
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import astuple
from functools import partial
from typing import Any

from bothends.engine.repairs.audit import AuditActor, audit
from bothends.engine.repairs.dead_letters import DeadLetterFilter, selection_of
from bothends.engine.repairs.errors import OperatorCommandRefused, OperatorTargetNotFound
from bothends.engine.repairs.redrive import UnknownEffectDecision, decision, redrive
from bothends.errors import ConfigError
from bothends.stores.connection import Connection
from bothends.stores.contract import AdminSteps
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.operations import dead_letter_rows, redrive_job_rows
from bothends.stores.operations.redrive_job_rows import COUNTS, RedriveJob
from bothends.stores.steps import Steps, run
from bothends.stores.transactions import in_transaction

JOB_MAX = 100_000
"""Largest number of dead letters in one job."""
WAITING_MAX = 1_000
"""Largest number of a job's messages that wait for a worker. More could use up the capacity for parked messages."""
_BATCH = 50
_REFUSALS_MAX = 10
_RECENT_MAX = 1_000
_LOOK_S, _TAKE_OVER_S, _UNATTENDED_S = 0.2, 3.0, 10.0
_LOCK_S, _FROZEN_S = 0.2, 10.0
"""Seconds that a batch waits for a lock, and seconds that it keeps its own locks if its process freezes."""


def start(
    admin: AdminSteps,
    wanted: DeadLetterFilter,
    actor: AuditActor,
    *,
    only: Sequence[int] | None = None,
    left_out: int = 0,
    include_overtaken: bool = False,
    most: int = JOB_MAX,
    rate: float | None = None,
    stop_after_failures: int | None = None,
    decisions: Mapping[str, UnknownEffectDecision] | None = None,
) -> Steps[int]:
    """Starts a redrive job for the first ``most`` (at most ``JOB_MAX``) dead letters that ``wanted`` selects, and returns its
    number.

    ``only`` limits the job to the dead letters that a plan has taken (``admin/redrive_preview.py``). The audit log records how
    many the plan has ``left_out``, and whether it was to ``include_overtaken`` ones. With ``wanted.seen``, repeating the same
    request returns the same job. ``rate`` limits the dead letters per second. ``stop_after_failures`` stops the job once that
    many have failed again. Raises ConfigError for a value out of range.
    """
    if rate is not None and not 0.001 <= rate <= 10_000:
        raise ConfigError(f"a redrive cannot have the rate {rate:g}; give 0.001 to 10000 dead letters per second")
    if stop_after_failures is not None and not 1 <= stop_after_failures <= JOB_MAX:
        raise ConfigError(f"a redrive cannot stop after {stop_after_failures} failures; give 1 to {JOB_MAX}")
    selection = yield from selection_of(admin, wanted)
    if only is not None:
        selection, most = selection._replace(ids=only), min(most, len(only))
    request = hashlib.sha256(json.dumps([*astuple(wanted), include_overtaken]).encode()).hexdigest() if wanted.seen else None
    number = yield from redrive_job_rows.add(
        admin,
        request=request,
        by=actor.by,
        reason=actor.reason,
        fingerprint=wanted.fingerprint or "",
        decisions=[str(verdict) for verdict in (decisions or {}).values()],
        rate=rate,
        stop_after_failures=stop_after_failures,
    )
    if number is None:
        return (yield from redrive_job_rows.number_of(admin, request))
    total = yield from redrive_job_rows.add_letters(admin, number, selection, max(0, min(most, JOB_MAX)))
    consumers = [wanted.consumer] if wanted.consumer else (yield from redrive_job_rows.consumers_of(admin, number))
    yield from redrive_job_rows.begin(admin, number, total, consumers)
    detail: dict[str, object] = {
        "consumers": consumers,
        "total": total,
        "rate": rate,
        "stop_after_failures": stop_after_failures,
    }
    detail |= {"left_out": left_out, "include_overtaken": include_overtaken}
    yield from audit(admin, actor, "dead redrive", f"redrive job {number}", detail)
    return number


def job(admin: AdminSteps, number: int) -> Steps[dict[str, Any]]:
    """Returns a redrive job with its progress. Raises OperatorTargetNotFound if there is none with that number.

    Of its ``total``, ``left`` are not processed yet, ``skipped`` were redriven or discarded by others meanwhile, and
    ``redriven`` are ``waiting``, ``done`` or have ``failed_again``. The job is ``unattended`` if no worker advances it.
    """
    row = yield from redrive_job_rows.find(admin, number, unattended_s=_UNATTENDED_S)
    if row is None:
        raise OperatorTargetNotFound(f"there is no redrive job {number}; `bothends dead jobs` shows them")
    return _with_sums(row)


def jobs(admin: AdminSteps, limit: int = 20, prefixes: Sequence[str] = ()) -> Steps[list[dict[str, Any]]]:
    """Returns the newest redrive jobs. With ``prefixes``, only those of consumers whose full name begins with one of them."""
    rows = yield from redrive_job_rows.newest(admin, _RECENT_MAX if prefixes else limit, unattended_s=_UNATTENDED_S)
    wanted = [row for row in rows if not prefixes or any(name.startswith(tuple(prefixes)) for name in row.consumers)]
    return [_with_sums(row) for row in wanted[:limit]]


def _with_sums(stored: RedriveJob) -> dict[str, Any]:
    row = stored._asdict()
    return row | {"left": _left(row), "redriven": stored.waiting + stored.done + stored.failed_again}


def _left(row: Mapping[str, Any]) -> int:
    return int(row["total"] - sum(row[name] for name in COUNTS))


def cancel(admin: AdminSteps, number: int, actor: AuditActor) -> Steps[bool]:
    """Cancels a redrive job. Messages that it has already redriven still run; the rest stay dead letters. Returns False if the
    job had already ended."""
    ended = yield from redrive_job_rows.cancel(admin, number)
    progress = yield from job(admin, number)
    if ended:
        yield from audit(admin, actor, "dead cancel", f"redrive job {number}", {"left": progress["left"]})
    return ended


def due(admin: AdminSteps) -> Steps[list[int]]:
    """Returns the unfinished redrive jobs that no process is advancing."""
    return redrive_job_rows.due(admin)


def take_over(admin: AdminSteps, number: int) -> Steps[bool]:
    """Claims an unattended redrive job for a few seconds, so that other workers leave it alone. Returns False if another worker
    has claimed it first."""
    return redrive_job_rows.take_over(admin, number, _TAKE_OVER_S)


def follow(connection: Connection, admin: AdminSteps, number: int, *, patience_s: float) -> Iterator[dict[str, Any]]:
    """Advances a redrive job, and yields its progress after each batch. Ends when all results are counted, or when nothing has
    changed for ``patience_s``."""
    before = None
    moved_at = time.monotonic()
    while True:
        began = time.monotonic()
        progress = advance(connection, admin, number)
        ended = time.monotonic()
        yield progress
        if progress["state"] != "running" and not progress["waiting"]:
            return
        if before is None or progress["changed_at"] != before["changed_at"]:
            moved_at = ended
        elif ended - moved_at > patience_s:
            return
        full = (progress["total"] if before is None else before["left"]) - progress["left"] >= _BATCH
        # After a full batch, pause for as long as it took, so that other writers get half of the time.
        time.sleep(min(ended - began, 1.0) if full else _LOOK_S)
        before = progress


def advance(connection: Connection, admin: AdminSteps, number: int) -> dict[str, Any]:
    """Runs one batch of a redrive job, and returns the job's progress. Does nothing if a handler holds a lock that the batch
    needs."""
    try:
        in_transaction(connection, partial(_batch, admin, number))
    except Exception as error:
        if fault_of(error) is not DatabaseErrorKind.CONTENTION:
            raise
    return run(job(admin, number), connection)


def _batch(admin: AdminSteps, number: int) -> Steps[None]:
    yield from admin.give_way(_LOCK_S, _FROZEN_S)
    if (locked := (yield from redrive_job_rows.lock(admin, number))) is None:
        return
    decisions, paced, now_s = locked
    before = yield from job(admin, number)
    row = dict(before)
    runnable = yield from _count_results(admin, row)
    failures = row["stop_after_failures"]
    rate = row["rate"]
    if row["state"] == "running" and failures is not None and row["failed_again"] >= failures:
        row["state"] = "stopped"
    if row["state"] == "running":
        # Each success allows one more message to be redriven. So if the fix does not work, at most ``stop_after_failures``
        # messages fail again.
        capacity = WAITING_MAX if failures is None else min(WAITING_MAX, failures - row["failed_again"] + row["done"])
        count = max(0, min(_BATCH, capacity - runnable))
        if rate is not None:
            earned = 1.0 if paced is None else max(0.0, min((now_s - paced) * rate, 1.0 + rate * 2 * _LOOK_S))
            count = min(count, int(earned))
            paced = now_s - (earned - count) / rate
        yield from _send(admin, row, count, {verdict.name: verdict for verdict in map(decision, decisions)})
        if not _left(row) and not row["waiting"]:
            row["state"] = "finished"
    else:
        yield from redrive_job_rows.delete_unsent(admin, number)
    yield from redrive_job_rows.save_progress(
        admin,
        number,
        state=row["state"],
        counts={name: row[name] for name in COUNTS},
        refusals=row["refusals"],
        paced=paced,
        busy=row["state"] == "running" or row["waiting"] > 0,
        due_in_s=_TAKE_OVER_S,
        moved=row != before,
    )


def _count_results(admin: AdminSteps, row: dict[str, Any]) -> Steps[int]:
    """Adds the results of finished redriven messages to the job's counts in ``row``. Returns how many of the unfinished ones
    can run. Messages with a held key or a missing earlier version are not counted: they may be waiting for a later dead letter
    of this job, so they must not keep it from being redriven."""
    fates = yield from redrive_job_rows.fates(admin, row["id"])
    ended = {letter: fate or "skipped" for letter, fate in fates if fate not in ("held", "runnable")}
    for result in ended.values():
        row[result] += 1
        row["waiting"] -= 1
    if ended:
        yield from redrive_job_rows.delete_sent(admin, row["id"], ended)
    return sum(fate == "runnable" for _, fate in fates)


def _send(admin: AdminSteps, row: dict[str, Any], count: int, decisions: Mapping[str, UnknownEffectDecision]) -> Steps[None]:
    """Redrives the next ``count`` dead letters, and counts them in ``row``."""
    for chosen in (yield from redrive_job_rows.next_unsent(admin, row["id"], count)):
        is_unchanged = (yield from dead_letter_rows.lock_progress(admin, chosen.letter)) == (chosen.state, chosen.redrives)
        result = (yield from _redrive(admin, row, chosen.letter, decisions)) if is_unchanged else "skipped"
        row[result] += 1
        yield from redrive_job_rows.settle_unsent(admin, row["id"], chosen, sent=result == "waiting")


def _redrive(admin: AdminSteps, row: dict[str, Any], letter: int, decisions: Mapping[str, UnknownEffectDecision]) -> Steps[str]:
    """Redrives one dead letter of a job. Returns the name of the counter to increment: "waiting", "skipped" or "refused"."""
    try:
        outcome = yield from redrive(admin, letter, AuditActor(row["by"], row["reason"]), decisions)
    except OperatorCommandRefused as error:
        row["refusals"] = [*row["refusals"], str(error)][:_REFUSALS_MAX]
        return "refused"
    return "waiting" if outcome == "redriven" else "skipped"
