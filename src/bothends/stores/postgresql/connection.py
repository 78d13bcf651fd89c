"""Opens bothends's own connections to PostgreSQL with psycopg 3.

They are in autocommit mode, and send BEGIN and COMMIT as statements, since only the command tag shows whether a COMMIT
committed.
"""

from __future__ import annotations

import asyncio
import os
import re
import select
import shlex
import sys
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cache, partial
from operator import call
from typing import Any
from urllib.parse import parse_qsl

from bothends.base.config import passwords
from bothends.base.config.urls import mask, normal_database, parts_of
from bothends.base.system.executors import in_own_thread
from bothends.core.credentials import mask_credentials
from bothends.errors import ConfigError, MissingExtra, StoreUnavailable
from bothends.stores.connection import CommitRefused, CommittedFirst, NoAnswer
from bothends.stores.guard import Guard
from bothends.stores.postgresql.dialect import POSTGRESQL, apply_corrections, wrong_settings
from bothends.stores.postgresql.encoding import fitted, restored
from bothends.stores.postgresql.pooler import (
    KEPT_FOR_CLIENTS,
    RESET_ALL,
    BoundSqlStatement,
    PgBouncerSessionState,
    has_fake_backend_pid,
)
from bothends.stores.postgresql.tcp import apply_tcp_defaults, watch_silent_server, watching_client
from bothends.stores.steps import Calls, CombinedQuery, Sql, SqlResult, Steps, drive, drive_async, numbered, pyformat

try:
    import psycopg
    from psycopg import waiting
    from psycopg.conninfo import conninfo_attempts, conninfo_to_dict
    from psycopg.pq import ConnStatus, Format, TransactionStatus
    from psycopg.rows import tuple_row

    from bothends.stores.postgresql.round_trips import EarlyResult, SqlPipelineSender
except ImportError as error:  # pragma: no cover - the extras are installed in our tests
    _WITHOUT_WHEEL = "free-threaded Python has no psycopg-binary, so install libpq, and pip install 'psycopg[pool]<3.4'"
    _FREE_THREADED = "t" in getattr(sys, "abiflags", "")
    raise MissingExtra("PostgreSQL", "postgresql", how=_WITHOUT_WHEEL if _FREE_THREADED else None) from error


CONNECT_TIMEOUT_S = 5

_NO_DATABASE = re.compile(r'database "(.+?)" does not exist')
# BEGIN names the isolation level, because a role may have another default. Under REPEATABLE READ, a statement that has waited
# for another transaction would not see what that one committed.
BEGIN, COMMIT = Sql("begin isolation level read committed"), Sql("commit")
_COMMIT_AND_BEGIN = Sql("commit and chain")
_READ_ONLY = Sql("set transaction read only")
_NO_JIT = Sql("select set_config('jit', 'off', true)")
_REST_S = 1.0
"""Seconds for which a rollback waits for a statement that another task still runs."""
_IN_TRANSACTION = (TransactionStatus.INTRANS, TransactionStatus.INERROR, TransactionStatus.ACTIVE)
_WATCH_AFTER_S = 0.5
"""Seconds of silence after which a waiting connection begins to check whether the server's host still answers."""
WAIT_WAKES = tuple(map(int, re.findall(r"\d+", psycopg.__version__))) >= (3, 2, 11)
"""Whether psycopg's usual synchronous wait wakes a generator while the server is silent. ``wait_waking`` always does."""
_ADDRESS = ("host", "hostaddr", "port")
_NO_HOST_NAME = re.compile(r"[\d.]*|[/@].*|.*:.*")


def dsn(url: str) -> str:
    """Converts a database URL to the form that libpq accepts: without SQLAlchemy's driver name (``postgresql+asyncpg://``),
    that driver's own parameters, and ``password_from``."""
    return passwords.taken_from(normal_database(url))[0] if re.match(r"postgres(?:ql)?(?:\+\w+)?://", url) else url


def login(url: str) -> dict[str, Any]:
    """Returns the ``password`` argument for one new connection, by calling the function that the URL's ``password_from`` names;
    an empty dict if it names none. Raises StoreUnavailable if the call fails, and ConfigError if there is no such function."""
    function = passwords.taken_from(url)[1]
    try:
        return {"password": passwords.ask(function)} if function else {}
    except passwords.NoPassword as error:
        raise StoreUnavailable(f"PostgreSQL cannot be used: {error}") from None


