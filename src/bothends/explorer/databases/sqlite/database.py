"""The database of an exploration on SQLite, in memory or in a file that is overwritten. It also reads the users' own tables,
and finds the columns whose numbers SQLite generates.

A user's database is read on one connection, so that the snapshot includes that connection's uncommitted rows.
"""

from __future__ import annotations

import contextlib
import sqlite3
import weakref
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, cast

from bothends.errors import ConfigError
from bothends.explorer.databases.base import BaseScratchDatabase
from bothends.explorer.databases.connections import DbSimulationStateProtocol
from bothends.explorer.databases.saved_states import ROWS_MAX, CheckerStateSnapshot, quoted, texts
from bothends.explorer.databases.snapshots import UserDbCloneScript, check_size
from bothends.explorer.databases.sqlite.drivers import (
    FaultySqliteStore,
    recording_sqlite_class,
    without_attaching,
    without_waiting,
)
from bothends.explorer.world.brokers import FaultyBroker
from bothends.explorer.world.clock import install_sqlite_clock
from bothends.service import Consumer, Service
from bothends.stores import Store, open_store
from bothends.stores.connection import Connection
from bothends.stores.schema import apply
from bothends.stores.steps import Sql, Steps
from bothends.testing.stand_ins import RecordedExternalCall

LEASE_S = 4.0
TOPICS_MAX = 1_000


