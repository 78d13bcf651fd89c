"""Decides what a handler's run, or an error at the end of a transaction, means for that transaction.

Four verdicts end it without a commit. After ``HandlerFailed`` the error is charged to the call's message, or, if it had
several, each of them gets a call of its own. After ``Contended`` the transaction runs again, in smaller parts; after
``PipelineFailed``, without a pipeline. After ``Unattributed`` its messages run one by one, which shows the one to blame.
``StoreUnavailable`` means that the database itself has failed, ``Released`` that this worker must not go on.
"""

from __future__ import annotations

import enum
from asyncio import CancelledError
from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeVar

from bothends.core.consuming import HandlerStuck, HandlerTimeout, SwallowedError, describe_error
from bothends.errors import HandlerEndedTransaction, Permanent, RetryAfter, StoreUnavailable, Unavailable
from bothends.handling.transactions.commands import ExtraConnectionFailed, HandlerResult, Released, Superseded
from bothends.handling.transactions.delivery import Delivery
from bothends.stores.connection import NoAnswer, PipelineGivenUp, TransactionIs
from bothends.stores.faults import (
    StoreFault,
    cannot_work,
    fault_of,
    fault_within,
    is_cancelled_twice,
    is_full,
    sqlstate_of,
    within,
)

__all__ = [
    "TRANSACTION_ENDED",
    "Contended",
    "HandlerFailed",
    "PipelineFailed",
    "Silence",
    "Unattributed",
    "caused",
    "is_cut_off",
    "may_be_excused",
    "verdict",
    "verdict_after_effects",
    "verdict_at_commit",
    "verdict_at_end",
]

E = TypeVar("E", bound=BaseException)

TRANSACTION_ENDED = "BE001"
"""SQLSTATE with which the database refuses a COMMIT that is not the worker's, and a commit check in a transaction that is
not the worker's."""
_SESSION_ENDED = (None, "57P01")
"""SQLSTATEs of a session that was ended from outside. The driver does not always get to read the reason."""
_SESSION_ENDING_FAULTS = (StoreFault.UNAVAILABLE, StoreFault.TIMED_OUT)
_TOO_SLOW = ("25P03", "25P04", "57P05")
"""SQLSTATEs of a session that the server has ended because it was silent, or its transaction ran too long."""


class Silence(enum.Enum):
    """Says which side of the connection has stood still for half a lease or more during a transaction."""

    NONE = "none"
    PROCESS = "process"
    """This process was frozen, or a coroutine blocked its event loop for longer than ``timeout_s``."""
    COMPUTING = "computing"
    """A handler of this process did not release the interpreter's lock, within its ``timeout_s``."""
    DATABASE = "database"
    """The database did not answer while this process was running."""


class NotCommitted(Exception):
    """Ends a transaction without a commit. ``deliveries`` are the messages of a call that failed; ``early`` means that no
    handler had run yet."""

    def __init__(self, error: BaseException, deliveries: Sequence[Delivery] = (), *, early: bool = False) -> None:
        # A handler's text may be huge, or fail to be read. An early error is the database's, and ``ctx.begin()`` raises it.
        super().__init__(str(error) if early else type(error).__name__)
        self.error = error
        self.deliveries = deliveries
        self.early = early


class HandlerFailed(NotCommitted):
    """A handler's call with ``deliveries`` failed."""

    needs_no_rollback = False
    """Whether the call has not used the transaction, so that the runs before it may be committed."""


class Contended(NotCommitted):
    """The transaction lost against another one. It must run again, and no failed run is counted."""


class PipelineFailed(NotCommitted):
    """Something failed while writes were pipelined, so a handler may not have seen its own error. No failed run is counted."""


class Unattributed(NotCommitted):
    """The transaction failed as a whole, at its end. It is not known yet which of its messages is to blame."""


