"""Stores which event types each worker of a consumer handles, so that workers of different releases know of each other.

A worker writes its row when it starts and when it stops. In between, its ordinary heartbeat shows that it is alive.

A row counts for as long as it exists, however old it is, because nobody can write a heartbeat during an outage. Only a worker
whose own heartbeat was uninterrupted for ``AWAITED_S`` may conclude that another worker is gone.
"""

from collections.abc import Collection
from typing import NamedTuple

from bothends.core.times import unix_of
from bothends.stores import dated_rows
from bothends.stores.common.inbox import InboxSteps
from bothends.stores.consumers import functions_of, seen
from bothends.stores.dialect import SqlBuilder
from bothends.stores.meta import BEGINS, beginning, handles_row, seen_row
from bothends.stores.operations.audit_log import LOST_S
from bothends.stores.steps import Steps

AWAITED_S = 600.0
"""Seconds for which messages wait for a worker after it was last seen. Outages do not count."""
_WORKERS_MAX = 2_000


class WorkerTypes(NamedTuple):
    """The event types that one worker handles."""

    types: Collection[str]
    unseen_s: float
    """Seconds since the worker's start, last heartbeat or stop."""
    has_stopped: bool
    deployed_s: float
    """Since when the consumer has had workers with exactly these types, in Unix seconds."""


def read(texts: SqlBuilder, consumer: int) -> Steps[dict[str, WorkerTypes]]:
    """Returns the event types of the consumer's current and recent workers, by worker name. Sends one statement."""
    prefix = handles_row(consumer, "")
    result = yield texts.sql(
        "select name, value, {unix}, (select w.value from {s}.meta w where w.name = cast(:heartbeats as {type:text}) || "
        f"substr(h.name, length(cast(:beginning as {{type:text}})) + 1)) from {{s}}.meta h where {BEGINS} limit :most",
        **beginning(prefix),
        heartbeats=seen_row("worker", consumer, ""),
        most=_WORKERS_MAX,
    )
    workers = {}
    for name, value, now_s, heartbeat in result.rows:
        if (row := dated_rows.parsed(name, value, now_s)) is not None:
            types, has_stopped, deployed_s, *_ = row.fields
            unseen_s = min(row.age_s, max(0.0, now_s - (unix_of(heartbeat or "") or 0.0)))
            workers[name.removeprefix(prefix)] = WorkerTypes(types, unseen_s, has_stopped, deployed_s or row.at_s)
    return workers


def note_first_starts(texts: SqlBuilder, inbox: InboxSteps, consumer: int, types: Collection[str]) -> Steps[None]:
    """Records which of a starting worker's handlers are new, or return after more than ``LOST_S``. Must be called before the
    worker and its handlers are recorded."""
    recent = {type_ for worker in (yield from read(texts, consumer)).values() for type_ in worker.types}
    recent |= {type_ for type_, ages_s in (yield from functions_of(texts, consumer)).items() if min(ages_s.values()) < LOST_S}
    if added := set(types) - recent.intersection((yield from seen(texts, "added", consumer))):
        yield from inbox.saw(consumer, "added", added)


def note_start(texts: SqlBuilder, consumer: int, worker: str, types: Collection[str]) -> Steps[None]:
    """Records the types that a starting worker handles, and deletes the old rows that its own row makes unnecessary."""
    workers = yield from read(texts, consumer)
    old = [name for name, other in workers.items() if other.unseen_s > AWAITED_S and set(other.types) <= set(types)]
    yield from _delete(texts, consumer, old)
    yield from _write(texts, consumer, worker, types, workers, has_stopped=False)


def note_stop(texts: SqlBuilder, consumer: int, worker: str, types: Collection[str]) -> Steps[None]:
    """Records that a worker has stopped, so that no further messages are parked for it."""
    yield from _write(texts, consumer, worker, types, (yield from read(texts, consumer)), has_stopped=True)


def forget_absent(texts: SqlBuilder, consumer: int, worker: str, types: Collection[str], *, watched_s: float) -> Steps[float]:
    """Deletes the rows of workers that were not seen for ``AWAITED_S`` of the last ``watched_s`` seconds, in which ``worker``
    has written its heartbeat without interruption. Restores the row of ``worker`` if others have deleted it while it was cut
    off. Returns the seconds until the next row can expire."""
    workers = yield from read(texts, consumer)
    if worker not in workers:
        yield from _write(texts, consumer, worker, types, workers, has_stopped=False)
    left_s = {name: AWAITED_S - min(other.unseen_s, watched_s) for name, other in workers.items() if name != worker}
    yield from _delete(texts, consumer, [name for name, seconds in left_s.items() if seconds <= 0])
    return min((seconds for seconds in left_s.values() if seconds > 0), default=AWAITED_S)


def _write(
    texts: SqlBuilder, consumer: int, worker: str, types: Collection[str], workers: dict[str, WorkerTypes], *, has_stopped: bool
) -> Steps[None]:
    # 0 stands for the time of this row.
    deployed_s = min((other.deployed_s for other in workers.values() if set(other.types) == set(types)), default=0.0)
    yield from dated_rows.write(texts, handles_row(consumer, worker), [sorted(types), has_stopped, deployed_s])


def _delete(texts: SqlBuilder, consumer: int, workers: Collection[str]) -> Steps[None]:
    for name in sorted(workers):
        yield texts.change("delete from {s}.meta where name = :name", name=handles_row(consumer, name))
