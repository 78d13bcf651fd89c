"""Detects what a handler writes through SQLAlchemy sessions and connections other than the worker's.

A write that the handler neither commits nor rolls back would be lost, so it fails the attempt. A committed write is repeated at
each retry, which may be intended, so it only causes a warning.

Statements alone do not show all writes, because ``session.add``, ``session.delete`` and changed attributes send none until the
session is flushed.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import warnings
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextvars import ContextVar
from functools import wraps
from importlib.util import find_spec
from traceback import walk_stack
from typing import Any

from sqlalchemy import Connection, Engine, event
from sqlalchemy.orm import InstanceState, Session, SessionTransaction
from sqlalchemy.util import greenlet_spawn

from bothends.base.contexts import RUNNING
from bothends.base.system.thread_inheritance import get_inherited
from bothends.integrations.calling_line import SourceLine, find_calling_line, package_of
from bothends.stores.guard import Guard
from bothends.stores.sqlalchemy_statements import has_written, is_in_transaction

type _Owner = asyncio.Task[Any] | Future[Any] | threading.Thread

_ASYNC_EXCEPTION: ContextVar[BaseException | None] = ContextVar("bothends_async_exception", default=None)
"""The exception that is ending an ``async with`` block. SQLAlchemy closes in another task, where ``sys.exception`` is None."""


class _OutsideWork:
    """Records where a handler began to use a session, or first wrote on a connection."""

    def __init__(self) -> None:
        self.line = find_calling_line()
        self.owner = _find_owner()
        self._exception = sys.exception()

    def is_ended_by_exception(self) -> bool:
        """Returns whether a new exception is propagating. A handler that catches it knows that nothing was committed."""
        exception = _ASYNC_EXCEPTION.get() or sys.exception()
        return not (exception is None or exception is self._exception or isinstance(exception, GeneratorExit))

    def may_still_commit(self) -> bool:
        """Returns whether the work belongs to another thread or task that has not ended."""
        owner = self.owner
        return owner is not _find_owner() and (owner.is_alive() if isinstance(owner, threading.Thread) else not owner.done())


class _ConnectionWrite(_OutsideWork):
    """The first write in the open transaction of a connection."""

    def __init__(self, connection: Connection) -> None:
        super().__init__()
        self.savepoints: set[str] = set()
        """The savepoints that contain this write, and therefore all later ones."""
        savepoint = connection.get_nested_transaction()
        while savepoint is not None:
            self.savepoints.add(savepoint._savepoint)
            savepoint = savepoint._previous_nested


class _SessionChanges(_OutsideWork):
    """The unflushed changes of a session.

    A flush or a rollback empties the session's collections, but ``close`` replaces them, so the old ones still show what was
    dropped. The session itself is referenced weakly, because a session that is never closed must still return its connection to
    the pool when it is garbage collected.
    """

    def __init__(self, session: Session, writes: OutsideWrites) -> None:
        super().__init__()
        self.session = weakref.ref(session)
        self.writes = writes
        self.identity_map = session.identity_map
        self._new = session._new
        self._deleted = session._deleted
        self.is_closed = False

    def find_unsaved(self) -> InstanceState[Any] | None:
        """Returns an object whose change was not saved, and that was not added to or merged into another session."""
        return next((state for state in self._unsaved() if not self.writes.is_merged(state)), None)

    def _unsaved(self) -> Iterator[InstanceState[Any]]:
        yield from (state for state in self._new if state.key is None)
        yield from (state for state in self._deleted if not state.was_deleted)
        for state in self.identity_map._modified:
            if state.modified and (state.obj() is None or any(field.history.has_changes() for field in state.attrs)):
                yield state


class OutsideWrites:
    """Tracks the writes of one handler run that are not in the worker's transaction, and not yet committed or rolled back."""

    def __init__(self) -> None:
        self.sessions: dict[_SessionChanges, None] = {}
        self.connections: dict[Connection, _ConnectionWrite] = {}
        self.merged: dict[InstanceState[Any], tuple[object, dict[str, Any]]] = {}
        """The changed objects that ``Session.merge`` has copied to another session, with their values at that time."""
        self.dropped: SourceLine | None = None
        """Where the handler wrote on a connection that it has closed without a commit."""

    def is_merged(self, state: InstanceState[Any]) -> bool:
        """Returns whether all changes of an object were copied to another session."""
        if state not in self.merged:
            return False
        _, values = self.merged[state]
        return all(values.get(name) is state.dict.get(name) for name in state.committed_state)

    def describe_uncommitted(self) -> str | None:
        """Describes a write that is lost now that the handler has returned. Returns None if there is none."""
        lines = [self.dropped, *(write.line for _, write in self._uncommitted_connections())]
        if (line := next(filter(None, lines), None)) is not None:
            return f"a write at {line}"
        for changes, state in self._unsaved_sessions():
            return f"a change of {state.class_.__name__} in the session first used at {changes.line}"
        return None

    def roll_back(self, *, can_await: bool = False) -> None:
        """Rolls back the uncommitted writes whose session or connection is still open. Their locks would block the retry, and a
        later commit would apply them in addition to the retry's writes."""
        for connection, _ in self._uncommitted_connections():
            if _can_roll_back(connection, can_await):
                (_session_of(connection) or connection).rollback()
        for changes, _ in self._unsaved_sessions():
            session = None if changes.is_closed else changes.session()
            if session is not None and (session.bind is None or _can_roll_back(session.bind, can_await)):
                session.rollback()

    async def roll_back_async(self) -> None:
        if "greenlet" in sys.modules:  # without it, the application has no AsyncSession
            await greenlet_spawn(self.roll_back, can_await=True)
        else:
            self.roll_back()

    def _uncommitted_connections(self) -> list[tuple[Connection, _ConnectionWrite]]:
        return [(connection, write) for connection, write in self.connections.copy().items() if not write.may_still_commit()]

    def _unsaved_sessions(self) -> list[tuple[_SessionChanges, InstanceState[Any]]]:
        ended = (changes for changes in self.sessions.copy() if changes.is_closed or not changes.may_still_commit())
        return [(changes, state) for changes in ended if (state := changes.find_unsaved()) is not None]


