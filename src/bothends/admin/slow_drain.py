"""Finds backlogs that do not shrink, or that take too long to clear. One reading cannot tell them from a burst of work."""

import math

from bothends.admin.forecasting import StatusHistory
from bothends.admin.status_types import ConsumerStatus, OutboxStatus
from bothends.base.config.settings import Settings
from bothends.core.display import amount
from bothends.stores.troubles import HealthProblem

_BACKLOG_S = 10.0
"""An outbox counts as behind only if its oldest event has waited longer than this many seconds."""


def of_outbox(outbox: OutboxStatus, settings: Settings) -> list[HealthProblem]:
    behind = outbox["relays"] and outbox["in_log_bytes"] is None and (outbox["oldest_age_s"] or 0) > _BACKLOG_S
    if not behind or not (what := _describe_slow_backlog(outbox["waiting"], outbox["drain_s"], settings)):
        return []
    fix = "start more relays, or find out why the broker is slow"
    return [HealthProblem("slow_drain", what, fix, outbox["oldest_age_s"], after_s=settings.alert_after_s)]


def of_consumer(consumer: ConsumerStatus, settings: Settings, history: StatusHistory) -> list[HealthProblem]:
    is_working = consumer["worker_alive"] and not consumer["paused"]
    if not is_working or not (what := _describe_slow_backlog(consumer["lag"], consumer["drain_s"], settings)):
        return []
    # If no rate is known, a single long handler may be running. So the problem counts only after ``alert_drain_s`` itself.
    after_s = settings.alert_drain_s if consumer["drain_s"] is None else settings.alert_after_s
    return [HealthProblem("slow_drain", what, "start more workers, or find out why the handlers are slow", after_s=after_s)]


def _describe_slow_backlog(waiting: int | None, drain_s: float | None, settings: Settings) -> str:
    """Describes a backlog that does not shrink, or needs longer than ``alert_drain_s`` to drain. Returns "" for any other."""
    if not waiting or (drain_s is not None and drain_s <= settings.alert_drain_s):
        return ""
    takes = "is not shrinking" if drain_s is None else f"takes {math.ceil(drain_s / 60)} min to drain at the current rate"
    return f"a backlog of {amount(waiting, 'event')} {takes}"
