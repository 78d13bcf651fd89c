"""The reader is one thread that polls for all consumers of a host with a single statement, if the database is the broker.

Nothing on this thread may wait for one consumer. So a worker moves to a thread of its own whenever it must join its group, give
up partitions, handle an error or stop, and returns afterwards. Scheduled jobs use a reader that polls nothing.
"""

import threading
import time
from collections.abc import Callable, Iterable
from typing import Protocol

from bothends.brokers.log.shared_poller import SharedPoller
from bothends.brokers.log.subscription import LogSubscription
from bothends.core.thread_context import empty_context
from bothends.engine.worker.in_flight_lock import CrossWorkerStateLock
from bothends.message import Record

_CHECK_EVERY_S = 0.1
_ROUND_EVERY = 5
"""At every fifth check, all workers acknowledge and poll, even if they have not asked for a poll."""


class SharedPollWorkerProtocol(Protocol):
    """The interface of a worker for which the shared poll thread polls."""

    needs_poll: bool
    on_wake: Callable[[], None] | None

    def fail(self, error: BaseException) -> None: ...

    def request_poll(self) -> None:
        """Sets ``needs_poll``, and calls ``on_wake``."""

    def may_stay_with_reader(self) -> bool: ...

    def prepare_poll(self) -> int:
        """Acknowledges, pauses and resumes. Returns how many records the poll may fetch."""

    def take_records(self, records: list[Record]) -> None: ...


class SharedPollThread:
    """Polls the broker for several workers on one thread. The thread runs as long as it has any worker."""

    def __init__(self, lock: CrossWorkerStateLock, poller: SharedPoller | None) -> None:
        self._lock = lock
        self._poller = poller
        self._members: dict[SharedPollWorkerProtocol, tuple[LogSubscription | None, Callable[[], None]]] = {}
        """The subscription and the ``resume`` callback of each worker. The dict is replaced under the lock and never changed,
        so the thread reads it without the lock."""
        self._is_running = False
        self._woken = threading.Event()

    def add(self, member: SharedPollWorkerProtocol, subscription: LogSubscription | None, resume: Callable[[], None]) -> None:
        """Polls for a worker until that worker needs a thread of its own, and then calls ``resume``."""
        member.on_wake = self._wake
        if self._poller is not None and subscription is not None:
            self._poller.watch(subscription, member.request_poll)
        with self._lock:
            self._members = self._members | {member: (subscription, resume)}
            was_running, self._is_running = self._is_running, True
        if not was_running:
            threading.Thread(target=self._run, name="bothends-reader", daemon=True, **empty_context()).start()
        member.request_poll()

    def _wake(self) -> None:
        if not self._woken.is_set():
            self._woken.set()

    def _run(self) -> None:
        check_at_s, checks = 0.0, 0
        # The first test needs no lock. The second decides under the lock that the thread ends, so a concurrent ``add`` either
        # is seen here or starts a new thread.
        while self._members or self._has_members():
            is_woken = self._woken.wait(max(0.0, check_at_s - time.monotonic()))
            # Clear the event before reading ``needs_poll`` below. A request that arrives in between then wakes the next
            # iteration instead of being lost.
            self._woken.clear()
            is_round = False
            if not is_woken or time.monotonic() >= check_at_s:
                check_at_s, checks = time.monotonic() + _CHECK_EVERY_S, checks + 1
                is_round = not checks % _ROUND_EVERY
                self._release([member for member in self._members if not member.may_stay_with_reader()])
            if due := [member for member in self._members if is_round or member.needs_poll]:
                try:
                    self._poll(due)
                except Exception as error:
                    # The workers share one statement, so all that took part fail, and return to their own threads to raise the
                    # error.
                    for member in due:
                        member.fail(error)
                    self._release(due)

    def _has_members(self) -> bool:
        with self._lock:
            self._is_running = bool(self._members)
            return self._is_running

    def _poll(self, due: list[SharedPollWorkerProtocol]) -> None:
        subscriptions = {member: self._members[member][0] for member in due}
        limits = {member: member.prepare_poll() for member in due}
        wanted = {subscription: limits[member] for member, subscription in subscriptions.items() if subscription is not None}
        records = {} if self._poller is None else self._poller.poll(wanted)
        for member, subscription in subscriptions.items():
            member.take_records([] if subscription is None else records.get(subscription, []))

    def _release(self, members: Iterable[SharedPollWorkerProtocol]) -> None:
        for member in members:
            subscription, resume = self._members[member]
            with self._lock:
                self._members = {other: value for other, value in self._members.items() if other is not member}
            if self._poller is not None and subscription is not None:
                self._poller.watch(subscription, None)
            member.on_wake = None
            resume()
