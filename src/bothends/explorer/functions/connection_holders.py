"""Makes the objects that hold connections to the user's database connect again: engines, sessions, pools and Django's handler.

New connections lead to the scratch database. Those that were open are put aside with their transactions, and come back after
the check.
"""

from __future__ import annotations

import copy
import gc
import inspect
import sqlite3
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from importlib import import_module
from types import FunctionType
from typing import Any, NoReturn
from unittest import mock

from bothends.explorer.databases.connections import SETTING_UP
from bothends.explorer.functions.django_requests import has_django
from bothends.explorer.functions.sources import UserDatabaseFinder, has_class
from bothends.testing.patches import Put, replacing

_UNSEEN = ("psycopg2._psycopg", "MySQLdb._mysql", "pyodbc", "oracledb", "cx_Oracle")
"""Drivers that connect in C, where the guard cannot refuse them."""
_QUEUES = ("celery", "huey", "rq", "dramatiq")
_LATE = ("urllib3", "httpx", *_QUEUES, "sqlalchemy", "psycopg2", "MySQLdb", "pyodbc", "oracledb", "cx_Oracle")
"""Libraries that must be watched even if the code imports them only when it is called."""
_COPIED = {
    id(value): (module, name)
    for module, name in ((sqlite3, "connect"), (time, "time"), (time, "sleep"))
    if (value := getattr(module, name))
}
"""Functions that the check replaces in their module, which misses a copy made by ``from ... import``."""


