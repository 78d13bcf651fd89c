"""Decides which troubles of workers and relays still hold, from what they have stored and from their start markers."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from bothends.admin.status_types import TroubleStatus
from bothends.stores.consumers import WORKER_GONE_S
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import start_markers
from bothends.stores.steps import Steps
from bothends.stores.troubles import Noted, Trouble

__all__ = ["RECENT_S", "STARTS_MIN", "as_json", "crashes", "present", "series"]

_OUTLIVED_S = 60.0
"""A stop is over once others have worked for so many seconds after it. Workers of an older release clear nothing."""
RECENT_S = 600.0
"""Seconds for which a start or a start marker tells of crashes. An operator may have skipped the message since."""
STARTS_MIN = 3
"""So many starts without progress are no longer a deployment."""


def as_json(trouble: Trouble) -> TroubleStatus:
    return {"kind": trouble.kind, "what": trouble.what, "fix": trouble.fix}


def present(noted: Sequence[Noted], places: Collection[str], seen_age_s: float | None) -> list[TroubleStatus]:
    """Returns the latest trouble of each kind. ``seen_age_s`` is the time since a worker or relay of these places was alive."""
    found: dict[str, TroubleStatus] = {}
    for one in noted:
        outlived = seen_age_s is not None and one.age_s - seen_age_s > _OUTLIVED_S
        if one.place in places and (one.age_s <= WORKER_GONE_S if one.reporter else not outlived):
            found.setdefault(one.trouble.kind, as_json(one.trouble))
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


def crashes(admin: AdminSteps, consumer: int) -> Steps[list[TroubleStatus]]:
    """Returns a trouble if processes have died at least twice with a message that is still not done."""
    if not (yield from start_markers.is_crashing(admin, consumer, RECENT_S)):
        return []
    trouble = Trouble(
        "crashing",
        "its process has died again and again while it handled the same message",
        "see `child_died` in the log, and look for a memory limit; if the crashes go on, the message becomes a dead letter",
    )
    return [as_json(trouble)]
