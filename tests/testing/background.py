"""A library's background thread, such as an exporter of metrics has: it runs no line of the user's."""

from __future__ import annotations

import operator
import queue
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from logging.handlers import SocketHandler

from tests.waiting import HANG_S


def connecting(port: int) -> Callable[[], None]:
    """A library's function that connects to this port, and ignores errors."""
    return SocketHandler("127.0.0.1", port).createSocket


@contextmanager
def library_thread() -> Iterator[Callable[..., None]]:
    """Yields a function that makes the thread do these jobs now, and returns when they are done."""
    jobs: queue.SimpleQueue[Callable[[], object] | None] = queue.SimpleQueue()

    def now(*given: Callable[[], object]) -> None:
        done = threading.Lock()  # an exploration would simulate the wait for an event
        done.acquire()
        for job in (*given, done.release):
            jobs.put(job)
        assert done.acquire(timeout=HANG_S)

    thread = threading.Thread(target=deque, args=(map(operator.call, iter(jobs.get, None)), 0))
    thread.start()
    try:
        yield now
    finally:
        jobs.put(None)
        thread.join(HANG_S)
        assert not thread.is_alive()
