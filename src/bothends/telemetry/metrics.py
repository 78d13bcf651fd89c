"""Declares every metric, sums up values, and exports them through ``prometheus-client``, which is imported only when needed.

A metric's name says how to combine processes. Counters, histograms and ``bothends_process_*`` belong to one process: add them
up. Every other gauge describes a database or broker, and is the same whichever process reports it: take the maximum.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from types import ModuleType
from typing import TYPE_CHECKING, NamedTuple

from bothends.core.display import escape_for_terminal
from bothends.errors import MissingExtra

if TYPE_CHECKING:
    from prometheus_client import Metric as Family


CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
BUCKETS_S = (0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 3600.0)
TOPICS_MAX, OTHER = 100, "(other)"
"""Largest number of topics with a label value of their own, and the label value for the rest. Applications can make up topics
while they run."""
TASKS_MAX = 200
"""Largest number of Django tasks with a label value of their own."""
_BOUNDED = {"relay_published_total": (1, TOPICS_MAX), "task_duration_seconds": (2, TASKS_MAX)}
"""For each metric that has a label with arbitrary values: that label's index in the series, and the largest number of
values."""

Series = tuple[str, ...]
"""A metric's name without ``bothends_``, and the values of its labels."""
Values = Mapping[Series, Sequence[float]]
"""One number per series. A histogram has the count of each bucket, the count above the last bucket, and the sum."""


class MetricDefinition(NamedTuple):
    kind: str
    labels: str
    help: str


