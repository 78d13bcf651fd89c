"""Watches psycopg during an exploration: every connection goes to the scratch database, and every statement of the user's
code passes through the recording.

Connections are watched at ``connect`` of both classes. Statements are watched in psycopg's internal generators, which all
its connections, cursors and pools use, synchronous or not. These generators are not part of psycopg's public API:
``_refuse_unknown`` raises an error if a version of psycopg has others. Statements of bothends have already passed the
recording in ``databases/connections.py``.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import psycopg
from psycopg import pq
from psycopg._connection_base import BaseConnection
from psycopg._cursor_base import BaseCursor
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from bothends.errors import ConfigError
from bothends.explorer.databases.connections import SETTING_UP, DbSimulationStateProtocol
from bothends.explorer.databases.postgresql.server_clock import SET, with_simulated_clock
from bothends.explorer.world.boundaries import Crash, Fault, FaultPointKind
from bothends.explorer.world.statements import kind_of, may_write
from bothends.explorer.world.turns import RunningSqlHandle
from bothends.stores.postgresql.round_trips import SqlPipelineSender
from bothends.testing.clients import PSYCOPG_OPTIONS, places, replace_connect
from bothends.testing.guard import SideEffectKind
from bothends.testing.kernel.guard import KERNEL
from bothends.testing.patches import Put, replacing

_SERVER_CURSORS = psycopg.ServerCursor.__mro__[1]
"""The base class of synchronous and asynchronous server cursors. Its module differs between versions of psycopg."""
_CURSORS: tuple[tuple[Any, str], ...] = (
    (BaseCursor, "_execute_gen"),
    (BaseCursor, "_executemany_gen_pipeline"),
    (BaseCursor, "_executemany_gen_no_pipeline"),
    (BaseCursor, "_stream_send_gen"),
    (BaseCursor, "_start_copy_gen"),
    (_SERVER_CURSORS, "_declare_gen"),
)
_COMMANDS = (BaseConnection, "_exec_command")
"""The generator with which a psycopg connection sends BEGIN, COMMIT and savepoints."""
_MARK = "bothends_link"
_FAILING = (
    "do $$ begin raise exception using errcode = 'XX000', message = 'a statement that fails (made by the crash explorer)'; "
    "end $$"
)
"""Makes a user's statement fail on the server, so that its transaction is in the same state as after a real error."""
_GRAIN_US = 1_000
"""Microseconds by which the server's simulated clock may be behind. It is only set when the difference is larger."""
_GONE_S = 30.0
_AS_NEW = (
    b"close all; set session authorization default; reset all; deallocate all; unlisten *; "
    b"select pg_advisory_unlock_all(); discard sequences; discard temp"
)
"""Statements that reset a session like DISCARD ALL, but keep the plans of functions, which take longest to make."""
_IDLE = pq.TransactionStatus.IDLE


class InterceptedConnectionState:
    """What the checker knows about one intercepted psycopg connection."""

    __slots__ = ("key", "ours", "users")

    def __init__(self, key: str, *, users: bool) -> None:
        self.key = key
        self.users = users
        """Whether the user's code opened this connection."""
        self.ours = not users
        """Whether the connection's statements are already recorded elsewhere, or need no recording."""


def connection_state_of(driver: Any) -> InterceptedConnectionState:
    state: InterceptedConnectionState = getattr(driver, _MARK)
    return state


def lost() -> psycopg.OperationalError:
    return psycopg.OperationalError("the connection is lost (made by the crash explorer)")


