"""Decides what a handler's run, or an error at the end of a transaction, means for that transaction.

Four verdicts end the transaction. If the failed call was undone, the runs before it are committed, and otherwise nothing is.
After ``HandlerFailed`` the error is charged to the call's message, or, if the call had several, each of them gets a call of its
own. After ``Contended`` the messages run again in smaller parts, and after ``PipelineFailed`` without a pipeline. After
``UnattributedFailure`` they run one by one, which shows the one that is at fault. ``StoreUnavailable`` means that the database
itself has failed, and ``Released`` that this worker must not continue.
"""

from __future__ import annotations

import enum
from asyncio import CancelledError
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from bothends.core.consuming import FailureDecision, HandlerStuck, HandlerTimeout, SwallowedError
from bothends.core.error_texts import describe_error
from bothends.engine.handling.transactions.commands import Commands, ExtraConnectionFailed, HandlerResult, Released, Superseded
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.errors import HandlerEndedTransaction, Permanent, RetryAfter, StoreUnavailable, Unavailable
from bothends.stores.connection import DriverTransactionState, NoAnswer, PipelineGivenUp
from bothends.stores.faults import (
    DatabaseErrorKind,
    cannot_work,
    fault_of,
    fault_within,
    is_cancelled_twice,
    is_full,
    sqlstate_of,
    within,
)

TRANSACTION_ENDED = "BE001"
"""SQLSTATE with which the database refuses a COMMIT that is not the worker's, and a commit check in a transaction that is
not the worker's."""
DEADLOCK = "its transaction was aborted by a deadlock"
_DEADLOCK_DETECTED = "40P01"
_SESSION_ENDED = (None, "57P01")
"""SQLSTATEs of a session that was ended from outside. The driver does not always get to read the reason."""
_SESSION_ENDING_FAULTS = (DatabaseErrorKind.UNAVAILABLE, DatabaseErrorKind.TIMED_OUT)
_TOO_SLOW = ("25P03", "25P04", "57P05")
"""SQLSTATEs of a session that the server has ended because it was silent, or its transaction ran too long."""


class StalledConnectionSide(enum.Enum):
    """Says which side of the connection, this process or the database, was unresponsive for half a lease or more during a
    transaction."""

    NONE = "none"
    PROCESS = "process"
    """This process was frozen, or a coroutine blocked its event loop for longer than ``timeout_s``."""
    COMPUTING = "computing"
    """A handler of this process held the GIL, but stayed within its ``timeout_s``."""
    DATABASE = "database"
    """The database did not answer while this process was running."""


class NotCommitted(Exception):
    """The base class of the verdicts that end a handler transaction. ``deliveries`` are the messages of the call that failed,
    and ``early`` means that no handler had run yet."""

    reason: str
    """Why the runs that this verdict rolls back must be repeated, for the log."""
    is_undone = False
    """Whether the call that failed has left nothing in the transaction, so that the runs before it may be committed."""

    def __init__(self, error: BaseException, deliveries: Sequence[Delivery] = (), *, early: bool = False) -> None:
        # Use only the class name of a handler's error, whose text may be huge or may raise when it is read. An early error
        # comes from the database, and ``ctx.begin()`` raises it, so its text is kept.
        super().__init__(str(error) if early else type(error).__name__)
        self.error = error
        self.deliveries = deliveries
        self.early = early


class HandlerFailed(NotCommitted):
    """A handler's call with ``deliveries`` failed."""

    reason = "a handler in the same transaction has failed"


class Contended(NotCommitted):
    """The transaction lost a lock conflict or a deadlock against another one. It must run again, and no failed attempt is
    counted."""

    def __init__(self, error: BaseException, deliveries: Sequence[Delivery] = (), *, early: bool = False) -> None:
        super().__init__(error, deliveries, early=early)
        is_deadlock = any(sqlstate_of(cause) == _DEADLOCK_DETECTED for cause in within(error))
        self.reason = DEADLOCK if is_deadlock else "its transaction conflicted with another transaction"


class PipelineFailed(NotCommitted):
    """Something failed while writes were pipelined, so a handler may not have seen its own error. No failed run is counted."""

    reason = "its pipeline has failed"


class UnattributedFailure(NotCommitted):
    """The transaction failed as a whole, at its end. It is not known yet which of its messages is at fault."""

    reason = "its transaction has failed at its end"