def _has_host_name(url: str) -> bool:
    """Returns whether one of the URL's hosts is neither an IP address nor a Unix socket."""
    hosts = str(conninfo_to_dict(dsn(url)).get("host", os.environ.get("PGHOST", "")))
    return not all(_NO_HOST_NAME.fullmatch(host) for host in hosts.split(","))


def _login_and_addresses(url: str) -> dict[str, Any]:
    """Returns the result of ``login``, and the arguments that give each of the URL's hosts with its IP addresses. Both may
    block."""
    attempts = conninfo_attempts({name: value for name, value in conninfo_to_dict(dsn(url)).items() if name in _ADDRESS})
    lists = {name: [str(attempt.get(name, "")) for attempt in attempts] for name in _ADDRESS}
    return {name: ",".join(values) for name, values in lists.items() if any(values)} | login(url)


def _arguments(url: str, name: str) -> dict[str, Any]:
    # Arrays and messages are written as UTF-8, so the connection must use it, whatever the role, the database or
    # PGCLIENTENCODING say.
    arguments: dict[str, Any] = {"autocommit": True, "application_name": name[:63], "client_encoding": "UTF8"}
    if "connect_timeout" not in dsn(url):
        arguments["connect_timeout"] = CONNECT_TIMEOUT_S
    return arguments


def ending_with_client(backend_pid: int) -> str:
    """Returns a statement that makes the server end this session within a second of its client's disconnect, even while a
    statement waits. Otherwise the session keeps its locks, and carries that statement out whenever the wait is over.

    It changes nothing if the role has its own check interval, on a server that may be unable to watch sockets, and behind a
    pooler, which announces a fake ``backend_pid`` at login and shares its sessions.
    """
    return (
        "select set_config('client_connection_check_interval', '1s', false) "
        f"where pg_backend_pid()::bigint = {backend_pid} and version() like '%linux%' "
        "and current_setting('client_connection_check_interval', true) = '0'"
    )


def _has_unfinished_operation(driver: psycopg.Connection[Any] | psycopg.AsyncConnection[Any]) -> bool:
    """Returns whether a COPY, a stream or a pipeline was begun on this connection and not ended. A ROLLBACK would wait for its
    end."""
    pgconn = driver.pgconn
    return bool(pgconn.pipeline_status) or pgconn.transaction_status == TransactionStatus.ACTIVE


def _explain_no_commit(status: int) -> Exception:
    """Returns the error for a connection that has no healthy transaction to commit."""
    if status == TransactionStatus.INERROR:
        return CommitRefused(
            "the transaction had failed before COMMIT: the handler caught a database error and continued; let the error "
            "propagate, or run that statement in a savepoint"
        )
    if status == TransactionStatus.UNKNOWN:
        return psycopg.OperationalError("the connection was lost before COMMIT")
    return CommitRefused(f"no transaction to commit (connection is {TransactionStatus(status).name}): it had already ended")


def _check_tag(tag: str | None) -> None:
    # PostgreSQL answers the COMMIT of a failed transaction with the tag ROLLBACK and no error. Without this check the messages
    # would be acknowledged although nothing was stored.
    """Raises CommitRefused unless the server's command tag says that the transaction was committed."""
    if tag != "COMMIT":
        raise CommitRefused(f"COMMIT was answered with {tag}: nothing was committed")


def as_text(value: str | int | float | bytes | None) -> bytes | None:
    """Encodes a query parameter in libpq's text format. The statement must cast it to its type."""
    if value is None:
        return None
    if isinstance(value, bytes):
        return b"\\x" + value.hex().encode()
    text = str(value).encode()
    if 0 in text:  # libpq would silently cut the text off at the NUL
        raise psycopg.DataError("PostgreSQL text cannot contain NUL (0x00)")
    return text


