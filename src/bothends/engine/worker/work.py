"""Defines the work items that ``InFlightTracker`` hands to threads."""

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec import Struct

from bothends.base.system.thread_programs import RunPrograms
from bothends.brokers.contract import Partition
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.crash_suspects import Name
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.engine.handling.transactions.key_retry import ParkedKeyRetrier
from bothends.message import Record
from bothends.stores.common.sessions import Session
from bothends.stores.inbox_types import BlockedKeyLease
from bothends.stores.rows import ExternalCallPrimaryKey

DispatchKey = tuple[str, bytes]
"""(topic, key). Messages of a partition that have the same value must run in order."""


class InFlightRecord(Struct, frozen=True, eq=False):
    """A fetched record that is not finished yet. ``assignment`` numbers the partition assignment under which it was fetched."""

    record: Record
    partition: Partition
    assignment: int
    key: DispatchKey | None
    """The key within which the record must stay in order."""
    size: int


class WorkStall(NamedTuple):
    """Says since when (monotonic seconds) a work item has been failing without using a retry, and with which error last."""

    since_s: float
    error: str


@dataclass(eq=False, slots=True)
class HandlerWorkItem:
    """The unit of work that one thread handles: a batch of records, or one leased key to retry. The host's lock guards all
    fields except ``transaction``."""

    thread: int
    items: Sequence[InFlightRecord] = ()
    lease: BlockedKeyLease | None = None
    assignments: frozenset[tuple[Partition, int]] = frozenset()
    """The partitions of ``items``, with their assignments."""
    transaction: FetchedBatchProcessor | ParkedKeyRetrier | None = None
    """The object that handles the messages. The thread sets it before it runs anything, and only the thread that owns the work
    item may change that object."""
    culprits: Sequence[Delivery] = ()
    """The messages whose synchronous handler runs now."""
    entered_s: float = 0.0
    """When the latest call of user code began."""
    programs: RunPrograms | None = None
    """The programs that this call has started, if it belongs to a synchronous handler without a transaction."""
    deadline_s: float = math.inf
    began_s: float = 0.0
    seen: tuple[float, float] = (math.inf, 0.0)
    """The last observed deadline, which changes with each message, and when that value was first observed."""
    session: Session | None = None
    """The database session of the connection that the work item is using."""
    server: str | None = None
    """The database server that the work item's latest connection reached."""
    waits_since_s: float | None = None
    """Set while the work item waits for a connection. That time does not count towards its timeout or its duration."""
    effects: set[ExternalCallPrimaryKey] = field(default_factory=set)
    """The calls of ``ctx.once`` that run now."""
    stall: WorkStall | None = None
    names: Sequence[Name] = ()
    """The (source, id) of each item, if the inbox can recognise copies of all of them. Only then may a run commit after its
    partition was revoked."""
    begun: bool = False
    """Whether user code has begun, which it may do only while the partitions are assigned to this worker."""
    void: str | None = None
    """Why the messages are out of date and must not be committed, or None. Later messages of their keys may run without waiting
    for them."""
    is_given_up: bool = False
    """Whether the run is overdue, and its process ends without waiting for it. It is left as it is, with its start marker, so
    that this counts as a crash."""
    taken: bool = False
    """Whether ``time_out`` has taken the work item from its thread. This never becomes False again, so the thread reads it
    without the lock."""


class TimedOutWorkItem(NamedTuple):
    """A timed-out work item that a new thread must take over. ``culprits`` are the messages that were running on the old
    thread, and ``session`` identifies that thread's connection."""

    work: HandlerWorkItem
    culprits: Sequence[Delivery]
    session: Session | None
