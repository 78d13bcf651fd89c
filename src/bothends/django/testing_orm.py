"""Runs handlers on the connection of a Django test, while the worker keeps its own tables in the harness's database.

The handlers' transaction on the test's connection follows the worker's: it begins, commits and rolls back with it.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import Any, TypeVar

from django.db import DatabaseError, connections, transaction

from bothends.base.contexts import RUNNING
from bothends.django.leftovers import ConnectionAttributesSnapshot
from bothends.django.orm import DjangoOrm, call_after_commit
from bothends.django.threads import other_threads_watched
from bothends.engine.handling.running.handler_scope import HandlerScope
from bothends.errors import EffectNotAllowed
from bothends.integrations.django_writes import JUDGE, is_write
from bothends.stores import open_store, steps
from bothends.stores.dialect import AdminSteps
from bothends.stores.django_connections import DjangoExecutor, dialect_of, forget_session
from bothends.stores.django_tests import NestedTestTransaction, borrowed, kept_open
from bothends.stores.guard import ConnectionGuardPhase, guard_of

T = TypeVar("T")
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

    def own(self, scope: HandlerScope, work: Callable[[AdminSteps], steps.Steps[T]]) -> T:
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
                    test_connection.run_on_commit, added = (
                        test_connection.run_on_commit[:before],
                        test_connection.run_on_commit[before:],
                    )
                    self._call_all(deque(callback for _, callback, _ in added))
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

    def leave(self, *, committed: bool) -> None:
        runs, self._afterwards = self._afterwards, []
        ended, self._transaction = self._transaction, None
        if ended is not None:
            ended.end(committed=committed)
        for run in runs:
            before = ConnectionAttributesSnapshot(self._own)
            run.choose(self._own)
            try:
                self._call_all(deque(run.due(committed=committed)))
            finally:
                if run.choices:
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
        test_connection.run_on_commit, added = test_connection.run_on_commit[:before], test_connection.run_on_commit[before:]
        return [registered for _, registered, _ in added]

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
