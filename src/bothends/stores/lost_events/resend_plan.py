"""Puts the events of one resend in order, in a temporary file, so that memory does not grow with their number. The file has
ids and keys, and no bodies."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from typing import NamedTuple


class PlannedResendEvent(NamedTuple):
    topic: str
    key: bytes | None
    id: str
    page: int
    position: int
    """The event's index within its page of kept events."""
    chosen: bool
    first: float
    """When the event was first published and kept."""


class ResendPlan:
    """The events chosen for a resend, and the later events of their keys, in a temporary SQLite file. Each has a *place*, a
    number that grows with their order."""

    def __init__(self) -> None:
        self._file = sqlite3.connect("")
        self._file.executescript("""
            pragma journal_mode = off;
            create table events (place integer primary key, topic, key, id unique, page, position, chosen, first);
            create index events_key on events (topic, key, place);""")
        self._place = 0

    def add(self, events: Iterable[PlannedResendEvent]) -> None:
        """Adds events to the resend plan, in the order of their publication. An event that comes again takes the later place:
        after a crash a relay publishes from an earlier event on, so only the last copies are in order."""
        rows = [(place, *event) for place, event in enumerate(events, self._place + 1)]
        self._place += len(rows)
        self._file.executemany(
            """
            insert into events select ?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8
            where ?7 or exists (select 1 from events where topic = ?2 and key = ?3)
            on conflict (id) do update set place = excluded.place, chosen = chosen or excluded.chosen""",
            rows,
        )

    def counts(self) -> dict[str, int]:
        """Returns the number of events chosen for the resend, by topic."""
        return dict(self._file.execute("select topic, count(*) from events where chosen group by topic order by topic"))

    def has(self, id: str) -> bool:
        return self._file.execute("select 1 from events where id = ? and chosen", (id,)).fetchone() is not None

    def chosen(self) -> Iterator[tuple[int, PlannedResendEvent]]:
        """Yields the events chosen for the resend in order, each with its place in that order."""
        for place, *event in self._file.execute("select * from events where chosen order by place"):
            yield place, PlannedResendEvent(*event)

    def later(self, event: PlannedResendEvent, place: int) -> Iterator[tuple[int, str]]:
        """Yields (place, id) of the events with the same topic and key as ``event`` that come after ``place``."""
        return self._file.execute(
            "select place, id from events where topic = ? and key = ? and place > ? order by place",
            (event.topic, event.key, place),
        )

    def others(self, event: PlannedResendEvent, most: int) -> int:
        """Counts the events with the same topic and key as ``event`` that are not chosen for the resend, up to ``most``."""
        counted = self._file.execute(
            "select count(*) from (select 1 from events where topic = ? and key = ? and not chosen limit ?)",
            (event.topic, event.key, most),
        )
        return int(counted.fetchone()[0])

    def close(self) -> None:
        self._file.close()
