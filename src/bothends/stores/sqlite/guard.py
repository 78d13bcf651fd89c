"""Protects the worker's transaction on SQLite's connections, and ends it for a handler that is stuck."""

from __future__ import annotations

import asyncio
import sqlite3
import threading
from contextlib import suppress
from functools import lru_cache
from typing import Any
from weakref import WeakSet

from bothends.errors import StoreUnavailable
from bothends.stores.caller_transaction import SqliteExecutor
from bothends.stores.connection import DriverTransactionState
from bothends.stores.guard import ConnectionGuardPhase, Guard, refusal
from bothends.stores.steps import Sql, run

_INTERRUPTED_S = 1.0
"""Seconds to wait for the end of a statement that was interrupted. Python code within it may be stuck."""
_INTERRUPT_EVERY_S = 0.05
"""Seconds between repeated interruptions, which are needed because one misses a statement that has not begun yet."""
_READ_ONLY_PRAGMAS = frozenset(
    {
        "foreign_key_check",
        "foreign_key_list",
        "index_info",
        "index_list",
        "index_xinfo",
        "integrity_check",
        "quick_check",
        "table_info",
        "table_list",
        "table_xinfo",
    }
)
"""Pragmas that have an argument but change nothing."""
_SAVEPOINT = "savepoint bothends_call"
_ROLLBACK_TO_SAVEPOINT = f"rollback to {_SAVEPOINT}"


def _read_only(name: str) -> property:
    """Returns a property that makes an attribute of SQLite's connections read-only, because changing it would commit, or begin
    transactions that are never ended."""
    plain: Any = getattr(sqlite3.Connection, name)

    def change(connection: GuardedSqliteConnection, value: Any) -> None:
        connection.refuse(f"set {name}")
        if value != getattr(connection, name):  # recipes in SQLAlchemy's documentation set the value that is set already
            raise refusal(f"set {name}")

    return property(plain.__get__, change)


