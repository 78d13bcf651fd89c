"""Takes a delayed event off the schedule, and puts it back with another time.

A relay of any release may read an event's row in the outbox again, from an older cursor, or copy it to ``delayed`` again from
the log, which has its first due time. So while the outbox has the row, a *withdrawn* event stays in both tables, due *never*.
The outbox row is then not sent, and the row in ``delayed`` makes a second copy fail. The purge removes that row once the outbox
no longer has the event.
"""

from __future__ import annotations

import json
from typing import Any, NamedTuple

from bothends.core.lanes import LANES, lane
from bothends.stores.common.held import FIELDS
from bothends.stores.dialect import AdminSteps
from bothends.stores.steps import Steps
from bothends.stores.timers.scheduled_rows import LAST_S, ScheduledEventRow

_NEVER_S = 253_370_764_800.0
"""The year 9999. Not infinity, with which the statements of earlier releases cannot compute."""
_NAMES = FIELDS.split(", ")
_ONE = "seq = :seq and id = :id"
_INSERT = (
    f"insert into {{s}}.delayed (seq, lane, {FIELDS}, deliver_at) "
    f"values (:seq, :lane, {', '.join(f':{name}' for name in _NAMES)}, {{time:due}})"
)

Withdrawn = dict[str, Any]
"""The columns of an event, by name."""


class ScheduledEventAuditEntry(NamedTuple):
    """What an operator has done to a scheduled event."""

    verb: str
    at: str
    by: str
    reason: str
    source: str


def is_in_outbox(admin: AdminSteps, entry: ScheduledEventRow) -> Steps[bool]:
    """Returns whether the outbox still has the event's row, which ``withdraw`` then updates."""
    return bool((yield admin.sql(f"select 1 from {{s}}.outbox where {_ONE}", seq=entry.seq, id=entry.id)).rows)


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


def acts_on(admin: AdminSteps, target: str) -> Steps[list[ScheduledEventAuditEntry]]:
    """Returns the first 100 audit rows of ``bothends scheduled`` about this target."""
    result = yield admin.sql(
        "select verb, {at:at}, by, reason, detail from {s}.audit where target = :target and substr(verb, 1, 10) = 'scheduled ' "
        "order by id + 0 limit 100",
        target=target,
    )
    return [
        ScheduledEventAuditEntry(verb, at, by, reason, json.loads(detail)["source"])
        for verb, at, by, reason, detail in result.rows
    ]
