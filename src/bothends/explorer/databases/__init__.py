"""The database of an exploration: opened once, and reset to its start state before each run."""

from __future__ import annotations

import sys
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Protocol, TypeVar

from bothends.config.resolving import resolve
from bothends.config.urls import normal_database
from bothends.explorer.databases.connections import Scene
from bothends.explorer.databases.saved_states import SavedState
from bothends.explorer.world.brokers import ExploredBroker
from bothends.service import Consumer, Service
from bothends.stores import Store
from bothends.stores.connection import Connection
from bothends.stores.steps import Steps
from bothends.testing.stand_ins import OutsideCall

__all__ = ["ExploredDatabase", "abandon_scratch", "is_postgresql", "opened", "own_url"]

T = TypeVar("T")


class ExploredDatabase(Protocol):
    """The operations that a simulation needs from any database."""

    stores: Sequence[Store]
    """The stores for relay and workers, one for each schema with the tables of bothends."""
    lease_s: float
    """Lease of keys in seconds. Long if the database's clock cannot be stopped, since it must not expire during a run."""
    given_types: Sequence[str]
    """Those of the events that ``publish`` has added."""

    @property
    def anchor(self) -> Connection:
        """The explorer's own connection, which no fault hits."""

    def store_of(self, service: Service) -> Store: ...

    def keep(self) -> Any:
        """Returns a copy of the database's content. None if the database can only keep one copy, the start state."""
        ...

    def restore(self, copy: Any, *, noise: bool = False, afresh: bool = False) -> bool:
        """Resets the database to that copy. No other connection may be open.

        ``noise`` makes numbers that the database counts go on from elsewhere. ``afresh`` also removes traces of earlier
        runs, such as the positions of rows. Returns False if this copy can no longer be restored, but only the first one.
        """
        ...

    @contextmanager
    def session(self) -> Iterator[Any]:
        """Opens a session for a case or an invariant, in a transaction that is committed at the end.

        It is a SQLAlchemy session if a service has a factory, else the driver's connection.
        """
        ...

    def publish(self, session: Any, services: Sequence[Service], events: Sequence[object]) -> None:
        """Adds events to outboxes, in the transaction of ``session``."""
        ...

    def ask(self, steps: Steps[T]) -> T: ...

    def ask_in_transaction(self, steps: Steps[T]) -> T: ...

    def due(self, store: Store) -> int:
        """Returns how many events the relay could publish now."""
        ...

    def next_delayed_s(self, store: Store) -> float | None:
        """Returns the seconds until the next delayed event may be published, or None if there is none."""
        ...

    def topics(self, store: Store) -> list[str]: ...

    def end(self, process: str, run_async: Callable[[Coroutine[Any, Any, Any]], Any], *, died: bool) -> None:
        """Ends the connections of a process, so that the database rolls back."""
        ...

    def drop_users(self) -> None:
        """Ends the connections that the user's own code has opened, as the death of their process would."""
        ...

    def saved_state(
        self,
        consumers: Sequence[Consumer],
        broker: ExploredBroker,
        calls: Iterable[OutsideCall],
    ) -> SavedState: ...


@contextmanager
def opened(services: Sequence[Service], url: str, scene: Scene, token: str) -> Iterator[ExploredDatabase]:
    """Opens a database for ``url``, with the tables of bothends.

    An SQLite database is used itself. On PostgreSQL, another database is created on the same server, with ``token`` in its
    name. Raises ConfigError and StoreUnavailable.
    """
    where = normal_database(url)
    if not is_postgresql(where):
        from bothends.explorer.databases.sqlite.database import SqliteDatabase

        with SqliteDatabase(services, where, scene).opened() as lite:
            yield lite
        return
    from bothends.explorer.databases.postgresql.database import PostgresqlDatabase

    with PostgresqlDatabase(services, where, scene, token).opened() as database:
        yield database


def abandon_scratch() -> None:
    """Drops the scratch databases that exist, since the process ends at once."""
    scratch = sys.modules.get("bothends.explorer.databases.postgresql.scratch")
    if scratch is not None:
        scratch.abandon_all()


def is_postgresql(url: str) -> bool:
    return normal_database(url).startswith("postgresql:")


def own_url(services: Sequence[Service]) -> str | None:
    """Returns the first PostgreSQL database that the services are configured with."""
    found = (resolve(service).database_url for service in services)
    return next((url for url in found if url is not None and is_postgresql(url)), None)
