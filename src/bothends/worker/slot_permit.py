"""Connects a slot's runner to ``InFlight`` and to the process's ``SuspectIsolation``."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack

from bothends.errors import StoreUnavailable
from bothends.handling.running.permit import Permit
from bothends.handling.transactions.commands import Exclusive, Lapse, Released, Turn
from bothends.handling.transactions.delivery import Delivery
from bothends.service import Consumer
from bothends.stores.common.sessions import Session
from bothends.stores.guard import Guard
from bothends.stores.rows import EffectKey
from bothends.stores.steps import Steps
from bothends.system import deadline
from bothends.worker.in_flight import Phase
from bothends.worker.shared_state import SharedState
from bothends.worker.suspect_isolation import SuspectIsolation
from bothends.worker.work import Work

__all__ = ["SlotPermit"]

_CHECK_EVERY_S = 0.5
_HALTED_WAIT_S = 0.3
"""Seconds for which a statement or a connection is still waited for when the time to stop is over."""


class SlotPermit(Permit):
    """The permit of the thread in slot ``index``. ``meanwhile`` is as in ``Guard``."""

    def __init__(self, shared: SharedState, index: int, meanwhile: Callable[[], bool] | None) -> None:
        self.work = Work(index)
        """The thread's latest work. Only the thread writes this."""
        self.session: Session | None = None
        self.server = ""
        """Session and server of the connection that the runner has opened last."""
        self._shared = shared
        self._in_flight_lock = shared.in_flight_lock
        self._in_flight = shared.in_flight_lock.in_flight
        self._lock = shared.host.lock.plain
        self._config = shared.config
        self._while_waiting = meanwhile
        self.is_in_user_code = False
        # Replies are never shut out, since the exclusive run may be waiting for one.
        self.isolation = SuspectIsolation() if shared.config.consumer.built_in else shared.isolation

    # The connection

    def connected(self, guard: Guard, driver: object) -> Steps[None]:
        self._attach_to_guard(guard)
        self.session = yield from self._config.store.sessions.open(driver, self._config.lease_s)
        self.server = yield from self._config.store.sessions.server()
        self.note_borrowed_connection(guard, self.session, self.server)

    def blocked_consumers(self) -> Sequence[Consumer]:
        return () if self._shared.has_own_connection() else self._shared.host.lender.blocked_consumers()

    def note_borrowed_connection(self, guard: Guard, session: Session | None, server: str) -> None:
        """Notes that the runner has this connection now. Raises StoreUnavailable if it must not use it."""
        self._attach_to_guard(guard)
        with self._in_flight_lock as in_flight:
            if self.work.taken:  # the slot is another thread's
                raise StoreUnavailable("the connection was given up")
            self.work.session = session
            could_commit = in_flight.may_commit(self.work)
            in_flight.note_server(self.work, server, self._shared.host.lender.first_server)
            if self.work.effects:  # the outcome of a call is stored in any case
                return
            if self.is_in_user_code and self.work.void is not None:  # its next call would be out of order
                raise StoreUnavailable(self.work.void)
            if could_commit and not in_flight.may_commit(self.work):
                raise StoreUnavailable("the database has failed over or was restarted, so the messages are read again")

    def disconnected(self) -> None:
        with self._in_flight_lock:
            self.work.session = None

    def allowed_wait_s(self, waited_s: float) -> float:
        """Returns for how long the runner may wait for a connection before it asks again. Raises Released or
        StoreUnavailable if it must not."""
        with self._in_flight_lock as in_flight:
            is_halted = in_flight.phase is Phase.HALTED
            if self.work.taken or (is_halted and (waited_s >= _HALTED_WAIT_S or self._has_only_marker_to_delete())):
                raise StoreUnavailable("the connection was given up")
            if in_flight.should_give_back(self.work):
                raise Released("the partition was given up, or the process is stopping")
        return _HALTED_WAIT_S if is_halted else _CHECK_EVERY_S

    def _has_only_marker_to_delete(self) -> bool:
        """Returns whether a halted run could do no more with a connection than delete its start marker. The worker's last
        round voids all that are left with one statement."""
        work = self.work
        return self._config.consumer.is_async and work.begun and work.lease is None and not work.effects

    def _attach_to_guard(self, guard: Guard) -> None:
        guard.revoked = lambda: self.work.taken
        guard.may_wait = self._may_wait_for_database
        guard.work_while_waiting = self._while_waiting

    def _may_wait_for_database(self, silent_s: float) -> bool:
        is_halted = self._in_flight.phase is Phase.HALTED
        return not self.work.taken and silent_s < (_HALTED_WAIT_S if is_halted else self._config.silent_s)

    # The work

    def set_work(self, work: Work) -> None:
        """A call that has outlived its handler may still have the runner's connection."""
        work.session, work.server, self.work = self.work.session, self.work.server, work

    def drop_claimed_messages(self, deliveries: list[Delivery]) -> list[Delivery]:
        """Returns those of the work's messages that need not wait for an earlier run, and gives back the others."""
        with self._in_flight_lock as in_flight:
            runnable = in_flight.name_records(
                self.work, [one.name for one in deliveries], has_inbox=self._config.consumer.inbox
            )
        return deliveries if len(runnable) == len(deliveries) else [deliveries[index] for index in runnable]

    def may_begin(self) -> bool:
        with self._lock:
            return self._in_flight.may_begin(self.work)

    def begin(self) -> bool:
        with self._lock:
            return self._in_flight.begin(self.work)

    def enter(self, culprits: Sequence[Delivery]) -> bool:
        due_s = time.monotonic() + self._config.timeout_of(culprits[0].handler if culprits else None)  # a coroutine has none
        with self._lock:
            self.is_in_user_code = self._in_flight.enter(self.work, culprits, due_s)
        if self.is_in_user_code:
            deadline.enter(self.work, due_s)
        return self.is_in_user_code

    def leave(self) -> bool:
        self.is_in_user_code = False
        deadline.leave(self.work)
        with self._lock:
            return self._in_flight.leave(self.work)

    def left_s(self) -> float:
        return deadline.left_s(self.work)

    def may_commit(self) -> bool:
        return self.refusal() is None

    def refusal(self) -> str | None:
        with self._lock:
            return self._in_flight.reason_not_to_commit(self.work)

    def void(self) -> str | None:
        return self.work.void

    def calling(self, effect: EffectKey) -> AbstractContextManager[object]:
        """Is no ``contextmanager``, which would assign to the traceback of the call's error. That may be frozen."""
        self._call_under_lock(self.work.effects.add, effect)
        ending = ExitStack()
        ending.callback(self._call_under_lock, self.work.effects.discard, effect)
        return ending

    def _call_under_lock(self, change: Callable[[EffectKey], None], effect: EffectKey) -> None:
        with self._lock:
            change(effect)

    # Crash suspects

    def exclude(self, wanted: Exclusive) -> Turn:
        if self._config.consumer.built_in:
            return Turn.SHARED
        return self.isolation.request_exclusive_run(self, whole=wanted.whole)

    def lapse_later(self, lapse: Lapse) -> None:
        self.isolation.schedule_lapse(self, self._shared, lapse)

    def share(self) -> None:
        self.isolation.make_run_shared(self)
