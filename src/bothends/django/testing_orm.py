"""Runs handlers on the connection of a Django test, while the worker keeps its own tables in the harness's database.

The handlers' transaction on the test's connection follows the worker's: it begins, commits and rolls back with it.

That database is in memory, and the harness runs its relay and its inbox in it. ``DjangoServiceTestHarness`` connects the two.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import Any

from django.db import DatabaseError, connections, transaction

from bothends.base.contexts import RUNNING
from bothends.core.statement_kinds import is_write
from bothends.django.conf import configured
from bothends.django.leftovers import ConnectionAttributesSnapshot
from bothends.django.orm import DjangoOrm, call_after_commit
from bothends.django.threads import other_threads_watched
from bothends.engine.handling.running.handler_scope import HandlerScope
from bothends.errors import ConfigError, EffectNotAllowed
from bothends.integrations.django_writes import JUDGE
from bothends.stores import open_store, steps
from bothends.stores.common import tasks
from bothends.stores.dialect import AdminSteps
from bothends.stores.django_connections import (
    DjangoExecutor,
    NestedTestTransaction,
    borrowed,
    dialect_of,
    forget_session,
    in_transaction,
    is_test_database,
    kept_open,
    urls_of,
)
from bothends.stores.guard import ConnectionGuardPhase, guard_of
from bothends.stores.steps import Steps, run
from bothends.testing.clock import clock_forward, forget_expired
from bothends.testing.databases import Snapshot, snapshot
from bothends.testing.environment import HarnessEnvironment
from bothends.testing.relay_driver import take_events

_SAVEPOINTS = re.compile(r"\s*(savepoint|release|rollback\s+to)\b", re.I)
_ENDS = re.compile(r"\s*(commit|end|rollback|abort)\b", re.I)
_CALLBACKS_MAX = 100_000


class DjangoTestConnectionOrm(DjangoOrm):
    """Runs handlers by the rules of ``DjangoOrm``, but on the Django connection of a test, which is given as ``own``."""

    in_worker = False

    def __init__(self, consumer: str, own: Any) -> None:
        super().__init__(consumer, own.alias)
        self._own = own
        self._transaction: NestedTestTransaction | None = None
        self._keeping_open = ExitStack()

    def attach(self, driver: object) -> None:
        self._worker: Any = driver
        self._guard = guard_of(driver)

    def enter(self) -> None:
        if self._transaction is None:
            self._transaction = NestedTestTransaction(self._own)
        else:
            self._transaction.begin_run()

    def around(self, call: Callable[[], Any], ctx: object) -> Callable[[], Any]:
        connection = borrowed(self._own)
        connection.execute_wrappers.append(self._execute)
        self._take(connection)
        handle = super().around(call, ctx)

        def guarded() -> None:
            scope: Any = RUNNING.get()
            checked = scope.connection
            scope.connection = lambda: self.given(checked())
            with self._keeping_open, other_threads_watched():
                self._keep_open()
                handle()

        return guarded

    def _keep_open(self) -> None:
        self._keeping_open.enter_context(kept_open(self._own.connection, self._guard.refuse))

    def own[T](self, scope: HandlerScope, work: Callable[[AdminSteps], steps.Steps[T]]) -> T:
        with _without_write_checks():
            admin = open_store(f"{dialect_of(self._own)}://", scope.runner.config.consumer.service.schema).admin
            return steps.run(work(admin), DjangoExecutor(self._own))

    @contextmanager
    def _own_connections(self, scope: HandlerScope) -> Iterator[None]:
        """Lets the block use the test's connections in place of new ones. In a ``TestCase`` nothing commits, so ``on_commit``
        callbacks are called at the end of the block."""
        test_connection = self._own
        lent = connections[self._alias]
        before = len(self._own.run_on_commit)
        self._keeping_open.close()
        connections[self._alias] = test_connection
        try:
            with _without_write_checks():
                try:
                    with _protecting_test_transaction(test_connection) if test_connection.in_atomic_block else nullcontext():
                        yield
                finally:
                    self._call_all(deque(_take_callbacks(test_connection, before)))
        finally:
            connections[self._alias] = lent
            test_connection.ensure_connection()
            self._keep_open()

    def _sparing_others(self) -> AbstractContextManager[None]:
        """Does nothing: the other connections belong to the test, and hold its transactions."""
        return nullcontext()

    def _close_own(self) -> None:
        """Does nothing: this thread's connections belong to the test, and must stay open."""

    def given(self, driver: object) -> object:
        return self._own.connection

    def restore(self) -> None:
        """Does nothing: handlers never use the worker's connection."""

    def finish(self) -> None:
        """Checks deferred foreign keys, as the COMMIT of a worker does."""
        self._own.check_constraints()

    def release(self) -> None:
        super().release()
        forget_session(self._own)  # the handler has used the same session

    def undo_run(self) -> None:
        super().undo_run()
        assert self._transaction is not None
        self._transaction.undo_run()

    def leave(self, *, committed: bool) -> None:
        runs, self._afterwards = self._afterwards, []
        ended, self._transaction = self._transaction, None
        if ended is not None:
            ended.end(committed=committed)
        for callbacks in runs:
            before = ConnectionAttributesSnapshot(self._own)
            callbacks.choose(self._own)
            try:
                self._call_all(deque(callbacks.due(committed=committed)))
            finally:
                if callbacks.choices:
                    before.restore()
        forget_session(self._own)

    def _call_all(self, callbacks: deque[Callable[[], object]]) -> None:
        for _ in range(_CALLBACKS_MAX):
            if not callbacks:
                return
            callbacks.extendleft(reversed(self._call(callbacks.popleft())))
        raise AssertionError(f"the on_commit callbacks of {self._consumer} do not end after {_CALLBACKS_MAX} calls")

    def _call(self, callback: Callable[[], object]) -> list[Callable[[], object]]:
        """Calls a callback as if no transaction were open. Returns the callbacks that it has registered in a ``TestCase``."""
        test_connection = self._own
        if not test_connection.in_atomic_block:
            call_after_commit(self._consumer, [callback])
            return []
        block: Any = transaction.atomic(test_connection.alias)  # a failed statement must not end the test's transaction
        block._from_testcase = True
        before = len(test_connection.run_on_commit)
        with block:
            call_after_commit(self._consumer, [callback])
        return _take_callbacks(test_connection, before)

    def _execute(self, execute: Callable[..., Any], sql: object, *rest: object) -> Any:
        """An execute wrapper that refuses the statements which a worker's connection would refuse. It repeats savepoint
        statements on the worker's connection, so that rolling back to a savepoint also discards emitted events."""
        guard = self._guard
        text = sql if isinstance(sql, str) else ""
        guard.admit()
        if guard.phase is ConnectionGuardPhase.OUTSIDE and text and is_write(text):
            raise EffectNotAllowed("a handler writes within ctx.reading(); write after ctx.begin()")
        savepoint = _SAVEPOINTS.match(text)
        if not savepoint and (ends := _ENDS.match(text)):
            guard.refuse(f"sent {ends[1].upper()}")
        result = execute(sql, *rest)
        if savepoint and guard.phase is ConnectionGuardPhase.HANDLER:
            self._worker.execute(text)
        return result


