"""Reads pages of the write-ahead log, and stores the position up to which their events are published. See ADR 13."""

import time
import uuid

from bothends.engine.relay.pipeline import PublishPipeline, RelayFencedOff
from bothends.stores.postgresql.wal.pgoutput import LogUnreadable, PgOutputDecoder, WalEventPage
from bothends.stores.postgresql.wal.relay_log import WalRelaySteps
from bothends.stores.postgresql.wal.replication import ReplicationConnection

STORE_BUSY_S = 0.25
"""Seconds between two updates of the stored position while events come."""
STORE_IDLE_S = 5.0
"""Seconds between two updates of the stored position while no events come."""


class WalReader:
    """Reads events from one PostgreSQL replication stream and passes them to the pipeline. Methods raise RelayFencedOff and the
    errors of the replication connection."""

    def __init__(
        self,
        pipeline: PublishPipeline,
        steps: WalRelaySteps,
        connection: ReplicationConnection,
        decoder: PgOutputDecoder,
        position: int,
        publication_id: str,
    ) -> None:
        self._pipeline = pipeline
        self._steps = steps
        self._connection = connection
        self._decoder = decoder
        self.position = position
        """The stored position. The server may delete the log before it."""
        self._publication_id = publication_id
        self._next_store_at = 0.0
        pipeline.log_position = position
        pipeline.log_cursor = None

    def fetch_and_send_page(self) -> bool:
        """Reads one page and sends it. Returns whether it has sent one."""
        pipeline = self._pipeline
        page = pipeline.log_pages_to_resend[0] if pipeline.log_pages_to_resend else self._read_page()
        if page is None:
            return False
        sent = pipeline.send(pipeline.make_log_batch(page))
        if sent and pipeline.log_pages_to_resend:
            pipeline.log_pages_to_resend.popleft()
        elif not sent and not pipeline.log_pages_to_resend:
            pipeline.log_pages_to_resend.append(page)
        return sent

    def _read_page(self) -> WalEventPage | None:
        page = self._connection.page(self._pipeline.settings.batch_max)
        if self._decoder.reply:
            self.send_feedback()
        if page.rows:
            self._next_store_at = min(self._next_store_at, time.monotonic() + STORE_BUSY_S)
        elif page.cursor is None:
            return None
        return page

    def store_position_if_due(self, now: float) -> None:
        if now >= self._next_store_at:
            self.store_position(now)

    def store_position(self, now: float) -> None:
        """Stores the log position up to which all events are settled, reports it to the server, and writes the next marker into
        the log."""
        pipeline = self._pipeline
        position = max(pipeline.log_position, self.position)
        if not pipeline.window and not pipeline.log_pages_to_resend:
            position = max(position, self._decoder.position)  # everything read so far is done
        marker = None
        if not self._decoder.markers and not self._steps.messages:
            # Each marker is unique, so that an older marker that has yet to arrive is not mistaken for this one.
            marker = uuid.uuid4().hex
        published = pipeline.log_published_count
        pipeline.hooks.before_settling()
        steps = self._steps.store(pipeline.me, position, pipeline.log_cursor, published, marker, under=self._publication_id)
        stored = pipeline.run(steps)
        if not stored.mine:
            raise RelayFencedOff
        if not stored.done:
            raise LogUnreadable("the publication was changed while it was read")
        if marker is not None:
            self._decoder.markers[marker.encode()] = stored.cursor
        pipeline.log_published_count = 0
        pipeline.log_cursor = None
        self._next_store_at = now + (STORE_BUSY_S if pipeline.window or published else STORE_IDLE_S)
        self.position = position
        self.send_feedback()

    def send_feedback(self) -> None:
        """Tells the server up to which position it may delete the log, and that this relay is alive."""
        self._connection.feed(self.position)
        self._decoder.reply = False

    def spill_page_to_table(self) -> None:
        """Moves one page of messages from the log into the outbox table, where polling finds them. Used while the broker is
        unavailable, so that the log does not grow. A message whose key has held rows is held behind them. No batch may be in
        flight."""
        pipeline = self._pipeline
        page = pipeline.log_pages_to_resend.popleft() if pipeline.log_pages_to_resend else self._read_page()
        if page is None:
            return
        batch = pipeline.make_log_batch(page)
        if batch.rows:
            pipeline.run_fenced(self._steps.spill(pipeline.me, batch.rows))
        batch.rows = []
        pipeline.settle([batch])
        pipeline.fetcher.caught_up = False