class SqliteScratchDatabase(BaseScratchDatabase):
    """The scratch database of an exploration on SQLite, in memory or in a file that is overwritten."""

    lease_s = LEASE_S

    def __init__(self, services: Sequence[Service], url: str, scene: DbSimulationStateProtocol) -> None:
        self._store: Store = open_store(url)
        self._explored = FaultySqliteStore(self._store, scene)
        self.stores: Sequence[Store] = [cast(Store, self._explored)]
        self._scene = scene
        self._with_sessions = any(service.session_factory is not None for service in services)
        self._engine: Any = None
        self._users: weakref.WeakSet[Any] = weakref.WeakSet()
        self._copies: list[sqlite3.Connection] = []
        self.anchor: Connection = self._store.connect(name="bothends-explorer")
        self._driver: sqlite3.Connection = self.anchor.driver
        with contextlib.closing(sqlite3.Connection(":memory:")) as empty:
            empty.backup(self._driver)
        self._driver.execute("pragma synchronous = off")
        self._driver.execute("pragma read_uncommitted = true")
        install_sqlite_clock(self._driver, scene.clock)
        apply(self._store, connection=self.anchor)

    @contextmanager
    def opened(self) -> Iterator[SqliteScratchDatabase]:
        try:
            with self._users_connections():
                yield self
        finally:
            self._close()

    def store_of(self, service: Service) -> Store:
        return self.stores[0]

    def end(self, process: str, run_async: Callable[[Coroutine[Any, Any, Any]], Any], *, died: bool) -> None:
        self._explored.end(process, run_async)

    def _close(self) -> None:
        if self._engine is not None:
            self._engine.dispose()
        self.anchor.close()
        for copy in self._copies:
            copy.close()

    def keep(self) -> sqlite3.Connection:
        copy = sqlite3.Connection(":memory:")
        self._driver.backup(copy)
        self._copies.append(copy)
        return copy

    def restore(self, copy: sqlite3.Connection, *, noise: bool = False, afresh: bool = False) -> bool:
        self.drop_users()
        copy.backup(self._driver)
        return True

    @contextmanager
    def session(self) -> Iterator[Any]:
        if self._with_sessions:
            with self._orm_session() as session:
                yield session
            return
        driver = self._driver
        driver.execute("begin immediate")
        try:
            yield driver
            if driver.in_transaction:
                driver.execute("commit")
        finally:
            if driver.in_transaction:
                driver.execute("rollback")

    def publish(self, session: Any, services: Sequence[Service], events: Sequence[object]) -> None:
        if session is self._driver and events and not self._driver.in_transaction:
            self._driver.execute("begin immediate")  # ``executescript`` has committed
        super().publish(session, services, events)

    @contextmanager
    def _orm_session(self) -> Iterator[Any]:
        from sqlalchemy import create_engine
        from sqlalchemy.orm import Session
        from sqlalchemy.pool import StaticPool

        from bothends.integrations.sqlalchemy import explicit_begin

        if self._engine is None:
            self._engine = create_engine("sqlite://", creator=lambda: self._driver, poolclass=StaticPool)
            explicit_begin(self._engine)
        with Session(self._engine) as session:
            yield session
            session.commit()

    def due(self, store: Store) -> int:
        (count,) = self._driver.execute(
            "select (select count(*) from bothends_outbox where deliver_at is null or deliver_at <= :now)"
            " + (select count(*) from bothends_delayed where deliver_at <= :now)"
            " + (select count(*) from bothends_held where next_at <= :now)",
            {"now": self._scene.clock.now_s()},
        ).fetchone()
        return int(count)

    def next_delayed_s(self, store: Store) -> float | None:
        (at_s,) = self._driver.execute(
            "select min(deliver_at) from (select deliver_at from bothends_outbox union all"
            " select deliver_at from bothends_delayed)"
        ).fetchone()
        return None if at_s is None else max(0.0, float(at_s) - self._scene.clock.now_s())

    def topics(self, store: Store) -> list[str]:
        query = f"select topic from bothends_outbox group by topic order by min(seq) limit {TOPICS_MAX}"
        return [row[0] for row in self._driver.execute(query)]

    @contextmanager
    def _users_connections(self) -> Iterator[None]:
        """Makes ``sqlite3.connect`` return connections to the user's code that pass through the recording."""
        original = sqlite3.connect

        def connect(*arguments: Any, **options: Any) -> Any:
            if "factory" in options or len(arguments) > 5:  # a connection of bothends, or of a class of the user's
                return original(*arguments, **options)
            connection = original(*arguments, factory=recording_sqlite_class(sqlite3.Connection), **options)
            without_waiting(connection)
            without_attaching(connection, self._scene)
            install_sqlite_clock(connection, self._scene.clock)
            connection.scene = self._scene
            self._users.add(connection)
            return connection

        modules: tuple[Any, ...] = (sqlite3, sqlite3.dbapi2)
        for module in modules:
            module.connect = connect
        try:
            yield
        finally:
            for module in modules:
                module.connect = original

    def drop_users(self) -> None:
        for driver in list(self._users):
            try:
                sqlite3.Connection.rollback(driver)
            except sqlite3.ProgrammingError:  # already closed
                self._users.discard(driver)

    def saved_state(
        self, consumers: Sequence[Consumer], broker: FaultyBroker, calls: Iterable[RecordedExternalCall]
    ) -> CheckerStateSnapshot:
        saved_state = CheckerStateSnapshot()
        self.ask(tables(saved_state))
        self._add_messages_and_calls(saved_state, [self._store], broker, calls)
        return saved_state


def tables(saved_state: CheckerStateSnapshot) -> Steps[None]:
    """Reads the rows of all tables except those of bothends into ``saved_state``. Raises TooManyRows for a table of more than
    ``ROWS_MAX`` rows."""
    result = yield Sql(
        "select name, sql from sqlite_master where type = 'table' and name not like 'bothends\\_%' escape '\\'"
        " and name not like 'sqlite\\_%' escape '\\' order by 1"
    )
    for name, definition in result.rows:
        columns = yield Sql(f"select name, type, pk from pragma_table_info({_literal(name)})")
        rows = yield Sql(f"select * from {quoted(name)} limit {ROWS_MAX + 1}")
        check_size(name, rows.rows)
        saved_state.put(name, [row[0] for row in columns.rows], map(texts, rows.rows))
        keys = [n for n, row in enumerate(columns.rows) if row[2]]
        if len(keys) == 1 and columns.rows[keys[0]][1].upper() == "INTEGER":
            numbers = [row[keys[0]] for row in rows.rows]
            if all(isinstance(number, int) for number in numbers):
                saved_state.rowids.add((name, keys[0]))
                if _are_generated(numbers, definition):
                    saved_state.given_out.add((name, keys[0]))
    yield from _referring(saved_state)