class GuardedSqliteConnection(Guard, sqlite3.Connection):
    """A ``sqlite3.Connection`` that keeps handlers from ending the worker's transaction. aiosqlite's connections wrap one."""

    _attribute_names = ("row_factory", "text_factory")
    isolation_level = _read_only("isolation_level")
    autocommit = _read_only("autocommit")

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.results: WeakSet[sqlite3.Cursor] = WeakSet()
        """Cursors that may have unread rows. They must be closed when the transaction ends: else each later
        write or COMMIT fails as if the file were locked."""
        self.statement_lock = threading.RLock()
        """Locked from the check of a statement until it has run, and while rows are read."""
        self._cut_lock = threading.RLock()
        """Stops the owner from closing the connection while another thread aborts it with ``cut``."""
        self._cut = False
        self._wrapper: Any = None
        """aiosqlite's connection, if handlers get that."""
        self._was_open = False
        self._wrapper_calls = 0
        """The calls that aiosqlite's thread has not finished."""
        self._has_savepoint = False

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open. While another thread runs a statement, this is the state from before that statement.

        SQLite 3.54 answers only when the statement has ended, and Python waits for that with the GIL held. No timeout could
        then interrupt the statement, and one that calls Python would hang.
        """
        if self.statement_lock.acquire(blocking=False):
            try:
                self._was_open = super().in_transaction
            finally:
                self.statement_lock.release()
        return self._was_open

    def remember_settings(self, driver: Any, *arguments: Any, **options: Any) -> None:
        """Remembers the connection's settings. If ``driver`` is an aiosqlite connection, also wraps it to check each call in
        the calling task, whose context aiosqlite's thread cannot see."""
        super().remember_settings(driver, *arguments, **options)
        if driver is self:
            return
        self._wrapper = driver
        execute = self._execute_unchecked = driver._execute

        async def checked(*arguments: Any, **options: Any) -> Any:
            self.check_caller()
            self._wrapper_calls += 1
            try:
                return await execute(*arguments, **options)
            except asyncio.CancelledError as error:
                await self.wait_until_idle()
                self.raised = error
                raise
            finally:
                self._wrapper_calls -= 1

        driver._execute = checked

    def is_busy(self) -> bool:
        """Returns whether aiosqlite's thread has unfinished calls. The phase must not change then: setting an authorizer waits
        for the running statement with the GIL held, so the process would hang if that statement calls Python."""
        return self._wrapper_calls > 0

    async def wait_until_idle(self) -> None:
        """Waits until aiosqlite's thread has finished its statements, which it continues even if their caller was cancelled or
        left behind. An interruption can roll the transaction back, so a statement is only interrupted once the run is
        ``overdue``."""
        execute = self._execute_unchecked
        ended = asyncio.ensure_future(execute(lambda: None))
        interrupted = False
        while not ended.done():
            overdue = self.overdue()
            with suppress(sqlite3.ProgrammingError):  # the cancelled call has closed the connection
                if overdue and self.in_transaction:
                    self.interrupt()
                    interrupted = True
            try:
                await asyncio.wait([ended], timeout=_INTERRUPT_EVERY_S)
            except asyncio.CancelledError:
                if overdue:  # else the caller raises the first cancellation for both
                    raise
        if interrupted:
            await execute(self._close_results)  # while one has unread rows, the interruption lasts

    def state(self) -> DriverTransactionState:
        return DriverTransactionState.OPEN if self.in_transaction else DriverTransactionState.ENDED

    def is_dropped_by_wrapper(self) -> bool:
        return self._wrapper is not None and self._wrapper._connection is None

    def discard(self) -> None:
        if self._wrapper is not None:  # aiosqlite forgets its connection even if closing it was refused
            self.close()

    def write(self) -> None:
        """Writes the buffered emitted events synchronously, since aiosqlite's thread, which calls this, cannot await a
        coroutine."""
        run(self._write_emitted_events(), SqliteExecutor(self))

    def cut(self) -> None:
        """Aborts a stuck handler's transaction from another thread, by rolling back and closing the connection; SQLite has no
        server that could do it. All further statements are refused first, since a write after the rollback would be committed
        at once."""
        with self._cut_lock, suppress(sqlite3.ProgrammingError):  # the owner has closed it
            self._cut = True
            self.interrupt()
            if not self.statement_lock.acquire(timeout=_INTERRUPTED_S):
                return  # a rollback would hang and closing would crash; the owner closes it when the statement has failed
            try:
                self._close_results()  # while one has unread rows, the interruption lasts and would hit the rollback
                self.move(ConnectionGuardPhase.FREE)
                self.rollback()
                self.close()
            finally:
                self.statement_lock.release()

    def close(self) -> None:
        with self._cut_lock:
            super().close()

    def _close_results(self) -> None:
        for cursor in list(self.results):
            cursor.close()

    def move(self, to: ConnectionGuardPhase) -> None:
        # An authorizer is asked when a statement is prepared, and setting one makes every statement be prepared again.
        before = self.guarded
        super().move(to)
        if self.guarded != before:
            self._has_savepoint = False
            if self.rolled_back:  # removing an authorizer alone would leave a cached ROLLBACK without effect
                super().set_authorizer(lambda *_: sqlite3.SQLITE_OK)
            super().set_authorizer(None if before else self._authorize)

    def request_savepoint(self) -> None:
        """Makes the savepoint at once. That costs no round trip, and a blob or a ``sqlite3.Cursor(connection)`` can write
        without passing ``check_statement``. It replaces the previous call's, so that a rollback cannot lead to that one."""
        self.statement_count += 1
        had_savepoint, self._has_savepoint = self._has_savepoint, False
        with self.statement_lock, suppress(sqlite3.Error):  # without a savepoint, a failure rolls back the whole transaction
            self._close_results()  # SQLite refuses while an earlier handler's RETURNING has unread rows
            cursor = sqlite3.Cursor(self)
            if had_savepoint:
                with suppress(sqlite3.OperationalError):  # a handler has released it, together with an older one
                    cursor.execute(f"release {_SAVEPOINT}")
            cursor.execute(_SAVEPOINT)
            self._has_savepoint = True

    def build_rollback_to_savepoint(self) -> Sql | None:
        return Sql(_ROLLBACK_TO_SAVEPOINT, rows=False) if self._has_savepoint and self.in_transaction else None

    def set_authorizer(self, *_: Any, **__: Any) -> None:
        self.refuse("called set_authorizer()")

    def _authorize(self, action: int, name: str | None, value: str | None, *_: str | None) -> int:
        if action == sqlite3.SQLITE_TRANSACTION:
            if name == "ROLLBACK":
                self.rolled_back = True
                return sqlite3.SQLITE_IGNORE  # the statement succeeds and does nothing
            self.tried_commit_or_close = True
            return sqlite3.SQLITE_DENY
        if action == sqlite3.SQLITE_PRAGMA:
            self.changed_settings = self.changed_settings or (value is not None and name not in _READ_ONLY_PRAGMAS)
        elif action in (sqlite3.SQLITE_ATTACH, sqlite3.SQLITE_CREATE_TEMP_TABLE):
            self.changed_settings = True
        return sqlite3.SQLITE_OK

    def refuse_if_cut(self) -> None:
        """Raises StoreUnavailable if ``cut`` has aborted this connection, as other stores' guards do, instead of the driver's
        error about a closed database. The caller must hold the ``statement_lock``."""
        if self._cut:
            raise StoreUnavailable("the worker has abandoned the connection")

    def check_statement(self, text: str) -> None:
        self.refuse_if_cut()
        self.admit()
        is_open = self.in_transaction  # in every phase, since other threads get this answer during the statement
        if self.phase is ConnectionGuardPhase.HANDLER:
            if not is_open:
                self.refuse_after_the_end()
            if self.must_write(text):
                self.write()
        elif text in ("commit", "rollback", _ROLLBACK_TO_SAVEPOINT):
            self._close_results()

    def execute(self, sql: str, *parameters: Any) -> Any:
        return self.cursor().execute(sql, *parameters)

    def executemany(self, sql: str, *parameters: Any) -> Any:
        return self.cursor().executemany(sql, *parameters)

    def executescript(self, sql: str) -> Any:
        return self.cursor().executescript(sql)

    def cursor(self, factory: Any = sqlite3.Cursor) -> Any:
        with self.statement_lock:
            self.refuse_if_cut()
            return super().cursor(_create_checked_cursor_class(factory) if isinstance(factory, type) else factory)

    def __exit__(self, *reason: Any) -> Any:
        if reason[0] is None:  # `with connection:` commits, or rolls back for an error
            self.refuse("left `with connection:`")
        return super().__exit__(*reason)


