"""The user's project around a function that is checked: its modules, its database, and its stand-ins.

Every connection that was open before the check leads to the user's own database. Those that the check can reach are replaced
(``connection_holders.py``). The rest are blocked here, wherever they are kept.
"""

from __future__ import annotations

import ast
import contextlib
import gc
import inspect
import logging
import os
import re
import sqlite3
import sys
import threading
import warnings
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from importlib import import_module
from importlib.util import resolve_name
from os.path import relpath
from types import ModuleType
from typing import Any, NoReturn
from unittest import mock
from urllib.parse import urlsplit

from bothends.base.config.urls import mask
from bothends.errors import ConfigError
from bothends.explorer.databases import ScratchDatabase
from bothends.explorer.databases.connections import DbSimulationStateProtocol
from bothends.explorer.databases.snapshots import UserDbCloneScript
from bothends.explorer.databases.sqlite.drivers import recording_sqlite_class
from bothends.explorer.functions.connection_holders import UserDbRedirector
from bothends.explorer.functions.django_requests import has_django
from bothends.explorer.functions.plain_caller import CheckerFunctionCaller
from bothends.explorer.functions.samples import SampleCallArguments
from bothends.explorer.functions.servers import FakeHttpServers
from bothends.explorer.functions.sources import UserDatabaseFinder, has_class
from bothends.explorer.world.outside import shown
from bothends.explorer.world.recorder import FaultInjectingRunRecorder, users_place
from bothends.service import Service
from bothends.stores.guard import Guard
from bothends.testing.guard import OutsideRefused, SideEffectKind, SourceLocation, is_user_file, resolve_user_imports
from bothends.testing.patches import replacing
from bothends.testing.stand_ins import DuplicateCallCountMode

_NAMES_MAX = 10
_PLACEHOLDER = re.compile(r"%%|%(\(\w+\))?[-#+.\d]*[a-z]")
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


