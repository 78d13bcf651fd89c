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
    RETRYING, SCHEMA ── head dead, and holds ──▶ HELD ── operator: retry, skip, replace ──▶ RETRYING
"""

import enum
import hashlib
import json
import re
import traceback
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from itertools import islice
from types import TracebackType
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
_IS_BUG = "_bothends_is_bug"
_FIRST_AT = re.compile(r'\[\{"at": "([^"]*)"')


class OutcomeUnknown(Permanent):
    """A call to another system may have taken effect. The message is dead, and its key is held whatever ``then`` says."""

    def __init__(self, message: str) -> None:
        super().__init__(message, reason="outcome_unknown")


class UnstorableSagaState(Permanent):
    """A saga's handler has left a state that would not come back as it was. The message is dead until the code is corrected,
    and its key is held whatever ``then`` says."""

    REASON = "saga_state"

    def __init__(self, message: str) -> None:
        super().__init__(message, reason=self.REASON)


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
    is_reported: bool = False,
) -> FailureDecision:
    """Decides whether a message whose handler raised ``error`` is retried or becomes a dead letter.

    ``attempts`` is the number of failed runs before this one, and ``at`` is the time (RFC 3339). ``hide`` redacts texts. If
    ``about`` is given, the new history entry also stores its fields and the error's ``class``. ``is_reported`` says that
    the message is a request whose caller will be told of a dead letter.
    """
    failures = attempts + 1
    decisive, deciding = _find_decisive(retry, error)
    reason, certain = _classify(retry, decisive)
    dead = certain or retry.exhausted(failures)
    is_decided = is_reported or _is_refusal(retry, decisive)
    delay_s = retry.delay_s(failures, jitter)
    if isinstance(decisive, RetryAfter):
        delay_s = max(bounded_delay_s(attribute_of(member, "seconds", delay_s)) for member in deciding)
    elif isinstance(decisive, HandlerStuck):
        delay_s = max(delay_s, decisive.delay_s or 0.0)
    text = describe_error(decisive, hide)
    about = None if about is None else {"class": plain(class_path(error))[:ERROR_MAX], **about}
    return FailureDecision(
        fate="dead" if dead else "retry",
        reason=reason,
        error=text,
        fingerprint=fingerprint(error, reason, deciding),
        attempts=failures,
        crashes=crashes,
        delay_s=0.0 if dead else delay_s,
        history=history_with(history, at=at, attempt=failures, error=text, trace=traceback_of(error, hide), about=about),
        hold=dead and (retry.holds(is_decided=is_decided) or isinstance(decisive, OutcomeUnknown | UnstorableSagaState)),
    )


def decide_crash(
    retry: Retry, *, attempts: int, crashes: int, history: str = "[]", at: str = "", is_reported: bool = False
) -> FailureDecision | None:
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
        hold=retry.holds(is_decided=is_reported),
    )


def members_of(error: BaseException) -> list[BaseException]:
    """Returns ``error`` and, if it is an exception group such as ``asyncio.TaskGroup`` raises, the errors and groups nested in
    it. Each is listed once, depth first, so the order of the errors does not depend on how they are nested."""
    members: dict[int, BaseException] = {}
    pending = [error]
    while pending:
        if id(member := pending.pop()) not in members:
            members[id(member)] = member
            pending += reversed(member.exceptions) if isinstance(member, BaseExceptionGroup) else ()
    return list(members.values())


def _leaves_of(errors: Iterable[BaseException]) -> list[BaseException]:
    return [member for error in errors for member in members_of(error) if not isinstance(member, BaseExceptionGroup)]


def _find_decisive(retry: Retry, error: BaseException) -> tuple[BaseException, list[BaseException]]:
    """Returns the error that decides between retry and dead letter and is shown to operators, and all errors of the same
    precedence. A group stands for itself only if it contains ordinary errors of several classes, and nothing else."""
    members = members_of(error)
    precedence: tuple[Callable[[BaseException], bool], ...] = (
        lambda member: isinstance(member, OutcomeUnknown),
        partial(_is_refusal, retry),
        partial(is_permanent, retry),
        lambda member: isinstance(member, Unavailable),
        lambda member: isinstance(member, RetryAfter),
        lambda member: isinstance(member, Transient),
    )
    for matches in precedence:
        if deciding := list(filter(matches, members)):
            return deciding[0], deciding
    leaves = _leaves_of([error])
    return leaves[0] if len(set(map(type, leaves))) == 1 else error, leaves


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
    return ("permanent", True) if _is_listed_as_permanent(retry, error) else ("handler_error", False)


def _is_listed_as_permanent(retry: Retry, error: BaseException) -> bool:
    """Returns whether ``retry.permanent`` covers the error. It covers an exception group only by naming a class of groups,
    since every group is an ``Exception``, whatever it contains."""
    is_group = isinstance(error, BaseExceptionGroup)
    listed = tuple(
        error_class for error_class in retry.permanent if not is_group or issubclass(error_class, BaseExceptionGroup)
    )
    return isinstance(error, listed) and not isinstance(error, tuple(retry.transient))


def is_permanent(retry: Retry, error: BaseException) -> bool:
    """Returns whether a retry cannot help against this error. Does not look inside an exception group."""
    return _classify(retry, error)[1]


def _is_refusal(retry: Retry, error: BaseException) -> bool:
    """Returns whether the application has refused the message on purpose: with ``Permanent``, or a class in ``permanent=``."""
    if isinstance(error, Permanent):
        return attribute_of(error, _IS_BUG) is not True
    return _classify(retry, error) == ("permanent", True)


def as_bug(error: Permanent) -> Permanent:
    """Marks an error with which bothends ends a message because of a mistake in its handler. Nobody has decided that outcome,
    so the dead letter holds its key by default. A subclass would change the stored fingerprints."""
    setattr(error, _IS_BUG, True)
    return error


def bounded_delay_s(seconds: object) -> float:
    """Returns the retry delay that a handler asked for, clamped to 0 to ``DELAY_MAX_S`` seconds. Returns 0 if it is not a
    number."""
    try:
        value = float(seconds)  # type: ignore[arg-type]
    except TypeError, ValueError, OverflowError:
        return 0.0
    return min(max(value, 0.0), DELAY_MAX_S) if value == value else 0.0


def fingerprint(error: BaseException, reason: str, deciding: Sequence[BaseException] = ()) -> str:
    """Returns 16 hexadecimal digits that are equal for the same kind of error at the same place. They are made of the
    reason, the error's type, and the functions that it passed through. Line numbers and texts don't count, since they
    change with releases and messages.

    For an exception group, the kinds of the errors inside it count, or only of those in ``deciding``. Their number, order and
    nesting do not. An error that was never raised itself has the place of the group.
    """
    leaves = _leaves_of(deciding or [error])
    kinds = {
        _digest([reason, class_path(leaf), *_list_functions(leaf.__traceback__ or error.__traceback__)]) for leaf in leaves
    }
    return kinds.pop() if len(kinds) == 1 else _digest(sorted(kinds))


def _list_functions(trace: TracebackType | None) -> list[str]:
    """Returns the last five functions of a traceback that are not part of bothends."""
    frames = [frame for frame, _ in islice(traceback.walk_tb(trace), 10_000)]
    functions = [f"{frame.f_globals.get('__name__', '?')}.{frame.f_code.co_qualname}" for frame in frames]
    user_functions = [function for function in functions if not function.startswith("bothends.")]
    return list(dict.fromkeys(user_functions))[-5:]  # a recursion's depth does not matter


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
