"""Defines the state that the threads of one worker share.

That state includes how often runs lose deadlocks. A lost deadlock uses no retry, so only ``health`` shows that it happens
often.
"""

from __future__ import annotations

import asyncio
import math
import threading
import time
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field

from bothends.core.message_names import SUBTYPE_LABEL
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.worker.host_state import SharedWorkerResources
from bothends.engine.worker.in_flight_lock import InFlightTrackerLock
from bothends.engine.worker.suspect_isolation import CrashSuspectIsolation
from bothends.stores import warnings
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem
from bothends.telemetry import logs

MANY = 10
_WITHIN_S = 60.0
_FIX = "make its handlers lock rows in a consistent order, or give the consumer concurrency=1 in one process"
_log = logs.get("worker")


class DeadlockRateMonitor:
    """Counts a consumer's recent deadlocks, and stores a warning when they are frequent. Handler threads call
    ``note_deadlock``, and the maintenance thread calls the other methods. The deque needs no lock."""

    def __init__(self) -> None:
        self._recent_deadlocks: deque[tuple[float, str | None]] = deque(maxlen=MANY)
        self._reported_at_s = -math.inf

    def note_deadlock(self, subtype: str | None) -> None:
        self._recent_deadlocks.append((time.monotonic(), subtype))

    def is_frequent(self) -> bool:
        """Returns whether there were ``MANY`` deadlocks in the last minute, and none was reported in that time."""
        recent = self._recent_deadlocks
        return len(recent) == MANY and self._reported_at_s <= time.monotonic() - _WITHIN_S < recent[0][0]

    def report(self, texts: SqlBuilder, consumer: str, subtype_fix: str) -> Steps[None]:
        [(subtype, _)] = Counter(subtype for _, subtype in self._recent_deadlocks.copy()).most_common(1)
        description = (
            f"its handlers were aborted by {MANY} or more deadlocks in a minute, and each deadlock delays them by "
            "deadlock_timeout"
        )
        fix = _FIX
        if subtype is not None:
            description, fix = f"{description}; most often the {SUBTYPE_LABEL} {subtype}", subtype_fix or _FIX
        yield from warnings.note(texts, consumer, HealthProblem("deadlocks", description, fix), 2 * _WITHIN_S)
        _log.warning("deadlocks", consumer=consumer, **{SUBTYPE_LABEL: subtype}, effect="messages are handled later", do=fix)
        self._reported_at_s = time.monotonic()


@dataclass(eq=False, slots=True)
class WorkerSharedState:
    """The state that the poll, handler, clock and maintenance threads share for one consumer's worker."""

    config: ConsumerRuntime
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
