"""Holds what the poll thread, the handler threads and the maintenance thread of one worker share."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from bothends.handling.transactions.consumer_config import ConsumerConfig
from bothends.worker.database_clock import DatabaseClock
from bothends.worker.host import Host
from bothends.worker.isolation import Isolation
from bothends.worker.monitor import Monitor

__all__ = ["SharedState"]


@dataclass(frozen=True, eq=False)
class SharedState:
    config: ConsumerConfig
    """Frozen, but for ``suspects`` (maintenance loads them, handler threads settle them) and ``pace`` (estimates of the
    handler threads; a lost update does no harm)."""
    group: str
    """The consumer's full name, as log lines have it."""
    monitor: Monitor
    clock: DatabaseClock
    """Written by the maintenance thread and the clock thread; read by all."""
    isolation: Isolation
    loop: asyncio.AbstractEventLoop | None
    """Runs coroutine handlers."""
    resources: object
    observe: Callable[[object], None]
    """Gets the records of ``events.py``, from handler threads."""
    host: Host
    wake: threading.Event = field(default_factory=threading.Event)
    """Set by any thread when messages were parked or partitions assigned. The maintenance thread waits for it."""