class CheckerProjectAdapter:
    """The user's project around a checked function: its modules, its database and its stand-ins. Implements
    ``CheckerOrmAdapter``.

    It serves two simulations: the first stops where the code connects, and the second begins with a copy of that database.
    ``scene`` is the current one.
    """

    scene: DbSimulationStateProtocol

    def __init__(self, caller: CheckerFunctionCaller, named: Sequence[str]) -> None:
        self._caller = caller
        self.caller_notes = caller.notes
        self._named = named
        self._sources, self.servers = UserDatabaseFinder(), FakeHttpServers()
        self._holders = UserDbRedirector(self._sources, lambda: self.scene.recording.is_beside, self._refuse)
        self._snapshot: UserDbCloneScript | None = None
        self.moved = caller.moved = self._holders.moved
        caller.unrecorded = self._unrecorded
        caller.recording = lambda: self.scene.recording
        self._warned: set[tuple[str, int]] = set()
        self._sealed = PriorConnectionBlocker()
        self._imported_by = cache(lambda module: list(_imported_by(module)))
        """Returns the names that a module imports. It is cached, since parsing the modules of a large project takes a
        second."""
        self.services = self._services()

    def _services(self) -> list[Service]:
        """Returns the services whose outbox or inbox the code may use, or else a placeholder service that only provides the
        tables of bothends."""
        resolve_user_imports()
        user_modules = self._reached(self._caller.modules)
        services = [value for module in user_modules for value in vars(module).values() if issubclass(type(value), Service)]
        if has_django() and sys.modules["django.apps"].apps.is_installed("bothends.django"):
            services.append(import_module("bothends.django.conf").project_service())
        for included in dict.fromkeys(name for service in services for name in service.include):
            import_module(included)
        resolve_user_imports()
        return list({service.name: service for service in services}.values()) or [Service("check")]

    def module_names(self) -> list[str]:
        roots = list(self._caller.modules)
        if has_django():
            apps = tuple(f"{app.name}." for app in sys.modules["django.apps"].apps.get_app_configs())
            roots += [name for name in sys.modules if f"{name}.".startswith(apps) and ".migrations" not in name]
        return [module.__name__ for module in self._reached([*self._named, *roots])]

    def modules(self) -> list[ModuleType]:
        return self._reached(self.module_names())

    def _reached(self, names: Sequence[str]) -> list[ModuleType]:
        """Returns the user's modules among ``names``, and those that they import, directly or indirectly."""
        modules: dict[str, ModuleType] = {}
        waiting = deque(names)
        while waiting:
            name = waiting.popleft()
            module = sys.modules.get(name)
            if module is None or name in modules or not is_user_file(getattr(module, "__file__", None) or "<"):
                continue
            modules[name] = module
            waiting.extend(self._imported_by(module))
        return list(modules.values())

    def roots(self) -> list[object]:
        samples = [sample for sample in self._caller.messages if isinstance(sample, SampleCallArguments)]
        return [*self._caller.roots(), *(value for sample in samples for value in (*sample.positional, *sample.named.values()))]

    # The database

    def read_database(self) -> str | None:
        """Reads the database to which the code has connected, and returns its URL if that is PostgreSQL."""
        used = self._sources.used
        self._snapshot = (
            UserDbCloneScript() if used is None else self._sources.read(frozenset(service.schema for service in self.services))
        )
        return used if self._sources.is_postgresql else None

    def sqlite_names(self) -> list[str]:
        return [self._sources.used] if self._snapshot is not None and self._sources.used is not None else []

    def has_moved(self, place: str) -> bool:
        """Returns whether ``place``, an open file or network address, belongs to the user's database, which the check replaces
        by a copy."""
        used = self._sources.used
        if used is None or not self._sources.is_postgresql:
            return used is not None and place.startswith(used)
        return place.endswith(f":{urlsplit(used).port or 5432}")

    def prepare(self, session: Any, opened: ScratchDatabase) -> None:
        if self._snapshot is not None:
            self._snapshot.write(opened.anchor.driver)

    @contextmanager
    def moved_to(self, url: str) -> Iterator[None]:
        with ExitStack() as stack:
            stack.callback(logging.disable, logging.root.manager.disable)
            logging.disable()  # frameworks log each error that the check makes
            stack.enter_context(mock.patch.object(logging.Logger, "error", self._log_error))
            stack.enter_context(self.servers.with_every_field())
            stack.enter_context(self._holders.aside())
            if self._snapshot is None:
                path = url.removeprefix("sqlite:///")
                stack.enter_context(self._sources.watched(path, self.scene.guard.is_own_thread, self._stop))
            stack.enter_context(self._sealed.refusing(self._refuse_preexisting_connection))
            stack.enter_context(mock.patch.dict(os.environ, self._snapshot.environment if self._snapshot else {}))
            stack.enter_context(warnings.catch_warnings())
            warnings.filterwarnings("always", "coroutine .* was never awaited")
            warnings.showwarning = partial(self._warn, warnings.showwarning)
            yield

    def _log_error(self, msg: object, *args: object, **_: object) -> None:
        """Replaces ``Logger.error``, and records that the code logged an error, since it may have skipped its work. Arguments
        may be secret, so all but small numbers are shown by their class."""
        if self.scene.recording.running:
            values = (str(arg) if type(arg) is int and 0 <= arg < 1000 else f"‹{type(arg).__name__}›" for arg in args)
            text = (
                _PLACEHOLDER.sub(lambda found: "%" if found[0] == "%%" else next(values, "…"), str(msg)) if args else str(msg)
            )
            suffix = f" ({type(error).__name__})" if (error := sys.exception()) else ""
            place = "".join(f" at {os.path.basename(line.file)}:{line.line}" for line in users_place(is_user_file)[:1])
            self.scene.recording.note("logs", shown("", text) + suffix + place)

    def _warn(self, show: Callable[..., None], message: object, kind: type[Warning], file: str, line: int, *more: Any) -> None:
        """Replaces ``warnings.showwarning``, and reports a forgotten ``await`` in the user's code. That is skipped after a
        fault, when coroutines are dropped for good reasons."""
        recording = self.scene.recording
        if "was never awaited" not in str(message):
            if (file, line) not in self._warned:  # each run would repeat it
                self._warned.add((file, line))
                show(message, kind, file, line, *more)
        elif recording.running and not (recording.plan or recording.is_moot) and is_user_file(file):
            where = SourceLocation(file, line, self._caller.name)
            self.scene.guard.note(SideEffectKind.LEFT, str(message), "put `await` before it", where)

    def _refuse_preexisting_connection(self) -> NoReturn:
        self.scene.guard.refuse(
            SideEffectKind.WRITE,
            "a connection that was open before the check, and leads to your own database,",
            "the check replaces synchronous connections and sessions that are arguments, globals, or attributes of your own "
            "classes; keep the connection in one of those places, or connect in the function",
        )

    def _stop(self) -> NoReturn:
        self.scene.recording.give_up()

    def _refuse(self, driver: str) -> NoReturn:
        self.scene.guard.refuse(
            SideEffectKind.CALL,
            f"a connection through {driver}",
            "the check can copy SQLite, and PostgreSQL behind psycopg 3 or SQLAlchemy; configure the code with one of these",
        )

    @contextmanager
    def session(self) -> Iterator[None]:
        """Surrounds a case or an invariant. It provides no session, and only makes sure that the code within gets new
        connections."""
        try:
            self.forget()
            yield
        finally:
            self.forget()

    def forget(self) -> None:
        self._holders.forget()

    @contextmanager
    def _unrecorded(self) -> Iterator[None]:
        recording = self.scene.recording
        running, recording.running = recording.running, False
        try:
            yield
        finally:
            recording.running = running

    def notes(self, recording: FaultInjectingRunRecorder) -> Iterator[str]:
        used = self._sources.used
        if used is not None:
            name = (
                mask(used) if self._sources.is_postgresql else "the database in memory" if "memory" in used else relpath(used)
            )
            yield f"each run starts from a copy of {name}"
        if used is not None and (driver := self._sources.drivers.get(urlsplit(used).path[1:])):
            yield f"psycopg stands in for {driver}, whose uncommitted rows are not copied"
        if self._snapshot is not None and self._snapshot.left_out:
            yield f"not copied: {'; '.join(self._snapshot.left_out[:_NAMES_MAX])}"
        calls = [b.call for b in recording.boundaries if b.call is not None]
        servers = {server._name for server in self.servers.made.values()}
        if names := dict.fromkeys(
            call.name for call in calls if call.scope in servers or call.effect is DuplicateCallCountMode.ONCE
        ):
            yield f"stand-ins answer {', '.join(list(names)[:_NAMES_MAX])}"
        if fields := list(self.servers.asked)[:_NAMES_MAX]:
            yield f"their answers have made-up values for {', '.join(fields)}; set real values with --answer"
        yield from self.caller_notes


