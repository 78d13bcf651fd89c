"""Defines the state that the threads of one worker share."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from bothends.engine.handling.transactions.consumer_config import ConsumerConfig
from bothends.engine.worker.deadlock_rate import DeadlockRateMonitor
from bothends.engine.worker.host_state import SharedWorkerResources
from bothends.engine.worker.in_flight_lock import InFlightTrackerLock
from bothends.engine.worker.suspect_isolation import CrashSuspectIsolation


@dataclass(eq=False, slots=True)
class WorkerSharedState:
    """The state that the poll, handler, clock and maintenance threads share for one consumer's worker."""

    config: ConsumerConfig
    """Immutable, except for ``suspects`` (the maintenance thread loads them, and handler threads settle them) and
    ``batch_sizer`` (estimates by the handler threads, where a lost update does no harm)."""
    group: str
    """The consumer's full name, as log lines have it."""
    in_flight_lock: InFlightTrackerLock
    isolation: CrashSuspectIsolation
    loop: asyncio.AbstractEventLoop | None
    """Executes coroutine handlers."""
    resources: object
    observe: Callable[[object], None]
    """Receives the notifications of ``events.py``. Called from handler threads."""
    host: SharedWorkerResources
    wake: threading.Event = field(default_factory=threading.Event)
    deadlocks: DeadlockRateMonitor = field(default_factory=DeadlockRateMonitor)
    error: BaseException | None = None

    def fail(self, error: BaseException) -> None:
        """Records a fatal error, which the worker's poll thread then raises. Only the first error is kept. The calling thread,
        which may serve other workers too, can continue."""
        self.error = self.error or error

    def wake_maintenance(self) -> None:
        """Requests a maintenance round for this consumer. Any thread may call this after messages were parked or partitions
        were assigned."""
        self.wake.set()
        self.host.woken.set()

    def has_own_thread(self) -> bool:
        """Returns whether the consumer has a dedicated handler thread. That is so if it runs one synchronous handler at a time,
        because such a handler may use objects that are bound to a thread."""
        return self.in_flight_lock.in_flight.slot_count == 1 and not self.config.consumer.is_async

    def has_own_connection(self) -> bool:
        """Returns whether the consumer's dedicated thread keeps a connection instead of borrowing one. That is so on SQLite, so
        that functions that a handler has registered on the connection stay available."""
        return not self.config.store.dialect.has_server and self.has_own_thread()
