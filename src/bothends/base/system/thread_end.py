"""Cleans up what belongs to a pool thread when that thread ends."""

import threading
from collections.abc import Callable

_clean_ups = threading.local()


def begin_thread() -> None:
    """Records that the current thread will call ``end_thread``."""
    _clean_ups.is_pool_thread = True


def is_pool_thread() -> bool:
    return hasattr(_clean_ups, "is_pool_thread")


def at_thread_end(clean_up: Callable[[], object]) -> None:
    """Registers a function for ``end_thread`` to call on the current thread. It is called once, however often it is
    registered."""
    vars(_clean_ups).setdefault("functions", set()).add(clean_up)


def end_thread() -> None:
    for clean_up in vars(_clean_ups).pop("functions", ()):
        clean_up()
