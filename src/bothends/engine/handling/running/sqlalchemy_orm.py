"""Implements the ORM adapter for SQLAlchemy, which creates sessions from the user's factory on the worker's own connection.

SQLAlchemy gets the worker's connection, on which a transaction is already open. A session joins that transaction, so its
``commit`` only flushes; the worker commits.
"""

from __future__ import annotations

import warnings
from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable
from typing import TYPE_CHECKING, Any, NoReturn, cast

from bothends.base.config.urls import STORES
from bothends.engine.handling.running.missing_awaits import watch
from bothends.engine.handling.running.orm import OrmAdapter
from bothends.errors import ConfigError, MissingExtra
from bothends.integrations.calling_line import find_calling_line
from bothends.integrations.sqlalchemy_import import SqlalchemyListeners
from bothends.stores.dialect import Dialect
from bothends.stores.guard import guard_of, too_late
from bothends.telemetry import logs

if TYPE_CHECKING:
    from sqlalchemy import Connection, Engine
    from sqlalchemy.engine import ExceptionContext
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession
    from sqlalchemy.orm import Session, SessionTransaction

    from bothends.service import Consumer

_log = logs.get("worker")


_FLUSHES_MAX = 100
"""The maximum number of flushes before a commit, as in SQLAlchemy's own ``commit``."""


class FrameworkSessionFactory(ABC):
    """A ``session_factory`` that a framework's integration has set, and whose handlers need an adapter of their own."""

    framework: str

    @abstractmethod
    def __call__(self, **options: Any) -> Session: ...

    @abstractmethod
    def create_orm(self, consumer: str, url: str) -> SqlalchemyOrm: ...


def check_factory(consumer: Consumer) -> None:
    """Raises ConfigError if the factory does not fit the handlers, or binds sessions to several databases."""
    factory = consumer.service.session_factory
    if factory is None or consumer.is_bare:
        return
    try:
        from sqlalchemy.ext.asyncio import AsyncSession
    except ImportError as error:  # pragma: no cover - the extras are installed in our tests
        raise MissingExtra("session_factory=", "sqlalchemy") from error
    options = getattr(factory, "kw", {})
    if options.get("binds"):
        raise ConfigError(
            f"service {consumer.service.name}: session_factory has binds=, which spans several databases; a handler must "
            "write to the database that contains its inbox: pass a factory without binds="
        )
    session = factory()
    if session is factory():
        raise ConfigError(
            f"service {consumer.service.name}: session_factory returns the same session each time, but each attempt needs its "
            "own session: pass the sessionmaker, not a scoped_session"
        )
    is_async = isinstance(session, AsyncSession)
    if is_async and not consumer.is_async:
        raise ConfigError(f"consumer {consumer.name}: its handlers are not coroutines; give the service a sessionmaker()")
    if consumer.is_async and isinstance(factory, FrameworkSessionFactory):
        raise ConfigError(
            f"consumer {consumer.name}: {factory.framework}'s session is synchronous; write its handlers with def"
        )
    if not is_async and consumer.is_async:
        raise ConfigError(f"consumer {consumer.name}: its handlers are coroutines; give the service an async_sessionmaker()")


def _flush_as_before_commit(session: Session, connection: Connection) -> None:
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
            break
    else:
        raise ConfigError(
            f"the session still has changes after {_FLUSHES_MAX} flushes: find the hook that adds a change on every flush"
        )
    # Release any savepoint that is still open. The next session would otherwise join it, and could roll it back.
    while (open_savepoint := connection.get_nested_transaction()) is not None:
        open_savepoint.commit()


def _has_after_commit_listener(session: Session) -> bool:
    """Returns whether the application listens to ``after_commit``. bothends itself does so on every session."""
    listeners = session.dispatch.after_commit
    return any(getattr(listener, "__module__", None) != "bothends.integrations.sessions" for listener in listeners)


def _set_up_engine(engine: Engine) -> None:
    from sqlalchemy import event

    from bothends.integrations.sqlalchemy import explicit_begin

    explicit_begin(engine)
    event.listen(engine, "handle_error", _prevent_disconnect_on_cancel)


def _prevent_disconnect_on_cancel(context: ExceptionContext) -> None:
    """Stops SQLAlchemy from closing the worker's connection when a statement is cancelled. The drivers leave the connection
    usable."""
    if not isinstance(context.original_exception, context.dialect.loaded_dbapi.Error):
        context.is_disconnect = False


def _refuse_other_connections(session: Session, transaction: SessionTransaction, connection: Connection) -> None:
    is_other = session.info.get("bothends_handler", connection) is not connection
    if is_other and not hasattr(session, "bothends_reads_other_databases"):  # such a session refuses writes itself
        raise ConfigError(
            "ctx.session does not use the worker's connection, so nothing would be committed: session_factory must pass bind= "
            "on, and get_bind() must return that bind"
        )


