"""Reads what is scheduled: timers, and delayed events, also those that no relay has moved out of the outbox yet.

Times are Unix seconds of the database's clock. Only the due time has an index, and a timer's key. So a search is
bounded by ``search_end``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Literal, NamedTuple

from bothends.stores.dialect import AdminSteps
from bothends.stores.message_names import is_named, name_in, of_task
from bothends.stores.operations.queries import SCAN_MAX
from bothends.stores.rows import unpack_headers
from bothends.stores.steps import Steps

__all__ = [
    "LAST_S",
    "NOT_WITHDRAWN",
    "SEARCH_MAX",
    "Content",
    "Entry",
    "Kind",
    "Position",
    "Table",
    "Wanted",
    "content_of",
    "has_unsearched_events",
    "now_s",
    "page",
    "search_end",
    "with_id",
    "with_timer_name",
]

Kind = Literal["delayed", "timer"]
Table = Literal["outbox", "delayed", "timers"]

LAST_S = 221_845_392_000.0
"""The year 9000. What is due later is never published, and counts as cancelled."""
NOT_WITHDRAWN = f"deliver_at <= {{epoch:{LAST_S}}}"
"""The condition for rows of ``delayed`` that will be published (see ``scheduled_changes``)."""
SEARCH_MAX = 100_000
"""Rows of a table that one search reads, besides those that are due at the same time as the last of them."""
_DUE: dict[Table, str] = {"outbox": "deliver_at", "delayed": "deliver_at", "timers": "due_at"}
_TABLES: dict[Kind, tuple[Table, ...]] = {"delayed": ("outbox", "delayed"), "timer": ("timers",)}
"""In this order, no event is missed that a relay moves meanwhile."""
_EQUALS_MAX = 10


class Entry(NamedTuple):
    """A timer or a delayed event, without its body."""

    table: Table
    due_s: float
    seq: int
    """0 for a timer."""
    timer: str | None
    id: str
    source: str
    type: str
    topic: str
    key: bytes | None
    time: str
    latest_s: float | None
    error: str | None
    """Why a timer could not fire."""
    name: str

    @property
    def kind(self) -> Kind:
        return "timer" if self.table == "timers" else "delayed"


class Wanted(NamedTuple):
    """``name`` is a type, a task or a timer. Both ends of the time are included."""

    sources: Sequence[str]
    since_s: float = 0.0
    until_s: float = LAST_S
    key: bytes | None = None
    name: str | None = None


class Position(NamedTuple):
    """A place among the rows of one kind that are due at the same time."""

    seq: int
    source: str
    timer: str


class Content(NamedTuple):
    body: bytes | None
    headers: list[tuple[str, bytes]]


def now_s(admin: AdminSteps) -> Steps[float]:
    return float((yield admin.sql("select {unix}")).rows[0][0])


def search_end(admin: AdminSteps, wanted: Wanted) -> Steps[float]:
    """Returns the due time up to which a search may go: ``wanted.until_s``, or less if that has too many rows."""
    until_s = wanted.until_s
    tables: list[Table] = ["delayed", "timers"] if wanted.key is None else ["delayed"]
    for table in tables:
        due = _DUE[table]
        found = yield admin.sql(
            f"select {{unixof:{due}}} from {{s}}.{table} where {due} > {{time:since}} and {due} < {{time:until}} "
            f"order by {due} limit 1 offset {SEARCH_MAX:d}",
            since=wanted.since_s,
            until=until_s,
        )
        until_s = found.rows[0][0] if found.rows else until_s
    return until_s


def has_unsearched_events(admin: AdminSteps) -> Steps[bool]:
    """Returns whether more events wait in the outbox than ``page`` looks through."""
    return not all(is_whole for *_, is_whole in (yield admin.waiting(1, SCAN_MAX)).rows)


def page(
    admin: AdminSteps, kind: Kind, wanted: Wanted, limit: int, after: Position | Literal["all"] | None
) -> Steps[list[Entry]]:
    """Returns the first entries of one kind, in order. ``after`` leaves out some, or all, of those due at ``since_s``."""
    found: list[Entry] = []
    for table in _TABLES[kind]:
        which, params = _condition(admin, table, wanted)
        if after == "all":
            which += f" and {_DUE[table]} > {{time:since}}"
        elif after is not None:
            later = "(source, name) > (:after_source, :after_timer)" if kind == "timer" else "seq > :after_seq"
            which += f" and ({_DUE[table]} > {{time:since}} or {later})"
            params |= {f"after_{name}": value for name, value in after._asdict().items()}
        found += yield from _entries(admin, table, which, params, limit)
    return _each_once(found)[:limit]


def with_id(admin: AdminSteps, kinds: Sequence[Kind], wanted: Wanted, id: str) -> Steps[list[Entry]]:
    """Returns the entries with this event id. Reads all timers and delayed events that are due in the wanted time."""
    found: list[Entry] = []
    for table in (table for kind in kinds for table in _TABLES[kind]):
        which, params = _condition(admin, table, wanted)
        found += yield from _entries(admin, table, f"{which} and id = :id", params | {"id": id}, _EQUALS_MAX, "id = :id")
    return _each_once(found)


def with_timer_name(admin: AdminSteps, sources: Sequence[str], name: str, *, lock: bool = False) -> Steps[list[Entry]]:
    """Returns the timer of this name in each source that has one. ``lock`` waits for those who set, cancel or fire it."""
    params = {"sources": admin.values(sources), "name": name}
    return (yield from _entries(admin, "timers", "source {text:sources} and name = :name", params, _EQUALS_MAX, lock=lock))


def content_of(admin: AdminSteps, entry: Entry) -> Steps[Content | None]:
    """Returns None if the entry is gone."""
    for table in _TABLES[entry.kind]:
        which = "source = :source and name = :timer" if table == "timers" else "seq = :seq"
        found = yield admin.sql(
            f"select body, headers from {{s}}.{table} where {which} and id = :id",
            source=entry.source,
            timer=entry.timer,
            seq=entry.seq,
            id=entry.id,
        )
        for body, headers in found.rows:
            return Content(None if body is None else bytes(body), list(unpack_headers(bytes(headers))) if headers else [])
    return None


def _condition(admin: AdminSteps, table: Table, wanted: Wanted) -> tuple[str, dict[str, Any]]:
    # Without statistics PostgreSQL expects so few rows to pass an equality that it reads the whole table. COALESCE hides it.
    params: dict[str, Any] = {"sources": admin.values(wanted.sources), "since": wanted.since_s, "until": wanted.until_s}
    filters = ["source {text:sources}"]
    if wanted.key is not None:
        filters.append("key = :key")
        params["key"] = wanted.key
    if wanted.name is not None:
        has_name, of_name = is_named(admin, wanted.name, "attributes")
        filters.append(f"({has_name} or name = :name)" if table == "timers" else has_name)
        params |= of_name
    due = _DUE[table]
    indexed = f"{due} >= {{time:since}} and {due} <= {{time:until}}"
    if table == "timers" and wanted.key is not None:
        indexed += " and key = :key"
    return f"{indexed} and coalesce({' and '.join(filters)}, false)", params


def _entries(
    admin: AdminSteps, table: Table, which: str, params: dict[str, Any], limit: int, indexed: str = "", *, lock: bool = False
) -> Steps[list[Entry]]:
    due = _DUE[table]
    rows = admin.unread_events(indexed) if table == "outbox" else f"{{s}}.{table}"
    is_timer = table == "timers"
    place = "0, name" if is_timer else "seq, null"
    of_timer = "{unixof:latest_at}, error" if is_timer else "null, null"
    order = "source, name" if is_timer else "seq"
    found = yield admin.sql(
        f"select {{unixof:{due}}} as due_s, {place}, id, source, type, topic, key, time, {of_timer}, "
        f"{of_task('attributes')} from {rows} e where {which} order by {due}, {order} limit {limit:d}{' {lock}' * lock}",
        scan_max=SCAN_MAX,
        **params,
    )
    entries = [Entry._make((table, *row)) for row in found.rows]
    return [one._replace(key=None if one.key is None else bytes(one.key), name=name_in(one.type, one.name)) for one in entries]


def _each_once(entries: Sequence[Entry]) -> list[Entry]:
    """A relay that reads the log copies an event some seconds before it stores its cursor. The copy counts. The sort is stable,
    so timers stay in the database's order of names."""
    unique = {(one.seq, one.source, one.timer): one for one in entries}
    return sorted(unique.values(), key=lambda one: (one.due_s, one.seq))
