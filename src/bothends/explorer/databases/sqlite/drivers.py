"""SQLite connections of an exploration, whose statements pass through the recording.

Statements of bothends are recorded in its own ``Connection`` (``databases/connections.py``), those of the user's code in the
driver's class. Below that are the real connection and the real guard.
"""

from __future__ import annotations

import contextlib
import sqlite3
import time
import weakref
from collections.abc import Callable, Coroutine
from functools import cache, partial
from typing import Any

from bothends.explorer.databases.connections import (
    SETTING_UP,
    AsyncFaultyConnection,
    BaseFaultyConnection,
    DbSimulationStateProtocol,
    FaultyConnection,
)
from bothends.explorer.world.boundaries import FaultPointKind
from bothends.explorer.world.clock import install_sqlite_clock
from bothends.explorer.world.statements import is_formatting, kind_of, writes
from bothends.stores import Store
from bothends.stores.connection import AsyncConnection, Connection
from bothends.stores.guard import ConnectionGuardPhase, Guard
from bothends.stores.sqlite.connection import BUSY_TIMEOUT_MS
from bothends.stores.sqlite.guard import GuardedSqliteConnection
from bothends.testing.guard import OutsideRefused

_TRIES = 50
"""How many times a statement tries to get a lock within the busy timeout."""


def broken_sqlite(*, lost: bool) -> sqlite3.Error:
    """Returns the error for an SQLite statement that an injected fault makes fail. With ``lost``, the error says that the
    database itself is unavailable."""
    error = sqlite3.OperationalError("disk I/O error (made by the crash explorer)")
    if lost:
        error.sqlite_errorcode = sqlite3.SQLITE_IOERR
        error.sqlite_errorname = "SQLITE_IOERR"
    return error


# The user's statements


class _SqliteRecordingState:
    """The attributes that the checker adds to each recorded ``sqlite3`` connection."""

    scene: DbSimulationStateProtocol | None = None
    ours = False
    """Whether bothends is executing a statement, which has already passed the recording."""


def without_waiting(driver: sqlite3.Connection) -> None:
    """Turns off the connection's busy timeout, since in a single thread a wait for a lock would never end. The simulated clock
    is advanced instead, by the time that the wait would have taken."""
    sqlite3.Connection.execute(driver, "pragma busy_timeout = 0").fetchall()


def without_attaching(driver: sqlite3.Connection, scene: DbSimulationStateProtocol) -> None:
    """Makes the guard check ATTACH and VACUUM INTO on this connection, since they open a file without Python's knowledge."""

    def authorize(action: int, name: str | None, *_: Any) -> int:
        try:
            if action == sqlite3.SQLITE_ATTACH:
                scene.guard.open_sqlite("a parameter of ATTACH" if name is None else name)
        except OutsideRefused:  # The guard has recorded the refusal, and SQLite raises its own error.
            return sqlite3.SQLITE_DENY
        return sqlite3.SQLITE_OK

    sqlite3.Connection.set_authorizer(driver, authorize)


def _locked(error: sqlite3.Error) -> bool:
    return getattr(error, "sqlite_errorcode", 0) & 0xFF in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED)


def _wait_for_lock(scene: DbSimulationStateProtocol, do: Callable[[], Any]) -> Any:
    """Calls ``do`` again while its statement fails on a locked database, with simulated sleeps in which another thread of the
    handler can commit."""
    for _ in range(_TRIES - 1):
        try:
            return do()
        except sqlite3.OperationalError as error:
            if not _locked(error) or scene.recording.is_beside:
                raise
        time.sleep(BUSY_TIMEOUT_MS / 1e3 / _TRIES)
    return do()