def _can_roll_back(bind: Engine | Connection, can_await: bool) -> bool:
    # Only the worker may roll back its own connection. An async driver needs its event loop, which a plain handler has left.
    return not _is_workers(bind) and (can_await or not bind.dialect.is_async)


def _find_owner() -> _Owner:
    """Returns the asyncio task, the thread pool job or the thread that is running."""
    try:
        if (task := asyncio.current_task()) is not None:
            return task
    except RuntimeError:  # this thread has no event loop
        pass
    for frame, _ in walk_stack(sys._getframe()):
        job = frame.f_locals.get("self") if frame.f_code.co_qualname == "_WorkItem.run" else None
        if isinstance(future := getattr(job, "future", None), Future):
            return future
    return threading.current_thread()


def _get_writes() -> OutsideWrites | None:
    """Returns the tracker of the running handler, if it has used another session or connection."""
    run = RUNNING.get()
    return None if run is None else run.outside_writes


def _get_or_create_writes(run: Any) -> OutsideWrites:
    writes: OutsideWrites = run.outside_writes or vars(run).setdefault("outside_writes", OutsideWrites())
    return writes


# Sessions


def _note_session(session: Session, _: object = None) -> None:
    if (run := RUNNING.get()) is None or "bothends_handler" in session.info:
        return
    writes = _get_or_create_writes(run)
    changes: _SessionChanges | None = vars(session).get("_bothends_changes")
    if changes is None or changes.writes is not writes or changes.identity_map is not session.identity_map:
        changes = vars(session)["_bothends_changes"] = _SessionChanges(session, writes)
        writes.sessions[changes] = None


