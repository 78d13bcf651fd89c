"""Makes Flask-SQLAlchemy's ``db.session`` the handler's session while a handler runs."""

import os
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, cast

from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import URL, Connection, event
from sqlalchemy.orm import Session

from bothends.base.contexts import RUNNING
from bothends.core.statement_kinds import is_write
from bothends.engine.handling.running.handler_scope import HandlerScope
from bothends.engine.handling.running.runner_core import end_if_forked
from bothends.engine.handling.running.sqlalchemy_orm import FrameworkSessionFactory, SqlalchemyOrm
from bothends.errors import EffectNotAllowed

_RUNNING_HANDLER: ContextVar[tuple[SQLAlchemy, HandlerScope] | None] = ContextVar("bothends_flask_handler", default=None)


class FlaskSessionFactory(FrameworkSessionFactory):
    """Creates the handlers' sessions with the class, options and listeners of ``db.session``."""

    framework = "Flask"

    def __init__(self, app: Flask, db: SQLAlchemy, url: URL) -> None:
        self.app = app
        self.db = db
        self.url = url
        if not isinstance(db.session.registry, _HandlerSessionRegistry):
            db.session.registry = cast("Any", _HandlerSessionRegistry(db))
        if "do_teardown_appcontext" not in vars(app):
            _give_teardown_its_own_session(app)
        self._session_class = _make_session_class(db, url)

    def __call__(self, **options: Any) -> Session:
        return self._session_class(**self.db.session.session_factory.kw | options)

    def create_orm(self, consumer: str, url: str) -> SqlalchemyOrm:
        return _FlaskOrm(consumer, self, url)


def _give_teardown_its_own_session(app: Flask) -> None:
    """Hides the handler's session from teardown functions, which may commit or roll back ``db.session``."""
    original = app.do_teardown_appcontext

    def tear_down(*arguments: Any, **options: Any) -> None:
        token = _RUNNING_HANDLER.set(None)
        try:
            original(*arguments, **options)
        finally:
            _RUNNING_HANDLER.reset(token)

    vars(app)["do_teardown_appcontext"] = tear_down


def _make_session_class(db: SQLAlchemy, url: URL) -> type[Session]:
    base: Any = db.session.session_factory.class_

    class HandlerSession(base):  # type: ignore[misc]
        bothends_reads_other_databases = True

        def get_bind(self, *arguments: Any, **options: Any) -> Any:
            """Replaces the default engine with the worker's connection. Flask-SQLAlchemy itself ignores ``bind=``."""
            bind: Any = super().get_bind(*arguments, **options)
            return self.bind if bind.engine.url == url and bind is db.engines.get(None) else bind

    @event.listens_for(HandlerSession, "after_begin")
    def watch_other_database(session: Session, _transaction: object, connection: Connection) -> None:
        if connection is not session.bind:
            event.listen(connection, "before_cursor_execute", _refuse_write)

    return HandlerSession


def _refuse_write(connection: Connection, _cursor: object, sql: str, *_: object) -> None:
    if is_write(sql):
        raise EffectNotAllowed(
            f"a handler writes through db.session to {connection.engine.url}, which does not commit with the inbox row in the "
            "default database; register the handler with effects=True, and write there in ctx.once with a session of your own"
        )


class _HandlerSessionRegistry:
    """Wraps the registry of ``db.session``, and returns the running handler's session in place of the application context's.

    The session is looked up at each use, because a handler with ``effects=True`` has none at first, and because a handler may
    push further application contexts.
    """

    def __init__(self, db: SQLAlchemy) -> None:
        self._db = db
        self._wrapped = db.session.registry

    def _find_handler(self) -> HandlerScope | None:
        running = _RUNNING_HANDLER.get()
        return running[1] if running is not None and running[0] is self._db else None

    def __call__(self) -> object:
        return self._wrapped() if (handler := self._find_handler()) is None else handler.framework_session("db.session")

    def has(self) -> bool:
        """Returns False in a handler, so that ``db.session.remove()`` leaves the handler's session open."""
        return self._find_handler() is None and self._wrapped.has()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._wrapped, name)


class _FlaskOrm(SqlalchemyOrm):
    """Calls each handler in an application context of its own."""

    _factory: FlaskSessionFactory

    def _hides_parameters(self) -> bool:
        # An application context, which ``db.engine`` needs, would run the application's teardown functions.
        return self._factory.db._app_engines[self._factory.app][None].hide_parameters

    def around(self, call: Callable[[], Any], ctx: object) -> Callable[[], Any]:
        def call_in_app_context() -> None:
            process = os.getpid()
            with self._factory.app.app_context():
                token = _RUNNING_HANDLER.set((self._factory.db, cast("HandlerScope", RUNNING.get())))
                try:
                    try:
                        call()
                    finally:
                        end_if_forked(process)
                    SqlalchemyOrm.finish(self)
                finally:
                    _RUNNING_HANDLER.reset(token)

        return call_in_app_context

    def finish(self) -> None:
        """Does nothing, because the flush and its listeners need the application context, so ``around`` has flushed."""
