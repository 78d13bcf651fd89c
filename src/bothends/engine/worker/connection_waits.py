"""Reports that handlers keep waiting for database connections."""

import math
import time

from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.stores import warnings
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem
from bothends.telemetry import logs

LONG_S = 10.0
"""A warning is stored once handlers have been waiting for connections for this many seconds, even if they took turns."""
_GAP_S = 2.0
"""Seconds without a waiting handler that end a period of waiting."""
_REPORT_EVERY_S = 60.0
_FIX = (
    "raise the setting `connections` if `bothends doctor` shows free connections, or set effects=True on handlers that wait "
    "for other systems, so that they hold no connection while they wait"
)
_log = logs.get("worker")


class PoolWaitMonitor:
    """Stores a warning for ``health`` when a consumer's handlers keep waiting for database connections. Only the maintenance
    thread uses it."""

    def __init__(self, shared: WorkerSharedState) -> None:
        self._shared = shared
        self._waiting_since_s = self._last_wait_seen_s = self._reported_at_s = -math.inf

    def report_if_long(self, waited_s: float) -> Steps[None]:
        """Stores and logs a warning if handlers have been waiting for connections for ``LONG_S``. Must be called about once a
        second while a handler waits. Sends a statement at most once a minute."""
        shared = self._shared
        now_s = time.monotonic()
        if now_s - waited_s > self._last_wait_seen_s + _GAP_S:
            self._waiting_since_s = now_s - waited_s
        self._last_wait_seen_s = now_s
        if now_s - self._waiting_since_s < LONG_S or now_s < self._reported_at_s + _REPORT_EVERY_S:
            return
        description = f"its handlers wait for a connection, since all {len(shared.host.lender)} of their process are in use"
        warning = HealthProblem("handlers_wait_for_connections", description, _FIX)
        yield from warnings.note(shared.config.store.admin, shared.group, warning, 2 * _REPORT_EVERY_S)
        if self._reported_at_s < self._waiting_since_s:
            _log.warning("handlers_wait_for_connections", consumer=shared.group, effect="messages are handled later", do=_FIX)
        self._reported_at_s = now_s
