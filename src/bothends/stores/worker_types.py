"""Stores which event types each worker of a consumer handles, so that workers of different releases know of each other.

A worker writes its row when it starts and when it stops. In between, its ordinary heartbeat shows that it is alive.
"""

from collections.abc import Collection
from typing import NamedTuple

from bothends.core.times import unix_of
from bothends.stores import dated_rows
from bothends.stores.common.inbox import InboxSteps
from bothends.stores.consumers import WORKER_GONE_S, seen
from bothends.stores.dialect import SqlBuilder
from bothends.stores.meta import BEGINS, beginning, handles_row, seen_row
from bothends.stores.steps import Steps

AWAITED_S = 600.0
"""Seconds for which a parked message waits after the last worker with its handler was seen."""
_WORKERS_MAX = 2_000


class WorkerTypes(NamedTuple):
    """The event types that one worker handles."""

    types: Collection[str]
    unseen_s: float
    """Seconds since the worker's start, last heartbeat or stop."""
    is_live: bool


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
            types, has_stopped, *_ = row.fields
            unseen_s = min(row.age_s, max(0.0, now_s - (unix_of(heartbeat or "") or 0.0)))
            workers[name.removeprefix(prefix)] = WorkerTypes(types, unseen_s, not has_stopped and unseen_s <= WORKER_GONE_S)
    return workers


def note_start(texts: SqlBuilder, consumer: int, worker: str, types: Collection[str]) -> Steps[None]:
    """Records the types that a starting worker handles, and deletes the rows of workers for which no message waits any
    more."""
    others = yield from read(texts, consumer)
    for name in sorted(name for name, other in others.items() if other.unseen_s > AWAITED_S):
        yield texts.change("delete from {s}.meta where name = :name", name=handles_row(consumer, name))
    yield from dated_rows.write(texts, handles_row(consumer, worker), [sorted(types), False])


def note_outdated(texts: SqlBuilder, inbox: InboxSteps, consumer: int) -> Steps[None]:
    """Records the live workers that have no row. They run bothends 0.4.0 or earlier, and ignore every unknown type."""
    live = {name for name, age_s in (yield from seen(texts, "worker", consumer)).items() if age_s <= WORKER_GONE_S}
    if live and (outdated := live - (yield from read(texts, consumer)).keys()):
        yield from inbox.saw(consumer, "outdated", outdated)


def note_stop(texts: SqlBuilder, consumer: int, worker: str, types: Collection[str]) -> Steps[None]:
    """Records that a worker has stopped, so that no further messages are parked for it."""
    yield from dated_rows.write(texts, handles_row(consumer, worker), [sorted(types), True])
