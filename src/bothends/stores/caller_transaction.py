"""Runs step functions in the caller's transaction, on the session or connection (the *handle*) that the caller passes.

A handle is recognised by its class's name, so that bothends imports no driver that the caller has not imported. A connection
that would commit each statement by itself is refused. That is checked at the driver, since an SQLAlchemy engine in AUTOCOMMIT
claims to be in a transaction.

There is one executor class for each driver. The executors never begin, commit or close, and they leave the connection's row
factories and cursor classes alone.

The caller may also pass a ``begin=`` function that opens the transaction. It is rejected if its transaction would not commit.
"""

from __future__ import annotations

import inspect
import sqlite3
import sys
from collections.abc import Callable
from contextlib import AsyncContextDecorator, ContextDecorator
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from bothends.base.config.urls import mask_and_locate
from bothends.core.error_texts import attribute_of
from bothends.errors import ConfigError, InvalidEvent, NoTransaction, UnsafeSavepoint, hint
from bothends.stores import django_connections
from bothends.stores.faults import sqlstate_of, unwrapped
from bothends.stores.steps import Sql, SqlResult, Steps, fetched, numbered, pyformat, run, run_async

if TYPE_CHECKING:
    import aiosqlite
    import psycopg
    import sqlalchemy

_UNKNOWN = SqlResult([], -1)
Dialect = Literal["postgresql", "sqlite"]
type Work[T] = Callable[[Dialect], Steps[T]]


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


class CallerConnectionInfo(NamedTuple):
    """The kind of session or connection that a caller has passed as its transaction: which library, and whether it is async."""

    name: str
    asynchronous: bool


_HANDLES = {
    "sqlalchemy.orm.session.Session": CallerConnectionInfo("session", False),
    "sqlalchemy.orm.scoping.scoped_session": CallerConnectionInfo("registry", False),
    "sqlalchemy.engine.base.Connection": CallerConnectionInfo("sqlalchemy", False),
    "psycopg.Connection": CallerConnectionInfo("psycopg", False),
    "psycopg2.extensions.connection": CallerConnectionInfo("psycopg2", False),
    "django.db.backends.base.base.BaseDatabaseWrapper": CallerConnectionInfo("django", False),
    "django.utils.connection.ConnectionProxy": CallerConnectionInfo("django", False),
    "sqlite3.Connection": CallerConnectionInfo("sqlite3", False),
    "bothends.base.contexts.Context": CallerConnectionInfo("context", False),
    "sqlalchemy.ext.asyncio.session.AsyncSession": CallerConnectionInfo("session", True),
    "sqlalchemy.ext.asyncio.scoping.async_scoped_session": CallerConnectionInfo("registry", True),
    "sqlalchemy.ext.asyncio.engine.AsyncConnection": CallerConnectionInfo("sqlalchemy", True),
    "psycopg.AsyncConnection": CallerConnectionInfo("psycopg", True),
    "asyncpg.connection.Connection": CallerConnectionInfo("asyncpg", True),
    "asyncpg.pool.PoolConnectionProxy": CallerConnectionInfo("asyncpg", True),
    "aiosqlite.core.Connection": CallerConnectionInfo("aiosqlite", True),
    "bothends.base.contexts.AsyncContext": CallerConnectionInfo("context", True),
}
_DRIVERS = ("psycopg", "psycopg2", "asyncpg", "pysqlite", "aiosqlite")
_NO_SUCH_THING = frozenset({"42P01", "42703", "3F000", "42883"})  # SQLSTATEs of an undefined table, column, schema and function
_LIST_FILES = Sql("pragma database_list")
_UNTRANSLATABLE = "22P05"
_IDLE = 0  # libpq's status for "no transaction", in psycopg and psycopg2 alike


@lru_cache(maxsize=64)
def handle_of_class(cls: type[Any]) -> CallerConnectionInfo | None:
    """Returns the kind of session or connection that ``cls`` or one of its bases is, or None if bothends does not know it."""
    for parent in cls.__mro__:
        if handle := _HANDLES.get(f"{parent.__module__}.{parent.__qualname__}"):
            return handle
    return None