def limited(
    sending: Generator[Any, Any, Any], pgconn: Any, may_wait: Callable[[float], bool] | None = None
) -> Generator[Any, Any, Any]:
    """Wraps a psycopg I/O generator, so that the connection breaks if the server's host has vanished. Also raises NoAnswer once
    the server has been silent for longer than ``may_wait`` allows. It relies on psycopg waking the generator ten times a
    second."""
    silent_since = None
    try:
        wanted = next(sending)
        while True:
            if ready := (yield wanted):
                silent_since = None
            # psycopg woke the generator although the socket is not ready, so the server is still silent.
            else:
                # Reading ``monotonic`` moves the simulated clock of ``bothends check``, so a slow server would change a run.
                silent_since = silent_since or time.perf_counter()
                if (silent_s := time.perf_counter() - silent_since) >= _WATCH_AFTER_S:
                    watch_silent_server(pgconn)
                if may_wait is not None and not may_wait(silent_s):
                    raise NoAnswer(f"the connection was closed after {silent_s:.1f} s without an answer")
            wanted = sending.send(ready)
    except StopIteration as done:
        return done.value


def wait_waking(sending: Generator[Any, Any, Any], socket: int) -> Any:
    """Runs a psycopg I/O generator, and wakes it ten times a second while the server is silent."""
    wait = waiting.wait_poll if hasattr(select, "poll") else waiting.wait_selector  # eventlet removes ``poll``
    return wait(sending, socket, 0.1)


@cache
def _watched(factory: type[Any]) -> type[Any]:
    """Returns a subclass of a psycopg connection class whose waits are ``limited``. A guard does that by itself."""
    if issubclass(factory, Guard):
        return factory
    is_async = issubclass(factory, psycopg.AsyncConnection)

    def wait(self: Any, gen: Any, *arguments: Any, **options: Any) -> Any:
        if WAIT_WAKES or is_async:
            return factory.wait(self, limited(gen, self.pgconn), *arguments, **options)
        return wait_waking(limited(gen, self.pgconn), self.pgconn.socket)

    return type(factory.__name__, (factory,), {"wait": wait})


