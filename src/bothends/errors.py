"""Every error of the package. Each says who is to blame and what to do next.

Exception
├── BothendsError(blame)
│   ├── ConfigError
│   ├── MissingExtra
│   ├── AddError
│   │   ├── NoTransaction
│   │   ├── UnsafeSavepoint
│   │   ├── MissingKey
│   │   ├── DuplicateEventId
│   │   ├── InvalidEvent
│   │   ├── EventNotAwaited
│   │   ├── PayloadConflict
│   │   └── InProgress
│   ├── NoResult
│   ├── ReplyTimeout
│   ├── RequestFailed
│   ├── ErasureIncomplete
│   ├── InvalidWebhook
│   ├── HandlerEndedTransaction
│   ├── EffectNotAllowed
│   ├── NotAwaited
│   ├── Undecodable
│   ├── PublishError
│   ├── RegistryError
│   ├── StoreUnavailable
│   └── PositionLost
├── Permanent, Transient, RetryAfter, Unavailable
└── NotSent
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Any

__all__ = [
    "AddError",
    "Blame",
    "BothendsError",
    "ConfigError",
    "DuplicateEventId",
    "EffectNotAllowed",
    "ErasureIncomplete",
    "EventNotAwaited",
    "HandlerEndedTransaction",
    "InvalidEvent",
    "MissingExtra",
    "MissingKey",
    "NoTransaction",
    "NotAwaited",
    "NotSent",
    "Permanent",
    "PositionLost",
    "PublishError",
    "RetryAfter",
    "StoreUnavailable",
    "Transient",
    "Unavailable",
    "Undecodable",
    "UnsafeSavepoint",
    "InProgress",
    "NoResult",
    "PayloadConflict",
    "ReplyTimeout",
    "RequestFailed",
    "InvalidWebhook",
    "RegistryError",
]


_reword: Callable[[str], str] = str
"""The function that rewrites hints. A framework's app sets it once at start-up. It is global to the process, since an error
knows no service."""


def reword_hints(reword: Callable[[str], str]) -> None:
    """Sets the function that rewrites the commands in hints, for a framework with its own command line. Applying ``reword``
    twice must give the same text as applying it once."""
    global _reword
    _reword = reword


def hint(text: str) -> str:
    """Returns a text for people, with its bothends commands written as this project runs them, such as through ``manage.py``.
    Never pass it a message's data."""
    return _reword(text)


class Blame(enum.Enum):
    """Identifies who has to act on an error. A relay counts a failed attempt only for ``MESSAGE``."""

    CALLER = "caller"
    DEPLOYMENT = "deployment"
    HANDLER = "handler"
    PRODUCER = "producer"
    MESSAGE = "message"
    TOPIC = "topic"
    BROKER = "broker"
    DATABASE = "database"


class BothendsError(Exception):
    """Base class of the errors that bothends raises. The docstring of ``bothends.errors`` shows the hierarchy."""

    blame: Blame = Blame.CALLER

    def __str__(self) -> str:
        return hint(super().__str__())


class ConfigError(BothendsError):
    """A setting or a declaration is missing, wrong or contradictory."""

    blame = Blame.DEPLOYMENT


class MissingExtra(BothendsError, ImportError):
    """An optional package is not installed. The message names the ``pip install`` command."""

    blame = Blame.DEPLOYMENT

    def __init__(self, what: str, extra: str, *, how: str | None = None) -> None:
        how = how or f"pip install 'bothends[{extra}]'"
        super().__init__(f"{what} needs an optional package: {how}")


class AddError(BothendsError):
    """Base class of the errors that ``outbox.add`` and ``inbox.add`` raise. Nothing was written, and the transaction is still
    usable."""


class NoTransaction(AddError):
    """The connection has no open transaction. The call has stored nothing, and any earlier writes are already committed."""


class UnsafeSavepoint(AddError):
    """On SQLite, a savepoint was opened without a preceding BEGIN, so releasing the savepoint would commit. See
    ``explicit_begin``."""


class MissingKey(AddError):
    """The event's declared key attribute is None. Pass ``key=None`` if the event has no key."""


class DuplicateEventId(AddError):
    """This source already has an event with the given ``id``."""


class InvalidEvent(AddError):
    """An event has a value, size, name or header that cannot be stored and delivered unchanged."""


class EventNotAwaited(AddError):
    """A SQLAlchemy session or connection committed before the coroutine that ``add_async`` returned was awaited."""


class PayloadConflict(AddError):
    """The inbox already has this id with a different body: the sender has used one id for two messages."""

    blame = Blame.PRODUCER


class InProgress(AddError):
    """Another transaction is handling the same message right now. Try again later."""


class NoResult(BothendsError):
    """The inbox has no stored result for this message."""


class ReplyTimeout(BothendsError, TimeoutError):
    """No reply to a request arrived in time. The request may have been carried out: call ``ask`` again with the same ``id`` to
    find out."""

    blame = Blame.DEPLOYMENT

    def __init__(self, message: str, id: str = "") -> None:
        super().__init__(message)
        self.id = id


class RequestFailed(BothendsError):
    """The request with this ``id`` failed, so there is no reply. ``reason`` is the reason code of the request's dead letter, or
    ``expired``, or ``no_reply``."""

    blame = Blame.HANDLER

    def __init__(self, message: str, id: str = "", reason: str = "") -> None:
        super().__init__(message)
        self.id = id
        self.reason = reason


