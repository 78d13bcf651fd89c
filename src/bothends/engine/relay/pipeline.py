"""Sends pages of events to the broker, and records the confirmed ones in the order in which the pages were fetched.

The cursors in memory are ahead of the stored ones by the batches in flight (the window). After any failure the window is
dropped, and reading begins again at the stored cursors.
"""

from __future__ import annotations

import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING, Literal

from bothends.brokers.contract import BatchReport, Broker, Checked, Publisher
from bothends.brokers.second_broker import TwoBrokerPublisher
from bothends.core.backoff import BrokerCircuitBreaker
from bothends.core.error_texts import uncut
from bothends.core.relay_rules import BLOCKED, DELAYED, TOO_LARGE, UNREADABLE, OutboxCursor, RelayCheckpoint, newest
from bothends.engine.relay.broker_receipts import BrokerReceiptRecorder
from bothends.engine.relay.hooks import RelayFeatureHooks
from bothends.engine.relay.page_fetcher import OutboxPageFetcher, RelayBlockedKeyFinder
from bothends.engine.relay.records import (
    FLAG,
    KEY,
    NOT_SENT,
    SEQ,
    TOPIC,
    OutboxRowBatch,
    Row,
    SchemaIdPublisher,
    mark_restored,
    rejected_rows,
    rows_to_records,
    too_large_error,
    triage_failed_batches,
    with_read_errors,
)
from bothends.engine.relay.settings import PublishRetryPolicies, RelaySettings
from bothends.engine.relay.spans import TracedPublisher
from bothends.errors import Blame, PublishError
from bothends.stores.contract import AdminSteps, RelaySteps
from bothends.stores.restores import DatabaseRestoreRecord
from bothends.stores.steps import SqlExecutor, Steps, begin, run
from bothends.telemetry import traces

if TYPE_CHECKING:
    from bothends.stores.postgresql.wal.pgoutput import WalEventPage


WINDOW_BYTES = 32 * 1024 * 1024
"""No further page is sent while the event bodies in flight have at least this many bytes."""
SMALL_PAGES_MAX = 256
"""The maximum number of pages in flight while all of them together have no more rows than one full page."""
_LAST_REPORTS_WAIT_S = 2.0


class RelayFencedOff(Exception):
    """This relay's lease is lost, and another relay may have its lanes."""


