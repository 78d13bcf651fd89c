"""Renews a worker's sessions and leases from the supervisor, while one of the worker's handlers holds the GIL.

Group memberships are not renewed, so the messages that wait move to other workers.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from bothends.core.thread_context import empty_context
from bothends.telemetry import logs

if TYPE_CHECKING:
    from bothends.stores import Store
    from bothends.stores.connection import Connection


_log = logs.get("supervisor")


class WorkerLeaseLocation(NamedTuple):
    """Names a database in which a worker has leases."""

    url: str
    schema: str
    worker: str
    lease_s: float


class ChildProcessLeaseRenewer:
    """Renews the leases of one child process on its behalf, with one thread for each of its databases. A thread has a
    connection only while it renews. Only the supervisor's loop may call the methods, which never wait."""

    def __init__(self, child: str, databases: Sequence[WorkerLeaseLocation]) -> None:
        self._child = child
        self._changed = threading.Condition()
        self._renews = self._ended = False
        for database in databases:
            threading.Thread(
                target=self._serve, args=(database,), name="bothends-lease-renewer", daemon=True, **empty_context()
            ).start()

    def renew(self, on: bool) -> None:
        """Starts or stops renewing the child process's leases."""
        if on != self._renews:
            with self._changed:
                self._renews = on
                self._changed.notify_all()

    def end(self) -> None:
        with self._changed:
            self._renews = False
            self._ended = True
            self._changed.notify_all()

    def _serve(self, database: WorkerLeaseLocation) -> None:
        try:
            _prepare(database)
        except Exception as error:  # it is tried again when it is needed
            self._warn(error)
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._renews or self._ended)
            if self._ended:
                return
            self._stand_in(database)

    def _stand_in(self, database: WorkerLeaseLocation) -> None:
        """Renews the child process's leases four times in each lease period, until renewing is switched off."""
        from bothends.stores.faults import DatabaseErrorKind, fault_of
        from bothends.stores.leased import renew_all
        from bothends.stores.steps import run

        connection: Connection | None = None
        has_warned = False
        while self._is_wanted():
            next_at = time.monotonic() + database.lease_s / 4
            try:
                store = _prepare(database)
                connection = connection or self._connect(store, database.lease_s)
                run(renew_all(store, database.worker, database.lease_s), connection)
            except Exception as error:
                # On SQLite the handler's transaction may hold the file. Then nobody can take a lease either.
                if self._is_wanted() and not has_warned and fault_of(error) is not DatabaseErrorKind.CONTENTION:
                    has_warned = True
                    self._warn(error)
                if connection is not None:
                    connection.close()
                connection = None
            with self._changed:
                self._changed.wait_for(lambda: not self._renews, next_at - time.monotonic())
        if connection is not None:
            connection.close()

    def _is_wanted(self) -> bool:
        return self._renews

    def _connect(self, store: Store, lease_s: float) -> Connection:
        from bothends.stores.guard import guard_of

        connection = store.connect(name="bothends supervisor", factory=store.guard_class(is_async=False))
        guard_of(connection.driver).may_wait = lambda silent_s: self._renews and silent_s < lease_s
        return connection

    def _warn(self, error: Exception) -> None:
        _log.warning(
            "leases_not_renewed",
            child=self._child,
            error=error,
            effect="a handler that holds the GIL for longer than lease_s may lose its transaction",
            do="make sure that the supervisor can connect to the database in the same way as its workers",
        )


def _prepare(database: WorkerLeaseLocation) -> Store:
    """Returns the database's store, after importing everything that connecting needs. These imports can take longer than a
    lease lasts, so they are done in advance."""
    from bothends.base.config import passwords
    from bothends.stores import leased, open_store  # noqa: F401

    store = open_store(database.url, database.schema)
    store.guard_class(is_async=False)
    if store.dialect.has_server and (function := passwords.taken_from(database.url)[1]):
        passwords.imported(function)
    return store
