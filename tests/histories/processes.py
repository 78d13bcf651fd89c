"""Starts and stops what `bothends relay` and `bothends work` run in a child process, here on threads of this one."""

import asyncio
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from unittest.mock import patch

from bothends.base.system import executors
from bothends.runtime.assembly import RelayAndWorkerBuilder
from bothends.service.application import load
from tests.histories.application import MODULE

_STOP_S = 600.0


class Process:
    """Returns once its relay or all its workers are ready, or have stopped. Raises ConfigError if it cannot be assembled."""

    def __init__(self, pace, role, services, *, member=0, adopt=False):
        self._running = []
        for service in services:
            task = {"role": role, "service": service, "member": member, "adopt": adopt, "stop_timeout_s": _STOP_S}
            context, threads = _complete(self._assemble(task))
            self._running.append((context, threads))
            threads.start()
            pace.until(threads.is_ready)

    async def _assemble(self, task):
        context = RelayAndWorkerBuilder(load(MODULE), asyncio.Event()).threads(task)
        return context, await context.__aenter__()

    @property
    def errors(self):
        """Why its relay or some of its workers have stopped, by their names."""
        return {one.name: one.error for _, threads in self._running for one in threads.components if one.error is not None}

    def stop(self):
        for context, threads in self._running:
            assert threads.stop(_STOP_S), "a process does not stop"
            _complete(context.__aexit__(None, None, None))


def _complete(coroutine):
    with closing(asyncio.new_event_loop()) as loop, patch.object(executors, "ThreadPoolExecutor", _AtOnce):
        return loop.run_until_complete(coroutine)


class _AtOnce(ThreadPoolExecutor):
    """An event loop would wait in vain for a simulated thread."""

    def submit(self, function, /, *arguments):
        future, loop = Future(), asyncio.get_running_loop()
        asyncio._set_running_loop(None)  # as on a real thread: Django refuses database calls where a loop runs
        try:
            future.set_result(function(*arguments))
        finally:
            asyncio._set_running_loop(loop)
        return future
