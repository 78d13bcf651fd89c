"""Defines limits on how often and how many at once handlers run, and the names under which they are counted."""

from __future__ import annotations

import enum
import inspect
import re
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from datetime import date
from decimal import Decimal
from hashlib import sha256
from typing import Any, NamedTuple
from uuid import UUID

from bothends.errors import ConfigError

type By = str | Callable[..., Any]
WAIT_QUEUE_PREFIX = "limit:"
RUNNING_MAX = 10_000
STUCK_S = 60.0
"""Seconds, on top of the handler's timeout, for which a counter may stay unused although it has capacity and keys wait for
it."""
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,99}")
_RATE = re.compile(r"([1-9][0-9]{0,8})/([1-9][0-9]{0,4})?(s|m|min|h|d)")
_UNITS_S = {"s": 1, "m": 60, "min": 60, "h": 3_600, "d": 86_400}
_WINDOW_MAX_S = 31 * 86_400
_LABEL = re.compile(r"[ -~]{1,64}")
_BURST, _LATE = 0.02, 0.04
"""Fractions of a rate's window by which a run may begin before its slot, and after it. Slots are spaced further apart by both,
so that no sliding window has too many runs."""


class RateLimit(NamedTuple):
    """A rate limit of at most ``runs`` handler runs in any ``window_s`` seconds."""

    runs: int
    window_s: float

    @classmethod
    def parse(cls, text: object) -> RateLimit:
        """Parses a rate such as ``100/s`` or ``5/10s``. Raises ConfigError for anything else."""
        match = _RATE.fullmatch(text) if isinstance(text, str) else None
        if match is None or (window_s := int(match[2] or 1) * _UNITS_S[match[3]]) > _WINDOW_MAX_S:
            raise ConfigError(
                f"{text!r:.60} is not a valid rate; write a whole number per period of up to 31 days, such as 100/s, 5/10s, "
                "600/min, 1000/h or 50/d"
            )
        return cls(int(match[1]), float(window_s))

    @property
    def spacing_s(self) -> float:
        return (1 + _BURST + _LATE) * self.window_s / self.runs

    @property
    def burst_s(self) -> float:
        return _BURST * self.window_s

    @property
    def late_s(self) -> float:
        return _LATE * self.window_s


class RateAndConcurrencyBounds(NamedTuple):
    """A limit's rate and its maximum of concurrent runs, as the user wrote them. None means that the bound is not set."""

    rate: str | None = None
    running: int | None = None

    def check(self) -> None:
        """Raises ConfigError unless at least one bound is set and each is valid."""
        if self.rate is None and self.running is None:
            raise ConfigError("neither rate nor running is set; give a rate such as 100/s, a number for running, or both")
        if self.rate is not None:
            RateLimit.parse(self.rate)
        if self.running is not None and (type(self.running) is not int or not 1 <= self.running <= RUNNING_MAX):
            raise ConfigError(f"running is {self.running!r:.60}; give a whole number from 1 to {RUNNING_MAX:,}")

    def replaced_by(self, other: RateAndConcurrencyBounds | None) -> RateAndConcurrencyBounds:
        """Returns a copy in which each bound that ``other`` sets overrides the bound here."""
        return self if other is None else RateAndConcurrencyBounds(other.rate or self.rate, other.running or self.running)

    def describe(self) -> str:
        return ", ".join(filter(None, [self.rate, f"{self.running} running" if self.running else None]))