def _send_savepoint_at_once(session: Session, transaction: SessionTransaction) -> None:
    """Sends SAVEPOINT when ``begin_nested`` is called. SQLAlchemy sends it with the next statement, so an event that is emitted
    before that would not belong to it."""
    if transaction.nested and session.info.get("bothends_handler", False):
        session.connection()


def _call_commit_hook(session: Session) -> None:
    """Calls the commit hook of a session, if it is a handler's session. This listens to all sessions, because registering a
    listener for each would cost a twentieth of a small handler's time."""
    if (on_commit := vars(session).get("_bothends_on_commit")) is not None:
        on_commit(session)


def listen() -> None:
    """Watches the sessions of handlers from now on, or from the moment at which the application first uses SQLAlchemy."""
    _LISTENERS.register_when_used()


def _register_listeners() -> None:
    from sqlalchemy import event
    from sqlalchemy.orm import Session

    from bothends.integrations import sqlalchemy_writes

    sqlalchemy_writes.register_listeners()
    event.listen(Session, "after_transaction_create", _send_savepoint_at_once)
    event.listen(Session, "before_commit", _call_commit_hook)
    event.listen(Session, "after_begin", _refuse_other_connections)


_LISTENERS = SqlalchemyListeners(_register_listeners)


def orm_kind(consumer: Consumer) -> Hashable:
    """Returns a value that identifies a consumer's ORM setup. Consumers with the same value can use the same connection, one
    after the other."""
    service = consumer.service
    return None if consumer.is_bare or (service.orm is None and service.session_factory is None) else service


def orm_of(consumer: Consumer, dialect: Dialect, *, is_async: bool) -> OrmAdapter:
    """Returns the ORM for one runner of this consumer."""
    if consumer.service.orm is not None and not consumer.is_bare:
        return cast("OrmAdapter", consumer.service.orm(consumer))
    factory = consumer.service.session_factory
    if factory is None or consumer.is_bare:
        return OrmAdapter()
    _LISTENERS.register()
    if isinstance(factory, FrameworkSessionFactory):
        return factory.create_orm(consumer.name, STORES[dialect.name].sqlalchemy)
    if not is_async:
        return SqlalchemyOrm(consumer.name, factory, STORES[dialect.name].sqlalchemy)
    return AsyncSqlalchemyOrm(consumer.name, factory, STORES[dialect.name].sqlalchemy_async)