class PublishPipeline:
    """Sends a relay's batches to the broker and settles them, which means recording in the database that their rows are
    published, held or delayed.

    ``renew_lease`` renews the lease if that is due, and is called in every wait.
    """

    def __init__(
        self,
        me: int,
        admin: AdminSteps,
        steps: RelaySteps,
        executor: SqlExecutor,
        broker: Broker,
        settings: RelaySettings,
        name: str,
        renew_lease: Callable[[], None],
        receipts: BrokerReceiptRecorder | None = None,
    ) -> None:
        self.me = me
        self.steps = steps
        self.broker = broker
        self.settings = settings
        self.name = name
        self._admin = admin
        self._executor = executor
        self._renew_lease = renew_lease
        self._receipts = receipts
        self._publisher: Publisher | None = None
        self._last_batch_number = 0
        self.fetcher = OutboxPageFetcher(steps, executor, settings)
        self.policies = PublishRetryPolicies(steps.leases, self.run, settings)
        self.hooks = RelayFeatureHooks()
        self.restores: Sequence[DatabaseRestoreRecord] = ()
        """The most recent restores of this database. Events that were waiting in a restored backup get a header that says
        so."""
        self.rows_sent_alone: Callable[[], list[Row]] = list
        """Returns the rows that ``HeldEventPublisher`` has in flight."""
        self.window: deque[OutboxRowBatch] = deque()
        self.unavailable_topics: dict[str, BrokerCircuitBreaker] = {}
        """Unavailable topics. Their rows are held without an attempt to publish them."""
        self.blocked_keys = RelayBlockedKeyFinder(steps, self.run)
        self.has_new_delayed_rows = False
        """Whether rows were moved to the ``delayed`` table since ``HeldEventPublisher`` last read it."""
        self._known_outcomes: dict[int, bool] = {}
        """Rows above the stored cursor with a known outcome (True: confirmed, False: held), from a window that failed."""
        self.last_report_at = time.monotonic()
        self.failure: PublishError | None = None
        self.published_count = 0
        """Number of records confirmed and recorded since the relay last reported them."""
        self.published_by_topic: Counter[str] = Counter()
        self.log_pages_to_resend: deque[WalEventPage] = deque()
        """Pages of the log whose batches failed. They must be sent again before any later page."""
        self.log_position = 0
        """The position in the write-ahead log up to which all events are settled."""
        self.log_published_count = 0
        """The number of records confirmed since the position was last stored."""
        self.log_cursor: OutboxCursor | None = None
        """The newest table cursor that the log reader has passed, and that has not been stored yet."""
        self.publisher_is_full = False
        """Whether the publisher's buffer was full at the last send, and it has reported nothing since."""
        self.sent_since_last_wait = False
        """Whether records were sent since the last wait for reports."""

    def run[T](self, steps: Steps[T]) -> T:
        return run(steps, self._executor)

    def run_fenced(self, steps: Steps[bool]) -> None:
        """Executes statements that take effect only while this relay's registration is valid. If it has ended, they change
        nothing, and RelayFencedOff is raised."""
        # The statements may record rows as published, after which nobody reads them again. So first store the broker's receipt
        # and whatever the hooks keep of these rows: a crash in between would lose both.
        self._store_broker_receipt()
        self.hooks.before_settling()
        if not self.run(steps):
            raise RelayFencedOff

    def begin_fenced(self, steps: Steps[bool]) -> Callable[[], None]:
        """Sends statements like ``run_fenced``, but without waiting. Returns a function that waits for their result, and raises
        RelayFencedOff if the registration has ended."""
        answer = begin(steps, self._executor)

        def wait() -> None:
            if not answer():
                raise RelayFencedOff

        return wait

    def _store_broker_receipt(self) -> None:
        if self._receipts is not None:
            self.run(self._receipts.store_before_settling())

    def new_publisher(self, name: str) -> Publisher:
        second = self.settings.second_broker
        open_publisher = partial(self.broker.publisher, name)
        publisher = open_publisher() if second is None else TwoBrokerPublisher(open_publisher, second)
        registry = self.settings.registry
        if registry is not None:
            publisher = SchemaIdPublisher(publisher, registry, self._renew_lease)
        return publisher if (spans := traces.active()) is None else TracedPublisher(publisher, spans, self.broker.url)

    # Fetching and sending

    @property
    def has_room(self) -> bool:
        # A full publisher is waited for only while records are pending. Otherwise no report would ever arrive to clear the
        # flag, and only another send can show whether it has capacity.
        if self.publisher_is_full and self.pending_count():
            return False
        if len(self.window) >= self.settings.in_flight_max and (
            len(self.window) >= SMALL_PAGES_MAX or sum([len(b.rows) for b in self.window]) > self.settings.batch_max
        ):
            return False
        return sum([b.body_bytes for b in self.window]) < WINDOW_BYTES

    def fetch_and_send_page(self) -> bool:
        """Fetches and sends one page of the table. Returns whether more rows may be there already."""
        fetched = self.fetcher.next_page()
        if fetched is None:
            return False
        page, more = fetched
        if not page.rows:
            return more
        batch = self._triage_rows("stream", page.rows)
        batch.fetched_rows = page.rows
        batch.segments = [(stream.lanes, stream.hwm, stream.snapshot) for stream in page.streams if stream.target is None]
        # Request the next page first, so that the database reads it while this one is turned into records.
        if more:
            self.fetcher.prefetch_page()
        # The cursors in memory have already moved past this page. If the publisher is full, move them back, or the page would
        # be skipped.
        if not self.send(batch):
            self.fetcher.undo_last_page()
        return more

    def make_log_batch(self, page: WalEventPage) -> OutboxRowBatch:
        batch = self._triage_rows("log", page.rows)
        batch.log_page = page
        batch.fetched_rows = page.rows
        return batch

    def reset_to_table(self) -> None:
        """Switches from the write-ahead log back to the outbox table, starting at the stored cursors. Batches in flight stay in
        flight."""
        self.log_pages_to_resend.clear()
        self.fetcher.reload_cursors()

    def keys_about_to_be_held(self) -> set[tuple[str, bytes]]:
        """Returns the keys of rows that a batch in flight will move to ``held``. These rows are not in that table yet."""
        return set().union(*[batch.blocked_keys for batch in self.window])

    def _triage_rows(self, kind: Literal["stream", "log"], rows: list[Row]) -> OutboxRowBatch:
        """Builds a batch from new rows. Decides which rows are sent, and which are held, delayed or already done."""
        batch = OutboxRowBatch(kind, self.blocked_keys.flag_blocked_rows(rows))
        keys_about_to_be_held = self.keys_about_to_be_held()
        # The usual case: nothing is held, delayed or left from a failure, so all rows are sent.
        if not (
            self.unavailable_topics or self._known_outcomes or keys_about_to_be_held or any([row[FLAG] for row in batch.rows])
        ):
            return batch
        send: list[Row] = []
        for row in batch.rows:
            key = (row[TOPIC], row[KEY])
            if row[SEQ] in self._known_outcomes:
                batch.known_seqs.append(row[SEQ])
                batch.known_confirmed_count += self._known_outcomes[row[SEQ]]
            elif row[FLAG] == UNREADABLE:
                error = "a message in the write-ahead log has the bothends prefix, but is not an event"
                batch.hold(row, "passed", reason="unreadable", error=error)
            elif row[FLAG] == TOO_LARGE:
                batch.hold_as_dead(row, self.policies.for_row(row), "too_large", str(too_large_error()))
            elif row[FLAG] == DELAYED:
                # Test this before the cases that hold a row. A held row loses its due time, and would be published too early.
                batch.delayed_seqs.append(row[SEQ])
            elif row[TOPIC] in self.unavailable_topics:
                batch.hold(row, "unavailable")
            # An earlier event of this key is held, or will be once an earlier batch or this one is settled. Sending this event
            # now would overtake it.
            elif row[FLAG] == BLOCKED or key in keys_about_to_be_held or key in batch.blocked_keys:
                batch.hold(row, "behind")
            else:
                send.append(row)
        batch.rows = send
        return batch

    def rows_in_flight(self) -> list[Row]:
        """Returns the rows that were sent to the broker and have not yet been passed to the ``on_confirmed`` hook."""
        return [*self.rows_sent_alone(), *(row for batch in self.window if not batch.given_to_hooks for row in batch.rows)]

    def make_records(self, rows: Sequence[Row]) -> Checked:
        """Converts rows into broker records, after applying the hooks and marking restored events. Raises ValueError if a row's
        attributes or headers are invalid."""
        rows = self.hooks.before_sending(rows)
        if self.restores:
            rows = self.run(mark_restored(self._admin, self.restores, rows))
        return rows_to_records(rows)

    def send(self, batch: OutboxRowBatch) -> bool:
        """Hands one batch to the publisher and adds it to the window. Returns False, without sending, if the publisher is
        full."""
        try:
            records = self.make_records(batch.rows)
        except ValueError:
            self._remove_unreadable_rows(batch)
            records = self.make_records(batch.rows)
        if records:
            if self._publisher is None:
                self._publisher = self.new_publisher(self.name)
                self._last_batch_number = 0
            # Measure the publisher's silence from this send. Otherwise the idle time before it would look like a stuck
            # publisher.
            if not self._publisher.pending():
                self.last_report_at = time.monotonic()
            try:
                self._publisher.send(self._last_batch_number + 1, records)
                self.sent_since_last_wait = True
            except PublishError as error:
                if error.reason == "full":
                    self.publisher_is_full = True
                    return False
                batch.failures = dict.fromkeys(range(len(records)), error)
                self.failure = error
            self._last_batch_number = batch.number = self._last_batch_number + 1
        batch.done = not records or bool(batch.failures)
        self.window.append(batch)
        return True

    def _remove_unreadable_rows(self, batch: OutboxRowBatch) -> None:
        """Removes the rows that cannot be converted into records from the batch; they become dead letters. Later rows of their
        keys are moved to ``held``, or stay there."""
        good: list[Row] = []
        for row, error in with_read_errors(batch.rows):
            if error and batch.kind == "held":
                self.run_fenced(self.steps.held.suspect(self.me, [row[SEQ]], "unreadable", error))  # it is sent alone next
                if row[KEY] is not None:
                    batch.blocked_keys.add((row[TOPIC], row[KEY]))
            elif error:
                batch.hold_as_dead(row, self.policies.for_row(row), "unreadable", error)
            elif (row[TOPIC], row[KEY]) not in batch.blocked_keys:
                good.append(row)
            elif batch.kind != "held":
                batch.hold(row, "behind")
        batch.rows = good

    # Confirming and settling

    def pending_count(self) -> int:
        return self._publisher.pending() if self._publisher is not None else 0

    def collect_reports(self, timeout_s: float) -> bool:
        """Reads the publisher's reports, and records finished batches in order. Returns whether it has recorded any."""
        if self._publisher is not None:
            # If packets are dropped, a client may wait for seconds whatever the timeout, and two waits would outlast the lease.
            if self.window:
                self._renew_lease()
            self.sent_since_last_wait = self.sent_since_last_wait and not timeout_s
            self._apply_publisher_reports(self._publisher.poll(timeout_s))
            self.failure = self.failure or self._publisher.broken()
        if self.failure is not None:
            return False
        return self._settle_finished_batches()

    def _apply_publisher_reports(self, reports: Sequence[BatchReport]) -> None:
        if not reports:
            return
        self.last_report_at = time.monotonic()
        self.publisher_is_full = False
        waiting = {batch.number: batch for batch in self.window if not batch.done}
        for report in reports:
            batch = waiting[report.batch]
            batch.done = True
            if report.failures:
                batch.failures = report.failures
                self.failure = self.failure or next(iter(report.failures.values()))

    def _settle_finished_batches(self) -> bool:
        """Settles the confirmed batches at the front of the window. Returns whether it did anything.

        If the hooks store confirmed rows, a batch from the outbox table takes two calls: the first starts the hooks' insert,
        and the second settles the batch. That way nothing waits for the insert.
        """
        # Settle only from the front, even if later batches were confirmed first. Storing a later cursor would skip the
        # unconfirmed rows before it after a crash.
        ready: list[OutboxRowBatch] = []
        while (
            self.window and self.window[0].done and not self.window[0].failures and not self._is_due_for_hooks(self.window[0])
        ):
            if ready and (self.window[0].kind != ready[0].kind or ready[0].kind in ("held", "delayed")):
                break
            ready.append(self.window.popleft())
        if ready:
            self.settle(ready)
        due_for_hooks = list(takewhile(self._is_due_for_hooks, self.window))
        for batch in due_for_hooks:
            self._pass_confirmed_to_hooks(batch)
        if due_for_hooks:
            self.hooks.begin_storing()
        return bool(ready or due_for_hooks)

    def _is_due_for_hooks(self, batch: OutboxRowBatch) -> bool:
        return (
            self.hooks.stores_confirmed
            and batch.kind == "stream"
            and batch.done
            and not batch.failures
            and not batch.given_to_hooks
        )

    def _pass_confirmed_to_hooks(self, batch: OutboxRowBatch) -> None:
        if not batch.given_to_hooks:
            batch.given_to_hooks = True
            self.hooks.on_confirmed(batch.rows)

    def settle(self, ready: Sequence[OutboxRowBatch]) -> None:
        """Records that batches of one kind are done: their rows are published, held or delayed."""
        for batch in ready:
            self._pass_confirmed_to_hooks(batch)
        if ready[0].kind == "stream":
            self._settle_table_batches(ready)
        elif ready[0].kind == "log":
            self._settle_log_batches(ready)
        else:
            for batch in ready:
                self._settle_held_or_delayed_batch(batch)
        for batch in ready:
            self.count_by_topic(batch.rows)
            if batch.known_confirmed_count:
                self.count_by_topic([row for row in batch.fetched_rows if self._known_outcomes.get(row[SEQ])])
            for seq in batch.known_seqs:
                self._known_outcomes.pop(seq, None)
            # Rows were held just now, so keys that are cached as unblocked may be blocked.
            if batch.blocked_lanes:
                self.blocked_keys.lanes |= batch.blocked_lanes
                self.blocked_keys.clear_cache()
            self.has_new_delayed_rows = self.has_new_delayed_rows or bool(batch.delayed_seqs)
            self.published_count += len(batch.rows) + batch.known_confirmed_count

    def count_by_topic(self, published: Sequence[Row]) -> None:
        if self.settings.count_topics:
            self.published_by_topic.update([row[TOPIC] for row in published])

    def _settle_table_batches(self, ready: Sequence[OutboxRowBatch]) -> None:
        segments: list[RelayCheckpoint] = []
        for batch in ready:
            # The page's rows and their count are attached to its last segment. A page in the middle of a large transaction that
            # committed late has no segments.
            done = [RelayCheckpoint(*cursor, 0) for cursor in batch.segments]
            if done:
                published = len(batch.rows) + batch.known_confirmed_count
                done[-1] = done[-1]._replace(published=published, pages=(batch.fetched_rows,))
            segments += done
        holds = [hold for batch in ready for hold in batch.holds]
        delays = [seq for batch in ready for seq in batch.delayed_seqs]
        if segments or holds or delays:
            self.run_fenced(self.steps.rows.settle(self.me, newest(segments), holds, delays))

    def _settle_log_batches(self, ready: Sequence[OutboxRowBatch]) -> None:
        """Records in memory that these pages of the write-ahead log are done. ``WalReader`` stores the position later."""
        self._store_broker_receipt()
        holds = [hold for batch in ready for hold in batch.holds]
        delays = [seq for batch in ready for seq in batch.delayed_seqs]
        if holds or delays:
            rows = {row[SEQ]: row for batch in ready for row in batch.fetched_rows}
            held = [(hold, rows[hold.seq]) for hold in holds]
            self.run_fenced(self.steps.log(messages=False).keep(self.me, held, [rows[seq] for seq in delays]))
        for batch in ready:
            self.log_published_count += len(batch.rows) + batch.known_confirmed_count
            if batch.log_page is not None:
                self.log_position = max(self.log_position, batch.log_page.position)
                self.log_cursor = batch.log_page.cursor or self.log_cursor

    def _settle_held_or_delayed_batch(self, batch: OutboxRowBatch) -> None:
        seqs = [row[SEQ] for row in batch.rows]
        if batch.kind == "held" and seqs:
            self.run_fenced(self.steps.held.release(self.me, seqs))
        elif batch.kind == "delayed" and (seqs or batch.holds):
            self.run_fenced(self.steps.held.delayed_done(self.me, seqs, batch.holds))

    def store_idle_cursors(self) -> None:
        """Stores the cursors although nothing was published, so that finished child tables can be truncated."""
        segments = [RelayCheckpoint(s.lanes, s.hwm, s.snapshot, 0) for s in self.fetcher.streams if s.target is None]
        if not self.window and segments:
            self.run_fenced(self.steps.rows.settle(self.me, segments, [], []))

    # Failures

    def recover(self) -> dict[str, PublishError]:
        """Recovers from a publishing failure: closes the publisher, remembers which rows were confirmed, holds the rejected
        rows, and resets the cursors to the stored ones. Returns the first error of each topic, or an error that belongs to no
        record under the key ""."""
        deadline = time.monotonic() + _LAST_REPORTS_WAIT_S
        while self._publisher is not None and self._publisher.pending() and time.monotonic() < deadline:
            self._apply_publisher_reports(self._publisher.poll(0.05))
            self._renew_lease()
            # When a record breaks the client, the client first reports that it is broken, and only later which record did it.
            # So keep polling until both are known.
            if self._publisher.broken() is not None and self._find_first_error_per_topic():
                break
        last_error = (self._publisher.broken() if self._publisher is not None else None) or self.failure
        self.abandon()
        self._renew_lease()
        self.failure = None
        while self._settle_finished_batches():
            pass
        causes = self._find_first_error_per_topic()
        unavailable = {*self.unavailable_topics, *(topic for topic, error in causes.items() if error.blame is Blame.TOPIC)}
        for batch in self.window:
            if batch.done and batch.kind in ("held", "delayed"):
                self._recover_held_or_delayed_batch(batch)
            elif batch.done:
                # Pass the confirmed rows to the hooks now, not when they are fetched again. A later row of their key may be
                # held and published before then, and the hooks would see the key out of order.
                self.hooks.on_confirmed([row for index, row in enumerate(batch.rows) if index not in batch.failures])
        for kind in ("stream", "log"):
            to_hold, outcomes = triage_failed_batches([batch for batch in self.window if batch.kind == kind], unavailable)
            if to_hold.holds:
                self.settle([to_hold])
            # The cursors are reset below, so these rows are fetched again. Remembering their outcomes keeps them from being
            # published or held twice.
            self._known_outcomes |= outcomes
        self.log_pages_to_resend.extendleft(reversed([b.log_page for b in self.window if b.log_page is not None]))
        self.window.clear()
        self.fetcher.reload_cursors()
        if not causes and last_error is not None and last_error.reason != NOT_SENT:
            causes[""] = last_error
        return causes

    def _find_first_error_per_topic(self) -> dict[str, PublishError]:
        """Returns the first failure of each topic. Skips records that only failed because another one did."""
        first: dict[str, PublishError] = {}
        for batch in self.window:
            for index, error in batch.failures.items():
                if error.reason != NOT_SENT:
                    first.setdefault(batch.rows[index][TOPIC], error)
        return first

    def _recover_held_or_delayed_batch(self, batch: OutboxRowBatch) -> None:
        """Settles the confirmed rows of a failed batch of held or delayed events, and marks its rejected rows to be sent
        alone."""
        refused = rejected_rows(batch)
        batch.rows = [row for index, row in enumerate(batch.rows) if index not in batch.failures]
        if batch.kind == "delayed":
            for row, error in refused:
                batch.hold(row, "retrying", reason=error.reason, error=str(error))
        self.settle([batch])
        if batch.kind == "held" and refused:
            error = refused[0][1]
            self.run_fenced(self.steps.held.suspect(self.me, [row[SEQ] for row, _ in refused], error.reason, uncut(str(error))))

    def abandon(self) -> None:
        publisher = self._publisher
        self._publisher = None
        self.publisher_is_full = False
        if publisher is not None:
            publisher.abandon()

    def close(self, timeout_s: float) -> None:
        if self._publisher is not None and not self._publisher.pending():
            self._publisher.close(timeout_s)
            self._publisher = None
        self.abandon()
