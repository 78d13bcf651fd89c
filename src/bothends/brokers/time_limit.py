"""Keeps a poll short when the broker is slow or silent.

While a poll hangs, the worker acknowledges nothing, replaces no stuck handler and cannot stop. So subscriptions poll inside
``poll_limit``, adapters wait ``time_left`` for each answer, and a poll that is overdue starts on no other partition
(``may_begin``).

Work that has begun is finished, as long as the broker answers. A request's timeout is never cut down to the rest of the poll's
time: the timeout would close the connection, and the next poll would have even more to do in the same time. The requests share
one limit only once the worker is stopping, when no poll will follow.
"""

import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

POLL_S = 3.0
"""Seconds for which a poll waits for one answer at most."""
_BEGIN_S = 0.5
"""Seconds after its own timeout during which a poll may still start on another partition. The next poll continues there."""
_LEAST_S = 0.01
"""The smallest timeout. Clients take 0 to mean either no limit or no wait at all."""
_ends_at: ContextVar[float] = ContextVar("bothends_poll_ends_at", default=math.inf)
_is_stopping: ContextVar[Callable[[], bool]] = ContextVar("bothends_poll_is_stopping", default=lambda: False)


@contextmanager
def stopping_when(is_stopping: Callable[[], bool]) -> Iterator[None]:
    """Lets this thread's polls end soon after ``is_stopping`` has become true."""
    before = _is_stopping.set(is_stopping)
    try:
        yield
    finally:
        _is_stopping.reset(before)


@contextmanager
def poll_limit(timeout_s: float) -> Iterator[float]:
    """Marks this thread as polling until the block ends. Yields the time of the monotonic clock when ``timeout_s`` is over."""
    deadline = time.monotonic() + timeout_s
    before = _ends_at.set(deadline)
    try:
        yield deadline
    finally:
        _ends_at.reset(before)


def time_left(most_s: float) -> float:
    """Returns the timeout in seconds for the next broker request: ``most_s``, but at most ``POLL_S`` within a poll."""
    if _is_stopping.get()():
        most_s = min(most_s, _ends_at.get() + POLL_S - time.monotonic())
    return max(_LEAST_S, min(most_s, POLL_S) if is_polling() else most_s)


def is_polling() -> bool:
    return _ends_at.get() < math.inf


def may_begin() -> bool:
    """Returns whether the current poll still has time to start on another partition. Outside a poll it returns True."""
    return time.monotonic() < _ends_at.get() + _BEGIN_S