def _take_callbacks(connection: Any, before: int) -> list[Callable[[], object]]:
    """Removes and returns the ``on_commit`` callbacks that follow the first ``before``."""
    connection.run_on_commit, added = connection.run_on_commit[:before], connection.run_on_commit[before:]
    return [callback for _, callback, _ in added]


@contextmanager
def _without_write_checks() -> Iterator[None]:
    token = JUDGE.set(lambda _alias, _sql: None)
    try:
        yield
    finally:
        JUDGE.reset(token)


@contextmanager
def _protecting_test_transaction(connection: Any) -> Iterator[None]:
    """Runs the block in a savepoint that is rolled back only for a database error, which would otherwise break the test's
    transaction. After any other error the block's writes stay, as they would in autocommit mode."""
    block: Any = transaction.atomic(connection.alias)
    block._from_testcase = True
    block.__enter__()
    try:
        yield
    except DatabaseError:
        connection.needs_rollback = True
        raise
    finally:
        block.__exit__(None, None, None)


class DjangoServiceTestHarness(HarnessEnvironment):
    """Runs the Django project's service for one test. Only the thread that opens it may use it, as with Django's connection."""

    def _admit(self) -> list[str]:
        self._own = connection = connections[configured().alias]
        connection.ensure_connection()  # Django raises a clear error if this test may not use the database
        if not is_test_database(connection):
            raise ConfigError(
                f"the Django database {connection.alias!r} is not a test database, and a harness would consume its waiting "
                "events: use the harness in a django.test.TestCase, or with pytest-django's db fixture"
            )
        self._store = open_store(f"{dialect_of(connection)}://", self.services[0].schema)
        return urls_of(connections.all())

    def _open(self, resources: Mapping[str, Any]) -> None:
        service = self.services[0]
        connection = self._own
        real = service.orm
        assert real is not None
        self._kept.callback(setattr, service, "orm", real)
        service.orm = lambda consumer: (
            real(consumer) if consumer.is_async else DjangoTestConnectionOrm(consumer.name, connection)
        )
        super()._open(resources)

    def publish(self) -> bool:
        while self._run(self._store.timers.fire_inside()):
            pass
        self._take_events()
        self._copy_failures()
        return super().publish()

    def refuse_open_writers(self) -> None:
        if in_transaction(self._own):
            raise AssertionError(
                "the test has an open atomic() block, whose events no relay would see yet: leave the block before settle(), "
                "advance() and ask(); to test code that calls ask() within atomic(), replace service.ask with a mock"
            )
        self._own.check_constraints()  # else the next handler would fail for a row of the test

    def forward(self, seconds: float) -> None:
        self._take_events()
        super().forward(seconds)
        self._run(clock_forward(self._store, seconds))

    def advance(self, seconds: float) -> None:
        super().advance(seconds)
        self._run(forget_expired(self._store))

    def snapshots(self) -> list[Snapshot]:
        return [self._run(snapshot(self._store))]

    def _take_events(self) -> None:
        database = self.database_of(None)
        while taken := self._run(take_events(self._store)):
            database.run(database.store.outbox.add(taken, again=True))

    def _copy_failures(self) -> None:
        """Copies the failed attempts of tasks from the harness's database to the test's, where task results are read, even
        after the harness is closed."""
        database = self.database_of(None)
        for source, id in database.run(tasks.unsettled(database.store.admin)):
            call = self._run(tasks.row(self._store.admin, source, id))
            if call is not None and (progress := database.run(tasks.progress_of(database.store.admin, call))) is not None:
                may_join = database.run(tasks.is_parked_and_not_begun(database.store, call))
                self._run(tasks.copy_progress(self._store.admin, source, id, progress, may_join=may_join))

    def _run[T](self, steps: Steps[T]) -> T:
        return run(steps, DjangoExecutor(self._own))
