"""Makes sessions of the user's session factory on the worker's own database connection.

SQLAlchemy gets the worker's connection, on which a transaction is already open. A session joins that transaction, so its
``commit`` only flushes; the worker commits.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable
from functools import cache
from types import FrameType
from typing import TYPE_CHECKING, Any

from bothends.contexts import RUNNING
from bothends.errors import ConfigError, MissingExtra

if TYPE_CHECKING:
    from bothends.service import Consumer

__all__ = ["AsyncSessions", "Sessions", "check_factory", "close", "finish", "listen"]

_URLS = {"postgresql": "postgresql+psycopg://", "sqlite": "sqlite://"}
_ASYNC_URLS = {"postgresql": "postgresql+psycopg://", "sqlite": "sqlite+aiosqlite://"}

_NOT_THE_CALLER = ("bothends", "sqlalchemy", "contextlib")
_FLUSHES_MAX = 100
"""As in SQLAlchemy's own commit."""


def check_factory(consumer: Consumer) -> None:
    """Raises ConfigError if the factory does not fit the handlers, or binds sessions to several databases."""
    factory = consumer.service.session_factory
    if factory is None or consumer.built_in:
        return
    try:
        from sqlalchemy.ext.asyncio import AsyncSession
    except ImportError as error:  # pragma: no cover - the extras are installed in our tests
        raise MissingExtra("session_factory=", "sqlalchemy") from error
    options = getattr(factory, "kw", {})
    if options.get("binds"):
        raise ConfigError(
            f"service {consumer.service.name}: session_factory has binds=, several databases; a handler's effects must be in "
            f"the database of its inbox: give a factory without binds="
        )
    made = factory()
    if made is factory():
        raise ConfigError(
            f"service {consumer.service.name}: session_factory returns the same session each time, but each run needs its "
            f"own: give it the sessionmaker, not a scoped_session")
    is_async = isinstance(made, AsyncSession)
    if is_async and not consumer.is_async:
        raise ConfigError(f"consumer {consumer.name}: its handlers are not coroutines; give the service a sessionmaker()")
    if not is_async and consumer.is_async:
        raise ConfigError(f"consumer {consumer.name}: its handlers are coroutines; give the service an async_sessionmaker()")


def finish(session: Any) -> None:
    """Does what ``commit`` does before it commits: calls the ``before_commit`` hooks, releases open savepoints, and flushes
    until hooks add nothing more. Closing the session would drop all that."""
    session.info["bothends_finishing"] = True
    while (savepoint := session.get_nested_transaction()) is not None:
        savepoint.commit()
    if session.in_transaction():
        session.dispatch.before_commit(session)
    for _ in range(_FLUSHES_MAX):
        session.flush()
        if not (session.new or session.dirty or session.deleted):
            return
    raise ConfigError(f"the session still has changes after {_FLUSHES_MAX} flushes: find the hook that adds one each time")


def close(session: Any) -> Any:
    """Closes a handler's session, or returns a coroutine that does."""
    del getattr(session, "sync_session", session).close
    return session.close()


def _refuse_other_connections(session: Any, transaction: Any, connection: Any) -> None:
    if session.info.get("bothends_handler", connection) is not connection:
        raise ConfigError(
            "ctx.session uses another connection than the worker's, where nothing would be committed: session_factory must "
            "pass bind= on, and get_bind() must return that bind")


def _savepoint_at_once(session: Any, transaction: Any) -> None:
    """Sends SAVEPOINT when ``begin_nested`` is called. SQLAlchemy sends it with the next statement, so an event that is emitted
    before that would not belong to it."""
    if transaction.nested and session.info.get("bothends_handler", False):
        session.connection()


def _warn_own_commit(_connection: Any) -> None:
    """Warns, once per line of code, if a handler commits beside the worker's transaction. ``ctx.session`` never commits."""
    run = RUNNING.get()
    if run is not None and run.begun:
        warnings.warn_explicit(
            "a handler commits a connection or session of its own, outside the worker's transaction: these rows are written "
            "again at each retry; write with ctx.session, or to another database with ctx.once", RuntimeWarning,
            *_line_of_caller(), registry=globals().setdefault("__warningregistry__", {}),
        )


def listen() -> None:
    """Watches the sessions of handlers from now on, if the application uses SQLAlchemy."""
    if "sqlalchemy" in sys.modules:
        _listen()


