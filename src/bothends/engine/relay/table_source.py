"""Reads the outbox table page by page, without a pause while there are more rows."""

import time
from collections.abc import Sequence

from bothends.base.system.wakeup import RelayWakeUpSocket
from bothends.core.relay_rules import pause_s
from bothends.engine.relay.pipeline import PublishPipeline

_BUSY_S = 1.0
"""Seconds after the last row for which the outbox counts as busy."""
_STORE_IDLE_CURSORS_S = 10.0
_WAIT_MIN_S = 0.001
"""Clients can only wait for whole milliseconds, so a poll that is due sooner than that counts as due."""


class OutboxTableSource:
    """Polls the outbox table for events. Every relay has this source; ``WalSource`` extends it, and falls back to it.

    Every method is called in the relay's thread, and may raise RelayFencedOff. ``now`` is in monotonic seconds.
    """

    fallback_reason = ""
    """Why the relay does not use the configured source. Empty if it does."""
    needs_all_lanes = False
    """Whether this relay needs every lane. The other relays then give up theirs at their next renewal."""
    other_relays: Sequence[tuple[int, str]] = ()
    """The other relays of the outbox, as the last renewal has found them."""

    def __init__(self, pipeline: PublishPipeline) -> None:
        self._pipeline = pipeline
        self._settings = pipeline.settings
        self.next_fetch_at = 0.0
        """When the next poll is due, unless ``wait_for_events`` returns True earlier."""
        self._poll_interval_s = self._settings.poll_busy_s
        self._last_rows_at = time.monotonic()
        self._next_store_at = time.monotonic() + _STORE_IDLE_CURSORS_S

    @property
    def name(self) -> str:
        """The source as status shows it: ``poll``, ``wal``, ``message``, or ``standby`` if another relay reads the log."""
        return "poll"

    def before_renewal(self, now: float) -> None:
        """Stores the source's progress in the database, if that is due. Must be called before each renewal of the lease."""
        if now >= self._next_store_at:
            self._next_store_at = now + _STORE_IDLE_CURSORS_S
            self._pipeline.store_idle_cursors()

    def keep_alive(self) -> None:
        """Keeps the source's connection open while the relay waits for the broker. Changes no state."""

    def advance_phase(self, now: float, *, broker_away: bool) -> None:
        """Takes the next step in switching to the write-ahead log, if one is due, and never waits. Does nothing when only the
        table is polled."""

    def fetch_and_send_page(self, now: float) -> bool:
        """Gives the next page to the pipeline, if one is due. Returns whether another one may be there already."""
        if now + _WAIT_MIN_S < self.next_fetch_at:
            return False
        window = self._pipeline.window
        batches_before = len(window)
        more = self._pipeline.fetch_and_send_page()
        has_new_batch = len(window) > batches_before
        if has_new_batch:
            self._last_rows_at = now
        # The page was full, or further lanes are unread, so there is a backlog: fetch again without a pause.
        if more:
            self.next_fetch_at = now
            return has_new_batch
        self._poll_interval_s = pause_s(
            self._poll_interval_s,
            took_s=time.monotonic() - now,
            rows=len(window[-1].rows) if has_new_batch else 0,
            busy=now - self._last_rows_at < _BUSY_S,
            busy_s=self._settings.poll_busy_s,
            idle_s=self._settings.poll_idle_s,
        )
        self.next_fetch_at = now + self._poll_interval_s
        return False

    def request_fetch(self) -> None:
        """Makes the next poll due at once, because there may be new events or new lanes."""
        self.next_fetch_at = 0.0

    def wait_for_events(self, wake_up: RelayWakeUpSocket, until: float) -> bool:
        """Waits for events or for ``wake_up``, at most until ``until``. Returns False at once if this source cannot wait
        for events; the caller then waits for ``wake_up`` alone."""
        return False

    def stop(self) -> None:
        """Stores the position and hands the source over to other relays. Called when this relay stops."""

    def abandon(self) -> None:
        """Closes connections and does nothing else. Called when the registration or the database connection is lost."""
