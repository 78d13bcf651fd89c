"""The connections of relay and workers in an exploration: each of their statements passes through the recording.

They replace the layer between step functions and the driver (``stores.connection``). Statements that are sent in one round
trip (BEGIN with the first statement, the commit check with COMMIT) are two boundaries here, since the server executes them
one after the other.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from typing import Any, Protocol

from bothends.explorer.world.boundaries import Crash, Fault, FaultPointKind
from bothends.explorer.world.clock import SimulatedClock
from bothends.explorer.world.recorder import FaultInjectingRunRecorder
from bothends.explorer.world.statements import kind_of, writes
from bothends.stores.steps import Sql, SqlResult
from bothends.testing.guard import SideEffectGuardForTests

SETTING_UP = ContextVar("setting_up", default=False)
"""True while a pool sets up a new connection. No fault is injected at those statements: they change nothing, and the pool holds
a lock during the first of them, at which a second call would wait."""


class DbSimulationStateProtocol(Protocol):
    """The parts of a simulation that the replaced connections need: the recording and clock of the current run, and the guard
    that refuses other connections."""

    recording: FaultInjectingRunRecorder
    clock: SimulatedClock
    guard: SideEffectGuardForTests

    def run_async(self, coroutine: Coroutine[Any, Any, Any]) -> Any: ...


class BaseFaultyConnection(ABC):
    """Base class of the synchronous and asynchronous connection wrappers that record each statement and inject planned
    faults."""

    def __init__(self, inner: Any, scene: DbSimulationStateProtocol) -> None:
        self.inner = inner
        self._scene = scene
        self.driver: Any = inner.driver
        self.closed = False
        """Whether the connection was closed or lost."""

    @abstractmethod
    def lost(self) -> Exception:
        """Returns the exception that the driver raises for a lost connection."""

    @abstractmethod
    def saying(self, ours: bool) -> None:
        """Sets whether the driver's next statements are sent by bothends. Those are already recorded, so the driver must not
        record them again."""

    def is_idle(self, text: str) -> bool:
        """Returns whether the SQL ``text`` is skipped and not recorded, because it has no effect on the exploration."""
        return False

    def in_transaction(self) -> bool:
        recording = self._scene.recording
        return not (recording.dead or recording.over) and self.usable() and bool(self.inner.in_transaction())

    def usable(self) -> bool:
        return not self.closed and bool(self.inner.usable())

    def _arrive(self, text: str) -> Fault | None:
        if self._scene.recording.dead or self._scene.recording.over:
            raise Crash
        kind = kind_of(text)
        durable = kind is FaultPointKind.COMMIT or (writes(text) and not self.in_transaction())
        return self._scene.recording.arrive(kind, text, durable=durable)


class FaultyConnection(BaseFaultyConnection):
    def execute(self, statement: Sql, /) -> SqlResult:
        if self.is_idle(statement.text):
            return SqlResult([], 0)
        result: SqlResult = self._through(statement.text, lambda: self.inner.execute(statement))
        return result

    def begin(self) -> None:
        self._through("begin", self.inner.begin)

    def begin_with(self, first: Sql, /) -> SqlResult:
        self.begin()
        return self.execute(first)

    def commit(self) -> None:
        self._through("commit", self.inner.commit)

    def commit_with(self, check: Sql, /) -> None:
        self.execute(check)
        self.commit()

    def rollback(self) -> None:
        if self.in_transaction():
            self._through("rollback", self.inner.rollback)

    def _through(self, text: str, do: Callable[[], Any]) -> Any:
        if not self.usable():
            raise self.lost()
        fault = self._arrive(text)
        if fault is Fault.FAILS:
            self.close()
            raise self.lost()
        self.saying(True)
        try:
            result = do()
        finally:
            self.saying(False)
        if fault is Fault.CRASH_AFTER:
            self._scene.recording.die()
        if fault is Fault.HAPPENED:
            self.close()
            raise self.lost()
        return result

    def cancel(self) -> None:
        self.inner.cancel()

    @abstractmethod
    def close(self) -> None:
        """Closes the connection, so that the database rolls back an open transaction."""


class AsyncFaultyConnection(BaseFaultyConnection):
    async def execute(self, statement: Sql, /) -> SqlResult:
        if self.is_idle(statement.text):
            return SqlResult([], 0)
        result: SqlResult = await self._through(statement.text, lambda: self.inner.execute(statement))
        return result

    async def begin(self) -> None:
        await self._through("begin", self.inner.begin)

    async def begin_with(self, first: Sql, /) -> SqlResult:
        await self.begin()
        return await self.execute(first)

    async def commit(self) -> None:
        await self._through("commit", self.inner.commit)

    async def commit_with(self, check: Sql, /) -> None:
        await self.execute(check)
        await self.commit()

    async def rollback(self) -> None:
        if self.in_transaction():
            await self._through("rollback", self.inner.rollback)

    async def _through(self, text: str, do: Callable[[], Any]) -> Any:
        if not self.usable():
            raise self.lost()
        fault = self._arrive(text)
        if fault is Fault.FAILS:
            await self.lose()
            raise self.lost()
        self.saying(True)
        try:
            result = await do()
        finally:
            self.saying(False)
        if fault is Fault.CRASH_AFTER:
            self._scene.recording.die()
        if fault is Fault.HAPPENED:
            await self.lose()
            raise self.lost()
        return result

    @abstractmethod
    async def lose(self) -> None:
        """Simulates the loss of the connection, so that the database rolls back an open transaction."""

    @abstractmethod
    async def close(self) -> None: ...
