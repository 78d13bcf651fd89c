"""Reads from the start markers which handlers run now, and notes which message of a batch has run for long."""

from __future__ import annotations

import json
from collections.abc import Collection, Sequence
from typing import NamedTuple

from bothends.core.start_markers import Call, Handled
from bothends.stores.common.sessions import Session
from bothends.stores.dialect import AdminSteps
from bothends.stores.steps import Steps
from bothends.system.processes import lives

__all__ = ["MARKERS_MAX", "Begun", "Note", "RunningSteps", "has_slow_run"]

MARKERS_MAX = 10_000
_BEGUN = """
    select r.id, r.consumer, r.worker, r.messages, r.call, {age:r.opened}, {at:r.opened},
        (select min(coalesce((
            select case when i.changed_at > r.opened then 2 when i.state = 'p' then 1 end from {s}.inbox i
            where i.consumer = r.consumer and i.source = m.source and i.id = m.id), 0)) from {pairs:r.messages} m)
    from {s}.runs r where r.consumer {any:consumers} and not r.voided order by r.id desc limit :most"""


class Begun(NamedTuple):
    """An open start marker."""

    id: int
    consumer: int
    worker: str
    names: tuple[tuple[str, str], ...]
    """(source, id) of its messages."""
    call: Call | None
    """None if it has several messages of which none has run for long, or is of an earlier release."""
    age_s: float
    opened_at: str
    handled: Handled
    worker_lives: bool | None = None
    """None if that cannot be told from here."""


class Note(NamedTuple):
    """Says which call runs under a start marker."""

    worker: str
    run: int
    session: Session | None
    """That of its transaction."""
    call: Call | None
    """None: the call that was noted has ended."""


class RunningSteps:
    """No promise depends on these steps. The defaults are correct for every database. They note nothing, and know only of
    this host's workers whether they live."""

    def __init__(self, texts: AdminSteps) -> None:
        self._texts = texts

    def begun(self, consumers: Collection[int]) -> Steps[list[Begun]]:
        """Alone, and only reads. Returns the newest MARKERS_MAX open start markers of these consumers, the newest first."""
        found = yield self._texts.sql(_BEGUN, consumers=self._texts.values(consumers), most=MARKERS_MAX)
        here = {name: lives(name, self._texts.dialect.has_server) for name in {row[2] for row in found.rows}}
        markers = [
            Begun(id, consumer, worker, _names(names), Call.decoded(call), age_s, at, Handled(handled or 0), here[worker])
            for id, consumer, worker, names, call, age_s, at, handled in found.rows
        ]
        return (yield from self._completed(markers)) if markers else []

    def _completed(self, markers: Sequence[Begun]) -> Steps[list[Begun]]:
        """Adds what only this kind of database knows."""
        yield from ()
        return list(markers)

    def note(self, notes: Sequence[Note]) -> Steps[bool]:
        """Alone. Stores the notes for ``begun``, and returns False if that must be tried again. May be repeated.

        Must wait for no row, and must not lock the start markers even for a moment: a batch's COMMIT deletes its marker, and
        is rolled back rather than wait."""
        yield from ()
        return True


def has_slow_run(texts: AdminSteps, consumer: int, *, slow_s: float, limit_s: float) -> Steps[bool]:
    """Alone. Returns whether the consumer has an open start marker that is between ``slow_s`` and ``limit_s`` seconds old."""
    found = yield texts.sql(
        "select 1 from {s}.runs where consumer = :consumer and not voided and opened < {ago:slow_s} and "
        "opened > {ago:limit_s} limit 1",
        consumer=consumer,
        slow_s=slow_s,
        limit_s=limit_s,
    )
    return bool(found.rows)


def _names(text: str) -> tuple[tuple[str, str], ...]:
    return tuple((source, id) for source, id in json.loads(text))