class _PostgresqlConnectionBase:
    """The logic that synchronous and asynchronous PostgreSQL connections share. It reads the state that libpq keeps, without
    asking the server, and decides which statements are sent together."""

    driver: Any
    pooler: PgBouncerSessionState | None = None
    """Set if a pooler stands between this connection and the server."""
    _watching: Sequence[Sql] = ()
    """The statement that makes the server watch this client; none behind a pooler. It is sent along with the statements that
    set the connection up, and with RESET ALL, so it needs no round trip of its own."""
    # Each of these returns a coroutine on an asynchronous connection.
    _at_once: Callable[..., Any]
    rollback: Callable[[], Any]

    def __init__(self, driver: psycopg.Connection[Any] | psycopg.AsyncConnection[Any]) -> None:
        self.driver = driver
        self._guard = driver if isinstance(driver, Guard) else None
        self._round_trips = SqlPipelineSender(driver)
        self._codec = self._round_trips.codec

    def in_transaction(self) -> bool:
        return self.driver.pgconn.transaction_status in _IN_TRANSACTION

    def usable(self) -> bool:
        return bool(self.driver.pgconn.status != ConnStatus.BAD)

    def _setting_up(self, *, ends_with_client: bool) -> Steps[None]:
        """Sets up a new connection: detects a pooler or a load balancer, and overrides unsafe settings of the role."""
        driver = self.driver
        self._watching = [Sql(watching_client(driver.pgconn, driver.pgconn.backend_pid))]
        server, corrections = yield from wrong_settings()
        # The login reached a primary, but a standby answered this query: a load balancer sends reads elsewhere, so we would not
        # see our own writes.
        if server.is_standby and driver.info.parameter_status("in_hot_standby") == "off":
            raise _reads_from_a_standby()
        # Trust ``bothends.pooler=off`` only if this client sent it and the server has it. A pooler passes no options on, so a
        # value on the server alone may be the role's default.
        is_direct = server.has_pooler_off and b"bothends.pooler" in driver.pgconn.options
        if is_direct or not has_fake_backend_pid(driver, server.pid):
            yield from apply_corrections(corrections)
            if has_fake_backend_pid(driver, server.pid):  # so the first attempt has changed nothing
                self._watching = [Sql(watching_client(driver.pgconn, server.pid))]
                yield self._watching[0]
            if ends_with_client:
                yield Sql(ending_with_client(server.pid))
            return
        # Behind a pooler, a SET would stay with one server process and reach its next client. So the settings are kept here,
        # and repeated in each transaction.
        self._watching = ()
        kept = {name: value for name in KEPT_FOR_CLIENTS if (value := driver.info.parameter_status(name)) is not None}
        self.pooler = PgBouncerSessionState(driver, corrections, kept)
        # Try the corrections once, so that a role that may not make them fails at login instead of in every transaction.
        if corrections:
            yield Sql(f"do $$ begin {''.join(f'set local {correction}; ' for correction in corrections)}end $$")

    def _in_time(self, statement: Sql) -> Generator[Any, Any, SqlResult]:
        """Runs a statement of ``_setting_up``. Raises StoreUnavailable if no answer comes within the URL's ``connect_timeout``:
        a pooler accepts a login by itself, and may then let the first statement wait for minutes."""
        limit_s = float(self.driver.info.get_parameters().get("connect_timeout") or 0)
        pgconn = self.driver.pgconn
        sending = self._round_trips.send([statement, *self._watching], 0)
        try:
            result: SqlResult = yield from limited(sending, pgconn, lambda silent_s: not 0 < limit_s <= silent_s)
        except NoAnswer:
            pgconn.finish()
            raise StoreUnavailable(
                f"PostgreSQL cannot be used: the login was accepted, and then no answer came for {limit_s:g} s; behind a "
                "pooler, check that the server is up and that the pool is large enough"
            ) from None
        return result

    def _beginning(self) -> list[Sql | BoundSqlStatement]:
        return [BEGIN] if self.pooler is None else [BEGIN, *self.pooler.after_begin()]

    def begin_after(self, committed: CommittedFirst, first: Sql, /) -> Any:
        """Commits one statement, begins a transaction and executes its ``first`` statement, all in one round trip. Returns the
        result of ``first``, or on an asynchronous connection a coroutine."""
        before: Sequence[Sql] = ()
        after: Sequence[Sql | BoundSqlStatement] = ()
        if (pooler := self.pooler) is not None:
            # An ORM's settings belong to the second transaction only. Once committed, they would outlast its rollback, and
            # reach the pooler's next client.
            before, after = [*pooler.corrections, *pooler.time_limit()], pooler.after_begin()
        statements = [BEGIN, *before, committed.statement, _COMMIT_AND_BEGIN, *after, first]
        return self._at_once(statements, early=EarlyResult(1 + len(before), committed.on_commit))

    def _committing(self, checks: Sequence[Sql]) -> tuple[list[Sql], int]:
        """Returns the statements that commit the transaction, and the index of COMMIT among them. Raises CommitRefused if there
        is no healthy transaction."""
        if (status := self.driver.pgconn.transaction_status) != TransactionStatus.INTRANS:
            raise _explain_no_commit(status)
        if self.pooler is None:
            return [*checks, COMMIT], len(checks)
        # The pooler keeps this server process for us until the round trip ends. So the statements around COMMIT can still clear
        # what would otherwise reach its next client.
        before = [*self.pooler.before_commit(left_session_state=self._has_session_state()), *checks]
        return [*before, COMMIT, *self.pooler.after_commit()], len(before)

    def _rolling_back(self) -> str:
        return "rollback" if self.pooler is None else self.pooler.rollback(left_session_state=self._has_session_state())

    def _has_session_state(self) -> bool:
        return self._guard is not None and self._guard.left_session_state

    def _ended(self) -> None:
        """Records that a commit or rollback behind a pooler has cleared the session state that a handler left."""
        if self.pooler is not None and self._has_session_state():
            self.driver.left_session_state = False

    def _with_state(self, pooler: PgBouncerSessionState, statement: Sql) -> Calls[SqlResult] | None:
        """Returns the calls that run a statement behind a pooler together with the settings that it needs, or None if it needs
        none."""
        if statement in POSTGRESQL.begin_reading:
            return self._send_and_pick_result([*self._beginning(), _READ_ONLY], 0)
        if statement is RESET_ALL:
            return self._send_and_pick_result([statement, *pooler.after_reset()], 0)
        status = self.driver.pgconn.transaction_status
        is_inside = status == TransactionStatus.INTRANS
        before = pooler.time_limit() if is_inside else [*pooler.corrections, *pooler.time_limit()]
        if isinstance(statement, CombinedQuery):
            # The statements of one round trip share a transaction even without BEGIN. A combined write would keep its locks
            # while a COMMIT is on its way.
            return self._send_with_settings([*before, _NO_JIT], statement, is_inside=is_inside or not before)
        if not before or not (is_inside or status == TransactionStatus.IDLE):
            return None
        return self._send_with_settings(before, statement, is_inside=is_inside)

    def _send_with_settings(
        self, before: Sequence[Sql | BoundSqlStatement], statement: Sql, *, is_inside: bool
    ) -> Calls[SqlResult]:
        if is_inside:
            return self._send_and_pick_result([*before, statement], -1)
        # SET LOCAL lasts for one transaction only, so a statement outside a transaction gets one of its own.
        return self._send_and_pick_result([BEGIN, *before, statement, COMMIT], -2)

    def _setup(self) -> Sequence[Sql | BoundSqlStatement]:
        """Returns the statements that restore the server's TCP settings and an ORM's settings after RESET ALL, on a connection
        without a pooler."""
        return [*self._watching, *(() if self._guard is None else self._guard.setup)]

    def _send_and_pick_result(self, statements: Sequence[Sql | BoundSqlStatement], place: int) -> Calls[SqlResult]:
        """Sends statements in one round trip, and returns the result of the one at index ``place``. If they fail, a transaction
        that they have begun is rolled back."""
        try:
            result: SqlResult = yield partial(self._at_once, statements, place)
        except Exception, asyncio.CancelledError:
            if statements[0] is BEGIN:
                yield self.rollback
            raise
        return result

    def _sending(
        self, statements: Sequence[Sql | BoundSqlStatement], place: int, text: str | None, early: EarlyResult | None
    ) -> Generator[Any, Any, SqlResult]:
        """Returns the psycopg generator that sends statements in one round trip. They are only prepared on a worker's direct
        connection, and not after a handler has left session state, since it may also have deallocated the prepared
        statements."""
        guard = self._guard
        prepare = self.pooler is None and guard is not None and not guard.left_session_state
        sending = self._round_trips.send(statements, place, prepare=prepare, query=text, early=early)
        if guard is not None:
            self.driver.carrier = sending
        return sending


