"""Adapts Django's database connections: derives their URL, executes statements on them, and makes Django's ORM use the worker's
connection.

It imports nothing of Django. A ``wrapper`` is what Django calls a connection, an element of ``django.db.connections``.

In a Django test, a handler's transaction runs on the test's connection, inside the test's own transaction if it has one.
"""

from __future__ import annotations

import copy
import re
import sqlite3
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from functools import cache, partial
from pathlib import PurePath
from traceback import walk_tb
from types import SimpleNamespace
from typing import Any, Literal, cast
from urllib.parse import quote, urlencode

from bothends.errors import ConfigError
from bothends.stores.guard import Guard, outside_refusal
from bothends.stores.steps import Sql, SqlResult, fetched, pyformat

_ONLY_DJANGO = frozenset(
    {
        "assume_role",
        "client_encoding",
        "context",
        "cursor_factory",
        "isolation_level",
        "pool",
        "prepare_threshold",
        "server_side_binding",
    }
)
"""Entries of ``OPTIONS`` that are no parameters of libpq, or that bothends sets itself."""
_IN_TRANSACTION = (2, 3)
"""The states of libpq for a transaction that is open, and for one that has failed."""
_SAVEPOINT = "savepoint bothends_handlers"
_RUN_SAVEPOINT = "savepoint bothends_run"


def dialect_of(wrapper: Any) -> Literal["postgresql", "sqlite"]:
    """Returns the SQL dialect of a Django connection. Raises ConfigError for a database that bothends does not support."""
    if wrapper.vendor not in ("postgresql", "sqlite"):
        raise ConfigError(f"Django's database {wrapper.alias!r} is {wrapper.display_name}; use a PostgreSQL or SQLite database")
    return "sqlite" if wrapper.vendor == "sqlite" else "postgresql"


def url_of(wrapper: Any) -> str:
    """Returns the URL by which relays and workers reach the database of a Django connection, as the same role."""
    settings = wrapper.settings_dict
    if dialect_of(wrapper) == "sqlite":
        name = str(settings["NAME"]).removeprefix("file:").partition("?")[0]
        return "sqlite:///:memory:django" if wrapper.is_in_memory_db() else f"sqlite:///{name}"
    query = {name: str(value) for name, value in settings["OPTIONS"].items() if name not in _ONLY_DJANGO and value is not None}
    if role := settings["OPTIONS"].get("assume_role"):
        escaped = role.replace("\\", "\\\\").replace(" ", "\\ ")
        query["options"] = f"{query.get('options', '')} -c role={escaped}".lstrip()
    user, password, host, port, name = (str(settings[key] or "") for key in ("USER", "PASSWORD", "HOST", "PORT", "NAME"))
    if not host or any(sign in host + port for sign in "/,:@"):  # a socket, several hosts, or IPv6
        query |= {key: value for key, value in (("host", host), ("port", port)) if value}
        host = port = ""
    login = quote(user, safe="") + (f":{quote(password, safe='')}" if password else "")
    at_sign = "@" if login else ""
    colon = ":" if port else ""
    url = f"postgresql://{login}{at_sign}{host}{colon}{port}/{quote(name, safe='')}"
    return f"{url}?{urlencode(query, quote_via=quote)}" if query else url


def own_broker(wrapper: Any) -> str:
    """Returns the URL of the broker that needs no further server: the database itself, or a file beside it."""
    url = url_of(wrapper)
    if dialect_of(wrapper) == "postgresql":
        return url
    return "memory://django" if wrapper.is_in_memory_db() else f"embedded:{url.removeprefix('sqlite:')}-events"


def may_fail_on_locks(wrapper: Any) -> bool:
    """Returns whether a Django connection uses SQLite with deferred transactions, so that a transaction that reads and then
    writes fails at once while a relay or worker writes."""
    mode = wrapper.settings_dict["OPTIONS"].get("transaction_mode") or ""
    return dialect_of(wrapper) == "sqlite" and mode.upper() not in ("IMMEDIATE", "EXCLUSIVE")


def in_transaction(wrapper: Any) -> bool:
    """Returns whether a Django connection is in a transaction. The atomic blocks of a ``TestCase`` do not count: they would
    hide a missing ``atomic()`` until production."""
    if wrapper.in_atomic_block:
        return not all(block._from_testcase for block in wrapper.atomic_blocks)
    return not wrapper.get_autocommit()


def is_left_open(wrapper: Any) -> bool:
    """Returns whether a Django connection has an open transaction, even one that Django has not begun."""
    if (driver := wrapper.connection) is None:
        return False
    if wrapper.vendor == "postgresql":
        return bool(driver.info.transaction_status in _IN_TRANSACTION)
    if wrapper.vendor == "sqlite":
        return bool(driver.in_transaction)
    return bool(wrapper.in_atomic_block or not wrapper.autocommit)