def _note_session_end(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None and (changes := vars(session).pop("_bothends_changes", None)) is not None:
        changes.is_closed = True
        if changes.is_ended_by_exception() or changes.find_unsaved() is None:
            del changes.writes.sessions[changes]


def _link_session(session: Session, _transaction: SessionTransaction, connection: Connection) -> None:
    """Lets statements find their session, which may have begun its transaction before the handler was called."""
    if "bothends_handler" not in session.info:
        vars(connection)["_bothends_session"] = weakref.ref(session)


def _session_of(connection: Connection) -> Session | None:
    link = vars(connection).get("_bothends_session")
    return None if link is None else link()


# Connections


def _note_statement(connection: Connection, cursor: Any, sql: object, *_: object) -> None:
    if (run := RUNNING.get()) is None or _is_workers(connection):
        return
    if (session := _session_of(connection)) is not None:
        _note_session(session)
    writes = _get_or_create_writes(run)
    if has_written(connection, cursor, sql) and connection not in writes.connections:
        writes.connections[connection] = _ConnectionWrite(connection)
    if connection in writes.connections and not is_in_transaction(connection):  # autocommit, or COMMIT as a statement
        _report_commit(writes.connections.pop(connection).line)


def _is_workers(bind: Engine | Connection) -> bool:
    if not isinstance(bind, Connection) or bind.invalidated or bind.closed:
        return False
    driver = bind.connection.driver_connection
    return isinstance(driver, Guard) or (
        bind.dialect.driver == "aiosqlite" and isinstance(getattr(driver, "_conn", None), Guard)
    )


def _note_commit(connection: Connection) -> None:
    """Warns once per line of code, even without a known write, since a SELECT can call a function that writes. ``ctx.session``
    never commits."""
    if (writes := _get_writes()) is not None and (write := writes.connections.pop(connection, None)) is not None:
        _report_commit(write.line)
    if _should_write_in_workers_transaction():
        warnings.warn_explicit(
            "a handler commits a connection or session of its own, outside the worker's transaction: these rows are written "
            "again at each retry; write with ctx.session, or to another database with ctx.once",
            RuntimeWarning,
            *find_calling_line(),
            registry=globals().setdefault("__warningregistry__", {}),
        )


def _should_write_in_workers_transaction() -> bool:
    """Returns whether a handler with a transaction is running, outside the function of a ``ctx.once`` call."""
    return (run := RUNNING.get()) is not None and run.begun and not get_inherited()


def _report_commit(line: SourceLine) -> None:
    if _should_write_in_workers_transaction() and (run := RUNNING.get()) is not None:
        run.note_outside_commit(str(line))


def _note_rollback(connection: Connection) -> None:
    if (writes := _get_writes()) is None or (write := writes.connections.pop(connection, None)) is None:
        return
    if _is_explicit_rollback() or write.is_ended_by_exception():
        return
    if connection.invalidated or is_in_transaction(connection):
        writes.dropped = writes.dropped or write.line
    else:  # the handler has called the driver's own ``commit``
        _report_commit(write.line)


def _note_savepoint_rollback(connection: Connection, name: str, _: object) -> None:
    write = None if (writes := _get_writes()) is None else writes.connections.get(connection)
    if writes is not None and write is not None and name in write.savepoints and _is_explicit_rollback():
        del writes.connections[connection]


def _is_explicit_rollback() -> bool:
    """Returns whether ``rollback()`` was called. SQLAlchemy sends the same event for ``close()``."""
    for frame, _ in walk_stack(sys._getframe()):
        if package_of(frame) not in ("bothends", "sqlalchemy"):
            break
        if frame.f_code.co_name == "rollback":
            return True
    return False


# SQLAlchemy has no events for the following, so its methods are wrapped.


def _wrap_merge(original: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(original)
    def merge(session: Session, state: InstanceState[Any], *arguments: Any, **options: Any) -> Any:
        if (writes := _get_writes()) is not None and state.modified and state.session is not session:
            writes.merged[state] = state.obj(), dict(state.dict)
        return original(session, state, *arguments, **options)

    return merge


def _wrap_async_exit(original: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(original)
    async def exit(block: object, kind: object, exception: BaseException | None, traceback: object) -> Any:
        if exception is None or isinstance(exception, GeneratorExit):
            return await original(block, kind, exception, traceback)
        token = _ASYNC_EXCEPTION.set(exception)
        try:
            return await original(block, kind, exception, traceback)
        finally:
            _ASYNC_EXCEPTION.reset(token)

    return exit


def register_listeners() -> None:
    """Watches all sessions and connections from now on. Must be called only once."""
    event.listen(Session, "after_transaction_create", _note_session)
    event.listen(Session, "before_attach", _note_session)
    event.listen(Session, "after_transaction_end", _note_session_end)
    event.listen(Session, "after_begin", _link_session)
    event.listen(Engine, "after_cursor_execute", _note_statement)
    event.listen(Engine, "commit", _note_commit)
    event.listen(Engine, "commit_twophase", lambda connection, *_: _note_commit(connection))
    event.listen(Engine, "rollback", _note_rollback)
    event.listen(Engine, "rollback_twophase", lambda connection, *_: _note_rollback(connection))
    event.listen(Engine, "rollback_savepoint", _note_savepoint_rollback)
    Session._merge = _wrap_merge(Session._merge)  # type: ignore[method-assign]
    if find_spec("greenlet") is not None:
        from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession

        for block in (AsyncConnection, AsyncSession):
            block.__aexit__ = _wrap_async_exit(block.__aexit__)  # type: ignore[method-assign]
