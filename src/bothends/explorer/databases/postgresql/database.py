"""The scratch database of an exploration on PostgreSQL. It is on the service's own server, and its rows are restored before
each run.

It also reads the users' own tables, finds the columns whose numbers come from sequences, and gives relay and workers their
connections, on top of the intercepted psycopg.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence, Set
from contextlib import contextmanager
from functools import cached_property
from itertools import groupby
from operator import itemgetter
from typing import Any, cast

import psycopg

from bothends.base.config.resolving import resolve
from bothends.explorer.databases.base import BaseScratchDatabase
from bothends.explorer.databases.connections import (
    AsyncFaultyConnection,
    BaseFaultyConnection,
    DbSimulationStateProtocol,
    FaultyConnection,
)
from bothends.explorer.databases.postgresql import kept, server_clock
from bothends.explorer.databases.postgresql.psycopg_interceptor import PsycopgInterceptor, connection_state_of, lost
from bothends.explorer.databases.postgresql.scratch import ScratchDbManager
from bothends.explorer.databases.saved_states import ROWS_MAX, CheckerStateSnapshot, quoted, texts
from bothends.explorer.databases.snapshots import check_size
from bothends.explorer.world.brokers import FaultyBroker
from bothends.service import Consumer, Service
from bothends.stores import Store, open_store
from bothends.stores.connection import AsyncConnection, Connection
from bothends.stores.postgresql.connection import dsn
from bothends.stores.schema import apply
from bothends.stores.steps import Sql, SqlResult, Steps
from bothends.testing.clock import table
from bothends.testing.stand_ins import RecordedExternalCall

LEASE_S = 600.0
"""Lease in seconds. The server ends a transaction that is idle for that long in real time, so it must outlast a debugger."""
TOPICS_MAX = 1_000

_WAITING = (
    "with waiting as materialized (select o.* from {s}.outbox o left join lateral (select p.hwm, p.snapshot from "
    "{s}.relay_progress p where ((p.lanes >> {s}.lane(o.key, o.seq)) & 1) <> 0 order by p.id desc limit 1) c on true "
    "where c.hwm is null or o.seq > c.hwm or not pg_visible_in_snapshot(o.xid, c.snapshot)) "
)
"""A common table expression for the rows of the outbox that no relay has published."""
_TABLES = (
    "select c.oid, n.nspname, c.relname from pg_class c join pg_namespace n on n.oid = c.relnamespace where c.relkind in "
    "('r', 'p') and not c.relispartition and c.relpersistence <> 't' and n.nspname <> 'information_schema' and n.nspname "
    "not like 'pg\\_%' and n.nspname not in ('bothends_kept', 'bothends_clock') order by 2, 3"
)
_COLUMNS = (
    "select a.attname, a.attidentity <> '' or coalesce(pg_get_expr(d.adbin, d.adrelid) like 'nextval(%', false), a.attnum, "
    "a.attrelid from pg_attribute a left join pg_attrdef d on d.adrelid = a.attrelid and d.adnum = a.attnum "
    "where a.attrelid = any(:tables::oid[]) and a.attnum > 0 and not a.attisdropped order by a.attnum"
)
_REFERENCES = "select conrelid, conkey, confrelid, confkey from pg_constraint where contype = 'f'"

Name = tuple[str, str]


class PgScratchDatabase(BaseScratchDatabase):
    """The scratch database of an exploration on PostgreSQL, created on the service's own server."""

    lease_s = LEASE_S

    def __init__(self, services: Sequence[Service], url: str, scene: DbSimulationStateProtocol, token: str) -> None:
        self._services = services
        self._with_sessions = any(service.session_factory is not None for service in services)
        self._scratch = ScratchDbManager(url, token)
        configured = (resolve(service).database_url for service in services)
        urls = {dsn(url), *(dsn(other) for other in configured if other and other.startswith("postgresql"))}
        self._seam = PsycopgInterceptor(scene, self._scratch.name, sorted(urls))
        self._raw = {s.schema: open_store(self._scratch.url, s.schema) for s in services}
        self._explored = {schema: FaultyPgStore(store, scene, self._seam) for schema, store in self._raw.items()}
        self.stores: Sequence[Store] = [cast(Store, store) for store in self._explored.values()]
        self._copies = 0
        self._by_rows = True
        self._driver: psycopg.Connection[Any] | None = None
        """The connection behind the sessions that cases and invariants get."""
        self._engine: Any = None

    @contextmanager
    def opened(self) -> Iterator[PgScratchDatabase]:
        try:
            self._scratch.settle()
            with self._scratch.blaming_a_pooler(), self._seam.installed():
                try:
                    self._connect()
                    self._set_up()
                    yield self
                finally:
                    self._disconnect()
        finally:
            self._scratch.close()

    def _set_up(self) -> None:
        self.ask(_each(server_clock.SETUP))
        self._seam.anchor = self.anchor.driver
        for store in self._raw.values():
            apply(store, connection=self.anchor)
        self._ours = self.ask(names_of_tables())

    def _connect(self) -> None:
        self.anchor = next(iter(self._raw.values())).connect(name="bothends explorer")
        self._seam.adopt(self.anchor.driver)
        self.ask(_each("set lock_timeout = '30s'"))  # autovacuum, for instance, may lock a table that is emptied

    def _disconnect(self) -> None:
        self._close_case_connection()
        for store in self._explored.values():
            for process in ("relay", "worker"):
                store.end(process, died=False)
        self._seam.close()
        self._seam.anchor = None
        if hasattr(self, "anchor"):
            self.anchor.close()

    # Copies

    def keep(self) -> int | None:
        if self._copies and not self._by_rows:
            return None
        number, self._copies = self._copies, self._copies + 1
        self._close_case_connection()
        if number == 0:
            self._by_rows = self.ask(kept.can_replace_rows())
        if self._by_rows:
            self.ask_in_transaction(kept.keep(number))
        if number == 0:
            self._clone(self._scratch.keep_start)
        return number

    def _clone(self, do: Callable[[], None]) -> None:
        """Calls ``do``, which copies a whole database, with all connections closed, and then connects again."""
        self._disconnect()
        do()
        self._connect()
        self._seam.anchor = self.anchor.driver

    def restore(self, copy: int, *, noise: bool = False, afresh: bool = False) -> bool:
        self.drop_users()
        self._close_case_connection()
        if not (self._by_rows and self.ask(kept.restoring(copy, noise=noise, afresh=afresh))):
            self._by_rows = self._by_rows and not copy
            if copy:
                return False
            self._clone(self._scratch.back_to_start)
            if self._by_rows:
                self.ask(kept.restoring(copy, noise=noise, afresh=False))
        self._seam.restart_clock()
        return True

    # Sessions

    @contextmanager
    def session(self) -> Iterator[Any]:
        driver = self._case_driver()
        if not self._with_sessions:
            with driver.transaction() if driver.autocommit else _transaction(driver):
                yield driver
            return
        from sqlalchemy.orm import Session

        with Session(self._engine) as session:
            yield session
            session.commit()

    def _case_driver(self) -> psycopg.Connection[Any]:
        if self._driver is None or self._driver.closed:
            self._driver = psycopg.connect(self._scratch.url)
            self._seam.adopt(self._driver)
            if self._with_sessions:
                from sqlalchemy import create_engine
                from sqlalchemy.pool import StaticPool

                self._engine = create_engine("postgresql+psycopg://", creator=lambda: self._driver, poolclass=StaticPool)
        return self._driver

    def _close_case_connection(self) -> None:
        engine, self._engine = self._engine, None
        if engine is not None:
            engine.dispose()
        driver, self._driver = self._driver, None
        if driver is not None:
            self._seam.let_go(driver)

    # Queries

    def store_of(self, service: Service) -> Store:
        return cast(Store, self._explored[service.schema])

    def due(self, store: Store) -> int:
        query = (
            "select (select count(*) from waiting where deliver_at is null or deliver_at <= "
            "clock_timestamp()) + (select count(*) from {s}.delayed where deliver_at <= clock_timestamp()) + "
            "(select count(*) from {s}.held where next_at <= clock_timestamp())"
        )
        return int(self._value(store, _WAITING + query))

    def next_delayed_s(self, store: Store) -> float | None:
        seconds = self._value(
            store,
            _WAITING + "select extract(epoch from min(deliver_at) - clock_timestamp())::float8 from (select "
            "deliver_at from waiting union all select deliver_at from {s}.delayed) d",
        )
        return None if seconds is None else max(0.0, float(seconds))

    def topics(self, store: Store) -> list[str]:
        query = f"select topic from {table(store, 'outbox')} group by topic order by min(seq) limit {TOPICS_MAX}"
        return [str(row[0]) for row in self.ask(_rows(query))]

    def _value(self, store: Store, text: str) -> Any:
        return self.ask(_rows(text.replace("{s}", f'"{store.schema}"')))[0][0]

    # Processes

    def end(self, process: str, run_async: Callable[[Coroutine[Any, Any, Any]], Any], *, died: bool) -> None:
        for store in self._explored.values():
            store.end(process, died=died)

    def drop_users(self) -> None:
        self._seam.drop_users()

    def saved_state(
        self, consumers: Sequence[Consumer], broker: FaultyBroker, calls: Iterable[RecordedExternalCall]
    ) -> CheckerStateSnapshot:
        saved_state = CheckerStateSnapshot()
        self.ask(tables(saved_state, self._ours))
        self._add_messages_and_calls(saved_state, self.stores, broker, calls)
        return saved_state


