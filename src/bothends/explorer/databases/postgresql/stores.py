"""The connections of relay and workers to a PostgreSQL scratch database, on top of the intercepted psycopg."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from typing import Any

from bothends.explorer.databases.connections import (
    AsyncFaultInjectingConnection,
    BaseFaultInjectingConnection,
    FaultInjectingConnection,
    SimulationContext,
)
from bothends.explorer.databases.postgresql.psycopg_interceptor import PsycopgInterceptor, connection_state_of, lost
from bothends.stores import Store
from bothends.stores.connection import AsyncConnection, Connection
from bothends.stores.steps import Sql, SqlResult


class _PsycopgFaultInjectionMixin(BaseFaultInjectingConnection):
    def __init__(self, inner: Any, scene: SimulationContext, seam: PsycopgInterceptor) -> None:
        super().__init__(inner, scene)
        self.seam = seam
        seam.adopt(self.driver)
        self.saying(False)

    def lost(self) -> Exception:
        return lost()

    def saying(self, ours: bool) -> None:
        connection_state_of(self.driver).ours = ours

    def end(self) -> None:
        """Closes the connection because its process ends, either cleanly or in the middle of a transaction."""
        self.closed = True
        self.seam.let_go(self.driver)


class _FaultInjectingPsycopgConnection(_PsycopgFaultInjectionMixin, FaultInjectingConnection):
    def close(self) -> None:
        self.end()


class _AsyncFaultInjectingPsycopgConnection(_PsycopgFaultInjectionMixin, AsyncFaultInjectingConnection):
    async def lose(self) -> None:
        self.end()

    async def close(self) -> None:
        self.end()


class _UnpipelinedRelayExecutor:
    """The relay's statement executor during a check. A statement that the relay sends ahead runs at once, and its result or
    error is kept until the relay reads it."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def execute(self, statement: Sql, /) -> SqlResult:
        return self._connection.execute(statement)

    def ask(self, statement: Sql, /) -> Callable[[], SqlResult]:
        try:
            result = self._connection.execute(statement)
        except Exception as error:
            return _raising(error)
        return lambda: result


def _raising(error: Exception) -> Callable[[], SqlResult]:
    def answer() -> SqlResult:
        raise error

    return answer


class _RelayQueriesProxy:
    """Proxies the store's relay steps, and replaces their executor, which would bypass the recorded connections."""

    executor = _UnpipelinedRelayExecutor

    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getattr__(self, group: str) -> Any:
        return getattr(self._inner, group)


class FaultInjectingPostgresqlStore:
    """Wraps the PostgreSQL store ``inner``, so that statements on its connections are recorded and can be hit by faults."""

    def __init__(self, inner: Store, scene: SimulationContext, seam: PsycopgInterceptor) -> None:
        self._inner = inner
        self._scene = scene
        self._seam = seam
        self.url = inner.url
        self.schema = inner.schema
        self.dialect = inner.dialect
        self._open: list[tuple[str, _PsycopgFaultInjectionMixin]] = []

    def __getattr__(self, group: str) -> Any:
        return getattr(self._inner, group)

    @cached_property
    def relay(self) -> Any:
        return _RelayQueriesProxy(self._inner.relay)

    def connect(self, *, name: str = "bothends", factory: type[Any] | None = None) -> Connection:
        connection = _FaultInjectingPsycopgConnection(self._inner.connect(name=name, factory=factory), self._scene, self._seam)
        self._open.append((self._scene.recording.process, connection))
        return connection

    async def connect_async(self, *, name: str = "bothends", factory: type[Any] | None = None) -> AsyncConnection:
        connection = _AsyncFaultInjectingPsycopgConnection(
            await self._inner.connect_async(name=name, factory=factory), self._scene, self._seam
        )
        self._open.append((self._scene.recording.process, connection))
        return connection

    def end(self, process: str, *, died: bool) -> None:
        """Closes the connections of a simulated process. If it ``died``, the server loses them and rolls back."""
        ended = [connection for name, connection in self._open if name == process]
        self._open = [(name, connection) for name, connection in self._open if name != process]
        if died:
            self._seam.drop([connection.driver for connection in ended])
        else:
            for connection in ended:
                connection.end()
