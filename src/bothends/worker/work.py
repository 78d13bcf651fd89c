"""Defines what ``InFlight`` hands to threads."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec import Struct

from bothends.brokers.contract import Partition
from bothends.handling.transactions.batch import Batch
from bothends.handling.transactions.crash_suspects import Name
from bothends.handling.transactions.delivery import Delivery
from bothends.handling.transactions.key_retry import KeyRetry
from bothends.message import Record
from bothends.stores.common.sessions import Session
from bothends.stores.inbox_types import Lease
from bothends.stores.rows import EffectKey

__all__ = ["DispatchKey", "Item", "Stall", "TimedOut", "Work"]

DispatchKey = tuple[str, bytes]
"""(topic, key). Messages of a partition that have the same value must run in order."""


class Item(Struct, frozen=True, eq=False):
    """A record in flight. ``assignment`` is the number of the assignment of its partition under which it came."""

    record: Record
    partition: Partition
    assignment: int
    key: DispatchKey | None
    """The key within which the record must stay in order."""
    size: int


class Stall(NamedTuple):
    """Says since when (monotonic seconds) work fails at no message's cost, and with which error last."""

    since_s: float
    error: str


@dataclass(eq=False, slots=True)
class Work:
    """A *work*: the records, or the leased key, that one thread has. The host's lock guards it, except for
    ``transaction``."""

    thread: int
    items: Sequence[Item] = ()
    lease: Lease | None = None
    assignments: frozenset[tuple[Partition, int]] = frozenset()
    """The partitions of ``items``, with their assignments."""
    transaction: Batch | KeyRetry | None = None
    """Set by the thread before it runs anything. Only the thread that has the work may change that object."""
    culprits: Sequence[Delivery] = ()
    """The messages whose synchronous handler runs now."""
    deadline_s: float = math.inf
    began_s: float = 0.0
    seen: tuple[float, float] = (math.inf, 0.0)
    """The deadline, which changes with each message, and when that value was first seen."""
    session: Session | None = None
    """Names the connection that it has now."""
    server: str | None = None
    """The server of its latest connection."""
    waits_since_s: float | None = None
    """Set while it waits for a connection. That time counts for nothing."""
    effects: set[EffectKey] = field(default_factory=set)
    """The calls of ``ctx.once`` that run now."""
    stall: Stall | None = None
    names: Sequence[Name] = ()
    """The names of ``items``, if the inbox tells each of them from its copies. Only then may a run outlast its partition."""
    begun: bool = False
    """Whether user code has begun, which it does only while the partitions are this worker's."""
    void: str | None = None
    """Why its messages are out of date, if they are: later ones of their keys may run without meeting them."""
    taken: bool = False
    """Whether ``time_out`` has taken it. It never becomes False again, so its thread reads it without the lock."""


class TimedOut(NamedTuple):
    """Work for a new thread. ``culprits`` were running on the old one, whose connection has ``session``."""

    work: Work
    culprits: Sequence[Delivery]
    session: Session | None
