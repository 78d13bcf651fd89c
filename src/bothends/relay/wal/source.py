"""Reads events from PostgreSQL's write-ahead log. Changes over from polling the table to reading the log, and back when
the log cannot be read. See ADR 13.

Runs in the relay's thread, and only blocks to open or close a connection. One relay, recorded in the table ``relay_log``, reads
the log; the others stand by while it has a replication slot.
"""

from __future__ import annotations

import enum
import time
from collections.abc import Callable, Sequence
from typing import TypeVar

from bothends.core.relay_rules import EVERY_LANE
from bothends.core.snapshots import Snapshot, covers
from bothends.core.sources import AGAIN, BEGINS, LEAD, POOLED, SEAM, STANDS_BY, TAKES_OVER, Facts, Plan, over_budget, plan
from bothends.errors import ConfigError
from bothends.relay.events import Observe, SourceChanged
from bothends.relay.pipeline import FencedOff, Pipeline
from bothends.relay.table_source import Polling
from bothends.relay.wal.reader import Reading
from bothends.stores.contract import RelaySteps
from bothends.stores.faults import StoreFault, fault_of
from bothends.stores.postgresql.wal.inserts import LogUnreadable
from bothends.stores.postgresql.wal.pgoutput import PgOutput
from bothends.stores.postgresql.wal.relay_log import Stored
from bothends.stores.postgresql.wal.replication import Replication, ReplicationFailed
from bothends.stores.postgresql.wal.slots import SlotSteps, lsn_text
from bothends.stores.steps import Run
from bothends.system.wakeup import WakeUp
from bothends.telemetry import logs

__all__ = ["Leftover", "WalSource"]

T = TypeVar("T")
_log = logs.get("relay")

WATCH_S, BUDGET_S = 5.0, 2.0
"""Seconds between two looks at how much log a slot retains: one that no relay uses, and the one that is read."""
BUDGET_PAUSE_S = 30.0
"""Seconds of polling after a slot was dropped because it retained too much log, and until the next try if it could not be."""
CLAIM_S = 15.0
"""Seconds to wait until the other relays have given up their lanes, which they do when their pages are done."""
TAKE_OVER_S = 5.0
"""Seconds for which another session may still use the slot before this relay goes back to polling."""
REASON_MAX = 400
_IN_USE, _UNDEFINED = "55006", "42704"
_GRAIN_S, _WAIT_MAX_S = 0.001, 0.05
"""Longest wait for the log in seconds: while the broker has records to confirm, and while it has none."""


class Phase(enum.Enum):
    POLLING = "polling"
    CREATING = "creating"
    """The server is making a slot. Polling goes on."""
    CLAIMING = "claiming"
    """The slot exists. The relay waits for all lanes and, if the slot is new, until polling has reached its beginning."""
    STARTING = "starting"
    STREAMING = "streaming"