class PostgresqlConnection(_PostgresqlConnectionBase):
    def __init__(self, driver: psycopg.Connection[Any]) -> None:
        super().__init__(driver)
        # A raw cursor does not rewrite placeholders, which saves 12 us for each statement.
        self._cursor = psycopg.RawCursor(driver, row_factory=tuple_row)
        self._cursor.format = getattr(driver, "results", Format.TEXT)

    def set_up(self, *, ends_with_client: bool) -> None:
        socket = self.driver.pgconn.socket  # psycopg's own wait may not wake while the server is silent
        steps = self._setting_up(ends_with_client=ends_with_client)
        drive(steps, lambda sql: wait_waking(self._in_time(sql), socket))

    def execute(self, statement: Sql, /) -> SqlResult:
        if self.pooler is not None and (calls := self._with_state(self.pooler, statement)) is not None:
            return drive(calls, call)
        # RESET ALL also undoes the settings with which the connection was set up, so they are repeated right after it.
        if statement is RESET_ALL and (setup := self._setup()):
            return self._at_once([statement, *setup], 0)
        if type(statement) is CombinedQuery:  # the statements of one round trip share a transaction, and so the setting
            return self._at_once([_NO_JIT, statement])
        if self._round_trips.replaces_cursor(statement):
            return self._at_once([statement], text=statement.text)
        return self._read_result(self._cursor.execute(*numbered(fitted(statement, self._codec))))

    def execute_all(self, statements: Sequence[Sql], /) -> list[SqlResult]:
        # The parameters are bound here, so that all statements fit into one message. The server's timeout for idle transactions
        # runs until a request's first message has arrived, so a client that is cut off within a pipeline would keep its locks.
        with psycopg.ClientCursor(self.driver, row_factory=tuple_row) as cursor:
            fitting = (fitted(statement, self._codec) for statement in statements)
            cursor.execute("\n;".join(cursor.mogrify(pyformat(one.text), dict(one.params)) for one in fitting))
            return [self._read_result(result) for result in cursor.results()]

    def _read_result(self, cursor: psycopg.Cursor[Any]) -> SqlResult:
        rows = cursor.fetchall() if cursor.rownumber is not None else []
        return restored(SqlResult(rows, cursor.rowcount, cursor.statusmessage or ""), self._codec)

    def _at_once(
        self,
        statements: Sequence[Sql | BoundSqlStatement],
        place: int = -1,
        text: str | None = None,
        early: EarlyResult | None = None,
    ) -> SqlResult:
        with self.driver.lock:
            result: SqlResult = self.driver.wait(self._sending(statements, place, text, early))
        return result

    def begin(self) -> None:
        if self.pooler is None:
            self._cursor.execute(BEGIN.text)
        else:
            self._at_once(self._beginning())

    def begin_with(self, first: Sql, /) -> SqlResult:
        return self._at_once([*self._beginning(), first])

    def commit(self) -> None:
        self.commit_with()

    def commit_with(self, *checks: Sql) -> None:
        _check_tag(self._at_once(*self._committing(checks)).tag)
        self._ended()

    def rollback(self) -> None:
        if self.driver.closed or not self.in_transaction():
            return
        # A handler left a COPY, a stream or a pipeline open, and ROLLBACK would wait for it to end. Closing the connection
        # makes the server roll back instead.
        if _has_unfinished_operation(self.driver):
            self.driver.close()
            return
        try:
            self._cursor.execute(self._rolling_back())
            self._ended()
        except psycopg.OperationalError:
            self.driver.close()  # the connection is lost: the server rolls back by itself

    def cancel(self) -> None:
        self.driver.cancel_safe(timeout=2)

    def close(self) -> None:
        self.driver.close()


