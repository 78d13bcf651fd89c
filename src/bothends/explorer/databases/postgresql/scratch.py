"""Creates scratch databases on a service's own PostgreSQL server for one exploration, and drops them afterwards.

The explorer never connects to the service's own database, unless the server has no other from which databases can be
created. Scratch databases have recognisable names: each exploration drops those of killed ones.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator

import psycopg
from psycopg import pq, sql
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg.pq import ExecStatus

from bothends.base.config.urls import mask
from bothends.errors import ConfigError, StoreUnavailable
from bothends.stores.postgresql.connection import CONNECT_TIMEOUT_S, dsn
from bothends.stores.postgresql.pooler import has_fake_backend_pid
from bothends.testing.kernel.guard import KERNEL

PREFIX = "bothends_explored_"
_START = "_start"
LOCK_MS = 50
_OURS = re.compile(rf"({PREFIX}[0-9a-f]+)(?:{_START})?")
_LEFT_MAX = 100
_GOOD = (ExecStatus.TUPLES_OK, ExecStatus.COMMAND_OK)


def in_database(url: str, name: str) -> str:
    """Returns ``url`` with another database's name."""
    head, _, query = dsn(url).partition("?")
    scheme, _, rest = head.partition("://")
    kept = [pair for pair in query.split("&") if pair and not pair.startswith("dbname=")]
    return f"{scheme}://{rest.partition('/')[0]}/{name}" + ("?" + "&".join(kept) if kept else "")


def _without_force(name: str) -> tuple[str, str]:
    """Returns the statements that drop a database while autovacuum works in it. FORCE needs the right to end that process,
    but a plain DROP ends it by itself."""
    return (
        f"select pg_terminate_backend(pid) from pg_stat_activity where datname = '{name}' and usename = session_user",
        f"drop database if exists {name}",
    )


def _unavailable(error: psycopg.Error) -> StoreUnavailable:
    return StoreUnavailable(
        f"the check could not create or drop its temporary PostgreSQL database: {error}; use a server that is running, has "
        "free space and accepts writes"
    )


_OPEN: list[ScratchDbManager] = []


def abandon_all() -> None:
    """Drops all open scratch databases. Called when the process is about to exit without its normal clean-up."""
    for scratch in _OPEN:
        scratch.abandon()


