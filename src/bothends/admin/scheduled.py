"""Lists timers and delayed events by their due time, and finds one of them."""

from __future__ import annotations

import base64
import zlib
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Literal, NamedTuple, TypedDict, get_args

import msgspec

from bothends.admin.console import Console, Database
from bothends.config.durations import EXAMPLES, seconds_of
from bothends.core.display import shown
from bothends.core.message_names import TASK_TYPE
from bothends.core.times import rfc3339, unix_of
from bothends.errors import ConfigError
from bothends.repairs.errors import NotThere
from bothends.stores.common import tasks
from bothends.stores.operations import scheduled_rows
from bothends.stores.operations.queries import SCAN_MAX
from bothends.stores.operations.scheduled_rows import LAST_S, Content, Entry, Kind, Position, Wanted

__all__ = [
    "Found",
    "Kind",
    "Page",
    "Places",
    "Scheduled",
    "Search",
    "State",
    "content_of",
    "described",
    "find",
    "page",
    "places",
    "version_of",
]

Places = Mapping[Database, Sequence[str]]
"""Databases, each with the sources whose events are meant."""
State = Literal["waiting", "in_outbox", "task_cancelled"]
_KINDS: tuple[Kind, ...] = get_args(Kind)


class Scheduled(TypedDict):
    """A timer or a delayed event. `name` is its type, or the task that it calls. `due_in_s` is negative if it is overdue.

    `state` is "in_outbox" until a relay has read a delayed event, and "task_cancelled" for a call that no worker will run.
    A timer with an `error` could not fire, and is tried again at `due_at`."""

    service: str
    kind: Kind
    timer: str | None
    id: str
    source: str
    type: str
    name: str
    topic: str
    key: str | None
    due_at: str
    due_in_s: float
    latest_at: str | None
    state: State
    error: str | None
    version: str


class Page(TypedDict):
    """`next` is the `after` of the next page. With `searched_until` the search has stopped there, and more may follow."""

    scheduled: list[Scheduled]
    next: str | None
    searched_until: str | None
    notes: list[str]


class Search(NamedTuple):
    """Times are as people type them: with a zone, or a duration from now."""

    since: str | None = None
    until: str | None = None
    key: bytes | None = None
    name: str | None = None


class Found(NamedTuple):
    database: Database
    entry: Entry


class _Cursor(NamedTuple):
    """The list is in the order of these fields. Without a ``position`` it goes on after all that is due at that time."""

    due_s: float
    service: str = ""
    kind: str = ""
    position: Position | None = None


def places(console: Console, databases: Sequence[Database], service: str | None = None, source: str | None = None) -> Places:
    """Returns the sources of the application's services, or ``source`` alone. Other applications may share a database."""
    return {database: [source] if source else console.sources(database, service) for database in databases}


def page(where: Places, search: Search, limit: int, after: str | None = None) -> Page:
    """Returns the first ``limit`` entries of a bounded search. Raises ConfigError for a wrong time or ``after``."""
    if not where:
        return {"scheduled": [], "next": None, "searched_until": None, "notes": []}
    cursor = _decode_cursor(after) if after else _Cursor(-1.0)
    first = next(iter(where))
    now_s = first.ask(scheduled_rows.now_s(first.store.admin))
    since_s = max(cursor.due_s, _parse_time(search.since, now_s) if search.since else 0.0)
    until_s = _parse_time(search.until, now_s) if search.until else LAST_S
    wanted = Wanted((), since_s, until_s, search.key, search.name)
    end_s = min(one.ask(scheduled_rows.search_end(one.store.admin, wanted)) for one in where)
    found: list[Found] = []
    for database, sources in where.items():
        wanted = wanted._replace(sources=sources, until_s=end_s)
        for kind in _KINDS:
            passed = _passed_by(cursor, database, kind) if since_s == cursor.due_s else None
            entries = database.ask(scheduled_rows.page(database.store.admin, kind, wanted, limit + 1, passed))
            found += [Found(database, entry) for entry in entries]
    found.sort(key=lambda one: (one.entry.due_s, one.database.name, one.entry.kind))
    is_cut = len(found) <= limit and end_s < until_s
    following = _cursor_of(found[limit - 1]) if len(found) > limit else _Cursor(end_s) if is_cut else None
    return {
        "scheduled": described(found[:limit]),
        "next": None if following is None else base64.urlsafe_b64encode(msgspec.json.encode(following)).decode(),
        "searched_until": rfc3339(end_s) if is_cut else None,
        "notes": [
            f"over {SCAN_MAX:,} events wait in the outbox of {one.name}; delayed events behind them are not listed until a "
            "relay has read that far"
            for one in where
            if one.ask(scheduled_rows.has_unsearched_events(one.store.admin))
        ],
    }


