"""Runs the pulse (``heartbeat.py``) and the chores (``maintenance_thread.py``) for the workers of one process that use the
same store."""

from __future__ import annotations

import threading
import time

from bothends.stores import Store
from bothends.worker.host_state import HostState
from bothends.worker.maintenance import Maintenance
from bothends.worker.maintenance_thread import Chores

__all__ = ["Host"]

_LEAVE_S, _LEAVE_EACH_S = 1.0, 0.05
"""Seconds for which a worker waits for its last report, and more for each other worker, since they take turns."""


class Host(HostState):
    """One for each process and store. Its threads run while a worker does. Any thread may use it."""

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self._lock = threading.Lock()
        self._chores: Chores | None = None

    def admit(self, member: Maintenance) -> None:
        with self._lock:
            if self._chores is None or not self._chores.add(member):
                self._chores = Chores(self, member)
                self._chores.start()
        self.woken.set()

    def dismiss(self, member: Maintenance, timeout_s: float | None = None) -> bool:
        """Has the worker's last report written, and ends the threads with the last worker. Must be called after its handler
        threads have ended, since their leases are renewed until then. Returns whether all of that is done in time."""
        chores = self._chores
        assert chores is not None
        until_s = time.monotonic() + (timeout_s or _LEAVE_S + _LEAVE_EACH_S * (len(chores) - 1))
        member.leaves = True
        self.woken.set()
        if member.left.wait(until_s - time.monotonic()) and not len(chores):
            chores.thread.join(max(0.0, until_s - time.monotonic()))
            return not chores.thread.is_alive()
        return member.left.is_set()
