"""Looks at what a running worker has in flight, under its lock."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from bothends.brokers.contract import Partition
from bothends.engine.worker import Worker
from bothends.engine.worker.in_flight import InFlightTracker


def assigned(worker: Worker) -> set[Partition]:
    with worker.in_flight_lock as in_flight:
        return in_flight.partitions


def paused(worker: Worker) -> set[Partition]:
    with worker.in_flight_lock as in_flight:
        return set(in_flight._paused)


def unacknowledged(worker: Worker) -> int:
    with worker.in_flight_lock as in_flight:
        return len(in_flight)


def look(worker: Worker, ask: Callable[[InFlightTracker], Any]) -> Any:
    with worker.in_flight_lock as in_flight:
        return ask(in_flight)