class UserDbRedirector:
    """Redirects the user's engines, sessions, pools and open connections to the scratch database during a check.

    ``is_second`` returns whether the second of two concurrent calls is running. ``refuse`` raises an error for the name of an
    unsupported driver.
    """

    def __init__(self, sources: UserDatabaseFinder, is_second: Callable[[], bool], refuse: Callable[[str], NoReturn]) -> None:
        self._sources = sources
        self._is_second = is_second
        self._refuse = refuse
        self._twins: dict[tuple[int, bool], Any] = {}
        self._scoped: list[Any] = []
        self._clients: list[tuple[Any, Any]] = []
        """Django's test clients, with the cookies that they had."""
        for module in _LATE:
            with suppress(ImportError):  # then the code cannot use it either
                import_module(module)
        sessions = getattr(sys.modules.get("sqlalchemy.orm.session"), "_sessions", {})
        for session in list(sessions.values()):
            _flush(session)

    @contextmanager
    def aside(self) -> Iterator[None]:
        with replacing() as put, ExitStack() as stack:
            if "sqlalchemy" in sys.modules:
                self._sqlalchemy(put, stack)
            if has_django():
                self._django(stack)
            if "psycopg_pool" in sys.modules:
                _without_pools(sys.modules["psycopg_pool"], put)
            for name in _UNSEEN:
                module = sys.modules.get(package := name.partition(".")[0])
                for function in ("connect", "_connect", "Connect") if module is not None else ():
                    put(module, function, lambda *_, name=package, **__: self._refuse(name))
            self.forget()
            yield

    def forget(self) -> None:
        """Drops the connections and sessions of a simulated process that has ended, and resets the cookies of Django's test
        clients."""
        self._twins.clear()
        for scoped in self._scoped:
            scoped.registry = {} if isinstance(scoped.registry, dict) else threading.local()
        for client, cookies in self._clients:
            client.cookies = copy.deepcopy(cookies)
        if has_django():
            from django.db import connections

            for alias in connections:
                connections[alias] = connections.create_connection(alias)

    # Connections and sessions that the user's code holds

    def moved(self, value: Any) -> Any:
        """Returns the replacement for ``value`` during the check, such as a proxy for an open connection or session. Returns
        None if the value needs none."""
        place: tuple[Any, str] | None = _COPIED.get(id(value))
        if type(value) is FunctionType and (value.__module__, value.__name__) == ("django.core.mail", "get_connection"):
            place = sys.modules[value.__module__], value.__name__
        if place is not None:
            return lambda *arguments, **options: getattr(*place)(*arguments, **options)
        make = self._maker(value)
        return None if make is None else ScratchConnectionProxy(type(value), partial(self._twin, value, make))

    def _twin(self, value: Any, make: Callable[[], Any]) -> Any:
        key = id(value), self._is_second()
        if key not in self._twins or _is_closed(self._twins[key]):
            self._twins[key] = make()
        return self._twins[key]

    def _twin_of(self, value: Any) -> Any:
        make = self._maker(value)
        assert make is not None
        return self._twin(value, make)

    def _maker(self, value: Any) -> Callable[[], Any] | None:
        cls = type(value)
        if issubclass(cls, sqlite3.Connection):
            name = self._sources.name_of(value)
            return None if name is None else partial(_like_sqlite, value, name, _has_foreign_keys(value))
        if has_class(value, "psycopg", "Connection"):
            url = self._sources.name_of(value)
            if url is None:
                return None
            return lambda: cls.connect(
                url, autocommit=value.autocommit, row_factory=value.row_factory, cursor_factory=value.cursor_factory
            )
        if issubclass(cls, sqlite3.Cursor) or has_class(value, "psycopg", "Cursor"):
            return (lambda: self._twin_of(value.connection).cursor()) if self._maker(value.connection) else None
        if str(cls.__module__).startswith(tuple(name.partition(".")[0] for name in _UNSEEN)) and hasattr(cls, "close"):
            return partial(self._refuse, cls.__module__.partition(".")[0])
        if has_class(value, "sqlalchemy.engine", "Connection"):
            return lambda: value.engine.connect()
        if has_class(value, "sqlalchemy.orm", "Session"):
            return lambda: cls(
                bind=value.bind and value.bind.engine,
                autoflush=value.autoflush,
                expire_on_commit=value.expire_on_commit,
                binds={key: bind.engine for key, bind in _binds(value).items()},
            )
        if hasattr(cls, "_sa_class_manager") and (state := value._sa_instance_state).persistent:
            return partial(self._loaded, state.session, cls, state.identity)
        return None

    def _loaded(self, session: Any, cls: type[Any], identity: object) -> Any:
        return self._twin_of(session).get(cls, identity)

    # Libraries

    def _sqlalchemy(self, put: Put, stack: ExitStack) -> None:
        for instance in gc.get_objects():
            if not str(type(instance).__module__).startswith("sqlalchemy."):
                continue
            if has_class(instance, "sqlalchemy.engine", "Engine") and "pool" in vars(instance):
                self._engine(instance, put)
            elif has_class(instance, "sqlalchemy.orm", "sessionmaker") and instance.kw.get("bind") is not None:
                stack.enter_context(mock.patch.dict(instance.kw, bind=instance.kw["bind"].engine))
            elif has_class(instance, "sqlalchemy.util", "ScopedRegistry"):
                stack.callback(setattr, instance, "registry", instance.registry)
                self._scoped.append(instance)
        for instance in gc.get_objects():
            if has_class(instance, "sqlalchemy.engine.base", "OptionEngine"):  # it shares the pool, but not the attribute
                put(instance, "dialect", _original(instance).dialect)
        stack.callback(self._scoped.clear)
        record = sys.modules["sqlalchemy.pool.base"]._ConnectionRecord
        put(record, "_ConnectionRecord__connect", _setting_up()(record._ConnectionRecord__connect))
        engine_class = sys.modules["sqlalchemy.engine"].Engine

        def make(original: Any, engine: Any, *arguments: Any, **options: Any) -> None:
            original(engine, *arguments, **options)
            if engine.dialect.name != "sqlite" and engine.dialect.driver != "psycopg":
                self._engine(engine, put)

        # ``create_engine`` learns its options from the parameters in this function's code, which ``decorator`` keeps.
        put(engine_class, "__init__", sys.modules["sqlalchemy.util"].decorator(make)(engine_class.__init__))

    def _engine(self, engine: Any, put: Put) -> None:
        from sqlalchemy.pool import NullPool

        pool = engine.pool
        dialect = engine.dialect
        creator = pool._creator
        if dialect.name == "postgresql" and dialect.driver != "psycopg":
            other = with_psycopg(engine)
            put(engine, "dialect", other.dialect)
            put(engine, "pool", other.pool)
            # The listeners of ``execution_options`` keep the old dialect.
            put(dialect, "_set_connection_characteristics", other.dialect._set_connection_characteristics)
            self._sources.drivers[engine.url.database] = dialect.driver
            return
        if dialect.name == "sqlite" and engine.url.database in (None, "", ":memory:"):
            records = [*getattr(pool, "_all_conns", ()), *filter(None, [vars(pool).get("connection")])]
            name = next((self._sources.name_of(record.dbapi_connection) for record in records if not dialect.is_async), None)
            creator = partial(dialect.connect, name or f"bothends-memory-{id(engine)}")
        elif dialect.name not in ("sqlite", "postgresql"):
            creator = partial(self._refuse, dialect.driver)
        connect = (lambda: creator()) if isinstance(creator, partial) else creator
        put(engine, "pool", NullPool(connect, dialect=pool._dialect, _dispatch=pool.dispatch))

    def _django(self, stack: ExitStack) -> None:
        from django.db import connections

        self._clients = [(client, client.cookies) for client in gc.get_objects() if has_class(client, "django.test", "Client")]
        for client, cookies in self._clients:
            stack.callback(setattr, client, "cookies", cookies)
        for alias in connections:
            wrapper: Any = connections[alias]
            stack.callback(connections.__setitem__, alias, wrapper)
            if wrapper.vendor == "sqlite" and wrapper.is_in_memory_db() and wrapper.connection is not None:
                self._sources.open[str(wrapper.settings_dict["NAME"])] = wrapper.connection


@contextmanager
def _setting_up() -> Iterator[None]:
    SETTING_UP.set(True)
    try:
        yield
    finally:
        SETTING_UP.set(False)


def _original(engine: Any) -> Any:
    return _original(engine._proxied) if hasattr(engine, "_proxied") else engine


def _binds(session: Any) -> Any:
    return getattr(session, "binds", None) or vars(session).get("_Session__binds", {})  # public since SQLAlchemy 2.1


