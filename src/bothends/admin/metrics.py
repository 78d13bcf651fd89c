"""Turns the result of ``status.read`` into gauges. These describe databases and brokers, so relays and workers do not report
them: they would be counted once per process, and be missing when no process is alive."""

import math
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from typing import NamedTuple

from bothends.admin import status
from bothends.admin.celery_numbers import longest_delay_s, own_lag
from bothends.admin.console import AdminSession
from bothends.admin.health import unreachable
from bothends.admin.hooks import StatusHooks
from bothends.admin.problems import ProblemWatch
from bothends.admin.status_types import AppStatus, ConsumerStatus, OutboxStatus
from bothends.core.thread_context import empty_context
from bothends.service.application import LoadedApplication
from bothends.stores.consumers import recorded
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import cause_rows, consumer_counts, start_markers
from bothends.stores.sagas import operations
from bothends.stores.steps import Steps
from bothends.telemetry import logs
from bothends.telemetry.metrics import OTHER, TOPICS_MAX, Series, Values, client, text

FRESH_S = 5.0
"""Seconds for which one reading answers all scrapes."""
WAIT_S = 8.0
"""Seconds for which a scrape waits for a reading. By default, Prometheus gives up after ten."""
_JOBS_MAX = 1_000
_STALE_S = 60.0
"""Seconds for which the previous reading is served while a new one is slow. Otherwise readings that are always slow would never
be used."""
SOON_S = 120.0
"""Retries and scheduled jobs count as work this long before they are due, so that an autoscaler can start a worker."""
_log = logs.get("metrics")


class _ConsumerGaugeCounts(NamedTuple):
    """The numbers of a consumer that only gauges need."""

    due: int
    due_keys: int
    dead_by_reason: dict[str, int]
    running: int
    busy_workers: int