class ErasureIncomplete(BothendsError):
    """``erase`` has left data behind, or has erased nothing. ``result`` is its ``ErasureResult``."""

    def __init__(self, message: str, result: Any = None) -> None:
        super().__init__(message)
        self.result = result


class InvalidWebhook(BothendsError):
    """An incoming webhook has no valid signature, timestamp or id. Respond with status 400."""

    blame = Blame.PRODUCER


class HandlerEndedTransaction(BothendsError):
    """A handler committed or rolled back the worker's transaction, or continued after an error had rolled it back."""

    blame = Blame.HANDLER


class EffectNotAllowed(BothendsError):
    """A handler called ``ctx.once``, ``ctx.begin`` or ``ctx.reading`` where an external call is not safe, or did something
    that a replayable consumer does not allow."""

    blame = Blame.HANDLER


class NotAwaited(BothendsError):
    """A handler did not await a call on its session or connection."""

    blame = Blame.HANDLER


class Undecodable(BothendsError):
    """A record cannot be decoded as the declared event.

    ``reason`` becomes the dead letter's reason (``undecodable``, ``schema``, ``no_id``); at most 100 characters of
    ``[a-z_]``.
    """

    blame = Blame.PRODUCER

    def __init__(self, message: str, *, reason: str = "undecodable") -> None:
        super().__init__(message)
        self.reason = reason


class PublishError(BothendsError):
    """A broker did not accept a record. ``blame`` tells you whether the cause is the message, the topic or the broker."""

    def __init__(self, message: str, *, blame: Blame, reason: str) -> None:
        super().__init__(message)
        self.blame = blame
        self.reason = reason

    @property
    def lasts(self) -> bool:
        """Whether the broker's refusal will persist until somebody fixes its cause."""
        return self.reason in ("corrupt", "denied", "refused", "silent", "storage")


class RegistryError(BothendsError):
    """The schema registry is not responding, or has rejected a schema (``refused`` is then True). This error does not count as
    a failed attempt for any message."""

    blame = Blame.BROKER

    def __init__(self, message: str, *, refused: bool = False) -> None:
        super().__init__(message)
        self.refused = refused


class StoreUnavailable(BothendsError):
    """The database cannot be reached. This error does not count as a failed attempt for any message."""

    blame = Blame.DATABASE


class PositionLost(BothendsError):
    """A consumer's stored offset is outside the partition, which contains the offsets ``low`` to ``high - 1``.

    The partition delivers nothing until an operator resets the consumer's position. ``what`` replaces the default explanation
    in the error message. ``resume`` is the offset at which reading can continue, if that is not the partition's beginning.
    """

    blame = Blame.DEPLOYMENT

    def __init__(
        self, topic: str, partition: int, *, position: int, low: int, high: int, what: str = "", resume: int | None = None
    ) -> None:
        if position < 0:
            usual = (
                "this consumer has handled messages, and the broker has no position for it: either this is a different "
                "broker, or the position has expired"
            )
        elif position < low:
            usual = (
                f"the records {position} to {low - 1} were removed before they were read, and are lost to this consumer (the "
                f"partition now begins at {low}). Increase the topic's retention"
            )
        else:
            usual = (
                f"the stored position {position} is beyond the end of the partition ({high}): the topic was recreated or "
                "truncated"
            )
        self.reset_options = "--to earliest" if resume is None else f"--topic {topic} --partition {partition} --to {resume}"
        super().__init__(
            f"{topic}[{partition}]: {what or usual}. After a reset, every event that is not in the inbox is handled; --dry-run "
            f"counts them. To continue, run: bothends consumers reset CONSUMER {self.reset_options}"
        )
        self.topic = topic
        self.partition = partition
        self.position = position
        self.low = low
        self.high = high


class Permanent(Exception):
    """Raise this in a handler when retrying cannot help, so that the message becomes a dead letter immediately.

    ``reason`` is a short code by which dead letters are grouped (at most 100 characters); the default is ``permanent``.
    """

    def __init__(self, message: str, *, reason: str | None = None) -> None:
        super().__init__(message)
        self.reason = reason


class Transient(Exception):
    """Raise this in a handler to retry the message later, even if the retry policy lists this exception's type as permanent."""


class RetryAfter(Transient):
    """Raise this in a handler to retry the message after ``seconds`` (0 or more; at most 7 days)."""

    def __init__(self, seconds: float) -> None:
        super().__init__(f"retry after {seconds} s")
        self.seconds = seconds


class Unavailable(Transient):
    """Raise this in a handler when an external ``system`` is down, so that the message waits without using a retry. After
    ``Retry.patience_s``, such failures count as attempts.

    Args:
        system: A short name, such as ``"stripe"``. ``health`` and the metrics show its first 100 characters, so do not put
            message data into it.
        retry_after: The minimum number of seconds until the next call, capped at 3,600. You can pass the value of a
            ``Retry-After`` header, which is a number or a date. Any other string is ignored.
        not_sent: Pass True if the attempt certainly had no effect, as with ``NotSent``. Otherwise the outcome of a ``ctx.once``
            call is unknown, and the message can no longer be dropped or withdrawn.
    """

    def __init__(self, system: str, *, retry_after: float | str | None = None, not_sent: bool = False) -> None:
        super().__init__(system)
        self.system = system
        self.retry_after = retry_after
        self.not_sent = not_sent


class NotSent(Exception):
    """Raise this in the function passed to ``ctx.once`` when nothing was sent, so that calling the function again is safe.

    If the exception propagates out of the handler, it also declares that the attempt had no other effect outside ``ctx.once``.
    """
