"""Redrives many dead letters as a job, which outlives the process that started it. For scheduled jobs, see ``jobs.py``.

``start`` writes down the selected dead letters. ``advance`` redrives the next few and counts the results, in one transaction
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

from bothends.errors import ConfigError
from bothends.repairs.audit import Actor, audit
from bothends.repairs.dead_letters import Filter, conditions
from bothends.repairs.errors import NotThere, Refused
from bothends.repairs.redrive import Decision, decision, redrive
from bothends.stores.connection import Connection
from bothends.stores.contract import AdminSteps
from bothends.stores.faults import StoreFault, fault_of
from bothends.stores.operations.queries import named
from bothends.stores.steps import Steps, run
from bothends.stores.transactions import in_transaction

__all__ = ["JOB_MAX", "advance", "cancel", "due", "follow", "job", "jobs", "start", "take_over"]

JOB_MAX = 100_000
"""Largest number of dead letters in one job."""
WAITING_MAX = 1_000
"""Largest number of a job's messages that wait for a worker. More could fill the room for parked messages."""
_BATCH = 50
_REFUSALS_MAX = 10
_RECENT_MAX = 1_000
_LOOK_S, _TAKE_OVER_S, _UNATTENDED_S = 0.2, 3.0, 10.0
_LOCK_S, _FROZEN_S = 0.2, 10.0
"""Seconds that a batch waits for a lock, and that it keeps its own if its process freezes."""
_COUNTS = ("waiting", "done", "failed_again", "skipped", "refused")
_FIELDS = (
    "id",
    "state",
    "by",
    "reason",
    "consumers",
    "fingerprint",
    "rate",
    "stop_after_failures",
    "total",
    *_COUNTS,
    "refusals",
)


def start(
    admin: AdminSteps,
    wanted: Filter,
    actor: Actor,
    *,
    most: int = JOB_MAX,
    rate: float | None = None,
    stop_after_failures: int | None = None,
    decisions: Mapping[str, Decision] | None = None,
) -> Steps[int]:
    """Starts a job for the first ``most`` (at most ``JOB_MAX``) dead letters that ``wanted`` selects, and returns its number.

    With ``wanted.seen``, the same selection again returns the same job. ``rate`` limits the dead letters per second.
    ``stop_after_failures`` stops the job once so many are dead again. Raises ConfigError for a value out of range.
    """
    if rate is not None and not 0.001 <= rate <= 10_000:
        raise ConfigError(f"a redrive cannot have the rate {rate:g}; give 0.001 to 10000 dead letters per second")
    if stop_after_failures is not None and not 1 <= stop_after_failures <= JOB_MAX:
        raise ConfigError(f"a redrive cannot stop after {stop_after_failures} failures; give 1 to {JOB_MAX}")
    where, params = yield from conditions(admin, wanted)
    request = hashlib.sha256(json.dumps(astuple(wanted)).encode()).hexdigest() if wanted.seen else None
    made = yield admin.sql(
        """insert into {s}.redrive_jobs (request, by, reason, fingerprint, decisions, rate, stop_after_failures, at, changed_at)
           values (:request, :by, :reason, :fingerprint, :decisions, :rate, :failures, {now}, {now})
           on conflict do nothing returning id""",
        request=request,
        by=actor.by,
        reason=actor.reason,
        fingerprint=wanted.fingerprint or "",
        rate=rate,
        decisions=json.dumps([str(one) for one in (decisions or {}).values()]),
        failures=stop_after_failures,
    )
    if not made.rows:
        return int((yield admin.sql("select id from {s}.redrive_jobs where request = :request", request=request)).rows[0][0])
    number = int(made.rows[0][0])
    chosen = yield admin.sql(
        f"""insert into {{s}}.redrive_letters (job, position, letter, state, redrives)
            select :job, d.position, d.id, d.state, d.redrives from {{s}}.dead_letters d
            join {{s}}.consumers c on c.id = d.consumer where {where} order by d.position, d.id limit :most""",
        **params,
        job=number,
        most=max(0, min(most, JOB_MAX)),
    )
    consumers = [wanted.consumer] if wanted.consumer else (yield from _consumers(admin, number))
    yield admin.change(
        "update {s}.redrive_jobs set total = :total, consumers = :consumers, state = :state, "
        "next_at = case when :busy then {now} end where id = :job",
        job=number,
        total=chosen.count,
        consumers=json.dumps(consumers),
        busy=chosen.count > 0,
        state="running" if chosen.count else "finished",
    )
    yield from audit(
        admin,
        actor,
        "dead redrive",
        f"redrive job {number}",
        {"consumers": consumers, "total": chosen.count, "rate": rate, "stop_after_failures": stop_after_failures},
    )
    return number