def handle_of(tx: object, *, asynchronous: bool, box: str = "outbox", method: str = "add") -> CallerConnectionInfo:
    """Returns which kind of session or connection ``tx`` is. Raises TypeError if it is unsupported, or is async where a
    synchronous one is needed or the reverse; the message names the object to pass or the method to call instead."""
    cls: Any = type(tx)
    handle = handle_of_class(cls)
    if handle is None and cls.__qualname__.endswith("BatchContext"):
        raise TypeError(
            "in a batch handler, add events with ctx.emit(event, cause=...), where cause is the event that led to the new one"
        )
    if handle is None:
        raise TypeError(
            f"a {cls.__module__}.{cls.__qualname__} is not a transaction that the {box} can join; pass a SQLAlchemy Session, "
            "AsyncSession, Connection or AsyncConnection; a psycopg, psycopg2, Django, asyncpg, sqlite3 or aiosqlite "
            "connection; or a handler's ctx"
        )
    if handle.asynchronous and not asynchronous:
        raise TypeError(f"a {cls.__qualname__} is asynchronous: use `await {box}.{method}_async(...)`")
    if asynchronous and not handle.asynchronous:
        raise TypeError(f"a {cls.__qualname__} is synchronous: use `{box}.{method}(...)`, without await")
    return handle


def join[T](tx: Any, work: Work[T], *, writes: bool = True) -> T:
    """Runs the step function ``work`` in the transaction of ``tx``, a synchronous session or connection (not a handler's
    context). With ``writes``, a transaction must be open. Raises NoTransaction, UnsafeSavepoint or ConfigError."""
    name = handle_of(tx, asynchronous=False).name
    if name == "psycopg":
        if writes:
            _check_psycopg(tx)
        with _DriverErrorExplainer(tx):
            return run(work("postgresql"), PsycopgExecutor(tx))
    if name == "sqlite3":
        if writes:
            _check_sqlite(tx)
        with _DriverErrorExplainer(tx):
            return run(work("sqlite"), SqliteExecutor(tx))
    if name == "django":
        if writes and not django_connections.in_transaction(tx):
            raise _no_transaction(
                f"Django's {tx.alias!r}",
                f"`with transaction.atomic(using={tx.alias!r}):`. A post_save receiver runs after its row is saved, so put "
                "that block around the save(), not inside the receiver",
            )
        with _DriverErrorExplainer(tx):
            return run(work(django_connections.dialect_of(tx)), django_connections.DjangoExecutor(tx))
    if name == "psycopg2":
        # In autocommit mode the caller may have sent BEGIN itself, so refuse only if no transaction is open.
        if writes and tx.autocommit and tx.info.transaction_status == _IDLE:
            raise _no_transaction("psycopg2 in autocommit mode", "connection.autocommit = False, then `with connection:`")
        with _DriverErrorExplainer(tx):
            return run(work("postgresql"), Psycopg2Executor(tx))
    if name == "sqlalchemy":
        return _join_sqlalchemy(tx, work, writes)
    # A scoped_session is only a registry: calling it returns the current session.
    return _join_session(tx() if name == "registry" else tx, work, writes)


def send_on_psycopg(connection: Any, statement: Sql) -> None:
    """Executes one statement in the open transaction of a psycopg connection, with the checks of ``join``. In pipeline mode it
    does not wait for the result."""
    _check_psycopg(connection)
    with _DriverErrorExplainer(connection):
        PsycopgExecutor(connection).execute(statement)