class EndsWithOpenCall(NotCommitted):
    """The transaction would have let messages end although one of their ``ctx.once`` calls is open. ``failures`` has what must
    be stored for each of them instead."""

    reason = "a message in the same transaction has a call with an unknown outcome"

    def __init__(self, failures: Sequence[tuple[Delivery, FailureDecision]]) -> None:
        super().__init__(RuntimeError(self.reason))
        self.failures = failures


def verdict(
    run: HandlerResult, deliveries: Sequence[Delivery], *, together: bool, pipelined: bool, silence: StalledConnectionSide
) -> BaseException | None:
    """Returns the error that ends the transaction after this run, or None if it goes on. ``together`` says that the
    transaction has several messages, ``pipelined`` that writes may still wait in its pipeline."""
    error = run.error
    failed = partial(HandlerFailed, deliveries=deliveries)
    # These signals come from the worker itself and have only passed through the handler.
    if isinstance(error, Superseded | Released | Contended):
        return error
    if (self_inflicted := _find_self_inflicted_disconnect(run)) is not None:
        error = self_inflicted
    elif isinstance(error, StoreUnavailable) and (run.stopped or not run.usable):
        # If the worker's connection still works and ``ctx`` did not raise this, the error is about some other connection, and
        # counts as an ordinary failure.
        return error
    # With pipelined writes, an error may belong to an earlier message's statement, so no message is charged.
    if pipelined and run.usable and not run.is_undone:
        if run.contended is not None:
            return Contended(run.contended)
        return PipelineFailed(error or PipelineGivenUp("a handler has ended or failed the transaction"))
    if run.ended_by_handler or (error is not None and sqlstate_of(error) == TRANSACTION_ENDED):
        return failed(error if isinstance(error, HandlerEndedTransaction) else _build_ended_by_handler_error(error))
    if isinstance(error, ExtraConnectionFailed):
        return error
    error = self_inflicted or _find_hidden_cause(run) or error
    fault = fault_within(error) if error is not None else None
    if not run.usable:
        if fault is DatabaseErrorKind.TIMED_OUT:
            return _judge_database_timeout(error, silence, failed)
        if fault is DatabaseErrorKind.UNAVAILABLE or error is None:
            return _judge_lost_connection(error, silence, failed)
        return failed(error)
    if run.contended is not None and together:
        # A transaction with several messages has a short lock timeout that the worker has set. Repeat it even if the handler
        # caught the error, because the handler must not act on a timeout that it did not ask for.
        return Contended(run.contended, deliveries)
    if run.rolled_back and (error is None or _is_already_failed_error(error)):
        return failed(_build_went_on_after_rollback_error(error))
    has_failed = run.transaction is DriverTransactionState.FAILED
    if error is not None:
        # Only a conflict on the worker's own connection is repeated for free. One in another database is an ordinary failure.
        if fault is DatabaseErrorKind.CONTENTION and (run.contended is not None or has_failed):
            return Contended(error, deliveries)
        if fault is DatabaseErrorKind.TIMED_OUT and has_failed:
            return _judge_database_timeout(error, silence, failed)
        # After a savepoint was rolled back, the transaction is open although the database is full. So check whether the error
        # came from the worker's connection.
        full = any(cause is run.raised and is_full(cause) for cause in within(error))
        if run.begun and (full or (cannot_work(error) and run.transaction is not DriverTransactionState.OPEN)):
            # The error came from the worker's own database, because a fault of another database would have left the transaction
            # open. That is an outage, which uses no retry.
            return with_cause(
                StoreUnavailable(f"the database cannot process statements: {_describe_driver_error(error)}"), error
            )
        return failed(error)
    # The handler returned normally, but may have caught an error that failed or ended the transaction. Its writes are lost
    # then, so the message must not count as processed.
    if run.begun and has_failed:
        return failed(
            SwallowedError(
                "the handler continued after a database error, which had aborted its transaction; let the exception "
                "propagate, or use a savepoint"
            )
        )
    if run.begun and run.transaction is DriverTransactionState.ENDED:
        return failed(_build_ended_by_handler_error(None))
    return None


