"""Reads and changes redrive jobs (``redrive_jobs``), and the dead letters whose outcome each job has yet to count
(``redrive_letters``)."""

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Literal, NamedTuple

from bothends.stores.dialect import AdminSteps
from bothends.stores.operations.dead_letter_rows import DeadLetterSelection, conditions
from bothends.stores.steps import Steps

COUNTS = ("waiting", "done", "failed_again", "skipped", "refused")
"""The counters of a redrive job. Each dead letter that the job has dealt with is in exactly one of them."""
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
    *COUNTS,
    "refusals",
)
Fate = Literal["done", "failed_again", "runnable", "held"]
"""The outcome of a redriven message. With the last two it still waits; ``held`` means that it cannot run now."""


class RedriveJob(NamedTuple):
    """One redrive job with its progress."""

    id: int
    state: str
    by: str
    reason: str
    consumers: list[str]
    fingerprint: str
    rate: float | None
    stop_after_failures: int | None
    total: int
    waiting: int
    done: int
    failed_again: int
    skipped: int
    refused: int
    refusals: list[str]
    at: str
    changed_at: str
    unattended: bool


class LockedRedriveJob(NamedTuple):
    """The fields of a locked redrive job that are needed to run its next batch, besides those of ``RedriveJob``."""

    decisions: list[str]
    paced: float | None
    """The time up to which the rate is used up, in Unix seconds. None before the first batch, and without a rate."""
    now_s: float


class DeadLetterToRedrive(NamedTuple):
    """A dead letter that a redrive job has selected, with the state and the number of redrives that it had at the job's
    start."""

    position: int
    letter: int
    state: str
    redrives: int


def add(
    admin: AdminSteps,
    *,
    request: str | None,
    by: str,
    reason: str,
    fingerprint: str,
    decisions: Sequence[str],
    rate: float | None,
    stop_after_failures: int | None,
) -> Steps[int | None]:
    """Creates a redrive job without dead letters, and returns its number. Returns None if there is a job for this ``request``
    already. Runs in the caller's transaction."""
    made = yield from admin.insert_new(
        """insert into {s}.redrive_jobs (request, by, reason, fingerprint, decisions, rate, stop_after_failures, at, changed_at)
           values (:request, :by, :reason, :fingerprint, :decisions, :rate, :failures, {now}, {now})""",
        returning="id",
        request=request,
        by=by,
        reason=reason,
        fingerprint=fingerprint,
        rate=rate,
        decisions=json.dumps(decisions),
        failures=stop_after_failures,
    )
    return int(made.rows[0][0]) if made.rows else None


def number_of(admin: AdminSteps, request: str | None) -> Steps[int]:
    """Returns the number of the existing redrive job for this ``request``, after ``add`` has returned None."""
    return int((yield admin.sql("select id from {s}.redrive_jobs where request = :request", request=request)).rows[0][0])


def add_letters(admin: AdminSteps, job: int, wanted: DeadLetterSelection, most: int) -> Steps[int]:
    """Adds the first ``most`` ``wanted`` dead letters to a redrive job, and returns how many it added. Runs in the caller's
    transaction."""
    where, params = conditions(admin, wanted)
    chosen = yield admin.sql(
        f"""insert into {{s}}.redrive_letters (job, position, letter, state, redrives)
            select :job, d.position, d.id, d.state, d.redrives from {{s}}.dead_letters d
            join {{s}}.consumers c on c.id = d.consumer where {where} order by d.position, d.id limit :most""",
        **params,
        job=job,
        most=most,
    )
    return chosen.count


def consumers_of(admin: AdminSteps, job: int) -> Steps[list[str]]:
    """Returns the full names of the consumers whose dead letters the job has."""
    result = yield admin.sql(
        "select name from {s}.consumers where id in (select distinct (select consumer from {s}.dead_letters where id = letter) "
        "from {s}.redrive_letters where job = :job) order by name",
        job=job,
    )
    return [name for (name,) in result.rows]


def begin(admin: AdminSteps, job: int, total: int, consumers: Sequence[str]) -> Steps[None]:
    """Starts a new redrive job, by making it due now. A job without dead letters is finished at once. Runs in the caller's
    transaction."""
    yield admin.change(
        "update {s}.redrive_jobs set total = :total, consumers = :consumers, state = :state, "
        "next_at = case when :busy then {now} end where id = :job",
        job=job,
        total=total,
        consumers=json.dumps(consumers),
        busy=total > 0,
        state="running" if total else "finished",
    )


def find(admin: AdminSteps, job: int, *, unattended_s: float) -> Steps[RedriveJob | None]:
    """Returns the redrive job with this number, or None. A running job counts as unattended once it has been due for
    ``unattended_s``."""
    jobs = yield from _jobs(admin, "where id = :job", job=job, silent_s=unattended_s)
    return jobs[0] if jobs else None


def newest(admin: AdminSteps, limit: int, *, unattended_s: float) -> Steps[list[RedriveJob]]:
    """Returns the newest redrive jobs. A running job counts as unattended once it has been due for ``unattended_s``."""
    return (yield from _jobs(admin, "order by id desc limit :limit", limit=limit, silent_s=unattended_s))


def _jobs(admin: AdminSteps, clauses: str, **params: Any) -> Steps[list[RedriveJob]]:
    result = yield admin.sql(
        f"select {', '.join(_FIELDS)}, {{at:at}}, {{at:changed_at}}, state = 'running' and next_at < {{ago:silent_s}} "
        f"from {{s}}.redrive_jobs {clauses}",
        **params,
    )
    return [_job(row) for row in result.rows]


