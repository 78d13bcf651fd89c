"""Reads and counts what is scheduled: timers, and delayed events, also those that no relay has moved out of the outbox yet.
Also takes a delayed event off the schedule, and puts it back with another time.

Times are Unix seconds of the database's clock. Only the due time has an index, and a timer's key. So a search is bounded by
``search_end``.

A relay of any release may read an event's row in the outbox again, from an older cursor, or copy it to ``delayed`` again from
the log, which has its first due time. So while the outbox has the row, a *withdrawn* event stays in both tables, due *never*.
The outbox row is then not sent, and the row in ``delayed`` makes a second copy fail. The purge removes that row once the outbox
no longer has the event.
"""

import json
from collections.abc import Sequence
from typing import Any, Literal, NamedTuple

from bothends.core.lanes import LANES, lane
from bothends.stores.common.held import FIELDS
from bothends.stores.dialect import AdminSteps
from bothends.stores.message_names import is_named, name_in, of_task
from bothends.stores.operations.queries import SCAN_MAX, counted
from bothends.stores.rows import unpack_headers
from bothends.stores.steps import Steps

Kind = Literal["delayed", "timer"]
Table = Literal["outbox", "delayed", "timers"]

LAST_S = 221_845_392_000.0
"""The year 9000 in Unix seconds. An event that is due later is never published, and counts as cancelled."""
NOT_WITHDRAWN = f"deliver_at <= {{epoch:{LAST_S}}}"
"""The condition for rows of ``delayed`` that will be published (see the module's docstring)."""
SEARCH_MAX = 100_000
"""Rows of a table that one search reads, besides those that are due at the same time as the last of them."""
_DUE: dict[Table, str] = {"outbox": "deliver_at", "delayed": "deliver_at", "timers": "due_at"}
_TABLES: dict[Kind, tuple[Table, ...]] = {"delayed": ("outbox", "delayed"), "timer": ("timers",)}
"""The tables of each kind. Reading them in this order misses no event that a relay moves meanwhile."""
_EQUALS_MAX = 10
_NEVER_S = 253_370_764_800.0
"""The year 9999. This value is stored, and must not change."""
_NAMES = FIELDS.split(", ")
_ONE = "seq = :seq and id = :id"
_INSERT = (
    f"insert into {{s}}.delayed (seq, lane, {FIELDS}, deliver_at) "
    f"values (:seq, :lane, {', '.join(f':{name}' for name in _NAMES)}, {{time:due}})"
)

Withdrawn = dict[str, Any]
"""The columns of an event, by name."""


class ScheduledEventRow(NamedTuple):
    """A timer or a delayed event, without its body."""

    table: Table
    due_s: float
    seq: int
    """The event's number in the outbox; 0 for a timer."""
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


class ScheduledEventCriteria(NamedTuple):
    """The criteria of a search for timers and delayed events. ``name`` is an event type, a task name or a timer name. Both ends
    of the time range are included."""

    sources: Sequence[str]
    since_s: float = 0.0
    until_s: float = LAST_S
    key: bytes | None = None
    name: str | None = None


class ScheduledEventCursor(NamedTuple):
    """A pagination position among timers or delayed events that are due at the same time."""

    seq: int
    source: str
    timer: str


class ScheduledEventContent(NamedTuple):
    body: bytes | None
    headers: list[tuple[str, bytes]]


def now_s(admin: AdminSteps) -> Steps[float]:
    return float((yield admin.sql("select {unix}")).rows[0][0])


def search_end(admin: AdminSteps, wanted: ScheduledEventCriteria) -> Steps[float]:
    """Returns the due time up to which a search for scheduled events may go: ``wanted.until_s``, or less if that range has too
    many rows."""
    until_s = wanted.until_s
    tables: list[Table] = ["delayed", "timers"] if wanted.key is None else ["delayed"]
    for table in tables:
        due = _DUE[table]
        result = yield admin.sql(
            f"select {{unixof:{due}}} from {{s}}.{table} where {due} > {{time:since}} and {due} < {{time:until}} "
            f"order by {due} limit 1 offset {SEARCH_MAX:d}",
            since=wanted.since_s,
            until=until_s,
        )
        until_s = result.rows[0][0] if result.rows else until_s
    return until_s


def has_unsearched_events(admin: AdminSteps) -> Steps[bool]:
    """Returns whether more events wait in the outbox than ``page`` looks through."""
    return not all(is_whole for *_, is_whole in (yield admin.waiting(1, SCAN_MAX)).rows)


def page(
    admin: AdminSteps,
    kind: Kind,
    wanted: ScheduledEventCriteria,
    limit: int,
    after: ScheduledEventCursor | Literal["all"] | None,
) -> Steps[list[ScheduledEventRow]]:
    """Returns the first timers or delayed events that are ``wanted``, by due time. ``after`` skips those due at
    ``wanted.since_s`` up to a position, or all of them."""
    entries: list[ScheduledEventRow] = []
    for table in _TABLES[kind]:
        condition, params = _condition(admin, table, wanted)
        if after == "all":
            condition += f" and {_DUE[table]} > {{time:since}}"
        elif after is not None:
            later = "(source, name) > (:after_source, :after_timer)" if kind == "timer" else "seq > :after_seq"
            condition += f" and ({_DUE[table]} > {{time:since}} or {later})"
            params |= {f"after_{name}": value for name, value in after._asdict().items()}
        entries += yield from _entries(admin, table, condition, params, limit)
    return _each_once(entries)[:limit]


