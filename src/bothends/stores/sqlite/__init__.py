"""Opens SQLite databases."""

from __future__ import annotations

from functools import cached_property
from typing import Any

from bothends.stores.connection import AsyncConnection, Connection
from bothends.stores.contract import Store
from bothends.stores.guard import Guard
from bothends.stores.sqlite.connection import connect, connect_async, connect_groups
from bothends.stores.sqlite.dialect import SQLITE, SqliteAdminSteps
from bothends.stores.sqlite.guard import GuardedSqliteConnection
from bothends.stores.sqlite.hosts import SqliteMultiConsumerSteps, SqliteRunningHandlers, SqliteSessionTerminator
from bothends.stores.sqlite.inbox import SqliteInbox
from bothends.stores.sqlite.outbox import SqliteErasure, SqliteOutbox, SqliteTimers
from bothends.stores.sqlite.relay import SqliteRelaySteps

__all__ = ["SqliteStore"]


class SqliteStore(Store):
    """Opens one SQLite database by URL."""

    dialect = SQLITE

    def __init__(self, url: str, schema: str = "bothends") -> None:
        admin = SqliteAdminSteps()
        super().__init__(url, schema, admin)
        self.outbox = SqliteOutbox()
        self.inbox = SqliteInbox(admin)
        self.timers = SqliteTimers(admin)
        self.hosts = SqliteMultiConsumerSteps(self)
        self.sessions = SqliteSessionTerminator()
        self.erasure = SqliteErasure()
        self.running = SqliteRunningHandlers(admin)

    @cached_property
    def relay(self) -> SqliteRelaySteps:
        return SqliteRelaySteps(self.admin)

    def connect(self, *, name: str = "bothends", factory: type[Any] | None = None) -> Connection:
        return connect(self.url, factory)

    async def connect_async(self, *, name: str = "bothends", factory: type[Any] | None = None) -> AsyncConnection:
        return await connect_async(self.url, factory)

    def guard_class(self, *, is_async: bool) -> type[Guard]:
        return GuardedSqliteConnection

    def connect_groups(self, *, name: str = "bothends") -> Connection:
        """Opens a connection to a file beside the database, which is created if it is missing."""
        return connect_groups(self.url)
