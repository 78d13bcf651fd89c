"""Ends the transaction of a stuck handler on SQLite. Its session is its connection, which only this process knows."""

from __future__ import annotations

import itertools
from weakref import WeakValueDictionary

from bothends.stores.common.sessions import Session, SessionSteps
from bothends.stores.sqlite.guard import GuardedSqliteConnection
from bothends.stores.steps import Steps


class SqliteSessionTerminator(SessionSteps):
    """Lets a worker abort its own stuck handlers' SQLite connections. There are no heartbeats, because another process cannot
    end a frozen one's transaction."""

    def __init__(self) -> None:
        self._numbers = itertools.count()
        self._open: WeakValueDictionary[Session, GuardedSqliteConnection] = WeakValueDictionary()

    def open(self, driver: object, lease_s: float) -> Steps[Session | None]:
        """Registers a handler's SQLite connection so that it can be aborted, and returns its session name. Returns None for an
        aiosqlite connection: a coroutine is cancelled instead, and rolls back by itself."""
        yield from ()
        if not isinstance(driver, GuardedSqliteConnection):
            return None
        session = Session(str(next(self._numbers)))
        self._open[session] = driver
        return session

    def end(self, session: Session) -> Steps[None]:
        yield from ()
        if (driver := self._open.pop(session, None)) is not None:
            driver.cut()
