"""Protects the worker's transaction: handlers get connections that refuse to end it, and that notice what else a handler
changes.

While ``guarded``, ``commit`` and ``close`` raise before they act. ``rollback`` does nothing and is remembered, since
SQLAlchemy calls it when a flush has failed, and handlers call it before they raise an error. The worker rolls back
itself. A COMMIT or ROLLBACK written as SQL is noticed in another way: on SQLite an authorizer sees each statement, on
PostgreSQL a deferred trigger and the transaction's id show it.

Emitted events are kept, and written with one statement at the transaction's end. They are written earlier before a
statement that may begin or end a savepoint, so that its rollback takes back its own events; and before a statement that
adds an event itself, so that events keep their order. Settings that a handler changes are reset after its run.
"""

from __future__ import annotations

import os
import re
import sqlite3
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from operator import attrgetter
from typing import TYPE_CHECKING, Any, NoReturn
from weakref import WeakSet

from bothends.contexts import RUNNING
from bothends.errors import EffectNotAllowed, HandlerEndedTransaction, StoreUnavailable

if TYPE_CHECKING:
    from bothends.codecs.outbox_rows import OutboxRow

__all__ = ["Guard", "GuardedSqlite", "flushes", "guard_of", "guarded_class"]

_FLUSHES = re.compile(r"\b(savepoint|release|rollback)\b|outbox|pg_logical_emit_message", re.I)
_READ_CHARS = 2_000
"""Longer statements are not searched for savepoints and events. They are treated as if they had some."""
_INTERRUPTED_S = 1.0
"""Seconds to wait for the end of a statement that was interrupted. Python code within it may be stuck."""
_QUESTIONS = frozenset({
    "foreign_key_check", "foreign_key_list", "index_info", "index_list", "index_xinfo", "integrity_check", "quick_check",
    "table_info", "table_list", "table_xinfo",
})
"""Pragmas that have an argument but change nothing."""


def _refusal(what: str) -> HandlerEndedTransaction:
    return HandlerEndedTransaction(
        f"a handler {what} on the worker's connection: the worker commits after the handler has returned, together "
        f"with the inbox row; remove that (raise an error to roll back; a savepoint is fine)"
    )


@lru_cache(maxsize=4096)
def flushes(text: str) -> bool:
    """Returns whether a statement may begin or end a savepoint, or add an event."""
    return _FLUSHES.search(text) is not None


