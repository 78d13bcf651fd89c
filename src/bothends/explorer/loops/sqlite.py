"""Redirects the SQLite connections of the user's own loop or function to a scratch file, and closes them when its process
ends."""

from __future__ import annotations

import importlib.util
import os
import sqlite3
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from contextvars import copy_context
from typing import Any

from bothends.base.config.resolving import resolve
from bothends.errors import ConfigError
from bothends.explorer.databases.connections import DbSimulationStateProtocol
from bothends.service import Service
from bothends.stores.sqlite.connection import location
from bothends.testing.guard import sqlite_file
from bothends.testing.patches import replacing

_END_S = 1.0


class SqliteRedirector:
    """Redirects connections to the SQLite databases ``names`` to the scratch database ``url``. Raises ConfigError if one of
    those files is already open."""

    def __init__(self, names: Iterable[str], url: str, scene: DbSimulationStateProtocol, open_before: Sequence[str]) -> None:
        self._files = set(map(_path, names))
        self._url = url
        self._scene = scene
        self._records: list[Any] = []
        """SQLAlchemy's records of pooled connections."""
        self._threaded: list[Any] = []
        """Connections of aiosqlite, each of which has a thread."""
        if held := sorted(self._files.intersection(open_before)):
            raise ConfigError(
                f"{held[0]} is open already, so the check would change it; connect in your function, not at import "
                f"(after using an engine at import, call engine.dispose())"
            )

    @contextmanager
    def installed(self) -> Iterator[None]:
        original: Any = sqlite3.connect

        def connect(database: Any, *arguments: Any, **options: Any) -> Any:
            if _path(os.fsdecode(database)) in self._files:
                database, options["uri"] = location(self._url), True
            if len(arguments) < 4:
                options["check_same_thread"] = False  # after a crash, the explorer's thread rolls it back
            connection = original(database, *arguments, **options)
            sqlite3.Connection.execute(connection, "pragma synchronous = off")
            return connection

        with replacing() as put, ExitStack() as stack:
            put(sqlite3, "connect", connect)
            put(sqlite3.dbapi2, "connect", connect)
            if importlib.util.find_spec("aiosqlite") is not None:
                import aiosqlite

                put(aiosqlite, "connect", self._keeping(aiosqlite.connect))
                put(aiosqlite.Connection, "_execute", _with_context(aiosqlite.Connection._execute))
            if "sqlalchemy" in sys.modules:
                from sqlalchemy import event
                from sqlalchemy.pool import Pool

                event.listen(Pool, "connect", self._on_pool)
                stack.callback(event.remove, Pool, "connect", self._on_pool)
            yield

    def _keeping(self, original: Any) -> Any:
        def connect(*arguments: Any, **options: Any) -> Any:
            self._threaded.append(original(*arguments, **options))
            return self._threaded[-1]

        return connect

    def _on_pool(self, _: Any, record: Any) -> None:
        if self._scene.recording.running:  # else the connection is a worker's, or the explorer's
            self._records.append(record)

    def drop(self) -> None:
        """Empties SQLAlchemy's pools, and ends the threads of aiosqlite connections. The connections must have been rolled
        back."""
        while self._records:
            self._records.pop().dbapi_connection = None  # SQLAlchemy connects again at the next use
        while self._threaded:
            connection = self._threaded.pop()
            self._scene.run_async(connection.close())
            if (thread := getattr(connection, "_thread", connection)).is_alive():
                thread.join(_END_S)  # one that could not connect still reports to the event loop


def files_of(services: Iterable[Service]) -> list[str]:
    """Returns the SQLite databases that the services are configured with."""
    return [location(url) for service in services if (url := resolve(service).database_url) and url.startswith("sqlite")]


def _path(database: str) -> str:
    return os.path.realpath(sqlite_file(database))


def _with_context(execute: Any) -> Any:
    """Lets aiosqlite's thread see the caller's context variables, such as ``SETTING_UP``."""
    return lambda connection, *arguments, **options: execute(connection, copy_context().run, *arguments, **options)
