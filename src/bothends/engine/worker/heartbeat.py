"""The heartbeat thread renews the sessions and leases of a process's workers. Apart from that it does little more than record
long-running calls, and free the concurrency slots of abandoned threads that have ended.

None of its statements waits for a locked row. If one blocks all the same, on a locked table or a connection that has stopped
answering, the same thread renews the sessions and leases on a second connection.
"""

from __future__ import annotations

import math
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial

from bothends.core.liveness import FrozenSessionDetector
from bothends.core.start_markers import LONG_S
from bothends.core.thread_context import empty_context
from bothends.engine.handling.transactions.start_marker import RunningHandlerCall, call_of
from bothends.engine.worker.host_connections import ANSWER_S, ConnectionPriority
from bothends.engine.worker.host_state import SharedWorkerResources
from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.stores import Store
from bothends.stores.common.running import CurrentCallInBatch
from bothends.stores.common.sessions import Session
from bothends.stores.connection import Connection
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.inbox_types import BlockedKeyLease
from bothends.stores.rows import ExternalCallPrimaryKey
from bothends.stores.steps import Sql, SqlResult, Steps, drive, run
from bothends.telemetry import logs

_UNSURE_MAX = 10_000


_NoteKey = tuple[str, int, Session | None]
"""The first fields of a ``CurrentCallInBatch``."""
_TICK_S, _OUTAGE_S = 1.0, 0.5
_log = logs.get("worker")


class SlowHandlerRecorder:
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
        if self._has_warned or fault_of(error) in (DatabaseErrorKind.CONTENTION, DatabaseErrorKind.UNAVAILABLE):
            _log.debug("long_run_not_noted", error=error)
        else:
            self._has_warned = True
            _log.warning(
                "long_run_not_noted", error=error, effect="`bothends running` shows only the batch, not the running message"
            )


def _build_note(key: _NoteKey, call: RunningHandlerCall | None) -> CurrentCallInBatch:
    return CurrentCallInBatch(*key, None if call is None else call_of(call.deliveries, call.began_s - call.marked_s))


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