OF_PROCESSES = {
    "relay_published_total": MetricDefinition(
        "counter", "destination outcome", "Events by topic: published, rejected (each refusal by the broker) or dead."
    ),
    "messages_total": MetricDefinition(
        "counter", "consumer outcome", "Deliveries and retries: processed, parked, dead, duplicate, conflict or ignored."
    ),
    "handler_attempts_total": MetricDefinition(
        "counter", "consumer outcome", "Attempts, as counted by the retry policy: ok or error."
    ),
    "inbox_duplicates_total": MetricDefinition("counter", "consumer", "Duplicate messages that the inbox dropped."),
    "handler_duration_seconds": MetricDefinition(
        "histogram", "consumer handler outcome", "Duration of handler calls, including repeats after a rollback: ok or error."
    ),
    "task_duration_seconds": MetricDefinition(
        "histogram", "consumer task outcome", "Duration of handler calls that run a Django task, by task: ok or error."
    ),
    "delivery_latency_seconds": MetricDefinition(
        "histogram",
        "consumer",
        "Time from an event's timestamp to its handler's commit, including delays, retries and redrives.",
    ),
    "process_restarts_total": MetricDefinition("counter", "child", "Child processes that died or could not be started."),
    "process_live": MetricDefinition("gauge", "", "1 if /livez returns 200."),
    "process_ready": MetricDefinition("gauge", "", "1 if /readyz returns 200."),
}
OF_DATABASES = {
    "database_up": MetricDefinition(
        "gauge", "outbox", "1 if the database could be read. Otherwise, its other gauges are omitted."
    ),
    "broker_up": MetricDefinition(
        "gauge", "consumer", "1 if the broker reported the lag. Otherwise, the lag and work gauges are omitted."
    ),
    "relays_alive": MetricDefinition("gauge", "outbox", "Running relays (relays that hold a lease)."),
    "outbox_pending": MetricDefinition("gauge", "outbox", "Events that are due and not yet published."),
    "outbox_topic_pending": MetricDefinition(
        "gauge", "outbox destination", "Waiting events by topic, for topics that have any."
    ),
    "outbox_oldest_age_seconds": MetricDefinition("gauge", "outbox", "Age of the oldest waiting event."),
    "outbox_drain_seconds": MetricDefinition(
        "gauge", "outbox", "Time until the outbox is empty at the current rates; +Inf for never."
    ),
    "outbox_delayed": MetricDefinition("gauge", "outbox", "Delayed events that are waiting for their delivery time."),
    "outbox_timers": MetricDefinition("gauge", "outbox", "Pending named timers, counted up to 10,000."),
    "outbox_timers_due": MetricDefinition("gauge", "outbox", "Named timers that are due but have not fired yet."),
    "outbox_dead": MetricDefinition("gauge", "outbox", "Events that relays no longer try to publish."),
    "outbox_troubles": MetricDefinition(
        "gauge", "outbox", "Above 0 if a relay has stopped with an error, or cannot use the broker."
    ),
    "outbox_retained_bytes": MetricDefinition("gauge", "outbox", "Write-ahead log retained by the relays' replication slots."),
    "consumer_info": MetricDefinition(
        "gauge", "consumer owner runbook", "Always 1. Join on this metric to route alerts to the consumer's owner."
    ),
    "consumer_alive": MetricDefinition("gauge", "consumer", "1 if a worker is alive."),
    "consumer_troubles": MetricDefinition(
        "gauge", "consumer", "Above 0 if workers have stopped, keep crashing or are stuck, or if a topic is missing."
    ),
    "consumer_paused": MetricDefinition("gauge", "consumer", "1 if an operator has paused the consumer."),
    "consumer_lag": MetricDefinition("gauge", "consumer", "Messages at the broker that the consumer has not yet finished."),
    "consumer_drain_seconds": MetricDefinition(
        "gauge", "consumer", "Time to handle the lag at the current rates of handling and arrival; +Inf for never."
    ),
    "consumer_wait_seconds": MetricDefinition(
        "gauge", "consumer", "The longest wait of a due message: at the broker, for a limit or an outage, or for its retry."
    ),
    "failing_messages": MetricDefinition(
        "gauge", "consumer", "Messages that the finding `failing` reports, up to 1,000. 0 without that finding."
    ),
    "consumer_work": MetricDefinition(
        "gauge", "consumer", "For autoscalers: messages that are waiting, running, or due within two minutes. 0 while paused."
    ),
    "consumer_useful_workers": MetricDefinition(
        "gauge",
        "consumer",
        "For autoscalers: how many workers can share the consumer's work (partitions with lag, and due keys).",
    ),
    "parked_messages": MetricDefinition(
        "gauge", "consumer", "Parked messages: waiting for a retry, or behind another message with the same key."
    ),
    "parked_keys": MetricDefinition("gauge", "consumer", "Keys that have parked messages or are held behind a dead letter."),
    "waiting_messages": MetricDefinition(
        "gauge", "consumer", "Messages waiting without using a retry, for example for a limit. Not counted as `parked`."
    ),
    "limit_waiting_keys": MetricDefinition("gauge", "consumer limit", "Keys waiting for a limit. Omitted if there are none."),
    "limit_oldest_age_seconds": MetricDefinition(
        "gauge", "consumer limit", "How long the first message has waited for the limit."
    ),
    "parked_oldest_age_seconds": MetricDefinition("gauge", "consumer", "The longest time that a parked key has waited."),
    "parked_full": MetricDefinition(
        "gauge", "consumer", "1 if the consumer has stopped fetching messages because too many are parked."
    ),
    "outage_age_seconds": MetricDefinition(
        "gauge",
        "consumer name system",
        "How long a handler or task has waited for an unavailable system. Omitted if there is no outage.",
    ),
    "held_keys": MetricDefinition("gauge", "consumer", "Keys that are held behind a dead letter."),
    "dead_letters": MetricDefinition("gauge", "consumer reason", "Open dead letters, by reason."),
    "dead_letters_on_hold": MetricDefinition("gauge", "consumer", "Open dead letters whose cause an operator has put on hold."),
    "alerts_firing": MetricDefinition(
        "gauge", "kind where", "Alerts that are firing. Served only by `bothends metrics --port` and the dashboard."
    ),
    "alerts_unsent": MetricDefinition("gauge", "", "Alerts that have not yet reached their webhook."),
    "dead_letter_causes": MetricDefinition("gauge", "consumer", "Distinct causes (fingerprints) among the open dead letters."),
    "dead_letter_oldest_age_seconds": MetricDefinition(
        "gauge", "consumer", "Age of the oldest open dead letter that is not on hold."
    ),
    "sagas_open": MetricDefinition(
        "gauge", "consumer", "Open saga instances, which a message or an operator can still change, counted up to 10,000."
    ),
    "sagas_overdue": MetricDefinition(
        "gauge", "consumer", "Saga instances with a deadline that has not been handled five minutes after it was due."
    ),
    "sagas_stuck": MetricDefinition(
        "gauge", "consumer", "Saga instances that need an operator for a reason other than an overdue deadline."
    ),
    "consumer_verified": MetricDefinition(
        "gauge", "consumer", "1 if the consumer receives manifests for all its topics and recent sources."
    ),
    "events_missing": MetricDefinition(
        "gauge", "consumer", "Published events that never arrived. Omitted until the first manifest arrives."
    ),
    "manifests_missing": MetricDefinition(
        "gauge", "consumer", "Manifests that never arrived. Omitted until the first manifest arrives."
    ),
    "verified_age_seconds": MetricDefinition(
        "gauge",
        "consumer",
        "Time since the point up to which all the consumer's sources are verified. Grows with lag and missing events.",
    ),
    "verification_stalled": MetricDefinition(
        "gauge", "consumer", "Above 0 if a worker is running, but no manifest has arrived or been compared for ten minutes."
    ),
    "job_late_seconds": MetricDefinition("gauge", "consumer", "How long ago a scheduled job's next run should have begun."),
}
_ALL = OF_PROCESSES | OF_DATABASES