class WalSource(Polling):
    """Reads the log, and polls the table whenever the log cannot be read. With ``relay_source="message"`` it does both at the
    same time: events exist only in the log then, so what a slot loses is lost, and is reported."""

    def __init__(
        self, pipeline: Pipeline, replicate: Callable[[], Replication], observe: Observe, *, pooled: bool = False
    ) -> None:
        super().__init__(pipeline)
        self._pooled = pooled
        self._me = pipeline.me
        self._run = pipeline.run
        self._replicate = replicate
        self._observe = observe
        source = self._settings.source
        self._messages = source == "message"
        self._steps = pipeline.steps.log(messages=self._messages)
        self._keeps = source != "auto"
        self._family = ["message"] if self._messages else ["auto", "wal"]
        self._kept_slot = self._slot = ""
        self.phase = Phase.POLLING
        self.leads = self.standby = False
        self._said: tuple[str, str] = ("", "")
        self._connection: Replication | None = None
        self._reading: Reading | None = None
        self._near_budget = False
        self._seam: Snapshot | None = None
        self._gap: tuple[int, str] | None = None
        """The position after which messages are lost, and why. It is recorded once there is a new slot."""
        self._under = ""
        """Identifies the publication as it was when the slot was made."""
        self._distrusted = ""
        """Why the existing slot must be made anew although it stands where reading stopped; empty if it need not."""
        self._position = 0
        """The stored position. The server may delete the log before it."""
        self._failures = 0
        self._again_at = self._budget_at = self._claimed_at = 0.0
        self._ready, self._shown = False, ""
        """What other relays read in ``relay_log``: whether this relay is ready to read the log, and its slot."""
        self._read_among: Sequence[tuple[int, str]] | None = None
        """The other relays when this one, while it read the log, last looked at ``relay_log``."""

    # State

    @property
    def name(self) -> str:
        if self.standby:
            return "standby"
        if self.phase is not Phase.STREAMING:
            return "poll"
        return "message" if self._messages else "wal"

    @property
    def streaming(self) -> bool:
        return self.phase is Phase.STREAMING

    @property
    def holding(self) -> bool:
        """Whether polling must stop because the next events come from the log."""
        if self._messages:
            return False
        if self.phase is Phase.CLAIMING:
            return self._pipeline.fetcher.lanes == EVERY_LANE and self._covered()
        return self.phase in (Phase.STARTING, Phase.STREAMING)

    def wait(self, wake_up: WakeUp, until: float) -> bool:
        pipeline = self._pipeline
        if self._connection is None or not pipeline.room or pipeline.failure or pipeline.again:
            return False  # no page of the log may be read now
        timeout_s = _GRAIN_S if pipeline.pending() else min(_WAIT_MAX_S, max(0.0, until - time.monotonic()))
        if not self.streaming and not self.holding:
            timeout_s = min(timeout_s, max(0.0, self.next_at - time.monotonic()))
        # While lanes are claimed the connection is not read: a closed one would end every wait at once.
        also = [] if self.phase is Phase.CLAIMING else [self._connection]
        if self._guard(lambda: wake_up.wait(timeout_s, also)) and not self.streaming:
            self.notify()
        return True

    # Each renewal

    def tick(self, now: float) -> None:
        """Also becomes the relay that reads the log if there is none, else finds out what that relay does."""
        if not self.holding:
            super().tick(now)
        # The reader stays the reader while it is registered, and what a relay wants never changes.
        if not self.streaming or self._read_among != self.others or (self._shown and not self._keeps):
            self._read_among = self.others if self.streaming else None
            self._find_reader(now)
        if self.leads:
            self._watch_budget(now, self._slot)
            if self.streaming and self._reading is not None:
                self._guard(self._reading.tell)
        self._say()

    def _find_reader(self, now: float) -> None:
        reader = self._run(self._steps.reader(self._family))
        if reader.relay is None and self._run(self._steps.take(self._me)):
            reader = self._run(self._steps.reader(self._family))  # again, since an unused slot may have been dropped meanwhile
            self._ready = reader.ready
            self._shown = reader.slot
        leads = reader.relay == self._me
        if self.leads and not leads:
            raise FencedOff
        if leads and not self.leads:
            self.reason = BEGINS
        self.leads = leads
        self.standby = not leads and reader.ready
        self.all_lanes = leads and self._ready and not reader.pollers
        if not leads:
            self.reason = STANDS_BY if self.standby else LEAD
            self._watch_budget(now, reader.slot)
        elif not self._keeps:
            self._shown = reader.slot  # a slot left by relay_source=wal may have been dropped

    def _say(self) -> None:
        if self._said != (self.name, self.reason):
            self._said = (self.name, self.reason)
            self._observe(SourceChanged(self._me, self.name, self.reason))

    # Each turn

    def turn(self, now: float, *, broker_away: bool) -> None:
        if not self.leads:
            return
        if broker_away and not self._keeps and self.phase is not Phase.POLLING:
            self._lost("the broker is away", announce=True)
        elif self.phase is Phase.POLLING:
            if now >= self._again_at and not (broker_away and not self._keeps):
                self._guard(lambda: self._plan(now))
        elif self.phase is Phase.STREAMING:
            self._keep_up(now, spill=broker_away and self._near_budget)
        else:
            step = {Phase.CREATING: self._created, Phase.CLAIMING: self._claim, Phase.STARTING: self._started}[self.phase]
            self._guard(lambda: step(now))

    def _keep_up(self, now: float, *, spill: bool) -> None:
        """Stores the position while the log is read. With ``spill``, first moves messages from the log into the table."""
        reading = self._reading
        if self._pipeline.fetcher.lanes != EVERY_LANE:
            self._lost("another relay of this outbox was told to read elsewhere", announce=True)
        elif reading is not None:
            if spill:
                self._guard(reading.spill)
            if self._reading is reading:  # else spilling has failed, which ended this reading
                self._guard(lambda: reading.turn(now))
            if reading.position > self._position:
                self._position = reading.position
                self._failures = 0

    def _guard(self, action: Callable[[], T]) -> T | None:
        """Returns what ``action`` returns, or None if the log cannot be read."""
        try:
            return action()
        except (ReplicationFailed, LogUnreadable) as error:
            self._failed(error)
        except Exception as error:
            if fault_of(error) is not StoreFault.OTHER:
                raise
            self._failed(error)  # the server refused: a missing privilege, for example, or a slot in use
        return None

    def _failed(self, error: Exception) -> None:
        state = error.sqlstate if isinstance(error, ReplicationFailed) else ""
        if state == _IN_USE and time.monotonic() < self._claimed_at + TAKE_OVER_S:
            # The slot's relay has lost its lease but still has its connection: its process is frozen, or the network was cut.
            try:
                self._run(self._steps.slots.free(self._slot))
            except Exception as refused:
                if fault_of(refused) is not StoreFault.OTHER:
                    raise
                error = ReplicationFailed(f"the slot is in use by a session that this role may not end: {refused}")
            else:
                self._close()
                self.phase = Phase.CLAIMING
                return
        text = str(error).strip().partition("\n")[0] or "the connection was lost"
        if self._messages and state == _UNDEFINED:  # PostgreSQL 18 and later can decode it
            text += (
                ": the log cannot be decoded where there was no publication, even if there is one again. To give up the events "
                f"added until now, run: select pg_replication_slot_advance('{self._slot}', pg_current_wal_insert_lsn())"
            )
        if isinstance(error, LogUnreadable) and not self._messages:
            self._distrusted = text
        self._lost(text)

    def _lost(self, reason: str, *, pause_s: float | None = None, announce: bool = False) -> None:
        """Goes back to polling, from the stored cursor on. Batches in flight stay in flight."""
        reading = self.streaming
        self._close()
        self.phase = Phase.POLLING
        self._seam = None
        self._failures += 1
        wait_s = AGAIN.after(self._failures) if pause_s is None else pause_s
        self._again_at = time.monotonic() + wait_s
        self.reason = reason[:REASON_MAX]
        if reading:
            _log.warning("log_not_read", reason=self.reason, again_in_s=round(wait_s, 1), effect="the relay polls the table")
            self._pipeline.back_to_polling()
        if announce or not self._keeps or self._failures > 2:
            self._announce(False)
        self._say()

    def _close(self) -> None:
        connection, self._connection, self._reading = self._connection, None, None
        if connection is not None:
            connection.close()

    def _announce(self, ready: bool) -> None:
        slot = self._slot if self._keeps else self._shown  # a slot left by relay_source=wal must still be watched
        if (ready, slot) != (self._ready, self._shown) and not self._run(self._steps.announce(self._me, ready, slot)):
            raise FencedOff
        self._ready = ready
        self._shown = slot

    # From polling to reading

    def _plan(self, now: float) -> None:
        slots = self._steps.slots
        if not self._kept_slot:
            self._kept_slot = self._run(slots.name())
        self._slot = self._kept_slot if self._keeps else f"{self._kept_slot}_{self._me}"
        facts = self._run(slots.facts(self._slot, self._family))
        todo = plan(facts._replace(may_replicate=True), keeps=self._keeps, messages=self._messages)
        if todo.action != "poll" and (self._pooled or not facts.may_replicate):
            try:
                # Managed servers give the right by a role instead, as RDS by rds_replication. Some poolers pass it on.
                self._replicate().close()
            except ReplicationFailed as refused:
                todo = plan(facts, keeps=self._keeps, messages=self._messages)
                if self._pooled:
                    todo = Plan("poll", f"{POOLED}: {' '.join(str(refused).split())}")
                _log.debug("log_not_read", reason=todo.reason, error=refused)
        if todo.action == "resume" and self._distrusted:
            todo = todo._replace(action="recreate", reason=self._distrusted)
        self._claimed_at = now
        if todo.action == "poll":
            self._lost(todo.reason)
            return
        if todo.action == "resume":
            self._resume(facts, todo)
        else:
            self._create(facts, todo)

    def _resume(self, facts: Facts, todo: Plan) -> None:
        slots = self._steps.slots
        assert facts.slot is not None
        if self._messages:
            try:
                self._run(slots.publish())
            except ConfigError as error:  # PostgreSQL 18 and later can do without a publication
                _log.warning("publication_missing", error=error)
        if todo.reason and facts.position is not None:
            after = facts.position
            until = facts.slot.confirmed
            _log.error(
                "events_lost",
                slot=self._slot,
                reason=todo.reason,
                after=lsn_text(after),
                until=lsn_text(until),
                effect="events added between these positions of the log and not yet published are lost",
            )
            self._run(self._steps.record_loss(self._slot, after, until, todo.reason))
        done = 0 if facts.ahead else facts.position or 0
        self._position = max(done, facts.slot.confirmed)
        self._seam = None
        self._under = facts.published
        self.phase = Phase.CLAIMING
        self.reason = TAKES_OVER
        self._announce(True)

    def _create(self, facts: Facts, todo: Plan) -> None:
        """Lets the server make a slot, after dropping one that cannot be used."""
        slots = self._steps.slots
        if facts.position is not None and self._messages:
            self._gap = (facts.position, todo.reason or "there was no slot")
            _log.error(
                "events_lost",
                slot=self._slot,
                reason=self._gap[1],
                after=lsn_text(facts.position),
                effect="events added after this position of the log and not yet published are lost; a new slot is made",
            )
        if todo.action == "recreate":
            _log.warning("slot_recreated", slot=self._slot, reason=todo.reason)
            self._run(slots.free(self._slot))
            self._run(slots.drop(self._slot))
        try:
            self._run(slots.publish())
        except ConfigError as error:
            self._lost(str(error))
            return
        under = self._run(slots.published())
        if under is None:
            self._lost(
                f"the publication {slots.publication} does not publish the outbox's inserts by its root table: drop it, "
                "and a new one is made. Or a child table of the outbox is unlogged: set it to logged"
            )
            return
        self._under = under
        self._distrusted = ""
        self._announce(self._ready)  # first, so that other relays know a slot that this one leaves just when it is ready
        self._connection = self._replicate()
        self._connection.create(self._slot, keeps=self._keeps)
        self.phase = Phase.CREATING
        self.reason = "the slot waits for open transactions"

    def _created(self, now: float) -> None:
        assert self._connection is not None
        made = self._connection.answer()
        if made is None:
            return
        lsn, (snapshot,) = str(made[-2][1]), made[-1]
        high, low = lsn.split("/")
        self._position = (int(high, 16) << 32) + int(low, 16)
        self._seam = None if self._messages else Snapshot.parse(str(snapshot))
        if self._gap is not None:
            (after, why), self._gap = self._gap, None
            self._run(self._steps.record_loss(self._slot, after, self._position, why))
        self.phase = Phase.CLAIMING
        self._claimed_at = now
        self.reason = SEAM
        self._announce(True)

    def _covered(self) -> bool:
        """Whether polling has fetched all events that committed before a new slot, which its stream does not show."""
        if self._seam is None:
            return True
        return self._pipeline.fetcher.caught_up and all(
            stream.target is None and Snapshot.parse(stream.snapshot).includes(self._seam)
            for stream in self._pipeline.fetcher.streams
        )

    def _claim(self, now: float) -> None:
        if self._pipeline.fetcher.lanes != EVERY_LANE or not self._covered():
            if self._pipeline.fetcher.lanes != EVERY_LANE and now > self._claimed_at + CLAIM_S:
                self._lost("other relays have not given up their lanes in time", announce=True)
            return
        if not self._messages and any(batch.kind in ("stream", "log") for batch in self._pipeline.window):
            return  # held and delayed events may stay in flight
        if self._seam is not None or self._messages:
            # From here on the stored position is a promise: every event before it is done.
            stored: Stored = self._run(self._steps.store(self._me, self._position, None, 0, None, under=self._under))
            if not stored.mine:
                raise FencedOff
            if not stored.done:
                raise LogUnreadable("the publication was changed")
            self._seam = None
        if self._connection is None:
            self._connection = self._replicate()
        self._pipeline.again.clear()
        done = None if self._messages else covers(self._pipeline.fetcher.streams)
        decoder = PgOutput(self._steps.prefix, messages=self._messages, covers=done)
        self._connection.start(self._slot, self._position, self._steps.slots.publication, decoder)
        self._reading = Reading(self._pipeline, self._steps, self._connection, decoder, self._position, self._under)
        self.phase = Phase.STARTING

    def _started(self, now: float) -> None:
        assert self._connection is not None
        assert self._reading is not None
        if self._connection.answer() is None:
            return
        self.phase = Phase.STREAMING
        self.reason = ""
        self._say()
        self._reading.store(now)

    def fetch(self, now: float) -> bool:
        more = False
        if self.streaming and self._reading is not None and (self.holding or self._pipeline.fetcher.caught_up):
            more = bool(self._guard(self._reading.fetch))
        return (not self.holding and super().fetch(now)) or more

    def _watch_budget(self, now: float, slot: str) -> None:
        """Drops a slot that retains more log than the budget allows. A slot of messages is never dropped, since its
        events are in no table: from half of the budget on they are moved into the table while the broker is away."""
        if not slot or now < self._budget_at:
            return
        self._budget_at = now + BUDGET_S
        retained = self._run(self._steps.slots.retained(slot))
        budget_mb = self._settings.wal_budget_mb
        if self._messages:
            self._near_budget = retained is not None and over_budget(2 * retained, budget_mb)
            return
        if retained is None or not over_budget(retained, budget_mb):
            return
        if self.leads:
            self._lost(f"the WAL budget of {budget_mb} MB was reached", pause_s=BUDGET_PAUSE_S, announce=True)
        if not drop(self._run, self._steps.slots, slot, retained):
            self._budget_at = now + BUDGET_PAUSE_S

    # Ending

    def end(self) -> None:
        if self.streaming and self._reading is not None:
            reading = self._reading
            now = time.monotonic()
            self._guard(lambda: reading.store(now))
        if self._messages and self.phase is Phase.CREATING:
            _log.warning(
                "slot_missing",
                slot=self._slot,
                effect="this relay stops while its slot waits for open transactions; events are lost while there is no slot",
                do="start a relay, or run `bothends schema apply`",
            )
        self._close()
        self.phase = Phase.POLLING
        if self.leads:
            self._run(self._steps.leave(self._me))

    def abandon(self) -> None:
        self._close()


