"""ContextTimers and AsyncContextTimers: what a handler finds as ``ctx.timers``."""

from __future__ import annotations

from collections.abc import Coroutine
from datetime import datetime, timedelta
from typing import Any, Protocol, Unpack

from bothends.base.codecs.timer_calls import SetTimerArguments, TimerOptions, check_name, timer_call
from bothends.errors import InvalidEvent
from bothends.stores.timers.due_times import TimerSet


class ContextTimerBackend(Protocol):
    """Sets and cancels timers for a handler's context. For asynchronous handlers both methods return coroutines. ``source`` is
    set if the call came through a service's ``timers``, which must be the handler's own service."""

    def set_timer(self, call: SetTimerArguments, source: str | None = None) -> Any: ...

    def cancel_timer(self, name: str, source: str | None = None) -> Any: ...


class _ContextTimersBase:
    def __init__(self, scope: ContextTimerBackend, *, is_batch: bool = False) -> None:
        self._scope = scope
        self._is_batch = is_batch

    def _set(self, call: SetTimerArguments, cause: object) -> Any:
        if self._is_batch:
            if cause is None:
                raise InvalidEvent("a batch handler says whose timer it is: ctx.timers.set(event, cause=..., name=...)")
            call.options["cause"] = cause
        elif cause is not None:
            raise InvalidEvent("cause= is for batch handlers; this handler's message is the cause, so leave it out")
        return self._scope.set_timer(call)


class ContextTimers(_ContextTimersBase):
    """Sets and cancels the service's timers in a handler's transaction, at once. With ``effects=True`` both raise
    EffectNotAllowed before ``ctx.begin()``."""

    def set(
        self,
        event: object,
        *,
        name: str,
        after: timedelta | None = None,
        at: datetime | None = None,
        at_latest: timedelta | datetime | None = None,
        cause: object = None,
        **options: Unpack[TimerOptions],
    ) -> TimerSet:
        """Sets a timer as ``Timers.set`` does, with its parameters. The event gets its id, correlation id and causation id as
        from ``ctx.emit``, so a batch handler must give its ``cause``."""
        done: TimerSet = self._set(timer_call(event, name, after, at, at_latest, options), cause)
        return done

    def cancel(self, name: str) -> bool:
        """Cancels the timer ``name`` as ``Timers.cancel`` does."""
        check_name(name)
        was_waiting: bool = self._scope.cancel_timer(name)
        return was_waiting


class AsyncContextTimers(_ContextTimersBase):
    """``ContextTimers`` for coroutines. A call that is not awaited fails the run."""

    def set(
        self,
        event: object,
        *,
        name: str,
        after: timedelta | None = None,
        at: datetime | None = None,
        at_latest: timedelta | datetime | None = None,
        cause: object = None,
        **options: Unpack[TimerOptions],
    ) -> Coroutine[Any, Any, TimerSet]:
        """As ``ContextTimers.set``, with its parameters."""
        setting: Coroutine[Any, Any, TimerSet] = self._set(timer_call(event, name, after, at, at_latest, options), cause)
        return setting

    def cancel(self, name: str) -> Coroutine[Any, Any, bool]:
        """Cancels the timer ``name`` as ``Timers.cancel_async`` does."""
        check_name(name)
        cancelling: Coroutine[Any, Any, bool] = self._scope.cancel_timer(name)
        return cancelling
