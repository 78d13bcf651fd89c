"""Reads the start markers of other workers, and classifies each as a claim or as the marker of crash suspects.

A *claim* is the start marker of a run that may still commit. This worker holds back the marker's messages, and their keys,
until the marker is gone. If the other worker dies or freezes instead, or the marker gets too old, its messages become crash
suspects. Claims only avoid duplicate work: without them the inbox would still let only one run commit.

After a database outage, every worker looks dead or frozen until it has connected again. So a run that began before an outage is
charged with a crash only if its process is known to have ended.
"""

import math
import time
from collections.abc import Collection, Sequence

from bothends.engine.handling.transactions.crash_suspects import names_of
from bothends.engine.worker.in_flight import InFlightTracker
from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.stores.inbox_types import UnfinishedHandlerRun
from bothends.stores.steps import Steps

_READ_EVERY_S = 0.25
"""Seconds between two reads of the markers while a record is held back."""
_READ_SHARE = 20
"""Reading the markers takes at most a twentieth of the time."""
_WATCHED_LEASES = 2
"""The heartbeat thread needs up to this many lease periods to detect that a worker behind a pooler has died."""


class OtherWorkersClaims:
    """Tracks which messages other workers are running, and which are crash suspects, by reading their start markers. Only the
    maintenance thread uses it."""

    def __init__(self, shared: WorkerSharedState) -> None:
        self._config = shared.config
        self._shared = shared
        self._claim_ends_at: dict[int, float] = {}
        """For each marker of a working process, when it stops being a claim (monotonic seconds)."""
        self._suspect_markers: set[int] = set()
        """The markers whose messages were loaded as suspects."""
        self._taken_over: set[int] = set()
        """The markers of runs whose key this worker has leased since."""
        self._next_read_at = -math.inf
        self.has_markers = False
        """Whether the last read found any start markers of other workers. If not, no record is held back or a crash suspect."""

    def is_due(self, in_flight: InFlightTracker) -> bool:
        """Returns whether ``read_markers`` has work: after an assignment, and while a record waits for another worker."""
        return in_flight.unchecked_assignment() is not None or (
            self.has_markers and time.monotonic() >= self._next_read_at and in_flight.waits_for_other_workers()
        )

    def read_markers(self, taken_over: Collection[int] = ()) -> Steps[bool]:
        """Reads the other workers' start markers, and updates the claimed messages and the crash suspects. Returns whether that
        allowed the messages of a new partition assignment to run. Runs outside a transaction.

        ``taken_over`` are the markers of workers that have lost a key's lease to this one. They count as frozen, which nothing
        else shows in a database without heartbeats.
        """
        config = self._config
        began = time.monotonic()
        with self._shared.in_flight_lock as in_flight:
            assignment = in_flight.unchecked_assignment()
        if assignment is None:
            runs = yield from config.store.inbox.markers(config.number, config.worker)
        else:
            runs = yield from config.open_runs()
        config.suspects.interrupted = yield from config.store.effects.undecided(config.number)
        self.has_markers = bool(runs)
        self._taken_over = self._taken_over.union(taken_over).intersection(run.id for run in runs)
        runs = [run._replace(is_frozen=True) if run.id in self._taken_over else run for run in runs]
        claims = self._select_claims(runs)
        suspected = {run.id for run in runs} - {run.id for run in claims}
        # Load the suspects before their records are released below, or those would run without isolation.
        if assignment is not None or not suspected <= self._suspect_markers:
            config.suspects.load(self._excuse_outage(run, began) for run in runs if run.id in suspected)
            self._suspect_markers = suspected
        names = {name for run in claims for name in names_of(run) if name[1]}
        with self._shared.in_flight_lock as in_flight:
            in_flight.set_claims_of_others(names)
            if assignment is not None:
                in_flight.mark_checked(assignment)
        ended = time.monotonic()
        pause_s = _READ_EVERY_S if assignment is not None else max(_READ_EVERY_S, _READ_SHARE * (ended - began))
        self._next_read_at = ended + pause_s
        return assignment is not None

    def _excuse_outage(self, run: UnfinishedHandlerRun, read_at_s: float) -> UnfinishedHandlerRun:
        """Returns the marker as that of a working process, if the database has been unavailable since its run began. A
        process that has ended is not excused: on SQLite, the run itself may have caused the outage, and would do so again."""
        has_met_outage = self._shared.host.clock.outage_at_s >= read_at_s - run.age_s
        may_be_working = run.alive or run.is_disconnected
        return run._replace(alive=True, is_frozen=False) if has_met_outage and may_be_working else run

    def _select_claims(self, runs: Sequence[UnfinishedHandlerRun]) -> list[UnfinishedHandlerRun]:
        """Returns the start markers that still count as claims, because their run may yet commit.

        A claim expires by this process's monotonic clock, so a jump of the database's clock cannot prolong it. The marker's age
        is deducted, so the wait does not start over for each worker that reads it. But a claim lasts at least until this
        process has watched the other worker's heartbeats: nobody may have done so since it died, and a crash is not counted
        while the worker appears alive.
        """
        consumer = self._config.consumer
        most_s = self._config.claim_s
        now = time.monotonic()
        if not self._shared.config.policy.may_repeat_runs:  # there is nothing to wait for
            return []
        # Without an inbox a run cannot commit after losing its partition. So only the markers of crash suspects are waited for,
        # to see whether their process dies.
        if not consumer.inbox:
            runs = [run for run in runs if run.alone or run.lapses]
            most_s = 0.0
        least_s = _WATCHED_LEASES * self._shared.host.longest_lease_s
        self._claim_ends_at = {
            run.id: self._claim_ends_at.get(run.id, now + max(least_s, most_s - max(0.0, run.age_s)))
            for run in runs
            if run.is_working
        }
        return [run for run in runs if now < self._claim_ends_at.get(run.id, now)]
