"""Lets only one resend run at a time, finds resends in the audit table, and puts the events of a resend in order.

The events are sorted in a temporary file, so that memory does not grow with their number. The file has
ids and keys, and no bodies.
"""

import sqlite3
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from bothends.base.system.processes import lives, this_process
from bothends.stores import dated_rows, meta
from bothends.stores.dialect import AdminSteps, SqlBuilder
from bothends.stores.steps import Steps

LEASE_S = 30.0
"""Seconds for which a resend command keeps its exclusive lease without renewing it."""


def try_lease(admin: AdminSteps, resend: str) -> Steps[bool]:
    """Takes or renews the lease that lets only one resend run at a time (the row ``meta.RESENDING``). Returns False if another
    command holds it. Runs in the caller's transaction."""
    yield from admin.lock(meta.RESENDING)
    for row in (yield from dated_rows.read(admin, meta.RESENDING, 1)):
        if row.fields[0] != resend and row.age_s < LEASE_S and lives(row.fields[1], admin.dialect.has_server) is not False:
            return False
    yield from dated_rows.write(admin, meta.RESENDING, [resend, this_process(admin.dialect.has_server)])
    return True


def release_lease(texts: SqlBuilder, resend: str) -> Steps[None]:
    """Releases the lease that lets only one resend run at a time, unless another resend has taken it. Runs outside a
    transaction."""
    yield texts.change("delete from {s}.meta where name = :row and value like :mine", row=meta.RESENDING, mine=f"%{resend}%")


def latest_audit(texts: SqlBuilder) -> Steps[tuple[int, float]]:
    """Returns the id of the latest audit row, or 0, and the database's time in Unix seconds."""
    [(id, now_s)] = (yield texts.sql("select coalesce(max(id), 0), {unix} from {s}.audit")).rows
    return id, now_s


def has_resend_after(texts: SqlBuilder, source: str, audit_id: int) -> Steps[bool]:
    """Returns whether a later audit row than this one records a resend of the source's events."""
    query = "select 1 from {s}.audit where id > :seen and verb = 'outbox resend' and target = :source limit 1"
    result = yield texts.sql(query, seen=audit_id, source=source)
    return bool(result.rows)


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
        query = "select place, id from events where topic = ? and key = ? and place > ? order by place"
        return self._file.execute(query, (event.topic, event.key, place))

    def others(self, event: PlannedResendEvent, most: int) -> int:
        """Counts the events with the same topic and key as ``event`` that are not chosen for the resend, up to ``most``."""
        query = "select count(*) from (select 1 from events where topic = ? and key = ? and not chosen limit ?)"
        counted = self._file.execute(query, (event.topic, event.key, most))
        return int(counted.fetchone()[0])

    def close(self) -> None:
        self._file.close()
