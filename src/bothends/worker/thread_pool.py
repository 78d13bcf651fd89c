"""The handler threads, which all consumers of a host share.

The pool has neither a size nor a queue. Work waits for a connection before it gets a thread, so there is one thread for each
loan, and one for each handler that waits without a loan. A fixed size would deadlock once all threads wait in ``ask``.
"""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from typing import TypeAlias

from bothends.core.thread_context import empty_context
from bothends.system.thread_end import end_thread
from bothends.worker.in_flight_lock import HostLock

__all__ = ["IDLE_S", "Job", "ThreadPool"]

IDLE_S = 30.0
"""Seconds without work after which a thread ends."""
_numbers = itertools.count()

Job: TypeAlias = Callable[[], Callable[[], None] | None]
"""Returns its last step, which is made under the lock when the thread already counts as idle. So the thread itself gets the
work that this step makes possible. A job that returns None ends its thread. It must not raise."""


class _Thread:
    def __init__(self, job: Job) -> None:
        self.job: Job | None = job
        self.woken = threading.Event()


class ThreadPool:
    """All methods must be called under the host's lock. With ``keeps_threads`` an idle thread stays while a worker does."""

    def __init__(self, lock: HostLock, *, keeps_threads: bool = False) -> None:
        self._lock = lock
        self._keeps_threads = keeps_threads
        self._worker_count = 0
        self._idle: list[_Thread] = []
        """The last one gets the next job, so that the others can end."""
        self._context = copy_context()
        """What threads inherit, such as Sentry's scopes. It must not be that of the handler's run which starts them."""

    def submit(self, job: Job, on_failure: Callable[[RuntimeError], None]) -> None:
        """Gives the job to a thread at once. Calls ``on_failure``, without the lock, if none can be started."""
        if self._idle:
            thread = self._idle.pop()
            thread.job = job
            self._lock.afterwards.append(thread.woken.set)
        else:
            self._lock.afterwards.append(partial(self._start_thread, job, on_failure))

    def count_workers(self, change: int) -> None:
        """Notes that a worker has come (1) or gone (-1). Without any, no thread stays idle."""
        self._worker_count += change
        if not self._worker_count:
            self._lock.afterwards += [thread.woken.set for thread in self._idle]
            self._idle.clear()

    def _start_thread(self, job: Job, on_failure: Callable[[RuntimeError], None]) -> None:
        name = f"bothends-thread-{next(_numbers)}"
        thread = threading.Thread(target=self._run, args=(_Thread(job),), name=name, daemon=True, **empty_context())
        try:
            self._context.copy().run(thread.start)
        except RuntimeError as error:
            on_failure(error)

    def _run(self, thread: _Thread) -> None:
        try:
            while thread.job is not None and (last_step := thread.job()) is not None:
                with self._lock:
                    thread.job = None
                    self._idle.append(thread)
                    last_step()
                idle_s = None if self._keeps_threads else IDLE_S
                if not thread.woken.wait(idle_s if self._worker_count else 0.0):
                    with self._lock:
                        if thread in self._idle:
                            self._idle.remove(thread)
                            return
                    thread.woken.wait()  # a job has come at the last moment
                thread.woken.clear()
        finally:
            end_thread()
