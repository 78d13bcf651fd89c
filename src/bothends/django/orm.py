"""Implements the ``OrmAdapter`` interface for Django: while a handler runs, the service's database alias uses the worker's
connection.

Code within a handler can also use Django's connections as a management command does: any alias, and autocommit.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any, NamedTuple, cast

import msgspec
from django.conf import settings
from django.db import connections, transaction
from django.db.backends.signals import connection_created
from django.urls import set_script_prefix

from bothends.base.contexts import RUNNING, refuse_in_replayable
from bothends.base.system.thread_end import at_thread_end
from bothends.core.statement_kinds import is_setting, is_write
from bothends.django.leftovers import ConnectionAttributesSnapshot, changed_ones_replaced
from bothends.engine.handling.running.effects_scope import EffectsHandlerScope
from bothends.engine.handling.running.handler_scope import HandlerScope
from bothends.engine.handling.running.orm import OrmAdapter
from bothends.errors import EffectNotAllowed, StoreUnavailable
from bothends.integrations.django_writes import JUDGE, warn
from bothends.service import Consumer, name_of
from bothends.stores.common import tasks
from bothends.stores.dialect import AdminSteps
from bothends.stores.django_connections import alias_of, forget_session, is_behind_pooler, is_left_open, lent, typed
from bothends.stores.faults import DatabaseErrorKind, fault_of, within
from bothends.stores.guard import Guard
from bothends.stores.steps import Steps
from bothends.telemetry import logs

ORM: ContextVar[DjangoOrm] = ContextVar("bothends_django_orm")
"""The ``DjangoOrm`` of the current handler run."""
HANDLER: ContextVar[object | None] = ContextVar("bothends_django_handler", default=None)
"""The ``ctx`` of the handler that has called this code."""
_ALWAYS: ContextVar[list[Callable[[], object]]] = ContextVar("bothends_django_always")

_KEEPING = threading.Lock()
"""Held by the only thread of the process that may keep a Django connection to the service's database open between
transactions."""
_log = logs.get("django")


class _ThreadConnectionReuseFlags(threading.local):
    """Per-thread state of the connections that Django opens itself."""

    is_aging = False
    """Whether a Django connection of this thread has stayed open since the last transaction."""
    is_keeping = False
    """Whether the thread holds ``_KEEPING``."""


_THREAD = _ThreadConnectionReuseFlags()


def _stop_keeping() -> None:
    if _THREAD.is_keeping:
        _THREAD.is_keeping = False
        _KEEPING.release()


def _close_own_connections() -> None:
    _stop_keeping()
    for connection in connections.all(initialized_only=True):
        if not connection.in_atomic_block:
            connection.close()


def orm_for(consumer: Consumer, alias: str) -> OrmAdapter:
    return _AsyncHandlerOrmGuard() if consumer.is_async else DjangoOrm(consumer.name, alias)


def after_transaction(callback: Callable[[], object]) -> None:
    """Registers ``callback`` to run after the handler's transaction. Unlike with ``on_commit``, it also runs after a
    rollback."""
    _ALWAYS.get().append(callback)


def is_before_begin() -> bool:
    """Returns whether the caller is a handler with ``effects=True`` that has no transaction yet."""
    return HANDLER.get() is not None and (run := RUNNING.get()) is not None and not run.begun


def postpone_task_row(row: tasks.NewTaskRow) -> None:
    """Inserts the result row of a task call after the handler has returned. For a handler that ``is_before_begin``."""
    cast("EffectsHandlerScope", RUNNING.get()).postpone_write(msgspec.json.encode(row))


def _write_postponed(orm: DjangoOrm) -> None:
    if isinstance(scope := RUNNING.get(), EffectsHandlerScope) and scope.postponed_writes:
        if not scope.begun:
            scope.begin()
        for write in scope.postponed_writes:
            orm.own(scope, msgspec.json.decode(write, type=tasks.NewTaskRow).add)


def refuse_broken(connection: Any) -> None:
    """Raises TransactionManagementError if Django has marked the run for a rollback."""
    if connection.needs_rollback:
        raise transaction.TransactionManagementError(
            "the handler has caught a database error, or called set_rollback(True), so nothing that it wrote can be "
            "committed; put the statement that may fail into an atomic() of its own"
        ) from connection.rollback_exc


def _set_script_prefix() -> None:
    """Applies ``FORCE_SCRIPT_NAME`` to the current thread. ``django.setup()`` does this for its own thread only."""
    if settings.FORCE_SCRIPT_NAME is not None:
        set_script_prefix(settings.FORCE_SCRIPT_NAME)


def call_after_commit(consumer: str, callbacks: list[Callable[[], object]]) -> None:
    for callback in callbacks:
        _call(consumer, callback)


def _warn_of_setting(pooled: str | None, alias: str, sql: object) -> None:
    if alias == pooled and not connections[alias].in_atomic_block and is_setting(sql):
        warn(
            "an on_commit callback or a task changes a setting outside of atomic(), behind a pooler: its next statement may "
            "run in another session, with another tenant's settings; put its queries into one atomic()"
        )


def _call(consumer: str, callback: Callable[[], object], pooled: str | None = None) -> bool:
    """Calls a handler's ``on_commit`` callback, and returns whether it succeeded. An error is only logged, since the message
    can no longer fail. ``pooled`` is the alias that is known to connect through a pooler."""
    token = JUDGE.set(partial(_warn_of_setting, pooled))
    try:
        callback()
        for wrapper in connections.all(initialized_only=True):
            expects_autocommit = wrapper.connection is not None and wrapper.settings_dict["AUTOCOMMIT"]
            if expects_autocommit and not (wrapper.autocommit or wrapper.in_atomic_block):
                raise transaction.TransactionManagementError(
                    f"the callback has left autocommit off for {wrapper.alias!r}; its uncommitted writes are lost: use atomic()"
                )
    except (Exception, SystemExit) as error:
        _log.error(
            "on_commit_failed",
            consumer=consumer,
            callback=name_of(callback),
            exc_info=error,
            effect="the message stays handled, and the callback is not called again",
            do="emit an event for work that must happen",
        )
        return False
    finally:
        JUDGE.reset(token)
    return True


class AfterTransactionCallbacks(NamedTuple):
    """The callbacks that one handler run has registered, to be called when its transaction has ended."""

    on_commit: list[Callable[[], object]]
    always: list[Callable[[], object]]
    choices: dict[str, object]
    """The attributes that the run has set on its connection object, such as a tenant. As in a view, its callbacks see them
    too."""

    def due(self, *, committed: bool) -> list[Callable[[], object]]:
        return [*self.on_commit, *self.always] if committed else self.always

    def choose(self, connection: Any) -> None:
        if self.choices:
            vars(connection).update(self.choices)
            forget_session(connection)


class DjangoOrm(OrmAdapter):
    """Runs each handler as a view runs with ``ATOMIC_REQUESTS``, in the transaction that the worker has begun."""

    in_worker = True
    """False in a test harness, which does not report its dead letters."""
    _pooled = False
    _lent: Any = None
    _clean: ConnectionAttributesSnapshot
    """The attributes of ``_lent`` as each run must find them."""

    def __init__(self, consumer: str, alias: str) -> None:
        self._consumer = consumer
        self._alias = alias
        self._block = transaction.Atomic(alias, savepoint=False, durable=False)
        self._afterwards: list[AfterTransactionCallbacks] = []
        self._first_of_run = 0
        """The index in ``_afterwards`` at which the latest run's callbacks begin."""
        self._displaced: Any = None
        """Django's own connection object, kept here while the alias points to ``_lent``."""

    def connection_class(self, guarded: type[Guard]) -> type[Guard]:
        return typed(guarded)

    def attach(self, driver: object) -> None:
        """Wraps the worker's driver connection in a Django connection object. A handler that is already running keeps its
        connection object, with everything that it has set there."""
        running = connections[self._alias]
        django_connection = self._displaced or connections[self._alias]
        connections[self._alias] = django_connection  # for the receivers of ``connection_created``
        try:
            wrapper = lent(django_connection, driver)
        finally:
            connections[self._alias] = running
        self._pooled = is_behind_pooler(wrapper)
        if self._lent is None:
            self._take(wrapper)
        else:
            self.borrow(driver, None)

    def borrow(self, driver: object, attachment: object) -> None:
        if self._lent is None:
            self.attach(driver)
        else:
            self._lent.connection = self._lent.bothends_driver = driver

    def give_back(self) -> None:
        self._lent.bothends_driver = None

    def _take(self, connection: Any) -> None:
        forget_session(connection)
        self._lent, self._clean = connection, ConnectionAttributesSnapshot(connection)

    def around(self, call: Callable[[], Any], ctx: object) -> Callable[[], Any]:
        self._first_of_run = len(self._afterwards)

        def run() -> None:
            HANDLER.set(ctx)  # each run has context variables of its own
            ORM.set(self)
            JUDGE.set(self._judge)
            _ALWAYS.set([])
            _set_script_prefix()
            at_thread_end(_close_own_connections)
            if _THREAD.is_aging:
                self._close_old()
                _THREAD.is_aging = False
            with self._lending() as connection, self._sparing_others():
                connection.in_atomic_block = True
                connection.autocommit = False
                connection.commit_on_exit = True
                connection.atomic_blocks = [self._block]
                connection.savepoint_ids = []
                connection.run_on_commit = []
                connection.needs_rollback = False
                connection.rollback_exc = None
                connection.queries_log.clear()
                on_commit = []
                try:
                    call()
                    refuse_broken(connection)
                    _write_postponed(self)
                    if connection.run_on_commit:
                        refuse_in_replayable("register on_commit callbacks")
                    on_commit = [callback for _, callback, _ in connection.run_on_commit]
                finally:
                    forget_session(connection)
                    self._keep(on_commit, _ALWAYS.get())
                    self._clean.restore()

        return run

    def shows_outage(self, error: BaseException) -> bool:
        faults = (cause for cause in within(error) if fault_of(cause) is DatabaseErrorKind.UNAVAILABLE)
        return self.in_worker and any(alias_of(fault) == self._alias for fault in faults)

    def own[T](self, scope: HandlerScope, work: Callable[[AdminSteps], Steps[T]]) -> T:
        """Runs a step function on the tables of bothends that the project also reads through Django, such as task results."""
        result: T = scope.own(work(scope.runner.config.store.admin))
        return result

    @contextmanager
    def autocommit(self, scope: HandlerScope) -> Iterator[None]:
        """Runs the block as if no handler had called it: on new Django connections, in autocommit mode. For handlers with
        ``effects=True``."""
        handling = HANDLER.set(None)
        running = RUNNING.set(None)
        try:
            with self._own_connections(scope):
                yield
        finally:
            RUNNING.reset(running)
            HANDLER.reset(handling)

    def _own_connections(self, scope: HandlerScope) -> AbstractContextManager[None]:
        return new_connections(scope.runner.permit.may_commit, partial(_warn_of_setting, self._alias if self._pooled else None))

    def _sparing_others(self) -> AbstractContextManager[None]:
        """Returns a context manager for users' code, so that the code leaves no state on the connections that Django opens
        itself."""
        return changed_ones_replaced()

    def _keep(self, on_commit: list[Callable[[], object]], always: list[Callable[[], object]]) -> None:
        """Saves a handler's callbacks until its transaction ends, with its context variables, which hold its language, time
        zone and redaction."""
        if not on_commit and not always:
            return
        context = copy_context()
        context.run(HANDLER.set, None)
        context.run(RUNNING.set, None)
        pooled = self._alias if self._pooled else None

        def bound(callbacks: list[Callable[[], object]]) -> list[Callable[[], object]]:
            return [partial(context.run, _call, self._consumer, callback, pooled) for callback in callbacks]

        self._afterwards.append(AfterTransactionCallbacks(bound(on_commit), bound(always), self._clean.choices()))

    def release(self) -> None:
        if self._lent is not None:
            forget_session(self._lent)  # ``ctx.reading()`` ends with a rollback

    def undo_run(self) -> None:
        for callbacks in self._afterwards[self._first_of_run :]:
            callbacks.on_commit.clear()

    def restore(self) -> None:
        """Initialises the worker's connection again as if it were new: sets time zone and role, and sends
        ``connection_created`` so that the project's receivers set the rest."""
        with self._lending() as connection:
            connection.autocommit, connection.needs_rollback = True, False  # else Django would commit its settings
            connection.init_connection_state()
            connection_created.send(sender=type(connection), connection=connection)
        forget_session(connection)
        self._clean.restore()

    def leave(self, *, committed: bool) -> None:
        runs, self._afterwards = [run for run in self._afterwards if run.due(committed=committed)], []
        if runs:
            self._close_old()  # the last transaction may have been hours ago
        for run in runs:
            with self._sparing_others():
                run.choose(connections[self._alias])
                for callback in run.due(committed=committed):
                    self.callback_count += 1
                    if not callback():
                        self._close_old()
        _THREAD.is_aging = self._close_old()
        if _THREAD.is_aging or _THREAD.is_keeping:
            self._close_surplus()

    def detach(self) -> None:
        try:
            if self._afterwards:
                self.leave(committed=False)
        finally:
            _stop_keeping()
        if self._displaced is None:  # else a handler runs, and may use them
            self._close_own()

    def _close_surplus(self) -> None:
        """Closes this thread's Django connection, unless this is the one thread that may keep it. With ``CONN_MAX_AGE``, each
        thread would otherwise keep the connection that its callbacks opened, exceeding the process's connection budget."""
        connection = self._displaced or connections[self._alias]
        if connection.connection is None or connection.in_atomic_block:
            _stop_keeping()
        elif not _THREAD.is_keeping:
            _THREAD.is_keeping = _KEEPING.acquire(blocking=False)
            if not _THREAD.is_keeping:
                connection.close()

    def _close_own(self) -> None:
        """Closes the connections that Django has opened for this thread."""
        _close_own_connections()

    def _close_old(self) -> bool:
        """Closes Django's own connections if they are broken or too old, as before and after a request. Returns whether one
        stays open."""
        stays = False
        for connection in connections.all(initialized_only=True):
            if connection is not self._lent and not connection.in_atomic_block:
                connection.close_if_unusable_or_obsolete()
                # Django must test the connection before its next use, since a callback that fails is not called again.
                connection.health_check_enabled = True
                stays = stays or connection.connection is not None
        return stays

    @contextmanager
    def _lending(self) -> Iterator[Any]:
        displaced = self._displaced = connections[self._alias]
        connections[self._alias] = self._lent
        try:
            yield self._lent
        finally:
            connections[self._alias], self._displaced = displaced, None

    def _judge(self, alias: str, sql: object) -> None:
        if not is_write(sql):
            return
        if alias == self._alias:
            raise EffectNotAllowed(
                f"a handler writes to {alias!r} from another thread or an event loop, where a retry would write again; write "
                "in the handler's own thread"
            )
        if (run := RUNNING.get()) is not None and run.begun:
            raise EffectNotAllowed(
                f"a handler writes to the database {alias!r}, which does not commit with its inbox row in {self._alias!r}; "
                + (
                    """give the task "atomic": False in the OPTIONS of TASKS"""
                    if run.runner.config.consumer.fed_by_service
                    else "register it with effects=True, and write there with ctx.once"
                )
            )


