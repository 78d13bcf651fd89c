"""Lists timers and delayed events by their due time, and looks them up by id or name."""

import base64
import zlib
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Literal, NamedTuple, TypedDict, get_args

import msgspec

from bothends.admin.console import AdminDatabase, AdminSession
from bothends.base.config.settings import EXAMPLES, seconds_of
from bothends.core.display import shown
from bothends.core.message_names import TASK_TYPE
from bothends.core.times import rfc3339, unix_of
from bothends.engine.repairs.errors import OperatorTargetNotFound
from bothends.errors import ConfigError
from bothends.stores.common import tasks
from bothends.stores.operations.queries import SCAN_MAX
from bothends.stores.timers import scheduled_rows
from bothends.stores.timers.scheduled_rows import LAST_S, Kind, ScheduledEventCriteria, ScheduledEventCursor, ScheduledEventRow

Places = Mapping[AdminDatabase, Sequence[str]]
"""The databases to search, each with the sources whose events to include."""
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


class ScheduledEventFilter(NamedTuple):
    """Filters timers and delayed events by due time, key and name. Times are as an operator types them: with a zone, or as a
    duration from now."""

    since: str | None = None
    until: str | None = None
    key: bytes | None = None
    name: str | None = None


class ScheduledEventMatch(NamedTuple):
    """A timer or a delayed event, with the database in which it was found."""

    database: AdminDatabase
    entry: ScheduledEventRow


class _ScheduledListCursor(NamedTuple):
    """A position in the list of scheduled events, which is sorted by these fields. Without a ``position``, the list continues
    after everything that is due at ``due_s``."""

    due_s: float
    service: str = ""
    kind: str = ""
    position: ScheduledEventCursor | None = None


def places(
    console: AdminSession, databases: Sequence[AdminDatabase], service: str | None = None, source: str | None = None
) -> Places:
    """Returns, for each database, the sources of the application's services, or only ``source`` if it is given. Other
    applications may share a database."""
    return {database: [source] if source else console.sources(database, service) for database in databases}


def page(where: Places, search: ScheduledEventFilter, limit: int, after: str | None = None) -> Page:
    """Returns one page of at most ``limit`` timers and delayed events, ordered by due time. The search is bounded, so it may
    stop early at ``searched_until``. Raises ConfigError for an invalid time or ``after``."""
    if not where:
        return {"scheduled": [], "next": None, "searched_until": None, "notes": []}
    cursor = _decode_cursor(after) if after else _ScheduledListCursor(-1.0)
    first = next(iter(where))
    now_s = first.ask(scheduled_rows.now_s(first.store.admin))
    since_s = max(cursor.due_s, _parse_time(search.since, now_s) if search.since else 0.0)
    until_s = _parse_time(search.until, now_s) if search.until else LAST_S
    wanted = ScheduledEventCriteria((), since_s, until_s, search.key, search.name)
    end_s = min(database.ask(scheduled_rows.search_end(database.store.admin, wanted)) for database in where)
    matches: list[ScheduledEventMatch] = []
    for database, sources in where.items():
        wanted = wanted._replace(sources=sources, until_s=end_s)
        for kind in _KINDS:
            passed = _passed_by(cursor, database, kind) if since_s == cursor.due_s else None
            entries = database.ask(scheduled_rows.page(database.store.admin, kind, wanted, limit + 1, passed))
            matches += [ScheduledEventMatch(database, entry) for entry in entries]
    matches.sort(key=lambda match: (match.entry.due_s, match.database.name, match.entry.kind))
    is_cut = len(matches) <= limit and end_s < until_s
    following = _cursor_of(matches[limit - 1]) if len(matches) > limit else _ScheduledListCursor(end_s) if is_cut else None
    return {
        "scheduled": described(matches[:limit]),
        "next": None if following is None else base64.urlsafe_b64encode(msgspec.json.encode(following)).decode(),
        "searched_until": rfc3339(end_s) if is_cut else None,
        "notes": [
            f"over {SCAN_MAX:,} events wait in the outbox of {outbox.name}; delayed events behind them are not listed until a "
            "relay has read that far"
            for outbox in where
            if outbox.ask(scheduled_rows.has_unsearched_events(outbox.store.admin))
        ],
    }


