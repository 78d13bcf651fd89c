"""Limits the time that all requests of one poll take together.

While a poll hangs, the worker acknowledges nothing, replaces no stuck handler and cannot stop. One request may take
seconds, and a poll can need many. So subscriptions poll inside ``poll_limit``, and adapters wait for each answer ``time_left``.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

__all__ = ["POLL_S", "is_polling", "may_begin", "poll_limit", "time_left"]

POLL_S = 3.0
"""Seconds that a poll may last beyond its own timeout, to end the requests that it has begun."""
_BEGIN_S = 0.5
"""Seconds beyond its own timeout in which a poll still turns to another partition. The next poll goes on there."""
_LEAST_S = 0.01
"""Clients take a timeout of 0 for no limit, or for no wait at all."""
_ends_at: ContextVar[float] = ContextVar("bothends_poll_ends_at", default=math.inf)


@contextmanager
def poll_limit(timeout_s: float) -> Iterator[float]:
    """Limits all requests of this thread until the block ends. Yields the time of the monotonic clock when ``timeout_s`` is
    over."""
    deadline = time.monotonic() + timeout_s
    before = _ends_at.set(deadline + POLL_S)
    try:
        yield deadline
    finally:
        _ends_at.reset(before)


def time_left(most_s: float) -> float:
    """Returns how many seconds to wait for the next answer: ``most_s``, or less near the end of a poll."""
    return max(_LEAST_S, min(most_s, _ends_at.get() - time.monotonic()))


def is_polling() -> bool:
    return _ends_at.get() < math.inf


def may_begin() -> bool:
    """Returns whether a poll has time for another partition."""
    return time.monotonic() < _ends_at.get() - POLL_S + _BEGIN_S