@cache
def _listen() -> None:
    from sqlalchemy import Engine, event
    from sqlalchemy.orm import Session

    event.listen(Session, "after_transaction_create", _savepoint_at_once)
    event.listen(Engine, "commit", _warn_own_commit)
    event.listen(Session, "after_begin", _refuse_other_connections)


def _line_of_caller() -> tuple[str, int]:
    """Returns file and line of the code that has called SQLAlchemy."""
    frame = sys._getframe(1)
    while frame.f_globals.get("__name__", "").partition(".")[0] in _NOT_THE_CALLER:
        before = frame.f_back or _before_greenlet()
        if before is None:
            break
        frame = before
    return frame.f_code.co_filename, frame.f_lineno


def _before_greenlet() -> FrameType | None:
    """Returns the frame in which a coroutine waits for its session. ``AsyncSession`` runs a plain session in a greenlet,
    which has a stack of its own."""
    greenlet: Any = sys.modules.get("greenlet")
    parent = None if greenlet is None else greenlet.getcurrent().parent
    return None if parent is None else parent.gr_frame


class Sessions:
    """Makes sessions on one synchronous connection. ``make`` joins the worker's transaction, ``end`` leaves it. Warns once when
    a handler calls ``session.commit()``, which only flushes there."""

    def __init__(self, consumer: str, factory: Callable[..., Any], dialect: str, driver: Any) -> None:
        from bothends.integrations.sqlalchemy import explicit_begin

        _listen()
        self._consumer, self._factory, self._warned = consumer, factory, False
        self._engine = self._engine_on(dialect, driver)
        explicit_begin(self._engine)
        self._connection: Any = None

    def _engine_on(self, dialect: str, driver: Any) -> Any:
        from sqlalchemy import StaticPool, create_engine

        return create_engine(_URLS[dialect], creator=lambda: driver, poolclass=StaticPool)

    def prepare(self) -> Any:
        """Lets SQLAlchemy ask the server for its version and settings, outside of any transaction."""
        self._engine.connect().close()

    def make(self) -> Any:
        """Returns a session in the transaction that the worker has begun."""
        if self._connection is None:
            self._connection = self._engine.connect()
            self._connection.begin()
        session = self._factory(bind=self._connection)
        self._watch(session, self._connection)
        return session

    def end(self) -> Any:
        """Ends the transaction for SQLAlchemy. Must be called after the worker has ended it."""
        if self._connection is not None:
            connection, self._connection = self._connection, None
            connection.close()

    def _watch(self, session: Any, connection: Any) -> None:
        session.info["bothends_handler"] = connection
        session.join_transaction_mode = "rollback_only"  # in the other modes, closing the session rolls its writes back
        session.close = lambda: None  # `with session:` must not drop the changes that are not flushed yet
        if not self._warned:
            from sqlalchemy import event

            event.listen(session, "before_commit", self._on_commit)

    def _on_commit(self, session: Any) -> None:
        if not (self._warned or session.in_nested_transaction() or "bothends_finishing" in session.info):
            self._warned = True
            warnings.warn_explicit(
                f"consumer {self._consumer}: a handler calls session.commit(), which only flushes here: the worker commits "
                f"after the handler has returned; remove the call, or the `with session.begin()` that makes it",
                RuntimeWarning, *_line_of_caller(),
            )


class AsyncSessions(Sessions):
    """Makes sessions on one asynchronous connection. ``join`` must be called after BEGIN and before ``make``."""

    def _engine_on(self, dialect: str, driver: Any) -> Any:
        from sqlalchemy import StaticPool
        from sqlalchemy.ext.asyncio import create_async_engine

        async def creator() -> Any:
            return driver

        return create_async_engine(_ASYNC_URLS[dialect], async_creator=creator, poolclass=StaticPool)

    async def prepare(self) -> None:
        await (await self._engine.connect()).close()

    async def join(self) -> None:
        if self._connection is None:
            self._connection = await self._engine.connect()
            await self._connection.begin()

    def make(self) -> Any:
        session = self._factory(bind=self._connection)
        self._watch(session.sync_session, self._connection.sync_connection)
        return session

    async def end(self) -> None:
        if self._connection is not None:
            connection, self._connection = self._connection, None
            await connection.close()
