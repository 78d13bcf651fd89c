"""Finds the database that the user's code connects to, and reads it as the code would see it."""

from __future__ import annotations

import gc
import importlib.util
import os
import sqlite3
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any
from urllib.parse import quote, urlencode

from bothends.explorer.databases.snapshots import UserDbCloneScript
from bothends.explorer.databases.sqlite.database import read as read_sqlite
from bothends.testing.clients import PSYCOPG_OPTIONS, places, replace_connect
from bothends.testing.guard import sqlite_file
from bothends.testing.patches import replacing


def has_class(value: object, module: str, name: str) -> bool:
    """Returns whether ``value`` is an instance of ``module.name``, without importing that module or evaluating a lazy
    object."""
    cls = getattr(sys.modules.get(module), name, None)
    return cls is not None and issubclass(type(value), cls)


class UserDatabaseFinder:
    """Detects which database the user's code connects to, and copies it. A database is identified by its SQLite path or URI, or
    its PostgreSQL URL."""

    def __init__(self) -> None:
        self.used: str | None = None
        """The database to which the code has connected first."""
        self.open: dict[str, Any] = {}
        """An open connection to each in-memory SQLite database, by name."""
        self.drivers: dict[str | None, str] = {}
        """Drivers that psycopg replaces, by the name of their database."""

    @property
    def is_postgresql(self) -> bool:
        return self.used is not None and self.used.startswith("postgresql:")

    def name_of(self, connection: Any) -> str | None:
        """Returns the database of a driver's connection, or None if this thread cannot use that connection."""
        if not isinstance(connection, sqlite3.Connection):
            if connection is None or connection.closed:
                return None
            return _url(connection.info.dsn, password=connection.info.password)
        try:
            cursor = sqlite3.Cursor(connection)
            cursor.row_factory = None
            path = cursor.execute("pragma database_list").fetchall()[0][2]
        except sqlite3.Error:  # it is closed, or belongs to another thread
            return None
        if path:
            return os.path.realpath(os.fsdecode(path))
        name = next((name for name, known in self.open.items() if known is connection), f"bothends-memory-{id(connection)}")
        self.open[name] = connection
        return name

    @contextmanager
    def watched(self, scratch: str, takes_part: Callable[[], bool], stop: Callable[[], Any]) -> Iterator[None]:
        """Intercepts new connections within the block. When the code connects to a database other than ``scratch``, the first
        such database is recorded and ``stop`` is called instead."""
        original: Any = sqlite3.connect

        def found(name: str) -> None:
            if takes_part():
                self.used = self.used or name
                stop()

        def connect(database: Any, *arguments: Any, **options: Any) -> Any:
            name = os.fsdecode(database)
            if name in self.open or "mode=memory" in name:
                found(name)
            elif (path := sqlite_file(name)) not in ("", ":memory:") and os.path.realpath(path) != os.path.realpath(scratch):
                found(os.path.realpath(path))
            return original(database, *arguments, **options)

        def asking(original: Any) -> Any:
            def connect(cls: Any, conninfo: str = "", **options: Any) -> Any:
                found(_url(conninfo, **{name: value for name, value in options.items() if name not in PSYCOPG_OPTIONS}))
                return original(cls, conninfo, **options)

            return connect

        with replacing() as put:
            put(sqlite3, "connect", connect)
            put(sqlite3.dbapi2, "connect", connect)
            if importlib.util.find_spec("psycopg") is not None:
                import psycopg

                replace_connect({psycopg.Connection: asking, psycopg.AsyncConnection: asking}, put)
            yield

    def _connections(self) -> list[Any]:
        """Returns the open connections to the database that is used."""
        driver = "psycopg" if self.is_postgresql else "sqlite3"
        connections = (instance for instance in gc.get_objects() if has_class(instance, driver, "Connection"))
        return [connection for connection in connections if _is_same(self.name_of(connection), self.used)]

    def read(self, schemas: frozenset[str]) -> UserDbCloneScript:
        """Reads the database, with the rows that an open transaction has written, as a test's fixture does. The tables of
        bothends (in ``schemas``) are left out. Raises ConfigError and StoreUnavailable."""
        name = self.used
        assert name is not None
        if self.is_postgresql:
            from bothends.explorer.databases.postgresql.snapshots import has_written, read

            writers = list(filter(has_written, self._connections()))
            snapshot = read(writers[0] if writers else name, schemas)
        else:
            # SQLite has one writer at most, but Python cannot ask which. It is one of those that have ever changed a row.
            active = [connection for connection in self._connections() if connection.in_transaction or name in self.open]
            changing = [connection for connection in active if connection.in_transaction and connection.total_changes]
            writers = changing or active[:1]
            snapshot = read_sqlite(writers[0]) if writers else _read_file(name)
        if len(writers) > 1:
            snapshot.left_out.append(f"the changes of all but one of {len(writers)} open transactions (commit them first)")
        return snapshot


def _read_file(name: str) -> UserDbCloneScript:
    is_in_memory = "mode=memory" in name
    if not (is_in_memory or os.path.exists(name)):
        return UserDbCloneScript()
    with closing(sqlite3.connect(name if is_in_memory else f"file:{quote(name)}?mode=ro", uri=True)) as connection:
        connection.execute("begin")  # all tables as of one moment
        return read_sqlite(connection)


def _is_same(first: str | None, second: str | None) -> bool:
    if first is None or second is None or not first.startswith("postgresql:"):
        return first == second
    return places(first) == places(second)


def _url(conninfo: str, **options: Any) -> str:
    """Returns the URL for the arguments of psycopg's ``connect``."""
    from psycopg.conninfo import conninfo_to_dict

    params = {name: str(value) for name, value in conninfo_to_dict(conninfo, **options).items() if value not in (None, "")}
    user = quote(params.pop("user", ""), safe="")
    password = quote(params.pop("password", ""), safe="")
    name = params.pop("dbname", None) or os.environ.get("PGDATABASE") or user
    place = ""
    if not set(params.get("host", "/")) & set("/,:"):
        place = params.pop("host") + (f":{params.pop('port')}" if "port" in params else "")
    login = f"{user}:{password}@" if password else f"{user}@" if user else ""
    query = urlencode(params, quote_via=quote)
    return f"postgresql://{login}{place}/{quote(name, safe='')}" + (f"?{query}" if query else "")
