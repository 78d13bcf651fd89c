"""Turns the numbers of ``status`` into gauges. They are facts of databases and brokers, so relays and workers don't report
them: they would be counted once per process, and be missing when no process is alive."""

from __future__ import annotations

import math
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from typing import NamedTuple

from bothends.admin import status
from bothends.admin.console import Console
from bothends.admin.health import unreachable
from bothends.admin.hooks import StatusHooks
from bothends.admin.limit_findings import find_stuck_lines
from bothends.admin.status_types import AppStatus, ConsumerStatus, OutboxStatus
from bothends.app import App
from bothends.core.thread_context import empty_context
from bothends.stores.consumers import recorded
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import consumer_counts, dead_letter_counts, saga_rows, start_markers
from bothends.stores.steps import Steps
from bothends.telemetry import logs
from bothends.telemetry.metrics import CONTENT_TYPE, OTHER, TOPICS_MAX, Series, Values, client, text

__all__ = ["CONTENT_TYPE", "FRESH_S", "SOON_S", "DatabaseMetrics", "gauges"]

FRESH_S = 5.0
"""Seconds for which one reading answers all scrapes."""
WAIT_S = 8.0
"""Seconds for which a scrape waits for a reading. By default, Prometheus gives up after ten."""
_JOBS_MAX = 1_000
_STALE_S = 60.0
"""Seconds for which the last reading stands in for a slow one. Else readings that are always slow would never be used."""
SOON_S = 120.0
"""Retries and scheduled jobs count as work this long before they are due, so that an autoscaler can start a worker."""
_log = logs.get("metrics")


class _More(NamedTuple):
    """The numbers of a consumer that only gauges need."""

    due: int
    due_keys: int
    dead_by_reason: dict[str, int]
    running: int
    busy_workers: int


