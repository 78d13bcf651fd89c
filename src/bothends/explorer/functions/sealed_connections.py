"""Blocks every connection that was open before the check, since it leads to the user's own database.

Those that the check can reach are replaced (``connection_holders.py``). This module is for the rest, wherever they are kept.
"""

from __future__ import annotations

import contextlib
import gc
import sqlite3
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, NoReturn

from bothends.errors import ConfigError
from bothends.explorer.databases.sqlite.drivers import recording_sqlite_class
from bothends.explorer.functions.sources import has_class
from bothends.stores.guard import Guard
from bothends.testing.guard import OutsideRefused
from bothends.testing.patches import replacing

_ASKED = ("database_list", "foreign_keys")
"""The pragmas that the check itself reads."""
_METHODS = {
    ("psycopg", "Connection"): ("wait",),
    ("psycopg", "AsyncConnection"): ("wait",),
    ("aiosqlite", "Connection"): ("_execute",),
    ("sqlalchemy.engine", "Connection"): ("_execute_context", "_commit_impl", "_rollback_impl"),
    ("sqlalchemy.pool.base", "_ConnectionFairy"): ("cursor", "close", "__getattr__"),
}
"""The methods through which each class of connections sends everything."""


class PreexistingConnectionBlocker:
    """Finds the database connections that are open now, so that ``refusing`` can block their use during the check.

    Raises ConfigError for those that cannot be blocked: a psycopg2 connection that SQLAlchemy does not hold, and an SQLite
    connection of another thread.
    """

    def __init__(self) -> None:
        objects = gc.get_objects()
        self._sqlite = [
            instance
            for instance in objects
            if issubclass(type(instance), sqlite3.Connection) and not isinstance(instance, Guard)
        ]
        self._others = {
            id(instance): instance
            for instance in objects
            if type(instance).__name__.endswith(("Connection", "ConnectionFairy"))
        }
        pooled = {id(record.dbapi_connection) for record in objects if type(record).__name__ == "_ConnectionRecord"}
        unwatched = (
            instance
            for instance in objects
            if has_class(instance, "psycopg2.extensions", "connection") and id(instance) not in pooled
        )
        if any(not connection.closed for connection in unwatched):
            raise ConfigError(
                "a connection of psycopg2 is open, and the check could not keep it from changing your database; connect with "
                "psycopg 3 or through SQLAlchemy"
            )
        wrapped = {id(instance._connection) for instance in objects if has_class(instance, "aiosqlite", "Connection")}
        if thread := next(
            (name for connection in self._sqlite if id(connection) not in wrapped and (name := _other_thread(connection))), None
        ):
            raise ConfigError(
                f"the thread {thread} has an SQLite connection open, and the check could not keep it from changing your "
                f"database; close it first, or open it with check_same_thread=False"
            )

    @contextmanager
    def refusing(self, refuse: Callable[[], NoReturn]) -> Iterator[None]:
        def authorize(action: int, name: str | None, value: str | None, *_: Any) -> int:
            if not (action == sqlite3.SQLITE_PRAGMA and name in _ASKED and value is None):
                # The guard has recorded the refusal, and SQLite raises its own error.
                with contextlib.suppress(OutsideRefused):
                    refuse()
                return sqlite3.SQLITE_DENY
            return sqlite3.SQLITE_OK

        def asking(original: Any) -> Any:
            return lambda connection, *arguments, **options: (
                refuse() if id(connection) in self._others else original(connection, *arguments, **options)
            )

        def backup(source: sqlite3.Connection, target: sqlite3.Connection, **options: Any) -> None:
            if target in self._sqlite:  # SQLite asks neither its authorizer nor its query_only
                refuse()
            sqlite3.Connection.backup(source, target, **options)

        with replacing() as put, ExitStack() as stack:
            put(recording_sqlite_class(sqlite3.Connection), "backup", backup)
            for (module, name), methods in _METHODS.items():
                for method in methods if (cls := getattr(sys.modules.get(module), name, None)) is not None else ():
                    put(cls, method, asking(getattr(cls, method)))
            for connection in self._sqlite:
                with contextlib.suppress(sqlite3.ProgrammingError):  # it is closed, or only its own thread can use it
                    stack.callback(_release, connection, _set_query_only(connection, 1))  # blobopen asks no authorizer
                    connection.set_authorizer(authorize)
            yield


def _other_thread(connection: sqlite3.Connection) -> str | None:
    """Returns the name of the live thread to which an open SQLite ``connection`` is restricted, or None if this thread may use
    it."""
    try:
        connection.total_changes  # noqa: B018  (raises if it is closed)
        connection.getlimit(sqlite3.SQLITE_LIMIT_LENGTH)
    except sqlite3.ProgrammingError as error:
        return next(
            (thread.name for thread in threading.enumerate() if f"created in thread id {thread.ident} " in str(error)), None
        )
    return None


def _set_query_only(connection: sqlite3.Connection, value: int) -> int:
    """Removes the connection's authorizer, sets ``pragma query_only`` to ``value``, and returns its former value."""
    connection.set_authorizer(None)
    cursor = sqlite3.Cursor(connection)
    former: int = cursor.execute("pragma query_only").fetchall()[0][0]
    cursor.execute(f"pragma query_only = {value}")
    return former


def _release(connection: sqlite3.Connection, query_only: int) -> None:
    with contextlib.suppress(sqlite3.ProgrammingError):  # the code has closed it
        _set_query_only(connection, query_only)
