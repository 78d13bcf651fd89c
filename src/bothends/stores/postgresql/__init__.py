"""Opens PostgreSQL databases. What needs a driver is imported when it is first used."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qsl

from bothends.base.config import passwords
from bothends.base.config.urls import mask, parts_of
from bothends.core.risks import ConfigurationRisk
from bothends.errors import ConfigError
from bothends.stores.connection import AsyncConnection, Connection, DatabaseConnectionLimits
from bothends.stores.contract import OutboxSteps, RelaySteps, Store
from bothends.stores.postgresql.dialect import POSTGRESQL, PostgresqlAdminSteps
from bothends.stores.postgresql.erasure import PostgresqlErasure
from bothends.stores.postgresql.hosts import PostgresqlConsumerGroups, PostgresqlMultiConsumerSteps, PostgresqlRunningHandlers
from bothends.stores.postgresql.inbox import PostgresqlInbox
from bothends.stores.postgresql.outbox import PostgresqlOutbox, PostgresqlTimers
from bothends.stores.postgresql.risks import connection_limit, risks
from bothends.stores.postgresql.sessions import PostgresqlSessionHeartbeats
from bothends.stores.steps import Steps, run

if TYPE_CHECKING:
    from bothends.stores.guard import Guard
    from bothends.stores.log_tables import BrokerTableClient
    from bothends.stores.postgresql.wal.replication import ReplicationConnection


class PostgresqlStore(Store):
    """Opens one PostgreSQL database by URL."""

    dialect = POSTGRESQL
    sessions: PostgresqlSessionHeartbeats

    def __init__(self, url: str, schema: str = "bothends") -> None:
        """Raises ConfigError for a URL that asks for a replication connection, or whose ``password_from`` is no name."""
        passwords.taken_from(url)
        if "replication" in dict(parse_qsl(parts_of(url)[3], keep_blank_values=True)):
            raise ConfigError(
                f"the database URL {mask(url)!r} has the parameter replication=, with which PostgreSQL accepts no ordinary "
                "statements; remove it: relays open their own replication connection when relay_source requires one"
            )
        admin = PostgresqlAdminSteps(schema)
        super().__init__(url, schema, admin)
        self.outbox = PostgresqlOutbox(schema)
        self.inbox = PostgresqlInbox(admin)
        self.timers = PostgresqlTimers(admin)
        self.hosts = PostgresqlMultiConsumerSteps(self)
        self.sessions = PostgresqlSessionHeartbeats(admin)
        self.erasure = PostgresqlErasure(admin)
        self.running = PostgresqlRunningHandlers(admin)
        self.groups = PostgresqlConsumerGroups(admin)

    @cached_property
    def messages(self) -> OutboxSteps:
        from bothends.stores.postgresql.wal.messages import WalMessageOutbox

        return WalMessageOutbox(self.schema)

    @cached_property
    def relay(self) -> RelaySteps:
        from bothends.stores.postgresql.relay import PostgresqlRelaySteps

        return PostgresqlRelaySteps(PostgresqlAdminSteps(self.schema))

    def connect(self, *, name: str = "bothends", factory: type[Any] | None = None) -> Connection:
        from bothends.stores.guard import Guard
        from bothends.stores.postgresql.connection import connect

        # a frozen worker's sessions are ended by way of their heartbeats
        for_handlers = factory is not None and issubclass(factory, Guard)
        return connect(self.url, name=name, factory=factory, ends_with_client=not for_handlers)

    async def connect_async(self, *, name: str = "bothends", factory: type[Any] | None = None) -> AsyncConnection:
        from bothends.stores.postgresql.connection import connect_async

        return await connect_async(self.url, name=name, factory=factory)

    def connect_groups(self, *, name: str = "bothends") -> Connection:
        from bothends.stores.postgresql.connection import connect

        return connect(self.url, name=name, ends_with_client=True)

    def guard_class(self, *, is_async: bool) -> type[Guard]:
        from bothends.stores.postgresql.guard import GuardedAsyncPsycopgConnection, GuardedPsycopgConnection

        return GuardedAsyncPsycopgConnection if is_async else GuardedPsycopgConnection

    def connection_limit(self) -> Steps[DatabaseConnectionLimits]:
        return connection_limit()

    def risks(self, connection: Connection) -> list[ConfigurationRisk]:
        return run(risks(), connection) + run(self.sessions.risks(), connection)

    def log_tables(self, time_left: Callable[[float], float]) -> BrokerTableClient:
        from bothends.stores.postgresql.log_tables import PostgresqlBrokerClient

        return PostgresqlBrokerClient(self.url, time_left)

    def replicate(self, *, name: str) -> ReplicationConnection:
        from bothends.stores.postgresql.wal.replication import ReplicationConnection

        return ReplicationConnection(self.url, name)
