"""Connects a handler thread's runner to ``InFlight`` and to the process's ``Isolation``."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager

from bothends.errors import StoreUnavailable
from bothends.handling.running.permit import Permit
from bothends.handling.transactions.commands import Exclusive, Lapse, Released, Turn
from bothends.handling.transactions.delivery import Delivery
from bothends.stores.guard import Guard
from bothends.stores.rows import EffectKey
from bothends.stores.steps import Steps
from bothends.worker.in_flight import Phase
from bothends.worker.isolation import Isolation
from bothends.worker.shared_state import SharedState
from bothends.worker.work import Work

__all__ = ["ThreadPermit"]

_HALTED_WAIT_S = 0.3
"""Seconds for which a statement is still waited for when the time to stop is over."""


class ThreadPermit(Permit):
    """The permit of the thread in place ``index``. ``meanwhile`` is as in ``Guard``."""

    def __init__(self, shared: SharedState, index: int, meanwhile: Callable[[], bool] | None) -> None:
        self.work = Work(index)
        """The thread's latest work. Only the thread writes this."""
        self._shared, self._monitor, self._config, self._meanwhile = shared, shared.monitor, shared.config, meanwhile
        self._timeout_s = shared.config.consumer.timeout_s
        # Replies are never kept out, since the exclusive run may be waiting for one.
        self._isolation = Isolation() if shared.config.consumer.built_in else shared.isolation

    # The connection

    def connected(self, guard: Guard, driver: object) -> Steps[None]:
        guard.revoked, guard.may_wait, guard.meanwhile = self._is_taken, self._may_wait, self._meanwhile
        session = yield from self._config.store.sessions.open(driver, self._config.lease_s)
        server = yield from self._config.store.sessions.server()
        with self._monitor as in_flight:
            in_flight.connected(self.work.thread, session)
            could_commit = in_flight.may_commit(self.work)
            in_flight.reached(self.work, server)
            if could_commit and not in_flight.may_commit(self.work):
                raise StoreUnavailable("the database has failed over or was restarted, so the messages are read again")

    def disconnected(self) -> None:
        with self._monitor as in_flight:
            if not self.work.taken:  # else the place is another thread's
                in_flight.connected(self.work.thread, None)

    def _is_taken(self) -> bool:
        return self.work.taken

    def _may_wait(self, silent_s: float) -> bool:
        with self._monitor as in_flight:
            return not self.work.taken and silent_s < (
                _HALTED_WAIT_S if in_flight.phase is Phase.HALTED else self._config.silent_s
            )

    # The work

    def unclaimed(self, deliveries: list[Delivery]) -> list[Delivery]:
        """Returns those of the work's messages that need not wait for an earlier run, and gives back the others. If none is
        left, the work has ended."""
        if not self._config.consumer.inbox:
            return deliveries
        with self._monitor as in_flight:
            kept = in_flight.name(self.work, [delivery.name for delivery in deliveries])
        return deliveries if len(kept) == len(deliveries) else [deliveries[index] for index in kept]

    def may_begin(self) -> bool:
        with self._monitor as in_flight:
            return in_flight.may_begin(self.work)

    def begin(self) -> bool:
        return self._monitor.begin(self.work)

    def enter(self, culprits: Sequence[Delivery]) -> bool:
        return self._monitor.enter(self.work, culprits, time.monotonic() + self._timeout_s)

    def leave(self) -> bool:
        return self._monitor.leave(self.work)

    def may_commit(self) -> bool:
        with self._monitor as in_flight:
            return in_flight.may_commit(self.work)

    def refusal(self) -> str | None:
        with self._monitor as in_flight:
            return in_flight.refusal(self.work)

    def must_cancel(self) -> bool:
        with self._monitor as in_flight:
            return in_flight.must_cancel(self.work)

    def calling(self, effect: EffectKey) -> AbstractContextManager[object]:
        self._note_call(self.work, effect, True)
        ending = ExitStack()
        ending.callback(self._note_call, self.work, effect, False)
        return ending

    def _note_call(self, work: Work, effect: EffectKey, on: bool) -> None:
        with self._monitor as in_flight:
            in_flight.calling(work, effect, on)

    # Crash suspects

    @contextmanager
    def sharing(self) -> Iterator[None]:
        """Surrounds the thread's transactions. Waits while a suspect is exclusive. Raises Released."""
        if not self._isolation.enter(self, self.may_commit):
            raise Released("the partition was given up, or the process is stopping")
        try:
            yield
        finally:
            self.stop_sharing()

    def stop_sharing(self) -> None:
        """The poll thread calls this when it abandons the thread."""
        self._isolation.leave(self)

    def exclude(self, wanted: Exclusive) -> Turn:
        return Turn.SHARED if self._config.consumer.built_in else self._isolation.exclude(self, whole=wanted.whole)

    def lapse_later(self, lapse: Lapse) -> None:
        self._isolation.lapse_later(self, self._shared, lapse)

    def share(self) -> None:
        self._isolation.share(self)