def _flush(session: Any) -> None:
    """Flushes the pending rows of a test fixture's SQLAlchemy session, as its next query would, if a rollback can still undo
    them."""
    is_pending = session.autoflush and session.is_active and (session.new or session.dirty or session.deleted)
    if is_pending and session.bind is not None and not session.bind.dialect.is_async:
        driver = session.connection().connection.dbapi_connection
        commits = getattr(driver, "autocommit", False) is True or (
            isinstance(driver, sqlite3.Connection) and driver.isolation_level is None and not driver.in_transaction
        )
        if not commits:
            session.flush()


def _is_closed(twin: Any) -> bool:
    """Returns whether ``twin`` is a psycopg connection that is closed. Its owner would connect again."""
    return has_class(twin, "psycopg", "Connection") and bool(twin.closed)


def _has_foreign_keys(connection: sqlite3.Connection) -> bool:
    cursor = sqlite3.Cursor(connection)
    cursor.row_factory = None
    return bool(cursor.execute("pragma foreign_keys").fetchone()[0])


def _like_sqlite(original: sqlite3.Connection, name: str, has_foreign_keys: bool) -> sqlite3.Connection:
    twin = sqlite3.connect(name, isolation_level=original.isolation_level)
    twin.row_factory = original.row_factory
    twin.text_factory = original.text_factory
    sqlite3.Connection.execute(twin, f"pragma foreign_keys = {int(has_foreign_keys)}")
    return twin


def _without_pools(pools: Any, put: Put) -> None:
    """Makes psycopg's pools open a connection for each request, without threads or tasks."""

    def get(pool: Any, *_: Any, **__: Any) -> Any:
        connection = pool.connection_class.connect(pool.conninfo, **pool.kwargs or {})
        if pool._configure:
            pool._configure(connection)
        return connection

    async def get_async(pool: Any, *_: Any, **__: Any) -> Any:
        connection = await pool.connection_class.connect(pool.conninfo, **pool.kwargs or {})
        if pool._configure:
            await pool._configure(connection)
        return connection

    async def nothing(*_: Any, **__: Any) -> None: ...

    pool_classes = (pools.ConnectionPool, get, lambda *_, **__: None), (pools.AsyncConnectionPool, get_async, nothing)
    for pool_class, getconn, idle in pool_classes:
        put(pool_class, "getconn", getconn)
        put(pool_class, "putconn", lambda pool, connection: connection.close())
        put(pool_class, "_open", lambda pool: None)
        for name in ("open", "wait", "close"):
            put(pool_class, name, idle)


class ScratchConnectionProxy:
    """Replaces a connection or session of the user's, and forwards everything to ``twin()``: its counterpart on the scratch
    database in the current simulated process.

    The original was open before the check, and so leads to the user's own database.
    """

    __slots__ = ("_bothends_kind", "_bothends_twin")

    def __init__(self, kind: type[Any], twin: Callable[[], Any]) -> None:
        object.__setattr__(self, "_bothends_kind", kind)
        object.__setattr__(self, "_bothends_twin", twin)

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return self._bothends_kind

    def __getattr__(self, name: str) -> Any:
        return getattr(self._bothends_twin(), name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._bothends_twin(), name, value)

    def __enter__(self) -> Any:
        return self._bothends_twin().__enter__()

    def __exit__(self, *reason: Any) -> Any:
        return self._bothends_twin().__exit__(*reason)

    def __iter__(self) -> Any:
        return iter(self._bothends_twin())


def with_psycopg(engine: Any) -> Any:
    """Returns a SQLAlchemy engine like ``engine`` that uses psycopg. It keeps the engine's JSON functions, and those of its
    ``connect_args`` that libpq knows.

    The result replaces an engine whose driver the check cannot intercept.
    """
    from psycopg.pq import Conninfo
    from sqlalchemy import create_engine
    from sqlalchemy.pool import NullPool

    from bothends.explorer.databases.postgresql.snapshots import as_option

    dialect = engine.dialect
    creator = engine.pool._creator
    connect_args = inspect.getclosurevars(creator).nonlocals.get("cparams", {}) if inspect.isfunction(creator) else {}
    known = {option.keyword.decode() for option in Conninfo.get_defaults()}
    arguments = {name: value for name, value in connect_args.items() if name in known and isinstance(value, str | int)}
    if "database" in connect_args:
        arguments["dbname"] = connect_args["database"]
    if settings := connect_args.get("server_settings"):  # of asyncpg
        arguments["options"] = " ".join(as_option(f"{name}={value}") for name, value in settings.items())
    return create_engine(
        engine.url.set(drivername="postgresql+psycopg_async" if dialect.is_async else "postgresql+psycopg"),
        poolclass=NullPool,
        hide_parameters=engine.hide_parameters,
        isolation_level=dialect._on_connect_isolation_level,
        _is_async=dialect.is_async,
        connect_args=arguments,
        json_serializer=dialect._json_serializer,
        json_deserializer=dialect._json_deserializer,
    )
