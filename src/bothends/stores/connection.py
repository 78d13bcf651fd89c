"""Defines the connections that bothends opens itself: what step functions need of a driver's connection."""

from __future__ import annotations

import enum
from typing import Any, Protocol

from bothends.errors import Blame, BothendsError
from bothends.stores.steps import Result, Sql

__all__ = ["KEEP_ALIVE", "AsyncConnection", "CommitRefused", "Connection", "PipelineGivenUp", "TransactionIs", "transaction_of"]

KEEP_ALIVE = "select 1"
"""Sent in an open transaction, so that the server does not end it as idle."""


class TransactionIs(enum.Enum):
    OPEN = "open"
    FAILED = "failed"
    """A statement has failed, or has not ended. The database accepts nothing but a rollback."""
    ENDED = "ended"


_STATES = {0: TransactionIs.ENDED, 2: TransactionIs.OPEN}
"""By libpq's numbers for IDLE and INTRANS. All others mean that it has failed."""


class PipelineGivenUp(BothendsError):
    """Ends a pipelined run. It hides the database's error, since the write that failed may be another message's."""

    def __init__(self, why: str) -> None:
        super().__init__(f"{why}; the message runs again without pipeline=True, and this run does not count as an attempt")
        self.why = why


class CommitRefused(BothendsError):
    """Raised when COMMIT did not commit: the transaction had failed before, or is not the one that was begun. No message of it
    may be acknowledged."""

    blame = Blame.HANDLER


class Connection(Protocol):
    """Executes statements on one driver's connection. It is in autocommit mode outside ``begin`` .. ``commit``/``rollback``.
    One thread at a time uses it, except for ``cancel``."""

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

    def come_to_rest(self) -> None:
        """Waits up to 1 s for a statement that another thread runs on this connection to show that the process lives."""
        ...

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

    async def come_to_rest(self) -> None: ...

    def usable(self) -> bool: ...

    async def close(self) -> None: ...


def transaction_of(connection: Connection | AsyncConnection) -> TransactionIs:
    """Returns the state of the transaction as the driver knows it, without asking the database."""
    pgconn = getattr(connection.driver, "pgconn", None)
    if pgconn is None:
        return TransactionIs.OPEN if connection.in_transaction() else TransactionIs.ENDED
    if pgconn.pipeline_status:  # a handler has left a pipeline open, in which statements may have failed unseen
        return TransactionIs.FAILED
    return _STATES.get(pgconn.transaction_status, TransactionIs.FAILED)
