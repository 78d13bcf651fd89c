"""Counts what the relays and workers of a process do, for Prometheus. Exists only if metrics are on."""

from __future__ import annotations

import sys
import threading
import time
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import datetime
from functools import cache

from bothends.core.states import Outcome
from bothends.relay.events import DeadLettered, Published, Rejected
from bothends.service import Consumer, name_of
from bothends.telemetry.metrics import BUCKETS_S, OTHER, Collector, Series, Tally, Values, client
from bothends.worker.events import Delivered

__all__ = ["Meter", "of_application"]

_EMPTY = (0.0,) * (len(BUCKETS_S) + 2)


class Meter:
    """Takes records from any thread. Each series begins at 0, so that Prometheus sees its first increase."""

    def __init__(self) -> None:
        self._tally = Tally()
        self._lock = threading.Lock()
        self._calls: dict[Series, list[float]] = {}
        """Handler calls that are not yet in the tally, which would cost too much per call."""

    def relay(self, topics: Iterable[str]) -> None:
        self._tally.add(
            (("relay_published_total", topic, outcome), [0])
            for topic in (OTHER, *topics)
            for outcome in ("published", "rejected", "dead")
        )

    def worker(self, group: str, consumer: Consumer) -> Callable[[str, float, bool, str | None], None]:
        """Returns the function that counts a handler's call: (event type, seconds, whether it raised, task)."""
        self.observe(Delivered(group, {outcome.value: 0 for outcome in Outcome}, 0.0))
        series = {
            handler.event.type: [("handler_duration_seconds", group, name_of(handler.function), how) for how in ("ok", "error")]
            for handler in consumer.handlers.values()
        }
        self._tally.add((one, _EMPTY) for both in series.values() for one in both)

        def timed(type: str, seconds: float, failed: bool, task: str | None) -> None:
            self._count(series[type][failed], seconds)
            if task is not None:
                label = task if _is_loaded(task) else OTHER
                both = [("task_duration_seconds", group, label, how) for how in ("ok", "error")]
                self._count(both[failed], seconds, beside=both[not failed])

        return timed

    def _count(self, series: Series, seconds: float, beside: Series | None = None) -> None:
        """Counts one call. ``beside`` begins at 0 with it."""
        bucket = bisect_left(BUCKETS_S, seconds)
        with self._lock:
            if (counts := self._calls.get(series)) is None:
                counts = self._calls[series] = list(_EMPTY)
                if beside is not None:
                    self._calls.setdefault(beside, list(_EMPTY))
            counts[bucket] += 1
            counts[-1] += seconds

    def observe(self, record: object) -> None:
        if isinstance(record, Delivered):
            self._tally.add(list(_delivered(record)))
        elif isinstance(record, Published):
            self._tally.add((("relay_published_total", topic, "published"), [count]) for topic, count in record.topics)
        elif isinstance(record, Rejected | DeadLettered):
            outcome = "rejected" if isinstance(record, Rejected) else "dead"
            self._tally.add([(("relay_published_total", record.topic, outcome), [1])])

    def read(self, *, reset: bool = False) -> Values:
        with self._lock:
            calls, self._calls = self._calls, {}
        self._tally.add(calls.items())
        return self._tally.read(reset=reset)


def _is_loaded(task: str) -> bool:
    """Returns whether this process has something of that name. A call can name anything, and must not use up the labels."""
    module, _, name = task.rpartition(".")
    return name in getattr(sys.modules.get(module), "__dict__", ())


def _delivered(record: Delivered) -> Iterator[tuple[Series, Sequence[float]]]:
    latencies = list(_EMPTY)
    failed = 0
    now = time.time()
    processed = Outcome.PROCESSED
    for one in record.deliveries:
        if one.outcome is not processed:
            failed += one.failure is not None and not one.failure.is_excused and one.outcome in (Outcome.PARKED, Outcome.DEAD)
        elif one.message is not None and one.message.time:
            try:
                seconds = max(0.0, now - datetime.fromisoformat(one.message.time).timestamp())
            except (ValueError, OverflowError, OSError):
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
def of_application() -> Meter:
    """Returns the meter of all services that run in an application's process. It is in the default registry."""
    meter = Meter()
    client().REGISTRY.register(Collector(meter.read))
    return meter