def _run_user_statement(
    driver: Any, text: str, do: Callable[[], Any], *, commits: bool = False, is_single: bool = False
) -> Any:
    scene: DbSimulationStateProtocol | None = driver.scene
    if scene is None or driver.ours or not scene.recording.running:
        return do()
    if (is_formatting(text) or SETTING_UP.get()) and not (scene.recording.dead or scene.recording.over):
        return do()
    kind = kind_of(text)
    durable = kind is FaultPointKind.COMMIT or (
        writes(text) and not driver.in_transaction and (commits or driver.isolation_level is None)
    )

    def fail() -> sqlite3.Error:
        if kind is FaultPointKind.COMMIT:  # after a failed COMMIT no transaction is open
            sqlite3.Connection.rollback(driver)
        return broken_sqlite(lost=False)

    began_s = scene.clock.passed_s
    try:
        attempt = partial(_wait_for_lock, scene, do) if is_single else do
        return scene.recording.through(kind, text, attempt, fail, users=True, durable=durable)
    except sqlite3.OperationalError as error:
        if _locked(error) and scene.recording.is_beside:
            # The second message would wait for the first one's commit, so the two cannot run concurrently.
            scene.recording.give_up()
        if _locked(error):
            scene.clock.forward(began_s + BUSY_TIMEOUT_MS / 1e3 - scene.clock.passed_s)
        raise


class _RecordingSqliteCursor(sqlite3.Cursor):
    def execute(self, sql: str, *parameters: Any) -> Any:
        execute = super().execute
        return _run_user_statement(self.connection, sql, lambda: execute(sql, *parameters), is_single=True)

    def executemany(self, sql: str, *parameters: Any) -> Any:
        executemany = super().executemany
        return _run_user_statement(self.connection, sql, lambda: executemany(sql, *parameters))

    def executescript(self, sql: str) -> Any:
        if not isinstance(self.connection, Guard):
            self.connection.commit()  # The driver would commit here too, but without being recorded.
        executescript = super().executescript
        return _run_user_statement(self.connection, sql, lambda: executescript(sql), commits=True)


@cache
def _recorded(factory: Any) -> Any:
    """Returns a subclass of the cursor class ``factory``, such as Django's, whose statements are recorded."""
    if factory is sqlite3.Cursor:
        return _RecordingSqliteCursor
    return type(factory.__name__, (_RecordingSqliteCursor, factory), {}) if isinstance(factory, type) else factory


def _close_cursors(driver: Any) -> None:
    """Closes cursors that the tracebacks of a dead process still hold. They would keep its transaction and its locks."""
    with contextlib.suppress(sqlite3.ProgrammingError):  # the connection is already closed
        for cursor in list(driver.cursors):
            sqlite3.Cursor.close(cursor)


@cache
def recording_sqlite_class(base: Any) -> type[Any]:
    """Returns a subclass of ``base``, a class of ``sqlite3.Connection``, whose statements are recorded."""

    class RecordingSqliteDriver(_SqliteRecordingState, base):  # type: ignore[misc]
        def __init__(self, *arguments: Any, **options: Any) -> None:
            super().__init__(*arguments, **options)
            self.cursors: weakref.WeakSet[sqlite3.Cursor] = weakref.WeakSet()

        def __setattr__(self, name: str, value: Any) -> None:
            recording = None if self.scene is None else self.scene.recording
            if name != "isolation_level" or recording is None or not (recording.dead or recording.is_moot):
                # Assigning None commits, and Django does that when it leaves a transaction. A dead process must not commit.
                super().__setattr__(name, value)

        def cursor(self, factory: Any = None) -> Any:
            cursor = super().cursor(_RecordingSqliteCursor if factory is None else _recorded(factory))
            self.cursors.add(cursor)
            return cursor

        def execute(self, sql: str, *parameters: Any) -> Any:
            return self.cursor().execute(sql, *parameters)

        def executemany(self, sql: str, *parameters: Any) -> Any:
            return self.cursor().executemany(sql, *parameters)

        def executescript(self, sql: str) -> Any:
            return self.cursor().executescript(sql)

        def __exit__(self, kind: Any, *reason: Any) -> Any:
            if self.ours or isinstance(self, Guard):
                return super().__exit__(kind, *reason)
            if kind is None:
                self.commit()
            else:
                self.rollback()
            return False

        def close(self) -> None:
            _close_cursors(self)
            if self.scene is None or not (self.scene.recording.dead or self.scene.recording.over):
                super().close()  # a dead process cannot close connections; the explorer ends them

        def commit(self) -> None:
            if self.in_transaction:
                _run_user_statement(self, "commit", super().commit)
            else:
                super().commit()

        def rollback(self) -> None:
            if self.in_transaction:
                _run_user_statement(self, "rollback", super().rollback)
            else:
                super().rollback()

    return RecordingSqliteDriver