class HeartbeatThread:
    """The thread that renews the database sessions and leases of ``workers`` until ``ended`` is set. Only this thread uses the
    attributes, unless they say otherwise."""

    def __init__(
        self, host: SharedWorkerResources, workers: Callable[[], Sequence[WorkerSharedState]], ended: threading.Event
    ) -> None:
        self._host = host
        self._store = host.store
        self._workers = workers
        self._ended = ended
        self._every_s = host.shortest_lease_s / 4
        self._session_watch = FrozenSessionDetector(host.shortest_lease_s)
        self._long_calls = SlowHandlerRecorder(host.store)
        self._beat_at_s = self._tick_at_s = -math.inf
        self.error: Exception | None = None
        """Why the last heartbeat has failed. The maintenance thread reads and reports it."""
        self._connection = host.connections.borrower(
            ConnectionPriority.HEARTBEAT, partial(self._may_wait_for_database, ANSWER_S), self._renew_while_blocked
        )
        self._spare_connection = host.connections.borrower(
            ConnectionPriority.HEARTBEAT, partial(self._may_wait_for_database, 2 * self._every_s), self._tick_lender
        )
        self.thread = threading.Thread(target=self._run, name="bothends-heartbeat", daemon=True, **empty_context())

    def _run(self) -> None:
        with closing(self._connection), closing(self._spare_connection):
            while not self._ended.is_set():
                try:
                    self._tick_lender()
                    # Do this first, because on SQLite a renewal may have to wait for a lock.
                    self._long_calls.store_changes(self._workers(), self._connection)
                    if time.monotonic() >= self._beat_at_s:
                        for steps in self._renew_sessions(self._connection):
                            run(steps, self._connection)
                        self.error = None
                    self._free_slots_of_ended_threads()
                except Exception as error:
                    self._connection.rollback()
                    self.error = error
                    self._host.clock.note_error(error)
                    self._beat_at_s = time.monotonic() + min(_OUTAGE_S, self._every_s / 2)
                self._ended.wait(max(0.0, min(self._beat_at_s, self._tick_at_s) - time.monotonic()))
            # Without a server, long calls are noted in a file, which is not deleted with the start marker.
            if not self._store.dialect.has_server:
                self._long_calls.store_changes((), self._connection)

    def _free_slots_of_ended_threads(self) -> None:
        host = self._host
        if not host.slot_markers:
            return
        with host.lock:
            ended = [marker for marker, thread in host.slot_markers.items() if thread not in host.abandoned_calls]
        if ended:
            run(self._store.inbox.unmark_start(ended), self._connection)
            with host.lock:
                for marker in ended:
                    del host.slot_markers[marker]

    def _tick_lender(self) -> None:
        if (now_s := time.monotonic()) >= self._tick_at_s:
            self._tick_at_s = now_s + _TICK_S
            self._host.lender.tick()

    def _renew_sessions(self, connection: Connection) -> list[Steps[None]]:
        """Renews the sessions, and ends those of frozen workers. Returns the steps that renew the leases."""
        self._beat_at_s = time.monotonic() + self._every_s
        host = self._host
        sessions = [*host.connections.sessions(), *host.lender.sessions()]
        # Group by ``lease_s``. Services may differ in it, and other workers do not trust a lease that is longer than the
        # service's.
        keys: dict[float, dict[int, list[BlockedKeyLease]]] = defaultdict(lambda: defaultdict(list))
        calls: dict[tuple[str, float], list[ExternalCallPrimaryKey]] = defaultdict(list)
        for worker in self._workers():
            config = worker.config
            with worker.in_flight_lock as in_flight:
                for lease in in_flight.leases():
                    keys[config.lease_s][config.number].append(lease)
                for effect in (effect for work in in_flight.unsettled_work() for effect in work.effects):
                    calls[config.worker, config.lease_s].append(effect)
        with host.lock:
            withheld = list(host.withheld_keys.values())
            for late in host.abandoned_calls.values():
                for effect in late.effects:
                    calls[late.worker, late.lease_s].append(effect)

        def execute(statement: Sql) -> SqlResult:
            result = connection.execute(statement)
            host.clock.note_answer()
            return result

        drive(self._store.sessions.renew(sessions, host.longest_lease_s), execute)
        if drive(self._store.sessions.end_frozen(self._session_watch, time.monotonic), execute):
            _log.warning("frozen_worker_ended", effect="its transaction was rolled back")
        hosts = self._store.hosts
        return [
            *(hosts.renew_calls(effects, worker=name, lease_s=lease_s) for (name, lease_s), effects in calls.items()),
            *(hosts.renew_keys(leases, lease_s=lease_s) for lease_s, leases in keys.items()),
            *(self._store.inbox.withhold(held.consumer, held.key, held.worker, lease_s=held.lease_s) for held in withheld),
        ]

    def _renew_leases_on_spare_connection(self, renewals: list[Steps[None]]) -> None:
        """Executes the lease renewals on the second connection, and skips any that runs into a lock: the first connection may
        be waiting for the same lock, and the next heartbeat must not be delayed. Each renewal has its own transaction, so a
        locked table affects only the leases in it."""
        for steps in renewals if self._store.dialect.has_server else ():
            try:
                self._spare_connection.begin()
                run(self._store.admin.give_way(self._every_s / 4, self._every_s), self._spare_connection)
                run(steps, self._spare_connection)
                self._spare_connection.commit()
            except Exception as error:
                if fault_of(error) is not DatabaseErrorKind.CONTENTION:
                    raise
                _log.debug("heartbeat_missed", error=error)
                self._spare_connection.rollback()

    def _may_wait_for_database(self, most_s: float, waited_s: float) -> bool:
        return waited_s < most_s and not self._ended.is_set()

    def _renew_while_blocked(self) -> None:
        self._tick_lender()
        if time.monotonic() >= self._beat_at_s + self._every_s / 2:
            try:
                self._renew_leases_on_spare_connection(self._renew_sessions(self._spare_connection))
            except Exception as error:  # if it is an outage, the waiting statement reports it
                _log.debug("heartbeat_missed", error=error)
                self._spare_connection.rollback()
                self._beat_at_s = time.monotonic() + self._every_s
