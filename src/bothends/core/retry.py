"""Defines how often and when a failed message is retried, and whether later messages of its key wait after a dead letter."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass, field
from typing import TYPE_CHECKING, Any, Literal

from bothends.compat.retry_mode import NOT_GIVEN, with_mode
from bothends.core.backoff import Backoff
from bothends.core.limits import find_mistake_in_by

if TYPE_CHECKING:
    from bothends.core.limits import By
else:
    By = Any  # programs read a Retry from their settings with msgspec, which refuses a union of a text and a function


DELAY_MAX_S = 7 * 24 * 3600.0
"""The longest delay of any policy and of ``RetryAfter``: seven days."""


@with_mode
@dataclass(frozen=True)
class Retry:
    """Says how often and when to retry.

    The delay after the n-th failed run is ``first_s * factor ** (n - 1)`` seconds, at most ``cap_s``, and shortened at random
    by up to a quarter.

    Args:
        attempts: All runs, the first included: 1 means no retry, None no limit.
        first_s: Seconds before the first retry, 0 or more.
        factor: Growth of the delay, 1 or more.
        cap_s: The longest delay in seconds, at most 604,800 (seven days).
        then: What happens to the key after a dead letter: ``"pass"`` goes on with its later messages, ``"hold"`` lets them
            wait.
        crashes: How often the process may die while it runs this message alone, before the message is dead. None: no limit.
        permanent: Exceptions for which a retry cannot help, besides ``Permanent``.
        transient: Exceptions that are retried although ``permanent`` names a class above them.
        unavailable: Exceptions that mean that another system is down, besides ``Unavailable``. They use no attempt. If
            ``permanent`` or ``transient`` names a nearer class of the error, that decides.
        patience_s: Seconds for which a message may find a system unavailable before its failures use attempts.
        by: A field of the event, or a function of it, that tells which host a message calls, such as ``"tenant_id"``. An outage
            then holds back only the messages with the same value. The default is the ``by`` of the handler's limit.
        mode: Deprecated, and without effect.

    Raises:
        ValueError: For numbers out of range, for a wrong ``by``, and for an entry of ``unavailable`` that is no class of
            exceptions or is in another list too.
    """

    attempts: int | None = 5
    _: KW_ONLY
    first_s: float = 1.0
    factor: float = 2.0
    cap_s: float = 300.0
    then: Literal["pass", "hold"] = "pass"
    crashes: int | None = 2
    permanent: Sequence[type[Exception]] = ()
    transient: Sequence[type[Exception]] = ()
    unavailable: Sequence[type[Exception]] = ()
    patience_s: float = 86_400.0
    by: By | None = None
    mode: Literal["park", "block", "topic"] = field(default=NOT_GIVEN, repr=False, compare=False)

    def __post_init__(self) -> None:
        if self.attempts is not None and (isinstance(self.attempts, bool) or self.attempts < 1):
            raise ValueError(f"attempts counts runs in all: at least 1, or None (without end), not {self.attempts!r}")
        if self.crashes is not None and self.crashes < 1:
            raise ValueError(f"crashes must be at least 1 (or None: without end), not {self.crashes!r}")
        if not (0 <= self.first_s and 1 <= self.factor and 0 <= self.cap_s <= DELAY_MAX_S):
            raise ValueError(f"first_s >= 0, factor >= 1 and 0 <= cap_s <= {DELAY_MAX_S:.0f} are required")
        if not self.patience_s >= 0:
            raise ValueError(f"patience_s is a number of seconds, 0 or more, not {self.patience_s!r}")
        if (mistake := find_mistake_in_by(self.by)) is not None:
            raise ValueError(mistake)
        if self.then not in ("pass", "hold"):
            raise ValueError(f"then is 'pass' or 'hold', not {self.then!r}")
        object.__setattr__(self, "permanent", tuple(self.permanent))
        object.__setattr__(self, "transient", tuple(self.transient))
        object.__setattr__(self, "unavailable", tuple(self.unavailable))
        for error_class in self.unavailable:
            if not _is_class_of_exceptions(error_class):
                raise ValueError(f"unavailable takes classes of exceptions, such as [ConnectionError], not {error_class!r}")
            if error_class in (*self.permanent, *self.transient):
                raise ValueError(f"{error_class.__name__} is in unavailable, and in permanent or transient: name it only once")

    def delay_s(self, failures: int, jitter: float) -> float:
        """Returns the seconds to wait after ``failures`` failed runs (1 or more). ``jitter`` is a random number
        in [0, 1)."""
        return Backoff(self.first_s, self.cap_s, self.factor).after(failures, jitter)

    def exhausted(self, failures: int) -> bool:
        """Returns whether no retry is left after ``failures`` failed runs."""
        return self.attempts is not None and failures >= self.attempts


def _is_class_of_exceptions(value: object) -> bool:
    return isinstance(value, type) and issubclass(value, Exception)