# Statements of bothends


class _SqliteFaultMixin(BaseFaultyConnection):
    def lost(self) -> Exception:
        return broken_sqlite(lost=True)

    def is_idle(self, text: str) -> bool:
        """Returns whether a statement only flushes to disk. That takes milliseconds, and matters only for a crash of the
        machine, which is not explored."""
        return text.startswith("pragma synchronous")


class FaultySqliteConnection(_SqliteFaultMixin, FaultyConnection):
    def saying(self, ours: bool) -> None:
        self.driver.ours = ours

    def close(self) -> None:
        if self.closed:
            return
        self.closed = True
        driver = self.driver
        _close_cursors(driver)
        if isinstance(driver, GuardedSqliteConnection):
            driver.phase = ConnectionGuardPhase.FREE
            driver.set_authorizer(None)
        sqlite3.Connection.rollback(driver)


class FaultyAiosqliteConnection(_SqliteFaultMixin, AsyncFaultyConnection):
    ended = False
    """Whether the driver's connection is closed and its thread has ended."""

    def __init__(self, inner: Any, scene: DbSimulationStateProtocol) -> None:
        super().__init__(inner, scene)
        self.underneath = inner.driver._conn
        """The connection below aiosqlite. aiosqlite drops its reference when it is told to close, even if closing fails."""

    def saying(self, ours: bool) -> None:
        self.underneath.ours = ours

    async def lose(self) -> None:
        """Simulates a lost connection by rolling back. The caller finds out at its next statement."""
        self.closed = True
        await self.inner.rollback()

    async def close(self) -> None:
        self.closed = True
        dead = self._scene.recording.dead or self._scene.recording.over
        if not dead and not self.ended:
            self.ended = True
            await self.inner.close()


class FaultySqliteStore:
    """Wraps the SQLite store ``inner``, so that statements on its connections are recorded and can be hit by faults."""

    def __init__(self, inner: Store, scene: DbSimulationStateProtocol) -> None:
        self._inner = inner
        self._scene = scene
        self._open: list[tuple[str, FaultySqliteConnection | FaultyAiosqliteConnection]] = []

    def end(self, process: str, run_async: Callable[[Coroutine[Any, Any, Any]], Any]) -> None:
        """Ends the connections of a dead process, so that the database rolls back."""
        ended = [connection for name, connection in self._open if name == process]
        self._open = [(name, connection) for name, connection in self._open if name != process]
        for connection in ended:
            if isinstance(connection, FaultySqliteConnection):
                connection.close()
                sqlite3.Connection.close(connection.driver)
            elif not connection.ended:
                connection.underneath.phase = ConnectionGuardPhase.FREE
                with contextlib.suppress(ValueError):  # aiosqlite has dropped its reference
                    run_async(connection.inner.close())
                _close_cursors(connection.underneath)
                sqlite3.Connection.close(connection.underneath)

    def __getattr__(self, group: str) -> Any:
        return getattr(self._inner, group)

    def connect(self, *, name: str = "bothends", factory: type[Any] | None = None) -> Connection:
        base: Any = factory or sqlite3.Connection
        inner: Any = self._inner.connect(name=name, factory=recording_sqlite_class(base))
        inner.turns = None  # The pauses between writers' turns would depend on earlier runs.
        self._prepare(inner.driver)
        return self._kept(FaultySqliteConnection(inner, self._scene))

    async def connect_async(self, *, name: str = "bothends", factory: type[Any] | None = None) -> AsyncConnection:
        base: Any = factory or sqlite3.Connection
        inner: Any = await self._inner.connect_async(name=name, factory=recording_sqlite_class(base))
        driver = inner.driver
        inner.turns = None
        await driver._execute(self._prepare, driver._conn)  # runs in aiosqlite's thread
        return self._kept(FaultyAiosqliteConnection(inner, self._scene))

    def _kept[C: FaultySqliteConnection | FaultyAiosqliteConnection](self, connection: C) -> C:
        self._open.append((self._scene.recording.process, connection))
        return connection

    def _prepare(self, driver: Any) -> None:
        sqlite3.Connection.execute(driver, "pragma synchronous = off")
        without_waiting(driver)
        install_sqlite_clock(driver, self._scene.clock)
        driver.scene = self._scene
