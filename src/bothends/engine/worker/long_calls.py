"""Stores which message of a batch has been running for a long time. Quick handlers and idle workers cause no statement."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.core.start_markers import LONG_S
from bothends.engine.handling.transactions.marker_calls import RunningHandlerCall, call_of
from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.stores import Store
from bothends.stores.common.running import RunningCallNote
from bothends.stores.common.sessions import Session
from bothends.stores.connection import Connection
from bothends.stores.faults import StoreFault, fault_of
from bothends.stores.steps import run
from bothends.telemetry import logs

_UNSURE_MAX = 10_000
_log = logs.get("worker")

_NoteKey = tuple[str, int, Session | None]
"""The first fields of a ``RunningCallNote``."""


class LongCallRecorder:
    """Stores which long-running handler call each batch is in, for ``bothends running``. Only the heartbeat thread uses it."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._stored: dict[_NoteKey, RunningHandlerCall | None] = {}
        """The calls that are stored in the database. A value is None if a write has failed, so that the stored state is
        unknown."""
        self._has_warned = False

    def store_changes(self, workers: Sequence[WorkerSharedState], connection: Connection) -> None:
        """Stores the long-running calls that have begun or ended since the last call. A failed write is repeated next time, and
        does not delay the heartbeat."""
        current = _find_long_calls(workers)
        changed = [key for key in self._stored if key not in current]
        changed += [key for key, call in current.items() if self._stored.get(key) is not call]
        if not changed:
            return
        self._stored |= dict.fromkeys(changed[: max(0, _UNSURE_MAX - len(self._stored))])
        try:
            if run(self._store.running.note([_build_note(key, current.get(key)) for key in changed]), connection):
                self._stored = dict(current)
        except Exception as error:
            connection.rollback()
            self._log_failure(error)

    def _log_failure(self, error: Exception) -> None:
        """Logs a failed write, as a warning only the first time. Lock conflicts and outages are logged at debug level; the next
        heartbeat reports an outage."""
        if self._has_warned or fault_of(error) in (StoreFault.CONTENTION, StoreFault.UNAVAILABLE):
            _log.debug("long_run_not_noted", error=error)
        else:
            self._has_warned = True
            _log.warning("long_run_not_noted", error=error, effect="`bothends running` names only its batch")


def _build_note(key: _NoteKey, call: RunningHandlerCall | None) -> RunningCallNote:
    return RunningCallNote(*key, None if call is None else call_of(call.deliveries, call.began_s - call.marked_s))


def _find_long_calls(workers: Sequence[WorkerSharedState]) -> dict[_NoteKey, RunningHandlerCall]:
    calls = {}
    for worker in workers:
        long_before_s = worker.config.batch_sizer.clock() - LONG_S
        with worker.in_flight_lock as in_flight:
            for work in in_flight.unsettled_work():
                call = None if work.transaction is None else work.transaction.calls.open_call
                if call is not None and call.began_s <= long_before_s:
                    calls[worker.config.worker, call.run, work.session] = call
    return calls