class Guard:
    """Base of the guarded connections. ``tripped`` and ``rolled_back`` stay True until the next ``guard(True)``."""

    guarded: bool = False
    tripped: bool = False
    rolled_back: bool = False
    """The handler, or SQLAlchemy for it, has asked for a rollback: nothing of this transaction may be committed."""
    watching: bool = False
    """Whether a handler runs in a transaction."""
    occupied: bool = False
    """A handler has created something that stays in the session after the transaction: a lock, a prepared statement, a
    cursor."""
    outside: bool = False
    """An ``effects=True`` handler runs and has not called ``ctx.begin()``. A statement of its own would be committed at
    once."""
    altered: bool = False
    """Whether a handler has changed a setting of the session or the transaction, or left an object in it."""
    emitted: list[OutboxRow]
    """Events that the handlers of this transaction have emitted and that are not written yet."""
    write: Callable[[], Any]
    """Writes the emitted events. A coroutine function on an asynchronous connection to PostgreSQL."""
    contended: BaseException | None = None
    """The latest error with which a statement of the running handler lost against another transaction."""
    unwritten: BaseException | None = None
    """Why emitted events or pipelined writes have failed. The run has failed then, even if the handler caught the error."""
    pipelining: bool = False
    """Whether writes of the running handler may wait in the pipeline."""
    _own: int = 0
    _process: int | None = None
    _names: tuple[str, ...] = ()
    """Attributes that a handler may change. They are reset after its run."""
    _values: tuple[Any, ...] = ()

    def keep(self, write: Callable[[], Any]) -> None:
        """Remembers the connection's settings. Must be called once the connection is as each handler should find it."""
        self.emitted, self.write, self._process = [], write, os.getpid()
        self._read = attrgetter(*self._names)
        self._values = self._read(self)

    def take(self) -> list[OutboxRow]:
        """Returns the events that are to be written now."""
        count = len(self.emitted)  # aiosqlite's thread may take events while the event loop's thread adds some
        taken = self.emitted[:count]
        del self.emitted[:count]
        return taken

    def send_pipeline(self) -> Any:
        """Sends the writes that wait, or returns a coroutine that does. Only PostgreSQL has any."""

    def drop_pipeline(self) -> None:
        """Forgets the writes that wait. Their transaction must be rolled back."""

    def put_back(self) -> None:
        """Resets the driver's own settings after a handler's run."""
        self.watching = self.pipelining = False
        if self._read(self) != self._values:
            for name, value in zip(self._names, self._values, strict=True):
                setattr(self, name, value)

    def guard(self, on: bool) -> None:
        if on and not self.guarded:
            self.tripped = self.rolled_back = False
        self.guarded = self.watching = on
        self.contended = None

    def stay(self) -> None:
        """Raises RuntimeError in a process that a handler has forked, since the connection belongs to the parent. Raises
        EffectNotAllowed in a task that has outlived its handler."""
        if (run := RUNNING.get()) is not None and run.over:
            raise EffectNotAllowed(
                "a task uses the worker's connection after the handler has returned or failed: use asyncio.TaskGroup, which "
                "ends its tasks, instead of gather or create_task")
        if self._process is not None and self._process != os.getpid():
            raise RuntimeError("a process that a handler has forked uses the worker's connection: open one of its own there")

    @contextmanager
    def own(self) -> Iterator[None]:
        """Surrounds statements that are allowed while ``outside`` is set: the worker's own, and the handler's within
        ``ctx.reading()``."""
        self._own += 1
        try:
            yield
        finally:
            self._own -= 1

    def admit(self) -> None:
        """Checks whether a statement is allowed. Must be called before each one. Raises EffectNotAllowed if no
        transaction is open for it."""
        self.stay()
        if self.outside and not self._own:
            raise EffectNotAllowed(
                "an effects=True handler uses the worker's connection outside of a transaction, where a retry would repeat "
                "what it writes: call ctx.begin() first (ctx.reading() gives the connection for its block only)"
            )

    def refuse_after_the_end(self) -> NoReturn:
        """Refuses a statement of a handler whose transaction has ended, since it would be committed at once."""
        raise HandlerEndedTransaction(
            "the handler went on after a statement had ended the worker's transaction (ROLLBACK, ON CONFLICT ROLLBACK, "
            "RAISE(ROLLBACK)): use a savepoint, or let the error out")

    def refuse(self, what: str) -> None:
        self.stay()
        if self.guarded:
            self.tripped = True
            raise _refusal(what)

    def commit(self) -> Any:
        self.refuse("called commit()")
        return super().commit()  # type: ignore[misc]

    def close(self) -> Any:
        self.refuse("called close()")
        return super().close()  # type: ignore[misc]

    def holds_back(self) -> bool:
        """Returns whether a rollback is left to the worker, and remembers that the handler asked for it."""
        self.stay()
        self.rolled_back = self.rolled_back or self.guarded
        return self.guarded

    def must_write(self, text: str | None) -> bool:
        """Returns whether emitted events must be written before this statement of a handler. ``text`` is None if it is
        not known."""
        return bool(self.emitted) and (text is None or len(text) > _READ_CHARS or flushes(text))


def _read_only(name: str) -> property:
    """Makes an attribute of SQLite's connections read-only, because changing it commits, or begins transactions that are
    never ended."""
    plain: Any = getattr(sqlite3.Connection, name)

    def change(connection: GuardedSqlite, value: Any) -> None:
        connection.refuse(f"set {name}")
        if value != getattr(connection, name):  # recipes in SQLAlchemy's documentation set the value that is set already
            raise _refusal(f"set {name}")

    return property(plain.__get__, change)


