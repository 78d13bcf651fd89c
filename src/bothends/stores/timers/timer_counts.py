"""Counts the timers of one outbox, each kind up to ``COUNT_MAX``."""

from __future__ import annotations

from typing import NamedTuple

from bothends.stores.dialect import AdminSteps
from bothends.stores.operations.queries import counted
from bothends.stores.steps import Steps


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