def _job(row: tuple[Any, ...]) -> RedriveJob:
    consumers, refusals = (json.loads(row[_FIELDS.index(name)]) for name in ("consumers", "refusals"))
    return RedriveJob(*row)._replace(consumers=consumers, refusals=refusals, unattended=bool(row[-1]))


def cancel(admin: AdminSteps, job: int) -> Steps[bool]:
    """Marks a redrive job as cancelled. Returns False if it is not running. Runs in the caller's transaction."""
    query = "update {s}.redrive_jobs set state = 'cancelled', changed_at = {now} where id = :job and state = 'running'"
    ended = yield admin.sql(query, job=job)
    return bool(ended.count)


def due(admin: AdminSteps) -> Steps[list[int]]:
    """Returns the numbers of at most ten unfinished redrive jobs that no process is advancing."""
    result = yield admin.sql("select id from {s}.redrive_jobs where next_at <= (select {now}) order by next_at limit 10")
    return [number for (number,) in result.rows]


def take_over(admin: AdminSteps, job: int, due_in_s: float) -> Steps[bool]:
    """Claims a due redrive job for this process, by postponing it for ``due_in_s`` seconds. Returns False if it is not due, or
    another process has locked it."""
    taken = yield admin.sql(
        "update {s}.redrive_jobs set next_at = {in:keep_s} where id in "
        "(select id from {s}.redrive_jobs where id = :job and next_at <= {now} {skip})",
        job=job,
        keep_s=due_in_s,
    )
    return bool(taken.count)


def lock(admin: AdminSteps, job: int) -> Steps[LockedRedriveJob | None]:
    """Locks a redrive job to run one batch. Returns None if it has nothing left to do, or another process has locked it. Runs
    in the caller's transaction."""
    query = "select decisions, paced, {unix} from {s}.redrive_jobs where id = :job and next_at is not null {skip}"
    locked = yield admin.sql(query, job=job)
    return next((LockedRedriveJob(json.loads(decisions), paced, now_s) for decisions, paced, now_s in locked.rows), None)


def save_progress(
    admin: AdminSteps,
    job: int,
    *,
    state: str,
    counts: Mapping[str, int],
    refusals: Sequence[str],
    paced: float | None,
    busy: bool,
    due_in_s: float,
    moved: bool,
) -> Steps[None]:
    """Stores a redrive job's progress after a batch; ``counts`` has each of ``COUNTS``. A ``busy`` job is due again in
    ``due_in_s`` seconds, and any other never. Its change time is only updated if it has ``moved``. Runs in the caller's
    transaction."""
    yield admin.change(
        f"""update {{s}}.redrive_jobs set {", ".join(f"{name} = :{name}" for name in COUNTS)}, state = :state, paced = :paced,
                refusals = :refusals, next_at = case when :busy then {{in:keep_s}} end,
                changed_at = case when :moved then {{now}} else changed_at end where id = :job""",
        **counts,
        state=state,
        refusals=json.dumps(refusals),
        paced=paced,
        job=job,
        busy=busy,
        keep_s=due_in_s,
        moved=moved,
    )


def fates(admin: AdminSteps, job: int) -> Steps[list[tuple[int, Fate | None]]]:
    """Returns each dead letter that a job has redriven and not yet counted, with its outcome, or None if it was deleted. The
    outcome is ``held`` if the message's key is held, or an earlier version is missing. A message whose key is not blocked has
    left that key to wait for a version, and so is ``held`` too."""
    result = yield admin.sql(
        """select i.letter, (
               select case when d.redrives > i.redrives + 1 or d.state in ('open', 'discarded') then 'failed_again'
                   when d.state = 'done' then 'done'
                   when d.key is null or (select b.state from {s}.blocked_keys b where b.consumer = d.consumer
                       and b.topic = d.topic and b.key = d.key and b.keyed = d.keyed) not in ('held', 'gap') then 'runnable'
                   else 'held' end
               from {s}.dead_letters d where d.id = i.letter)
           from {s}.redrive_letters i where i.job = :job and i.sent = 1""",
        job=job,
    )
    return [(letter, fate) for letter, fate in result.rows]


def delete_sent(admin: AdminSteps, job: int, letters: Iterable[int]) -> Steps[None]:
    """Removes redriven dead letters from a redrive job, once their outcomes are counted. Runs in the caller's transaction."""
    query = "delete from {s}.redrive_letters where job = :job and sent = 1 and letter {any:ended}"
    yield admin.change(query, job=job, ended=admin.values(letters))


def next_unsent(admin: AdminSteps, job: int, count: int) -> Steps[list[DeadLetterToRedrive]]:
    """Returns the next ``count`` dead letters that a redrive job has not dealt with yet."""
    result = yield admin.sql(
        "select position, letter, state, redrives from {s}.redrive_letters where job = :job and sent = 0 "
        "order by position, letter limit :count",
        job=job,
        count=count,
    )
    return [DeadLetterToRedrive(*row) for row in result.rows]


def settle_unsent(admin: AdminSteps, job: int, chosen: DeadLetterToRedrive, *, sent: bool) -> Steps[None]:
    """Records that a redrive job has dealt with a dead letter. If it was redriven (``sent``), it stays in the job until its
    outcome is counted; otherwise it is removed. Runs in the caller's transaction."""
    change = "update {s}.redrive_letters set sent = 1" if sent else "delete from {s}.redrive_letters"
    yield admin.change(
        f"{change} where job = :job and sent = 0 and position = :position and letter = :letter",
        job=job,
        position=chosen.position,
        letter=chosen.letter,
    )


def delete_unsent(admin: AdminSteps, job: int) -> Steps[None]:
    """Removes from a redrive job all dead letters that it has not dealt with yet. Runs in the caller's transaction."""
    yield admin.change("delete from {s}.redrive_letters where job = :job and sent = 0", job=job)
