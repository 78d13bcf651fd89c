"""Finds out whether a worker gets on, and tells the database while it does not."""

from __future__ import annotations

import math
import time
import uuid

from bothends.brokers.contract import DatabaseId, QueueState
from bothends.config.urls import mask
from bothends.errors import StoreUnavailable
from bothends.message import Record
from bothends.stores import Store, troubles, warnings
from bothends.stores.consumer_history import clear_starts
from bothends.stores.consumers import STALLED_S, seen
from bothends.stores.faults import StoreFault, fault_of, is_refusal
from bothends.stores.steps import Steps
from bothends.stores.troubles import Trouble
from bothends.telemetry import outages
from bothends.worker.shared_state import SharedState

__all__ = ["TroubleReport", "note_start"]

_OUTAGE_S = 15.0
"""Seconds for which a server must fail this worker before that is a trouble."""
_RENEW_S = 10.0
_STEADY_S = 5.0
"""Seconds for which a new worker must get on before the stop of an earlier one is over. One that stops again at its first
record does not get that far."""
_MOVED_S = 86_400.0
"""Seconds for which a new address of the database is a warning."""
_BANDS_S, _BANDS_RENEW_S = 14 * 86_400.0, 3600.0
"""Seconds for which earlier releases warn of bands that were in use, and between two such notes."""


def note_start(store: Store, consumer: int, name: str, database: DatabaseId, *, succeeds: bool = False) -> Steps[None]:
    """Records a start, since a worker that is killed again and again never lives long enough to report a trouble. Warns if the
    last start found the same database at another address: a snapshot of a server cannot be told from a failover. One
    that ``succeeds`` a process that has made way for it is no restart."""
    if not succeeds:
        yield from store.inbox.saw(consumer, "start", [uuid.uuid4().hex])
    whose = f"{database.id} "
    before = next(iter((yield from seen(store.admin, "address", consumer))), "")
    if before.startswith(whose) and before != whose + database.name:
        yield from warnings.note(
            store.admin,
            name,
            Trouble(
                "group_used_from_another_address",
                f"its database was at {before.removeprefix(whose)}, and is at {database.name}",
                "if these are two servers, one a snapshot of the other, run `bothends consumers detach` on the copy",
            ),
            _MOVED_S,
        )
    yield from store.inbox.saw(consumer, "address", [whose + database.name])


