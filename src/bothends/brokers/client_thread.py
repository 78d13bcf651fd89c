"""Runs the calls of a blocking client on threads, each of which opens, uses and closes a client of its own."""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Protocol

from bothends.core.thread_context import empty_context
from bothends.telemetry import logs

_log = logs.get("brokers")


class _ClosableClient(Protocol):
    def close(self) -> None: ...


class ClientThreadPool[C: _ClosableClient]:
    """A thread pool in which each thread has its own broker client. Only one thread at a time may use the pool.

    A thread is started only when all others are busy. The threads are daemons, so that a long poll does not delay the end of
    the process. ``wake`` is called after each call, on the thread that ran it.
    """

    def __init__(self, connect: Callable[[], C], most: int, name: str, wake: Callable[[], None]) -> None:
        self._connect, self._most, self._name, self._wake = connect, most, name, wake
        self._calls: queue.SimpleQueue[tuple[Callable[[C], Any], Future[Any]] | None] = queue.SimpleQueue()
        self._threads: list[threading.Thread] = []
        self._running: list[Future[Any]] = []

    def free(self) -> int:
        """Returns how many more calls could start now without waiting for a thread."""
        self._running = [future for future in self._running if not future.done()]
        return max(0, self._most - len(self._running))

    def submit[T](self, call: Callable[[C], T]) -> Future[T]:
        """Schedules ``call(client)`` on a pool thread. If connecting fails, the future gets that error, and the next call
        connects again."""
        future: Future[T] = Future()
        if self.free() and len(self._running) >= len(self._threads):
            thread = threading.Thread(target=self._run, name=f"bothends-{self._name}", daemon=True, **empty_context())
            self._threads.append(thread)
            thread.start()
        self._running.append(future)
        self._calls.put((call, future))
        return future

    def close(self, timeout_s: float) -> None:
        """Lets the threads end after the calls that were submitted, and waits for at most ``timeout_s``."""
        deadline = time.monotonic() + timeout_s
        threads, self._threads = self._threads, []
        for _ in threads:
            self._calls.put(None)
        for thread in threads:
            thread.join(max(0.0, deadline - time.monotonic()))

    def _run(self) -> None:
        client: C | None = None
        while (work := self._calls.get()) is not None:
            call, future = work
            try:
                client = self._connect() if client is None else client
                future.set_result(call(client))
            except Exception as error:
                future.set_exception(error)
            self._wake()
        try:
            if client is not None:
                client.close()
        except Exception as error:
            _log.debug("connection_not_closed", error=error)
