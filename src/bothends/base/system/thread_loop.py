"""Gives each pool thread an event loop that lasts as long as the thread, so that a client's connections stay usable."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from bothends.base.system.thread_end import at_thread_end, is_pool_thread


class _ThreadEventLoop(threading.local):
    runner: asyncio.Runner | None = None


_THREAD = _ThreadEventLoop()


@contextmanager
def thread_event_loop() -> Iterator[asyncio.Runner]:
    """Yields the runner of this thread's event loop. On other threads than pool threads, the loop is closed after the block."""
    if (runner := _THREAD.runner) is None:
        runner = _THREAD.runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        at_thread_end(_close)
    try:
        yield runner
    finally:
        # Closing the loop cancels the asyncio tasks that are left, which would otherwise continue in the next block.
        if not is_pool_thread() or asyncio.all_tasks(runner.get_loop()):
            _close()


def _close() -> None:
    runner, _THREAD.runner = _THREAD.runner, None
    if runner is not None:
        runner.close()