def _consumers(admin: AdminSteps, number: int) -> Steps[list[str]]:
    found = yield admin.sql(
        "select name from {s}.consumers where id in (select distinct (select consumer from {s}.dead_letters where id = letter) "
        "from {s}.redrive_letters where job = :job) order by name",
        job=number,
    )
    return [name for (name,) in found.rows]


def job(admin: AdminSteps, number: int) -> Steps[dict[str, Any]]:
    """Returns a job with its progress. Raises NotThere if there is none with that number.

    Of its ``total``, ``left`` have not had their turn, ``skipped`` were redriven or discarded by others meanwhile, and
    ``redriven`` are ``waiting``, ``done`` or have ``failed_again``. It is ``unattended`` if no worker advances it.
    """
    found = yield from _read(admin, "where id = :job", job=number)
    if not found:
        raise NotThere(f"there is no redrive job {number}; `bothends dead jobs` shows them")
    return found[0]


def jobs(admin: AdminSteps, limit: int = 20, prefixes: Sequence[str] = ()) -> Steps[list[dict[str, Any]]]:
    """Returns the newest jobs. With ``prefixes``, only those of consumers whose full name begins with one of them."""
    found = yield from _read(admin, "order by id desc limit :limit", limit=_RECENT_MAX if prefixes else limit)
    return [one for one in found if not prefixes or any(name.startswith(tuple(prefixes)) for name in one["consumers"])][:limit]


def _read(admin: AdminSteps, which: str, **params: Any) -> Steps[list[dict[str, Any]]]:
    found = yield admin.sql(
        f"select {', '.join(_FIELDS)}, {{at:at}}, {{at:changed_at}}, state = 'running' and next_at < {{ago:silent_s}} "
        f"from {{s}}.redrive_jobs {which}",
        **params,
        silent_s=_UNATTENDED_S,
    )
    return [
        row
        | {
            "consumers": json.loads(row["consumers"]),
            "refusals": json.loads(row["refusals"]),
            "left": _left(row),
            "unattended": bool(row["unattended"]),
            "redriven": row["waiting"] + row["done"] + row["failed_again"],
        }
        for row in named(found, f"{' '.join(_FIELDS)} at changed_at unattended")
    ]


def _left(row: Mapping[str, Any]) -> int:
    return int(row["total"] - sum(row[name] for name in _COUNTS))


def cancel(admin: AdminSteps, number: int, actor: Actor) -> Steps[bool]:
    """Ends a job. What it has redriven still runs; the rest stays dead. Returns False if it had ended already."""
    ended = yield admin.sql(
        "update {s}.redrive_jobs set state = 'cancelled', changed_at = {now} where id = :job and state = 'running'", job=number
    )
    found = yield from job(admin, number)
    if ended.count:
        yield from audit(admin, actor, "dead cancel", f"redrive job {number}", {"left": found["left"]})
    return bool(ended.count)


def due(admin: AdminSteps) -> Steps[list[int]]:
    """Returns the unfinished jobs that no process is advancing."""
    found = yield admin.sql("select id from {s}.redrive_jobs where next_at <= (select {now}) order by next_at limit 10")
    return [number for (number,) in found.rows]


def take_over(admin: AdminSteps, number: int) -> Steps[bool]:
    """Keeps other workers from taking over a job that is due. Returns False if one was quicker."""
    taken = yield admin.sql(
        "update {s}.redrive_jobs set next_at = {in:keep_s} where id in "
        "(select id from {s}.redrive_jobs where id = :job and next_at <= {now} {skip})",
        job=number,
        keep_s=_TAKE_OVER_S,
    )
    return bool(taken.count)


def follow(connection: Connection, admin: AdminSteps, number: int, *, patience_s: float) -> Iterator[dict[str, Any]]:
    """Advances a job, and yields it after each batch. Ends when all is counted, or nothing has moved for ``patience_s``."""
    before = None
    moved_at = time.monotonic()
    while True:
        began = time.monotonic()
        found = advance(connection, admin, number)
        ended = time.monotonic()
        yield found
        if found["state"] != "running" and not found["waiting"]:
            return
        if before is None or found["changed_at"] != before["changed_at"]:
            moved_at = ended
        elif ended - moved_at > patience_s:
            return
        full = (found["total"] if before is None else before["left"]) - found["left"] >= _BATCH
        time.sleep(min(ended - began, 1.0) if full else _LOOK_S)  # half of the time is left to other writers
        before = found


def advance(connection: Connection, admin: AdminSteps, number: int) -> dict[str, Any]:
    """Does one batch of a job, and returns the job. While a handler has locked what the batch needs, nothing moves."""
    try:
        in_transaction(connection, partial(_batch, admin, number))
    except Exception as error:
        if fault_of(error) is not StoreFault.CONTENTION:
            raise
    return run(job(admin, number), connection)


