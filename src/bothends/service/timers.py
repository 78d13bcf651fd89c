"""Timers: sets, moves and cancels named timers in the caller's open transaction. It contains no SQL."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Unpack

from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.base.contexts import AsyncBatchContext, AsyncContext, BatchContext, Context, refuse_in_replayable
from bothends.base.timers import SetTimerArguments, TimerOptions, TimerSet, check_name, timer_call
from bothends.inbox import BoolRejectingCoroutine
from bothends.outbox import Outbox, join_when_awaited, watch_session
from bothends.stores import open_store
from bothends.stores.caller_transaction import Dialect, handle_of, handle_of_class, join
from bothends.stores.contract import TimerSteps
from bothends.stores.steps import Steps

if TYPE_CHECKING:
    from bothends.outbox import AsyncTransaction, SyncTransaction


class Timers:
    """Sets and cancels a service's named timers. Each ``Service`` has this object as ``service.timers``. The object holds no
    connection.

    When a timer is due, a relay deletes the timer and adds its event to the outbox in one transaction. A timer therefore either
    fires once or is cancelled, never both. Timer names are scoped to the service's ``source``.
    """

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self._steps: dict[Dialect, TimerSteps] = {}

    def __repr__(self) -> str:
        return f"Timers({self._outbox.service!r})"

    def set(
        self,
        tx: SyncTransaction,
        event: object,
        *,
        name: str,
        after: timedelta | None = None,
        at: datetime | None = None,
        at_latest: timedelta | datetime | None = None,
        **options: Unpack[TimerOptions],
    ) -> TimerSet:
        """Sets a timer in the open transaction of ``tx``. This method never commits.

        If a timer with this name is pending, it is rescheduled, and ``event`` replaces its event. Otherwise a new timer is
        created, even if an earlier timer with the name has fired. Until the transaction ends, the timer does not fire, and
        other calls for the same name wait.

        Args:
            tx: As in ``Outbox.add``.
            event: The event to publish when the timer fires, as in ``Outbox.add``. It is validated and encoded immediately.
            name: Any string of 1 to 255 characters, without NUL.
            after: The delay after which the timer is due, measured by the database's clock; at most a hundred years.
            at: The time at which the timer is due, instead of ``after``. It must have a time zone. A time in the past means
                now.
            at_latest: A duration from now, or a time, by which the timer is due regardless of what this call or a later call
                sets. If several calls pass ``at_latest``, the earliest value applies until the timer fires or is cancelled.
            options: The other parameters of ``Outbox.add``, such as ``key`` and ``headers``.

        Raises:
            InvalidEvent: If the name or a time is invalid, and in the same cases as ``Outbox.add``. Nothing was sent to the
                database.
            TypeError: If ``tx`` is asynchronous, if an option is unknown, or if ``event`` is not an event.
            MissingKey: If the declared key is None.
            NoTransaction: If ``tx`` has no open transaction.
            UnsafeSavepoint: On SQLite, in a savepoint without a BEGIN.
            ConfigError: If ``tx`` is the ``ctx`` of another service's handler.
        """
        done: TimerSet = self._set(tx, timer_call(event, name, after, at, at_latest, options), asynchronous=False)
        return done

    def set_async(
        self,
        tx: AsyncTransaction,
        event: object,
        *,
        name: str,
        after: timedelta | None = None,
        at: datetime | None = None,
        at_latest: timedelta | datetime | None = None,
        **options: Unpack[TimerOptions],
    ) -> Coroutine[Any, Any, TimerSet]:
        """Sets a timer in an asynchronous transaction, with the parameters of ``set``. The event is validated when you call the
        method, and the timer is written when you await the coroutine."""
        call = timer_call(event, name, after, at, at_latest, options)
        setting: Coroutine[Any, Any, TimerSet] = self._set(tx, call, asynchronous=True)
        return setting

    def cancel(self, tx: SyncTransaction, name: str) -> bool:
        """Cancels the timer ``name`` in the open transaction of ``tx``. This method never commits.

        Returns True if the timer was pending; it will then never fire if the transaction commits. Returns False if the timer
        has fired, was cancelled, or was never set. Under REPEATABLE READ, the database raises a serialization failure if the
        timer has fired or was rescheduled since the snapshot. Raises InvalidEvent for an invalid name, and the same errors as
        ``set`` for an unusable ``tx``.
        """
        was_waiting: bool = self._cancel(tx, name, asynchronous=False)
        return was_waiting

    def cancel_async(self, tx: AsyncTransaction, name: str) -> Coroutine[Any, Any, bool]:
        """Cancels a timer in an asynchronous transaction, with the parameters of ``cancel``. Using the call in an ``if``
        without ``await`` raises TypeError."""
        cancelling: Coroutine[Any, Any, bool] = self._cancel(tx, name, asynchronous=True)
        return cancelling

    def _set(self, tx: object, call: SetTimerArguments, *, asynchronous: bool) -> Any:
        _check_handle(tx, "set", asynchronous=asynchronous)
        if isinstance(tx, Context | AsyncContext):
            return tx._scope.extension("timers").set_timer(call, self._outbox.source)
        return set_on(self, tx, call, self._outbox._row(call.event, call.options))

    def _cancel(self, tx: object, name: str, *, asynchronous: bool) -> Any:
        _check_handle(tx, "cancel", asynchronous=asynchronous)
        check_name(name)
        if isinstance(tx, Context | AsyncContext):
            return tx._scope.extension("timers").cancel_timer(name, self._outbox.source)
        return cancel_on(self, tx, name)

    def _join[T](self, tx: object, call: str, work: Callable[[TimerSteps], Steps[T]]) -> Any:
        """Runs the step function ``work`` in the transaction of ``tx``. Returns its result, or a coroutine for an asynchronous
        handle."""
        schema = self._outbox.schema
        tx_class: type = type(tx)
        handle = handle_of_class(tx_class)
        assert handle is not None

        def steps(dialect: Dialect) -> Steps[T]:
            if dialect not in self._steps:
                self._steps[dialect] = open_store(f"{dialect}://", schema).timers  # the connection is the caller's
            return work(self._steps[dialect])

        if handle.asynchronous:
            return join_when_awaited(tx, handle, steps, schema=schema, type=call, call=call)
        watch_session(tx, handle, schema, call)
        return join(tx, steps)


def set_on(timers: Timers, tx: object, call: SetTimerArguments, row: OutboxRow) -> Any:
    """Sets a timer, whose event ``row`` is already validated, in the transaction of a session or connection. Returns a
    coroutine if ``tx`` is asynchronous."""
    return timers._join(tx, "timers.set", lambda steps: steps.set(call.name, row, call.times))


def cancel_on(timers: Timers, tx: object, name: str) -> Any:
    """Cancels a timer in the transaction of a session or connection. Returns a coroutine if ``tx`` is asynchronous."""
    refuse_in_replayable("cancel timers")
    done = timers._join(tx, "timers.cancel", lambda steps: steps.cancel(timers._outbox.source, name))
    return done if isinstance(done, bool) else BoolRejectingCoroutine(done, "timers.cancel")


def _check_handle(tx: object, method: str, *, asynchronous: bool) -> None:
    if isinstance(tx, BatchContext | AsyncBatchContext):
        raise TypeError(f"in a batch handler, call ctx.timers.{method}(...)")
    handle_of(tx, asynchronous=asynchronous, box="timers", method=method)