@contextmanager
def _transaction(driver: psycopg.Connection[Any]) -> Iterator[None]:
    try:
        yield
        driver.commit()
    finally:
        if not driver.closed:
            driver.rollback()


def _each(script: str) -> Steps[None]:
    yield Sql(script, rows=False)


def _rows(text: str) -> Steps[list[tuple[Any, ...]]]:
    result = yield Sql(text)
    return result.rows


def names_of_tables() -> Steps[set[Name]]:
    """Returns (schema, name) of every table."""
    result = yield Sql(_TABLES)
    return {(row[1], row[2]) for row in result.rows}


def tables(saved_state: CheckerStateSnapshot, ours: Set[Name]) -> Steps[None]:
    """Reads the rows of the user's tables (all that are not in ``ours``) into ``saved_state``. Raises TooManyRows for a table
    of more than ``ROWS_MAX`` rows.

    Empty tables are detected with one shared query, since a large project has a hundred of them.
    """
    result = yield Sql(_TABLES)
    user_tables = {oid: (schema, table_name) for oid, schema, table_name in result.rows if (schema, table_name) not in ours}
    if not user_tables:
        return
    sources = {oid: f"{quoted(schema)}.{quoted(table_name)}" for oid, (schema, table_name) in user_tables.items()}
    all_columns = (yield Sql(_COLUMNS, {"tables": f"{{{','.join(map(str, user_tables))}}}"})).rows
    columns_of = {oid: list(rows) for oid, rows in groupby(sorted(all_columns, key=itemgetter(3)), itemgetter(3))}
    filled = yield Sql(f"select array[{', '.join(f'exists (select from {source})' for source in sources.values())}]")
    shown: dict[int, tuple[str, dict[int, int]]] = {}
    for (oid, (schema, table_name)), is_filled in zip(user_tables.items(), filled.rows[0][0], strict=True):
        name = table_name if schema == "public" else f"{schema}.{table_name}"
        columns = columns_of.get(oid, [])
        rows = (yield Sql(f"select * from {sources[oid]} limit {ROWS_MAX + 1}")).rows if is_filled else []
        check_size(name, rows)
        saved_state.put(name, [row[0] for row in columns], map(texts, rows))
        saved_state.given_out.update((name, place) for place, row in enumerate(columns) if row[1])
        shown[oid] = name, {row[2]: place for place, row in enumerate(columns)}
    yield from _referring(saved_state, shown)