class DatabaseMetrics:
    """Reads an application's gauges for any number of threads, but one reading at a time, and only when asked."""

    def __init__(
        self,
        app: LoadedApplication,
        hooks: StatusHooks,
        service: str | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._app = app
        self._hooks = hooks
        self._service = service
        self._clock = clock
        self._down: Values = {("database_up", chosen.name): [0] for chosen in app.chosen(service)}
        self._values: Values = self._down
        self._numbers = status.unread(app.name, [])
        self._watch = ProblemWatch(app, hooks, service, clock)
        self._read_at = -math.inf
        self._lock = threading.Lock()
        self._reading: threading.Thread | None = None

    def text(self, *, with_alerts: bool = False) -> str:
        """Returns the gauges in Prometheus' text format. ``with_alerts`` adds the firing alerts, for a process that has no
        ``AlertMonitor``. Raises MissingExtra, but does not raise if a server is unavailable."""
        client()
        values, numbers = self._latest()
        if with_alerts:
            with self._lock:
                self._watch.look(numbers)
                values = {**values, ("alerts_unsent",): [0], **self._watch.gauges()}
        return text(values)

    def numbers(self) -> AppStatus:
        """Returns the result of ``status.read`` on which the gauges are based. If no reading is available, returns a status
        with that as its only problem."""
        return self._latest()[1]

    def _latest(self) -> tuple[Values, AppStatus]:
        if self._fresh():
            return self._values, self._numbers
        return self._down, self._unread(f"no response within {WAIT_S:g} s")

    def _unread(self, why: str) -> AppStatus:
        finding = unreachable(self._app.name, f"a database or broker cannot be read: {why}")
        return status.unread(self._app.name, [finding])

    def _fresh(self) -> bool:
        """Starts a new reading if one is due, and waits for it. Returns False if it takes too long and the previous reading is
        too old."""
        with self._lock:
            if self._reading is None or (not self._reading.is_alive() and self._clock() - self._read_at >= FRESH_S):
                self._reading = threading.Thread(target=self._read, name="bothends-gauges", daemon=True, **empty_context())
                self._reading.start()
            reading = self._reading
        reading.join(WAIT_S)
        return not reading.is_alive() or self._clock() - self._read_at < _STALE_S

    def _read(self) -> None:
        try:
            with closing(AdminSession(self._app)) as console:
                numbers = status.read(console, self._service, self._hooks)
                self._values = gauges(console, numbers, self._hooks)
                self._numbers = numbers
            if numbers["problems"]:
                _log.warning("metrics_incomplete", problems=numbers["problems"])
        except Exception as error:
            _log.warning("metrics_not_read", error=error, effect="bothends_database_up is 0")
            self._values, self._numbers = self._down, self._unread(type(error).__name__)
        self._read_at = self._clock()


def gauges(console: AdminSession, numbers: AppStatus, hooks: StatusHooks) -> Values:
    """Returns the gauges for a result of ``status.read``. An unknown value is left out, since 0 would mean that all is well."""
    values: dict[Series, float] = {}
    for outbox in numbers["outboxes"]:
        values["database_up", outbox["name"]] = "error" not in outbox
        if "error" not in outbox:
            values |= _outbox_gauges(outbox)
    for consumer in numbers["consumers"]:
        name = consumer["consumer"]
        declared = console.declared(name)
        database = console.database(
            declared.service
            if declared is not None
            else next(service for service in console.app.services if name.startswith(console.prefix(service)))
        )
        counts = database.ask(_more(database.store.admin, consumer, declared.timeout_s if declared is not None else 0.0))
        values |= _consumer_gauges(consumer, counts, hooks)
    return {series: [float(value)] for series, value in values.items()}


def _outbox_gauges(outbox: OutboxStatus) -> dict[Series, float]:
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
    for rank, topic in enumerate(sorted(outbox["topics"], key=lambda entry: -entry["waiting"] - entry["held"])):
        label = topic["topic"] if rank < TOPICS_MAX else OTHER
        topics["outbox_topic_pending", outbox["name"], label] += topic["waiting"] + topic["held"]
    values: dict[Series, float] = {**topics}
    # The consumer has this gauge too, but is not listed if the application was loaded without its Celery setup.
    if (celery := outbox["celery"]) and (wait_s := longest_delay_s(celery)) is not None:
        values["consumer_wait_seconds", celery["consumer"]] = wait_s
    return {**values, **{(metric, outbox["name"]): value for metric, value in plain.items()}}


def _consumer_gauges(consumer: ConsumerStatus, counts: _ConsumerGaugeCounts, hooks: StatusHooks) -> dict[Series, float]:
    name = consumer["consumer"]
    job = consumer.get("job")
    plain: dict[str, float] = {
        "consumer_alive": consumer["worker_alive"],
        "consumer_paused": consumer["paused"],
        "parked_messages": consumer["parked"],
        "parked_keys": consumer["parked_keys"],
        "waiting_messages": consumer["waiting"],
        "parked_oldest_age_seconds": consumer["oldest_parked_age_s"] or 0,
        "parked_full": consumer["parked_full"],
        "held_keys": consumer["held_keys"],
        "dead_letter_causes": consumer["fingerprints"],
        "consumer_troubles": len(consumer["troubles"])
        + (consumer["stalled_by"] is not None or consumer["stalled_s"] is not None),
        "dead_letters_on_hold": consumer["dead_on_hold"],
        "dead_letter_oldest_age_seconds": consumer["oldest_dead_age_s"] or 0,
    }
    plain["failing_messages"] = sum(entry["messages"] for entry in consumer["failing"])
    if consumer["oldest_wait_s"] is not None:
        plain["consumer_wait_seconds"] = consumer["oldest_wait_s"]
    if job is not None:
        plain["job_late_seconds"] = job["late_s"]
        # A job's schedule begins at its first start, so a job that has never been started needs a worker too.
        due = consumer["worker_seen_age_s"] is None or (job["next_in_s"] <= SOON_S and not job["open"])
        plain |= _work(consumer, counts, due, due)
    else:
        plain["broker_up"] = consumer["lag"] is not None or "uncounted" in consumer
        if consumer["lag"] is not None:
            plain |= _work(consumer, counts, own_lag(consumer) or 0, consumer["lag_shares"])
            plain["consumer_lag"] = consumer["lag"]
            if consumer["drain_s"] is not None or "celery_workers" not in consumer:
                plain["consumer_drain_seconds"] = math.inf if consumer["drain_s"] is None else consumer["drain_s"]
    values: dict[Series, float] = {(metric, name): value for metric, value in plain.items()}
    for series, value in hooks.gauges(consumer).items():
        values[series] = values.get(series, 0) + value
    values["consumer_info", name, consumer["owner"], consumer["runbook"] or ""] = 1
    for reason, count in {"handler_error": 0, **counts.dead_by_reason}.items():
        values["dead_letters", name, reason] = count
    return values


def _work(consumer: ConsumerStatus, counts: _ConsumerGaugeCounts, waiting: int, shares: int) -> dict[str, int]:
    """Returns the autoscaling gauges: the number of messages to handle, and the number of workers that could share them.
    Running messages are not added, since they count as lag or as due until they commit. They only set a minimum, because a
    queue's count and the lag of an ``at_most_once`` consumer leave them out."""
    work = max(0 if consumer["paused"] else waiting + max(counts.due, consumer["waiting"]), counts.running)
    if consumer["waiting"] and not counts.due_keys:
        shares += 1  # Only a running worker wakes the keys in a wait queue.
    return {"consumer_work": work, "consumer_useful_workers": min(work, max(shares + counts.due_keys, counts.busy_workers))}


def _more(admin: AdminSteps, consumer: ConsumerStatus, timeout_s: float) -> Steps[_ConsumerGaugeCounts]:
    row = next((record for record in (yield from recorded(admin.table)) if record.group == consumer["group"]), None)
    number = 0 if row is None else row.id
    due_keys, due = yield from consumer_counts.due(admin, number, SOON_S)
    # A start marker that is older than a handler may run was left by a dead worker.
    markers = yield from start_markers.opened_within(admin, number, min(timeout_s, 86_400.0))
    dead = yield from cause_rows.counts_by_reason(admin, number)
    # Workers carry on redrive jobs, so an unfinished one must keep a worker alive.
    with_jobs = yield from consumer_counts.redriving(admin, _JOBS_MAX)
    redriving = int(row is not None and not row.names.isdisjoint(with_jobs))
    deadlines = (yield from operations.count_due(admin, number, SOON_S)) if "saga" in consumer else 0
    return _ConsumerGaugeCounts(
        due=max(due + deadlines, redriving),
        due_keys=max(due_keys, redriving, min(deadlines, 1)),
        dead_by_reason=dead,
        running=len({message for marker in markers for message in marker.messages}),
        busy_workers=len({marker.worker for marker in markers}),
    )
