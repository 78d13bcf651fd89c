"""The *host*: what the workers of one process share if they use the same store. It starts and ends their heartbeat thread
(``heartbeat.py``) and their maintenance thread (``maintenance_thread.py``)."""

import time

from bothends.brokers.log.shared_poller import SharedPoller
from bothends.engine.worker.host_state import SharedWorkerResources
from bothends.engine.worker.maintenance import ConsumerMaintenance
from bothends.engine.worker.maintenance_thread import MaintenanceThread
from bothends.engine.worker.reader import SharedPollThread
from bothends.stores import Store

_LEAVE_S, _LEAVE_EACH_S = 1.0, 0.05
"""Seconds that a stopping worker waits for its last report to be written, and the extra seconds for each other worker, because
they take turns."""


class WorkerHost(SharedWorkerResources):
    """The threads and connections that all workers of one process share if they use the same store. The threads run as long as
    any worker does. Any thread may use it."""

    def __init__(self, store: Store) -> None:
        super().__init__(store)
        self._maintenance_thread: MaintenanceThread | None = None
        self._readers: dict[SharedPoller | None, SharedPollThread] = {}

    def get_reader(self, poller: SharedPoller | None) -> SharedPollThread:
        return self._readers.setdefault(poller, SharedPollThread(self.lock, poller))

    def add_worker(self, member: ConsumerMaintenance) -> None:
        with self.lock:
            if self._maintenance_thread is None or not self._maintenance_thread.add_member(member):
                self._maintenance_thread = MaintenanceThread(self, member)
                self._maintenance_thread.start()
        self.woken.set()

    def remove_worker(self, member: ConsumerMaintenance, timeout_s: float | None = None) -> bool:
        """Removes a worker from the host: has its last report written, and ends the shared threads if it was the last worker.
        Returns whether that finished in time. Must be called after the worker's handler threads have ended, because their
        leases are renewed until then."""
        maintenance_thread = self._maintenance_thread
        assert maintenance_thread is not None
        until_s = time.monotonic() + (timeout_s or _LEAVE_S + _LEAVE_EACH_S * (len(maintenance_thread.members) - 1))
        member.is_leaving = True
        self.woken.set()
        if member.has_left.wait(until_s - time.monotonic()) and not maintenance_thread.members:
            maintenance_thread.thread.join(max(0.0, until_s - time.monotonic()))
            return not maintenance_thread.thread.is_alive()
        return member.has_left.is_set()
