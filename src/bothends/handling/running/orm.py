"""Defines how an ORM works on the worker's connection, inside the worker's transaction.

connection_class ─▶ attach ─▶ BEGIN ─▶ enter ─▶ handler ─▶ finish ─▶ release ─▶ COMMIT or ROLLBACK ─▶ leave ─▶ give_back
                 or borrow               └──────── for each handler ────────┘

A handler with ``effects=True`` may meet several connections in one run, and has none between them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

from bothends.errors import ConfigError
from bothends.stores.guard import Guard

__all__ = ["Done", "Orm"]

Done: TypeAlias = Awaitable[None] | None
"""The result of a method that may wait: a coroutine if the handlers are coroutines, else None."""


class Orm:
    """Stands for no ORM: handlers use the driver's connection. Each runner has an object of its own.

    An implementation must never commit, roll back or close the connection."""

    def connection_class(self, guarded: type[Guard]) -> type[Guard]:
        """Returns the class of the connection. A subclass of ``guarded`` may open it with options that the ORM needs."""
        return guarded

    def attach(self, driver: object) -> Done:
        """Takes the new connection. No transaction is open. Each handler finds the connection as this leaves it."""
        return None

    def attachment(self) -> object:
        """Returns what ``attach`` has made for the connection, and another runner needs to use it."""
        return None

    def borrow(self, driver: object, attachment: object) -> None:
        """Takes a connection to which an ORM of the same service was attached. No transaction is open."""

    def give_back(self) -> None:
        """Learns that the connection is another runner's now. No transaction is open."""

    def enter(self) -> Done:
        """Joins the open transaction before a handler uses it. May be repeated within one transaction."""
        return None

    def around(self, call: Callable[[], Any], ctx: object) -> Callable[[], Any]:
        """Returns what to call in place of a handler and its middleware. With ``effects=True`` it begins before ``enter``."""
        return call

    def shows_outage(self, error: BaseException) -> bool:
        """Returns whether the error says that a connection which the ORM opens itself to the consumer's database has failed."""
        return False

    def restore(self) -> Done:
        """Repeats the settings of ``attach``, after the worker has reset those of a handler. The transaction is open."""
        return None

    def session(self) -> object:
        """Returns ``ctx.session``, the same until ``release``."""
        raise ConfigError("ctx.session needs Service(session_factory=sessionmaker()); without one use ctx.connection")

    def given(self, driver: object) -> object:
        """Returns what ``ctx.begin()`` and ``ctx.reading()`` give to a handler."""
        return driver

    def finish(self) -> Done:
        """Writes what a handler has left pending. Called only if it has returned; this is part of its run, and may fail it."""
        return None

    def release(self) -> Done:
        """Drops what belongs to one handler's run, or to one ``ctx.reading()``, however that has ended."""
        return None

    def leave(self, *, committed: bool) -> Done:
        """Leaves the transaction, which the worker has ended."""
        return None

    def detach(self) -> None:
        """Learns that the connection is closed, and this object is not used again. If that has ended a transaction,
        ``leave`` was not called for it."""
