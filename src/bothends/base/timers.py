"""Declares what programs see of named timers: ``ctx.timers``, the options of ``set``, and its result.

A call is checked here, before any SQL is sent. ``service/timers.py`` sets timers in the caller's transaction (ADR 73).
"""

from __future__ import annotations

import math
from collections.abc import Coroutine, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple, Protocol, TypedDict, Unpack

from bothends.base.codecs.outbox_rows import LIMITS
from bothends.base.events import UNSET
from bothends.errors import InvalidEvent

NAME_MAX = 255
_EPOCH = datetime.fromtimestamp(0, UTC)
_INSTEAD = {
    "id": "a timer is identified by its name, and each call of set generates a new event id",
    "delay": "write after=",
    "deliver_at": "write at=",
}


class TimerOptions(TypedDict, total=False):
    """The options for a timer's event, which are the keyword parameters of ``Outbox.add`` except ``id``, ``delay`` and
    ``deliver_at``."""

    key: str | UNSET | None
    type: str
    version: int
    topic: str
    subject: str
    correlation_id: str
    traceparent: str
    content_type: str
    headers: Sequence[tuple[str, bytes]]


class SetTimerArguments(NamedTuple):
    """The arguments of one ``timers.set`` call. Everything is validated except the event and the values of its options."""

    event: object
    name: str
    times: RequestedTimerTimes
    options: dict[str, Any]


def timer_call(
    event: object,
    name: str,
    after: timedelta | None,
    at: datetime | None,
    at_latest: timedelta | datetime | None,
    options: Mapping[str, object],
) -> SetTimerArguments:
    """Validates the arguments of ``timers.set``. Raises InvalidEvent for a wrong name or time, and TypeError for an unknown
    option."""
    if unknown := sorted(options.keys() - TimerOptions.__annotations__.keys()):
        instead = _INSTEAD.get(unknown[0], f"the options are {', '.join(TimerOptions.__annotations__)}")
        raise TypeError(f"timers.set has no option {unknown[0]!r}: {instead}")
    check_name(name)
    if (after is None) == (at is None):
        raise InvalidEvent(f"the timer {name!r} needs either after= (a timedelta) or at= (a datetime), and not both")
    wanted = _from_now("after", after) if at is None else _at("at", at)
    if at_latest is None:
        latest = RelativeOrAbsoluteTime()
    elif isinstance(at_latest, datetime):
        latest = _at("at_latest", at_latest)
    else:
        latest = _from_now("at_latest", at_latest)
    return SetTimerArguments(event, name, RequestedTimerTimes(wanted, latest), dict(options))


def check_name(name: object) -> None:
    """Raises InvalidEvent unless ``name`` is a valid timer name: text of 1 to ``NAME_MAX`` characters."""
    if not isinstance(name, str):
        raise InvalidEvent(f"a timer's name must be a str, got {type(name).__qualname__}; write name=f'remind-{{id}}'")
    if not 0 < len(name) <= NAME_MAX:
        raise InvalidEvent(f"a timer's name must have 1 to {NAME_MAX} characters, not {len(name)}")
    if "\0" in name or any("\ud800" <= character <= "\udfff" for character in name):
        raise InvalidEvent("a timer's name contains a NUL character or a lone surrogate, which is not allowed")


def _from_now(field: str, duration: object) -> RelativeOrAbsoluteTime:
    if not isinstance(duration, timedelta):
        raise InvalidEvent(f"{field} must be a timedelta, such as timedelta(minutes=5); got {type(duration).__qualname__}")
    if duration > LIMITS.delay:
        raise InvalidEvent(f"{field} is {duration.days} days, the limit is {LIMITS.delay.days}")
    return RelativeOrAbsoluteTime(after_s=max(0.0, duration.total_seconds()))