class MetricsAccumulator:
    """Adds up counters and histograms, from any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._values: dict[Series, Sequence[float]] = {}
        self._labels = {metric: {OTHER} for metric in _BOUNDED}

    def add(self, values: Iterable[tuple[Series, Sequence[float]]]) -> None:
        with self._lock:
            for series, more in values:
                if (labels := self._labels.get(series[0])) is not None:
                    at, most = _BOUNDED[series[0]]
                    if series[at] not in labels and len(labels) > most:
                        series = (*series[:at], OTHER, *series[at + 1 :])
                    labels.add(series[at])
                before = self._values.get(series)
                self._values[series] = more if before is None else [a + b for a, b in zip(before, more, strict=True)]

    def read(self, *, reset: bool = False) -> dict[Series, Sequence[float]]:
        with self._lock:
            values = dict(self._values)
            if reset:
                self._values.clear()
            return values


def client() -> ModuleType:
    """Returns ``prometheus_client``. Raises MissingExtra."""
    try:
        import prometheus_client
    except ImportError as error:
        raise MissingExtra("exporting metrics", "metrics") from error
    return prometheus_client


class PrometheusCollector:
    """A collector for a registry of ``prometheus-client``. Calls ``read`` at each scrape."""

    def __init__(self, read: Callable[[], Values]) -> None:
        self._read = read

    def collect(self) -> Iterator[Family]:
        families: dict[str, Family] = {}
        for (short, *label_values), numbers in sorted(self._read().items()):
            metric = _ALL[short]
            name = f"bothends_{short}"
            if name not in families:
                families[name] = client().Metric(name.removesuffix("_total"), metric.help, metric.kind)
            add = families[name].add_sample
            labels = dict(zip(metric.labels.split(), map(escape_for_terminal, label_values), strict=True))
            if metric.kind != "histogram":
                add(name, labels, numbers[0])
                continue
            for bound, count in zip((*BUCKETS_S, "+Inf"), accumulate(numbers[:-1]), strict=True):
                add(f"{name}_bucket", {**labels, "le": str(bound)}, count)
            add(f"{name}_count", labels, sum(numbers[:-1]))
            add(f"{name}_sum", labels, numbers[-1])
        return iter(families.values())


def text(values: Values) -> str:
    """Returns the values in Prometheus' text format."""
    return str(client().generate_latest(PrometheusCollector(lambda: values)).decode())
