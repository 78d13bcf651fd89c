"""Defines how an ORM works on the worker's connection, inside the worker's transaction.

A handler with ``effects=True`` may use several connections in one run, and has none in between.

connection_class ─▶ attach ─▶ BEGIN ─▶ enter ─▶ handler ─▶ finish ─▶ release ─▶ COMMIT or ROLLBACK ─▶ leave ─▶ give_back
                 or borrow               └──────── for each handler ────────┘
"""

from collections.abc import Awaitable, Callable
from typing import Any

from bothends.errors import ConfigError
from bothends.stores.guard import Guard

type Done = Awaitable[None] | None
"""The result of a method that may wait: a coroutine if the handlers are coroutines, else None."""


class OrmAdapter:
    """The base class of the adapters that let an ORM work in the worker's transaction. It also serves as the adapter for no
    ORM, where handlers use the driver's connection. Each runner has its own instance.

    An implementation must never commit, roll back or close the connection.
    """

    callback_count = 0
    """How many callbacks ``leave`` has begun. Other threads read this, to tell many slow callbacks from one that hangs."""

    def connection_class(self, guarded: type[Guard]) -> type[Guard]:
        """Returns the class of the connection. A subclass of ``guarded`` may open it with options that the ORM needs."""
        return guarded

    def attach(self, driver: object) -> Done:
        """Sets the ORM up on a newly opened connection. No transaction is open. Each handler finds the connection in the state
        in which this leaves it."""
        return None

    def attachment(self) -> object:
        """Returns the object that ``attach`` has created for the connection, which another runner needs in order to use that
        connection."""
        return None

    def borrow(self, driver: object, attachment: object) -> None:
        """Takes over a connection to which another runner's adapter for the same service was attached. No transaction is
        open."""

    def give_back(self) -> None:
        """Called when the connection is returned to the pool for other runners. No transaction is open."""

    def enter(self) -> Done:
        """Joins the open transaction before a handler uses it. May be repeated within one transaction."""
        return None

    def around(self, call: Callable[[], Any], ctx: object) -> Callable[[], Any]:
        """Wraps the call of a handler and its middleware, and returns the wrapper. With ``effects=True`` the wrapper starts
        before ``enter`` is called."""
        return call

    def shows_outage(self, error: BaseException) -> bool:
        """Returns whether the error shows that one of the ORM's own connections to the consumer's database has failed."""
        return False

    def restore(self) -> Done:
        """Applies the settings of ``attach`` again, after the worker has reset the settings that a handler changed. The
        transaction is open."""
        return None

    def session(self) -> object:
        """Returns ``ctx.session``, which is the same object until ``release``."""
        raise ConfigError("ctx.session needs Service(session_factory=sessionmaker()); without one use ctx.connection")

    def given(self, driver: object) -> object:
        """Returns what ``ctx.begin()`` and ``ctx.reading()`` give to a handler."""
        return driver

    def finish(self) -> Done:
        """Flushes the changes that a handler has left pending. Called only if the handler returned without an error. This is
        part of the handler's run, and can make it fail."""
        return None

    def release(self) -> Done:
        """Discards the state of one handler's run, or of one ``ctx.reading()`` block, however it ended."""
        return None

    def undo_run(self) -> None:
        """Called after ``release`` if the run has failed and is undone, while the runs before it may still be committed."""

    def leave(self, *, committed: bool) -> Done:
        """Called after the worker has committed or rolled back the transaction."""
        return None

    def detach(self) -> None:
        """Called after the connection was closed; this object is not used again. If closing ended a transaction, ``leave`` was
        not called for it."""
