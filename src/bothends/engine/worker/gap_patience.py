"""Extends the ``gap_patience`` of waiting messages, so that it does not run out while the missing version cannot reach its
handler."""

from __future__ import annotations

import time

from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.stores.common.sequences import wait_longer
from bothends.stores.steps import Steps
from bothends.telemetry import outages

_AHEAD = 0.1
"""Share of the patience that is added in advance, so that few writes are needed, and no wait ends between two of them."""
_AWAY_S = 5.0
"""If this many seconds pass between two calls, the database is assumed to have been unavailable, or the process frozen."""


class SequenceGapWaitExtender:
    """Extends the wait of messages that are parked until a missing earlier version arrives, by the time in which this worker
    had a backlog or could not use a server.

    Keys that wait for a limit or an outage count as a backlog too: the missing version may be among them, or in the broker
    behind them. Only the maintenance thread may use this.
    """

    def __init__(self, shared: WorkerSharedState) -> None:
        self._shared = shared
        self._checked_at = time.monotonic()
        self._owed_s = 0.0
        """The seconds by which the waits still have to be extended. Negative while time was added in advance."""

    def extend_waits(self, *, has_lines: bool) -> Steps[None]:
        """Adds the time lost to a backlog or an outage to the waits for missing versions. Must be called in each maintenance
        round, before keys are leased. ``has_lines`` says whether any keys are in a wait queue."""
        shared = self._shared
        config = self._shared.config
        now = time.monotonic()
        passed_s, self._checked_at = now - self._checked_at, now
        with shared.in_flight_lock as in_flight:
            behind = in_flight.has_lasting_backlog() or has_lines
        if behind or passed_s > _AWAY_S or outages.lasting({shared.group, config.group}, 0.0) is not None:
            self._owed_s += passed_s
        if self._owed_s > 0:
            patience_s = config.consumer.gap_patience.total_seconds()
            ahead_s = _AHEAD * patience_s
            yield from wait_longer(config.store.admin, config.number, self._owed_s + ahead_s, patience_s + ahead_s)
            self._owed_s = -ahead_s
