"""Connects a handler thread's runner to ``InFlight`` and to the process's ``Isolation``."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager

from bothends.errors import StoreUnavailable
from bothends.handling.running.permit import Permit
from bothends.handling.transactions.commands import Exclusive, Lapse, Released, Turn
from bothends.handling.transactions.delivery import Delivery
from bothends.stores.common.sessions import Session
from bothends.stores.guard import Guard
from bothends.stores.rows import EffectKey
from bothends.stores.steps import Steps
from bothends.system import deadline
from bothends.worker.in_flight import Phase
from bothends.worker.shared_state import SharedState
from bothends.worker.suspect_isolation import Isolation
from bothends.worker.work import Work

__all__ = ["ThreadPermit"]

_LOOK_S = 0.5
_HALTED_WAIT_S = 0.3
"""Seconds for which a statement or a connection is still waited for when the time to stop is over."""


class ThreadPermit(Permit):
    """The permit of the thread in place ``index``. ``meanwhile`` is as in ``Guard``."""

    def __init__(self, shared: SharedState, index: int, meanwhile: Callable[[], bool] | None) -> None:
        self.work = Work(index)
        """The thread's latest work. Only the thread writes this."""
        self.session: Session | None = None
        self.server = ""
        """Those of the connection that the runner has opened last."""
        self._shared = shared
        self._monitor = shared.monitor
        self._config = shared.config
        self._meanwhile = meanwhile
        self._is_entered = False
        # Replies are never kept out, since the exclusive run may be waiting for one.
        self._isolation = Isolation() if shared.config.consumer.built_in else shared.isolation

    # The connection

    def connected(self, guard: Guard, driver: object) -> Steps[None]:
        self._watch(guard)
        self.session = yield from self._config.store.sessions.open(driver, self._config.lease_s)
        self.server = yield from self._config.store.sessions.server()
        self.borrowed(guard, self.session, self.server)

    def borrowed(self, guard: Guard, session: Session | None, server: str) -> None:
        """Notes that the runner has this connection now. Raises StoreUnavailable if it must not use it."""
        self._watch(guard)
        with self._monitor as in_flight:
            if self.work.taken:  # the place is another thread's
                raise StoreUnavailable("the connection was given up")
            in_flight.connected(self.work.thread, session)
            could_commit = in_flight.may_commit(self.work)
            in_flight.reached(self.work, server, self._shared.host.lender.first_server)
            if self.work.effects:  # the outcome of a call is stored in any case
                return
            if self._is_entered and self.work.void is not None:  # its next call would be out of order
                raise StoreUnavailable(self.work.void)
            if could_commit and not in_flight.may_commit(self.work):
                raise StoreUnavailable("the database has failed over or was restarted, so the messages are read again")

    def returned(self) -> bool:
        """Notes that the runner has no connection any more. Returns False if a timeout was first: its session is ended then,
        so the connection must not be lent again."""
        with self._monitor as in_flight:
            if not self.work.taken:  # else the place is another thread's
                in_flight.connected(self.work.thread, None)
            return not self.work.taken

    def disconnected(self) -> None:
        self.returned()

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Surrounds the time until the runner has a connection."""
        work = self.work
        since_s = time.monotonic()
        with self._monitor as in_flight:
            in_flight.wait_for_connection(work, since_s)
        try:
            yield
        finally:
            with self._monitor as in_flight:
                in_flight.got_connection(work, time.monotonic())
            if self._is_entered:
                deadline.postpone(work, time.monotonic() - since_s)

    def patience_s(self, waited_s: float) -> float:
        """Returns for how long the runner may wait for a connection before it asks again. Raises Released or
        StoreUnavailable if it must not."""
        with self._monitor as in_flight:
            is_halted = in_flight.phase is Phase.HALTED
            if self.work.taken or (is_halted and (waited_s >= _HALTED_WAIT_S or self._has_only_its_marker())):
                raise StoreUnavailable("the connection was given up")
            if in_flight.is_in_vain(self.work):
                raise Released("the partition was given up, or the process is stopping")
        return _HALTED_WAIT_S if is_halted else _LOOK_S

    def _has_only_its_marker(self) -> bool:
        """Returns whether a halted run could do no more with a connection than delete its start marker. The worker's last
        round voids all that are left with one statement."""
        work = self.work
        return self._config.consumer.is_async and work.begun and work.lease is None and not work.effects

    def _watch(self, guard: Guard) -> None:
        guard.revoked, guard.may_wait, guard.work_while_waiting = self._is_taken, self._may_wait, self._meanwhile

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
        with self._monitor as in_flight:
            kept = in_flight.name(self.work, [one.name for one in deliveries], has_inbox=self._config.consumer.inbox)
        return deliveries if len(kept) == len(deliveries) else [deliveries[index] for index in kept]

    def may_begin(self) -> bool:
        with self._monitor as in_flight:
            return in_flight.may_begin(self.work)

    def begin(self) -> bool:
        return self._monitor.begin(self.work)

    def enter(self, culprits: Sequence[Delivery]) -> bool:
        due_s = time.monotonic() + self._config.timeout_of(culprits[0].handler if culprits else None)  # a coroutine has none
        self._is_entered = self._monitor.enter(self.work, culprits, due_s)
        if self._is_entered:
            deadline.enter(self.work, due_s)
        return self._is_entered

    def leave(self) -> bool:
        self._is_entered = False
        deadline.leave(self.work)
        return self._monitor.leave(self.work)

    def left_s(self) -> float:
        return deadline.left_s(self.work)

    def may_commit(self) -> bool:
        with self._monitor as in_flight:
            return in_flight.may_commit(self.work)

    def refusal(self) -> str | None:
        with self._monitor as in_flight:
            return in_flight.refusal(self.work)

    def void(self) -> str | None:
        with self._monitor:
            return self.work.void

    def calling(self, effect: EffectKey) -> AbstractContextManager[object]:
        self._note_call(self.work, effect, True)
        ending = ExitStack()
        ending.callback(self._note_call, self.work, effect, False)
        return ending

    def _note_call(self, work: Work, effect: EffectKey, on: bool) -> None:
        with self._monitor as in_flight:
            in_flight.calling(work, effect, on)

    # Crash suspects

    def start_sharing(self, wake: Callable[[], object]) -> bool:
        """Is like ``Isolation.enter``, and must precede the place's transactions."""
        return self._isolation.enter(self, wake)

    def stop_sharing(self) -> None:
        """The poll thread calls this too, when it abandons the thread."""
        self._isolation.leave(self)

    def exclude(self, wanted: Exclusive) -> Turn:
        return Turn.SHARED if self._config.consumer.built_in else self._isolation.exclude(self, whole=wanted.whole)

    def lapse_later(self, lapse: Lapse) -> None:
        self._isolation.lapse_later(self, self._shared, lapse)

    def share(self) -> None:
        self._isolation.share(self)
