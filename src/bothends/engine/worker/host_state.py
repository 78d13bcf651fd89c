"""Defines what the workers of one process share if they use the same store: the handlers' connections, the
connections for background work, and the clocks."""

from __future__ import annotations

import threading
from collections.abc import Set
from typing import NamedTuple

from bothends.engine.worker.clock_thread import DatabaseClock, TimeoutClockThread
from bothends.engine.worker.connection_lender import ConnectionLender
from bothends.engine.worker.connection_waits import PoolWaitMonitor
from bothends.engine.worker.host_connections import BackgroundConnectionPool, ConnectionPriority
from bothends.engine.worker.in_flight_lock import CrossWorkerStateLock
from bothends.stores import Store
from bothends.stores.connection import Connection
from bothends.stores.rows import ExternalCallPrimaryKey, OrderingKey


class StuckThreadKeyLease(NamedTuple):
    """A key whose retry must not run anywhere, because a thread of this process is stuck in its last attempt."""

    consumer: int
    key: OrderingKey
    worker: str
    lease_s: float


class AbandonedThreadCalls(NamedTuple):
    """The ``ctx.once`` calls that an abandoned thread is making now."""

    effects: Set[ExternalCallPrimaryKey]
    worker: str
    lease_s: float


class SharedWorkerResources:
    """The lock, connection pools and clocks that the workers of one process share. ``WorkerHost`` adds the
    background threads. Any thread may use it."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.lock = CrossWorkerStateLock()
        self.lender = ConnectionLender(self.lock)
        self.connection_waits = PoolWaitMonitor(store, self.lender)
        self.clock_thread = TimeoutClockThread(self.lock)
        self.connections = BackgroundConnectionPool(store)
        self.withheld_keys: dict[object, StuckThreadKeyLease] = {}
        """The keys that stuck threads hold, by thread. The heartbeat keeps them leased, even after their workers have ended.
        Guarded by the lock."""
        self.abandoned_calls: dict[object, AbandonedThreadCalls] = {}
        """Has an entry for each abandoned thread until it ends. The heartbeat keeps its calls leased. Guarded by the lock."""
        self.slot_markers: dict[int, object] = {}
        """The abandoned threads that hold concurrency slots, by the start marker that stores these slots. The heartbeat deletes
        a marker when its thread has ended. Guarded by the lock."""
        self.woken = threading.Event()
        """Set to wake the maintenance thread."""
        self.shortest_lease_s, self.longest_lease_s = float("inf"), 0.0
        """The shortest and longest lease of the host's workers. The shortest sets the heartbeat interval, and sessions last for
        the longest."""
        self.clock = DatabaseClock(self.shortest_lease_s)

    def register_lease(self, lease_s: float) -> None:
        """Records the lease duration of a worker that will run on this host. Must be called for all workers before the first
        one runs."""
        self.longest_lease_s = max(self.longest_lease_s, lease_s)
        if lease_s < self.shortest_lease_s:
            self.shortest_lease_s = lease_s
            self.clock = DatabaseClock(lease_s / 2)

    def connect(self, *, name: str = "bothends") -> Connection:
        """A replacement for ``Store.connect``. With a database server the connection is shared, so no state may be kept in its
        session."""
        if not self.store.dialect.has_server:
            return self.store.connect(name=name)
        return self.connections.borrower(ConnectionPriority.PATIENT)

    def connect_briefly(self, *, name: str = "bothends") -> Connection:
        """Like ``connect``, but for a few quick statements, which then do not wait behind a slow user of ``connect``."""
        if not self.store.dialect.has_server:
            return self.store.connect(name=name)
        return self.connections.borrower(ConnectionPriority.PROMPT, needs_name=False)
