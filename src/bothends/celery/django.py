"""Lets Celery calls join Django's open transaction, and turns ``delay_on_commit`` into such a call."""

import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from celery.contrib.django.task import DjangoTask
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper

from bothends.celery.commit_callbacks import noting_places, place_of_running_callback
from bothends.celery.overrides import find_call_override
from bothends.celery.sending import IS_FOR_COMMIT, sender_of, switched_on
from bothends.celery.transactions import CallerTransactions
from bothends.django.conf import configured, database_url
from bothends.errors import NoTransaction


class _UncommittedCall(NamedTuple):
    """An ``on_commit`` callback that stands for a call. Django drops it if the transaction or its savepoint is rolled back."""

    task_id: str
    after_commit: Callable[[], None]

    def __call__(self) -> None:
        self.after_commit()


class DjangoTransactions(CallerTransactions):
    """Finds the ``atomic()`` block that a call joins. A ``use_transaction`` block takes precedence."""

    def is_testing(self) -> bool:
        # Django's test runner and pytest-django both call ``setup_test_environment``, which leaves this attribute.
        return hasattr(getattr(sys.modules.get("django.test.utils"), "_TestState", None), "saved_data")

    def current(self, task: str) -> Any:
        if (named := super().current(task)) is not None:
            return named
        connection = _connection_with_outbox()
        if connection is not None and connection.needs_rollback:
            raise NoTransaction(
                f"{task} was called in a transaction that can only be rolled back, so it would never run; call it after the "
                f"atomic() block, or send it at once with apply_async(..., outbox=False)"
            )
        return connection

    def note_joined(self, task_id: str, after_commit: Callable[[], None]) -> None:
        super().note_joined(task_id, after_commit)
        if (connection := _connection_with_outbox()) is not None:
            connection.on_commit(_UncommittedCall(task_id, after_commit))

    def has_uncommitted_call(self, task_ids: Iterable[str]) -> bool:
        wanted = set(task_ids)
        callbacks = (callback for connection in _connections_in_atomic() for _, callback, _ in connection.run_on_commit)
        is_in_atomic = any(isinstance(callback, _UncommittedCall) and callback.task_id in wanted for callback in callbacks)
        return is_in_atomic or super().has_uncommitted_call(wanted)

    def defer(self, task_id: str, action: Callable[[], None]) -> bool:
        connection = _connection_with_outbox() or next(iter(_connections_in_atomic()), None)
        if connection is not None:
            connection.on_commit(_UncommittedCall(task_id, action))
        return connection is not None

    def find_commit_callback(self) -> str | None:
        return place_of_running_callback()

    @contextmanager
    def begin(self, task: str) -> Iterator[Any]:
        with transaction.atomic(using=configured().alias):
            yield connections[configured().alias]


def _connections_in_atomic() -> list[Any]:
    return [connection for connection in connections.all(initialized_only=True) if connection.in_atomic_block]


def _connection_with_outbox() -> Any:
    """Returns the connection in an ``atomic()`` block whose database has the outbox, or None. Several aliases may name it."""
    alias = configured().alias
    if connections[alias].in_atomic_block:
        return connections[alias]
    others = (connection for connection in _connections_in_atomic() if connection.vendor == connections[alias].vendor)
    return next((connection for connection in others if database_url(connection.alias) == database_url(alias)), None)


def _joining(on_commit_method: Callable[..., None], name: str) -> Callable[..., None]:
    """Wraps ``delay_on_commit`` or ``apply_async_on_commit``, so that it calls the method ``name`` inside the transaction.

    A task whose class may take a lock in that method is still called after the commit.
    """

    def method(task: Any, *args: Any, **kwargs: Any) -> None:
        sender = sender_of(task.app)
        connection = connections[DEFAULT_DB_ALIAS]  # Celery's method waits for this one, whichever has the outbox
        if sender is None or not sender.is_active() or _connection_with_outbox() is not connection or find_call_override(task):
            return on_commit_method(task, *args, **kwargs)
        if not connection.needs_rollback:  # otherwise Django would drop the callback too
            with switched_on(IS_FOR_COMMIT):
                getattr(task, name)(*args, **kwargs)
        return None

    return method


DjangoTask.delay_on_commit = _joining(DjangoTask.delay_on_commit, "delay")
DjangoTask.apply_async_on_commit = _joining(DjangoTask.apply_async_on_commit, "apply_async")
BaseDatabaseWrapper.on_commit = noting_places(BaseDatabaseWrapper.on_commit, _UncommittedCall)  # type: ignore[method-assign]
