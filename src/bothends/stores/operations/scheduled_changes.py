"""Takes a delayed event off the schedule, and puts it back with another time.

A relay of any release may read an event's row in the outbox again, from an older cursor, or copy it to ``delayed`` again from
the log, which has its first due time. So while the outbox has the row, a *withdrawn* event stays in both tables, due *never*.
The first is then not sent, and the second refuses the copy. The purge removes it once the outbox has lost the row.
"""

from __future__ import annotations

import json
from typing import Any, NamedTuple

from bothends.core.lanes import LANES, lane
from bothends.stores.common.held import FIELDS
from bothends.stores.dialect import AdminSteps
from bothends.stores.operations.scheduled_rows import LAST_S, Entry
from bothends.stores.steps import Steps

__all__ = ["Act", "Withdrawn", "acts_on", "delete_withdrawn", "is_in_outbox", "put_back", "withdraw"]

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


class Act(NamedTuple):
    """What an operator has done to a scheduled event."""

    verb: str
    at: str
    by: str
    reason: str
    source: str


def is_in_outbox(admin: AdminSteps, entry: Entry) -> Steps[bool]:
    """Returns whether the outbox still has the event's row, which ``withdraw`` then updates."""
    return bool((yield admin.sql(f"select 1 from {{s}}.outbox where {_ONE}", seq=entry.seq, id=entry.id)).rows)


def withdraw(admin: AdminSteps, entry: Entry) -> Steps[Withdrawn | None]:
    """Inside. Makes a delayed event one that no relay reads as due after the commit. Returns None if it is gone.

    A relay may have read it before: only the clock, after the commit, tells whether that was possible."""
    one = {"seq": entry.seq, "id": entry.id}
    in_outbox = (yield admin.sql(f"select {FIELDS} from {{s}}.outbox where {_ONE}", **one)).rows
    rows = (yield admin.sql(f"select {FIELDS} from {{s}}.delayed where {_ONE}", **one)).rows or in_outbox
    if not rows:
        return None
    event = dict(zip(_NAMES, rows[0], strict=True))
    if in_outbox:
        yield admin.change(f"update {{s}}.outbox set deliver_at = {{time:never}} where {_ONE}", never=_NEVER_S, **one)
        yield from _store(admin, event, entry.seq, _NEVER_S)
    else:
        yield admin.change(f"delete from {{s}}.delayed where {_ONE}", **one)
    return event


def put_back(admin: AdminSteps, event: Withdrawn, seq: int, due_s: float) -> Steps[None]:
    """Inside. Schedules a withdrawn event again.

    Where relays read a log it gets a new number. A relay will delete that row, and the old one must go on refusing copies."""
    if admin.dialect.has_log:
        [(seq,)] = (yield admin.sql("select nextval('{s}.outbox_seq')")).rows
        yield admin.change(_INSERT, **_values(event, seq, due_s))
    else:
        yield from _store(admin, event, seq, due_s)


def _store(admin: AdminSteps, event: Withdrawn, seq: int, due_s: float) -> Steps[None]:
    """Waits for a relay that is copying the event. In a restored database another event may have its number for a while."""
    update = "deliver_at = excluded.deliver_at where {s}.delayed.id = excluded.id"
    yield from admin.upsert(_INSERT, unique="seq", update=update, **_values(event, seq, due_s))


def _values(event: Withdrawn, seq: int, due_s: float) -> dict[str, Any]:
    return event | {"seq": seq, "lane": seq % LANES if event["key"] is None else lane(bytes(event["key"])), "due": due_s}


def delete_withdrawn(admin: AdminSteps, limit: int) -> Steps[int]:
    """Alone or inside. Deletes up to ``limit`` withdrawn events that no relay can copy again, and returns their number."""
    found = yield admin.sql(
        "delete from {s}.delayed where seq in (with chosen as materialized (select seq from {s}.delayed e "
        "where deliver_at > {time:last} and deliver_at <= {time:never} "
        "and (select 1 from {s}.outbox o where o.seq = e.seq limit 1) is null "
        f"order by deliver_at limit {limit:d} {{skipof:e}}) select seq from chosen)",
        last=LAST_S,
        never=_NEVER_S,
    )
    return found.count


def acts_on(admin: AdminSteps, target: str) -> Steps[list[Act]]:
    """Returns the first 100 audit rows of ``bothends scheduled`` about this target."""
    found = yield admin.sql(
        "select verb, {at:at}, by, reason, detail from {s}.audit where target = :target and substr(verb, 1, 10) = 'scheduled ' "
        "order by id + 0 limit 100",
        target=target,
    )
    return [Act(verb, at, by, reason, json.loads(detail)["source"]) for verb, at, by, reason, detail in found.rows]