def _passed_by(cursor: _Cursor, database: Database, kind: Kind) -> Position | Literal["all"] | None:
    """Returns which of the entries at the cursor's time are on earlier pages."""
    if cursor.position is None or (database.name, kind) < (cursor.service, cursor.kind):
        return "all"
    return cursor.position if (database.name, kind) == (cursor.service, cursor.kind) else None


def _cursor_of(found: Found) -> _Cursor:
    entry = found.entry
    return _Cursor(entry.due_s, found.database.name, entry.kind, Position(entry.seq, entry.source, entry.timer or ""))


def _decode_cursor(text: str) -> _Cursor:
    wrong = ConfigError(f"{text[:40]!r} names no page; give `next` of the page before as it is, or begin again")
    try:
        cursor = msgspec.json.decode(base64.urlsafe_b64decode(text), type=_Cursor)
    except (ValueError, msgspec.DecodeError) as error:
        raise wrong from error
    seq, source, timer = cursor.position or (0, "", "")
    if not 0 <= cursor.due_s <= LAST_S or abs(seq) >= 2**63 or "\0" in source + timer:
        raise wrong
    return cursor


def _parse_time(text: str, now_s: float) -> float:
    wrong = ConfigError(
        f"{text[:50]!r} is not a time; give one with its zone, such as 2027-01-31T09:00Z, or a duration from now: {EXAMPLES}"
    )
    if (seconds := seconds_of(text)) is not None:
        return min(now_s + seconds, LAST_S)
    try:
        time = datetime.fromisoformat(text.strip())
    except ValueError as error:
        raise wrong from error
    if time.tzinfo is None:
        raise wrong
    return min(max(time.timestamp(), 0.0), LAST_S)


def find(where: Places, id: str | None, timer: str | None, version: str = "") -> Found | None:
    """Returns the timer of this name, or else the first entry with this id. Raises ConfigError if several sources have one.

    A ``version`` has the due time, with which an index finds an id. The entry need not have that version."""
    if id is None and timer is None:
        raise ConfigError("nothing is named; give the id of an event, or the name of a timer")
    due_s = unix_of(version.partition("-")[0])
    found = _search(where, id, timer, due_s) or (_search(where, id, timer, None) if due_s is not None else [])
    owners = sorted({(one.database.name, one.entry.source) for one in found})
    if len(owners) > 1:
        choices = " or ".join(f"--service {service} --source {source}" for service, source in owners)
        raise ConfigError(f"{timer or id!r} is scheduled by several services; add {choices}")
    return next(iter(found), None)


def _search(where: Places, id: str | None, timer: str | None, due_s: float | None) -> list[Found]:
    found: list[Found] = []
    for database, sources in where.items():
        admin = database.store.admin
        entries = [] if timer is None else database.ask(scheduled_rows.with_timer_name(admin, sources, timer))
        if not entries and id is not None:
            wanted = Wanted(sources) if due_s is None else Wanted(sources, due_s - 0.001, due_s + 0.001)
            entries = database.ask(scheduled_rows.with_id(admin, _KINDS, wanted, id))
        found += [Found(database, entry) for entry in entries]
    return found


def version_of(entry: Entry) -> str:
    """Names an entry as it is now. It changes when a timer is set again, and not when a relay moves an event."""
    return f"{entry.due_s:.6f}-{zlib.crc32(repr((entry.id, entry.source, entry.time)).encode()):08x}"


def content_of(found: Found) -> Content:
    """Returns body and headers, redacted. Raises NotThere if the entry has gone meanwhile."""
    content = found.database.ask(scheduled_rows.content_of(found.database.store.admin, found.entry))
    if content is None:
        raise NotThere("it has just been published, cancelled or set again; look at the list again")
    return content


def described(found: Sequence[Found]) -> list[Scheduled]:
    databases = dict.fromkeys(one.database for one in found)
    now_s = {one: one.ask(scheduled_rows.now_s(one.store.admin)) for one in databases}
    cancelled: set[tuple[Database, str, str]] = set()
    for database in databases:
        if ids := [entry.id for its, entry in found if its is database and entry.type == TASK_TYPE]:
            cancelled |= {(database, *call) for call in database.ask(tasks.cancelled(database.store.admin, ids))}
    return [
        {
            "service": database.name,
            "kind": entry.kind,
            "timer": entry.timer,
            "id": entry.id,
            "source": entry.source,
            "type": entry.type,
            "name": entry.name,
            "topic": entry.topic,
            "key": shown(entry.key),
            "due_at": rfc3339(entry.due_s),
            "due_in_s": round(entry.due_s - now_s[database], 3),
            "latest_at": None if entry.latest_s is None else rfc3339(entry.latest_s),
            "state": _state_of(entry, is_cancelled=(database, entry.source, entry.id) in cancelled),
            "error": entry.error,
            "version": version_of(entry),
        }
        for database, entry in found
    ]


def _state_of(entry: Entry, *, is_cancelled: bool) -> State:
    if is_cancelled:
        return "task_cancelled"
    return "in_outbox" if entry.table == "outbox" else "waiting"
