"""Fires due timers, a batch at a time, on its caller's thread and connection.

The caller is usually a relay. No relay runs for an outbox that Debezium publishes, so there the workers' process fires them.
"""

import math
import threading
import time
from contextlib import closing
from functools import partial

from bothends.engine.relay.hooks import RelaySchedulerHook
from bothends.errors import StoreUnavailable
from bothends.stores import Store
from bothends.stores.common.hosts import ConnectionFactory
from bothends.stores.common.leases import RelayLeaseRenewalResult
from bothends.stores.contract import TimerSteps
from bothends.stores.faults import fault_of, is_refusal
from bothends.stores.steps import StepFunctionRunner, run
from bothends.stores.timers.timer_rows import BATCH_MAX, EVER_S
from bothends.stores.troubles import OUTBOX, ServerErrorHealthReporter, safe_database_error_text
from bothends.telemetry import logs

SWEEP_S = 10.0
"""Seconds between two sweeps, the probes that search the whole index for due timers. A sweep also reads the entries of the
timers that have ended since PostgreSQL's last vacuum: about 300 blocks for 100,000 timers."""
_MARGIN_S = 2.0
"""Seconds by which an ordinary probe overlaps the previous one, to find a timer whose transaction commits after its due
time."""
_GATHER_S = 0.02
"""The minimum seconds between two batches that are not full, so that a stream of timers does not cost a commit for each."""
_TICK_S = 0.001
"""Seconds that are added to a due time. SQLite's clock has only milliseconds, so a timer that is just due could be missed."""
_LOCKED_S = 0.1
"""Seconds after which due timers are tried again if none of them could be locked. A timer that overlapping transactions set
continuously is always locked, so it waits for a gap between them, even beyond its ``at_latest``."""
RETRY_S = 60.0
"""Seconds until a timer is tried again after the outbox has refused its event."""
_ALONE_MAX = 50
"""Most timers that are tried one by one after a batch has failed, so that a relay's lease does not run out meanwhile."""
_log = logs.get("timers")


class TimerFiringSchedule:
    """Decides when one process fires timers next, and how far into the past its queries search. ``now`` is in monotonic
    seconds.

    A *probe* reads the first due time from the index. Each timer that has fired, or was moved or cancelled, leaves a dead entry
    there until a vacuum. So a probe begins shortly before the first timer that the previous probe found, and only a *sweep*
    begins at the start of the index.
    """

    def __init__(self) -> None:
        self.fire_at = math.inf
        self._since = -math.inf
        self._sweep_at = -math.inf
        self._rest_until = -math.inf

    def back_s(self, now: float) -> float:
        """Returns how many seconds into the past the next query for due timers must search."""
        return EVER_S if now >= self._sweep_at else min(EVER_S, now - self._since)

    def record_probe(self, now: float, back_s: float, due_in_s: float | None) -> None:
        """Records the result of a query for the next due timer, and schedules the next firing. ``back_s`` is how far into the
        past the query searched. ``due_in_s`` is the seconds until the first timer, or None if no timer is due soon."""
        if back_s >= EVER_S:
            self._sweep_at = now + SWEEP_S
        self._since = now + min(0.0, due_in_s or 0.0) - _MARGIN_S
        if due_in_s is None:
            self.fire_at = math.inf
        else:
            self.fire_at = max(now + due_in_s + _TICK_S, self._rest_until)

    def record_batch(self, now: float, fired: int) -> None:
        self.rest(now, 0.0 if fired >= BATCH_MAX else _GATHER_S if fired else _LOCKED_S)

    def rest(self, now: float, seconds: float) -> None:
        """Postpones firing any timers until ``seconds`` after ``now``."""
        self._rest_until = now + seconds
        self.fire_at = max(self.fire_at, self._rest_until)


