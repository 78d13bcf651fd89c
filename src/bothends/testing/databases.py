"""The databases of a harness: opens them, applies the schema, and moves their clocks. Also reads the application's tables, to
compare their content after one delivery and after two."""

from __future__ import annotations

import sqlite3
import uuid
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from bothends.errors import MissingExtra
from bothends.stores import Store, open_store
from bothends.stores.connection import Connection
from bothends.stores.schema import apply
from bothends.stores.sqlite.connection import BUSY_TIMEOUT_MS
from bothends.stores.steps import Sql, Steps, run
from bothends.testing.clock import clock_forward, seconds_to_next_retry

if TYPE_CHECKING:
    from sqlalchemy import Engine
    from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession
    from sqlalchemy.orm import Session

ROWS_MAX = 100_000
"""Largest number of rows of one table that are compared."""

type Snapshot = Mapping[str, Counter[tuple[str, ...]]]
"""Rows by table name, each as text, with the number of equal rows."""

_SHOWN_MAX = 5


def memory_name() -> str:
    """Returns a unique name for an in-memory database."""
    return f"harness-{uuid.uuid4().hex}"


def memory_url() -> str:
    """Returns the URL of a new in-memory database."""
    return f"sqlite:///:memory:{memory_name()}"


class HarnessDatabase:
    """A database that a test harness uses, identified by URL and schema. It is usable from ``open`` to ``close``; an in-memory
    database is deleted at ``close``."""

    def __init__(self, url: str, schema: str) -> None:
        self.url = url
        self.store: Store = open_store(url, schema)
        self._anchor: Connection | None = None
        self._test_connection: Connection | None = None
        self._engine: Engine | None = None
        self._sessions: list[Session] = []
        self._async_engine: AsyncEngine | None = None
        self.async_sessions: list[AsyncSession] = []
        """The async sessions handed out so far. They must be closed on their event loop, before ``close``."""

    def open(self) -> None:
        """Connects, and applies the schema of bothends. One connection stays open, which keeps an in-memory database alive."""
        self._anchor = self.store.connect(name="bothends-harness")
        apply(self.store, connection=self._anchor)

    def close(self) -> None:
        for session in self._sessions:
            session.close()
        self._sessions.clear()
        if self._engine is not None:
            self._engine.dispose()
            self._engine = None
        for connection in (self._test_connection, self._anchor):
            if connection is not None:
                connection.close()
        self._test_connection = self._anchor = None

    @property
    def connection(self) -> Any:
        """Returns a driver's connection for the test itself (``sqlite3`` or psycopg), in autocommit. It is closed at the
        end."""
        return self._own().driver

    def _own(self) -> Connection:
        if self._test_connection is None:
            self._test_connection = self.store.connect(name="bothends-test")
        return self._test_connection

    def session(self) -> Session:
        """Returns a new SQLAlchemy session, which is closed at the end."""
        try:
            from sqlalchemy.orm import Session
        except ImportError as error:  # pragma: no cover - the extras are installed in our tests
            raise MissingExtra("Harness.session()", "sqlalchemy") from error
        if self._engine is None:
            self._engine = _engine(self.store)
        session = Session(self._engine)
        self._sessions.append(session)
        return session

    def async_session(self) -> AsyncSession:
        """Returns a new SQLAlchemy AsyncSession, which is closed at the end."""
        try:
            from sqlalchemy.ext.asyncio import AsyncSession
        except ImportError as error:  # pragma: no cover - the extras are installed in our tests
            raise MissingExtra("Harness.async_session()", "sqlalchemy") from error
        if self._async_engine is None:
            self._async_engine = _async_engine(self.store)
        session = AsyncSession(self._async_engine, expire_on_commit=False)
        self.async_sessions.append(session)
        return session

    @contextmanager
    def transaction(self) -> Iterator[Any]:
        """Opens a transaction on a connection of the test itself, and yields the driver's connection."""
        connection = self._own()
        connection.begin()
        try:
            yield connection.driver
            connection.commit()
        finally:
            connection.rollback()

    def run[T](self, steps: Steps[T]) -> T:
        """Runs ``steps`` on the harness's own connection, with each statement committed by itself."""
        return run(steps, self.open_connection())

    def forward(self, seconds: float) -> None:
        """Moves this database's clock forward."""
        connection = self.open_connection()
        connection.begin()
        try:
            run(clock_forward(self.store, seconds), connection)
            connection.commit()
        finally:
            connection.rollback()

    def next_retry_s(self, consumers: Sequence[int], *, outages: bool = True) -> float | None:
        """Returns the seconds until the next retry of one of these consumers (by id) is due, or None if none waits."""
        return self.run(seconds_to_next_retry(self.store, consumers, outages=outages))

    def snapshot(self) -> Snapshot:
        return self.run(snapshot(self.store))

    def refuse_open_writers(self) -> None:
        """Raises an error if the test has an open write transaction on SQLite, which would make every handler wait for its
        lock."""
        if self.store.dialect.name != "sqlite":
            return
        connection = self.open_connection()
        try:
            connection.driver.execute("pragma busy_timeout = 0")
            try:
                connection.begin()
                connection.rollback()
            finally:
                connection.driver.execute(f"pragma busy_timeout = {BUSY_TIMEOUT_MS}")
        except sqlite3.OperationalError as error:
            raise AssertionError(
                f"a write transaction is open on {self.url}: commit (or roll back) the test's session "
                f"before settle() and advance()"
            ) from error

    def open_connection(self) -> Connection:
        if self._anchor is None:
            raise RuntimeError("the harness is not open: use it as `with Harness(...) as h:`")
        return self._anchor


