"""Pauses the garbage collector, which can otherwise run a finalizer at any allocation.

While file functions bypass the overlay, a finalizer could write to a real file. While the stack of another thread is read, a
finalizer could let that thread leave the frame being read, which crashes Python 3.11.
"""

import gc
import threading
from collections.abc import Iterator
from contextlib import contextmanager


class _GcDisableDepth:
    """Counts the nested pauses of the garbage collector, which all threads share."""

    lock = threading.RLock()
    count = 0
    was_enabled = False


_PAUSES = _GcDisableDepth()


@contextmanager
def pausing_collector() -> Iterator[None]:
    """Disables the garbage collector within the block. Blocks may be nested, and may overlap in several threads."""
    with _PAUSES.lock:
        was_enabled = gc.isenabled()
        gc.disable()
        _PAUSES.was_enabled = was_enabled or (_PAUSES.count > 0 and _PAUSES.was_enabled)
        _PAUSES.count += 1
    try:
        yield
    finally:
        with _PAUSES.lock:
            _PAUSES.count -= 1
            if _PAUSES.was_enabled and not _PAUSES.count:
                gc.enable()
