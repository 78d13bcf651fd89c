"""Fires due timers, a batch at a time, on its caller's thread and connection."""

from __future__ import annotations

import time

from bothends.stores.contract import TimerSteps
from bothends.stores.faults import is_refusal, sqlstate_of
from bothends.stores.steps import StepFunctionRunner
from bothends.stores.timers.due_times import SWEEP_S, TimerFiringSchedule
from bothends.stores.troubles import safe_error_text
from bothends.telemetry import logs

RETRY_S = 60.0
"""Seconds until a timer is tried again after the outbox has refused its event."""
_ALONE_MAX = 50
"""Most timers that are tried one by one after a batch has failed, so that a relay's lease does not run out meanwhile."""
_log = logs.get("timers")


class TimerFiring:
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
                error=_describe(error),
                effect=f"due timers wait, and are tried again in {SWEEP_S:.0f} s",
                do="give this role the rights that `bothends schema sql --grants relay=ROLE` prints",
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
                run(self._steps.postpone(timer, _describe(error), RETRY_S))
                _log.warning(
                    "timer_refused",
                    source=timer.source,
                    timer=timer.name,
                    error=_describe(error),
                    effect=f"it is tried again in {RETRY_S:.0f} s; other timers fire meanwhile",
                )
        return fired


def _describe(error: Exception) -> str:
    """Describes a database error for the log, without the database's own text, which may quote the row."""
    code = sqlstate_of(error)
    return safe_error_text(error) if code is None else f"{safe_error_text(error)} (SQLSTATE {code})"
