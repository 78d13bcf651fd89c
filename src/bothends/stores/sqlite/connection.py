"""Opens connections to SQLite for bothends itself: in WAL mode, with synchronous=FULL, and with BEGIN IMMEDIATE. (In WAL mode,
a transaction that begins by reading and then writes can fail at once, whatever the busy timeout.)

``sqlite://`` is one in-memory database of this process, shared by name (``sqlite:///:memory:NAME``).

SQLite has no queue for its write lock. A writer that finds it taken sleeps for up to 100 ms and tries again, so it hardly ever
meets the moment between two transactions of a busy worker. Only a gap that is longer than that sleep is sure to let it in, and
nobody can see whether a writer waits. So the connections of this process leave such a gap together, at least every two seconds.
"""

from __future__ import annotations

import math
import os
import sqlite3
import threading
import time
from typing import Any
from weakref import WeakValueDictionary

from bothends.base.system import sqlite_wal as wal
from bothends.errors import MissingExtra, StoreUnavailable
from bothends.stores.caller_transaction import AiosqliteExecutor, SqliteExecutor
from bothends.stores.connection import CommitRefused
from bothends.stores.groups import sqlite_tables
from bothends.stores.guard import Guard
from bothends.stores.steps import Sql, SqlResult

GAP_S = 0.12
HELD_MAX_S = 2.0
"""Seconds for which transactions may hold the lock between two gaps. A writer that waits for Python's usual 5 s sees two
gaps."""
BUSY_TIMEOUT_MS = 5_000


class SqliteWriteThrottle:
    """Tracks for how long this process holds an SQLite file's write lock, and pauses now and then (a *gap*) so that other
    writers get it.

    Handlers' connections wait for the end of a gap, and so does a connection that would take the lock twice in a row. Any other
    connection counts as one of the writers for which the gap is left. Gaps are not shared between processes, so a second worker
    process can take the lock during them.
    """

    def __init__(self, patience_s: float) -> None:
        self._patience_s = patience_s
        """Seconds after which a connection that keeps missing the lock gives up, as it would in SQLite's own wait."""
        self._lock = threading.Lock()
        self._holder = 0
        """The ``id`` of the connection that has the write lock, or had it last."""
        self._taken_s: float | None = None
        self._freed_s = self._gap_ends_s = -math.inf
        self._held_s = 0.0

    def begin(self, driver: sqlite3.Connection) -> None:
        """Begins a transaction with the write lock (BEGIN IMMEDIATE), after waiting for any gap that is left for other writers.
        Raises the driver's errors."""
        until_s = time.monotonic() + self._patience_s
        while True:
            self._sit_out_gap(driver)
            driver.execute("begin immediate")
            if self._keeps(driver):
                return
            # A gap began while this connection waited for the lock, so give the lock back.
            driver.execute("rollback")
            if time.monotonic() > until_s:
                error = sqlite3.OperationalError("database is locked")
                error.sqlite_errorcode = sqlite3.SQLITE_BUSY
                error.sqlite_errorname = "SQLITE_BUSY"
                raise error

    def ended(self, driver: sqlite3.Connection) -> None:
        """Records that this connection's transaction has ended, and so has released the write lock."""
        with self._lock:
            if self._holder == id(driver):
                self._count(time.monotonic())

    def _sit_out_gap(self, driver: sqlite3.Connection) -> None:
        """Sleeps until the current gap for other writers is over, if this connection must respect it. The gap ends with this
        sleep, even if a test has frozen the clock or set it back."""
        ends_s = self._gap_ends_s
        if gap_s := self._gap_left_s(driver, time.monotonic()):
            time.sleep(gap_s)
            with self._lock:
                if self._gap_ends_s == ends_s:
                    self._gap_ends_s = -math.inf

    def _keeps(self, driver: sqlite3.Connection) -> bool:
        with self._lock:
            now_s = time.monotonic()
            self._count(now_s)  # the last holder may not have called ``ended`` yet
            if self._gap_left_s(driver, now_s):
                return False
            if now_s - self._freed_s >= GAP_S:
                self._held_s = 0.0
            self._holder = id(driver)
            self._taken_s = now_s
            return True

    def _count(self, now_s: float) -> None:
        """Adds the transaction that has ended to the time for which the write lock was held, and begins a gap if another like
        it would exceed ``HELD_MAX_S``."""
        if self._taken_s is None:
            return
        took_s, self._taken_s, self._freed_s = now_s - self._taken_s, None, now_s
        self._held_s += took_s
        if self._held_s + took_s >= HELD_MAX_S:
            self._held_s = 0.0
            self._gap_ends_s = now_s + GAP_S

    def _gap_left_s(self, driver: sqlite3.Connection, now_s: float) -> float:
        waits = isinstance(driver, Guard) or self._holder == id(driver)
        return min(max(0.0, self._gap_ends_s - now_s), GAP_S) if waits else 0.0


