"""Holds the maintenance thread's connection, and keeps the worker's sessions alive whatever that thread is waiting for."""

from __future__ import annotations

import math
import time
from collections.abc import Callable

from bothends.core.liveness import SessionWatch
from bothends.stores.common.sessions import Session
from bothends.stores.connection import Connection
from bothends.stores.guard import guard_of
from bothends.stores.steps import run
from bothends.telemetry import logs
from bothends.worker.shared_state import SharedState

__all__ = ["Heartbeat"]

_ANSWER_S, _LAST_ANSWER_S = 30.0, 0.5
"""Seconds after which a connection that does not answer is given up: while the worker runs, and once it has ``ended``."""
_log = logs.get("worker")


class Heartbeat:
    """Only the maintenance thread may use this.

    A statement of that thread may wait for a locked table, and others would take the worker for frozen. So while it waits, the
    same thread beats on a spare connection, which exists only that long."""

    def __init__(self, shared: SharedState, ended: Callable[[], bool]) -> None:
        self._shared, self._config, self._sessions, self._ended = shared, shared.config, shared.config.store.sessions, ended
        self._watch = SessionWatch(shared.config.lease_s)
        self._connection: Connection | None = None
        self._spare: Connection | None = None
        self._session: Session | None = None
        """Names ``_connection``. If that is given up while it waits for a lock, its session is ended like a frozen one."""
        self._beat_at_s = -math.inf

    def connection(self) -> Connection:
        """Returns the maintenance thread's connection, a new one if it was lost. Raises StoreUnavailable."""
        if self._connection is None or not self._connection.usable():
            self.close()
            self._connection = self._connect(self._may_wait)
            self._session = run(self._sessions.open(self._connection.driver, self._config.lease_s), self._connection)
        return self._connection

    def close(self) -> None:
        self._close_spare()
        connection, self._connection, self._session = self._connection, None, None
        if connection is not None:
            connection.close()

    def beat(self) -> None:
        """Renews the sessions and ends those of frozen workers, if a quarter of a lease has passed."""
        self._close_spare()
        if time.monotonic() >= self._beat_at_s:
            self._beat(self.connection())

    def _beat(self, connection: Connection) -> None:
        self._beat_at_s = time.monotonic() + self._config.lease_s / 4
        with self._shared.monitor as in_flight:
            sessions = [*in_flight.duties().sessions, *filter(None, [self._session])]
        sessions += [one for pool in self._shared.host.pools for one in pool.sessions()]
        run(self._sessions.renew(sessions, self._config.lease_s), connection)
        self._shared.clock.answered()
        if run(self._sessions.end_frozen(self._watch, time.monotonic), connection):
            _log.warning("frozen_worker_ended", consumer=self._shared.group, effect="its transaction was rolled back")

    def _may_wait(self, silent_s: float) -> bool:
        if self._ended():
            return silent_s < _LAST_ANSWER_S
        if time.monotonic() >= self._beat_at_s + self._config.lease_s / 8:
            try:
                self._spare = self._spare or self._connect(lambda silent_s: silent_s < _ANSWER_S and not self._ended())
                self._beat(self._spare)
            except Exception as error:  # if it is an outage, the waiting statement reports it
                _log.debug("heartbeat_missed", consumer=self._shared.group, error=error)
                self._close_spare()
                self._beat_at_s = time.monotonic() + self._config.lease_s / 4
        return silent_s < _ANSWER_S

    def _connect(self, may_wait: Callable[[float], bool]) -> Connection:
        store = self._config.store
        connection = store.connect(
            name=f"bothends {self._config.consumer.name} maintenance", factory=store.guard_class(is_async=False)
        )
        guard_of(connection.driver).may_wait = may_wait
        return connection

    def _close_spare(self) -> None:
        spare, self._spare = self._spare, None
        if spare is not None:
            spare.close()