def _referring(saved_state: CheckerStateSnapshot, shown: dict[int, tuple[str, dict[int, int]]]) -> Steps[None]:
    """Marks foreign key columns in ``saved_state`` as generated if they refer to numbers from sequences, directly or through
    other tables."""
    result = yield Sql(_REFERENCES)
    before = -1
    while before != len(saved_state.given_out):  # The loop ends because the set only grows, at most to all columns.
        before = len(saved_state.given_out)
        for source, from_columns, target, to_columns in result.rows:
            if source not in shown or target not in shown:
                continue
            (name, places), (other, others) = shown[source], shown[target]
            for from_column, to_column in zip(from_columns, to_columns, strict=True):
                if (other, others[to_column]) in saved_state.given_out:
                    saved_state.given_out.add((name, places[from_column]))
                    saved_state.refers[name, places[from_column]] = other, others[to_column]


class _PsycopgFaultMixin(BaseFaultyConnection):
    def __init__(self, inner: Any, scene: DbSimulationStateProtocol, seam: PsycopgInterceptor) -> None:
        super().__init__(inner, scene)
        self.seam = seam
        seam.adopt(self.driver)
        self.saying(False)

    def lost(self) -> Exception:
        return lost()

    def saying(self, ours: bool) -> None:
        connection_state_of(self.driver).ours = ours

    def end(self) -> None:
        """Closes the connection because its process ends, either cleanly or in the middle of a transaction."""
        self.closed = True
        self.seam.let_go(self.driver)