def alias_of(error: BaseException) -> str | None:
    """Returns the alias of the Django connection that raised ``error``; None if it is the worker's connection or cannot be
    found. The error does not name the alias, but its traceback passes through the ``DatabaseErrorWrapper`` of that
    connection."""
    for frame, _ in walk_tb(error.__traceback__):
        if frame.f_code.co_qualname == "DatabaseErrorWrapper.__exit__":
            wrapper = frame.f_locals["self"].wrapper
            return None if isinstance(wrapper, _BorrowedConnectionMixin) else str(wrapper.alias)
    return None


class DjangoExecutor:
    """Executes statements on Django's cursor, so that errors are Django's and ``assertNumQueries`` counts them."""

    def __init__(self, wrapper: Any) -> None:
        self._wrapper = wrapper

    def execute(self, statement: Sql, /) -> SqlResult:
        wrapper = self._wrapper
        text, params = (pyformat(statement.text), dict(statement.params)) if statement.params else (statement.text, None)
        try:
            with wrapper.cursor() as cursor:
                cursor.execute(text, params)
                return fetched(cursor, statement)
        except Exception as error:
            if wrapper.in_atomic_block:  # as after a failed save(): a caller that catches the error must not commit
                wrapper.needs_rollback = True
                wrapper.rollback_exc = error
            raise


def typed(guarded: type[Guard]) -> type[Guard]:
    """Returns the guarded connection class to use with Django. For SQLite that is a subclass which converts dates and times,
    since that option can only be set when the connection opens."""
    return _typed(cast("Any", guarded)) if issubclass(guarded, sqlite3.Connection) else guarded


@cache
def _typed(guarded: Any) -> type[Guard]:
    def begin(self: Any, *arguments: Any, **options: Any) -> None:
        guarded.__init__(self, *arguments, **options, detect_types=sqlite3.PARSE_DECLTYPES | sqlite3.PARSE_COLNAMES)

    return type(guarded.__name__, (guarded,), {"__init__": begin})


class _BorrowedConnectionMixin:
    """A mixin for the project's Django database backend that makes it use the worker's connection. The backend sets that
    connection up as if it had opened it, and Django then only makes savepoints on it."""

    bothends_driver: Any
    """The worker's driver connection, or None while the runner has returned it to the pool."""
    vendor: str

    def get_new_connection(self, params: dict[str, Any]) -> Any:
        driver, backend = self.bothends_driver, super().get_new_connection  # type: ignore[misc]
        if self.vendor == "sqlite":
            return backend({**params, "factory": lambda *_, **__: driver})
        if "context" not in params:
            raise ConfigError("Django uses psycopg2, and workers need psycopg 3; run: pip install 'bothends[postgresql]'")
        driver.use(params["context"], params["cursor_factory"])
        self.Database = SimpleNamespace(connect=lambda **_: driver)
        try:
            return backend(params)
        finally:
            del self.Database

    def create_cursor(self, name: str | None = None) -> Any:
        if self.bothends_driver is None:
            raise outside_refusal()
        cursor = super().create_cursor(name)  # type: ignore[misc]
        if name:  # the driver is in autocommit mode, for which Django asks for a cursor that outlives the transaction
            cursor._withhold = False
        return cursor

    def check_constraints(self: Any, table_names: list[str] | None = None) -> None:
        """Checks deferred constraints like Django's method. On PostgreSQL that also fires the trigger that refuses a handler's
        COMMIT. So the trigger is allowed to pass inside a savepoint, whose rollback makes it pending again."""
        check = super().check_constraints  # type: ignore[misc]
        if self.vendor == "sqlite":
            check(table_names)
            return
        savepoint = self.savepoint()
        try:
            with self.cursor() as cursor:
                cursor.execute("select set_config('bothends.commit', pg_current_xact_id()::text, true)")
            check(table_names)
        finally:
            self.savepoint_rollback(savepoint)
            self.savepoint_commit(savepoint)

    def _set_autocommit(self, autocommit: bool) -> None:
        """Does nothing: the worker begins and ends transactions."""

    def close(self) -> None:
        """Does nothing: the worker closes the connection."""

    def close_if_unusable_or_obsolete(self) -> None:
        """Does nothing, so that a handler may call ``close_old_connections``."""


def is_behind_pooler(wrapper: Any) -> bool:
    """Returns whether a Django connection that was made by ``lent`` goes through a connection pooler."""
    if wrapper.vendor == "sqlite":
        return False
    from bothends.stores.postgresql.pooler import pooler_of  # its package needs psycopg 3

    return pooler_of(wrapper.connection) is not None


