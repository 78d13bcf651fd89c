"""Executes statements on a connection that belongs to the caller, with one executor class for each driver.

The executors never begin, commit or close, and they leave the connection's row factories and cursor classes alone.
"""

from __future__ import annotations

import sqlite3
import sys
from collections.abc import Callable
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from bothends.stores.steps import Sql, SqlResult, fetched, numbered, pyformat

if TYPE_CHECKING:
    import aiosqlite
    import psycopg
    import sqlalchemy

_UNKNOWN = SqlResult([], -1)


@lru_cache(maxsize=1)
def _psycopg() -> tuple[Any, Any, Any]:
    """Returns psycopg's raw cursor classes, whatever class the caller's connection uses: raw cursors leave the text alone and
    save 12 us. They are imported once, at the first psycopg connection, since an import statement in ``add`` is measurable."""
    from psycopg import AsyncRawCursor, RawCursor
    from psycopg.rows import tuple_row

    return RawCursor, AsyncRawCursor, tuple_row


class PsycopgExecutor:
    """Executes statements on a psycopg connection. In pipeline mode, a statement with ``rows=False`` is queued without
    waiting."""

    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        cursor, _, tuple_row = _psycopg()
        self._cursor = cursor(connection, row_factory=tuple_row)

    def execute(self, statement: Sql, /) -> SqlResult:
        cursor = self._cursor
        cursor.execute(*numbered(statement))
        if not statement.rows:
            return _UNKNOWN
        has_rows = cursor.description is not None or cursor.connection.info.pipeline_status
        rows = cursor.fetchall() if has_rows else []  # in pipeline mode this waits
        return SqlResult(rows, cursor.rowcount, cursor.statusmessage or "")


class PsycopgAsyncExecutor:
    def __init__(self, connection: psycopg.AsyncConnection[Any]) -> None:
        _, cursor, tuple_row = _psycopg()
        self._cursor = cursor(connection, row_factory=tuple_row)

    async def execute(self, statement: Sql, /) -> SqlResult:
        cursor = self._cursor
        await cursor.execute(*numbered(statement))
        if not statement.rows:
            return _UNKNOWN
        has_rows = cursor.description is not None or cursor.connection.info.pipeline_status
        rows = await cursor.fetchall() if has_rows else []  # in pipeline mode this waits
        return SqlResult(rows, cursor.rowcount, cursor.statusmessage or "")


class Psycopg2Executor:
    def __init__(self, connection: Any) -> None:
        self._connection = connection

    def execute(self, statement: Sql, /) -> SqlResult:
        plain = sys.modules["psycopg2.extensions"].cursor  # the connection's own class may return dicts
        with self._connection.cursor(cursor_factory=plain) as cursor:
            cursor.execute(*((pyformat(statement.text), dict(statement.params)) if statement.params else (statement.text,)))
            return fetched(cursor, statement)


class AsyncpgExecutor:
    def __init__(self, connection: Any) -> None:
        self._connection = connection

    async def execute(self, statement: Sql, /) -> SqlResult:
        text, values = numbered(statement)
        if not statement.rows:
            return SqlResult([], -1, await self._connection.execute(text, *values))
        rows = [tuple(row) for row in await self._connection.fetch(text, *values)]
        return SqlResult(rows, len(rows))


class SqliteExecutor:
    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection

    def execute(self, statement: Sql, /) -> SqlResult:
        connection = self._connection
        text_factory = connection.text_factory
        if text_factory is not str:
            connection.text_factory = str
        cursor = connection.cursor()
        cursor.row_factory = None
        try:
            cursor.execute(statement.text, statement.params)
            return SqlResult(cursor.fetchall() if statement.rows else [], cursor.rowcount)
        finally:
            cursor.close()
            if text_factory is not str:
                connection.text_factory = text_factory


class AiosqliteExecutor:
    def __init__(self, connection: aiosqlite.Connection) -> None:
        self._connection = connection

    async def execute(self, statement: Sql, /) -> SqlResult:
        connection = self._connection
        if not statement.rows:  # one hop to the driver's thread instead of two
            await connection.execute_fetchall(statement.text, dict(statement.params))
            return _UNKNOWN
        text_factory = connection.text_factory
        if text_factory is not str:
            connection.text_factory = str
        try:
            async with connection.execute(statement.text, dict(statement.params)) as cursor:
                cursor.row_factory = None
                rows = [tuple(row) for row in await cursor.fetchall()]
                return SqlResult(rows, cursor.rowcount)
        finally:
            if text_factory is not str:
                connection.text_factory = text_factory


class SqlalchemyExecutor:
    """Executes statements on an SQLAlchemy ``Connection``, including the one inside an ``AsyncConnection`` (by ``run_sync``).
    The driver gets the statement unchanged, in its own parameter style, and SQLAlchemy's hooks and echo see it."""

    def __init__(self, connection: sqlalchemy.Connection) -> None:
        self._connection = connection

    def execute(self, statement: Sql, /) -> SqlResult:
        dialect = self._connection.dialect
        parameters: Any
        if dialect.name == "sqlite":
            text = statement.text
            parameters = dict(statement.params)
        elif dialect.driver == "asyncpg":
            text, values = numbered(statement)
            parameters = tuple(values)
        else:
            text = pyformat(statement.text)
            parameters = dict(statement.params)
        result = self._connection.exec_driver_sql(text, parameters)
        if not result.returns_rows:
            return SqlResult([], result.rowcount)
        rows = [tuple(row) for row in result] if statement.rows else []
        result.close()
        return SqlResult(rows, len(rows))


def like_aiosqlite(call: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps a coroutine function so that its cursor comes with ``await`` or ``async with``, as aiosqlite's cursors do."""
    from aiosqlite.context import contextmanager

    return contextmanager(call)