def with_id(
    admin: AdminSteps, kinds: Sequence[Kind], wanted: ScheduledEventCriteria, id: str
) -> Steps[list[ScheduledEventRow]]:
    """Returns the timers and delayed events with this event id. Scans all that are due in the ``wanted`` time range."""
    entries: list[ScheduledEventRow] = []
    for table in (table for kind in kinds for table in _TABLES[kind]):
        condition, params = _condition(admin, table, wanted)
        entries += yield from _entries(admin, table, f"{condition} and id = :id", params | {"id": id}, _EQUALS_MAX, "id = :id")
    return _each_once(entries)


def with_timer_name(
    admin: AdminSteps, sources: Sequence[str], name: str, *, lock: bool = False
) -> Steps[list[ScheduledEventRow]]:
    """Returns the timer of this name in each source that has one. ``lock`` locks the rows, and waits for transactions that set,
    cancel or fire them."""
    params = {"sources": admin.values(sources), "name": name}
    return (yield from _entries(admin, "timers", "source {text:sources} and name = :name", params, _EQUALS_MAX, lock=lock))


def content_of(admin: AdminSteps, entry: ScheduledEventRow) -> Steps[ScheduledEventContent | None]:
    """Returns the body and headers of a timer's event or a delayed event, or None if it no longer exists."""
    for table in _TABLES[entry.kind]:
        condition = "source = :source and name = :timer" if table == "timers" else "seq = :seq"
        query = f"select body, headers from {{s}}.{table} where {condition} and id = :id"
        result = yield admin.sql(query, source=entry.source, timer=entry.timer, seq=entry.seq, id=entry.id)
        for body, headers in result.rows:
            data = None if body is None else bytes(body)
            return ScheduledEventContent(data, list(unpack_headers(bytes(headers))) if headers else [])
    return None


def _condition(admin: AdminSteps, table: Table, wanted: ScheduledEventCriteria) -> tuple[str, dict[str, Any]]:
    # Without statistics PostgreSQL expects so few rows to pass an equality that it reads the whole table. COALESCE hides it.
    params: dict[str, Any] = {"sources": admin.values(wanted.sources), "since": wanted.since_s, "until": wanted.until_s}
    filters = ["source {text:sources}"]
    if wanted.key is not None:
        filters.append("key = :key")
        params["key"] = wanted.key
    if wanted.name is not None:
        name_condition, name_params = is_named(admin, wanted.name, "attributes")
        filters.append(f"({name_condition} or name = :name)" if table == "timers" else name_condition)
        params |= name_params
    due = _DUE[table]
    indexed = f"{due} >= {{time:since}} and {due} <= {{time:until}}"
    if table == "timers" and wanted.key is not None:
        indexed += " and key = :key"
    return f"{indexed} and coalesce({' and '.join(filters)}, false)", params


def _entries(
    admin: AdminSteps,
    table: Table,
    condition: str,
    params: dict[str, Any],
    limit: int,
    indexed: str = "",
    *,
    lock: bool = False,
) -> Steps[list[ScheduledEventRow]]:
    due = _DUE[table]
    rows = admin.unread_events(indexed) if table == "outbox" else f"{{s}}.{table}"
    is_timer = table == "timers"
    place = "0, name" if is_timer else "seq, null"
    of_timer = "{unixof:latest_at}, error" if is_timer else "null, null"
    order = "source, name" if is_timer else "seq"
    lock_clause = " {lock}" if lock else ""
    result = yield admin.sql(
        f"select {{unixof:{due}}} as due_s, {place}, id, source, type, topic, key, time, {of_timer}, "
        f"{of_task('attributes')} from {rows} e where {condition} order by {due}, {order} limit {limit:d}{lock_clause}",
        scan_max=SCAN_MAX,
        **params,
    )
    entries = [ScheduledEventRow._make((table, *row)) for row in result.rows]
    return [
        entry._replace(key=None if entry.key is None else bytes(entry.key), name=name_in(entry.type, entry.name))
        for entry in entries
    ]


def _each_once(entries: Sequence[ScheduledEventRow]) -> list[ScheduledEventRow]:
    """Removes duplicates from scheduled events, and sorts them by due time. A relay that reads the log copies an event to
    ``delayed`` some seconds before it stores its cursor, so the event may be read twice; the copy wins. The sort is stable, so
    timers stay in the database's order of names."""
    unique = {(entry.seq, entry.source, entry.timer): entry for entry in entries}
    return sorted(unique.values(), key=lambda entry: (entry.due_s, entry.seq))


