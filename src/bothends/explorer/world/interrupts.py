"""Ends an exploring process at once on Ctrl-C or SIGTERM, even if a handler blocks."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

_SIGNALS = (signal.SIGINT, signal.SIGTERM)


@contextmanager
def ending_at_once(*cleaners: Callable[[], None]) -> Iterator[None]:
    """Makes Ctrl-C and SIGTERM end the process within the block, after a call of each of ``cleaners``.

    An exception would not be enough: a handler may wait in C code, catch the exception, or have threads that go on. So a
    separate thread waits for the signals, and all others block them.
    """
    over = False

    def wait() -> None:
        signal_number = signal.sigwait(_SIGNALS)
        if not over:
            try:
                for clean in cleaners:
                    clean()
            finally:
                sys.stdout.flush()
                os._exit(128 + signal_number)

    before = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)
    thread = threading.Thread(target=wait, name="bothends-signals", daemon=True)
    thread.start()
    try:
        yield
    finally:
        over = True
        assert thread.ident is not None
        signal.pthread_kill(thread.ident, signal.SIGTERM)
        thread.join()
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
