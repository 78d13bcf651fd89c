"""Contains what the workers of one process share, as far as they use the same store: the handlers' threads and
connections, the connections of all that is no handler, and the clocks."""

from __future__ import annotations

import threading
from typing import NamedTuple

from bothends.stores import Store
from bothends.stores.connection import Connection
from bothends.stores.rows import OrderingKey
from bothends.worker.clock_thread import ClockThread
from bothends.worker.connection_lender import ConnectionLender
from bothends.worker.database_clock import DatabaseClock
from bothends.worker.host_connections import HostConnections, Rank
from bothends.worker.in_flight_lock import HostLock
from bothends.worker.thread_pool import ThreadPool

__all__ = ["HostState", "WithheldKey"]


class WithheldKey(NamedTuple):
    """A key whose retry must not run anywhere, because a thread of this process is stuck in its last attempt."""

    consumer: int
    key: OrderingKey
    worker: str
    lease_s: float


class HostState:
    """A ``Host`` without its threads. Any thread may use it."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.lock = HostLock()
        self.lender = ConnectionLender(self.lock)
        self.threads = ThreadPool(self.lock)
        self.clock_thread = ClockThread(self.lock)
        self.connections = HostConnections(store)
        self.withheld_keys: dict[object, WithheldKey] = {}
        """By thread. The heartbeat leases them, also after their workers have ended. The lock guards this."""
        self.woken = threading.Event()
        """The maintenance thread waits for it."""
        self.shortest_lease_s, self.longest_lease_s = float("inf"), 0.0
        """The leases of its workers. The shortest sets the interval of heartbeats, and sessions last for the longest."""
        self.clock = DatabaseClock(self.shortest_lease_s)

    def register_lease(self, lease_s: float) -> None:
        """Notes the lease of a worker that will run. Must be called for all before the first one does."""
        self.longest_lease_s = max(self.longest_lease_s, lease_s)
        if lease_s < self.shortest_lease_s:
            self.shortest_lease_s = lease_s
            self.clock = DatabaseClock(lease_s / 2)

    def connect(self, *, name: str = "bothends") -> Connection:
        """Stands for ``Store.connect``. On a server the connection is shared, so nothing may be stored in its session."""
        return self.connections.borrower(Rank.PATIENT) if self.store.dialect.has_server else self.store.connect(name=name)

    def connect_briefly(self, *, name: str = "bothends") -> Connection:
        """Does the same for a few quick statements, which then do not wait behind a slow user of ``connect``."""
        if not self.store.dialect.has_server:
            return self.store.connect(name=name)
        return self.connections.borrower(Rank.PROMPT, needs_name=False)
