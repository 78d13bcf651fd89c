"""Decides what happens to a message whose handler failed: whether it is retried or dead, when, and what is stored about
the failure.

The caller passes the time of the failure and a random number. Every stored text has a limit, and no characters that
databases refuse (NUL, lone surrogates).

The states of a message (its inbox row):

    (none) ── handler committed ──────────────▶ PROCESSED
    (none) ── failed, or its key waits ───────▶ PARKED ── handler committed ──▶ PROCESSED
    (none), PARKED ── given up ───────────────▶ DEAD ── redriven ─────────────▶ PARKED
    DEAD ── discarded ────────────────────────▶ DISCARDED ── redriven ────────▶ PARKED

The states of a key (its row in ``blocked_keys``; a key without a row is not blocked), whose *head* is its oldest parked
message:

    (none) ── head failed ──▶ RETRYING ── nothing left ──▶ (none)
    (none), RETRYING ── head has a newer version ──▶ SCHEMA ── worker knows it ──▶ RETRYING
    (none), RETRYING ── an earlier version of the entity is missing ──▶ GAP ── it is handled ──▶ RETRYING
    (none), RETRYING ── head must wait, without using a retry ──▶ WAITING ── head failed ──▶ RETRYING
    RETRYING, SCHEMA ── head dead, policy ``hold`` ──▶ HELD ── operator: retry, skip, replace ──▶ RETRYING
"""

import enum
import hashlib
import json
import re
import traceback
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from itertools import islice
from typing import Any, Literal

from bothends.core.error_paths import stored_path
from bothends.core.error_texts import ERROR_MAX, attribute_of, describe_error, plain, text_of, traceback_of
from bothends.core.retry import DELAY_MAX_S, Retry
from bothends.errors import HandlerEndedTransaction, NotSent, Permanent, RetryAfter, Transient, Unavailable, Undecodable

SHARED_CONSUMER_REMEDY = (
    "during a rolling release, this ends when the old workers stop, and only `type_ignored` needs a repair. "
    "If one application is a copy of the "
    'other, stop the copy, rename its Service, and set start="latest" on its consumers. `consumers reset` redelivers the '
    "events that the copy ignored, but not the events that it handled: the inbox does not record which application handled an "
    "event, so find and repair those events from your own tables"
)
"""What to do when workers of two applications belong to one consumer."""

REASON_MAX = 100
HISTORY_MAX = 10
"""How many failed runs a message's history keeps in full: the first run and the most recent ones."""
HISTORY_START = 64
"""How many characters at the start of a history include the time of its first entry."""
_FIRST_AT = re.compile(r'\[\{"at": "([^"]*)"')
_MEMBERS_MAX = 1_000
"""The most errors of an exception group, including nested groups, that are searched for the one that decides the outcome."""


class OutcomeUnknown(Permanent):
    """A call to another system may have taken effect. The message is dead, and its key is held whatever ``then`` says."""

    def __init__(self, message: str) -> None:
        super().__init__(message, reason="outcome_unknown")


class HandlerTimeout(Exception):
    """A run took longer than ``timeout_s``, or its transaction was silent for longer than the lease."""


class HandlerStuck(HandlerTimeout):
    """A handler that runs without a transaction has timed out, and is still running. Its retry must wait at least ``delay_s``
    seconds. If ``delay_s`` is None, there must be no retry."""

    def __init__(self, message: str, delay_s: float | None) -> None:
        super().__init__(message)
        self.delay_s = delay_s


class SwallowedError(Exception):
    """The handler went on after a database error had failed its transaction."""


@dataclass(frozen=True, slots=True)
class FailureDecision:
    """The decision about a failed handler run, retry or dead letter, with the details that are stored about the failure."""

    fate: Literal["retry", "dead"]
    reason: str
    """A code for grouping: ``permanent``, ``handler_error``, ``handler_timeout``, or the handler's own."""
    error: str
    fingerprint: str
    attempts: int
    crashes: int
    delay_s: float
    history: str
    """JSON array: ``[{"at":..., "attempt":..., "error":..., "traceback":...}]``."""
    hold: bool
    """Whether the key stays held behind a dead message."""
    is_excused: bool = False
    """Whether the failure did not use a retry, because another system is unavailable."""


