"""Decides which troubles of workers and relays still hold, from what they have stored and from their start markers."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from bothends.stores.consumers import WORKER_GONE_S
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps
from bothends.stores.troubles import Noted, Trouble

__all__ = ["RECENT_S", "STARTS_MIN", "crashes", "crashes_of", "present", "series"]

_OUTLIVED_S = 60.0
"""A stop is over once others have worked for so many seconds after it. Workers of an older release clear nothing."""
RECENT_S = 600.0
"""Seconds for which a start or a start marker tells of crashes. An operator may have skipped the message since."""
STARTS_MIN = 3
"""So many starts without progress are no longer a deployment."""
_CRASHING = "r.crashes + r.lapses > case when r.alone then 0 else 1 end"


def present(noted: Sequence[Noted], places: Collection[str], seen_age_s: float | None) -> list[dict[str, Any]]:
    """Returns the latest trouble of each kind. ``seen_age_s`` is the time since a worker or relay of these places was alive."""
    found: dict[str, dict[str, Any]] = {}
    for one in noted:
        outlived = seen_age_s is not None and one.age_s - seen_age_s > _OUTLIVED_S
        if one.place in places and (one.age_s <= WORKER_GONE_S if one.reporter else not outlived):
            found.setdefault(one.trouble.kind, one.trouble._asdict())
    return list(found.values())


def series(ages_s: Sequence[float], patience_s: float) -> list[float]:
    """Returns the ages of the latest starts that followed each other closely, the latest first. A worker that lives for longer
    than ``patience_s`` reports by itself that it is stuck, and a supervisor may wait for minutes."""
    found: list[float] = []
    for age_s in sorted(ages_s):
        if found and age_s - found[-1] > patience_s + RECENT_S:
            break
        found.append(age_s)
    return found


def crashes(admin: AdminSteps, consumer: int) -> Steps[list[dict[str, Any]]]:
    """Returns a trouble if processes have died at least twice with a message that is still not done. A marker counts the
    deaths after the first one, and that of a lapsed run one more in advance. An inbox row from before the run says nothing:
    without an inbox, or when a dead letter is published again, the message runs all the same."""
    found = yield admin.sql(
        f"""select 1 from {{s}}.runs r where r.consumer = :consumer and not r.voided and r.opened > {{ago:since_s}}
           and {_CRASHING}
           and exists (select 1 from {{pairs:r.messages}} m where not exists (select 1 from {{s}}.inbox i
               where i.consumer = r.consumer and i.source = m.source and i.id = m.id and i.state <> 'k'
               and i.changed_at >= r.opened)) limit 1""",
        consumer=consumer,
        since_s=RECENT_S,
    )
    return [
        Trouble(
            "crashing",
            "its process has died again and again while it handled the same message",
            "see `child_died` in the log, and look for a memory limit; if the crashes go on, the message becomes a dead letter",
        )._asdict()
        for _ in found.rows
    ]


def crashes_of(admin: AdminSteps, consumer: int, source: str, id: str) -> Steps[list[int]]:
    """Returns the start markers which say that processes have died at least twice with this message. Its parked row does not
    count those deaths."""
    found = yield admin.sql(
        f"""select r.id from {{s}}.runs r where r.consumer = :consumer and not r.voided and {_CRASHING}
           and exists (select 1 from {{pairs:r.messages}} m where m.source = :source and m.id = :id)""",
        consumer=consumer,
        source=source,
        id=id,
    )
    return [int(run) for (run,) in found.rows]
