"""Reads pages of the write-ahead log, and stores the position up to which their events are published. See ADR 13."""

from __future__ import annotations

import time
import uuid

from bothends.relay.pipeline import FencedOff, Pipeline
from bothends.stores.postgresql.wal.inserts import LogUnreadable
from bothends.stores.postgresql.wal.pgoutput import LogPage, PgOutput
from bothends.stores.postgresql.wal.relay_log import LogSteps
from bothends.stores.postgresql.wal.replication import Replication

__all__ = ["Reading"]

STORE_BUSY_S, STORE_IDLE_S = 0.25, 5.0
"""Seconds between two updates of the stored position: while events come, and while none do."""


class Reading:
    """Reads one replication stream. Methods raise FencedOff and the errors of the replication connection."""

    def __init__(
        self, pipeline: Pipeline, steps: LogSteps, connection: Replication, decoder: PgOutput, position: int, under: str
    ) -> None:
        self._pipeline = pipeline
        self._steps = steps
        self._connection = connection
        self._decoder = decoder
        self.position = position
        """The stored position. The server may delete the log before it."""
        self._under = under
        self._store_at = 0.0
        pipeline.log_position = position
        pipeline.log_cursor = None

    def fetch(self) -> bool:
        """Reads one page and sends it. Returns whether it has sent one."""
        pipeline = self._pipeline
        page = pipeline.again[0] if pipeline.again else self._page()
        if page is None:
            return False
        sent = pipeline.send(pipeline.of_log(page))
        if sent and pipeline.again:
            pipeline.again.popleft()
        elif not sent and not pipeline.again:
            pipeline.again.append(page)
        return sent

    def _page(self) -> LogPage | None:
        page = self._connection.page(self._pipeline.settings.batch_max)
        if self._decoder.reply:
            self.tell()
        if page.rows:
            self._store_at = min(self._store_at, time.monotonic() + STORE_BUSY_S)
        elif page.cursor is None:
            return None
        return page

    def turn(self, now: float) -> None:
        if now >= self._store_at:
            self.store(now)

    def store(self, now: float) -> None:
        """Stores the position up to which everything is done, tells it to the server, and writes the next marker."""
        pipeline = self._pipeline
        position = max(pipeline.log_position, self.position)
        if not pipeline.window and not pipeline.again:
            position = max(position, self._decoder.position)  # everything read so far is done
        marker = None
        if not self._decoder.markers and not self._steps.messages:
            marker = uuid.uuid4().hex  # unique, so that an older marker that is still to come is not taken for it
        published = pipeline.log_published
        pipeline.hooks.before_settling()
        found = pipeline.run(
            self._steps.store(pipeline.me, position, pipeline.log_cursor, published, marker, under=self._under)
        )
        if not found.mine:
            raise FencedOff
        if not found.done:
            raise LogUnreadable("the publication was changed while it was read")
        if marker is not None:
            self._decoder.markers[marker.encode()] = found.cursor
        pipeline.log_published = 0
        pipeline.log_cursor = None
        self._store_at = now + (STORE_BUSY_S if pipeline.window or published else STORE_IDLE_S)
        self.position = position
        self.tell()

    def tell(self) -> None:
        """Tells the server up to which position it may delete the log, and that this relay is alive."""
        self._connection.feed(self.position)
        self._decoder.reply = False

    def spill(self) -> None:
        """Moves one page of messages from the log into the outbox table, where polling finds them. Used while the broker
        is away, so that the log does not grow. Messages whose key has held rows are held behind these."""
        pipeline = self._pipeline
        if pipeline.window:
            pipeline.recover()
        page = pipeline.again.popleft() if pipeline.again else self._page()
        if page is None:
            return
        batch = pipeline.of_log(page)
        if batch.rows:
            pipeline.fenced(self._steps.spill(pipeline.me, batch.rows))
        batch.rows = []
        pipeline.settle([batch])
        pipeline.fetcher.caught_up = False
