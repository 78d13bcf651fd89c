"""Defines the connections that bothends opens itself: what step functions need of a driver's connection."""

from __future__ import annotations

import enum
from typing import Any, Protocol

from bothends.errors import Blame, BothendsError
from bothends.stores.steps import Result, Sql

__all__ = ["AsyncConnection", "CommitRefused", "Connection", "NoAnswer", "PipelineGivenUp", "TransactionIs", "is_pooled"]


class TransactionIs(enum.Enum):
    OPEN = "open"
    FAILED = "failed"
    """A statement has failed, or has not ended. The database accepts nothing but a rollback."""
    ENDED = "ended"


class PipelineGivenUp(BothendsError):
    """Ends a pipelined run. It hides the database's error, since the write that failed may be another message's."""

    def __init__(self, why: str) -> None:
        super().__init__(f"{why}; the message runs again without pipeline=True, and this run does not count as an attempt")
        self.why = why


class NoAnswer(Exception):
    """The cause of the driver's error when a connection's owner has stopped waiting for the server, and closed it."""


class CommitRefused(BothendsError):
    """Raised when COMMIT did not commit: the transaction had failed before, or is not the one that was begun. No message of it
    may be acknowledged."""

    blame = Blame.HANDLER


class Connection(Protocol):
    """Executes statements on one driver's connection. It is in autocommit mode outside ``begin`` .. ``commit``/``rollback``.
    Only the thread that owns it may use or close it, except for ``cancel``."""

    driver: Any
    """The driver's own connection, which handlers get."""

    def execute(self, statement: Sql, /) -> Result: ...

    def begin(self) -> None: ...

    def begin_with(self, first: Sql, /) -> Result:
        """Runs ``begin`` and then ``execute``, in one round trip if the driver can."""
        ...

    def commit_with(self, check: Sql, /) -> None:
        """Runs ``execute`` and then ``commit``, in one round trip if the driver can. If ``check`` fails, the transaction is not
        committed."""
        ...

    def commit(self) -> None:
        """Commits. Raises ``CommitRefused`` unless the database answers that the transaction is committed."""
        ...

    def rollback(self) -> None:
        """Ends the transaction if there is one. Never raises if the connection is lost."""
        ...

    def in_transaction(self) -> bool: ...

    def usable(self) -> bool:
        """Returns False once the connection is closed or broken."""
        ...

    def cancel(self) -> None:
        """Asks the database to cancel the running statement. Any thread may call it."""
        ...

    def close(self) -> None: ...


class AsyncConnection(Protocol):
    """Does the same as ``Connection`` for an asynchronous driver."""

    driver: Any

    async def execute(self, statement: Sql, /) -> Result: ...

    async def begin(self) -> None: ...

    async def begin_with(self, first: Sql, /) -> Result: ...

    async def commit_with(self, check: Sql, /) -> None: ...

    async def commit(self) -> None: ...

    async def rollback(self) -> None: ...

    def in_transaction(self) -> bool: ...

    def usable(self) -> bool: ...

    async def close(self) -> None: ...


def is_pooled(connection: object) -> bool:
    """Returns whether a pooler stands between the server and a connection of a store, or a relay's executor. It may then give
    each transaction another session. Asks nobody."""
    return getattr(connection, "pooler", None) is not None