def decide_failure(
    retry: Retry,
    error: BaseException,
    *,
    attempts: int,
    crashes: int = 0,
    history: str = "[]",
    at: str = "",
    jitter: float = 0.0,
    hide: Callable[[str], str] = str,
    about: Mapping[str, str] | None = None,
) -> FailureDecision:
    """Decides whether a message whose handler raised ``error`` is retried or becomes a dead letter.

    ``attempts`` is the number of failed runs before this one, and ``at`` is the time (RFC 3339). ``hide`` redacts texts. If
    ``about`` is given, the new history entry also stores its fields and the error's ``class``.
    """
    failures = attempts + 1
    decisive = _decisive(error)
    reason, certain = _classify(retry, decisive)
    dead = certain or retry.exhausted(failures)
    delay_s = retry.delay_s(failures, jitter)
    if isinstance(decisive, RetryAfter):
        delay_s = bounded_delay_s(attribute_of(decisive, "seconds", delay_s))
    elif isinstance(decisive, HandlerStuck):
        delay_s = max(delay_s, decisive.delay_s or 0.0)
    text = describe_error(decisive, hide)
    about = None if about is None else {"class": plain(class_path(error))[:ERROR_MAX], **about}
    return FailureDecision(
        fate="dead" if dead else "retry",
        reason=reason,
        error=text,
        fingerprint=fingerprint(error, reason),
        attempts=failures,
        crashes=crashes,
        delay_s=0.0 if dead else delay_s,
        history=history_with(history, at=at, attempt=failures, error=text, trace=traceback_of(error, hide), about=about),
        hold=dead and (retry.then == "hold" or isinstance(decisive, OutcomeUnknown)),
    )


def decide_crash(retry: Retry, *, attempts: int, crashes: int, history: str = "[]", at: str = "") -> FailureDecision | None:
    """Decides whether a message becomes a dead letter after the process has died ``crashes`` times while running only this
    message. Returns None if the message may run again."""
    if retry.crashes is None or crashes < retry.crashes:
        return None
    text = f"the process died or stopped responding {crashes} times while it was handling only this message"
    return FailureDecision(
        fate="dead",
        reason="worker_lost",
        error=text,
        fingerprint=fingerprint_of_reason("worker_lost"),
        attempts=attempts,
        crashes=crashes,
        delay_s=0.0,
        history=history_with(history, at=at, attempt=attempts + 1, error=text, trace=""),
        hold=retry.then == "hold",
    )


def members_of(error: BaseException) -> list[BaseException]:
    """Returns ``error`` and, if it is an exception group such as ``asyncio.TaskGroup`` raises, the errors nested in it."""
    errors = [error]
    for member in errors:
        if isinstance(member, BaseExceptionGroup):
            errors += member.exceptions[: _MEMBERS_MAX - len(errors)]
    return errors


def _decisive(error: BaseException) -> BaseException:
    """Returns the error that decides between retry and dead letter: for an exception group its most specific member, and
    otherwise ``error`` itself."""
    members = members_of(error)
    priority = (OutcomeUnknown, Permanent, Unavailable, RetryAfter, Transient)
    return next(
        (member for error_class in priority for member in members if isinstance(member, error_class)),
        members[-1] if len(members) == 2 else error,
    )


def _classify(retry: Retry, error: BaseException) -> tuple[str, bool]:
    """Returns the reason code for a handler's error, and whether the error is permanent, so that a retry cannot help."""
    if isinstance(error, Permanent | Undecodable):
        stated_reason = attribute_of(error, "reason")  # a subclass may not have called ``__init__``
        reason = plain(text_of(stated_reason or "permanent")[:REASON_MAX])[:REASON_MAX]
        # Dead letters with the reason "conflict" or "skipped" hold no key, and a conflict can never be redriven. A handler that
        # gives one of these reasons gets a prefix, so that its dead letter is not treated that way.
        return f"handler_{reason}" if reason in ("conflict", "skipped") else reason, True
    if isinstance(error, HandlerEndedTransaction):
        return "transaction_ended", True
    if isinstance(error, HandlerTimeout):
        return "handler_timeout", isinstance(error, HandlerStuck) and error.delay_s is None
    if isinstance(error, SwallowedError):
        return "swallowed_error", False
    if isinstance(error, Transient):
        return "transient", False
    if isinstance(error, tuple(retry.permanent)) and not isinstance(error, tuple(retry.transient)):
        return "permanent", True
    return "handler_error", False