_files: WeakValueDictionary[tuple[int, str], SqliteWriteThrottle] = WeakValueDictionary()


def turns_of(uri: str, patience_s: float) -> SqliteWriteThrottle:
    """Returns the ``SqliteWriteThrottle`` that all connections of this process to the file ``uri`` share."""
    return _files.setdefault((os.getpid(), uri), SqliteWriteThrottle(patience_s))


def location(url: str) -> str:
    """Returns the file (or shared in-memory database) as a SQLite URI, from ``sqlite:///path``, ``sqlite:////absolute`` or
    ``sqlite://``; ``sqlite+aiosqlite://`` is accepted."""
    _, _, rest = url.partition("://")
    path = rest.partition("?")[0].removeprefix("/")
    if path in ("", ":memory:"):
        return "file:bothends-memory?mode=memory&cache=shared"
    if path.startswith(":memory:"):
        return f"file:bothends-memory-{path.removeprefix(':memory:')}?mode=memory&cache=shared"
    return "file:" + path.replace("%", "%25").replace("?", "%3f").replace("#", "%23")


class SqliteConnection:
    """A synchronous connection to SQLite. With ``turns``, it pauses between transactions now and then so that the file's other
    writers get the write lock."""

    def __init__(self, driver: sqlite3.Connection, turns: SqliteWriteThrottle | None = None) -> None:
        self.driver = driver
        self.turns = turns
        self._executor = SqliteExecutor(driver)
        self._closed = False

    def execute(self, statement: Sql, /) -> SqlResult:
        if statement.text == "begin immediate":
            self.begin()
            return SqlResult([], -1)
        result = self._executor.execute(statement)
        if statement.text in ("commit", "rollback"):
            self._ended()
        return result

    def begin(self) -> None:
        if self.turns is None:
            self.driver.execute("begin immediate")
        else:
            self.turns.begin(self.driver)

    def _ended(self) -> None:
        if self.turns is not None:
            self.turns.ended(self.driver)

    def begin_with(self, first: Sql, /) -> SqlResult:
        self.begin()
        return self.execute(first)

    def commit(self) -> None:
        if not self.driver.in_transaction:
            raise CommitRefused("no transaction to commit: it had already ended")
        self.driver.execute("commit")
        self._ended()

    def commit_with(self, check: Sql, /) -> None:
        self.execute(check)
        self.commit()

    def rollback(self) -> None:
        if not self._closed and self.driver.in_transaction:
            self.driver.execute("rollback")
        self._ended()

    def in_transaction(self) -> bool:
        return self.driver.in_transaction

    def usable(self) -> bool:
        return not self._closed

    def cancel(self) -> None:
        self.driver.interrupt()

    def close(self) -> None:
        self._closed = True
        self.driver.close()