class _FaultyPgConnection(_PsycopgFaultMixin, FaultyConnection):
    def close(self) -> None:
        self.end()


class _AsyncFaultyPgConnection(_PsycopgFaultMixin, AsyncFaultyConnection):
    async def lose(self) -> None:
        self.end()

    async def close(self) -> None:
        self.end()


class _CheckerRelaySqlExecutor:
    """The relay's statement executor during a check. A statement that the relay sends ahead runs at once, and its result or
    error is kept until the relay reads it."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def execute(self, statement: Sql, /) -> SqlResult:
        return self._connection.execute(statement)

    def ask(self, statement: Sql, /) -> Callable[[], SqlResult]:
        try:
            result = self._connection.execute(statement)
        except Exception as error:
            return _raising(error)
        return lambda: result


def _raising(error: Exception) -> Callable[[], SqlResult]:
    def answer() -> SqlResult:
        raise error

    return answer


class _RelayStepsWithTestExecutor:
    """Proxies the store's relay steps, and replaces their executor, which would bypass the recorded connections."""

    executor = _CheckerRelaySqlExecutor

    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getattr__(self, group: str) -> Any:
        return getattr(self._inner, group)


class FaultyPgStore:
    """Wraps the PostgreSQL store ``inner``, so that statements on its connections are recorded and can be hit by faults."""

    def __init__(self, inner: Store, scene: DbSimulationStateProtocol, seam: PsycopgInterceptor) -> None:
        self._inner = inner
        self._scene = scene
        self._seam = seam
        self._open: list[tuple[str, _PsycopgFaultMixin]] = []

    def __getattr__(self, group: str) -> Any:
        return getattr(self._inner, group)

    @cached_property
    def relay(self) -> Any:
        return _RelayStepsWithTestExecutor(self._inner.relay)

    def connect(self, *, name: str = "bothends", factory: type[Any] | None = None) -> Connection:
        connection = _FaultyPgConnection(self._inner.connect(name=name, factory=factory), self._scene, self._seam)
        self._open.append((self._scene.recording.process, connection))
        return connection

    async def connect_async(self, *, name: str = "bothends", factory: type[Any] | None = None) -> AsyncConnection:
        inner = await self._inner.connect_async(name=name, factory=factory)
        connection = _AsyncFaultyPgConnection(inner, self._scene, self._seam)
        self._open.append((self._scene.recording.process, connection))
        return connection

    def end(self, process: str, *, died: bool) -> None:
        """Closes the connections of a simulated process. If it ``died``, the server loses them and rolls back."""
        ended = [connection for name, connection in self._open if name == process]
        self._open = [(name, connection) for name, connection in self._open if name != process]
        if died:
            self._seam.drop([connection.driver for connection in ended])
        else:
            for connection in ended:
                connection.end()