async def join_async[T](tx: Any, work: Work[T], *, writes: bool = True) -> T:
    """Runs the step function ``work`` in the transaction of an asynchronous session or connection. See ``join``."""
    name = handle_of(tx, asynchronous=True).name
    if name == "psycopg":
        if writes:
            await _check_psycopg_async(tx)
        with _DriverErrorExplainer(tx):
            return await run_async(work("postgresql"), PsycopgAsyncExecutor(tx))
    if name == "asyncpg":
        if writes and not tx.is_in_transaction():
            raise _no_transaction("asyncpg", "async with connection.transaction(): ...")
        with _DriverErrorExplainer(tx):
            return await run_async(work("postgresql"), AsyncpgExecutor(tx))
    if name == "aiosqlite":
        if writes:
            _check_sqlite(tx)
        async with _AiosqliteErrorExplainer(tx):
            return await run_async(work("sqlite"), AiosqliteExecutor(tx))
    # run_sync calls a synchronous function in a greenlet that awaits the driver, so the synchronous code path can be reused.
    if name == "sqlalchemy":
        return await tx.run_sync(_join_sqlalchemy, work, writes)  # type: ignore[no-any-return]
    session = tx() if name == "registry" else tx
    return await session.run_sync(_join_session, work, writes)  # type: ignore[no-any-return]


def _join_session[T](session: Any, work: Work[T], writes: bool) -> T:
    """Flushes an SQLAlchemy session, and runs ``work`` on the session's connection."""
    from sqlalchemy.exc import UnboundExecutionError

    # Flush first, so that the caller's pending rows are written before ours. If a flush hook is adding the event, a flush is
    # already running: SQLAlchemy would refuse a second one, and the first continues afterwards.
    if not session._flushing:
        session.flush()
    try:
        connection = session.connection()
    except UnboundExecutionError as error:
        raise _several_databases("no default bind") from error
    # public since SQLAlchemy 2.1
    binds = session.binds if hasattr(session, "binds") else getattr(session, "_Session__binds", None)
    # A session with several engines commits them one after the other. A crash between two commits would store the business rows
    # without the event, or the event without the rows.
    if writes and binds and not session.twophase and any(bind.engine is not connection.engine for bind in binds.values()):
        raise _several_databases("commits them one after the other")
    return _join_sqlalchemy(connection, work, writes)


def _several_databases(problem: str) -> ConfigError:
    return ConfigError(
        f"this session has several databases and {problem}; use a session without binds=, or the connection that the business "
        f"rows go through: add(session.connection(bind_arguments={{'mapper': Order}}), ...)"
    )


def _join_sqlalchemy[T](connection: sqlalchemy.Connection, work: Work[T], writes: bool) -> T:
    dialect = connection.dialect
    if dialect.driver not in _DRIVERS:
        raise TypeError(
            f"SQLAlchemy's {dialect.name}+{dialect.driver} is not supported; use one of these drivers: {', '.join(_DRIVERS)}"
        )
    if writes:
        _check_sqlalchemy(connection)
    name: Dialect = "sqlite" if dialect.name == "sqlite" else "postgresql"
    with _DriverErrorExplainer(connection):
        return run(work(name), SqlalchemyExecutor(connection))


class _DriverErrorExplainer:
    """A context manager that explains driver errors: it adds a hint if bothends's tables may be missing, and raises
    InvalidEvent for a character that the database's encoding lacks. It is a class because it surrounds each ``add``, where
    ``@contextmanager`` would cost a microsecond more."""

    __slots__ = ("_connection",)

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    def __enter__(self) -> None:
        return None

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if not isinstance(error, Exception):
            return
        driver_error = unwrapped(error)
        if isinstance(driver_error, UnicodeEncodeError) or sqlstate_of(error) == _UNTRANSLATABLE:
            raise InvalidEvent(
                "an id, source, type or attribute has a character that the database's or connection's encoding cannot "
                "represent; roll back, and leave the character out or use the encoding UTF8"
            ) from error
        # SQLite has no code for a missing table or column; it reports them with its generic error code.
        unknown_in_sqlite = attribute_of(driver_error, "sqlite_errorcode") == sqlite3.SQLITE_ERROR
        if unknown_in_sqlite or sqlstate_of(error) in _NO_SUCH_THING:
            advice = "see `bothends schema status`; `bothends schema apply` creates them"
            error.add_note(hint(f"The bothends tables may be missing in {self._name_database()}: {advice}"))

    def _name_database(self) -> str:
        return _name_database(self._connection)


