"""Defines the records that a relay gives to its ``observe`` function. Their fields can become labels of metrics, so they
have no event ids, keys or error texts."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

__all__ = [
    "BrokerPaused",
    "BrokerResumed",
    "DeadLettered",
    "Fenced",
    "LanesChanged",
    "Observe",
    "Published",
    "Registered",
    "Rejected",
    "SourceChanged",
    "Stopped",
    "StoreLost",
    "TopicAway",
    "TopicBack",
]


class Registered(NamedTuple):
    relay: int


class LanesChanged(NamedTuple):
    relay: int
    lanes: int


class SourceChanged(NamedTuple):
    """The relay reads another source now: ``poll``, ``wal``, ``message``, or ``standby`` (another relay reads the log)."""

    relay: int
    source: str
    reason: str
    """Why this is not the configured source. Must not contain data of events."""


class Fenced(NamedTuple):
    """The relay's lease ran out, so other relays took over its lanes. It registers again."""

    relay: int


class Published(NamedTuple):
    """The broker has confirmed these records, and the database has recorded that."""

    records: int
    topics: tuple[tuple[str, int], ...] = ()
    """Their number by topic, if the relay has ``count_topics``."""


class Rejected(NamedTuple):
    """The broker refused an event that was sent alone. ``attempts`` includes this attempt."""

    topic: str
    reason: str
    attempts: int


class DeadLettered(NamedTuple):
    topic: str
    reason: str
    holds_key: bool


class TopicAway(NamedTuple):
    topic: str
    reason: str


class TopicBack(NamedTuple):
    topic: str


class BrokerPaused(NamedTuple):
    """The broker failed. The relay publishes nothing until a probe has succeeded."""

    reason: str
    failures: int


class BrokerResumed(NamedTuple):
    pass


class StoreLost(NamedTuple):
    """The database could not be used. The relay tries again after ``pause_s`` seconds."""

    error: str
    pause_s: float


class Stopped(NamedTuple):
    relay: int
    drained: bool
    """False if the time to stop ran out. Unconfirmed events are then published again, with the same ids."""


Observe = Callable[[object], None]