@dataclass(frozen=True)
class Limit:
    """A rate limit or concurrency limit for handler calls. All handlers that use a limit with the same name share it, across
    all workers that use the same database.

    A message that would exceed a limit waits without using a retry, and later messages with the same key wait behind it.

    Args:
        name: 1 to 100 letters, digits, ``.``, ``_`` and ``-``.
        rate: The maximum number of handler calls in any period of the given length, which can be up to 31 days: ``100/s``,
            ``5/10s``, ``600/min``, ``1000/h``, ``50/d``. Calls are spread evenly, and reach up to 94 % of the rate. Every
            attempt counts, and so does every message in a batch handler's call.
        running: The maximum number of concurrent handler calls, 1 to 10,000.
        by: An event field's name, or a function that takes the event. The limit then applies separately to each value. A value
            must be a string, a number, a UUID, a date, an enum member or None. For any other value, or if the function raises
            an exception, the message becomes a dead letter.

    Raises:
        ConfigError: If the name, rate or number is invalid, if ``by`` is an ``async def`` function, or if neither ``rate`` nor
            ``running`` is given.
    """

    name: str
    _: KW_ONLY
    rate: str | None = None
    running: int | None = None
    by: By | None = None

    def __post_init__(self) -> None:
        name: object = self.name
        if not isinstance(name, str) or not _NAME.fullmatch(name):
            raise ConfigError(f"{name!r:.120} is not a valid limit name; use 1 to 100 letters, digits, '.', '_' and '-'")
        try:
            RateAndConcurrencyBounds(self.rate, self.running).check()
        except ConfigError as error:
            raise ConfigError(f"limit {name}: {error}") from None
        if (mistake := find_mistake_in_by(self.by)) is not None:
            raise ConfigError(f"limit {name}: {mistake}")


def find_mistake_in_by(by: object) -> str | None:
    if not (by is None or callable(by) or (isinstance(by, str) and by.isidentifier())):
        return f"by={by!r:.60} is not a valid field name; give a field name or a function of the event"
    if inspect.iscoroutinefunction(by):
        return "by= is never awaited; give a field's name, or a function that is not `async def`"
    return None


class AppliedLimit(NamedTuple):
    """A limit as it applies to one message. ``digest`` is the hash of the message's ``by`` value, and ``label`` is that value
    itself if operators may see it."""

    limit: str
    digest: str = ""
    label: str = ""

    @classmethod
    def of_value(cls, limit: str, text: str, *, is_secret: bool) -> AppliedLimit:
        digest = sha256(text.encode("utf-8", "surrogatepass")).hexdigest()[:32]
        return cls(limit, digest, "" if is_secret or not _LABEL.fullmatch(text) else text)

    @classmethod
    def of_line(cls, line: str) -> AppliedLimit:
        return cls(*line.removeprefix(WAIT_QUEUE_PREFIX).split(":", 2))

    @property
    def counter(self) -> str:
        """The name of the counter that counts the runs for this limit and ``by`` value."""
        return f"{self.limit}:{self.digest}"

    @property
    def line(self) -> str:
        return f"{WAIT_QUEUE_PREFIX}{self.limit}:{self.digest}:{self.label}"


def limits_of(where: str, given: object) -> tuple[Limit, ...]:
    """Converts the value of a handler's ``limit`` option (None, a Limit or a list of them) to a tuple. Raises ConfigError for
    anything else."""
    limits: Any = given if isinstance(given, Sequence) and not isinstance(given, str) else () if given is None else (given,)
    if not all(isinstance(limit, Limit) for limit in limits):
        raise ConfigError(f"{where}: limit={given!r:.80} is not a Limit or a list of Limits; write Limit('name', rate='100/s')")
    return tuple(limits)


def read_field(event: object, message: object, by: By) -> object:
    """Returns the value that ``by``, a field name or a function, selects from an event. A field of a tombstone is None."""
    return getattr(event, by, None) if isinstance(by, str) else by(event)


def text_of_value(value: object) -> str:
    """Converts a ``by`` value to a text that is the same in every process, so 7 and "7" are one value. Raises TypeError for an
    unsupported type."""
    if isinstance(value, enum.Enum):
        value = value.value
    if not (value is None or isinstance(value, str | int | float | Decimal | UUID | date)):
        raise TypeError(f"its value is of type {type(value).__name__}; give a string, a number, a UUID, a date or None")
    return "" if value is None else str(value)
