"""Checks the name, times and options of a call for a timer, before any SQL."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple, TypedDict

from bothends.base.codecs.outbox_rows import LIMITS
from bothends.base.events import Unset
from bothends.errors import InvalidEvent
from bothends.stores.timers.due_times import RelativeOrAbsoluteTime, RequestedTimerTimes

NAME_MAX = 255
_EPOCH = datetime.fromtimestamp(0, UTC)
_INSTEAD = {
    "id": "a timer's name identifies it, and each set makes a new id for its event",
    "delay": "write after=",
    "deliver_at": "write at=",
}


class TimerOptions(TypedDict, total=False):
    """The options of a timer's event: the parameters of ``Outbox.add``, without ``id``, ``delay`` and ``deliver_at``."""

    key: str | Unset | None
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
        instead = _INSTEAD.get(unknown[0], f"there are {', '.join(TimerOptions.__annotations__)}")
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
        raise InvalidEvent(f"a timer's name is a str, got {type(name).__qualname__}; write name=f'remind-{{id}}'")
    if not 0 < len(name) <= NAME_MAX:
        raise InvalidEvent(f"a timer's name has 1 to {NAME_MAX} characters, not {len(name)}")
    if "\0" in name or any("\ud800" <= character <= "\udfff" for character in name):
        raise InvalidEvent("a timer's name holds a NUL or a lone surrogate, which is no text")


def _from_now(field: str, duration: object) -> RelativeOrAbsoluteTime:
    if not isinstance(duration, timedelta):
        raise InvalidEvent(f"{field} is a timedelta, such as timedelta(minutes=5); got {type(duration).__qualname__}")
    if duration > LIMITS.delay:
        raise InvalidEvent(f"{field} is {duration.days} days, the limit is {LIMITS.delay.days}")
    return RelativeOrAbsoluteTime(after_s=max(0.0, duration.total_seconds()))


def _at(field: str, time: object) -> RelativeOrAbsoluteTime:
    if not isinstance(time, datetime):
        raise InvalidEvent(f"{field} is a datetime, got {type(time).__qualname__}")
    if time.utcoffset() is None:
        raise InvalidEvent(f"{field} has no time zone; use datetime.now(timezone.utc) + ...")
    if time - datetime.now(UTC) > LIMITS.delay:
        raise InvalidEvent(f"{field} {time.isoformat()} is beyond the limit of {LIMITS.delay.days} days ahead")
    return RelativeOrAbsoluteTime(at_s=(time - _EPOCH).total_seconds())