def _passed_by(
    cursor: _ScheduledListCursor, database: AdminDatabase, kind: Kind
) -> ScheduledEventCursor | Literal["all"] | None:
    """Returns which of the entries at the cursor's time are on earlier pages."""
    if cursor.position is None or (database.name, kind) < (cursor.service, cursor.kind):
        return "all"
    return cursor.position if (database.name, kind) == (cursor.service, cursor.kind) else None


def _cursor_of(match: ScheduledEventMatch) -> _ScheduledListCursor:
    entry = match.entry
    position = ScheduledEventCursor(entry.seq, entry.source, entry.timer or "")
    return _ScheduledListCursor(entry.due_s, match.database.name, entry.kind, position)


def _decode_cursor(text: str) -> _ScheduledListCursor:
    wrong = ConfigError(
        f"{text[:40]!r} is not a valid page cursor; pass the previous page's `next` value unchanged, or start from the first "
        "page"
    )
    try:
        cursor = msgspec.json.decode(base64.urlsafe_b64decode(text), type=_ScheduledListCursor)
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


def find(where: Places, id: str | None, timer: str | None, version: str = "") -> ScheduledEventMatch | None:
    """Returns the timer with the name ``timer``, or else the first scheduled event with this id. Raises ConfigError if several
    sources have a match.

    ``version`` contains the due time, which lets an index find the id. The returned entry need not have that version.
    """
    if id is None and timer is None:
        raise ConfigError("no event or timer was specified; give the id of an event, or the name of a timer")
    due_s = unix_of(version.partition("-")[0])
    matches = _search(where, id, timer, due_s) or (_search(where, id, timer, None) if due_s is not None else [])
    owners = sorted({(match.database.name, match.entry.source) for match in matches})
    if len(owners) > 1:
        choices = " or ".join(f"--service {service} --source {source}" for service, source in owners)
        raise ConfigError(f"{timer or id!r} is scheduled by several services; add {choices}")
    return next(iter(matches), None)


def _search(where: Places, id: str | None, timer: str | None, due_s: float | None) -> list[ScheduledEventMatch]:
    matches: list[ScheduledEventMatch] = []
    for database, sources in where.items():
        admin = database.store.admin
        entries = [] if timer is None else database.ask(scheduled_rows.with_timer_name(admin, sources, timer))
        if not entries and id is not None:
            if due_s is None:
                wanted = ScheduledEventCriteria(sources)
            else:
                wanted = ScheduledEventCriteria(sources, due_s - 0.001, due_s + 0.001)
            entries = database.ask(scheduled_rows.with_id(admin, _KINDS, wanted, id))
        matches += [ScheduledEventMatch(database, entry) for entry in entries]
    return matches


def version_of(entry: ScheduledEventRow) -> str:
    """Returns a token for the current state of a timer or delayed event. It changes when a timer is set again, but not when a
    relay moves an event between tables."""
    return f"{entry.due_s:.6f}-{zlib.crc32(repr((entry.id, entry.source, entry.time)).encode()):08x}"


def content_of(match: ScheduledEventMatch) -> scheduled_rows.ScheduledEventContent:
    """Returns the redacted body and headers of a timer or delayed event. Raises OperatorTargetNotFound if it has gone
    meanwhile."""
    content = match.database.ask(scheduled_rows.content_of(match.database.store.admin, match.entry))
    if content is None:
        raise OperatorTargetNotFound("it has just been published, cancelled or set again; look at the list again")
    return content


def described(matches: Sequence[ScheduledEventMatch]) -> list[Scheduled]:
    databases = dict.fromkeys(match.database for match in matches)
    now_s = {database: database.ask(scheduled_rows.now_s(database.store.admin)) for database in databases}
    cancelled: set[tuple[AdminDatabase, str, str]] = set()
    for database in databases:
        if ids := [entry.id for entry_database, entry in matches if entry_database is database and entry.type == TASK_TYPE]:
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
        for database, entry in matches
    ]


def _state_of(entry: ScheduledEventRow, *, is_cancelled: bool) -> State:
    if is_cancelled:
        return "task_cancelled"
    return "in_outbox" if entry.table == "outbox" else "waiting"