def _find_self_inflicted_disconnect(run: HandlerResult) -> BaseException | None:
    """Returns the real error if the run has lost its connection through its own fault, but the result looks like an outage.
    Otherwise returns None. An outage uses no retry, so such a run would be repeated forever."""
    error = run.error
    raised = run.raised
    if run.usable or raised is None or isinstance(error, HandlerTimeout):
        return None
    if not (
        error is None
        or isinstance(error, StoreUnavailable)
        or _is_already_failed_error(error)
        or fault_within(error) in _SESSION_ENDING_FAULTS
    ):
        return None
    if is_cancelled_twice(raised):
        return SwallowedError(
            "the handler continued after it had cancelled a statement, which had closed its connection; let the exception "
            "propagate, or use asyncio.timeout and a savepoint (anyio's cancel scopes close the connection)"
        )
    if isinstance(raised, CancelledError):
        return SwallowedError(
            "the handler continued after it had cancelled a statement, which did not stop cleanly, so its connection was "
            "closed; find out why the statement keeps running, or why cancel requests do not reach the database"
        )
    return raised if sqlstate_of(raised) in _TOO_SLOW else None


def _find_hidden_cause(run: HandlerResult) -> BaseException | None:
    """Returns the database error that ended the connection or failed the transaction, if the run's own error hides it: the
    handler has caught it, or the handler's cleanup failed afterwards. Returns None if there is none, or if it was an ordinary
    mistake of the handler."""
    error = run.error
    raised = run.raised
    if raised is None or isinstance(error, HandlerTimeout):
        return None
    if not run.usable:
        if fault_of(raised) not in _SESSION_ENDING_FAULTS:
            return None
        return raised if error is None or fault_within(error) not in _SESSION_ENDING_FAULTS else None
    has_failed = run.transaction is DriverTransactionState.FAILED
    if not (has_failed or run.rolled_back) or not (error is None or _is_already_failed_error(error)):
        return None
    if isinstance(raised, CancelledError):
        return SwallowedError(
            "the handler continued after it had cancelled a statement, which had aborted its transaction; let the exception "
            "propagate, or use a savepoint"
        )
    return raised if is_full(raised) or (has_failed and fault_of(raised) is not DatabaseErrorKind.OTHER) else None


def verdict_at_end(error: BaseException, silence: StalledConnectionSide) -> BaseException:
    """Returns the exception that ends the transaction when one of the worker's own statements fails after handlers have run.
    Any of those handlers may have caused the error."""
    fault = fault_of(error)
    if fault is DatabaseErrorKind.CONTENTION:
        return Contended(error)
    if fault is DatabaseErrorKind.UNAVAILABLE:
        return _judge_lost_connection(error, silence, UnattributedFailure)
    if sqlstate_of(error) == TRANSACTION_ENDED:
        return UnattributedFailure(_build_ended_by_handler_error(error))
    if fault is DatabaseErrorKind.TIMED_OUT:
        return _judge_database_timeout(error, silence, UnattributedFailure)
    return UnattributedFailure(error)


def verdict_after_effects(error: StoreUnavailable, silence: StalledConnectionSide) -> BaseException:
    """Returns the exception to raise when no transaction can be begun after a handler has returned without ``ctx.begin()``. If
    the server ended the session for being idle during the run, it would do so in every run, so that is treated as a timeout
    instead of an outage."""
    cause = error.__cause__
    if cause is not None and sqlstate_of(cause) in _TOO_SLOW:
        return _judge_database_timeout(cause, silence, UnattributedFailure)
    return error


def verdict_at_commit(error: BaseException, silence: StalledConnectionSide) -> BaseException:
    """Returns the exception that ends the transaction when COMMIT fails. A COMMIT that was given up while the database still
    answered other connections counts as a timeout. Otherwise a deferred trigger that is slow and then fails would be repeated
    forever."""
    if isinstance(error.__cause__, NoAnswer) and silence is StalledConnectionSide.NONE:
        return UnattributedFailure(with_cause(HandlerTimeout(f"COMMIT took too long: {_describe_driver_error(error)}"), error))
    return verdict_at_end(error, silence)


def is_cut_off(run: HandlerResult, silence: StalledConnectionSide) -> bool:
    """Returns whether the run lost its connection while it was cancelling a statement. An unresponsive database may have caused
    that, even if nobody has noticed it yet."""
    is_lost = not run.usable and isinstance(run.raised, CancelledError)
    if not is_lost or silence is StalledConnectionSide.PROCESS:
        return False
    return not isinstance(run.error, Permanent | RetryAfter | Unavailable)