class _AiosqliteErrorExplainer(_DriverErrorExplainer):
    """Awaits the name of the file first, because only aiosqlite's own thread may use the connection."""

    __slots__ = ("_file",)

    async def __aenter__(self) -> None:
        return None

    async def __aexit__(self, _: object, error: BaseException | None, __: object) -> None:
        if attribute_of(error, "sqlite_errorcode") == sqlite3.SQLITE_ERROR:
            self._file = _name_file(await AiosqliteExecutor(self._connection).execute(_LIST_FILES))
        self.__exit__(None, error, None)

    def _name_database(self) -> str:
        return self._file


def _name_file(files: SqlResult) -> str:
    return files.rows[0][2] or "an in-memory database"


def _name_database(connection: Any) -> str:
    """Names the database or file of a caller's connection, without a statement that could fail in its transaction."""
    if (settings := getattr(connection, "settings_dict", None)) is not None:  # Django
        return f"the database {settings['NAME']}"
    if (url := getattr(getattr(connection, "engine", None), "url", None)) is not None:  # SQLAlchemy
        return mask_and_locate(f"sqlite:///{url.database or ':memory:'}" if url.get_backend_name() == "sqlite" else str(url))
    if isinstance(connection, sqlite3.Connection):
        return _name_file(SqliteExecutor(connection).execute(_LIST_FILES))
    if (info := getattr(connection, "info", None)) is not None:  # psycopg and psycopg2
        return f"the database {info.dbname} on {info.host}:{info.port}"
    parameters = getattr(connection, "_params", None)  # asyncpg has no public attribute for this
    return "this connection's database" if parameters is None else f"the database {parameters.database}"


def _check_sqlalchemy(connection: sqlalchemy.Connection) -> None:
    # Ask the driver, because SQLAlchemy reports an open transaction even on an engine in AUTOCOMMIT.
    """Raises NoTransaction if the driver would commit each statement by itself, and UnsafeSavepoint if releasing an SQLite
    savepoint would commit."""
    pooled = connection.connection
    driver: Any = pooled.driver_connection
    name = connection.dialect.driver
    if name in ("psycopg", "psycopg2"):
        autocommits = driver.autocommit and driver.info.transaction_status == _IDLE
    elif name == "asyncpg":
        # SQLAlchemy's adapter sends BEGIN only with the first statement, so an idle asyncpg connection is fine unless it
        # autocommits.
        autocommits = pooled.dbapi_connection.autocommit and not driver.is_in_transaction()  # type: ignore[union-attr]
    else:
        autocommits = _sqlite_commits_by_itself(driver)
    if autocommits:
        remedy = "with engine.begin() as connection: ..., on an engine without isolation_level='AUTOCOMMIT'"
        raise _no_transaction("SQLAlchemy in AUTOCOMMIT", remedy)
    # sqlite3 sends no BEGIN before a SAVEPOINT. The savepoint then is the outermost transaction, so releasing it commits the
    # event, and the caller's later rollback cannot undo that.
    if connection.dialect.name == "sqlite" and connection.in_nested_transaction() and not _sqlite_has_begun(connection, driver):
        raise UnsafeSavepoint(
            "SQLite's driver has not begun a transaction for this savepoint: releasing the savepoint would commit "
            "permanently. Call bothends.integrations.sqlalchemy.explicit_begin(engine) once, right after create_engine"
        )


def _sqlite_has_begun(connection: Any, driver: Any) -> bool:
    """Returns whether BEGIN was really sent to SQLite: by ``explicit_begin``, by the recipe of SQLAlchemy's documentation (a
    listener, and a driver that begins nothing by itself), or by the driver (Python 3.12's ``autocommit=False``)."""
    if getattr(driver, "autocommit", None) is False:
        return True
    listeners = list(connection.dispatch.begin)
    explicit = any(getattr(listener, "bothends_begins", False) for listener in listeners)
    return explicit or (bool(listeners) and driver.isolation_level is None)


def _check_psycopg(connection: Any) -> None:
    # Without autocommit, psycopg sends BEGIN before the first statement, so the event is always part of a transaction.
    """Raises NoTransaction if a psycopg connection is in autocommit mode and has no open transaction."""
    if not connection.autocommit:
        return
    # In pipeline mode the status only reflects statements that the server has answered. Wait for the queued ones, or a BEGIN or
    # COMMIT among them would be missed.
    if _needs_pipeline_sync(connection):
        with connection.pipeline() as pipeline:
            pipeline.sync()
    if connection.info.transaction_status == _IDLE and not _blocks(connection):
        raise _no_transaction("psycopg in autocommit mode", "with connection.transaction(): ...")