class PostgresqlAsyncConnection(_PostgresqlConnectionBase):
    def __init__(self, driver: psycopg.AsyncConnection[Any]) -> None:
        super().__init__(driver)
        self._cursor = psycopg.AsyncRawCursor(driver, row_factory=tuple_row)

    async def set_up(self) -> None:
        await drive_async(self._setting_up(ends_with_client=False), lambda sql: self.driver.wait(self._in_time(sql)))

    async def execute(self, statement: Sql, /) -> SqlResult:
        if self.pooler is not None and (calls := self._with_state(self.pooler, statement)) is not None:
            return await drive_async(calls, call)
        if statement is RESET_ALL and (setup := self._setup()):
            return await self._at_once([statement, *setup], 0)
        if self._round_trips.replaces_cursor(statement):
            return await self._at_once([statement], text=statement.text)
        cursor = self._cursor
        await cursor.execute(*numbered(fitted(statement, self._codec)))
        rows = await cursor.fetchall() if cursor.rownumber is not None else []
        return restored(SqlResult(rows, cursor.rowcount, cursor.statusmessage or ""), self._codec)

    async def _at_once(
        self,
        statements: Sequence[Sql | BoundSqlStatement],
        place: int = -1,
        text: str | None = None,
        early: EarlyResult | None = None,
    ) -> SqlResult:
        async with self.driver.lock:
            result: SqlResult = await self.driver.wait(self._sending(statements, place, text, early))
        return result

    async def begin(self) -> None:
        if self.pooler is None:
            await self._cursor.execute(BEGIN.text)
        else:
            await self._at_once(self._beginning())

    async def begin_with(self, first: Sql, /) -> SqlResult:
        return await self._at_once([*self._beginning(), first])

    async def commit(self) -> None:
        await self.commit_with()

    async def commit_with(self, *checks: Sql) -> None:
        _check_tag((await self._at_once(*self._committing(checks))).tag)
        self._ended()

    async def rollback(self) -> None:
        if self.driver.pgconn.transaction_status == TransactionStatus.ACTIVE:
            # A task that a handler left running still waits on the socket. If the socket were closed now, the next connection
            # could get its descriptor number and be disturbed by that task. So the statement gets a moment to end first.
            with suppress(TimeoutError):
                async with asyncio.timeout(_REST_S), self.driver.lock:
                    pass
        if self.driver.closed or not self.in_transaction():
            return
        if _has_unfinished_operation(self.driver):
            await self.driver.close()
            return
        try:
            await self._cursor.execute(self._rolling_back())
            self._ended()
        except psycopg.OperationalError:
            await self.driver.close()

    async def close(self) -> None:
        await self.driver.close()


@contextmanager
def _explained(url: str) -> Iterator[None]:
    """Replaces the driver's errors while connecting by StoreUnavailable and ConfigError."""
    try:
        yield
    except psycopg.errors.InsufficientPrivilege as error:
        raise _without_triggers() from error
    except psycopg.OperationalError as error:
        raise _unavailable(error) from error
    except psycopg.ProgrammingError:
        # Drop the cause, because libpq's message repeats the URL with its password.
        raise _unreadable(url) from None


