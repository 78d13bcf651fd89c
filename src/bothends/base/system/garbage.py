"""Pauses the garbage collector, which can otherwise run a finalizer between any two bytecodes.

In ``bothends check``, a finalizer could write to a real file while the file functions bypass their overlay.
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
        if was_enabled := gc.isenabled():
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