class _AsyncHandlerOrmGuard(OrmAdapter):
    """Refuses the use of Django's ORM in ``async def`` handlers, since Django has no asynchronous transactions."""

    def around(self, call: Callable[[], Any], ctx: object) -> Callable[[], Any]:
        async def run() -> None:
            handling = HANDLER.set(ctx)
            judging = JUDGE.set(_refuse)
            _set_script_prefix()
            try:
                await call()
            finally:
                JUDGE.reset(judging)
                HANDLER.reset(handling)

        return run


def _refuse(alias: str, sql: object) -> None:
    raise EffectNotAllowed(
        "an `async def` handler uses Django's ORM, which would run outside of the worker's transaction; write it with `def`"
    )


@contextmanager
def new_connections(is_current: Callable[[], bool], watch: Callable[[str, object], None]) -> Iterator[None]:
    """Gives this thread new Django connections, which open at their first statement and are closed after the block, so that no
    state reaches the next run. ``watch`` is called with the alias and the text of each statement.

    Once ``is_current`` returns False, statements and commits are refused, since another run may have begun. Raises
    TransactionManagementError if the block leaves a transaction open.
    """
    thread = threading.get_ident()
    is_over = False

    def admit() -> None:
        if not is_over and not is_current():
            raise StoreUnavailable(
                "this attempt was abandoned, for example after a timeout or at shutdown, and may no longer use a database"
            )

    def commit(plain: Callable[[], None]) -> None:
        admit()
        plain()

    def judge(alias: str, sql: object) -> None:
        admit()
        # a copy of a connection may have any alias
        if is_over or threading.get_ident() != thread or alias not in connections.settings:
            return
        watch(alias, sql)
        if "commit" not in vars(connection := connections[alias]):
            vars(connection)["commit"] = partial(commit, connection.commit)

    previous_connections = _detach_connections()
    token = JUDGE.set(judge)
    try:
        yield
        for connection in connections.all(initialized_only=True):
            if is_left_open(connection):
                raise transaction.TransactionManagementError(
                    f"the task has left a transaction open on {connection.alias!r}, whose writes are rolled back; "
                    "use `with atomic():`"
                )
    finally:
        is_over = True
        JUDGE.reset(token)
        with ExitStack() as closing:
            for connection in _detach_connections():
                closing.callback(connection.close)
            for connection in previous_connections:
                connections[connection.alias] = connection


def _detach_connections() -> list[Any]:
    taken = connections.all(initialized_only=True)
    for connection in taken:
        del connections[connection.alias]
    return list(taken)
