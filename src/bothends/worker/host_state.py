"""Contains what the workers of one process share, as far as they use the same store: the lender of handlers' connections, the
connections of all that is no handler, and the database's clock."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from typing import Protocol

from bothends.stores import Store
from bothends.stores.common.sessions import Session
from bothends.stores.connection import Connection
from bothends.worker.connection_lender import ConnectionLender
from bothends.worker.database_clock import DatabaseClock
from bothends.worker.host_connections import HostConnections, Rank

__all__ = ["HostState", "Pool"]


class Pool(Protocol):
    """Has connections that belong to no single worker. The heartbeat thread calls both methods, so neither may wait."""

    def sessions(self) -> Sequence[Session]:
        """Returns the sessions that must be renewed."""

    def tick(self) -> None:
        """Is called about once a second while a worker runs, also during an outage."""


class _ChainedEvent(threading.Event):
    """An event that also sets ``woken``."""

    def __init__(self, woken: threading.Event) -> None:
        super().__init__()
        self._woken = woken

    def set(self) -> None:
        super().set()
        self._woken.set()


class HostState:
    """A ``Host`` without its threads. Any thread may use it."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.lender = ConnectionLender()
        self.pools: list[Pool] = [self.lender]
        """Must be complete before the first worker runs."""
        self.connections = HostConnections(store)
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

    def make_wake_event(self) -> threading.Event:
        """Returns a worker's ``SharedState.wake``."""
        return _ChainedEvent(self.woken)