class ScratchDbManager:
    """Creates, copies and drops the scratch databases of one exploration on the server of ``url``. ``token`` makes their names
    unique, and is in lower-case hexadecimal."""

    def __init__(self, url: str, token: str) -> None:
        self.name = f"{PREFIX}{token}"
        self.url = in_database(url, self.name)
        self._server = self._connect(url)
        self._pooled = False
        _OPEN.append(self)
        try:
            self._pooled = has_fake_backend_pid(self._server, int(self._order("select pg_backend_pid()")[0]))
            self._sweep()
            self._create(self.name, "template0")
        except BaseException:
            self.close()
            raise

    def _connect(self, url: str) -> psycopg.Connection[tuple[object, ...]]:
        """Connects to ``postgres``, or else to the service's own database, to create and drop databases."""
        last: psycopg.Error | None = None
        for where in (in_database(url, "postgres"), dsn(url)):
            timeout = conninfo_to_dict(where).get("connect_timeout", CONNECT_TIMEOUT_S)
            try:
                self._orders = where
                with KERNEL.exempt():
                    return psycopg.connect(where, autocommit=True, application_name=self.name, connect_timeout=timeout)
            except psycopg.Error as error:
                last = error
        raise StoreUnavailable(f"the check cannot connect to the PostgreSQL server of {mask(url)}: {last}") from last

    def _create(self, name: str, template: str) -> None:
        try:
            self._order("create database {} template {}", name, template)
        except psycopg.errors.InsufficientPrivilege as error:
            raise ConfigError(
                "the check creates a temporary PostgreSQL database so that yours is not changed, but this role may not create "
                "databases: run alter role ... createdb, or pass the URL of a test server as --database"
            ) from error
        except psycopg.Error as error:
            raise _unavailable(error) from error

    def _drop(self, name: str) -> None:
        try:
            try:
                self._order("drop database if exists {} with (force)", name)
            except psycopg.errors.InsufficientPrivilege:
                for statement in _without_force(name):
                    self._order(statement)
        except psycopg.Error as error:  # the next exploration drops what is left
            raise _unavailable(error) from error

    def _order(self, text: str, *names: str) -> list[str]:
        """Executes a statement with ``names`` as its identifiers, and returns the first column of the result. It avoids
        psycopg's cursors, since an exploration intercepts them."""
        statement = sql.SQL(text).format(*map(sql.Identifier, names)).as_bytes(self._server)
        result = self._server.pgconn.exec_(statement)
        if result.status not in _GOOD:
            raise psycopg.errors.error_from_result(result)
        return [(result.get_value(row, 0) or b"").decode() for row in range(result.ntuples)]

    @contextlib.contextmanager
    def blaming_a_pooler(self) -> Iterator[None]:
        """Turns a database error within the block into a ConfigError that blames the connection pooler, if one was detected.

        A pooler may not know the scratch database, and keeps connections to it open, so that it cannot be copied. A proxy that
        does neither looks the same and works, so a pooler is not refused in advance.
        """
        try:
            yield
        except (StoreUnavailable, psycopg.Error) as error:
            if not self._pooled:
                raise
            raise ConfigError(
                "the check copies its temporary database and terminates that database's sessions, which fails behind a "
                "connection pooler; pass the direct URL of a server, such as a test server, as --database (database= in "
                "Python), or make the checked function connect directly"
            ) from error

    def settle(self) -> None:
        """Sets the options of every connection to the scratch database.

        Flushing to disk is off, since only a crash of the machine needs it. Waiting for a lock is short: in a single
        thread, the holder could never release it.
        """
        for setting in ("synchronous_commit = off", f"lock_timeout = '{LOCK_MS}ms'"):
            self._order(f"alter database {{}} set {setting}", self.name)

    def keep_start(self) -> None:
        """Copies the scratch database as the start state for ``back_to_start``. No connection to it may be open."""
        self._create(self.name + _START, self.name)

    def back_to_start(self) -> None:
        """Replaces the scratch database with the copy that ``keep_start`` made. Open connections to it are lost."""
        self._drop(self.name)
        self._create(self.name, self.name + _START)
        self.settle()

    def abandon(self) -> None:
        """Drops the scratch databases when the process is about to exit without calling ``close``. It is called from another
        thread, so it uses a new connection, avoids psycopg's intercepted methods, and takes a few seconds at most."""
        conninfo = make_conninfo(self._orders, connect_timeout=2, options="-c statement_timeout=3000")
        with KERNEL.exempt():
            server = pq.PGconn.connect(conninfo.encode())
        for name in (self.name, self.name + _START):
            if server.exec_(f"drop database if exists {name} with (force)".encode()).status not in _GOOD:
                for statement in _without_force(name):
                    server.exec_(statement.encode())

    def close(self) -> None:
        if self in _OPEN:
            _OPEN.remove(self)
        try:
            for name in (self.name, self.name + _START):
                self._drop(name)
        finally:
            self._server.close()

    def _sweep(self) -> None:
        """Drops the scratch databases that killed explorations left behind: those whose exploration is no longer connected."""
        for name in list(self._left()):
            with contextlib.suppress(psycopg.Error):  # it belongs to another role, or another exploration drops it now
                self._order("drop database if exists {}", name)

    def _left(self) -> Iterator[str]:
        # List the databases first and the sessions second. An exploration connects before it creates its databases, so the
        # owner of a listed database is among the sessions if it is still alive.
        query = f"select datname from pg_database where starts_with(datname, '{PREFIX}') order by 1 limit {_LEFT_MAX}"
        names = self._order(query)
        alive = set(self._order("select application_name from pg_stat_activity"))
        for name in names:
            match = _OURS.fullmatch(name)
            if match and match[1] not in alive:
                yield name
