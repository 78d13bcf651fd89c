"""Lets a thread do a periodic duty, such as renewing a lease, while it waits for a server that does not answer."""

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from contextvars import ContextVar

_STEP_S = 0.25
_duty: ContextVar[Callable[[], None] | None] = ContextVar("bothends_duty", default=None)


@contextmanager
def while_waiting(duty: Callable[[], None]) -> Iterator[None]:
    """Makes this thread call ``duty`` four times a second while it waits in a function of this module. ``duty`` must not raise,
    because the waiting code would take the error for its own."""
    before = _duty.set(duty)
    try:
        yield
    finally:
        _duty.reset(before)


def wait_with_duty(wait_for: Callable[[float], object], timeout_s: float) -> bool:
    """Returns whether ``wait_for``, which takes a timeout in seconds, has returned a true value within ``timeout_s``."""
    if (duty := _duty.get()) is not None:
        deadline = time.monotonic() + timeout_s
        while (timeout_s := deadline - time.monotonic()) > _STEP_S:
            if wait_for(_STEP_S):
                return True
            duty()
    return bool(wait_for(max(0.0, timeout_s)))


class LockWithDuty:
    """A reentrant lock for ``with`` blocks whose owner may be waiting for a server."""

    def __init__(self) -> None:
        self._lock = threading.RLock()

    def __enter__(self) -> None:
        if (duty := _duty.get()) is None:
            self._lock.acquire()
            return
        while not self._lock.acquire(timeout=_STEP_S):
            duty()

    def __exit__(self, *_: object) -> None:
        self._lock.release()


def call_with_duty[T](function: Callable[[], T]) -> T:
    """Calls a blocking function that has its own time limit. If this thread has a duty, the function runs in another thread."""
    if (duty := _duty.get()) is None:
        return function()
    with ThreadPoolExecutor(1, thread_name_prefix="bothends-call") as executor:
        called = executor.submit(function)
        while not wait([called], _STEP_S).done:
            duty()
    return called.result()
