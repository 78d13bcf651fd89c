"""The database of an exploration: opened once, and reset to its start state before each run."""

from __future__ import annotations

import sys
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Protocol

from bothends.base.config.resolving import resolve
from bothends.base.config.urls import normal_database
from bothends.explorer.databases.connections import DbSimulationStateProtocol
from bothends.explorer.databases.saved_states import CheckerStateSnapshot
from bothends.explorer.world.brokers import FaultyBroker
from bothends.service import Consumer, Service
from bothends.stores import Store
from bothends.stores.connection import Connection
from bothends.stores.steps import Steps
from bothends.testing.stand_ins import RecordedExternalCall


class ScratchDatabase(Protocol):
    """The interface of the database that a simulation runs on, and that is reset before each run."""

    stores: Sequence[Store]
    """The stores for relay and workers, one for each schema with the tables of bothends."""
    lease_s: float
    """Lease of keys in seconds. Long if the database's clock cannot be stopped, since it must not expire during a run."""
    given_types: Sequence[str]
    """The types of the events that ``publish`` has added to the outboxes."""

    @property
    def anchor(self) -> Connection:
        """The checker's own database connection, into which no fault is injected."""

    def store_of(self, service: Service) -> Store: ...

    def keep(self) -> Any:
        """Saves the database's content, and returns a handle for ``restore``. Returns None if the database can keep only one
        copy, the start state, and already has it."""

    def restore(self, copy: Any, *, noise: bool = False, afresh: bool = False) -> bool:
        """Resets the database to a ``copy`` that ``keep`` returned. No other connection may be open.

        With ``noise``, numbers that the database generates (sequences) continue from different values. ``afresh`` also removes
        traces of earlier runs, such as the physical positions of rows. Returns False if this copy can no longer be restored;
        only the first copy is then still usable.
        """

    @contextmanager
    def session(self) -> Iterator[Any]:
        """Opens a session for a case or an invariant, in a transaction that is committed at the end.

        It is a SQLAlchemy session if a service has a factory, else the driver's connection.
        """

    def publish(self, session: Any, services: Sequence[Service], events: Sequence[object]) -> None:
        """Adds events to outboxes, in the transaction of ``session``."""

    def ask[T](self, steps: Steps[T]) -> T: ...

    def ask_in_transaction[T](self, steps: Steps[T]) -> T: ...

    def due(self, store: Store) -> int:
        """Returns how many events in the store's outbox the relay could publish now."""

    def next_delayed_s(self, store: Store) -> float | None:
        """Returns the seconds until the next delayed event may be published, or None if there is none."""

    def topics(self, store: Store) -> list[str]: ...

    def end(self, process: str, run_async: Callable[[Coroutine[Any, Any, Any]], Any], *, died: bool) -> None:
        """Closes the connections of a simulated process, so that the database rolls back their transactions."""

    def drop_users(self) -> None:
        """Ends the connections that the user's own code has opened, as the death of their process would."""

    def saved_state(
        self,
        consumers: Sequence[Consumer],
        broker: FaultyBroker,
        calls: Iterable[RecordedExternalCall],
    ) -> CheckerStateSnapshot: ...


@contextmanager
def opened(services: Sequence[Service], url: str, scene: DbSimulationStateProtocol, token: str) -> Iterator[ScratchDatabase]:
    """Opens a database for ``url``, with the tables of bothends.

    An SQLite database is used itself. On PostgreSQL, another database is created on the same server, with ``token`` in its
    name. Raises ConfigError and StoreUnavailable.
    """
    where = normal_database(url)
    if not is_postgresql(where):
        from bothends.explorer.databases.sqlite.database import SqliteScratchDatabase

        with SqliteScratchDatabase(services, where, scene).opened() as sqlite_database:
            yield sqlite_database
        return
    from bothends.explorer.databases.postgresql.database import PgScratchDatabase

    with PgScratchDatabase(services, where, scene, token).opened() as database:
        yield database


def abandon_scratch() -> None:
    """Drops all PostgreSQL scratch databases. Called when the process is about to exit without its normal clean-up."""
    scratch = sys.modules.get("bothends.explorer.databases.postgresql.scratch")
    if scratch is not None:
        scratch.abandon_all()


def is_postgresql(url: str) -> bool:
    return normal_database(url).startswith("postgresql:")


def own_url(services: Sequence[Service]) -> str | None:
    """Returns the first PostgreSQL database that the services are configured with."""
    urls = (resolve(service).database_url for service in services)
    return next((url for url in urls if url is not None and is_postgresql(url)), None)
