"""Contains what the threads share of one worker."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from bothends.handling.transactions.consumer_config import ConsumerConfig
from bothends.worker.deadlock_rate import DeadlockRate
from bothends.worker.host_state import HostState
from bothends.worker.in_flight_lock import InFlightLock
from bothends.worker.suspect_isolation import SuspectIsolation

__all__ = ["SharedState"]


@dataclass(eq=False, slots=True)
class SharedState:
    config: ConsumerConfig
    """Frozen, but for ``suspects`` (the maintenance thread loads them, handler threads settle them) and ``pace`` (estimates of
    the handler threads; a lost update does no harm)."""
    group: str
    """The consumer's full name, as log lines have it."""
    in_flight_lock: InFlightLock
    isolation: SuspectIsolation
    loop: asyncio.AbstractEventLoop | None
    """Executes coroutine handlers."""
    resources: object
    observe: Callable[[object], None]
    """Gets the records of ``events.py``, from handler threads."""
    host: HostState
    wake: threading.Event = field(default_factory=threading.Event)
    deadlocks: DeadlockRate = field(default_factory=DeadlockRate)
    error: BaseException | None = None

    def fail(self, error: BaseException) -> None:
        """Ends the worker, whose poll thread raises the first error. Threads that serve other workers too can then go on."""
        self.error = self.error or error

    def wake_maintenance(self) -> None:
        """Any thread may call this when messages were parked or partitions assigned."""
        self.wake.set()
        self.host.woken.set()

    def has_own_thread(self) -> bool:
        """A consumer that runs one plain handler at a time keeps its thread, since it may use objects that are bound to one."""
        return self.in_flight_lock.in_flight.slot_count == 1 and not self.config.consumer.is_async

    def has_own_connection(self) -> bool:
        """On SQLite that thread borrows no connection, so that functions which a handler has registered on it stay there."""
        return not self.config.store.dialect.has_server and self.has_own_thread()