def connect(
    url: str,
    *,
    name: str = "bothends",
    factory: type[psycopg.Connection[Any]] | None = None,
    ends_with_client: bool = False,
) -> PostgresqlConnection:
    """Opens a connection of class ``factory``. Raises StoreUnavailable within ``CONNECT_TIMEOUT_S`` per address. Raises
    ConfigError for a URL that libpq cannot read, and for a role for which triggers do not fire."""
    with _explained(url):
        base: Any = factory or psycopg.Connection
        driver = _watched(base).connect(dsn(url), **_arguments(url, name), **login(url))
        connection = PostgresqlConnection(driver)
        try:
            apply_tcp_defaults(driver.pgconn)
            connection.set_up(ends_with_client=ends_with_client)
        except BaseException:
            connection.close()
            raise
        return connection


async def connect_async(
    url: str,
    *,
    name: str = "bothends",
    factory: type[psycopg.AsyncConnection[Any]] | None = None,
) -> PostgresqlAsyncConnection:
    """Opens an asynchronous PostgreSQL connection of class ``factory``. Raises the same errors as ``connect``."""
    with _explained(url):
        # Neither the user's password function nor a name lookup may block the event loop. psycopg would use the loop's default
        # executor for the lookup, but the user's code may occupy all its threads.
        may_block = passwords.PARAMETER in url or _has_host_name(url)
        found = await in_own_thread(_login_and_addresses, url) if may_block else {}
        base: Any = factory or psycopg.AsyncConnection
        driver = await _watched(base).connect(dsn(url), **_arguments(url, name), **found)
        connection = PostgresqlAsyncConnection(driver)
        try:
            apply_tcp_defaults(driver.pgconn)
            await connection.set_up()
        except BaseException:
            await connection.close()
            raise
        return connection


def _unavailable(error: psycopg.OperationalError) -> StoreUnavailable:
    # Joins the lines of libpq's message. Its question whether a server is running is left out: the hint below asks the same.
    message = ". ".join(line.strip(" \t.") for line in str(error).splitlines() if line.strip() and not line.endswith("?"))
    hint = "is it up, and does `bothends config` show the right URL?"
    if missing := _NO_DATABASE.search(message):  # libpq gives no SQLSTATE (3D000) when a connection is refused
        hint = f"create it (`createdb {shlex.quote(missing[1])}`), or set the right URL (`bothends config` shows it)"
    elif "unsupported startup parameter" in message:
        hint = (
            "the pooler does not forward startup options: remove them from the URL or Django's OPTIONS, and run `alter role "
            "... set ...`"
        )
    return StoreUnavailable(f"PostgreSQL cannot be used: {mask_credentials(message)}; {hint}")


def _reads_from_a_standby() -> StoreUnavailable:
    """Returns the error for a connection whose reads go to a standby. It is not a ConfigError, since a pooler may also behave
    like this during a failover."""
    return StoreUnavailable(
        "PostgreSQL cannot be used: the login has reached a primary, but a standby has answered a query, so bothends would "
        "not see its own writes; if the URL leads to Pgpool-II, add this database to its database_redirect_preference_list "
        "as NAME:primary, or turn load_balance_mode off"
    )


def _without_triggers() -> ConfigError:
    return ConfigError(
        "session_replication_role is replica here, so PostgreSQL does not fire triggers or check foreign keys, and the role "
        "may not change the setting; as an administrator, run: alter role ... reset session_replication_role (or alter "
        "database; or remove it from the URL's options, PGOPTIONS or the server's configuration)"
    )


def _unreadable(url: str) -> ConfigError:
    known = {option.keyword.decode() for option in psycopg.pq.Conninfo.get_defaults()}
    if foreign := [name for name, _ in parse_qsl(parts_of(dsn(url))[3]) if name not in known]:
        return ConfigError(
            f"the database URL {mask(url)!r} cannot be read: libpq has no parameter {foreign[0]!r}; leave it out, and give it "
            "to your own driver in code"
        )
    return ConfigError(
        f"the database URL {mask(url)!r} cannot be read: give postgresql://user@host:port[,host:port]/name[?parameter=value] "
        "with libpq's parameters, and percent-encode special characters in names and passwords as %XX"
    )