def _literal(name: str) -> str:
    return "'" + name.replace("'", "''") + "'"


def _are_generated(numbers: Sequence[int], definition: str) -> bool:
    """Returns whether an alias of the rowid has the values that SQLite itself would have generated."""
    return "autoincrement" in definition.lower() or sorted(numbers) == list(range(1, len(numbers) + 1))


def _referring(saved_state: CheckerStateSnapshot) -> Steps[None]:
    """Marks the foreign key columns in ``saved_state`` that refer to numbers which SQLite generates."""
    counted = dict(saved_state.rowids)
    for name in list(saved_state.rows):
        keys = yield Sql(f'select "table", "from", "to" from pragma_foreign_key_list({_literal(name)})')
        for target, source, column in keys.rows:
            if target in counted and column in (None, saved_state.columns[target][counted[target]]):
                saved_state.refers[name, saved_state.columns[name].index(source)] = target, counted[target]
    saved_state.given_out |= {key for key, target in saved_state.refers.items() if target in saved_state.given_out}


def read(connection: sqlite3.Connection) -> UserDbCloneScript:
    """Copies the definitions and rows of an SQLite database, except for the tables of bothends. Raises ConfigError."""
    cursor = sqlite3.Cursor(connection)
    cursor.row_factory = None
    try:
        return _read(cursor)
    except sqlite3.Error as error:
        raise ConfigError(
            f"the check cannot read your SQLite database: {error}; fix that error, or configure the code with another database"
        ) from error


def _read(cursor: sqlite3.Cursor) -> UserDbCloneScript:
    objects = cursor.execute(
        "select type, name, sql from sqlite_master where sql is not null and tbl_name not like 'bothends\\_%' escape '\\' "
        "and (name not like 'sqlite\\_%' escape '\\' or name = 'sqlite_sequence') order by name = 'sqlite_sequence', rowid"
    ).fetchall()
    steps: list[Any] = [partial(_execute, "pragma foreign_keys = off")]
    for name, sql in [(name, sql) for kind, name, sql in objects if kind == "table"]:
        rows = []
        names = []
        if not sql.lower().startswith("create virtual"):  # its rows are in tables of its own
            columns = cursor.execute("select name from pragma_table_xinfo(?) where not hidden", [name]).fetchall()
            names = [quoted(column) for (column,) in columns]
            # `+` hides the declared types, for which the connection may have converters.
            rows = cursor.execute(f"select +{', +'.join(names)} from {quoted(name)} limit {ROWS_MAX + 1}").fetchall()
            check_size(name, rows)
        steps.append(partial(_table, name, sql, names, rows))
    return UserDbCloneScript(steps + [partial(_execute, sql) for kind, _, sql in objects if kind != "table"])


def _execute(sql: str, connection: sqlite3.Connection) -> None:
    connection.execute(sql)


def _table(name: str, sql: str, columns: list[str], rows: list[Any], connection: sqlite3.Connection) -> None:
    if not connection.execute("select 1 from sqlite_master where name = ?", [name]).fetchall():
        connection.execute(sql)
    elif rows:  # SQLite has made it, for AUTOINCREMENT or for a virtual table
        connection.execute(f"delete from {quoted(name)}")
    if rows:
        connection.execute("begin")
        placeholders = ", ".join("?" * len(columns))
        connection.executemany(f"insert into {quoted(name)} ({', '.join(columns)}) values ({placeholders})", rows)
        connection.execute("commit")
