"""Defines what the inbox's step functions take and return, the same for all stores."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import NamedTuple

from msgspec import Struct

from bothends.errors import Blame, BothendsError
from bothends.stores.rows import OrderingKey

__all__ = [
    "HEADS_BYTES_MAX",
    "LAPSES_MAX",
    "WAITING_MAX",
    "Admitted",
    "Consumed",
    "Entry",
    "Known",
    "Lease",
    "OpenRun",
    "Parked",
    "RegisteredConsumer",
    "StartMarkerGone",
]

WAITING_MAX = 16
"""Most keys that ``Admitted.waiting`` lists."""
HEADS_BYTES_MAX = 8 * 1024 * 1024
"""Bytes of bodies that are read at once from parked messages; the last message may go beyond."""
LAPSES_MAX = 2
"""Crashes that are charged to no message before a suspect is exclusive for its whole run."""


class RegisteredConsumer(NamedTuple):
    id: int
    start_at: str
    """Where the consumer begins, as declared at its first start."""
    paused: bool
    first: bool
    processed: int = 0
    """Number of messages processed, as last stored."""
    group: str = ""
    """Its consumer group: the full name of its first start."""
    topic_ids: Mapping[str, str] = MappingProxyType({})
    """The id of each topic that it has read."""
    broker: str = ""
    """Identity of the broker that has these topics."""


class Consumed(NamedTuple):
    paused: bool
    now_s: float
    """The database's clock, Unix seconds."""


class Entry(Struct, frozen=True):
    """One message to admit."""

    source: str
    id: str
    hash: bytes


class Admitted(NamedTuple):
    fresh: set[tuple[str, str]]
    """(source, id) of the messages that were not in the inbox."""
    transaction: str
    """The transaction's own id; empty where the database has none."""
    waiting: frozenset[OrderingKey] | None
    """All keys that wait. None if there are more than ``WAITING_MAX``: then ask for the keys of the batch. Usually no key
    waits, and no second question is needed."""


class Known(NamedTuple):
    state: str
    hash: bytes


class OpenRun(NamedTuple):
    """A start marker that another worker has left open."""

    id: int
    worker: str
    messages: str
    """JSON array of [source, id]."""
    alone: bool
    crashes: int
    alive: bool
    """True if the worker has not died, or the database has not noticed yet: behind a pooler that takes a lease."""
    lapses: int = 0
    """Crashes that were charged to no message, because this suspect no longer ran alone."""
    age_s: float = 0.0
    is_frozen: bool = False
    """Whether the worker's process exists, but its heartbeats have ended."""

    @property
    def is_working(self) -> bool:
        """Whether its run may still be going on."""
        return self.alive and not self.is_frozen


class Lease(NamedTuple):
    """A key whose parked messages this worker may run. ``epoch`` must be checked before a transaction for the key commits."""

    key: OrderingKey
    state: str
    epoch: int


class Parked(NamedTuple):
    """Tells how much is parked for a consumer, and whether its workers have paused it because of that."""

    messages: int
    bytes: int
    full: bool


class StartMarkerGone(BothendsError):
    """Raised when the worker's start marker is gone: another process has taken this worker for dead."""

    blame = Blame.DEPLOYMENT