class PsycopgInterceptor:
    """Patches psycopg so that statements are recorded and faults can be injected. Connections to the databases of ``urls`` are
    redirected to the scratch database ``name``; all others are refused."""

    def __init__(self, scene: DbSimulationStateProtocol, name: str, urls: list[str]) -> None:
        self._scene = scene
        self._name = name
        self._known: set[str] = set().union(*(places(url) | places(url, dbname=name) for url in urls))
        self._dead = pq.PGconn.connect_start(b"nowhere")  # malformed, so it connects to nothing
        self._dead.finish()
        self._idle: dict[str, list[pq.abc.PGconn]] = {}
        self._records: list[Any] = []
        """SQLAlchemy's records of pooled connections."""
        self._told_us = 0
        self.anchor: Any = None
        """The explorer's own connection."""
        self.users: list[Any] = []
        """The user's connections that are open."""

    # Connections

    def _target(self, conninfo: str) -> str:
        params = conninfo_to_dict(conninfo)
        if not places(conninfo) <= self._known:
            server = params.get("host") or "this host"
            self._scene.guard.refuse(
                SideEffectKind.CALL,
                f"a connection to the PostgreSQL database {params.get('dbname')!r} on {server}",
                "the check only uses a copy of the service's own database: pass that database's URL as database=, or wrap a "
                "stand-in for the other database in recorded(...)",
            )
        return make_conninfo("", **params | {"dbname": self._name})

    def _key(self, conninfo: str, options: dict[str, Any]) -> tuple[str, dict[str, Any]]:
        """Returns the connection string that leads to the scratch database, and the options that are meant for psycopg itself.
        Raises Crash and ConfigError."""
        if self._scene.recording.dead:
            raise Crash
        settings = {name: value for name, value in options.items() if name in PSYCOPG_OPTIONS}
        server = {name: value for name, value in options.items() if name not in PSYCOPG_OPTIONS}
        target = self._target(make_conninfo(conninfo, **server))
        return make_conninfo(target, application_name="bothends explorer"), settings

    def _reused(self, cls: Any, key: str, settings: dict[str, Any]) -> Any:
        """Returns a connection with a cleaned session from an earlier run, or None if there is none."""
        idle = self._idle.get(key)
        if not idle or settings.get("context") is not None:
            return None
        connection = cls(idle.pop())
        for name, value in settings.items():
            if name == "prepare_threshold" or (name.endswith("_factory") and value is not None):
                setattr(connection, name, value)
        return connection

    def _opened(self, connection: Any, key: str) -> Any:
        setattr(connection, _MARK, InterceptedConnectionState(key, users=True))
        self.users.append(connection)
        return connection

    def _connecting(self, original: Any) -> Any:
        def connect(cls: Any, conninfo: str = "", **options: Any) -> Any:
            key, settings = self._key(conninfo, options)
            connection = self._reused(cls, key, settings)
            if connection is None:
                with KERNEL.exempt():
                    connection = original(cls, key, **settings)
            else:
                connection.set_autocommit(settings.get("autocommit", False))
            return self._opened(connection, key)

        return connect

    def _connecting_async(self, original: Any) -> Any:
        async def connect(cls: Any, conninfo: str = "", **options: Any) -> Any:
            key, settings = self._key(conninfo, options)
            connection = self._reused(cls, key, settings)
            if connection is None:
                connection = await KERNEL.exempt_steps(original(cls, key, **settings))
            else:
                await connection.set_autocommit(settings.get("autocommit", False))
            return self._opened(connection, key)

        return connect

    def adopt(self, driver: Any) -> None:
        """Marks a connection as opened by the explorer or by bothends, not by the user's code."""
        state = connection_state_of(driver)
        state.users = False
        state.ours = True
        self.users.remove(driver)

    def let_go(self, driver: Any) -> None:
        """Closes a connection cleanly. If no transaction is open, its server session is reset and kept for a later run."""
        pgconn = driver.pgconn
        key = connection_state_of(driver).key
        if pgconn.status != pq.ConnStatus.OK:
            return
        if pgconn.transaction_status != _IDLE or pgconn.pipeline_status:
            self.drop([driver])
            return
        if pgconn.exec_(_AS_NEW).status != pq.ExecStatus.COMMAND_OK:
            self.drop([driver])
            return
        driver.pgconn = self._dead
        self._idle.setdefault(key, []).append(pgconn)

    def drop(self, drivers: list[Any]) -> None:
        """Ends the connections. When this returns, the server has rolled back their transactions."""
        alive = [d for d in drivers if d.pgconn.status == pq.ConnStatus.OK]
        pids = [d.pgconn.backend_pid for d in alive]
        for driver in alive:
            driver.pgconn.finish()
        if pids:
            self._wait_for_the_end_of(pids)

    def _wait_for_the_end_of(self, pids: list[int]) -> None:
        asked = b"select count(*) from pg_stat_activity where pid = any($1::int[])"
        until = time.perf_counter() + _GONE_S
        while self.ask(asked, ["{" + ",".join(map(str, pids)) + "}"]) != "0":
            if time.perf_counter() > until:  # the server is overloaded
                raise RuntimeError(f"PostgreSQL did not terminate the sessions {pids} of a crashed process in time")

    def ask(self, text: bytes, values: list[str]) -> str:
        """Runs a query on the checker's own connection, and returns the first value of the result."""
        result = self.anchor.pgconn.exec_params(text, [value.encode() for value in values])
        if result.status != pq.ExecStatus.TUPLES_OK:
            raise psycopg.errors.error_from_result(result)
        return (result.get_value(0, 0) or b"").decode()

    def drop_users(self) -> None:
        """Closes the connections of the user's code, because its simulated process has died. SQLAlchemy's pools then connect
        again."""
        users, self.users = self.users, []
        self.drop(users)
        for record in self._records:
            record.dbapi_connection = None  # SQLAlchemy connects again at the next use
        self._records.clear()

    def close(self) -> None:
        self.drop_users()
        for idle in self._idle.values():
            for pgconn in idle:
                pgconn.finish()
        self._idle.clear()

    # Time

    def restart_clock(self) -> None:
        self._told_us = 0

    def _sync_server_clock(self) -> None:
        now_us = int(self._scene.clock.peek_s() * 1e6)
        if now_us >= self._told_us + _GRAIN_US and self.anchor is not None:
            self._told_us = now_us
            self.ask(SET.encode(), [str(now_us)])

    # Statements

    def _arrive(self, driver: Any, state: InterceptedConnectionState, text: str) -> Fault | None:
        self._sync_server_clock()
        recording = self._scene.recording
        if state.ours or not recording.running or SETTING_UP.get():
            return None
        kind = kind_of(text)
        is_autocommitted = driver.autocommit and driver.pgconn.transaction_status == _IDLE
        durable = kind is FaultPointKind.COMMIT or (is_autocommitted and may_write(text))
        return recording.arrive(kind, text, users=True, durable=durable, connection=id(state) if state.users else 0)

    def _through(
        self,
        driver: Any,
        text: str,
        do: Callable[[], Generator[Any, Any, Any]],
        fail: Callable[[], Generator[Any, Any, Any]] | None,
    ) -> Generator[Any, Any, Any]:
        state: InterceptedConnectionState | None = getattr(driver, _MARK, None)
        if state is None:
            self._scene.guard.refuse(
                SideEffectKind.CALL,
                "a connection to PostgreSQL that was opened before the exploration",
                "that connection leads to your real database; open connections where they are used, in the service's "
                "lifespan, or use ctx.connection",
            )
        fault = self._arrive(driver, state, text)
        is_commit = kind_of(text) is FaultPointKind.COMMIT
        if fault is Fault.FAILS:
            if is_commit or fail is None:
                self.drop([driver])
                raise lost()
            yield from fail()
            return None
        with self._taking_turns(driver.pgconn):
            result = yield from do()
        if fault is Fault.CRASH_AFTER:
            self._scene.recording.die()
        if fault is Fault.HAPPENED:
            self.drop([driver])
            raise lost()
        return result

    @contextmanager
    def _taking_turns(self, pgconn: pq.abc.PGconn) -> Iterator[None]:
        """Handles lock waits of one statement while two messages run concurrently. A statement of the second message may wait
        for the first one's locks. If the first message then waits too, a deadlock error is raised."""
        recording = self._scene.recording
        beside = recording.beside
        if beside is None or beside.is_done or pgconn.status != pq.ConnStatus.OK:
            yield
        elif recording.is_beside:
            pid = [str(pgconn.backend_pid)]
            _set(pgconn, b"set lock_timeout = '%ds'" % _GONE_S)
            try:
                with beside.asking(
                    RunningSqlHandle(
                        lambda: self.ask(b"select cardinality(pg_blocking_pids($1::int))", pid) != "0",
                        lambda: self.ask(b"select pg_cancel_backend($1::int)", pid),
                    )
                ):
                    yield
            finally:
                _set(pgconn, b"reset lock_timeout")
        else:
            try:
                yield
            except psycopg.errors.LockNotAvailable as error:
                if "timeout" not in str(error):  # NOWAIT
                    raise
                recording.note("deadlock", "waits for a lock that the other transaction holds: a deadlock")
                raise psycopg.errors.DeadlockDetected("deadlock detected") from error

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Watches psycopg until the end of the block, and refuses other drivers. Raises ConfigError for a version of
        psycopg that cannot be watched."""
        _refuse_unknown()
        with replacing() as put, ExitStack() as stack:
            replace_connect({psycopg.Connection: self._connecting, psycopg.AsyncConnection: self._connecting_async}, put)
            put(*_COMMANDS, _commands(self, BaseConnection._exec_command))
            put(SqlPipelineSender, "replaces_cursor", lambda *_: False)  # only a cursor's statements get the explorer's clock
            _allow_cancelling(put)
            execute = BaseCursor._execute_gen
            for owner, name in _CURSORS:
                put(owner, name, _statements(self, getattr(owner, name), execute))
            for module, name in (("asyncpg.connect_utils", "_connect"), ("psycopg2", "_connect")):
                if module in sys.modules:
                    put(sys.modules[module], name, self._refusing(module.partition(".")[0]))
            if "sqlalchemy" in sys.modules:
                from sqlalchemy import event
                from sqlalchemy.pool import Pool

                event.listen(Pool, "connect", self._on_pool)
                stack.callback(event.remove, Pool, "connect", self._on_pool)
            yield

    def _refusing(self, module: str) -> Callable[..., Any]:
        def connect(*_: Any, **__: Any) -> Any:
            self._scene.guard.refuse(
                SideEffectKind.CALL,
                f"a connection through {module}",
                f"the check can observe psycopg, but not {module}; during the check, open your own connections with psycopg "
                "(SQLAlchemy: postgresql+psycopg://, also for async code), or use the handler's connection",
            )

        return connect

    def _on_pool(self, _: Any, record: Any) -> None:
        self._records.append(record)


def _set(pgconn: pq.abc.PGconn, setting: bytes) -> None:
    """Executes the SET or RESET statement ``setting``, unless the connection cannot take a statement now."""
    if pgconn.transaction_status in (_IDLE, pq.TransactionStatus.INTRANS) and not pgconn.pipeline_status:
        pgconn.exec_(setting)


def _allow_cancelling(put: Put) -> None:
    """Exempts psycopg's cancel requests from the kernel sandbox. Each opens a new connection, which the kernel would refuse."""
    cancel = BaseConnection._cancel_gen
    put(BaseConnection, "_cancel_gen", lambda connection, **options: KERNEL.exempt_steps(cancel(connection, **options)))
    put(BaseConnection, "cancel", KERNEL.exempting(BaseConnection.cancel))