def _batch(admin: AdminSteps, number: int) -> Steps[None]:
    yield from admin.give_way(_LOCK_S, _FROZEN_S)
    locked = yield admin.sql(
        "select decisions, paced, {unix} from {s}.redrive_jobs where id = :job and next_at is not null {skip}", job=number
    )
    if not locked.rows:
        return
    decisions, paced, now_s = locked.rows[0]
    before = yield from job(admin, number)
    row = dict(before)
    runnable = yield from _count_results(admin, row)
    failures = row["stop_after_failures"]
    rate = row["rate"]
    if row["state"] == "running" and failures is not None and row["failed_again"] >= failures:
        row["state"] = "stopped"
    if row["state"] == "running":
        # Each success makes room for one more. So if the fix does not work, only as many fail as were allowed to.
        room = WAITING_MAX if failures is None else min(WAITING_MAX, failures - row["failed_again"] + row["done"])
        count = max(0, min(_BATCH, room - runnable))
        if rate is not None:
            earned = 1.0 if paced is None else max(0.0, min((now_s - paced) * rate, 1.0 + rate * 2 * _LOOK_S))
            count = min(count, int(earned))
            paced = now_s - (earned - count) / rate
        yield from _send(admin, row, count, {one.name: one for one in map(decision, json.loads(decisions))})
        if not _left(row) and not row["waiting"]:
            row["state"] = "finished"
    else:
        yield admin.change("delete from {s}.redrive_letters where job = :job and sent = 0", job=number)
    yield admin.change(
        f"""update {{s}}.redrive_jobs set {", ".join(f"{name} = :{name}" for name in _COUNTS)}, state = :state, paced = :paced,
                refusals = :refusals, next_at = case when :busy then {{in:keep_s}} end,
                changed_at = case when :moved then {{now}} else changed_at end where id = :job""",
        **{name: row[name] for name in ("state", *_COUNTS)},
        refusals=json.dumps(row["refusals"]),
        paced=paced,
        job=number,
        busy=row["state"] == "running" or row["waiting"] > 0,
        keep_s=_TAKE_OVER_S,
        moved=row != before,
    )


def _count_results(admin: AdminSteps, row: dict[str, Any]) -> Steps[int]:
    """Counts in ``row`` the redriven messages that have ended. Returns how many of the others can run: those of a held key,
    and those before which a version is missing, may wait for a later dead letter of this very job, so they must not keep it
    from its turn. A message whose key is not blocked has left that key to wait for a version."""
    found = yield admin.sql(
        """select i.letter, (
               select case when d.redrives > i.redrives + 1 or d.state in ('open', 'discarded') then 'failed_again'
                   when d.state = 'done' then 'done'
                   when d.key is null or (select b.state from {s}.blocked_keys b where b.consumer = d.consumer
                       and b.topic = d.topic and b.key = d.key and b.keyed = d.keyed) not in ('held', 'gap') then 'runnable'
                   else 'held' end
               from {s}.dead_letters d where d.id = i.letter)
           from {s}.redrive_letters i where i.job = :job and i.sent = 1""",
        job=row["id"],
    )
    ended = {letter: result or "skipped" for letter, result in found.rows if result not in ("held", "runnable")}
    for result in ended.values():
        row[result] += 1
        row["waiting"] -= 1
    if ended:
        yield admin.change(
            "delete from {s}.redrive_letters where job = :job and sent = 1 and letter {any:ended}",
            job=row["id"],
            ended=admin.values(ended),
        )
    return sum(result == "runnable" for _, result in found.rows)


def _send(admin: AdminSteps, row: dict[str, Any], count: int, decisions: Mapping[str, Decision]) -> Steps[None]:
    """Redrives the next ``count`` dead letters, and counts them in ``row``."""
    found = yield admin.sql(
        "select position, letter, state, redrives from {s}.redrive_letters where job = :job and sent = 0 "
        "order by position, letter limit :count",
        job=row["id"],
        count=count,
    )
    for position, letter, state, redrives in found.rows:
        now = yield admin.sql("select state, redrives from {s}.dead_letters where id = :id {lock}", id=letter)
        result = (yield from _redrive(admin, row, letter, decisions)) if now.rows == [(state, redrives)] else "skipped"
        row[result] += 1
        change = "update {s}.redrive_letters set sent = 1" if result == "waiting" else "delete from {s}.redrive_letters"
        yield admin.change(
            f"{change} where job = :job and sent = 0 and position = :position and letter = :letter",
            job=row["id"],
            position=position,
            letter=letter,
        )


def _redrive(admin: AdminSteps, row: dict[str, Any], letter: int, decisions: Mapping[str, Decision]) -> Steps[str]:
    """Redrives one dead letter, and returns the count that it belongs to."""
    try:
        outcome = yield from redrive(admin, letter, Actor(row["by"], row["reason"]), decisions)
    except Refused as error:
        row["refusals"] = [*row["refusals"], str(error)][:_REFUSALS_MAX]
        return "refused"
    return "waiting" if outcome == "redriven" else "skipped"
