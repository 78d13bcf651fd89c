"""Reads events from PostgreSQL's write-ahead log. Changes over from polling the table to reading the log, and back when
the log cannot be read. See ADR 13.

Runs in the relay's thread, and only blocks to open or close a connection. One relay, the leader, reads the log, and is
recorded in the table ``relay_log``. The others stand by while it has a replication slot.
"""

import enum
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from bothends.base.system.wakeup import RelayWakeUpSocket
from bothends.core.relay_rules import EVERY_LANE
from bothends.core.snapshots import PostgresqlSnapshot, covers
from bothends.core.sources import (
    AGAIN,
    BEGINS,
    LEAD,
    SEAM,
    STANDS_BY,
    TAKES_OVER,
    RelaySourceDecision,
    WalPrerequisites,
    WalUnavailableReason,
    over_budget,
    plan,
)
from bothends.engine.relay.events import Observe, RelaySourceSwitchNotice
from bothends.engine.relay.pipeline import PublishPipeline, RelayFencedOff
from bothends.engine.relay.table_source import OutboxTableSource
from bothends.engine.relay.wal.reader import WalReader
from bothends.errors import ConfigError
from bothends.stores.contract import RelaySteps
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.postgresql.wal.pgoutput import LogUnreadable, PgOutputDecoder
from bothends.stores.postgresql.wal.relay_log import WalPositionSaveResult
from bothends.stores.postgresql.wal.replication import ReplicationConnection, ReplicationFailed
from bothends.stores.postgresql.wal.slots import ReplicationSlotSteps, lsn_text
from bothends.stores.steps import StepFunctionRunner
from bothends.telemetry import logs

_log = logs.get("relay")

WATCH_S = 5.0
"""Seconds between two checks of how much log an unused replication slot retains."""
BUDGET_S = 2.0
"""Seconds between two checks of how much log the leader's slot retains."""
BUDGET_PAUSE_S = 30.0
"""Seconds of polling after a slot was dropped for retaining too much log. Also the delay before the next try if dropping it
failed."""
CLAIM_S = 15.0
"""Seconds to wait until the other relays have given up their lanes, which they do when their pages are done."""
TAKE_OVER_S = 5.0
"""Seconds for which another session may still use the slot before this relay goes back to polling."""
REASON_MAX = 400
_OBJECT_IN_USE = "55006"
_UNDEFINED_OBJECT = "42704"
_WAIT_MIN_S = 0.001
"""Seconds to wait for the log while the broker has records to confirm."""
_WAIT_MAX_S = 0.05
"""Longest wait for the log in seconds, while the broker has no records to confirm."""


class WalSourcePhase(enum.Enum):
    """The stages that a relay goes through when it switches from polling the table to streaming the write-ahead log."""

    POLLING = "polling"
    CREATING = "creating"
    """The server is making a slot. Polling goes on."""
    CLAIMING = "claiming"
    """The slot exists. The relay waits until it owns all lanes and, if the slot is new, until polling has caught up with the
    slot's start."""
    STARTING = "starting"
    STREAMING = "streaming"