@lru_cache(maxsize=64)
def _create_checked_cursor_class(base: Any) -> type[sqlite3.Cursor]:
    """Returns a subclass of the cursor class ``base`` whose statements the guarded connection checks first."""

    class GuardedSqliteCursor(base):  # type: ignore[misc]
        def _checked(self, send: Any, sql: str, *arguments: Any) -> Any:
            self.connection.check_statement(sql)
            try:
                return send(sql, *arguments)
            except sqlite3.Error as error:
                self.connection.raised = error
                raise

        def execute(self, sql: str, *parameters: Any) -> Any:
            with self.connection.statement_lock:
                done = self._checked(super().execute, sql, *parameters)
                if self.description:
                    self.connection.results.add(self)
            return done

        def executemany(self, sql: str, rows: Any) -> Any:
            rows = list(rows)  # a generator that hangs inside the statement would leave the file locked
            with self.connection.statement_lock:
                return self._checked(super().executemany, sql, rows)

        def executescript(self, sql: str) -> Any:
            with self.connection.statement_lock:
                return self._checked(super().executescript, sql)

        def __next__(self) -> Any:
            with self.connection.statement_lock:
                self.connection.refuse_if_cut()
                return super().__next__()

        def fetchone(self) -> Any:
            with self.connection.statement_lock:
                self.connection.refuse_if_cut()
                return super().fetchone()

        def fetchmany(self, *arguments: Any, **options: Any) -> Any:
            with self.connection.statement_lock:
                self.connection.refuse_if_cut()
                return super().fetchmany(*arguments, **options)

        def fetchall(self) -> Any:
            with self.connection.statement_lock:
                self.connection.refuse_if_cut()
                return super().fetchall()

        def close(self) -> None:
            with self.connection.statement_lock:
                try:
                    super().close()
                except sqlite3.ProgrammingError:
                    if not self.connection._cut:  # else it was closed with its connection
                        raise

    return GuardedSqliteCursor