def _refuse_unknown() -> None:
    missing = [name for owner, name in (_COMMANDS, *_CURSORS) if name not in vars(owner)]
    if missing:
        raise ConfigError(
            f"the crash explorer does not support psycopg {psycopg.__version__}, which no longer has {missing[0]}; psycopg "
            "3.2 and 3.3 up to 3.3.11 work: install one of these, or explore with --database sqlite:// (database= in Python)"
        )


def _commands(seam: PsycopgInterceptor, original: Any) -> Any:
    """Wraps the generator with which psycopg connections send BEGIN, COMMIT and savepoints, so that these are recorded."""

    def command(self: Any, command: Any, *arguments: Any, **options: Any) -> Generator[Any, Any, Any]:
        text = command.decode() if isinstance(command, bytes) else command
        text = text if isinstance(text, str) else text.as_string(self)
        return (yield from seam._through(self, text, lambda: original(self, command, *arguments, **options), None))

    return command


def _statements(seam: PsycopgInterceptor, original: Any, execute: Any) -> Any:
    """Wraps a generator with which psycopg cursors send statements, so that these are recorded and use the simulated clock."""

    def statement(self: Any, query: Any, *arguments: Any, **options: Any) -> Generator[Any, Any, Any]:
        text = query.decode() if isinstance(query, bytes) else query
        if not isinstance(text, str) and hasattr(text, "as_string"):
            text = text.as_string(self)
        if not isinstance(text, str):  # a template string: takes the text between its values
            text = "".join(query.strings)
            sent_query = query
        else:
            sent_query = with_simulated_clock(text)
        return (
            yield from seam._through(
                self._conn, text, lambda: original(self, sent_query, *arguments, **options), lambda: execute(self, _FAILING)
            )
        )

    return statement
