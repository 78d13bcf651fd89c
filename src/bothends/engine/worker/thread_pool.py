"""The pool of one consumer's handler threads. A thread never serves two consumers, so thread-local state, such as a selected
tenant, cannot pass between them.

The pool has neither a size limit nor a queue. Work waits for a connection before it gets a thread, so there is one thread for
each borrowed connection, and one for each handler that waits without a connection. A fixed size would deadlock once all threads
wait in ``ask``.
"""

import itertools
import threading
from collections.abc import Callable
from contextvars import copy_context
from functools import partial

from bothends.base.system.thread_end import begin_thread, end_thread
from bothends.core.thread_context import empty_context
from bothends.engine.worker.in_flight_lock import CrossWorkerStateLock

IDLE_S = 30.0
"""Seconds without work after which a thread ends."""
_numbers = itertools.count()

type Job = Callable[[], Callable[[], None] | None]
"""A function for a pool thread. It returns a final step, which is called under the lock when the thread already counts as idle,
so that the same thread gets the work that this step makes ready. A job that returns None ends its thread. A job must not
raise."""


class _PoolThreadState:
    """The state of one pool thread: its current job, and the event that wakes it."""

    def __init__(self, job: Job) -> None:
        self.job: Job | None = job
        self.woken = threading.Event()


class HandlerThreadPool:
    """An unbounded pool of threads that run handlers. All methods must be called under the host's lock. With ``keeps_threads``,
    idle threads do not time out until the pool is closed."""

    def __init__(self, lock: CrossWorkerStateLock, *, keeps_threads: bool = False) -> None:
        self._lock = lock
        self._keeps_threads = keeps_threads
        self._is_closed = False
        self._idle: list[_PoolThreadState] = []
        """The idle threads. The last one gets the next job, so that the others can time out."""
        self._context = copy_context()
        """The context that new threads inherit, such as Sentry's scopes. It must not be the context of the handler run that
        happens to start them."""

    def submit(self, job: Job, on_failure: Callable[[RuntimeError], None]) -> None:
        """Gives the job to a thread at once. Calls ``on_failure``, without the lock, if none can be started."""
        if self._idle:
            thread = self._idle.pop()
            thread.job = job
            self._lock.afterwards.append(thread.woken.set)
        else:
            self._lock.afterwards.append(partial(self._start_thread, job, on_failure))

    def close(self) -> None:
        """Ends the idle threads. The other threads end after their job, as do the threads of later jobs."""
        self._is_closed = True
        self._lock.afterwards += [thread.woken.set for thread in self._idle]
        self._idle.clear()

    def _start_thread(self, job: Job, on_failure: Callable[[RuntimeError], None]) -> None:
        name = f"bothends-thread-{next(_numbers)}"
        thread = threading.Thread(target=self._run, args=(_PoolThreadState(job),), name=name, daemon=True, **empty_context())
        try:
            self._context.copy().run(thread.start)
        except RuntimeError as error:
            on_failure(error)

    def _run(self, thread: _PoolThreadState) -> None:
        begin_thread()
        try:
            while thread.job is not None and (last_step := thread.job()) is not None:
                with self._lock:
                    thread.job = None
                    self._idle.append(thread)
                    last_step()
                idle_s = None if self._keeps_threads else IDLE_S
                if not thread.woken.wait(0.0 if self._is_closed else idle_s):
                    with self._lock:
                        if thread in self._idle:
                            self._idle.remove(thread)
                            return
                    thread.woken.wait()  # a job was assigned just as the wait timed out
                thread.woken.clear()
        finally:
            end_thread()


def create_single_use_pool(lock: CrossWorkerStateLock) -> HandlerThreadPool:
    """Returns a pool whose threads do not wait for further jobs."""
    pool = HandlerThreadPool(lock)
    pool._is_closed = True
    return pool
