"""Finds the handlers that are running now from their start markers, and records which message of a batch is slow."""

import json
from collections.abc import Collection, Sequence
from typing import NamedTuple

from bothends.base.system.processes import lives
from bothends.core.start_markers import NO_MESSAGES, ProcessedSinceRunStart, StartMarkerCallInfo
from bothends.stores.common.sessions import Session
from bothends.stores.dialect import AdminSteps
from bothends.stores.steps import Steps

MARKERS_MAX = 10_000
_BEGUN = """
    select r.id, r.consumer, r.worker, r.messages, r.call, {age:r.opened}, {at:r.opened},
        (select min(coalesce((
            select case when i.changed_at > r.opened then 2 when i.state = 'p' then 1 end from {s}.inbox i
            where i.consumer = r.consumer and i.source = m.source and i.id = m.id), 0)) from {pairs:r.messages} m)
    from {s}.runs r where r.consumer {any:consumers} and not r.voided order by r.id desc limit :most"""


class ActiveHandlerRun(NamedTuple):
    """A handler run that has begun and not ended, as read from its start marker."""

    id: int
    consumer: int
    worker: str
    names: tuple[tuple[str, str], ...]
    """(source, id) of the messages that the start marker covers."""
    call: StartMarkerCallInfo | None
    """The handler call in progress. None if the marker covers several messages of which none has run for long, or was written
    by an earlier release."""
    age_s: float
    opened_at: str
    handled: ProcessedSinceRunStart
    worker_lives: bool | None = None
    """Whether the worker's process is alive; None if this process cannot determine that."""


class CurrentCallInBatch(NamedTuple):
    """Identifies the handler call that is currently running within a batch, whose start marker is ``run``."""

    worker: str
    run: int
    session: Session | None
    """The database session of the batch's transaction."""
    call: StartMarkerCallInfo | None
    """The running call, or None if the call that was recorded before has ended."""


class RunningSteps:
    """Step functions that show operators which handlers are running. No delivery guarantee depends on them.

    The defaults are correct for every database. They store no notes, and can only check whether workers on this machine are
    alive.
    """

    def __init__(self, texts: AdminSteps) -> None:
        self._texts = texts

    def begun(self, consumers: Collection[int]) -> Steps[list[ActiveHandlerRun]]:
        """Returns the open start markers of these consumers, the newest first and at most MARKERS_MAX. Only reads. Runs outside
        a transaction."""
        result = yield self._texts.sql(_BEGUN, consumers=self._texts.values(consumers), most=MARKERS_MAX)
        local_liveness = {name: lives(name, self._texts.dialect.has_server) for name in {row[2] for row in result.rows}}
        markers = [
            ActiveHandlerRun(
                id,
                consumer,
                worker,
                _names(names),
                StartMarkerCallInfo.decoded(call),
                age_s,
                at,
                ProcessedSinceRunStart(handled or 0),
                local_liveness[worker],
            )
            for id, consumer, worker, names, call, age_s, at, handled in result.rows
            if names != NO_MESSAGES
        ]
        return (yield from self._completed(markers)) if markers else []

    def _completed(self, markers: Sequence[ActiveHandlerRun]) -> Steps[list[ActiveHandlerRun]]:
        """Returns the start markers with any details added that only this kind of database can supply."""
        yield from ()
        return list(markers)

    def note(self, notes: Sequence[CurrentCallInBatch]) -> Steps[bool]:
        """Stores which call of each batch is running, for ``begun``. Returns False if that must be tried again. Runs outside a
        transaction. Safe to repeat.

        Must wait for no row, and must not lock the start markers even for a moment: a batch's COMMIT deletes its marker, and is
        rolled back rather than wait.
        """
        yield from ()
        return True


def has_slow_run(texts: AdminSteps, consumer: int, *, slow_s: float, limit_s: float) -> Steps[bool]:
    """Returns whether the consumer has an open start marker that is between ``slow_s`` and ``limit_s`` seconds old. Runs
    outside a transaction."""
    result = yield texts.sql(
        "select 1 from {s}.runs where consumer = :consumer and not voided and opened < {ago:slow_s} and "
        "opened > {ago:limit_s} limit 1",
        consumer=consumer,
        slow_s=slow_s,
        limit_s=limit_s,
    )
    return bool(result.rows)


def _names(text: str) -> tuple[tuple[str, str], ...]:
    return tuple((source, id) for source, id in json.loads(text))