class ScheduledEventAuditEntry(NamedTuple):
    """What an operator has done to a scheduled event."""

    verb: str
    at: str
    by: str
    reason: str
    source: str


def withdraw(admin: AdminSteps, entry: ScheduledEventRow) -> Steps[Withdrawn | None]:
    """Takes a delayed event off the schedule, so that no relay reads it as due after the commit. Returns its columns, or None
    if it no longer exists. Runs in the caller's transaction.

    A relay may have read it earlier: only a look at the clock after the commit shows whether that was possible.
    """
    params = {"seq": entry.seq, "id": entry.id}
    in_outbox = (yield admin.sql(f"select {FIELDS} from {{s}}.outbox where {_ONE}", **params)).rows
    rows = (yield admin.sql(f"select {FIELDS} from {{s}}.delayed where {_ONE}", **params)).rows or in_outbox
    if not rows:
        return None
    event = dict(zip(_NAMES, rows[0], strict=True))
    if in_outbox:
        yield admin.change(f"update {{s}}.outbox set deliver_at = {{time:never}} where {_ONE}", never=_NEVER_S, **params)
        yield from _store(admin, event, entry.seq, _NEVER_S)
    else:
        yield admin.change(f"delete from {{s}}.delayed where {_ONE}", **params)
    return event


def put_back(admin: AdminSteps, event: Withdrawn, seq: int, due_s: float) -> Steps[None]:
    """Schedules a withdrawn event again, for the Unix time ``due_s``. Runs in the caller's transaction.

    On a database whose log relays can read, the event gets a new number. A relay will delete the new row, and the old one must
    stay to block further copies.
    """
    if admin.dialect.has_log:
        [(seq,)] = (yield admin.sql("select nextval('{s}.outbox_seq')")).rows
        yield admin.change(_INSERT, **_values(event, seq, due_s))
    else:
        yield from _store(admin, event, seq, due_s)


def _store(admin: AdminSteps, event: Withdrawn, seq: int, due_s: float) -> Steps[None]:
    """Inserts an event into ``delayed`` with this due time, or updates its due time. Waits for a relay that is copying the
    event. Leaves the row of another event alone, which may have the same number for a while in a restored database."""
    update = "deliver_at = excluded.deliver_at where {s}.delayed.id = excluded.id"
    yield from admin.upsert(_INSERT, unique="seq", update=update, **_values(event, seq, due_s))


def _values(event: Withdrawn, seq: int, due_s: float) -> dict[str, Any]:
    return event | {"seq": seq, "lane": seq % LANES if event["key"] is None else lane(bytes(event["key"])), "due": due_s}


def delete_withdrawn(admin: AdminSteps, limit: int) -> Steps[int]:
    """Deletes up to ``limit`` withdrawn delayed events that no relay can copy again, and returns their number. Runs in or
    outside a transaction."""
    result = yield admin.sql(
        "delete from {s}.delayed where seq in (with chosen as materialized (select seq from {s}.delayed e "
        "where deliver_at > {time:last} and deliver_at <= {time:never} "
        "and (select 1 from {s}.outbox o where o.seq = e.seq limit 1) is null "
        f"order by deliver_at limit {limit:d} {{skipof:e}}) select seq from chosen)",
        last=LAST_S,
        never=_NEVER_S,
    )
    return result.count


def acts_on(admin: AdminSteps, targets: Sequence[str]) -> Steps[list[tuple[str, ScheduledEventAuditEntry]]]:
    """Returns the first 10,000 audit rows of ``bothends scheduled`` about these targets, each with its target."""
    result = yield admin.sql(
        "select target, verb, {at:at}, by, reason, detail from {s}.audit where target {text:targets} "
        "and substr(verb, 1, 10) = 'scheduled ' order by id + 0 limit 10000",
        targets=admin.values(targets),
    )
    return [
        (target, ScheduledEventAuditEntry(verb, at, by, reason, json.loads(detail)["source"]))
        for target, verb, at, by, reason, detail in result.rows
    ]


class TimerCounts(NamedTuple):
    waiting: int
    due: int
    overdue_s: float
    """Seconds since the earliest timer became due, or 0."""
    refused: int
    """The number of timers that could not fire because the outbox refused their event."""
    error: str
    """The error of one of the refused timers."""


def count_timers(admin: AdminSteps) -> Steps[TimerCounts]:
    """Counts the timers of one outbox, each kind up to ``COUNT_MAX``."""
    result = yield admin.sql(
        "select (select {age:due_at} from {s}.timers order by due_at limit 1), "
        "(select error from {s}.timers where error is not null order by source limit 1)"
    )
    age_s, error = result.rows[0]
    if age_s is None:
        return TimerCounts(0, 0, 0.0, 0, "")
    waiting = yield from counted(admin, "{s}.timers order by due_at")
    due = yield from counted(admin, "{s}.timers where due_at <= {now} order by due_at")
    refused = 0 if error is None else (yield from counted(admin, "{s}.timers where error is not null order by source"))
    return TimerCounts(waiting, due, max(0.0, age_s), refused, error or "")
