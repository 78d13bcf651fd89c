"""Defines the notifications that a relay passes to its ``observe`` function. Their fields can become labels of metrics, so they
contain no event ids, keys or error texts."""

from collections.abc import Callable
from typing import NamedTuple


class RelayRegistered(NamedTuple):
    """The relay has registered in the database, under the id ``relay``."""

    relay: int


class RelayLaneOwnershipNotice(NamedTuple):
    """The relay has taken or given up lanes, and now owns ``lanes`` of them."""

    relay: int
    lanes: int


class RelaySourceSwitchNotice(NamedTuple):
    """The relay has switched to another source of events: ``poll``, ``wal``, ``message``, or ``standby`` (another relay reads
    the write-ahead log)."""

    relay: int
    source: str
    reason: str
    """Why the relay does not use the configured source. Must not contain event data."""
    is_wal_optional: bool = False
    """Whether the relay has ``relay_source=auto``, so that polling is not a problem."""


class RelayLeaseLostNotice(NamedTuple):
    """The relay's lease ran out, so other relays took over its lanes. It registers again."""

    relay: int


class RecordsPublished(NamedTuple):
    """The broker has confirmed ``records`` records, and the relay has recorded them as published."""

    records: int
    topics: tuple[tuple[str, int], ...] = ()
    """The number of published records by topic. Empty unless the setting ``count_topics`` is on."""


class PublishRejectedNotice(NamedTuple):
    """The broker refused an event that was sent alone. ``attempts`` includes this attempt."""

    topic: str
    reason: str
    attempts: int


class OutboxEventDeadLettered(NamedTuple):
    """The relay has given up publishing an event. ``holds_key`` says whether later events of its key now wait."""

    topic: str
    reason: str
    holds_key: bool


class TopicBecameUnavailable(NamedTuple):
    """The relay cannot publish to a topic, and holds that topic's events."""

    topic: str
    reason: str


class TopicBecameAvailable(NamedTuple):
    """A topic that was unavailable accepts events again."""

    topic: str


class PublishingPausedNotice(NamedTuple):
    """The broker failed. The relay publishes nothing until a probe has succeeded."""

    reason: str
    failures: int


class PublishingResumed(NamedTuple):
    """The broker answers again, and the relay has resumed publishing."""

    pass


class RelayDatabaseUnavailable(NamedTuple):
    """The database could not be used. The relay tries again after ``pause_s`` seconds."""

    error: str
    pause_s: float


class RelayStopped(NamedTuple):
    """The relay has shut down and ended its registration."""

    relay: int
    drained: bool
    """False if the stop timeout expired first. Unconfirmed events are then published again, with the same ids."""


Observe = Callable[[object], None]