def _at(field: str, time: object) -> RelativeOrAbsoluteTime:
    if not isinstance(time, datetime):
        raise InvalidEvent(f"{field} must be a datetime, got {type(time).__qualname__}")
    if time.utcoffset() is None:
        raise InvalidEvent(f"{field} has no time zone; use datetime.now(timezone.utc) + ...")
    if time - datetime.now(UTC) > LIMITS.delay:
        raise InvalidEvent(f"{field} {time.isoformat()} is beyond the limit of {LIMITS.delay.days} days ahead")
    return RelativeOrAbsoluteTime(at_s=(time - _EPOCH).total_seconds())


@dataclass(frozen=True, slots=True)
class TimerSet:
    """The result of ``Timers.set``."""

    id: str
    """The id of the event that the timer will publish, unless the timer is set again or cancelled."""
    due_at: datetime
    """The time at which the timer is due, in UTC and by the database's clock."""
    moved: bool
    """True if a pending timer with this name was rescheduled, and False if a new timer was created."""


class RelativeOrAbsoluteTime(NamedTuple):
    """A timer's time, given either in seconds from the database's current time or in Unix seconds. With neither, no time is
    set."""

    after_s: float | None = None
    at_s: float | None = None

    def unix_s(self, now_s: float) -> float:
        """Returns this time in Unix seconds, but not earlier than ``now_s``. Returns infinity if no time is set."""
        if self.at_s is not None:
            return max(now_s, self.at_s)
        return math.inf if self.after_s is None else now_s + max(0.0, self.after_s)


class RequestedTimerTimes(NamedTuple):
    """The times that one ``timers.set`` call asks for: when the timer should fire, and the latest time to which it may be
    moved."""

    wanted: RelativeOrAbsoluteTime
    latest: RelativeOrAbsoluteTime


def due_and_latest(times: RequestedTimerTimes, now_s: float, latest_s: float = math.inf) -> tuple[float, float]:
    """Returns a timer's due time and its latest allowed time after a ``set``, as the stores compute them. ``latest_s`` is the
    latest time that earlier calls have allowed."""
    latest_s = min(latest_s, times.latest.unix_s(now_s))
    return min(times.wanted.unix_s(now_s), latest_s), latest_s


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
                raise InvalidEvent(
                    "in a batch handler, pass the event that the timer belongs to: ctx.timers.set(event, cause=..., name=...)"
                )
            call.options["cause"] = cause
        elif cause is not None:
            raise InvalidEvent("cause= is for batch handlers; this handler's message is the cause, so leave it out")
        return self._scope.set_timer(call)


class ContextTimers(_ContextTimersBase):
    """Sets and cancels the service's timers in a handler's transaction. Each call writes to the database immediately. In a
    handler with ``effects=True``, both methods raise EffectNotAllowed before ``ctx.begin()``."""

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
        """Sets a timer in the handler's transaction, with the parameters of ``Timers.set``. The event gets its id, correlation
        id and causation id in the same way as with ``ctx.emit``, so a batch handler must pass ``cause``."""
        done: TimerSet = self._set(timer_call(event, name, after, at, at_latest, options), cause)
        return done

    def cancel(self, name: str) -> bool:
        """Cancels the timer ``name`` as ``Timers.cancel`` does."""
        check_name(name)
        was_waiting: bool = self._scope.cancel_timer(name)
        return was_waiting


class AsyncContextTimers(_ContextTimersBase):
    """The asynchronous version of ``ContextTimers``. If the handler does not await a call, the attempt fails."""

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
        """Sets a timer in the handler's transaction, with the parameters of ``ContextTimers.set``."""
        setting: Coroutine[Any, Any, TimerSet] = self._set(timer_call(event, name, after, at, at_latest, options), cause)
        return setting

    def cancel(self, name: str) -> Coroutine[Any, Any, bool]:
        """Cancels the timer ``name`` as ``Timers.cancel_async`` does."""
        check_name(name)
        cancelling: Coroutine[Any, Any, bool] = self._scope.cancel_timer(name)
        return cancelling
