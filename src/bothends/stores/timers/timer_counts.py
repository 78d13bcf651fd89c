"""Counts the timers of one outbox, each kind up to ``COUNT_MAX``. Finds overdue timers that no process fires, and timers whose
events the outbox refuses."""

from __future__ import annotations

from typing import NamedTuple

from bothends.core.display import amount
from bothends.stores.dialect import AdminSteps
from bothends.stores.operations.queries import counted
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem

OVERDUE_S = 60.0
"""Seconds by which a timer may be late before this is a finding, while a process that could fire it may be alive."""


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


def timer_troubles(counts: TimerCounts, *, has_relay: bool, has_debezium: bool) -> list[HealthProblem]:
    problems = []
    if counts.due and (counts.overdue_s > OVERDUE_S or not (has_relay or has_debezium)):
        timers_are = amount(counts.due, "timer is", "timers are")
        what = f"{timers_are} overdue, by up to {counts.overdue_s:.0f} s"
        if has_relay:
            fix = (
                "upgrade the relays, since earlier releases fire no timers; else see `timers_not_fired` in their log, or end "
                "the open transaction that has set or cancelled the first one"
            )
        elif has_debezium:
            fix = "start `bothends work` of this release for a service with debezium=True, or `bothends relay`"
        else:
            what = f"{timers_are} overdue, and no relay is alive"
            fix = "start `bothends relay`"
        problems.append(HealthProblem("timers_overdue", what, fix))
    if counts.refused:
        problems.append(
            HealthProblem(
                "timers_refused",
                f"the outbox refuses the event of {amount(counts.refused, 'timer')}: {counts.error}",
                "see `timer_refused` in a relay's log, and the database's log; remove the cause or cancel the timer, "
                "which is tried again every minute",
            )
        )
    return problems
