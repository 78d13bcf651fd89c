"""Finds backlogs that do not shrink, or that take too long to clear. One reading cannot tell them from a burst of work."""

import math

from bothends.admin.forecasting import StatusHistory, backlog
from bothends.admin.status_types import ConsumerStatus, OutboxStatus
from bothends.admin.symptoms import advice_for_slow, describe_wait
from bothends.base.config.settings import Settings
from bothends.core.display import amount
from bothends.stores.troubles import HealthProblem

_BACKLOG_S = 10.0
"""An outbox or a consumer counts as behind only if its oldest event has waited longer than this many seconds."""


def of_outbox(outbox: OutboxStatus, settings: Settings) -> list[HealthProblem]:
    behind = outbox["relays"] and outbox["in_log_bytes"] is None and (outbox["oldest_age_s"] or 0) > _BACKLOG_S
    if not behind or not (what := _describe_slow_backlog(outbox["waiting"], outbox["drain_s"], settings)):
        return []
    fix = "start more relays, or find out why the broker is slow"
    return [HealthProblem("slow_drain", what, fix, outbox["oldest_age_s"], after_s=settings.alert_after_s)]


def of_consumer(consumer: ConsumerStatus, settings: Settings, history: StatusHistory) -> list[HealthProblem]:
    if "celery_workers" in consumer:
        return []  # The rate of Celery's workers is unknown. ``late`` reports every call that waits for too long.
    if consumer["paused"] or not consumer["worker_alive"] or not (count := backlog(consumer)):
        return []
    place, fix = describe_wait(consumer, consumer["waits"][0]) if consumer["waits"] else ("", advice_for_slow(consumer))
    growth_per_s = (history.growth_per_s("backlog", consumer["consumer"]) or 0.0) if _is_behind(consumer, count) else 0.0
    if growth_per_s > 0:
        what = f"a backlog of {amount(count, 'event')} {place + ' ' if place else ''}grows by {growth_per_s * 60:,.0f} a minute"
        return [HealthProblem("slow_drain", what, fix, after_s=settings.alert_after_s)]
    if consumer["limits"]:
        return []  # A limit sets the pace on purpose. If its backlog does not fall, ``late`` reports that.
    drain_s = count / -growth_per_s if growth_per_s < 0 else consumer["drain_s"]
    if not (what := _describe_slow_backlog(consumer["lag"], drain_s, settings)):
        return []
    # If no rate is known, a single long handler may be running. So the problem counts only after ``alert_drain_s`` itself.
    after_s = settings.alert_after_s if consumer["processed_per_s"] else settings.alert_drain_s
    return [HealthProblem("slow_drain", what, fix, after_s=after_s)]


def _is_behind(consumer: ConsumerStatus, count: int) -> bool:
    """Returns whether a backlog is more than the messages in flight, whose number also grows when the traffic does."""
    wait_s = consumer["oldest_wait_s"]
    return count > consumer["processed_per_s"] * _BACKLOG_S if wait_s is None else wait_s > _BACKLOG_S


def _describe_slow_backlog(waiting: int | None, drain_s: float | None, settings: Settings) -> str:
    """Describes a backlog that does not shrink, or needs longer than ``alert_drain_s`` to drain. Returns "" for any other."""
    if not waiting or (drain_s is not None and drain_s <= settings.alert_drain_s):
        return ""
    takes = "is not shrinking" if drain_s is None else f"takes {math.ceil(drain_s / 60)} min to drain at the current rate"
    return f"a backlog of {amount(waiting, 'event')} {takes}"
