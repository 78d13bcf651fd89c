"""Decides whether a handler's error says that another system is unavailable, and what that means for its message.

Until ``Retry.patience_s`` has passed, such a failure is *excused*: it does not use a retry. The message's history has one entry
for all its excused runs in a row.
"""

import json
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import datetime
from email.utils import mktime_tz, parsedate_tz
from typing import NamedTuple

import msgspec

from bothends.core.backoff import Backoff
from bothends.core.consuming import (
    FailureDecision,
    HandlerTimeout,
    SwallowedError,
    bounded_delay_s,
    fingerprint,
    is_permanent,
    members_of,
)
from bothends.core.error_texts import attribute_of, plain, text_of
from bothends.core.retry import Retry
from bothends.errors import HandlerEndedTransaction, NotSent, Permanent, Transient, Unavailable, Undecodable
from bothends.stores.outages.circuit import RETRY_AFTER_MAX_S

REASON = "unavailable"
"""The reason of a parked message or a dead letter."""
_DELAYS = Backoff(1.0, 30.0)
_LATE_DELAY_SHARE, _LATE_DELAY_MAX_S = 0.1, 300.0
_SYSTEM_MAX = 100
_NEVER = (Transient, HandlerEndedTransaction, HandlerTimeout, SwallowedError)
"""Errors that never count as an outage, even if ``unavailable=`` lists them, because they have their own meaning."""


class UnavailableSystem(NamedTuple):
    """Which other system a handler has found unavailable, and how long to wait before trying again."""

    system: str
    """The name that the handler gave, or else that of the error's class."""
    retry_after_s: float = 0.0


class MessageOutageWait(msgspec.Struct, frozen=True):
    """How often and for how long a message has failed because another system is unavailable. Stored in the message's
    history."""

    runs: int = 0
    waited_s: float = 0.0
    redrives: int = 0
    """How often the message has been redriven. A redrive begins a new wait."""

    def delay_s(self, jitter: float, *, is_open: bool) -> float:
        """Returns the seconds until the next run of a message that failed in an outage without using a retry. Unless an open
        circuit limits the calls, the delay grows to a tenth of the wait so far, up to five minutes."""
        late_s = 0.0 if is_open else min(_LATE_DELAY_SHARE * self.waited_s, _LATE_DELAY_MAX_S)
        return max(_DELAYS.after(self.runs), late_s) * (1 - jitter / 4)


def find_unavailability(
    retry: Retry, error: BaseException, hide: Callable[[str], str] = str, *, at: str
) -> UnavailableSystem | None:
    """Returns the system that a handler's ``error`` reports as unavailable, or None if the error is no outage. In an exception
    group, an outage takes precedence over all errors except permanent ones. ``at`` is the time of the failure (RFC 3339)."""
    members = members_of(error)
    if any(isinstance(member, Permanent | Undecodable) for member in members):
        return None
    # ``NotSent`` is judged by the error that it wraps, and a class that both lists cover by the more specific entry.
    if any(
        is_permanent(retry, member) and not (isinstance(member, NotSent) or _is_listed(retry, member)) for member in members
    ):
        return None
    wrapped = [_find_wrapped(member) for member in members if isinstance(member, NotSent)]
    errors = [candidate for candidate in (*wrapped, *members) if candidate is not None]
    for candidate in errors:
        if isinstance(candidate, Unavailable):  # a subclass may not have called ``__init__``
            system = text_of(attribute_of(candidate, "system") or type(candidate).__name__)
            retry_after_s = min(_delay_s(attribute_of(candidate, "retry_after"), at), RETRY_AFTER_MAX_S)
            return UnavailableSystem(plain(hide(system)[:_SYSTEM_MAX])[:_SYSTEM_MAX], retry_after_s)
    listed = next((candidate for candidate in errors if _is_listed(retry, candidate)), None)
    return None if listed is None else UnavailableSystem(plain(type(listed).__name__)[:_SYSTEM_MAX])


