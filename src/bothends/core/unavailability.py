"""Decides whether a handler's error says that another system is unavailable, and what that means for its message.

Until the patience of its ``Retry`` ends, such a failure is *excused*: it uses no attempt.
The message's history has one entry for all its excused runs in a row.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import datetime
from typing import NamedTuple

import msgspec

from bothends.core.backoff import Backoff
from bothends.core.circuit import RETRY_AFTER_MAX_S
from bothends.core.consuming import Failure, HandlerTimeout, SwallowedError, bounded_delay_s, fingerprint, members_of
from bothends.core.error_texts import attribute_of, plain, text_of
from bothends.core.retry import Retry
from bothends.errors import HandlerEndedTransaction, NotSent, Permanent, Transient, Unavailable, Undecodable

__all__ = [
    "REASON",
    "Unavailability",
    "Wait",
    "as_outage",
    "find_unavailability",
    "is_not_sent",
    "last_wait",
    "wait_in",
]

REASON = "unavailable"
"""The reason of a parked message or a dead letter."""
_DELAYS = Backoff(1.0, 30.0)
_LATE_DELAY_SHARE, _LATE_DELAY_MAX_S = 0.1, 300.0
_SYSTEM_MAX = 100
_NEVER = (Transient, HandlerEndedTransaction, HandlerTimeout, SwallowedError)
"""Errors that have a meaning of their own, whatever ``unavailable=`` names."""


class Unavailability(NamedTuple):
    system: str
    """The name that the handler gave, or else that of the error's class."""
    retry_after_s: float = 0.0


class Wait(msgspec.Struct, frozen=True):
    """What a message's history remembers of its failures for an unavailable system."""

    runs: int = 0
    waited_s: float = 0.0
    redrives: int = 0
    """Those of the message. A redrive begins a new wait."""

    def delay_s(self, jitter: float, *, is_open: bool) -> float:
        """Returns the seconds until the next run, if this one is excused. Unless an open circuit limits the calls, the delay
        grows to a tenth of the wait so far, and at most five minutes."""
        late_s = 0.0 if is_open else min(_LATE_DELAY_SHARE * self.waited_s, _LATE_DELAY_MAX_S)
        return max(_DELAYS.after(self.runs), late_s) * (1 - jitter / 4)


def find_unavailability(retry: Retry, error: BaseException, hide: Callable[[str], str] = str) -> Unavailability | None:
    """Returns which system ``error`` calls unavailable, if any. In a group that counts most, after a permanent error."""
    members = members_of(error)
    if any(isinstance(one, Permanent | Undecodable) for one in members):
        return None
    wrapped = [_find_wrapped(one) for one in members if isinstance(one, NotSent)]
    errors = [one for one in (*wrapped, *members) if one is not None]
    for one in errors:
        if isinstance(one, Unavailable):  # a subclass may not have called ``__init__``
            system = text_of(attribute_of(one, "system") or type(one).__name__)
            retry_after_s = min(bounded_delay_s(attribute_of(one, "retry_after")), RETRY_AFTER_MAX_S)
            return Unavailability(plain(hide(system)[:_SYSTEM_MAX])[:_SYSTEM_MAX], retry_after_s)
    listed = next((one for one in errors if _is_listed(retry, one)), None)
    return None if listed is None else Unavailability(plain(type(listed).__name__)[:_SYSTEM_MAX])


def is_not_sent(error: BaseException) -> bool:
    """Returns whether the function of a ``ctx.once`` says with this error that its call has had no effect."""
    return isinstance(error, NotSent) or (isinstance(error, Unavailable) and attribute_of(error, "not_sent") is True)


def _find_wrapped(error: BaseException) -> BaseException | None:
    return error.__cause__ if error.__suppress_context__ else error.__context__


def _is_listed(retry: Retry, error: BaseException) -> bool:
    """Of ``unavailable=``, ``permanent=`` and ``transient=``, the one that names the nearest class of the error decides."""
    if not isinstance(error, tuple(retry.unavailable)) or isinstance(error, (*_NEVER, BaseExceptionGroup)):
        return False
    return _distance(error, retry.unavailable) <= _distance(error, (*retry.permanent, *retry.transient))


def _distance(error: BaseException, classes: Sequence[type[Exception]]) -> int:
    ancestors = type(error).__mro__
    return next((number for number, one in enumerate(ancestors) if one in classes), len(ancestors))


class _Entry(msgspec.Struct):
    at: str = ""
    outage: Wait | None = None


def _find_last_entry(history: str) -> _Entry | None:
    try:
        entries = msgspec.json.decode(history, type=list[_Entry])
    except msgspec.DecodeError:  # it was edited by hand
        return None
    return next((one for one in reversed(entries) if one.outage is not None), None)


def last_wait(history: str) -> Wait | None:
    """Returns the wait as of the latest run that has found a system unavailable; None if no run has."""
    last = _find_last_entry(history)
    return None if last is None else last.outage


def wait_in(history: str, *, at: str, redrives: int, untried_max_s: float) -> Wait:
    """Returns the wait of a message that has failed again at the time ``at`` (RFC 3339). Of the time since its last failure
    only ``untried_max_s`` seconds count: workers were away for the rest, or other keys were probed."""
    last = _find_last_entry(history)
    if last is None or last.outage is None or last.outage.redrives != redrives:
        return Wait(runs=1, redrives=redrives)
    try:
        passed_s = (datetime.fromisoformat(at) - datetime.fromisoformat(last.at)).total_seconds()
    except ValueError:  # a worker has not known the time
        passed_s = 0.0
    waited_s = last.outage.waited_s + min(max(passed_s, 0.0), untried_max_s)
    return Wait(last.outage.runs + 1, round(waited_s, 3), redrives)


def as_outage(judged: Failure, error: BaseException, wait: Wait, *, is_excused: bool, delay_s: float) -> Failure:
    """Turns what the ordinary policy has ``judged`` into the failure for an unavailable system."""
    *earlier, entry = json.loads(judged.history)
    if earlier and "outage" in earlier[-1] and earlier[-1]["attempt"] == entry["attempt"] and wait.runs > 1:
        del earlier[-1]  # it was excused
    history = json.dumps([*earlier, entry | {"outage": msgspec.to_builtins(wait)}], ensure_ascii=False)
    failure = replace(judged, reason=REASON, fingerprint=fingerprint(error, REASON), history=history, delay_s=delay_s)
    return replace(failure, fate="retry", attempts=judged.attempts - 1, hold=False, is_excused=True) if is_excused else failure