def bounded_delay_s(seconds: object) -> float:
    """Returns the retry delay that a handler asked for, clamped to 0 to ``DELAY_MAX_S`` seconds. Returns 0 if it is not a
    number."""
    try:
        value = float(seconds)  # type: ignore[arg-type]
    except TypeError, ValueError, OverflowError:
        return 0.0
    return min(max(value, 0.0), DELAY_MAX_S) if value == value else 0.0


def fingerprint(error: BaseException, reason: str) -> str:
    """Returns 16 hexadecimal digits that are equal for the same kind of error at the same place. They are made of the
    reason, the error's type, and the functions that it passed through. Line numbers and texts don't count, since they
    change with releases and messages."""
    frames = [frame for frame, _ in islice(traceback.walk_tb(error.__traceback__), 10_000)]
    functions = [f"{frame.f_globals.get('__name__', '?')}.{frame.f_code.co_qualname}" for frame in frames]
    user_functions = [function for function in functions if not function.startswith("bothends.")]
    distinct = list(dict.fromkeys(user_functions))[-5:]  # a recursion's depth does not matter
    return _digest([reason, class_path(error), *distinct])


def class_path(error: BaseException) -> str:
    return stored_path(type(error))


def fingerprint_of_reason(reason: str, detail: str = "") -> str:
    """Returns the fingerprint that groups failures which were not caused by a handler's exception."""
    return _digest([reason, detail])


def _digest(parts: Sequence[str]) -> str:
    return hashlib.sha256("\n".join(parts).encode("utf-8", "backslashreplace")).hexdigest()[:16]


def history_with(history: str, *, at: str, attempt: int, error: str, trace: str, about: Mapping[str, str] | None = None) -> str:
    """Returns a message's failure history (JSON) with one more entry. Keeps the first entry and the most recent ones,
    ``HISTORY_MAX`` in all."""
    try:
        entries: list[dict[str, Any]] = json.loads(history)
    except ValueError:
        entries = []
    entry: dict[str, Any] = {"at": at, "attempt": attempt, "error": error, **(about or {})}
    if trace:
        entry["traceback"] = trace
    entries.append(entry)
    if len(entries) > HISTORY_MAX:
        entries = entries[:1] + entries[-(HISTORY_MAX - 1) :]
    return json.dumps(entries, ensure_ascii=False)


def first_failure_s(history: str) -> float | None:
    """Returns the Unix time of the first entry of a failure history, or None. Needs only ``HISTORY_START`` characters."""
    try:
        return datetime.fromisoformat(found[1]).timestamp() if (found := _FIRST_AT.match(history)) else None
    except ValueError:
        return None


def is_not_sent(error: BaseException) -> bool:
    """Returns whether this error, raised by the function of a ``ctx.once`` call, says that the outside call had no effect."""
    return isinstance(error, NotSent) or (isinstance(error, Unavailable) and attribute_of(error, "not_sent") is True)


class DeliveryOutcome(enum.Enum):
    """The outcome of delivering one message to a consumer."""

    PROCESSED = "processed"
    DUPLICATE = "duplicate"
    CONFLICT = "conflict"
    PARKED = "parked"
    DEAD = "dead"
    IGNORED = "ignored"


class InboxMessageState(enum.Enum):
    """The state of a message in a consumer's inbox, stored as one character in ``inbox.state``."""

    PROCESSED = "p"
    PARKED = "k"
    DEAD = "d"
    DISCARDED = "x"


class KeyBlockReason(enum.Enum):
    """Why a key's messages are blocked in a consumer, as stored in ``blocked_keys.state``."""

    RETRYING = "retrying"
    HELD = "held"
    SCHEMA = "schema"
    GAP = "gap"
    WAITING = "waiting"
