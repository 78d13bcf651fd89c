"""Defines the interface of the database connections that bothends opens itself, and how many of them a database allows."""

import enum
import math
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from bothends.errors import Blame, BothendsError
from bothends.stores.steps import Sql, SqlResult


class DatabaseConnectionLimits(NamedTuple):
    """How many connections the current database role may open under each of three limits. Infinite where there is no limit."""

    role: float = math.inf
    database: float = math.inf
    server: float = math.inf

    @property
    def least(self) -> float:
        return min(self)


class DriverTransactionState(enum.Enum):
    OPEN = "open"
    FAILED = "failed"
    """A statement has failed, or has not ended. The database accepts nothing but a rollback."""
    ENDED = "ended"


class PipelineGivenUp(BothendsError):
    """Aborts a handler run whose writes were pipelined, so that it runs again without pipelining. It hides the database's
    error, since the write that failed may be another message's."""

    def __init__(self, why: str) -> None:
        super().__init__(f"{why}; the message runs again without pipeline=True, and this call does not count as an attempt")
        self.why = why


class NoAnswer(Exception):
    """Set as the cause of the driver's error when bothends has stopped waiting for the database server, and closed the
    connection."""


class CommitRefused(BothendsError):
    """Raised when COMMIT did not commit: the transaction had failed before, or is not the one that was begun. No message of it
    may be acknowledged."""

    blame = Blame.HANDLER


class CommittedFirst(NamedTuple):
    """A statement that is committed by itself before a transaction begins. ``on_commit`` gets its result at once, even if the
    transaction's first statement then waits or fails."""

    statement: Sql
    on_commit: Callable[[SqlResult], None]


class Connection(Protocol):
    """A database connection that bothends has opened. It is in autocommit mode outside ``begin`` .. ``commit``/``rollback``.
    Only the thread that owns it may use or close it, except for ``cancel``.

    A connection may also have the method ``begin_after(committed: CommittedFirst, first: Sql)``, which saves a round trip over
    ``execute`` followed by ``begin_with``.
    """

    driver: Any
    """The driver's own connection, which handlers get."""

    def execute(self, statement: Sql, /) -> SqlResult: ...

    def begin(self) -> None: ...

    def begin_with(self, first: Sql, /) -> SqlResult:
        """Begins a transaction and executes its ``first`` statement, in one round trip if the driver can."""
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
    """A database connection that bothends has opened with an asynchronous driver. The methods are as in ``Connection``."""

    driver: Any

    async def execute(self, statement: Sql, /) -> SqlResult: ...

    async def begin(self) -> None: ...

    async def begin_with(self, first: Sql, /) -> SqlResult: ...

    async def commit_with(self, check: Sql, /) -> None: ...

    async def commit(self) -> None: ...

    async def rollback(self) -> None: ...

    def in_transaction(self) -> bool: ...

    def usable(self) -> bool: ...

    async def close(self) -> None: ...


def is_pooled(connection: object) -> bool:
    """Returns whether a store's connection, or a relay's executor, goes through a connection pooler, which may give each
    transaction another server session. Does no I/O."""
    return getattr(connection, "pooler", None) is not None
