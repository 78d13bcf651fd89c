"""Defines how often and when a failed message is retried, and whether later messages of its key wait after a dead letter."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass, replace
from typing import TYPE_CHECKING, Any, Literal

from bothends.core.backoff import Backoff
from bothends.core.limits import find_mistake_in_by

if TYPE_CHECKING:
    from bothends.core.limits import By
else:
    By = Any  # programs read a Retry from their settings with msgspec, which refuses a union of a text and a function


DELAY_MAX_S = 7 * 24 * 3600.0
"""The longest delay of any policy and of ``RetryAfter``: seven days."""
CONSUMER_ATTEMPTS = 12
"""The default attempts of a consumer. With the default delays they take about 16 minutes, which outlasts a short outage."""
FEW_ATTEMPTS = 5
"""The default attempts of sagas, jobs, Django tasks and ``bothends check``. With the default delays they take 15 seconds."""
PUBLISH_ATTEMPTS = 10
"""The default attempts for an event that the broker refuses."""

AfterDeadLetter = Literal["default", "pass", "hold"]


@dataclass(frozen=True)
class Retry:
    """A retry policy, which defines how often and when a failed message is retried.

    The delay after the n-th failed attempt is ``first_s * factor ** (n - 1)`` seconds, capped at ``cap_s``, and randomly
    shortened by up to a quarter.

    Args:
        attempts: The total number of attempts, including the first. 1 means no retry, and None means no limit. The default is
            12 for a consumer, 10 for ``Service(publish=...)``, and 5 for sagas, jobs and Django tasks.
        first_s: The number of seconds before the first retry, 0 or more.
        factor: The factor by which the delay grows, 1 or more.
        cap_s: The longest delay in seconds, at most 604,800 (seven days).
        then: What happens to later messages with the same key after a message becomes a dead letter. With ``"pass"`` they are
            handled, and with ``"hold"`` they wait. By default they wait, unless the handler raised a permanent error, or the
            failure was sent to a saga or to the caller of ``ask``. Sagas, jobs, and consumers with ``gap="pass"`` or
            ``ordered=False`` default to ``"pass"``.
        crashes: The number of process crashes after which a message becomes a dead letter. A crash counts only if the process
            was handling no other message. A worker that stops responding, and loses the message to another worker, counts as
            crashed. None means no limit.
        permanent: Exception classes for which a retry cannot help, in addition to ``Permanent``.
        transient: Exception classes that are retried even though one of their base classes is in ``permanent``.
        unavailable: Exception classes that mean that an external system is down, in addition to ``Unavailable``. Such an error
            does not use a retry. If ``permanent`` or ``transient`` lists a more specific class of the error, that list takes
            precedence.
        patience_s: The number of seconds for which a message can wait for an unavailable system before its failures count as
            attempts.
        by: An event field's name such as ``"tenant_id"``, or a function that takes the event, whose value identifies the host
            that a message calls. An outage then delays only the messages with the same value. The default is the ``by`` of the
            handler's limit.

    Raises:
        ValueError: If a number is out of range, if ``by`` is invalid, or if an entry of ``unavailable`` is not an exception
            class or is also in another list.
    """

    attempts: int | Literal["default"] | None = "default"
    _: KW_ONLY
    first_s: float = 1.0
    factor: float = 2.0
    cap_s: float = 300.0
    then: AfterDeadLetter = "default"
    crashes: int | None = 2
    permanent: Sequence[type[Exception]] = ()
    transient: Sequence[type[Exception]] = ()
    unavailable: Sequence[type[Exception]] = ()
    patience_s: float = 86_400.0
    by: By | None = None

    def __post_init__(self) -> None:
        if (attempts := self.attempts_max) is not None and (isinstance(attempts, bool | str) or attempts < 1):
            raise ValueError(
                f"attempts includes the first attempt, and must be at least 1 (or None for no limit), not {self.attempts!r}"
            )
        if self.crashes is not None and self.crashes < 1:
            raise ValueError(f"crashes must be at least 1 (or None for no limit), not {self.crashes!r}")
        if not (0 <= self.first_s and 1 <= self.factor and 0 <= self.cap_s <= DELAY_MAX_S):
            raise ValueError(f"first_s >= 0, factor >= 1 and 0 <= cap_s <= {DELAY_MAX_S:.0f} are required")
        if not self.patience_s >= 0:
            raise ValueError(f"patience_s must be a number of seconds, 0 or more, not {self.patience_s!r}")
        if (mistake := find_mistake_in_by(self.by)) is not None:
            raise ValueError(mistake)
        if self.then not in ("default", "pass", "hold"):
            raise ValueError(f"then must be 'pass', 'hold' or 'default', not {self.then!r}")
        object.__setattr__(self, "permanent", tuple(self.permanent))
        object.__setattr__(self, "transient", tuple(self.transient))
        object.__setattr__(self, "unavailable", tuple(self.unavailable))
        for error_class in self.unavailable:
            if not _is_class_of_exceptions(error_class):
                raise ValueError(f"unavailable takes exception classes, such as [ConnectionError], not {error_class!r}")
            if error_class in (*self.permanent, *self.transient):
                raise ValueError(f"{error_class.__name__} is in unavailable, and in permanent or transient: name it only once")

    @property
    def attempts_max(self) -> int | None:
        """The number of attempts, or None for no limit. A policy that names none has those of a consumer."""
        return CONSUMER_ATTEMPTS if self.attempts == "default" else self.attempts

    def with_defaults(self, attempts: int, then: AfterDeadLetter = "default") -> Retry:
        """Returns this policy with the defaults of the place where it is used, for the options that it does not name."""
        return replace(
            self,
            attempts=attempts if self.attempts == "default" else self.attempts,
            then=then if self.then == "default" else self.then,
        )

    def delay_s(self, failures: int, jitter: float) -> float:
        """Returns the number of seconds to wait after ``failures`` failed attempts (1 or more). ``jitter`` is a random number
        in [0, 1)."""
        return Backoff(self.first_s, self.cap_s, self.factor).after(failures, jitter)

    def exhausted(self, failures: int) -> bool:
        """Returns whether no retry is left after ``failures`` failed runs."""
        return self.attempts_max is not None and failures >= self.attempts_max

    def holds(self, *, is_decided: bool) -> bool:
        """Returns whether a dead letter holds its key. ``is_decided`` says that the application has taken the failure as the
        message's outcome, so that later messages do not depend on a redrive."""
        return not is_decided if self.then == "default" else self.then == "hold"


def _is_class_of_exceptions(value: object) -> bool:
    return isinstance(value, type) and issubclass(value, Exception)


BUILT_IN_RETRY = Retry(FEW_ATTEMPTS, then="pass")
"""The policy of the consumers that bothends declares itself, whose messages are independent of each other."""