class _ConnectionSnapshot:
    """Saves and restores the state of SQLAlchemy's connection as the first handler of a transaction finds it: its ``info``, its
    listeners, and its own and its engine's execution options, such as ``schema_translate_map``. All messages of the transaction
    share that connection, and SQLAlchemy has no public way to undo options or to remove unknown listeners."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._options = connection._execution_options
        self._engine_options = connection.engine._execution_options
        self._info = connection.info
        self._entries = dict(connection.info)
        connection._has_events = False  # a listener on this connection sets it; those of the engine are called in any case

    def restore(self) -> None:
        connection = self._connection
        connection._execution_options = self._options
        connection.engine._execution_options = self._engine_options
        self._info.clear()
        self._info.update(self._entries)
        if connection._has_events:
            del connection.dispatch
            connection.dispatch = connection.dispatch._join(connection.engine.dispatch)
            connection._has_events = False


class _SqlalchemyOrmBase(OrmAdapter):
    """The base class of the SQLAlchemy adapters, which create sessions on the worker's connection. Warns once when a handler
    calls ``session.commit()``, which only flushes there, and once when its session has an ``after_commit`` listener."""

    _engine: Any
    _snapshot: _ConnectionSnapshot

    def __init__(self, consumer: str, factory: Callable[..., Any], url: str) -> None:
        self._consumer = consumer
        self._factory = factory
        self._url = url
        self._warned = False
        self._warned_of_listener = False

    def attachment(self) -> object:
        return self._engine

    def borrow(self, driver: object, attachment: object) -> None:
        self._engine = attachment

    def given(self, driver: object) -> object:
        return self.session()

    def _hides_parameters(self) -> bool:
        """Returns ``hide_parameters`` of the application's engine, which the worker's engine replaces."""
        session = self._factory()
        bind = getattr(session, "sync_session", session).bind
        return bind is not None and bool(bind.engine.hide_parameters)

    def _prepare_session(self, session: Session, connection: Connection | None) -> None:
        session.info["bothends_handler"] = connection
        session.join_transaction_mode = "rollback_only"  # in the other modes, closing the session rolls its writes back
        vars(session)["close"] = lambda: None  # `with session:` must not drop the changes that are not flushed yet
        vars(session)["_bothends_on_commit"] = self._warn_of_session_commit

    def _finish_session(self, session: Session, connection: Connection) -> None:
        _flush_as_before_commit(session, connection)
        if not self._warned_of_listener and _has_after_commit_listener(session):
            self._warned_of_listener = True
            _log.warning(  # not a Python warning, which would fail the attempt under `-W error`
                "after_commit_not_called",
                consumer=self._consumer,
                effect="the worker does not call the after_commit listeners of a handler's session",
                do="if a listener's work must also follow a handler's writes, emit an event for it",
            )

    def _disable_session(self, session: Session) -> None:
        """Makes a closed session unusable. Otherwise a later use would join the transaction again, during another message's
        run."""
        vars(session)["get_bind"] = self._refuse_late_use
        self._snapshot.restore()

    def _refuse_late_use(self, *_: Any, **__: Any) -> NoReturn:
        raise too_late(
            "a session is used after the handler has returned, or after its ctx.reading() block: get ctx.session again in "
            "each attempt, and make the handler wait for the tasks and threads that it starts",
            consumer=self._consumer,
        )

    def _warn_of_session_commit(self, session: Session) -> None:
        if not (self._warned or session.in_nested_transaction() or "bothends_finishing" in session.info):
            self._warned = True
            warnings.warn_explicit(
                f"consumer {self._consumer}: a handler calls session.commit(), which only flushes here: the worker commits "
                f"after the handler has returned; remove the call, or the `with session.begin()` that makes it",
                RuntimeWarning,
                *find_calling_line(),
            )


class SqlalchemyOrm(_SqlalchemyOrmBase):
    """Gives synchronous handlers a ``Session``. It joins the transaction when a handler first asks for it."""

    _engine: Engine
    _joined_connection: Connection | None = None
    _session: Session | None = None

    def attach(self, driver: object) -> None:
        from sqlalchemy import StaticPool, create_engine

        self._engine = create_engine(
            self._url, creator=lambda: driver, poolclass=StaticPool, hide_parameters=self._hides_parameters()
        )
        _set_up_engine(self._engine)
        with guard_of(driver).noting_setup():
            self._engine.connect().close()  # SQLAlchemy asks for the server's version and settings, outside of any transaction

    def session(self) -> Session:
        if self._session is None:
            if self._joined_connection is None:
                self._joined_connection = self._engine.connect()
                self._joined_connection.begin()
                self._snapshot = _ConnectionSnapshot(self._joined_connection)
            session: Session = self._factory(bind=self._joined_connection)
            self._prepare_session(session, self._joined_connection)
            self._session = session
        return self._session

    def finish(self) -> None:
        if self._session is not None and self._joined_connection is not None:
            self._finish_session(self._session, self._joined_connection)

    def release(self) -> None:
        session, self._session = self._session, None
        if session is not None:
            del session.close
            session.close()
            self._disable_session(session)

    def leave(self, *, committed: bool) -> None:
        joined, self._joined_connection = self._joined_connection, None
        if joined is not None:
            joined.close()


class AsyncSqlalchemyOrm(_SqlalchemyOrmBase):
    """Gives coroutines an ``AsyncSession``. It joins the transaction in ``enter``, since ``ctx.session`` cannot wait."""

    _engine: AsyncEngine
    _joined_connection: AsyncConnection | None = None
    _session: AsyncSession | None = None

    async def attach(self, driver: object) -> None:
        from sqlalchemy import StaticPool
        from sqlalchemy.ext.asyncio import create_async_engine

        async def creator() -> object:
            return driver

        self._engine = create_async_engine(
            self._url, async_creator=creator, poolclass=StaticPool, hide_parameters=self._hides_parameters()
        )
        _set_up_engine(self._engine.sync_engine)
        with guard_of(driver).noting_setup():
            await (await self._engine.connect()).close()

    async def enter(self) -> None:
        if self._joined_connection is None:
            self._joined_connection = watch(await self._engine.connect(), "connection")
            await self._joined_connection.begin()
            self._snapshot = _ConnectionSnapshot(self._joined_connection.sync_connection)

    def session(self) -> AsyncSession:
        if self._session is None:
            assert self._joined_connection is not None
            session: AsyncSession = self._factory(bind=self._joined_connection)
            self._prepare_session(session.sync_session, self._joined_connection.sync_connection)
            self._session = watch(session, "ctx.session")
        return self._session

    async def finish(self) -> None:
        if self._session is not None and self._joined_connection is not None:
            await self._session.run_sync(self._finish_session, cast("Connection", self._joined_connection.sync_connection))

    async def release(self) -> None:
        session, self._session = self._session, None
        if session is not None:
            del session.sync_session.close
            await session.close()
            self._disable_session(session.sync_session)

    async def leave(self, *, committed: bool) -> None:
        joined, self._joined_connection = self._joined_connection, None
        if joined is not None:
            await joined.close()
