"""Remembers the numbers of ``status`` for a while, to tell where they are heading and when they will reach a limit."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

from bothends.admin.console import Console
from bothends.admin.status_types import AppStatus, ConsumerStatus, ForecastStatus
from bothends.errors import PublishError

__all__ = ["Forecast", "History", "forecasts", "totals"]

_APART_S, _KEPT_S = 2.0, 900.0
_TREND_S, _TREND_MIN_S = 120.0, 10.0
_SOON_S = 2 * 86_400.0
"""Forecasts look no further ahead than this, since rates change."""


class Forecast(NamedTuple):
    """A limit that is reached in ``in_s`` seconds if the rates stay."""

    where: str
    what: str
    in_s: float

    def as_json(self) -> ForecastStatus:
        return {"where": self.where, "what": self.what, "in_s": self.in_s}


def totals(numbers: AppStatus) -> dict[str, int | None]:
    """Returns the sums over all outboxes and consumers. A sum is None if a server that it needs does not answer."""
    if any("error" in outbox for outbox in numbers["outboxes"]):
        return dict.fromkeys(("waiting", "lag", "parked_keys", "dead"))
    consumers = numbers["consumers"]
    outboxes = [outbox for outbox in numbers["outboxes"] if "error" not in outbox]
    parts: dict[str, list[int | None]] = {
        "lag": [consumer["lag"] for consumer in consumers],
        "parked_keys": [consumer["parked_keys"] for consumer in consumers],
        "dead": [consumer["dead"] for consumer in consumers],
        "waiting": [outbox["waiting"] + outbox["held"] for outbox in outboxes],
    }
    parts["waiting"] += [debezium["unconfirmed"] for outbox in outboxes if (debezium := outbox["debezium"])]
    return {name: None if None in values else sum(one for one in values if one is not None) for name, values in parts.items()}


class History:
    """The numbers of the last 15 minutes, by (name, place). The place of a total is empty. Not safe for several threads."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, dict[tuple[str, str], int | None]]] = deque()

    def add(self, now_s: float, numbers: AppStatus) -> None:
        if self._samples and now_s - self._samples[-1][0] < _APART_S:
            return
        values = {(name, ""): value for name, value in totals(numbers).items()}
        for one in numbers["consumers"]:
            values["lag", one["consumer"]] = one["lag"]
            values["parked", one["consumer"]] = one["parked"]
        self._samples.append((now_s, values))
        while self._samples[0][0] < now_s - _KEPT_S:
            self._samples.popleft()

    def curve(self, name: str, place: str = "") -> list[tuple[float, int]]:
        """Returns (seconds before the latest sample, value), the oldest first."""
        return [
            (round(self._samples[-1][0] - at, 1), value)
            for at, values in self._samples
            if (value := values.get((name, place))) is not None
        ]

    def growth_per_s(self, name: str, place: str) -> float | None:
        """Returns how fast a number has risen (or fallen, below 0) lately. None unless it has done so in each third of that
        time: one jump is no trend."""
        recent = [point for point in self.curve(name, place) if point[0] <= _TREND_S]
        if len(recent) < 4 or (length_s := recent[0][0] - recent[-1][0]) < _TREND_MIN_S:
            return None
        a, b, c, d = (recent[n * (len(recent) - 1) // 3][1] for n in range(4))
        return (d - a) / length_s if a < b < c < d or a > b > c > d else None


def forecasts(console: Console, numbers: AppStatus, history: History) -> list[Forecast]:
    """Returns the limits that consumers reach within two days at the present rates, the nearest first."""
    found = [one for consumer in numbers["consumers"] for one in _of_consumer(console, consumer, history)]
    return sorted((one for one in found if one.in_s <= _SOON_S), key=lambda one: one.in_s)


def _of_consumer(console: Console, status: ConsumerStatus, history: History) -> Iterator[Forecast]:
    name = status["consumer"]
    if (declared := console.declared(name)) is None:
        return
    most = console.app.settings[declared.service.name].parked_max
    if (parks := history.growth_per_s("parked", name) or 0) > 0 and status["parked"] < most:
        yield Forecast(
            name, f"it stops taking new messages, at {most:,} parked ones (parked_max)", (most - status["parked"]) / parks
        )
    if status["lag"] and (grows := history.growth_per_s("lag", name) or 0) > 0:
        try:
            windows = [console.answering_broker(declared.service).window(topic) for topic in status["topics"]]
        except PublishError:  # the next reading of the status reports the broker
            return
        for topic, keep_s, _ in windows:
            if keep_s:
                kept = keep_s * (grows + status["processed_per_s"])  # what comes in while the topic keeps a record
                yield Forecast(
                    name,
                    f"the broker may delete unread events of {topic} (its retention)",
                    max(0.0, (kept - status["lag"]) / grows),
                )