class DueTimerOutboxWriter:
    """Fires due timers in batches, which adds their events to the outbox. ``ahead_s`` is how far ahead a probe looks for the
    next due timer, and must be longer than the time between two probes."""

    def __init__(self, steps: TimerSteps, ahead_s: float) -> None:
        self._steps = steps
        self._ahead_s = ahead_s
        self.schedule = TimerFiringSchedule()

    def probe(self, run: StepFunctionRunner) -> None:
        """Queries when the next timer is due. A relay's lease renewal does the same without an extra statement."""
        back_s = self.schedule.back_s(time.monotonic())
        due_in_s = run(self._steps.probe(back_s, self._ahead_s))
        self.schedule.record_probe(time.monotonic(), back_s, due_in_s)

    def fire_batch(self, run: StepFunctionRunner) -> int:
        """Fires one batch of due timers, and returns how many fired. Raises the driver's error in an outage, but not if the
        database refuses the statement: other events must still be published, and ``health`` reports the timers."""
        try:
            fired = self._fire_together_or_alone(run)
        except Exception as error:
            if not is_refusal(error):
                raise
            _log.warning(
                "timers_not_fired",
                error=safe_database_error_text(error),
                effect=f"due timers wait, and are tried again in {SWEEP_S:.0f} s",
                do="give this role the privileges that `bothends schema sql --grants relay=ROLE` prints",
            )
            self.schedule.rest(time.monotonic(), SWEEP_S)
            return 0
        self.schedule.record_batch(time.monotonic(), fired)
        self.probe(run)
        return fired

    def _fire_together_or_alone(self, run: StepFunctionRunner) -> int:
        back_s = self.schedule.back_s(time.monotonic())
        try:
            return run(self._steps.fire(back_s))
        except Exception as error:
            if not is_refusal(error):
                raise
        fired = 0
        for timer in run(self._steps.first_due(back_s, _ALONE_MAX)):
            try:
                fired += run(self._steps.fire(only=timer))
            except Exception as error:
                if not is_refusal(error):
                    raise
                run(self._steps.postpone(timer, safe_database_error_text(error), RETRY_S))
                _log.warning(
                    "timer_refused",
                    source=timer.source,
                    timer=timer.name,
                    error=safe_database_error_text(error),
                    effect=f"it is tried again in {RETRY_S:.0f} s; other timers fire meanwhile",
                )
        return fired


class RelayTimerFiringHook(RelaySchedulerHook):
    """Lets a relay fire timers, on its own thread and connection."""

    def __init__(self, firing: DueTimerOutboxWriter, run: StepFunctionRunner) -> None:
        self._firing = firing
        self._run = run

    @property
    def due_at(self) -> float:
        return self._firing.schedule.fire_at

    def add_due_rows(self) -> int:
        return self._firing.fire_batch(self._run)

    def look_back_s(self, now: float) -> float:
        return self._firing.schedule.back_s(now)

    def note_renewal(self, look_back_s: float, result: RelayLeaseRenewalResult) -> None:
        """Updates the schedule with the next timer that the renewal of the relay's lease has found."""
        self._firing.schedule.record_probe(time.monotonic(), look_back_s, result.timer_in_s)


class DebeziumTimerLoop:
    """Fires the due timers of an outbox that Debezium publishes. It looks for timers as often as a relay would renew a lease of
    ``lease_s``. ``connect`` lends a connection for each iteration."""

    def __init__(self, store: Store, connect: ConnectionFactory, lease_s: float) -> None:
        self._url = store.url
        self._connect = connect
        self._probe_every_s = lease_s / 4
        self._firing = DueTimerOutboxWriter(store.timers, lease_s)
        self._refusals = ServerErrorHealthReporter(store, OUTBOX, "timers", "the firing of timers", connect)

    def run(self, stop: threading.Event, ready: threading.Event) -> None:
        ready.set()
        wait_s = 0.0
        while not stop.wait(wait_s):
            wait_s = self._probe_every_s
            try:
                self._fire_or_probe()
            except Exception as error:
                if not isinstance(error, StoreUnavailable) and fault_of(error) is None:
                    raise
                self._refusals.failed(self._url, error)
            else:
                self._refusals.succeeded()
                wait_s = max(0.0, min(wait_s, self._firing.schedule.fire_at - time.monotonic()))

    def _fire_or_probe(self) -> None:
        with closing(self._connect(name="bothends timers")) as connection:
            if time.monotonic() >= self._firing.schedule.fire_at:
                self._firing.fire_batch(partial(run, executor=connection))
            else:
                self._firing.probe(partial(run, executor=connection))