class TroubleReport:
    """Only the chores thread may use this, except where a method says otherwise."""

    def __init__(self, shared: SharedState) -> None:
        self._shared, self._texts, self._reporter = shared, shared.config.store.admin, uuid.uuid4().hex
        self.user = f"{shared.group} maintenance"
        """The name under which the chores thread reports outages."""
        self._moved_at = time.monotonic()
        self._first_moved_at = math.inf
        self._written: Trouble | None = None
        self._renew_at = 0.0
        self._stops_cleared = self._failed = False
        self.reads_queues = False
        """Set by the poll thread, before it reports any progress."""
        self._old: Trouble | None = None
        """Set and cleared by the poll thread."""
        self._has_used_bands = False
        self._bands_at = -math.inf
        self._failing: tuple[float, float, Exception] | None = None
        """When a duty has failed first and last, and why."""

    def moved(self) -> None:
        """Notes that messages were finished, or that there was nothing to do. The poll thread may call it too."""
        self._moved_at = time.monotonic()
        self._first_moved_at = min(self._first_moved_at, self._moved_at)

    def took(self, record: Record, queue: QueueState) -> None:
        """Notes the age of a queue's message: most brokers tell only their monitoring service how old the oldest one is. The
        poll thread calls it."""
        age_s = time.time() - record.timestamp_ms / 1000 if record.timestamp_ms > 0 else None
        self._old = troubles.backlog_old(queue.name, age_s, queue.keep_s)

    def took_by_priority(self) -> None:
        """Notes that a record has come from the high or the low band. The poll thread calls it."""
        self._has_used_bands = True

    def idle(self) -> None:
        """Notes that there was nothing to do. The poll thread calls it."""
        self._old = None
        self.moved()

    def excuse(self) -> None:
        """Leaves out the time until now, in which this worker had no cause or no means to finish anything. The poll thread may
        call it too."""
        self._moved_at = time.monotonic()

    def failed(self) -> None:
        """Notes that the worker stops with an error. The poll thread calls it."""
        self._failed = True

    def duty_failed(self, error: Exception) -> float:
        """Notes a failure of this consumer's own duties, while the database answers the looks at all. Returns for how many
        seconds they have been failing."""
        now = time.monotonic()
        self._failing = now if self._failing is None else self._failing[0], now, error
        return now - self._failing[0]

    def duties_done(self) -> None:
        self._failing = None

    def report(self) -> Steps[None]:
        now = time.monotonic()
        trouble = self._present()
        if trouble is None:
            yield from self._clear(stops=self._moved_at - self._first_moved_at >= _STEADY_S)
        elif self._written is None or now >= self._renew_at:
            self._written = trouble  # first, since a write without an answer may have landed
            yield from troubles.note(self._texts, self._shared.group, self._reporter, trouble)
            self._renew_at = now + _RENEW_S
        yield from self._note_bands()

    def end(self) -> Steps[None]:
        yield from self._clear(stops=self._first_moved_at < math.inf)
        yield from self._note_bands()

    def _note_bands(self) -> Steps[None]:
        if self._has_used_bands and time.monotonic() >= self._bands_at + _BANDS_RENEW_S:
            high, _, low = self._shared.config.consumer.bands
            warning = Trouble(
                warnings.FOR_EARLIER_RELEASES,
                f"calls with a priority may wait in {high} and {low}, which only workers of a later release read",
                "after a rollback, run a worker of that release until its `bothends status` shows no lag",
            )
            yield from warnings.note(self._texts, self._shared.group, warning, _BANDS_S)
            self._has_used_bands = False
            self._bands_at = time.monotonic()

    def _clear(self, *, stops: bool) -> Steps[None]:
        if self._written is not None:
            yield from troubles.clear(self._texts, self._shared.group, self._reporter)
            self._written = None
        if stops and not (self._stops_cleared or self._failed):
            yield from troubles.clear_stops(self._texts, self._shared.group)
            if self.reads_queues:  # in a log, the age of the next record tells idle from stuck
                yield from clear_starts(self._texts, self._shared.config.number)
            self._stops_cleared = True

    def _present(self) -> Trouble | None:
        config = self._shared.config
        if (outage := outages.lasting({self._shared.group, config.group}, _OUTAGE_S) or self._refusal()) is not None:
            url, error = outage
            return Trouble(
                "worker_cut_off",
                f"a worker cannot use {mask(url)}: {troubles.told(error)}",
                "see `refused` or `outage_lasts` in its log, and check the URL, the rights and the network of that process",
            )
        still_s = time.monotonic() - self._moved_at
        if still_s <= STALLED_S + config.consumer.timeout_s:
            return self._old
        return Trouble(
            "stalled",
            f"a worker is alive, but for {still_s:.0f} s it has neither finished a message nor found nothing to do",
            "see in the database whether it waits for a lock, in its log whether it reaches the broker, and in "
            "`bothends status` whether a crash suspect runs exclusively",
        )

    def _refusal(self) -> tuple[str, object] | None:
        """Returns the lasting failure of a duty of the chores thread, without which neither retries nor jobs run, or of
        the thread that keeps the group. A database that was away or locked as a whole is left out: that could be
        stored only when it is over."""
        outage = outages.lasting({f"{self._shared.config.group} groups"}, _OUTAGE_S)
        if outage is not None and isinstance(outage[1], Exception) and is_refusal(outage[1]):
            return outage
        if self._failing is not None and self._failing[1] - self._failing[0] > _OUTAGE_S:
            return self._shared.config.store.url, self._failing[2]
        outage = outages.lasting({self.user}, _OUTAGE_S)
        if outage is None or not isinstance(error := outage[1], Exception) or isinstance(error, StoreUnavailable):
            return None
        return outage if fault_of(error) in (None, StoreFault.OTHER) else None
