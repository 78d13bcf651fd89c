"""Ends the transactions of frozen workers. Relays do this too, because there may be no other worker to do it."""

import time

from bothends.core.liveness import FrozenSessionDetector
from bothends.stores import warnings
from bothends.stores.contract import SessionSteps
from bothends.stores.dialect import SqlBuilder
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.steps import StepFunctionRunner
from bothends.stores.troubles import OUTBOX, HealthProblem
from bothends.telemetry import logs

_log = logs.get("relay")

_PAUSE_AFTER_REFUSAL_S = 300.0
"""Seconds until the next try after the database has refused."""
_WARNING = HealthProblem(
    "workers_not_watched",
    "a relay publishes, but the database does not let it terminate the sessions of frozen workers",
    "run `bothends doctor` with the relay's database URL",
)


class FrozenSessionKiller:
    """Ends the database sessions of workers whose heartbeats have stopped. Runs in the relay's thread, on one connection."""

    def __init__(self, sessions: SessionSteps, texts: SqlBuilder, run: StepFunctionRunner, lease_s: float) -> None:
        self._sessions = sessions
        self._run = run
        self._session_watch = FrozenSessionDetector(lease_s)
        self._texts = texts
        self._next_try_at = 0.0

    def end_frozen_sessions(self, now: float) -> None:
        """Ends the sessions of frozen workers. Raises the driver's error in an outage, but only warns if the role lacks the
        privileges, because publishing does not need them."""
        if now < self._next_try_at:
            return
        try:
            ended = self._run(self._sessions.end_frozen(self._session_watch, time.monotonic))
        except Exception as error:
            if fault_of(error) is not DatabaseErrorKind.OTHER:
                raise
            self._next_try_at = now + _PAUSE_AFTER_REFUSAL_S
            _log.warning(
                "workers_not_watched",
                error=error,
                effect="this relay publishes, but cannot terminate the sessions of frozen workers",
                do=_WARNING.fix,
            )
            self._store_warning()
            return
        if ended:
            _log.warning("frozen_worker_ended", effect="its transaction was rolled back")

    def _store_warning(self) -> None:
        try:
            self._run(warnings.note(self._texts, OUTBOX, _WARNING, _PAUSE_AFTER_REFUSAL_S + 30))
        except Exception as error:
            if fault_of(error) is not DatabaseErrorKind.OTHER:
                raise
            _log.debug("warning_not_noted", error=error)