class WalSource(OutboxTableSource):
    """Reads events from the write-ahead log, and polls the outbox table whenever the log cannot be read.

    With ``relay_source="message"`` it does both at the same time. Events then exist only in the log, so events that a
    replication slot loses are gone, and are reported as lost.
    """

    def __init__(
        self,
        pipeline: PublishPipeline,
        replicate: Callable[[], ReplicationConnection],
        observe: Observe,
        *,
        pooled: bool = False,
    ) -> None:
        super().__init__(pipeline)
        self._pooled = pooled
        self._me = pipeline.me
        self._run = pipeline.run
        self._replicate = replicate
        self._observe = observe
        source = self._settings.source
        self._reads_messages = source == "message"
        self._steps = pipeline.steps.log(messages=self._reads_messages)
        self._has_permanent_slot = source != "auto"
        self._compatible_sources = ["message"] if self._reads_messages else ["auto", "wal"]
        self._permanent_slot_name = ""
        self._slot = ""
        self.phase = WalSourcePhase.POLLING
        self.is_leader = False
        self.is_standby = False
        self._reported_source: tuple[str, str] = ("", "")
        self._connection: ReplicationConnection | None = None
        self._reader: WalReader | None = None
        self._near_budget = False
        self._slot_snapshot: PostgresqlSnapshot | None = None
        """The snapshot at which a new slot begins. Events that committed before it are not in the stream, and must be
        polled."""
        self._lost_range: tuple[int, str] | None = None
        """The position after which messages are lost, and why. It is recorded once there is a new slot."""
        self._publication_id = ""
        """Identifies the publication as it was when the slot was made."""
        self._recreate_reason = ""
        """Why the existing slot must be recreated although it is at the position where reading stopped. Empty if it can be
        resumed."""
        self._position = 0
        """The stored position. The server may delete the log before it."""
        self._failures = 0
        self._next_attempt_at = 0.0
        self._next_budget_check_at = 0.0
        self._claimed_at = 0.0
        self._announced_ready = False
        self._announced_slot = ""
        """What other relays read in ``relay_log``: whether this relay is ready to read the log, and its slot."""
        self._relays_at_last_election: Sequence[tuple[int, str]] | None = None
        """The other relays at the time when this relay, while streaming, last read ``relay_log``."""

    # State

    @property
    def name(self) -> str:
        if self.is_standby:
            return "standby"
        if self.phase is not WalSourcePhase.STREAMING:
            return "poll"
        return "message" if self._reads_messages else "wal"

    @property
    def is_streaming(self) -> bool:
        return self.phase is WalSourcePhase.STREAMING

    @property
    def is_polling_suspended(self) -> bool:
        """Whether polling must stop because the next events come from the log."""
        if self._reads_messages:
            return False
        if self.phase is WalSourcePhase.CLAIMING:
            return self._pipeline.fetcher.lanes == EVERY_LANE and self._has_polled_up_to_slot()
        return self.phase in (WalSourcePhase.STARTING, WalSourcePhase.STREAMING)

    def wait_for_events(self, wake_up: RelayWakeUpSocket, until: float) -> bool:
        pipeline = self._pipeline
        if self._connection is None or not pipeline.has_room or pipeline.failure or pipeline.log_pages_to_resend:
            return False  # no page of the log may be read now
        timeout_s = _WAIT_MIN_S if pipeline.pending_count() else min(_WAIT_MAX_S, max(0.0, until - time.monotonic()))
        if not self.is_streaming and not self.is_polling_suspended:
            timeout_s = min(timeout_s, max(0.0, self.next_fetch_at - time.monotonic()))
        # The connection is not read while lanes are being claimed. If it were watched and the server closed it, every wait
        # would end at once.
        connections = [] if self.phase is WalSourcePhase.CLAIMING else [self._connection]
        if self._call_or_fall_back(lambda: wake_up.wait(timeout_s, connections)) and not self.is_streaming:
            self.request_fetch()
        return True

    # Each renewal

    def before_renewal(self, now: float) -> None:
        """Stores idle cursors, and becomes the leader if there is none, or else reads what the leader does. The leader also
        enforces the WAL budget and sends feedback to the server."""
        if not self.is_polling_suspended:
            super().before_renewal(now)
        # While streaming, skip the election unless the set of relays has changed: a leader stays the leader as long as it is
        # registered, and a relay's configured source never changes.
        relays_have_changed = self._relays_at_last_election != self.other_relays
        if not self.is_streaming or relays_have_changed or (self._announced_slot and not self._has_permanent_slot):
            self._relays_at_last_election = self.other_relays if self.is_streaming else None
            self._elect_leader(now)
        if self.is_leader:
            self._enforce_wal_budget(now, self._slot)
            if self.is_streaming and self._reader is not None:
                self._call_or_fall_back(self._reader.send_feedback)
        self._report_source_change()

    def keep_alive(self) -> None:
        if self.is_streaming and self._reader is not None:
            with suppress(ReplicationFailed):  # the next renewal sends feedback too, and handles the error
                self._reader.send_feedback()

    def _elect_leader(self, now: float) -> None:
        leader = self._run(self._steps.reader(self._compatible_sources))
        if leader.relay is None and self._run(self._steps.take(self._me)):
            # Read the row again, because an unused slot may have been dropped in the meantime.
            leader = self._run(self._steps.reader(self._compatible_sources))
            self._announced_ready = leader.ready
            self._announced_slot = leader.slot
        is_leader = leader.relay == self._me
        if self.is_leader and not is_leader:
            raise RelayFencedOff
        if is_leader and not self.is_leader:
            self.fallback_reason = BEGINS
        self.is_leader = is_leader
        self.is_standby = not is_leader and leader.ready
        self.needs_all_lanes = is_leader and self._announced_ready and not leader.pollers
        if not is_leader:
            self.fallback_reason = STANDS_BY if self.is_standby else LEAD
            self._enforce_wal_budget(now, leader.slot)
        elif not self._has_permanent_slot:
            self._announced_slot = leader.slot  # a slot left by relay_source=wal may have been dropped

    def _report_source_change(self) -> None:
        if self._reported_source != (self.name, self.fallback_reason):
            self._reported_source = (self.name, self.fallback_reason)
            self._observe(RelaySourceSwitchNotice(self._me, self.name, self.fallback_reason, not self._has_permanent_slot))

    # Each iteration of the relay's loop

    def advance_phase(self, now: float, *, broker_away: bool) -> None:
        if not self.is_leader:
            return
        if broker_away and not self._has_permanent_slot and self.phase is not WalSourcePhase.POLLING:
            self._fall_back_to_polling("the broker is unavailable", announce=True)
        elif self.phase is WalSourcePhase.POLLING:
            if now >= self._next_attempt_at and not (broker_away and not self._has_permanent_slot):
                self._call_or_fall_back(lambda: self._prepare_slot(now))
        elif self.phase is WalSourcePhase.STREAMING:
            self._maintain_stream(now, spill=broker_away and self._near_budget)
        else:
            step = {
                WalSourcePhase.CREATING: self._poll_slot_creation,
                WalSourcePhase.CLAIMING: self._start_stream_if_ready,
                WalSourcePhase.STARTING: self._poll_stream_start,
            }[self.phase]
            self._call_or_fall_back(lambda: step(now))

    def _maintain_stream(self, now: float, *, spill: bool) -> None:
        """Stores the position while the log is read. With ``spill``, first moves messages from the log into the table."""
        reader = self._reader
        if self._pipeline.fetcher.lanes != EVERY_LANE:
            self._fall_back_to_polling(WalUnavailableReason.MIXED_SOURCES.text, announce=True)
        elif reader is not None:
            if spill:
                if self._pipeline.window:
                    self._pipeline.recover()
                self._call_or_fall_back(reader.spill_page_to_table)
            if self._reader is reader:  # else spilling has failed, which has closed this reader
                self._call_or_fall_back(lambda: reader.store_position_if_due(now))
            if reader.position > self._position:
                self._position = reader.position
                self._failures = 0

    def _call_or_fall_back[T](self, action: Callable[[], T]) -> T | None:
        """Calls ``action`` and returns its result. If the log cannot be read, handles the error, usually by falling back to
        polling, and returns None.

        The relay then continues with its batches in flight, so ``action`` must neither settle nor drop them.
        """
        try:
            return action()
        except (ReplicationFailed, LogUnreadable) as error:
            self._handle_log_error(error)
        except Exception as error:
            if fault_of(error) is not DatabaseErrorKind.OTHER:
                raise
            self._handle_log_error(error)  # the server refused: a missing privilege, for example, or a slot in use
        return None

    def _handle_log_error(self, error: Exception) -> None:
        state = error.sqlstate if isinstance(error, ReplicationFailed) else ""
        if state == _OBJECT_IN_USE and time.monotonic() < self._claimed_at + TAKE_OVER_S:
            # The slot's relay has lost its lease but still has its connection: its process is frozen, or the network was cut.
            try:
                self._run(self._steps.slots.free(self._slot))
            except Exception as refused:
                if fault_of(refused) is not DatabaseErrorKind.OTHER:
                    raise
                error = ReplicationFailed(f"the slot is in use by a session that this role may not end: {refused}")
            else:
                self._close_replication()
                self.phase = WalSourcePhase.CLAIMING
                return
        text = str(error).strip().partition("\n")[0] or "the connection was lost"
        if self._reads_messages and state == _UNDEFINED_OBJECT:  # PostgreSQL 18 and later can decode it
            text += (
                ": the write-ahead log cannot be decoded for a period without the publication, even if the publication exists "
                f"again. To discard the events added until now, run: select pg_replication_slot_advance('{self._slot}', "
                "pg_current_wal_insert_lsn())"
            )
        if isinstance(error, LogUnreadable) and not self._reads_messages:
            self._recreate_reason = text
        self._fall_back_to_polling(text)

    def _fall_back_to_polling(self, reason: str, *, pause_s: float | None = None, announce: bool = False) -> None:
        """Goes back to polling, from the stored cursor on. Batches in flight stay in flight."""
        was_streaming = self.is_streaming
        self._close_replication()
        self.phase = WalSourcePhase.POLLING
        self._slot_snapshot = None
        self._failures += 1
        wait_s = AGAIN.after(self._failures) if pause_s is None else pause_s
        self._next_attempt_at = time.monotonic() + wait_s
        self.fallback_reason = reason[:REASON_MAX]
        if was_streaming:
            _log.warning(
                "log_not_read", reason=self.fallback_reason, again_in_s=round(wait_s, 1), effect="the relay polls the table"
            )
            self._pipeline.reset_to_table()
        if announce or not self._has_permanent_slot or self._failures > 2:
            self._announce_readiness(False)
        self._report_source_change()

    def _close_replication(self) -> None:
        connection = self._connection
        self._connection = None
        self._reader = None
        if connection is not None:
            connection.close()

    def _announce_readiness(self, ready: bool) -> None:
        # A slot left by relay_source=wal must still be watched.
        slot = self._slot if self._has_permanent_slot else self._announced_slot
        has_changed = (ready, slot) != (self._announced_ready, self._announced_slot)
        if has_changed and not self._run(self._steps.announce(self._me, ready, slot)):
            raise RelayFencedOff
        self._announced_ready = ready
        self._announced_slot = slot

    # From polling to reading

    def _prepare_slot(self, now: float) -> None:
        """Resumes the slot, makes a new one, or goes on polling, as the state of the server allows."""
        slots = self._steps.slots
        if not self._permanent_slot_name:
            self._permanent_slot_name = self._run(slots.name())
        self._slot = self._permanent_slot_name if self._has_permanent_slot else f"{self._permanent_slot_name}_{self._me}"
        facts = self._run(slots.facts(self._slot, self._compatible_sources))
        slot_plan = plan(facts._replace(may_replicate=True), keeps=self._has_permanent_slot, messages=self._reads_messages)
        if slot_plan.action != "poll" and (self._pooled or not facts.may_replicate):
            try:
                # Try to connect anyway. Managed servers grant replication through a role, such as rds_replication on RDS, and
                # some poolers pass replication connections through.
                self._replicate().close()
            except ReplicationFailed as refused:
                slot_plan = plan(facts, keeps=self._has_permanent_slot, messages=self._reads_messages)
                if self._pooled:
                    detail = " ".join(str(refused).split())
                    slot_plan = RelaySourceDecision("poll", f"{WalUnavailableReason.POOLED.text}: {detail}")
                _log.debug("log_not_read", reason=slot_plan.reason, error=refused)
        if slot_plan.action == "resume" and self._recreate_reason:
            slot_plan = slot_plan._replace(action="recreate", reason=self._recreate_reason)
        self._claimed_at = now
        if slot_plan.action == "poll":
            self._fall_back_to_polling(slot_plan.reason)
            return
        if slot_plan.action == "resume":
            self._resume_slot(facts, slot_plan)
        else:
            self._create_slot(facts, slot_plan)

    def _resume_slot(self, facts: WalPrerequisites, slot_plan: RelaySourceDecision) -> None:
        slots = self._steps.slots
        assert facts.slot is not None
        if self._reads_messages:
            try:
                self._run(slots.publish())
            except ConfigError as error:  # PostgreSQL 18 and later can do without a publication
                _log.warning("publication_missing", error=error)
        if slot_plan.reason and facts.position is not None:
            after = facts.position
            until = facts.slot.confirmed
            _log.error(
                "events_lost",
                slot=self._slot,
                reason=slot_plan.reason,
                after=lsn_text(after),
                until=lsn_text(until),
                effect="events added between these positions of the write-ahead log and not yet published are lost",
            )
            self._run(self._steps.record_loss(self._slot, after, until, slot_plan.reason))
        done = 0 if facts.ahead else facts.position or 0
        self._position = max(done, facts.slot.confirmed)
        self._slot_snapshot = None
        self._publication_id = facts.published
        self.phase = WalSourcePhase.CLAIMING
        self.fallback_reason = TAKES_OVER
        self._announce_readiness(True)

    def _create_slot(self, facts: WalPrerequisites, slot_plan: RelaySourceDecision) -> None:
        """Asks the server to create a replication slot, after dropping an existing one that cannot be used."""
        slots = self._steps.slots
        if facts.position is not None and self._reads_messages:
            self._lost_range = (facts.position, slot_plan.reason or "there was no slot")
            _log.error(
                "events_lost",
                slot=self._slot,
                reason=self._lost_range[1],
                after=lsn_text(facts.position),
                effect=(
                    "events added after this position of the write-ahead log and not yet published are lost; a new "
                    "replication slot is created"
                ),
            )
        if slot_plan.action == "recreate":
            _log.warning("slot_recreated", slot=self._slot, reason=slot_plan.reason)
            self._run(slots.free(self._slot))
            self._run(slots.drop(self._slot))
        try:
            self._run(slots.publish())
        except ConfigError as error:
            self._fall_back_to_polling(str(error))
            return
        publication_id = self._run(slots.published())
        if publication_id is None:
            self._fall_back_to_polling(
                f"the publication {slots.publication} does not publish the outbox's inserts by its root table: drop the "
                "publication, and it is created again. If a child table of the outbox is unlogged, set that table to logged "
                "instead"
            )
            return
        self._publication_id = publication_id
        self._recreate_reason = ""
        # Announce the slot's name before creating it. If this relay died just as the slot became ready, the other relays would
        # otherwise not know that it exists.
        self._announce_readiness(self._announced_ready)
        self._connection = self._replicate()
        self._connection.create(self._slot, keeps=self._has_permanent_slot)
        self.phase = WalSourcePhase.CREATING
        self.fallback_reason = WalUnavailableReason.CREATING_SLOT.text

    def _poll_slot_creation(self, now: float) -> None:
        assert self._connection is not None
        answer = self._connection.answer()
        if answer is None:
            return
        lsn = str(answer[-2][1])
        (snapshot,) = answer[-1]
        high, low = lsn.split("/")
        self._position = (int(high, 16) << 32) + int(low, 16)
        self._slot_snapshot = None if self._reads_messages else PostgresqlSnapshot.parse(str(snapshot))
        if self._lost_range is not None:
            after, reason = self._lost_range
            self._lost_range = None
            self._run(self._steps.record_loss(self._slot, after, self._position, reason))
        self.phase = WalSourcePhase.CLAIMING
        self._claimed_at = now
        self.fallback_reason = SEAM
        self._announce_readiness(True)

    def _has_polled_up_to_slot(self) -> bool:
        """Whether polling has fetched all events that committed before a new slot, which its stream does not show."""
        if self._slot_snapshot is None:
            return True
        return self._pipeline.fetcher.caught_up and all(
            stream.target is None and PostgresqlSnapshot.parse(stream.snapshot).includes(self._slot_snapshot)
            for stream in self._pipeline.fetcher.streams
        )

    def _start_stream_if_ready(self, now: float) -> None:
        """Asks the server for the stream once this relay has all lanes and polling has reached the slot."""
        if self._pipeline.fetcher.lanes != EVERY_LANE or not self._has_polled_up_to_slot():
            if self._pipeline.fetcher.lanes != EVERY_LANE and now > self._claimed_at + CLAIM_S:
                self._fall_back_to_polling("other relays have not given up their lanes in time", announce=True)
            return
        if not self._reads_messages and any(batch.kind in ("stream", "log") for batch in self._pipeline.window):
            return  # held and delayed events may stay in flight
        if self._slot_snapshot is not None or self._reads_messages:
            # From here on, the stored position guarantees that every event before it has been settled.
            steps = self._steps.store(self._me, self._position, None, 0, None, under=self._publication_id)
            stored: WalPositionSaveResult = self._run(steps)
            if not stored.mine:
                raise RelayFencedOff
            if not stored.done:
                raise LogUnreadable("the publication was changed")
            self._slot_snapshot = None
        if self._connection is None:
            self._connection = self._replicate()
        self._pipeline.log_pages_to_resend.clear()
        done = None if self._reads_messages else covers(self._pipeline.fetcher.streams)
        decoder = PgOutputDecoder(self._steps.prefix, messages=self._reads_messages, covers=done)
        self._connection.start(self._slot, self._position, self._steps.slots.publication, decoder)
        self._reader = WalReader(self._pipeline, self._steps, self._connection, decoder, self._position, self._publication_id)
        self.phase = WalSourcePhase.STARTING

    def _poll_stream_start(self, now: float) -> None:
        assert self._connection is not None
        assert self._reader is not None
        if self._connection.answer() is None:
            return
        self.phase = WalSourcePhase.STREAMING
        self.fallback_reason = ""
        self._report_source_change()
        self._reader.store_position(now)

    def fetch_and_send_page(self, now: float) -> bool:
        more = False
        if self.is_streaming and self._reader is not None and (self.is_polling_suspended or self._pipeline.fetcher.caught_up):
            more = bool(self._call_or_fall_back(self._reader.fetch_and_send_page))
        return (not self.is_polling_suspended and super().fetch_and_send_page(now)) or more

    def _enforce_wal_budget(self, now: float, slot: str) -> None:
        """Drops a replication slot that retains more log than the budget allows. With ``relay_source="message"`` the slot is
        never dropped, because its events are in no table. Once half of the budget is used, they are instead moved into the
        table while the broker is unavailable."""
        if not slot or now < self._next_budget_check_at:
            return
        self._next_budget_check_at = now + BUDGET_S
        retained = self._run(self._steps.slots.retained(slot))
        budget_mb = self._settings.wal_budget_mb
        if self._reads_messages:
            self._near_budget = retained is not None and over_budget(2 * retained, budget_mb)
            return
        if retained is None or not over_budget(retained, budget_mb):
            return
        if self.is_leader:
            reason = WalUnavailableReason.OVER_BUDGET.text.format(budget_mb)
            self._fall_back_to_polling(reason, pause_s=BUDGET_PAUSE_S, announce=True)
        if not drop_slot_over_budget(self._run, self._steps.slots, slot, retained):
            self._next_budget_check_at = now + BUDGET_PAUSE_S

    # Ending

    def stop(self) -> None:
        if self.is_streaming and self._reader is not None:
            reader = self._reader
            now = time.monotonic()
            self._call_or_fall_back(lambda: reader.store_position(now))
        if self._reads_messages and self.phase is WalSourcePhase.CREATING:
            _log.warning(
                "slot_missing",
                slot=self._slot,
                effect="this relay stops while its slot waits for open transactions; events are lost while there is no slot",
                do="start a relay, or run `bothends schema apply`",
            )
        self._close_replication()
        self.phase = WalSourcePhase.POLLING
        if self.is_leader:
            self._run(self._steps.leave(self._me))

    def abandon(self) -> None:
        self._close_replication()


