"""Processes the work of one slot on a thread, for handlers that are no coroutines. The thread ends when it is idle for long."""

from __future__ import annotations

import threading
import time
from abc import ABC, abstractmethod

from bothends.core.thread_context import empty_context
from bothends.handling.running.runner import Runner
from bothends.handling.transactions.commands import Abandoned, Commands
from bothends.stores.steps import drive
from bothends.telemetry import logs
from bothends.worker.connection_borrower import borrows_connections
from bothends.worker.in_flight import Phase
from bothends.worker.shared_state import SharedState
from bothends.worker.slot import Slot, Wait
from bothends.worker.work import TimedOut, Work

__all__ = ["IDLE_S", "HandlerThread", "PoolThread"]

IDLE_S = 30.0
"""Seconds without work after which a thread ends."""
_log = logs.get("worker")


class PoolThread(ABC):
    """A thread of the ``ThreadPool``. It asks ``InFlight`` for work whenever it is woken. With ``connects`` it first opens a
    connection. Its private fields belong to the thread alone."""

    def __init__(self, shared: SharedState, name: str, *, connects: bool) -> None:
        self.error: BaseException | None = None
        """The error that has ended this thread. It writes this, and the poll thread reads it: the worker must then end too, or
        the thread's keys would wait for ever."""
        self.has_retired = False
        """Whether it asks for no more work. It sets this under the in-flight lock."""
        self._shared = shared
        self._in_flight_lock = shared.in_flight_lock
        self._connects_first = connects
        self._woken = threading.Event()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True, **empty_context())

    def start(self) -> None:
        self._thread.start()

    def wake(self) -> None:
        self._woken.set()

    def has_ended(self) -> bool:
        return not self._thread.is_alive()

    def join(self, timeout_s: float) -> bool:
        self._thread.join(timeout_s)
        return self.has_ended()

    def _run(self) -> None:
        try:
            self._run_until_idle()
        except Abandoned:
            _log.debug("abandoned_handler_returned", consumer=self._shared.group)
        except BaseException as error:
            self.error = error

    @abstractmethod
    def _run_until_idle(self) -> None: ...


class HandlerThread(PoolThread):
    """Has slot ``index`` until it is idle, the worker stops, or a handler returns too late. It begins with ``timed_out``, the
    work of the thread that it replaces. It closes its connection when it ends, also if it was abandoned."""

    slot: Slot
    """Is set before the thread asks for work."""

    def __init__(self, shared: SharedState, index: int, timed_out: TimedOut | None = None, *, connects: bool = False) -> None:
        super().__init__(shared, f"bothends-thread-{index}", connects=connects)
        self._index = index
        self._timed_out = timed_out
        self._stays_when_idle = index == 0 and not borrows_connections(shared)
        """Whether it stays when idle, since it has the consumer's last connection, for which the next message would have to
        wait."""

    def _run_until_idle(self) -> None:
        slot = self.slot = Slot(self._shared, self._index, self.wake, time.thread_time)
        try:
            if (timed_out := self._timed_out) is not None:
                self._timed_out = None
                drive(slot.take_over_timed_out_work(timed_out), self._execute_or_wait)
            elif self._connects_first:
                drive(slot.connect(), self._execute_or_wait)
            while (work := self._wait_for_work()) is not None:
                drive(slot.process_work(work), self._execute_or_wait)
        finally:
            slot.runner.close()

    def _wait_for_work(self) -> Work | None:
        """Waits for the next work. Returns None if the thread must end."""
        is_idle = False
        while True:
            self._woken.clear()
            with self._in_flight_lock as in_flight:
                if work := in_flight.hand_out(self._index, self.slot.batch_size, time.monotonic()):
                    return work
                if is_idle or in_flight.phase is not Phase.RUNNING:
                    self.has_retired = True
                    return None
            is_idle = not self._woken.wait(None if self._stays_when_idle else IDLE_S)

    def _execute_or_wait(self, wanted: Commands[None] | Wait) -> None:
        if isinstance(wanted, Wait):
            self._woken.wait(wanted.seconds)
            self._woken.clear()
        else:
            assert isinstance(self.slot.runner, Runner)
            self.slot.runner.drive(wanted)