def _engine(store: Store) -> Engine:
    from sqlalchemy import create_engine
    from sqlalchemy.pool import NullPool

    if store.dialect.name == "postgresql":
        _, _, rest = store.url.partition("://")
        return create_engine(f"postgresql+psycopg://{rest}", poolclass=NullPool)
    from bothends.integrations.sqlalchemy import explicit_begin
    from bothends.stores.sqlite.connection import location

    def connect() -> sqlite3.Connection:
        connection = sqlite3.connect(location(store.url), uri=True, check_same_thread=False, timeout=BUSY_TIMEOUT_MS / 1e3)
        # Otherwise a reader of a shared in-memory database locks the tables that it has read until its transaction ends.
        connection.execute("pragma read_uncommitted = true")
        return connection

    engine = create_engine("sqlite://", creator=connect, poolclass=NullPool)
    explicit_begin(engine)
    return engine


def _async_engine(store: Store) -> AsyncEngine:
    from sqlalchemy.ext.asyncio import create_async_engine
    from sqlalchemy.pool import NullPool

    if store.dialect.name == "postgresql":
        _, _, rest = store.url.partition("://")
        return create_async_engine(f"postgresql+psycopg://{rest}", poolclass=NullPool)
    from bothends.integrations.sqlalchemy import explicit_begin
    from bothends.stores.sqlite.connection import location

    async def connect() -> Any:
        import aiosqlite

        connection = await aiosqlite.connect(location(store.url), uri=True, timeout=BUSY_TIMEOUT_MS / 1e3)
        await connection.execute("pragma read_uncommitted = true")  # as in the other connections
        return connection

    engine = create_async_engine("sqlite+aiosqlite://", async_creator=connect, poolclass=NullPool)
    explicit_begin(engine)
    return engine


def snapshot(store: Store) -> Steps[Snapshot]:
    """Returns all rows of all tables except those of bothends. Raises ValueError for a table of more than ``ROWS_MAX``
    rows."""
    if store.dialect.name == "postgresql":
        result = yield Sql(
            "select quote_ident(table_schema) || '.' || quote_ident(table_name) from information_schema.tables"
            " where table_type = 'BASE TABLE' and table_schema not in ('pg_catalog', 'information_schema', :ours)"
            " and table_schema not like 'pg\\_%' order by 1",
            {"ours": store.schema},
        )
    else:
        result = yield Sql(
            "select '\"' || replace(name, '\"', '\"\"') || '\"' from sqlite_master where type = 'table'"
            " and name not like 'bothends\\_%' escape '\\' and name not like 'sqlite\\_%' escape '\\' order by 1"
        )
    tables: dict[str, Counter[tuple[str, ...]]] = {}
    for (name,) in result.rows:
        rows = yield Sql(f"select * from {name} limit {ROWS_MAX + 1}")  # the database's catalogue has quoted the name
        if len(rows.rows) > ROWS_MAX:
            raise ValueError(f"deliver_twice compares whole tables, and {name} has more than {ROWS_MAX} rows")
        tables[str(name)] = Counter(_as_text(row) for row in rows.rows)
    return tables


def _as_text(row: tuple[Any, ...]) -> tuple[str, ...]:
    return tuple(repr(bytes(value) if isinstance(value, memoryview) else value) for value in row)


def difference(once: Snapshot, twice: Snapshot) -> list[str]:
    """Returns readable lines that describe the rows that a second delivery added or removed. Empty if nothing changed."""
    lines = []
    for name in sorted(once.keys() | twice.keys()):
        before = once.get(name, Counter())
        after = twice.get(name, Counter())
        for sign, rows in (("-", before - after), ("+", after - before)):
            shown = sorted(rows.elements())
            lines += [f"{name}: {sign} ({', '.join(row)})" for row in shown[:_SHOWN_MAX]]
            if len(shown) > _SHOWN_MAX:
                lines.append(f"{name}: {sign} ... and {len(shown) - _SHOWN_MAX} more rows")
    return lines
