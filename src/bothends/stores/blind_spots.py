"""Reads for which events the lack of an inbox row proves nothing. A comparison does not call them missing, and their copies do
not run. Times are Unix seconds."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import NamedTuple

from bothends.stores.consumers import seen
from bothends.stores.dialect import SqlTexts
from bothends.stores.steps import Steps
from bothends.stores.verifying import Start, starts

__all__ = ["BlindSpots", "blind_spots"]


class BlindSpots(NamedTuple):
    now_s: float
    purged_until: float
    """0 if no row was purged."""
    ignored: Mapping[str, float]
    """By type, when a worker last had no handler for it."""
    first_start: float
    declared: str
    """The ``start=`` of the first start, which later releases cannot change."""
    starts: Mapping[str, Start]

    def start(self, topic: str) -> Start:
        return self.starts.get(topic, Start(self.first_start, skipped=False))

    def skipped_until(self, topic: str) -> float:
        """Returns up to when the consumer has left events out on purpose; -1 if it has not."""
        start = self.start(topic)
        chosen = -1.0 if self.declared in ("", "earliest", "latest") else datetime.fromisoformat(self.declared).timestamp()
        return max(chosen, start.at if start.skipped or self.declared == "latest" else -1.0)


def blind_spots(texts: SqlTexts, consumer: int) -> Steps[BlindSpots]:
    """Alone or inside."""
    found = yield texts.sql(
        "select {unix}, purged_until, {age:started_at}, start_at from {s}.consumers where id = :id", id=consumer
    )
    now_s, purged_until, age_s, declared = found.rows[0] if found.rows else (0.0, 0.0, 0.0, "")
    ignored = {type_: now_s - ago_s for type_, ago_s in (yield from seen(texts, "ignored", consumer)).items()}
    return BlindSpots(now_s, purged_until, ignored, now_s - float(age_s), declared, (yield from starts(texts, consumer)))
