"""Counts what the relays and workers of a process do, for Prometheus. Exists only if metrics are on."""

from __future__ import annotations

import sys
import threading
import time
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import datetime
from functools import cache

from bothends.core.consuming import DeliveryOutcome
from bothends.engine.relay.events import OutboxEventDeadLettered, PublishRejectedNotice, RecordsPublished
from bothends.engine.worker.events import BatchHandled
from bothends.service import Consumer, name_of
from bothends.telemetry.metrics import BUCKETS_S, OTHER, MetricsAccumulator, PrometheusCollector, Series, Values, client

_EMPTY = (0.0,) * (len(BUCKETS_S) + 2)


class MetricsRecorder:
    """Turns what relays and workers report into Prometheus counters and histograms. Each series begins at 0, so that Prometheus
    sees its first increase. Thread-safe."""

    def __init__(self) -> None:
        self._tally = MetricsAccumulator()
        self._lock = threading.Lock()
        self._calls: dict[Series, list[float]] = {}
        """Handler calls that are not yet added to ``_tally``, since adding each call at once would be too slow."""

    def relay(self, topics: Iterable[str]) -> None:
        self._tally.add(
            (("relay_published_total", topic, outcome), [0])
            for topic in (OTHER, *topics)
            for outcome in ("published", "rejected", "dead")
        )

    def worker(self, group: str, consumer: Consumer) -> Callable[[str, float, bool, str | None], None]:
        """Initialises a consumer's series, and returns the function that records a handler's call: (event type, seconds,
        whether it raised, Django task)."""
        self.observe(BatchHandled(group, {outcome.value: 0 for outcome in DeliveryOutcome}, 0.0))
        series = {
            handler.event.type: [("handler_duration_seconds", group, name_of(handler.function), how) for how in ("ok", "error")]
            for handler in consumer.handlers.values()
        }
        self._tally.add((name, _EMPTY) for pair in series.values() for name in pair)

        def timed(type: str, seconds: float, failed: bool, task: str | None) -> None:
            self._count(series[type][failed], seconds)
            if task is not None:
                label = task if _is_loaded(task) else OTHER
                both = [("task_duration_seconds", group, label, how) for how in ("ok", "error")]
                self._count(both[failed], seconds, beside=both[not failed])

        return timed

    def _count(self, series: Series, seconds: float, beside: Series | None = None) -> None:
        """Records the duration of one handler call in the histogram ``series``. If that is new, the series ``beside`` is
        created too, at 0."""
        bucket = bisect_left(BUCKETS_S, seconds)
        with self._lock:
            if (counts := self._calls.get(series)) is None:
                counts = self._calls[series] = list(_EMPTY)
                if beside is not None:
                    self._calls.setdefault(beside, list(_EMPTY))
            counts[bucket] += 1
            counts[-1] += seconds

    def observe(self, record: object) -> None:
        if isinstance(record, BatchHandled):
            self._tally.add(list(_delivered(record)))
        elif isinstance(record, RecordsPublished):
            self._tally.add((("relay_published_total", topic, "published"), [count]) for topic, count in record.topics)
        elif isinstance(record, PublishRejectedNotice | OutboxEventDeadLettered):
            outcome = "rejected" if isinstance(record, PublishRejectedNotice) else "dead"
            self._tally.add([(("relay_published_total", record.topic, outcome), [1])])

    def read(self, *, reset: bool = False) -> Values:
        with self._lock:
            calls, self._calls = self._calls, {}
        self._tally.add(calls.items())
        return self._tally.read(reset=reset)


def _is_loaded(task: str) -> bool:
    """Returns whether an imported module defines this task name. A message can name any task, and invented names must not use
    up the limited label values."""
    module, _, name = task.rpartition(".")
    return name in getattr(sys.modules.get(module), "__dict__", ())


def _delivered(record: BatchHandled) -> Iterator[tuple[Series, Sequence[float]]]:
    latencies = list(_EMPTY)
    failed = 0
    now = time.time()
    processed = DeliveryOutcome.PROCESSED
    for delivery in record.deliveries:
        if delivery.outcome is not processed:
            failed += (
                delivery.failure is not None
                and not delivery.failure.is_excused
                and delivery.outcome in (DeliveryOutcome.PARKED, DeliveryOutcome.DEAD)
            )
        elif delivery.message is not None and delivery.message.time:
            try:
                seconds = max(0.0, now - datetime.fromisoformat(delivery.message.time).timestamp())
            except ValueError, OverflowError, OSError:
                continue  # any producer may have written the time
            latencies[bisect_left(BUCKETS_S, seconds)] += 1
            latencies[-1] += seconds
    for outcome, count in record.outcomes.items():
        yield ("messages_total", record.consumer, outcome), [count]
    yield ("handler_attempts_total", record.consumer, "ok"), [record.outcomes.get("processed", 0)]
    yield ("handler_attempts_total", record.consumer, "error"), [failed]
    yield ("inbox_duplicates_total", record.consumer), [record.outcomes.get("duplicate", 0)]
    yield ("delivery_latency_seconds", record.consumer), latencies


@cache
def of_application() -> MetricsRecorder:
    """Returns the ``MetricsRecorder`` for all services that run inside an application's own process, registered in Prometheus'
    default registry."""
    meter = MetricsRecorder()
    client().REGISTRY.register(PrometheusCollector(meter.read))
    return meter
