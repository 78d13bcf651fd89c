"""Stores which message of a batch has run for long. Quick handlers and idle workers cause no statement."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from bothends.core.running import LONG_S, Call
from bothends.handling.transactions.calls import OpenCall, call_of
from bothends.stores import Store
from bothends.stores.connection import Connection
from bothends.stores.faults import StoreFault, fault_of
from bothends.stores.steps import run
from bothends.telemetry import logs
from bothends.worker.shared_state import SharedState

__all__ = ["LongCalls"]

_LOCK_S, _SILENT_S = 0.02, 30.0
_log = logs.get("worker")

_Marker = tuple[str, int]
"""Its worker and its number."""


class LongCalls:
    """Belongs to the pulse thread."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._stored: dict[_Marker, OpenCall] = {}
        self._has_warned = False

    def store(self, workers: Sequence[SharedState], connection: Connection) -> None:
        """Stores what has changed since the last call. What fails is tried again with the next, and holds up no heartbeat."""
        now = _long_calls(workers)
        changes: dict[str, dict[int, Call | None]] = defaultdict(dict)
        for marker in now.keys() | self._stored.keys():
            if (call := now.get(marker)) is not self._stored.get(marker):
                changes[marker[0]][marker[1]] = call and call_of(call.deliveries, call.began_s - call.marked_s)
        try:
            for worker, calls in changes.items():
                for number in calls.keys() - self._note(worker, calls, connection):
                    self._stored.pop((worker, number), None)
                    if (worker, number) in now:
                        self._stored[worker, number] = now[worker, number]
        except Exception as error:
            connection.rollback()
            self._report(error)

    def _note(self, worker: str, calls: dict[int, Call | None], connection: Connection) -> set[int]:
        if not self._store.dialect.has_server:
            return run(self._store.running.note(worker, calls), connection)
        connection.begin()
        run(self._store.admin.give_way(_LOCK_S, _SILENT_S), connection)
        again = run(self._store.running.note(worker, calls), connection)
        connection.commit()
        return again

    def _report(self, error: Exception) -> None:
        """An outage is reported by the next heartbeat."""
        if self._has_warned or fault_of(error) in (StoreFault.CONTENTION, StoreFault.UNAVAILABLE):
            _log.debug("long_run_not_noted", error=error)
        else:
            self._has_warned = True
            _log.warning("long_run_not_noted", error=error, effect="`bothends running` names only its batch")


def _long_calls(workers: Sequence[SharedState]) -> dict[_Marker, OpenCall]:
    found = {}
    for worker in workers:
        with worker.monitor as in_flight:
            calls = [work.transaction.open_call for work in in_flight.unsettled() if work.transaction is not None]
        long_before_s = worker.config.pace.clock() - LONG_S
        found |= {(worker.config.worker, call.run): call for call in calls if call and call.began_s <= long_before_s}
    return found