def forget_session(wrapper: Any) -> None:
    """Makes a Django backend drop its cached session state, as when it closes, but keeps the connection open. The worker rolls
    back and resets settings without Django's knowledge, and django-tenants, for example, caches the ``search_path`` that it has
    set."""
    driver = wrapper.connection
    callbacks = wrapper.run_on_commit
    wrapper.connection = None
    try:
        backend: Any = super(_BorrowedConnectionMixin, wrapper) if isinstance(wrapper, _BorrowedConnectionMixin) else wrapper
        backend.close()
    finally:
        wrapper.connection = driver
        wrapper.run_on_commit = callbacks


def lent(wrapper: Any, driver: object) -> Any:
    """Returns a new Django connection with the backend and settings of ``wrapper``, which runs on the worker's connection
    ``driver``."""
    configured = wrapper.settings_dict["OPTIONS"]
    options = {name: value for name, value in configured.items() if name not in ("pool", "isolation_level")}
    settings = wrapper.settings_dict | {"OPTIONS": options, "AUTOCOMMIT": True, "CONN_HEALTH_CHECKS": False}
    connection = _lent_class(wrapper.__class__)(settings, wrapper.alias)
    connection.bothends_driver = driver
    connection.inc_thread_sharing()  # the guard of the connection knows which threads may use it
    connection.connect()
    return connection


@cache
def _lent_class(backend: Any) -> Any:
    return type(backend.__name__, (_BorrowedConnectionMixin, backend), {})


def is_test_database(wrapper: Any) -> bool:
    """Returns whether the database has the name that Django gives one for tests. Parallel runs add a suffix to it."""
    if wrapper.vendor == "sqlite" and wrapper.is_in_memory_db():
        return True
    name = wrapper.settings_dict["NAME"]
    chosen = wrapper.settings_dict["TEST"]["NAME"]
    name = PurePath(name or "").name
    if not chosen:
        return name.startswith("test_")
    stem, suffix = map(re.escape, (PurePath(chosen).stem, PurePath(chosen).suffix))
    return re.fullmatch(rf"{stem}(_\d+)?{suffix}(_.+)?", name) is not None


def urls_of(wrappers: Iterable[Any]) -> list[str]:
    """Returns the URLs of those Django connections whose database bothends supports."""
    return [url_of(wrapper) for wrapper in wrappers if wrapper.vendor in ("postgresql", "sqlite")]


def borrowed(wrapper: Any) -> Any:
    """Returns a second Django connection that shares the driver connection of ``wrapper``, but has its own atomic blocks and
    commit callbacks."""
    wrapper.ensure_connection()
    connection = copy.copy(wrapper)
    connection.__class__ = _lent_class(wrapper.__class__)
    connection.bothends_driver = wrapper.connection
    connection.execute_wrappers = []
    connection.queries_log = deque(maxlen=wrapper.queries_limit)
    connection.settings_dict = dict(wrapper.settings_dict)
    return connection


class NestedTestTransaction:
    """Stands in for a handler's transaction in a Django test: a savepoint in the test's transaction, or a real transaction if
    the test has none. It begins when it is created."""

    def __init__(self, wrapper: Any) -> None:
        wrapper.ensure_connection()
        self._driver = wrapper.connection
        # on SQLite a savepoint begins a transaction if none is open
        self._nested = wrapper.in_atomic_block or wrapper.vendor == "sqlite"
        self._send(_SAVEPOINT if self._nested else "begin")

    def begin_run(self) -> None:
        """Makes the savepoint that a worker makes for a handler that follows others in its transaction."""
        self._send(_RUN_SAVEPOINT)

    def undo_run(self) -> None:
        self._send(f"rollback to {_RUN_SAVEPOINT}")

    def end(self, *, committed: bool) -> None:
        if not self._nested:
            self._send("commit" if committed else "rollback")
            return
        if not committed:
            self._send(f"rollback to {_SAVEPOINT}")
        self._send(f"release {_SAVEPOINT}")

    def _send(self, text: str) -> None:
        with closing(self._driver.cursor()) as cursor:
            cursor.execute(text)


@contextmanager
def kept_open(driver: Any, refuse: Callable[[str], None]) -> Iterator[None]:
    """Keeps a handler from ending the test's transaction through the driver, by calling ``refuse`` instead. Has no effect on
    psycopg2, whose connections cannot be patched."""
    if isinstance(driver, sqlite3.Connection):
        driver.set_authorizer(partial(_authorize, refuse))
        try:
            yield
        finally:
            driver.set_authorizer(None)
        return
    attributes = getattr(driver, "__dict__", {})
    names = ("commit", "rollback", "close")
    attributes.update({name: partial(refuse, f"called {name}()") for name in names})
    try:
        yield
    finally:
        for name in names:
            del attributes[name]


def _authorize(refuse: Callable[[str], None], action: int, name: str | None, *_: object) -> int:
    if action != sqlite3.SQLITE_TRANSACTION:
        return sqlite3.SQLITE_OK
    refuse(f"sent {name}")  # SQLite denies a statement whose authorizer raises an error
    return sqlite3.SQLITE_DENY