class SqliteAsyncConnection:
    def __init__(self, driver: Any, turns: SqliteWriteThrottle | None = None) -> None:
        self.driver = driver
        self.turns = turns
        self._inner: sqlite3.Connection = driver._conn
        self._executor = AiosqliteExecutor(driver)
        self._closed = False

    async def execute(self, statement: Sql, /) -> SqlResult:
        return await self._executor.execute(statement)

    async def begin(self) -> None:
        if self.turns is None:
            await self.driver.execute("begin immediate")
        else:
            await self.driver._execute(self.turns.begin, self._inner)  # on aiosqlite's thread

    def _ended(self) -> None:
        if self.turns is not None:
            self.turns.ended(self._inner)

    async def begin_with(self, first: Sql, /) -> SqlResult:
        await self.begin()
        return await self.execute(first)

    async def commit(self) -> None:
        if not self.driver.in_transaction:
            raise CommitRefused("no transaction to commit: it had already ended")
        await self.driver.execute("commit")
        self._ended()

    async def commit_with(self, check: Sql, /) -> None:
        await self.execute(check)
        await self.commit()

    async def rollback(self) -> None:
        if not self._closed and self.driver.in_transaction:
            await self.driver.execute("rollback")
        self._ended()

    def in_transaction(self) -> bool:
        return bool(self.driver.in_transaction)

    def usable(self) -> bool:
        return not self._closed

    async def close(self) -> None:
        self._closed = True
        await self.driver.close()


def connect(url: str, factory: type[sqlite3.Connection] | None = None) -> SqliteConnection:
    """Opens a connection of class ``factory``, which any thread may use, one at a time. Raises StoreUnavailable if the file
    cannot be opened."""
    uri = location(url)
    try:
        driver = sqlite3.connect(
            uri,
            uri=True,
            isolation_level=None,
            check_same_thread=False,
            factory=factory or sqlite3.Connection,
            timeout=BUSY_TIMEOUT_MS / 1e3,
        )
        try:
            in_memory = "mode=memory" in uri
            driver.execute(f"pragma busy_timeout = {BUSY_TIMEOUT_MS}").fetchall()
            driver.execute("pragma read_uncommitted = false" if in_memory else "pragma synchronous = full")
            if not in_memory:
                wal.enter(driver, BUSY_TIMEOUT_MS / 1e3)
        except BaseException:
            driver.close()
            raise
    except sqlite3.Error as error:
        raise _unavailable(uri, error) from error
    return SqliteConnection(driver, _turns(uri))


def _turns(uri: str) -> SqliteWriteThrottle | None:
    """Returns the object that shares out a file's write lock, or None if nobody waits for that lock, as with an in-memory
    database."""
    return turns_of(uri, BUSY_TIMEOUT_MS / 1e3) if BUSY_TIMEOUT_MS and "mode=memory" not in uri else None


async def connect_async(url: str, factory: type[sqlite3.Connection] | None = None) -> SqliteAsyncConnection:
    """Opens an asynchronous SQLite connection, by running ``connect`` in aiosqlite's thread."""
    try:
        import aiosqlite
    except ImportError as error:  # pragma: no cover - the extras are installed in our tests
        raise MissingExtra("an asynchronous SQLite handler", "aiosqlite") from error
    driver = await aiosqlite.Connection(lambda: connect(url, factory).driver, iter_chunk_size=64)
    return SqliteAsyncConnection(driver, _turns(location(url)))


def connect_groups(url: str) -> SqliteConnection:
    """Opens the file beside the database that has its consumer groups: ``sqlite:///shop.db-groups``. Creates it with its tables
    if it is missing. Raises StoreUnavailable."""
    head, question, query = url.partition("?")
    beside = f"{head}{'/:memory:' if head.endswith('://') else ''}-groups{question}{query}"
    connection = connect(beside)
    try:
        connection.driver.executescript(f"begin immediate; {sqlite_tables()} commit;")
    except sqlite3.Error as error:
        connection.close()
        raise StoreUnavailable(f"SQLite cannot create the consumer group tables in {beside}: {error}") from error
    return connection


def _unavailable(uri: str, error: sqlite3.Error) -> StoreUnavailable:
    code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR) & 0xFF
    hint = "check that the folder exists and is writable"
    if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
        hint = "commit or close the session or connection that has a transaction open there first"
    return StoreUnavailable(f"SQLite cannot open {uri}: {error}; {hint}")