def verdict(
    run: HandlerResult,
    deliveries: Sequence[Delivery],
    *,
    together: bool,
    pipelined: bool,
    silence: Silence,
) -> BaseException | None:
    """Returns the error that ends the transaction after this run, or None if it goes on. ``together`` says that the
    transaction has several messages, ``pipelined`` that writes may still wait in its pipeline."""
    error = run.error
    failed = partial(HandlerFailed, deliveries=deliveries)
    if isinstance(error, Superseded | Released | Contended):
        return error
    if (own := _find_self_inflicted_disconnect(run)) is not None:
        error = own
    elif isinstance(error, StoreUnavailable) and (run.stopped or not run.usable):  # else it is about another connection
        return error
    if pipelined and run.usable and not run.needs_no_rollback:
        if run.contended is not None:
            return Contended(run.contended)
        return PipelineFailed(error or PipelineGivenUp("a handler has ended or failed the transaction"))
    if run.ended_by_handler or (error is not None and sqlstate_of(error) == TRANSACTION_ENDED):
        return failed(error if isinstance(error, HandlerEndedTransaction) else _build_ended_by_handler_error(error))
    if isinstance(error, ExtraConnectionFailed):
        return error
    error = own or _find_hidden_cause(run) or error
    fault = fault_within(error) if error is not None else None
    if not run.usable:
        if fault is StoreFault.TIMED_OUT:
            return _judge_database_timeout(error, silence, failed)
        return (
            _judge_lost_connection(error, silence, failed)
            if fault is StoreFault.UNAVAILABLE or error is None
            else failed(error)
        )
    if run.contended is not None and together:
        return Contended(run.contended)  # the worker has set a batch's short lock timeout, so a handler must not act on it
    if run.rolled_back and (error is None or _is_already_failed_error(error)):
        return failed(_build_went_on_after_rollback_error(error))
    if error is not None:
        if fault is StoreFault.CONTENTION and (run.contended is not None or run.transaction is TransactionIs.FAILED):
            return Contended(error)
        if fault is StoreFault.TIMED_OUT and run.transaction is TransactionIs.FAILED:
            return _judge_database_timeout(error, silence, failed)
        full = any(one is run.raised and is_full(one) for one in within(error))  # a savepoint leaves the transaction open
        if run.begun and (full or (cannot_work(error) and run.transaction is not TransactionIs.OPEN)):
            # A fault of another database would leave the transaction open.
            return caused(StoreUnavailable(f"the database cannot do its work: {_describe_driver_error(error)}"), error)
        return failed(error)
    if run.begun and run.transaction is TransactionIs.FAILED:
        return failed(
            SwallowedError(
                "the handler went on after a database error, which had failed its transaction; let the error out, or use a "
                "savepoint"
            )
        )
    if run.begun and run.transaction is TransactionIs.ENDED:
        return failed(_build_ended_by_handler_error(None))
    return None


def _find_self_inflicted_disconnect(run: HandlerResult) -> BaseException | None:
    """Returns how the run has lost its connection by itself, if what follows looks like an outage. An outage costs no attempt,
    so such a run would be repeated for ever."""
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
            "the handler went on after it had cancelled a statement, which had closed its connection; let the error out, or "
            "use asyncio.timeout and a savepoint (anyio's cancel scopes close the connection)"
        )
    if isinstance(raised, CancelledError):
        return SwallowedError(
            "the handler went on after it had cancelled a statement, which did not end as it should, so its connection was "
            "closed; find out why the statement goes on, or why requests to cancel it do not reach the database"
        )
    return raised if sqlstate_of(raised) in _TOO_SLOW else None


def _find_hidden_cause(run: HandlerResult) -> BaseException | None:
    """Returns what has ended the connection or failed the transaction, if that was no mistake of the handler, and the run's
    own error hides it: the handler has caught it, or its clean-up has failed next."""
    error = run.error
    raised = run.raised
    if raised is None or isinstance(error, HandlerTimeout):
        return None
    if not run.usable:
        return (
            raised
            if fault_of(raised) in _SESSION_ENDING_FAULTS
            and (error is None or fault_within(error) not in _SESSION_ENDING_FAULTS)
            else None
        )
    has_failed = run.transaction is TransactionIs.FAILED
    if not (has_failed or run.rolled_back) or not (error is None or _is_already_failed_error(error)):
        return None
    if isinstance(raised, CancelledError):
        return SwallowedError(
            "the handler went on after it had cancelled a statement, which had failed its transaction; let the error out, or "
            "use a savepoint"
        )
    return raised if is_full(raised) or (has_failed and fault_of(raised) is not StoreFault.OTHER) else None


def verdict_at_end(error: BaseException, silence: Silence) -> BaseException:
    """Returns what an error of the worker's own statements means after handlers have run. Any of them may have caused it."""
    fault = fault_of(error)
    if fault is StoreFault.CONTENTION:
        return Contended(error)
    if fault is StoreFault.UNAVAILABLE:
        return _judge_lost_connection(error, silence, Unattributed)
    if sqlstate_of(error) == TRANSACTION_ENDED:
        return Unattributed(_build_ended_by_handler_error(error))
    if fault is StoreFault.TIMED_OUT:
        return _judge_database_timeout(error, silence, Unattributed)
    return Unattributed(error)