def _delay_s(retry_after: object, at: str) -> float:
    """Reads both forms of the HTTP header ``Retry-After``, a number of seconds and a date. Any other value gives 0."""
    if not isinstance(retry_after, str) or (date := parsedate_tz(retry_after)) is None:
        return bounded_delay_s(retry_after)
    try:
        return bounded_delay_s(mktime_tz(date) - datetime.fromisoformat(at).timestamp())
    except OverflowError, ValueError:  # the year is out of range
        return 0.0


def _find_wrapped(error: BaseException) -> BaseException | None:
    return error.__cause__ if error.__suppress_context__ else error.__context__


def _is_listed(retry: Retry, error: BaseException) -> bool:
    """Returns whether ``retry.unavailable`` covers the error. If ``permanent`` or ``transient`` covers it too, the list that
    names the nearest base class decides."""
    if not isinstance(error, tuple(retry.unavailable)) or isinstance(error, (*_NEVER, BaseExceptionGroup)):
        return False
    return _distance(error, retry.unavailable) <= _distance(error, (*retry.permanent, *retry.transient))


def _distance(error: BaseException, classes: Sequence[type[Exception]]) -> int:
    ancestors = type(error).__mro__
    return next((number for number, ancestor in enumerate(ancestors) if ancestor in classes), len(ancestors))


class _FailureHistoryEntry(msgspec.Struct):
    at: str = ""
    outage: MessageOutageWait | None = None


def _find_last_entry(history: str) -> _FailureHistoryEntry | None:
    try:
        entries = msgspec.json.decode(history, type=list[_FailureHistoryEntry])
    except msgspec.DecodeError:  # it was edited by hand
        return None
    return next((entry for entry in reversed(entries) if entry.outage is not None), None)


def last_wait(history: str) -> MessageOutageWait | None:
    """Returns how long a message had waited for an unavailable system at its latest such failure, from its history. Returns
    None if it has had no such failure."""
    last = _find_last_entry(history)
    return None if last is None else last.outage


def wait_in(history: str, *, at: str, redrives: int, untried_max_s: float) -> MessageOutageWait:
    """Returns a message's accumulated outage wait after it has failed again at the time ``at`` (RFC 3339). At most
    ``untried_max_s`` seconds since its last failure count: for the rest, workers were down or other keys were probed."""
    last = _find_last_entry(history)
    if last is None or last.outage is None or last.outage.redrives != redrives:
        return MessageOutageWait(runs=1, redrives=redrives)
    try:
        passed_s = (datetime.fromisoformat(at) - datetime.fromisoformat(last.at)).total_seconds()
    except ValueError:  # A worker stored the failure without a time.
        passed_s = 0.0
    waited_s = last.outage.waited_s + min(max(passed_s, 0.0), untried_max_s)
    return MessageOutageWait(last.outage.runs + 1, round(waited_s, 3), redrives)


def as_outage(
    judged: FailureDecision, error: BaseException, wait: MessageOutageWait, *, is_excused: bool, delay_s: float
) -> FailureDecision:
    """Converts ``judged``, the ordinary retry policy's decision, into the decision for a failure caused by an unavailable
    system. With ``is_excused``, the message is retried and the failure does not use a retry."""
    *earlier, entry = json.loads(judged.history)
    if earlier and "outage" in earlier[-1] and earlier[-1]["attempt"] == entry["attempt"] and wait.runs > 1:
        # The previous run was excused too, and the new entry replaces its entry.
        del earlier[-1]
    history = json.dumps([*earlier, entry | {"outage": msgspec.to_builtins(wait)}], ensure_ascii=False)
    failure = replace(judged, reason=REASON, fingerprint=fingerprint(error, REASON), history=history, delay_s=delay_s)
    return replace(failure, fate="retry", attempts=judged.attempts - 1, hold=False, is_excused=True) if is_excused else failure
