"""Implements the ORM seam for Django: while a handler runs, the service's alias leads to the worker's connection."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any

from django.db import connections, transaction
from django.db.backends.signals import connection_created

from bothends.contexts import RUNNING
from bothends.errors import EffectNotAllowed
from bothends.handling.running.django_writes import JUDGE, is_write
from bothends.handling.running.orm import Orm
from bothends.service import Consumer, name_of
from bothends.stores.django_connections import lent, typed
from bothends.stores.guard import Guard
from bothends.telemetry import logs

__all__ = ["HANDLER", "DjangoOrm", "call_after_commit", "orm_for"]

HANDLER: ContextVar[object | None] = ContextVar("bothends_django_handler", default=None)
"""The ``ctx`` of the handler that has called this code."""
_log = logs.get("django")


def orm_for(consumer: Consumer, alias: str) -> Orm:
    return _Refusing() if consumer.is_async else DjangoOrm(consumer.name, alias)


def call_after_commit(consumer: str, callbacks: list[Callable[[], object]]) -> None:
    for callback in callbacks:
        _call(consumer, callback)


def _call(consumer: str, callback: Callable[[], object]) -> bool:
    """Calls what a handler has given to ``on_commit``, and returns whether that worked. An error is logged, since the message
    can no longer fail."""
    allowing = JUDGE.set(lambda alias, sql: None)
    try:
        callback()
        for one in connections.all(initialized_only=True):
            if one.connection is not None and one.settings_dict["AUTOCOMMIT"] and not (one.autocommit or one.in_atomic_block):
                raise transaction.TransactionManagementError(
                    f"the callback has left autocommit off for {one.alias!r}; its uncommitted writes are lost: use atomic()"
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
        JUDGE.reset(allowing)
    return True


class DjangoOrm(Orm):
    """Runs each handler as a view runs with ``ATOMIC_REQUESTS``, in the transaction that the worker has begun."""

    _lent: Any

    def __init__(self, consumer: str, alias: str) -> None:
        self._consumer, self._alias = consumer, alias
        self._block = transaction.Atomic(alias, savepoint=False, durable=False)
        self._callbacks: list[Callable[[], object]] = []
        """What the handlers of the open transaction have given to ``on_commit``."""
        self._aging = False
        """Whether one of Django's own connections has stayed open since the last transaction."""

    def connection_class(self, guarded: type[Guard]) -> type[Guard]:
        return typed(guarded)

    def attach(self, driver: object) -> None:
        self._lent = lent(connections[self._alias], driver)

    def around(self, call: Callable[[], Any], ctx: object) -> Callable[[], Any]:
        def run() -> None:
            HANDLER.set(ctx)  # each run has context variables of its own
            JUDGE.set(self._judge)
            if self._aging:
                self._close_old()
                self._aging = False
            with self._lending() as connection:
                connection.in_atomic_block, connection.autocommit, connection.commit_on_exit = True, False, True
                connection.atomic_blocks, connection.savepoint_ids, connection.run_on_commit = [self._block], [], []
                connection.needs_rollback, connection.rollback_exc = False, None
                connection.queries_log.clear()
                call()
                if connection.needs_rollback:
                    raise transaction.TransactionManagementError(
                        "the handler has caught a database error, or called set_rollback(True), and nothing of its run can be "
                        "committed; put the statement that may fail into an atomic() of its own"
                    ) from connection.rollback_exc
                if connection.run_on_commit:
                    self._keep(connection.run_on_commit)

        return run

    def _keep(self, registered: list[tuple[object, Callable[[], object], bool]]) -> None:
        """Keeps a handler's callbacks with its context variables, which hold its language, time zone and redaction."""
        context = copy_context()
        context.run(HANDLER.set, None)
        context.run(RUNNING.set, None)
        self._callbacks += [partial(context.run, _call, self._consumer, callback) for _, callback, _ in registered]

    def restore(self) -> None:
        """Sets time zone and role again, and lets the project's receivers set the rest, as on a new connection."""
        with self._lending() as connection:
            connection.autocommit, connection.needs_rollback = True, False  # else Django would commit its settings
            connection.init_connection_state()
            connection_created.send(sender=type(connection), connection=connection)

    def leave(self, *, committed: bool) -> None:
        callbacks, self._callbacks = self._callbacks, []
        if committed and callbacks:
            self._close_old()  # the last transaction may have been hours ago
            for callback in callbacks:
                if not callback():
                    self._close_old()
        self._aging = self._close_old()

    def _close_old(self) -> bool:
        """Closes Django's own connections if they are broken or too old, as before and after a request. Returns whether one
        stays open."""
        stays = False
        for connection in connections.all(initialized_only=True):
            if connection is not self._lent and not connection.in_atomic_block:
                connection.close_if_unusable_or_obsolete()
                # Tested before its next use, since a callback that fails is not called again.
                connection.health_check_enabled = True  # type: ignore[attr-defined]
                stays = stays or connection.connection is not None
        return stays

    @contextmanager
    def _lending(self) -> Iterator[Any]:
        own, connections[self._alias] = connections[self._alias], self._lent
        try:
            yield self._lent
        finally:
            connections[self._alias] = own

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
                "register it with effects=True, and write there with ctx.once"
            )


class _Refusing(Orm):
    """Keeps coroutines from Django's ORM, which has no asynchronous transactions."""

    def around(self, call: Callable[[], Any], ctx: object) -> Callable[[], Any]:
        async def run() -> None:
            handling, judging = HANDLER.set(ctx), JUDGE.set(_refuse)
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
