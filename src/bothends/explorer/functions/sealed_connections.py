"""Makes every connection that was open before the check refuse, since it leads to the user's own database.

Those that the check can reach are replaced (``holders.py``). This is for the rest, wherever they are kept.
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
from bothends.explorer.databases.sqlite.drivers import probed_sqlite
from bothends.explorer.functions.sources import has_class
from bothends.stores.guard import Guard
from bothends.testing.guard import OutsideRefused
from bothends.testing.patches import replacing

__all__ = ["Sealed"]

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


class Sealed:
    """The connections that are open now. Raises ConfigError for those that nothing can stop: of psycopg2, unless SQLAlchemy
    keeps it, and of SQLite in another thread."""

    def __init__(self) -> None:
        found = gc.get_objects()
        self._sqlite = [one for one in found if issubclass(type(one), sqlite3.Connection) and not isinstance(one, Guard)]
        self._others = {id(one): one for one in found if type(one).__name__.endswith(("Connection", "ConnectionFairy"))}
        pooled = {id(one.dbapi_connection) for one in found if type(one).__name__ == "_ConnectionRecord"}
        unwatched = (one for one in found if has_class(one, "psycopg2.extensions", "connection") and id(one) not in pooled)
        if any(not one.closed for one in unwatched):
            raise ConfigError(
                "a connection of psycopg2 is open, and the check could not keep it from changing your database; connect with "
                "psycopg 3 or through SQLAlchemy"
            )
        lent = {id(one._connection) for one in found if has_class(one, "aiosqlite", "Connection")}
        if thread := next((name for one in self._sqlite if id(one) not in lent and (name := _other_thread(one))), None):
            raise ConfigError(
                f"the thread {thread} has an SQLite connection open, and the check could not keep it from changing your "
                f"database; close it first, or open it with check_same_thread=False"
            )

    @contextmanager
    def refusing(self, refuse: Callable[[], NoReturn]) -> Iterator[None]:
        def authorize(action: int, name: str | None, value: str | None, *_: Any) -> int:
            if not (action == sqlite3.SQLITE_PRAGMA and name in _ASKED and value is None):
                with contextlib.suppress(OutsideRefused):  # it is noted, and SQLite raises its own error
                    refuse()
                return sqlite3.SQLITE_DENY
            return sqlite3.SQLITE_OK

        def asking(plain: Any) -> Any:
            return lambda one, *given, **options: refuse() if id(one) in self._others else plain(one, *given, **options)

        def backup(source: sqlite3.Connection, target: sqlite3.Connection, **options: Any) -> None:
            if target in self._sqlite:  # SQLite asks neither its authorizer nor its query_only
                refuse()
            sqlite3.Connection.backup(source, target, **options)

        with replacing() as put, ExitStack() as stack:
            put(probed_sqlite(sqlite3.Connection), "backup", backup)
            for (module, name), methods in _METHODS.items():
                for method in methods if (kind := getattr(sys.modules.get(module), name, None)) is not None else ():
                    put(kind, method, asking(getattr(kind, method)))
            for connection in self._sqlite:
                with contextlib.suppress(sqlite3.ProgrammingError):  # it is closed, or only its own thread can use it
                    stack.callback(_release, connection, _set_query_only(connection, 1))  # blobopen asks no authorizer
                    connection.set_authorizer(authorize)
            yield


def _other_thread(connection: sqlite3.Connection) -> str | None:
    """Returns the name of the living thread that alone may use an open connection, unless that is this one."""
    try:
        connection.total_changes  # noqa: B018  (raises if it is closed)
        connection.getlimit(sqlite3.SQLITE_LIMIT_LENGTH)
    except sqlite3.ProgrammingError as error:
        return next((one.name for one in threading.enumerate() if f"created in thread id {one.ident} " in str(error)), None)
    return None


def _set_query_only(connection: sqlite3.Connection, value: int) -> int:
    """Removes the authorizer, sets the pragma and returns its former value."""
    connection.set_authorizer(None)
    cursor = sqlite3.Cursor(connection)
    former: int = cursor.execute("pragma query_only").fetchall()[0][0]
    cursor.execute(f"pragma query_only = {value}")
    return former


def _release(connection: sqlite3.Connection, query_only: int) -> None:
    with contextlib.suppress(sqlite3.ProgrammingError):  # the code has closed it
        _set_query_only(connection, query_only)