class DatabaseMetrics:
    """Reads an application's gauges for any number of threads, but one reading at a time, and only when asked."""

    def __init__(
        self, app: App, hooks: StatusHooks, service: str | None = None, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._app = app
        self._hooks = hooks
        self._service = service
        self._clock = clock
        self._down: Values = {("database_up", one.name): [0] for one in app.chosen(service)}
        self._values: Values = self._down
        self._numbers = status.unread(app.name, [])
        self._read_at = -math.inf
        self._lock = threading.Lock()
        self._reading: threading.Thread | None = None

    def text(self) -> str:
        """Returns Prometheus' text format. Raises MissingExtra, but nothing for servers that are away."""
        client()
        return text(self._values if self._fresh() else self._down)

    def numbers(self) -> AppStatus:
        """Returns the answer of ``status.read`` from the same reading. If there is none, that is its only problem."""
        return self._numbers if self._fresh() else self._unread(f"no answer within {WAIT_S:g} s")

    def _unread(self, why: str) -> AppStatus:
        finding = unreachable(self._app.name, f"a database or broker cannot be read: {why}")
        return status.unread(self._app.name, [finding])

    def _fresh(self) -> bool:
        """Reads again if that is due. Returns False if that takes too long, and the last reading is too old."""
        with self._lock:
            if self._reading is None or (not self._reading.is_alive() and self._clock() - self._read_at >= FRESH_S):
                self._reading = threading.Thread(target=self._read, name="bothends-gauges", daemon=True, **empty_context())
                self._reading.start()
            reading = self._reading
        reading.join(WAIT_S)
        return not reading.is_alive() or self._clock() - self._read_at < _STALE_S

    def _read(self) -> None:
        try:
            with closing(Console(self._app)) as console:
                numbers = status.read(console, self._service, self._hooks)
                self._values = gauges(console, numbers, self._hooks)
                self._numbers = numbers
            if numbers["problems"]:
                _log.warning("metrics_incomplete", problems=numbers["problems"])
        except Exception as error:
            _log.warning("metrics_not_read", error=error, effect="bothends_database_up is 0")
            self._values, self._numbers = self._down, self._unread(type(error).__name__)
        self._read_at = self._clock()


def gauges(console: Console, numbers: AppStatus, hooks: StatusHooks) -> Values:
    """Returns the gauges for what ``status.read`` has read. An unknown number is left out, since 0 would mean all is well."""
    found: dict[Series, float] = {}
    for outbox in numbers["outboxes"]:
        found["database_up", outbox["name"]] = "error" not in outbox
        found |= {} if "error" in outbox else _of_outbox(outbox)
    for consumer in numbers["consumers"]:
        name = consumer["consumer"]
        declared = console.declared(name)
        database = console.database(
            declared.service
            if declared is not None
            else next(one for one in console.app.services if name.startswith(console.prefix(one)))
        )
        more = database.ask(_more(database.store.admin, consumer, declared.timeout_s if declared is not None else 0.0))
        found |= _of_consumer(consumer, more, hooks)
    return {series: [float(value)] for series, value in found.items()}


def _of_outbox(outbox: OutboxStatus) -> dict[Series, float]:
    plain: dict[str, float] = {
        "relays_alive": len(outbox["relays"]),
        "outbox_pending": outbox["waiting"] + outbox["held"] + outbox["delayed_due"],
        "outbox_oldest_age_seconds": outbox["oldest_age_s"] or 0,
        "outbox_dead": outbox["dead"],
        "outbox_troubles": len(outbox["troubles"]) + sum(relay["state"] != "ok" for relay in outbox["relays"]),
        "outbox_delayed": max(0, outbox["delayed"] - outbox["delayed_due"]),
        "outbox_timers": outbox["timers"],
        "outbox_timers_due": outbox["timers_due"],
        "outbox_retained_bytes": max((slot["retained_bytes"] or 0 for slot in outbox["slots"]), default=0),
    }
    if outbox["debezium"] and not plain["outbox_pending"]:  # these count only what waits for a relay
        del plain["outbox_pending"], plain["outbox_oldest_age_seconds"]
    if outbox["in_log_bytes"] is None and not outbox["debezium"]:
        plain["outbox_drain_seconds"] = math.inf if outbox["drain_s"] is None else outbox["drain_s"]
    topics: Counter[Series] = Counter()
    for rank, topic in enumerate(sorted(outbox["topics"], key=lambda one: -one["waiting"] - one["held"])):
        label = topic["topic"] if rank < TOPICS_MAX else OTHER
        topics["outbox_topic_pending", outbox["name"], label] += topic["waiting"] + topic["held"]
    return {**topics, **{(metric, outbox["name"]): value for metric, value in plain.items()}}


def _of_consumer(one: ConsumerStatus, more: _More, hooks: StatusHooks) -> dict[Series, float]:
    name = one["consumer"]
    job = one.get("job")
    plain: dict[str, float] = {
        "consumer_alive": one["worker_alive"],
        "consumer_paused": one["paused"],
        "parked_messages": one["parked"],
        "parked_keys": one["parked_keys"],
        "waiting_messages": one["waiting"],
        "parked_oldest_age_seconds": one["oldest_parked_age_s"] or 0,
        "parked_full": one["parked_full"],
        "held_keys": one["held_keys"],
        "dead_letter_causes": one["fingerprints"],
        "consumer_troubles": len(one["troubles"]) + (one["stalled_by"] is not None or one["stalled_s"] is not None),
        "dead_letters_on_hold": one["dead_on_hold"],
        "dead_letter_oldest_age_seconds": one["oldest_dead_age_s"] or 0,
    }
    plain["consumer_troubles"] += len(find_stuck_lines(one))
    plain |= hooks.gauges(one)
    if job is not None:
        plain["job_late_seconds"] = job["late_s"]
        # A job's plan begins at its first start, so one that has never been started needs a worker too.
        due = one["worker_seen_age_s"] is None or (job["next_in_s"] <= SOON_S and not job["open"])
        plain |= _work(one, more, due, due)
    else:
        plain["broker_up"] = one["lag"] is not None or "uncounted" in one
        if one["lag"] is not None:
            plain |= _work(one, more, one["lag"], one["lag_shares"])
            plain["consumer_lag"] = one["lag"]
            plain["consumer_drain_seconds"] = math.inf if one["drain_s"] is None else one["drain_s"]
    found: dict[Series, float] = {(metric, name): value for metric, value in plain.items()}
    for outage in one["outages"]:
        found["outage_age_seconds", name, outage["name"], outage["system"]] = outage["age_s"]
    found["consumer_info", name, one["owner"], one["runbook"] or ""] = 1
    for wait in one["limits"]:
        found["limit_waiting_keys", name, wait["limit"]] = wait["keys"]
        found["limit_oldest_age_seconds", name, wait["limit"]] = wait["oldest_age_s"]
    for reason, count in {"handler_error": 0, **more.dead_by_reason}.items():
        found["dead_letters", name, reason] = count
    return found


def _work(one: ConsumerStatus, more: _More, waiting: int, shares: int) -> dict[str, int]:
    """A running message is part of the lag or of the due ones until its commit, so it is not added. But a queue's count and
    the lag of an ``at_most_once`` consumer leave it out."""
    work = max(0 if one["paused"] else waiting + max(more.due, one["waiting"]), more.running)
    shares += bool(one["waiting"] and not more.due_keys)  # without a worker no line is woken
    return {"consumer_work": work, "consumer_useful_workers": min(work, max(shares + more.due_keys, more.busy_workers))}


def _more(admin: AdminSteps, consumer: ConsumerStatus, timeout_s: float) -> Steps[_More]:
    row = next((one for one in (yield from recorded(admin.table)) if one.group == consumer["group"]), None)
    number = 0 if row is None else row.id
    due_keys, due = yield from consumer_counts.due(admin, number, SOON_S)
    # A start marker that is older than a handler may run was left by a dead worker.
    markers = yield from start_markers.opened_within(admin, number, min(timeout_s, 86_400.0))
    dead = yield from dead_letter_counts.by_reason(admin, number)
    # Workers carry on redrive jobs, so an unfinished one must keep a worker alive.
    with_jobs = yield from consumer_counts.redriving(admin, _JOBS_MAX)
    redriving = int(row is not None and not row.names.isdisjoint(with_jobs))
    deadlines = (yield from saga_rows.count_due(admin, number, SOON_S)) if "saga" in consumer else 0
    return _More(
        due=max(due + deadlines, redriving),
        due_keys=max(due_keys, redriving, min(deadlines, 1)),
        dead_by_reason=dead,
        running=len({message for one in markers for message in one.messages}),
        busy_workers=len({one.worker for one in markers}),
    )