def drop(run: Run, slots: SlotSteps, slot: str, retained: int) -> bool:
    """Drops a slot whose events are in the outbox table too. Returns False if the server refuses."""
    _log.error(
        "slot_over_budget",
        slot=slot,
        retained_mb=round(retained / 1e6),
        effect="the slot is dropped, and relays poll the outbox table",
        do="raise wal_budget_mb if the disk has room",
    )
    try:
        run(slots.free(slot))
        run(slots.drop(slot))
    except Exception as error:
        if fault_of(error) is not StoreFault.OTHER:
            raise
        _log.error(
            "slot_not_dropped",
            slot=slot,
            error=str(error).partition("\n")[0],
            do="give the relay's role REPLICATION, or drop the slot yourself",
        )
        return False
    return True


class Leftover:
    """Watches a slot that is on record although no live relay uses it. Its events are in the outbox table too, so it can
    be dropped. The slot of ``relay_source="message"`` must never be dropped here, since its events are nowhere else."""

    def __init__(self, steps: RelaySteps, run: Run, budget_mb: int) -> None:
        self._steps = steps.log(messages=False)
        self._run = run
        self._budget_mb = budget_mb
        self._watch_at = 0.0

    def watch(self, now: float) -> None:
        """Checks the slot every ``WATCH_S`` seconds, and drops it if it retains more than the budget."""
        if now < self._watch_at:
            return
        self._watch_at = now + WATCH_S
        slot, retained = self._run(self._steps.unwanted())
        if not over_budget(retained, self._budget_mb):
            return
        if drop(self._run, self._steps.slots, slot, retained):
            self._run(self._steps.forget(slot))
        else:
            self._watch_at = now + BUDGET_PAUSE_S