def verdict_after_effects(error: StoreUnavailable, silence: Silence) -> BaseException:
    """Returns what it means that no transaction can begin after a handler has returned without ``ctx.begin()``. If the server
    has ended the session for being idle meanwhile, it would do so in every run."""
    cause = error.__cause__
    return (
        _judge_database_timeout(cause, silence, Unattributed)
        if cause is not None and sqlstate_of(cause) in _TOO_SLOW
        else error
    )


def verdict_at_commit(error: BaseException, silence: Silence) -> BaseException:
    """Returns what an error of COMMIT means. It is a timeout if it was given up while the database answered others: a deferred
    trigger that is slow and then fails would otherwise run for ever."""
    if isinstance(error.__cause__, NoAnswer) and silence is Silence.NONE:
        return Unattributed(caused(HandlerTimeout(f"COMMIT took too long: {_describe_driver_error(error)}"), error))
    return verdict_at_end(error, silence)


def is_cut_off(run: HandlerResult, silence: Silence) -> bool:
    """Returns whether the run has lost its connection while it cancelled a statement, which a silent database may have
    caused. Nobody may have noticed that silence yet."""
    is_lost = not run.usable and isinstance(run.raised, CancelledError)
    return is_lost and silence is not Silence.PROCESS and not isinstance(run.error, Permanent | RetryAfter | Unavailable)


def may_be_excused(error: BaseException, silence: Silence) -> bool:
    """Returns whether the database or the network may have caused a timeout: the database was silent, one connection got no
    answer, or the server's backstop has struck although this process was running, as it does when its clock jumps forward.
    Also true if the transaction was ended while a handler computed. An excused run is repeated at once, so never one that
    is stuck."""
    if not isinstance(error, HandlerTimeout) or isinstance(error, HandlerStuck) or silence is Silence.PROCESS:
        return False
    if silence is Silence.COMPUTING and isinstance(error.__cause__, StoreUnavailable):
        return True
    return silence is Silence.DATABASE or any(isinstance(one, NoAnswer) or sqlstate_of(one) == "25P03" for one in within(error))


def _judge_lost_connection(
    error: BaseException | None, silence: Silence, blame: Callable[[BaseException], BaseException]
) -> BaseException:
    """Takes a lost connection for an outage, unless this process was frozen: others have then ended its session, and a
    handler that always freezes it would run for ever."""
    was_ended = error is None or all(sqlstate_of(one) in _SESSION_ENDED for one in within(error))
    if silence is Silence.PROCESS and was_ended:
        return blame(caused(HandlerTimeout("this process stood still, so its transaction was ended"), error))
    if silence is Silence.COMPUTING and was_ended:
        said = "the transaction was ended while a handler of this process held the interpreter's lock"
        return blame(caused(HandlerTimeout(said), caused(StoreUnavailable(_describe_driver_error(error)), error)))
    return caused(StoreUnavailable(f"the database went away before it answered: {_describe_driver_error(error)}"), error)


def _judge_database_timeout(
    error: BaseException | None, silence: Silence, blame: Callable[[BaseException], BaseException]
) -> BaseException:
    """Blames the handler for a statement or transaction that the server found too slow, unless this process was cut off."""
    if silence is Silence.DATABASE:
        return caused(
            StoreUnavailable(f"the database did not hear this process in time: {_describe_driver_error(error)}"), error
        )
    return blame(caused(HandlerTimeout(f"the database ended the transaction: {_describe_driver_error(error)}"), error))


def _describe_driver_error(error: BaseException | None) -> str:
    """Returns the driver's words. The errors that handlers raise from it may quote a message."""
    found = None if error is None else next((one for one in within(error) if fault_of(one) is not None), None)
    return "its connection is closed" if found is None else describe_error(getattr(found, "orig", None) or found)


def caused(made: E, cause: BaseException | None) -> E:
    made.__cause__ = cause
    return made


def _is_already_failed_error(error: BaseException) -> bool:
    """Returns whether ``error`` only says that the transaction had failed before: PostgreSQL's 25P02, or SQLAlchemy's
    error."""
    return sqlstate_of(error) == "25P02" or type(error).__name__ == "PendingRollbackError"


def _build_went_on_after_rollback_error(error: BaseException | None) -> HandlerEndedTransaction:
    return caused(
        HandlerEndedTransaction(
            "the handler went on after a rollback, which undoes the worker's whole transaction (SQLAlchemy rolls back when a "
            "flush fails): wrap what may fail in session.begin_nested(), a savepoint, or let the error out"
        ),
        error,
    )


def _build_ended_by_handler_error(error: BaseException | None) -> HandlerEndedTransaction:
    return caused(
        HandlerEndedTransaction(
            "the handler ended the worker's transaction; remove its COMMIT or ROLLBACK: "
            "the worker commits after it has returned"
        ),
        error,
    )