async def _check_psycopg_async(connection: Any) -> None:
    if not connection.autocommit:
        return
    if _needs_pipeline_sync(connection):
        async with connection.pipeline() as pipeline:
            await pipeline.sync()
    if connection.info.transaction_status == _IDLE and not _blocks(connection):
        raise _no_transaction("psycopg in autocommit mode", "async with connection.transaction(): ...")


def _needs_pipeline_sync(connection: Any) -> bool:
    """Returns whether the pipeline must be synchronised to learn if a transaction is open: in pipeline mode a BEGIN may still
    be queued. Inside a ``connection.transaction()`` block the answer is known without waiting."""
    return bool(connection.info.pipeline_status) and not _blocks(connection)


def _blocks(connection: Any) -> int:
    """Returns the number of open ``connection.transaction()`` blocks, from a private attribute of psycopg. Without that
    attribute it returns 0, and pipelines in autocommit mode only have to wait once more."""
    return getattr(connection, "_num_transactions", 0)


def _check_sqlite(connection: Any) -> None:
    if _sqlite_commits_by_itself(connection):
        raise _no_transaction("sqlite3 with isolation_level=None", "connection.execute('begin immediate') first")


def _sqlite_commits_by_itself(connection: Any) -> bool:
    if connection.in_transaction:
        return False
    # In any other mode, sqlite3 opens a transaction itself before the INSERT.
    return connection.isolation_level is None or getattr(connection, "autocommit", None) is True


def _no_transaction(driver: str, remedy: str) -> NoTransaction:
    return NoTransaction(
        f"no transaction is open ({driver}): this call has stored nothing, and any earlier writes are already committed. "
        f"Open one around both your writes and this call: {remedy}"
    )


def check_begin(begin: object) -> None:
    """Raises ConfigError if calling ``begin`` cannot give a new context manager each time."""
    # A context manager made by @contextmanager is callable too, but only as a decorator.
    is_already_called = isinstance(begin, ContextDecorator | AsyncContextDecorator)
    if is_already_called or not callable(begin) or inspect.isgeneratorfunction(begin) or inspect.isasyncgenfunction(begin):
        raise ConfigError(
            "begin= takes a function that opens a transaction: pass Session.begin or engine.begin, without parentheses. "
            "A function with `yield` needs @contextmanager or @asynccontextmanager, and must commit at its end"
        )


def check_commits(manager: object) -> None:
    """Raises ConfigError if ``manager`` is a session or connection whose ``with`` block ends without a commit."""
    cls: Any = type(manager)
    handle = handle_of_class(cls)
    if handle is not None and handle.name in ("session", "sqlalchemy", "aiosqlite"):
        raise ConfigError(
            f"begin= returned a {cls.__name__}, which does not commit at the end of a `with` block: pass "
            f"Session.begin, engine.begin, or a context manager of your own that commits"
        )


class NonSuppressingWrapper:
    """Wraps the context manager that the user's ``begin=`` function returned, and never lets it suppress an exception.
    Otherwise a ``begin`` that only logs errors would make a failed transaction look successful."""

    def __init__(self, block: Any) -> None:
        self._block = block

    def __enter__(self) -> Any:
        return self._needed("__enter__", "synchronous, such as engine.begin from create_engine")()

    def __exit__(self, *reason: object) -> None:
        self._block.__exit__(*reason)

    async def __aenter__(self) -> Any:
        return await self._needed("__aenter__", "asynchronous, such as engine.begin from create_async_engine")()

    async def __aexit__(self, *reason: object) -> None:
        await self._block.__aexit__(*reason)

    def _needed(self, method: str, kind: str) -> Any:
        if not hasattr(self._block, method):
            raise ConfigError(
                f"begin= returned a {type(self._block).__name__}: pass a function whose context manager is {kind}"
            )
        return getattr(self._block, method)