def drop_slot_over_budget(run: StepFunctionRunner, slots: ReplicationSlotSteps, slot: str, retained: int) -> bool:
    """Drops a replication slot that retains too much log. Its events must also be in the outbox table. Returns False if the
    server refuses."""
    _log.error(
        "slot_over_budget",
        slot=slot,
        retained_mb=round(retained / 1e6),
        effect="the slot is dropped, and relays poll the outbox table",
        do="raise wal_budget_mb if the disk has enough free space",
    )
    try:
        run(slots.free(slot))
        run(slots.drop(slot))
    except Exception as error:
        if fault_of(error) is not DatabaseErrorKind.OTHER:
            raise
        _log.error(
            "slot_not_dropped",
            slot=slot,
            error=str(error).partition("\n")[0],
            do="give the relay's role REPLICATION, or drop the slot yourself",
        )
        return False
    return True


class UnusedWalSlotDropper:
    """Drops a recorded replication slot that no live relay uses, once it retains too much log. That is safe because its events
    are also in the outbox table. The slot of ``relay_source="message"`` must never be dropped here, because its events exist
    nowhere else."""

    def __init__(self, steps: RelaySteps, run: StepFunctionRunner, budget_mb: int) -> None:
        self._steps = steps.log(messages=False)
        self._run = run
        self._budget_mb = budget_mb
        self._next_check_at = 0.0

    def drop_if_over_budget(self, now: float) -> None:
        """Checks the slot every ``WATCH_S`` seconds, and drops it if it retains more than the budget."""
        if now < self._next_check_at:
            return
        self._next_check_at = now + WATCH_S
        slot, retained = self._run(self._steps.unwanted())
        if not over_budget(retained, self._budget_mb):
            return
        if drop_slot_over_budget(self._run, self._steps.slots, slot, retained):
            self._run(self._steps.forget(slot))
        else:
            self._next_check_at = now + BUDGET_PAUSE_S
