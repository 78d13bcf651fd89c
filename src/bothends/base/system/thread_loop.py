"""Gives each pool thread an event loop that lasts as long as the thread, so that a client's connections stay usable."""

import asyncio
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from bothends.base.system.thread_end import at_thread_end, is_pool_thread

_OTHER_LOOP = re.compile("Event loop is closed|a different (event )?loop")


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


def explain_other_loop(error: RuntimeError, advice: str) -> None:
    """Raises a RuntimeError that adds ``advice``, if ``error`` says that an object was used on a second event loop."""
    if type(error) is RuntimeError and _OTHER_LOOP.search(str(error)):
        raise RuntimeError(f"{error}: {advice}") from error


def _close() -> None:
    runner, _THREAD.runner = _THREAD.runner, None
    if runner is not None:
        runner.close()