class GuardedSqlite(Guard, sqlite3.Connection):
    """A guarded ``sqlite3.Connection``. aiosqlite's connections wrap one."""

    _names = ("row_factory", "text_factory")
    isolation_level = _read_only("isolation_level")
    if hasattr(sqlite3.Connection, "autocommit"):  # from Python 3.12 on
        autocommit = _read_only("autocommit")

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.results: WeakSet[sqlite3.Cursor] = WeakSet()
        """Cursors that may have unread rows. They must be closed when the transaction ends: else each later
        write or COMMIT fails as if the file were locked."""
        self.turn = threading.RLock()
        """Held from the check of a statement until it has run, and while rows are read."""
        self._cut = False

    def cut(self) -> bool:
        """Refuses all further statements, and ends one that has been allowed. Another thread must call this before it rolls
        back, since a write after that would be committed at once. Returns False if a statement still runs."""
        self._cut = True
        with suppress(sqlite3.Error):  # it is closed already
            self.interrupt()
        if not self.turn.acquire(timeout=_INTERRUPTED_S):
            return False
        try:
            with suppress(sqlite3.Error):
                self._close_results()  # while one has unread rows, the interruption lasts and would hit the rollback
        finally:
            self.turn.release()
        return True

    def _close_results(self) -> None:
        for cursor in list(self.results):
            cursor.close()

    def watch_tasks(self, driver: Any) -> None:
        """Checks each call of aiosqlite's connection ``driver`` in the caller's task, which aiosqlite's thread cannot see."""
        execute = driver._execute

        def checked(*arguments: Any, **options: Any) -> Any:
            self.stay()
            return execute(*arguments, **options)

        driver._execute = checked

    def guard(self, on: bool) -> None:
        # An authorizer is asked when a statement is prepared, and setting one makes every statement be prepared again.
        if on != self.guarded:
            super().guard(on)
            if self.rolled_back:  # removing an authorizer alone would leave a cached ROLLBACK without effect
                super().set_authorizer(lambda *_: sqlite3.SQLITE_OK)
            super().set_authorizer(self._authorize if on else None)
        self.watching = on

    def set_authorizer(self, *_: Any, **__: Any) -> None:
        self.refuse("called set_authorizer()")

    def _authorize(self, action: int, name: str | None, value: str | None, *_: str | None) -> int:
        if action == sqlite3.SQLITE_TRANSACTION:
            if name == "ROLLBACK":
                self.rolled_back = True
                return sqlite3.SQLITE_IGNORE  # the statement succeeds and does nothing
            self.tripped = True
            return sqlite3.SQLITE_DENY
        if action == sqlite3.SQLITE_PRAGMA:
            self.altered = self.altered or (value is not None and name not in _QUESTIONS)
        elif action in (sqlite3.SQLITE_ATTACH, sqlite3.SQLITE_CREATE_TEMP_TABLE):
            self.altered = True
        return sqlite3.SQLITE_OK

    def before(self, text: str) -> None:
        if self._cut:
            raise StoreUnavailable("the connection was given up")
        self.admit()
        if self.watching:
            if not self.in_transaction:
                self.refuse_after_the_end()
            if self.must_write(text):
                self.write()
        elif text in ("commit", "rollback"):
            self._close_results()

    def execute(self, sql: str, *parameters: Any) -> Any:
        return self.cursor().execute(sql, *parameters)

    def executemany(self, sql: str, *parameters: Any) -> Any:
        return self.cursor().executemany(sql, *parameters)

    def executescript(self, sql: str) -> Any:
        return self.cursor().executescript(sql)

    def cursor(self, factory: Any = sqlite3.Cursor) -> Any:
        return super().cursor(_watched(factory) if isinstance(factory, type) else factory)

    def __exit__(self, *reason: Any) -> Any:
        if reason[0] is None:  # `with connection:` commits, or rolls back for an error
            self.refuse("left `with connection:`")
        return super().__exit__(*reason)


@lru_cache(maxsize=64)
def _watched(base: Any) -> type[sqlite3.Cursor]:
    """Returns a class of cursors whose statements the connection checks first."""

    class Watched(base):  # type: ignore[misc]
        def execute(self, sql: str, *parameters: Any) -> Any:
            with self.connection.turn:
                self.connection.before(sql)
                done = super().execute(sql, *parameters)
                if self.description:
                    self.connection.results.add(self)
            return done

        def executemany(self, sql: str, rows: Any) -> Any:
            rows = list(rows)  # a generator that hangs inside the statement would keep the file locked
            with self.connection.turn:
                self.connection.before(sql)
                return super().executemany(sql, rows)

        def executescript(self, sql: str) -> Any:
            with self.connection.turn:
                self.connection.before(sql)
                return super().executescript(sql)

        def __next__(self) -> Any:
            with self.connection.turn:
                return super().__next__()

        def fetchone(self) -> Any:
            with self.connection.turn:
                return super().fetchone()

        def fetchmany(self, *arguments: Any, **options: Any) -> Any:
            with self.connection.turn:
                return super().fetchmany(*arguments, **options)

        def fetchall(self) -> Any:
            with self.connection.turn:
                return super().fetchall()

    return Watched


def guarded_class(dialect: str, *, is_async: bool) -> type[Any]:
    """Returns the class of the connections that handlers get (``factory=`` of the store)."""
    if dialect == "sqlite":
        return GuardedSqlite
    from bothends.stores.postgresql.guard import GuardedAsyncPsycopg, GuardedPsycopg

    return GuardedAsyncPsycopg if is_async else GuardedPsycopg


def guard_of(driver: Any) -> Guard:
    """Returns the guard of a handler's connection. aiosqlite's connection wraps it."""
    found = driver if isinstance(driver, Guard) else driver._conn
    assert isinstance(found, Guard)
    return found
