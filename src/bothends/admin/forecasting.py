"""Keeps a short history of the status figures, to show their trends and to forecast when they will reach a limit."""

from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

from bothends.admin.console import AdminSession
from bothends.admin.status_types import AppStatus, ConsumerStatus, ForecastStatus
from bothends.errors import PublishError

_APART_S, _KEPT_S = 2.0, 900.0
_TREND_S, _TREND_MIN_S = 120.0, 10.0
_SOON_S = 2 * 86_400.0
"""Forecasts look no further ahead than this, since rates change."""


class TimeToLimitForecast(NamedTuple):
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
    return {
        name: None if None in values else sum(value for value in values if value is not None) for name, values in parts.items()
    }


def backlog(consumer: ConsumerStatus) -> int | None:
    """Returns the number of a consumer's messages that are due, at the broker and in the database. None if it is unknown."""
    return None if consumer["lag"] is None else consumer["lag"] + max(consumer["waiting"], consumer["due"])


class StatusHistory:
    """The status figures of the last 15 minutes, by (figure, consumer). The consumer is "" for a total. Not thread-safe."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, dict[tuple[str, str], int | None]]] = deque()

    def add(self, now_s: float, numbers: AppStatus) -> None:
        if self._samples and now_s - self._samples[-1][0] < _APART_S:
            return
        values = {(name, ""): value for name, value in totals(numbers).items()}
        for consumer in numbers["consumers"]:
            values["lag", consumer["consumer"]] = consumer["lag"]
            values["parked", consumer["consumer"]] = consumer["parked"]
            values["backlog", consumer["consumer"]] = backlog(consumer)
            values["wait", consumer["consumer"]] = None if (wait_s := consumer["oldest_wait_s"]) is None else round(wait_s)
        self._samples.append((now_s, values))
        while self._samples[0][0] < now_s - _KEPT_S:
            self._samples.popleft()

    def curve(self, name: str, place: str = "") -> list[tuple[float, int]]:
        """Returns the samples of one figure as (seconds before the latest sample, value), the oldest first."""
        return [
            (round(self._samples[-1][0] - at, 1), value)
            for at, values in self._samples
            if (value := values.get((name, place))) is not None
        ]

    def growth_per_s(self, name: str, place: str) -> float | None:
        """Returns the recent change of a figure per second, negative if it has fallen. Returns None unless it has moved in the
        same direction in each third of that period, since a single jump is not a trend."""
        recent = [point for point in self.curve(name, place) if point[0] <= _TREND_S]
        if len(recent) < 4 or (length_s := recent[0][0] - recent[-1][0]) < _TREND_MIN_S:
            return None
        a, b, c, d = (recent[n * (len(recent) - 1) // 3][1] for n in range(4))
        return (d - a) / length_s if a < b < c < d or a > b > c > d else None

    def is_falling(self, name: str, place: str, within_s: float) -> bool | None:
        """Returns whether a figure is lower than ``within_s`` seconds ago, and had its lowest value in the last third of that
        period. Unlike ``growth_per_s``, this notices a figure that falls in rare steps. Returns None without enough samples."""
        recent = [point for point in self.curve(name, place) if point[0] <= within_s]
        if len(recent) < 2 or recent[0][0] - recent[-1][0] < min(within_s / 2, 3 * _TREND_MIN_S):
            return None
        values = [value for _, value in recent]
        return values[-1] < values[0] and min(values[2 * len(values) // 3 :]) == min(values)


def forecasts(console: AdminSession, numbers: AppStatus, history: StatusHistory) -> list[TimeToLimitForecast]:
    """Returns the limits that consumers reach within two days at the present rates, the nearest first."""
    predictions = [forecast for consumer in numbers["consumers"] for forecast in _of_consumer(console, consumer, history)]
    return sorted((forecast for forecast in predictions if forecast.in_s <= _SOON_S), key=lambda forecast: forecast.in_s)


def _of_consumer(console: AdminSession, status: ConsumerStatus, history: StatusHistory) -> Iterator[TimeToLimitForecast]:
    name = status["consumer"]
    if (declared := console.declared(name)) is None:
        return
    most = console.app.settings[declared.service.name].parked_max
    if (parks := history.growth_per_s("parked", name) or 0) > 0 and status["parked"] < most:
        what = f"the consumer stops fetching new messages when {most:,} are parked (parked_max)"
        yield TimeToLimitForecast(name, what, (most - status["parked"]) / parks)
    if status["lag"] and (grows := history.growth_per_s("lag", name) or 0) > 0:
        try:
            windows = [console.answering_broker(declared.service).window(topic) for topic in status["topics"]]
        except PublishError:  # The next reading of the status reports the broker's failure.
            return
        for topic, keep_s, _ in windows:
            if keep_s:
                # The number of events that arrive within one retention period.
                kept = keep_s * (grows + status["processed_per_s"])
                yield TimeToLimitForecast(
                    name,
                    f"the broker may delete unread events of {topic} (the topic's retention period)",
                    max(0.0, (kept - status["lag"]) / grows),
                )