def may_be_excused(error: BaseException, silence: StalledConnectionSide) -> bool:
    """Returns whether a timeout may have been caused by the database or the network, and so need not use a retry.

    That is so if the database was unresponsive, if one connection got no answer, or if the server's idle timeout struck
    although this process was running, as happens when the server's clock jumps forward. It is also so if the transaction was
    ended while a handler held the GIL. An excused run is repeated at once, so a stuck run is never excused.
    """
    if not isinstance(error, HandlerTimeout) or isinstance(error, HandlerStuck) or silence is StalledConnectionSide.PROCESS:
        return False
    if silence is StalledConnectionSide.COMPUTING and isinstance(error.__cause__, StoreUnavailable):
        return True
    return silence is StalledConnectionSide.DATABASE or any(
        isinstance(cause, NoAnswer) or sqlstate_of(cause) == "25P03" for cause in within(error)
    )


def _judge_lost_connection(
    error: BaseException | None, silence: StalledConnectionSide, blame: Callable[[BaseException], BaseException]
) -> BaseException:
    """Returns the exception for a lost connection. That is normally an outage. If this process was frozen, other processes have
    ended its session, and it counts as a timeout: a handler that always freezes the process would otherwise be repeated
    forever."""
    was_ended = error is None or all(sqlstate_of(cause) in _SESSION_ENDED for cause in within(error))
    if silence is StalledConnectionSide.PROCESS and was_ended:
        return blame(with_cause(HandlerTimeout("this process stopped responding, so its transaction was terminated"), error))
    if silence is StalledConnectionSide.COMPUTING and was_ended:
        text = "the transaction was terminated while a handler in this process held the global interpreter lock (GIL)"
        return blame(with_cause(HandlerTimeout(text), with_cause(StoreUnavailable(_describe_driver_error(error)), error)))
    return with_cause(
        StoreUnavailable(f"the database became unreachable before it answered: {_describe_driver_error(error)}"), error
    )


def _judge_database_timeout(
    error: BaseException | None, silence: StalledConnectionSide, blame: Callable[[BaseException], BaseException]
) -> BaseException:
    """Returns the exception for a statement or transaction that the server ended for being too slow. It counts as the handler's
    timeout, or as an outage if this process was cut off from the database."""
    if silence is StalledConnectionSide.DATABASE:
        text = f"the database did not receive this process's statements in time: {_describe_driver_error(error)}"
        return with_cause(StoreUnavailable(text), error)
    return blame(with_cause(HandlerTimeout(f"the database ended the transaction: {_describe_driver_error(error)}"), error))


def _describe_driver_error(error: BaseException | None) -> str:
    """Describes the database driver's error within ``error``. The errors that handlers raise from it are left out, because they
    may quote a message."""
    driver_error = None if error is None else next((cause for cause in within(error) if fault_of(cause) is not None), None)
    if driver_error is None:
        return "its connection is closed"
    return describe_error(getattr(driver_error, "orig", None) or driver_error)


def with_cause[E: BaseException](made: E, cause: BaseException | None) -> E:
    """Sets ``cause`` as the ``__cause__`` of an exception, and returns that exception."""
    made.__cause__ = cause
    return made


def _is_already_failed_error(error: BaseException) -> bool:
    """Returns whether ``error`` only says that the transaction had failed before: PostgreSQL's 25P02, or SQLAlchemy's
    error."""
    return sqlstate_of(error) == "25P02" or type(error).__name__ == "PendingRollbackError"


def _build_went_on_after_rollback_error(error: BaseException | None) -> HandlerEndedTransaction:
    return with_cause(
        HandlerEndedTransaction(
            "the handler continued after a rollback, which undoes the worker's whole transaction (SQLAlchemy rolls back when "
            "a flush fails): wrap the code that may fail in a savepoint with session.begin_nested(), or let the exception "
            "propagate"
        ),
        error,
    )


def _build_ended_by_handler_error(error: BaseException | None) -> HandlerEndedTransaction:
    text = (
        "the handler ended the worker's transaction; remove its COMMIT or ROLLBACK: the worker commits after the handler has "
        "returned"
    )
    return with_cause(HandlerEndedTransaction(text), error)


def execute_bookkeeping(steps: Commands[Any]) -> Commands[Any]:
    """Executes the worker's own SQL while no handler has run in the transaction. An error then never counts as a failed run: a
    lock conflict raises Contended, and any other error StoreUnavailable."""
    try:
        return (yield from steps)
    except Released:
        raise
    except Exception as error:
        if fault_of(error) is DatabaseErrorKind.CONTENTION:
            raise Contended(error, early=True) from error
        raise StoreUnavailable(f"the inbox cannot be used: {describe_error(error)}") from error
