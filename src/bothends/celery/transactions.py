"""Finds the transaction that a Celery call joins. Without Django it is the one that the caller has named, and never a guess."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from bothends.errors import ConfigError
from bothends.stores.caller_transaction import handle_of_class


@dataclass
class _NamedTransaction:
    """The session or connection of a ``use_transaction`` block, with the ids of the tasks that were called in it."""

    tx: Any
    calls: dict[str, Any] = field(default_factory=dict)
    """For each task id, SQLAlchemy's object for the transaction that has the call. None for other connections."""


_NAMED: ContextVar[_NamedTransaction | None] = ContextVar("bothends_celery_transaction", default=None)


@contextmanager
def use_transaction(tx: Any) -> Iterator[None]:
    """Adds the Celery calls of this block to the open transaction of ``tx``. They are sent if that transaction commits.

    Args:
        tx: A synchronous session or connection, as for ``Outbox.add``, or a handler's ``ctx``. For an ``AsyncSession``, enter
            the block in a function that you pass to its ``run_sync``.

    Raises:
        TypeError: For any other object.
    """
    handle = handle_of_class(tx.__class__)
    if handle is None or handle.asynchronous:
        raise TypeError(
            f"Celery calls cannot join a {type(tx).__qualname__}, because delay() is synchronous; pass a synchronous "
            f"session or connection, such as the one that AsyncSession.run_sync gives to its function"
        )
    if handle.name in ("context", "registry"):
        tx = tx.connection if handle.name == "context" else tx()
    token = _NAMED.set(_NamedTransaction(tx))
    try:
        yield
    finally:
        _NAMED.reset(token)


class CallerTransactions:
    """Knows which transactions the calling code has open. ``DjangoTransactions`` adds those of Django."""

    def is_testing(self) -> bool:
        """Returns whether the application's own tests are running, which have no relay."""
        return False

    def current(self, task: str) -> Any:
        """Returns the session or connection whose transaction a call of ``task`` joins, or None."""
        named = _NAMED.get()
        return None if named is None else named.tx

    def note_joined(self, task_id: str, after_commit: Callable[[], None]) -> None:
        """Records that the current transaction has a call. ``after_commit`` is called if this class can notice the commit."""
        if (named := _NAMED.get()) is not None:
            named.calls[task_id] = _sqlalchemy_transaction(named.tx)

    def has_uncommitted_call(self, task_ids: Iterable[str]) -> bool:
        if (named := _NAMED.get()) is None:
            return False
        transaction = _sqlalchemy_transaction(named.tx)
        return any(id in named.calls and named.calls[id] is transaction for id in task_ids)

    def defer(self, task_id: str, action: Callable[[], None]) -> bool:
        """Calls ``action`` when an open transaction has committed. Returns False, and does nothing, if there is no transaction
        whose commit this class can notice."""
        return False

    def find_commit_callback(self) -> str | None:
        """If the calling code is a callback after a commit, returns the file and line that registered it."""
        return None

    def begin(self, task: str) -> AbstractContextManager[Any]:
        """Returns the transaction for a task with ``inbox=True`` that has no ``begin`` option."""
        raise ConfigError(f"{task} uses the inbox, but has no transaction; add begin=Session.begin, or begin=engine.begin")


def _sqlalchemy_transaction(tx: Any) -> Any:
    return tx.get_transaction() if hasattr(tx, "get_transaction") else None