def _imported_by(module: ModuleType) -> Iterator[str]:
    """Yields the names in a module's import statements, also in those within functions."""
    try:
        tree = ast.parse(inspect.getsource(module))
    except OSError, SyntaxError:  # it has no source
        return
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and (module.__package__ or not node.level):
            name = resolve_name("." * node.level + (node.module or ""), module.__package__)
            yield from (name, *(f"{name}.{alias.name}" for alias in node.names))


class PriorConnectionBlocker:
    """Finds the database connections that are open now, so that ``refusing`` can block their use during the check.

    Raises ConfigError for those that cannot be blocked: a psycopg2 connection that SQLAlchemy does not hold, and an SQLite
    connection of another thread.
    """

    def __init__(self) -> None:
        objects = gc.get_objects()
        self._sqlite = [item for item in objects if issubclass(type(item), sqlite3.Connection) and not isinstance(item, Guard)]
        self._others = {id(item): item for item in objects if type(item).__name__.endswith(("Connection", "ConnectionFairy"))}
        pooled = {id(record.dbapi_connection) for record in objects if type(record).__name__ == "_ConnectionRecord"}
        unwatched = (
            item for item in objects if has_class(item, "psycopg2.extensions", "connection") and id(item) not in pooled
        )
        if any(not connection.closed for connection in unwatched):
            raise ConfigError(
                "a psycopg2 connection is open, and the check could not keep it from changing your database; connect with "
                "psycopg 3 or through SQLAlchemy"
            )
        wrapped = {id(instance._connection) for instance in objects if has_class(instance, "aiosqlite", "Connection")}
        threads = (_other_thread(connection) for connection in self._sqlite if id(connection) not in wrapped)
        if thread := next(filter(None, threads), None):
            raise ConfigError(
                f"the thread {thread} has an SQLite connection open, and the check could not keep it from changing your "
                f"database; close it first, or open it with check_same_thread=False"
            )

    @contextmanager
    def refusing(self, refuse: Callable[[], NoReturn]) -> Iterator[None]:
        def authorize(action: int, name: str | None, value: str | None, *_: Any) -> int:
            if not (action == sqlite3.SQLITE_PRAGMA and name in _ASKED and value is None):
                # The guard has recorded the refusal, and SQLite raises its own error.
                with contextlib.suppress(OutsideRefused):
                    refuse()
                return sqlite3.SQLITE_DENY
            return sqlite3.SQLITE_OK

        def asking(original: Any) -> Any:
            return lambda connection, *arguments, **options: (
                refuse() if id(connection) in self._others else original(connection, *arguments, **options)
            )

        def backup(source: sqlite3.Connection, target: sqlite3.Connection, **options: Any) -> None:
            if target in self._sqlite:  # SQLite asks neither its authorizer nor its query_only
                refuse()
            sqlite3.Connection.backup(source, target, **options)

        with replacing() as put, ExitStack() as stack:
            put(recording_sqlite_class(sqlite3.Connection), "backup", backup)
            for (module, name), methods in _METHODS.items():
                for method in methods if (cls := getattr(sys.modules.get(module), name, None)) is not None else ():
                    put(cls, method, asking(getattr(cls, method)))
            for connection in self._sqlite:
                with contextlib.suppress(sqlite3.ProgrammingError):  # it is closed, or only its own thread can use it
                    stack.callback(_release, connection, _set_query_only(connection, 1))  # blobopen asks no authorizer
                    connection.set_authorizer(authorize)
            yield


def _other_thread(connection: sqlite3.Connection) -> str | None:
    """Returns the name of the live thread to which an open SQLite ``connection`` is restricted, or None if this thread may use
    it."""
    try:
        connection.total_changes  # noqa: B018  (raises if it is closed)
        connection.getlimit(sqlite3.SQLITE_LIMIT_LENGTH)
    except sqlite3.ProgrammingError as error:
        creators = (thread.name for thread in threading.enumerate() if f"created in thread id {thread.ident} " in str(error))
        return next(creators, None)
    return None


def _set_query_only(connection: sqlite3.Connection, value: int) -> int:
    """Removes the connection's authorizer, sets ``pragma query_only`` to ``value``, and returns its former value."""
    connection.set_authorizer(None)
    cursor = sqlite3.Cursor(connection)
    former: int = cursor.execute("pragma query_only").fetchall()[0][0]
    cursor.execute(f"pragma query_only = {value}")
    return former


def _release(connection: sqlite3.Connection, query_only: int) -> None:
    with contextlib.suppress(sqlite3.ProgrammingError):  # the code has closed it
        _set_query_only(connection, query_only)
