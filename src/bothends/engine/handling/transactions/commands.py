"""Defines the commands that a handler transaction gives to a runner, besides SQL.

A handler transaction is a generator of commands. So the same code serves synchronous and asynchronous drivers, and a test
can end it between any two commands.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Generator, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec import Struct, field

from bothends.errors import BothendsError, StoreUnavailable
from bothends.stores.connection import CommittedFirst, DriverTransactionState
from bothends.stores.steps import Sql, Steps

if TYPE_CHECKING:
    from bothends.base.codecs.outbox_rows import OutboxRow
    from bothends.engine.handling.transactions.delivery import Delivery


class ControlCommand(enum.Enum):
    """The runner commands that take no parameter."""

    COMMIT = "commit"
    ROLLBACK = "rollback"
    FENCE = "fence"
    """Raises ``Released`` if this worker must not commit. Otherwise the answer says whether more handlers may be called. A run
    that has already begun may commit even after its partition was revoked."""
    SHARED = "shared"
    """Lets other runs start again after ``RunHandlerAloneCommand``."""
    WAKE_AFTER_COMMIT = "wake after commit"
    """Says that the transaction has added events, so that its commit wakes the relays on this machine."""
    WAIT_FOR_LOCKS = "wait for locks"
    """Lifts the short lock timeout of a transaction with several messages, with its next statement."""
    CONNECT = "connect"
    """Opens and closes one more connection. Raises ``ExtraConnectionFailed``."""


class ExtraConnectionFailed(StoreUnavailable):
    """The consumer's database has refused or lost a connection that a run uses beside the worker's: the ORM's own, or that of
    ``ask``. The worker's connection may still work, so it stays open."""


class ExclusiveRunAnswer(enum.Enum):
    """The runner's answer to ``RunHandlerAloneCommand``: whether a crash suspect must wait, runs alone, or runs beside
    others."""

    WAIT = "wait"
    EXCLUSIVE = "exclusive"
    SHARED = "shared"
    """Another run is too slow to wait for, so the suspect runs beside it."""


class RunHandlerAloneCommand(NamedTuple):
    """A command that asks for a crash suspect to run while nothing else runs in this process, and makes new runs wait. With
    ``whole``, the run is exclusive from start to end, and the answer is never SHARED."""

    whole: bool


class EndSuspectIsolationCommand(NamedTuple):
    """A command that ends a crash suspect's exclusivity after a few seconds. Before that happens, ``lapses`` must be stored in
    its start marker, whose id is ``run``."""

    run: int
    lapses: int


class SleepCommand(NamedTuple):
    """A command to sleep for ``seconds``, for example between two tries of a transaction."""

    seconds: float


class BeginTransactionCommand(Struct):
    """Sends BEGIN together with the first statement of the transaction. The answer is that statement's result."""

    first: Sql
    after: CommittedFirst | None = None


class CommitCommand(Struct):
    """Sends the commit check together with COMMIT. If the check fails, nothing is committed."""

    check: Sql


class CallHandlerCommand(Struct):
    """Runs the handler of one message, or a batch handler with several. The answer is a ``HandlerResult``, even if the
    handler fails. Raises NotBegun.

    ``enter`` is None if the transaction is already open. Else it returns the commands of ``ctx.begin()``.
    """

    deliveries: Sequence[Delivery]
    """The messages, at least one, in their order. All have the same handler."""
    enter: Callable[[Delivery], Commands[None]] | None = None
    pipelined: bool = False
    """Whether the handler's writes may wait for ``SendPipelinedWrites``."""
    follows_others: bool = False
    """Whether the transaction has earlier calls, which should survive a failure of this one."""


class SendPipelinedWrites(NamedTuple):
    """Sends the writes that the handlers of these messages have left waiting. The answer is a ``HandlerResult``."""

    deliveries: Sequence[Delivery]


class HandlerResult(Struct):
    """The facts about how a handler's run ended. The function ``verdict`` decides what they mean for the transaction."""

    error: BaseException | None = None
    rows_added: list[OutboxRow] = field(default_factory=list)
    """Events that the handlers of this transaction have emitted and that are not written yet."""
    transaction: DriverTransactionState = DriverTransactionState.OPEN
    usable: bool = True
    """False if the connection is closed or broken."""
    begun: bool = True
    """Whether a transaction was begun. An effects handler may return without calling ``ctx.begin()``."""
    ended_by_handler: bool = False
    """A guard stopped the handler from committing the transaction or closing the connection."""
    rolled_back: bool = False
    """Whether the handler has rolled back, or SQLAlchemy has after a failed flush."""
    contended: BaseException | None = None
    """The error of a handler's statement that lost against another transaction. It is set even if the handler caught it."""
    raised: BaseException | None = None
    """The latest error or cancellation of a statement on the worker's connection, unless it follows from an earlier one."""
    stopped: bool = False
    """Whether ``error`` was raised by the worker itself, inside a method of ``ctx``."""
    waited_s: float = 0.0
    """The seconds of the run that were spent waiting for connections."""
    is_undone: bool = False
    """Whether the run has failed and was undone, so that the transaction is again as the run found it. The other fields
    describe the run's end, before that."""
    subtransactions: int = 0
    """The number of savepoints in the transaction so far, if the database is slowed by many."""

    def is_good(self) -> bool:
        """Returns whether nothing at all went wrong, and the transaction is open."""
        return (
            self.error is None
            and self.transaction is DriverTransactionState.OPEN
            and self.contended is None
            and self.usable
            and not (self.ended_by_handler or self.rolled_back)
        )


type Command = (
    "Sql | ControlCommand | SleepCommand | CallHandlerCommand | SendPipelinedWrites | BeginTransactionCommand"
    " | CommitCommand | RunHandlerAloneCommand | EndSuspectIsolationCommand"
)
type Commands[T] = Generator[Command, Any, T]


class Released(BothendsError):
    """Ends a work item and gives its messages back, without counting a failed attempt. Another worker handles them, or this one
    does later."""


class NotBegun(Released):
    """A handler was not called, because no more handlers may begin. The transaction is unchanged, and may still be
    committed."""

    def __init__(self) -> None:
        super().__init__("no more handlers may begin")


class ThreadAbandoned(BaseException):
    """Ends the thread of a handler that returned after its timeout. Its transaction object now belongs to another thread, so no
    step may catch this."""


class Superseded(BaseException):
    """Ends a handler with ``effects=True`` inside ``ctx.begin()``, because its message is already done or its key has to wait.
    This is not an error, so ``except Exception`` must not catch it."""


def begin_with[T](steps: Steps[T], after: CommittedFirst | None = None) -> Commands[T]:
    """Begins a transaction together with the first statement of ``steps``, then runs the other ones. Returns the result
    of ``steps``. ``after`` is committed before, in the same round trip if the connection can do that."""
    try:
        answer = yield BeginTransactionCommand(next(steps), after)
        while True:
            answer = yield steps.send(answer)
    except StopIteration as done:
        return done.value  # type: ignore[no-any-return]


def commit_with(check: Steps[None]) -> Commands[None]:
    """Commits together with the one statement of ``check``, which may translate the statement's error."""
    statement = next(check)
    try:
        yield CommitCommand(statement)
    except Exception as error:
        check.throw(error)
        raise
    check.close()
