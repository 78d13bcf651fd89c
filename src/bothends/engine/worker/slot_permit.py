"""Connects a slot's runner to ``InFlightTracker`` and to the process's ``CrashSuspectIsolation``."""

import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack

from bothends.base.system import deadline
from bothends.base.system.thread_programs import RunPrograms
from bothends.engine.handling.running.runner_connections import RunAndCommitFencingCheck
from bothends.engine.handling.transactions.commands import (
    EndSuspectIsolationCommand,
    ExclusiveRunAnswer,
    Released,
    RunHandlerAloneCommand,
)
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.engine.worker.in_flight import WorkerPhase
from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.engine.worker.suspect_isolation import CrashSuspectIsolation
from bothends.engine.worker.work import HandlerWorkItem
from bothends.errors import StoreUnavailable
from bothends.service import Consumer
from bothends.stores.common.sessions import Session
from bothends.stores.guard import Guard
from bothends.stores.rows import ExternalCallPrimaryKey
from bothends.stores.steps import Steps

_CHECK_EVERY_S = 0.5
_HALTED_WAIT_S = 0.3
"""Seconds for which a statement or a connection is still waited for after the stop timeout has expired."""


class WorkerFencingCheck(RunAndCommitFencingCheck):
    """Tells the runner of slot ``index`` whether it may begin handlers and commit, according to the worker's
    ``InFlightTracker``. ``meanwhile`` does optional work while the database is answering, as in ``Guard``."""

    watches_abandoned_runs = True

    def __init__(self, shared: WorkerSharedState, index: int, meanwhile: Callable[[], bool] | None) -> None:
        self.work = HandlerWorkItem(index)
        """The slot's latest work item. Only the slot's thread writes this."""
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
        self.pauses = 0
        """How often the slot has paused on purpose, or had its timeout extended. While this grows, its work item is waiting,
        and does not hang."""
        # The built-in consumer of replies is never blocked by a crash suspect, because the exclusive run may be waiting for a
        # reply.
        self.isolation = CrashSuspectIsolation() if shared.config.consumer.built_in else shared.isolation

    # The connection

    def connected(self, guard: Guard, driver: object) -> Steps[None]:
        self._attach_to_guard(guard)
        self.session = yield from self._config.store.sessions.open(driver, self._config.lease_s)
        self.server = yield from self._config.store.sessions.server()
        self.note_borrowed_connection(guard, self.session, self.server)

    def blocked_consumers(self) -> Sequence[Consumer]:
        return () if self._shared.has_own_connection() else self._shared.host.lender.blocked_consumers()

    def note_borrowed_connection(self, guard: Guard, session: Session | None, server: str) -> None:
        """Records that the runner now has this connection. Raises StoreUnavailable if the runner must not use it, because its
        work item has timed out or the database has failed over."""
        self._attach_to_guard(guard)
        with self._in_flight_lock as in_flight:
            if self.work.taken:  # the work item has timed out and belongs to another thread
                raise StoreUnavailable("the connection was given up")
            self.work.session = session
            could_commit = in_flight.may_commit(self.work)
            in_flight.note_server(self.work, server, self._shared.host.lender.first_server)
            if self.work.effects:  # the outcome of a ``ctx.once`` call must be stored in any case
                return
            if self.is_in_user_code and self.work.void is not None:  # the handler's next call would be out of order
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
            is_halted = in_flight.phase is WorkerPhase.HALTED
            if self.work.taken or (is_halted and (waited_s >= _HALTED_WAIT_S or self._has_only_marker_to_delete())):
                raise StoreUnavailable("the connection was given up")
            if in_flight.should_give_back(self.work):
                raise Released("the partition was given up, or the process is stopping")
        return _HALTED_WAIT_S if is_halted else _CHECK_EVERY_S

    def _has_only_marker_to_delete(self) -> bool:
        """Returns whether a halted run would need a connection only to delete its start marker. It need not wait for one then,
        because the worker's last maintenance round voids all remaining markers with one statement."""
        work = self.work
        return self._config.consumer.is_async and work.begun and work.lease is None and not work.effects

    def _attach_to_guard(self, guard: Guard) -> None:
        guard.revoked = lambda: self.work.taken
        guard.may_wait = self._may_wait_for_database
        guard.work_while_waiting = self._while_waiting

    def _may_wait_for_database(self, silent_s: float) -> bool:
        is_halted = self._in_flight.phase is WorkerPhase.HALTED
        return not self.work.taken and silent_s < (_HALTED_WAIT_S if is_halted else self._config.silent_s)

    # The work

    def set_work(self, work: HandlerWorkItem) -> None:
        """Switches to a new work item, and carries over the session and server of the previous one. A call that has outlived
        its handler may still be using the runner's connection."""
        work.session, work.server, self.work = self.work.session, self.work.server, work

    def drop_claimed_messages(self, deliveries: list[Delivery]) -> list[Delivery]:
        """Returns the messages that need not wait for an earlier run, and requeues the work item's other messages."""
        with self._in_flight_lock as in_flight:
            runnable = in_flight.name_records(
                self.work, [delivery.name for delivery in deliveries], has_inbox=self._config.consumer.inbox
            )
        return deliveries if len(runnable) == len(deliveries) else [deliveries[index] for index in runnable]

    def may_begin(self) -> bool:
        with self._lock:
            return self._in_flight.may_begin(self.work)

    def begin(self) -> bool:
        with self._lock:
            return self._in_flight.begin(self.work)

    def enter(self, culprits: Sequence[Delivery]) -> bool:
        # A coroutine handler passes no culprits, and gets the consumer's timeout.
        programs = RunPrograms() if culprits and culprits[0].effects else None
        now_s = time.monotonic()
        due_s = now_s + self._config.timeout_of(culprits[0].handler if culprits else None)
        with self._lock:
            self.work.entered_s = now_s
            self.is_in_user_code = self._in_flight.enter(self.work, culprits, due_s)
            if self.is_in_user_code:
                self.work.programs = programs
        if self.is_in_user_code:
            deadline.enter(self.work, due_s)
        return self.is_in_user_code

    def leave(self) -> bool:
        self.is_in_user_code = False
        deadline.leave(self.work)
        if self.work.programs is not None:
            self.work.programs.end_run()
        with self._lock:
            return self._in_flight.leave(self.work)

    def note_pause(self) -> None:
        self.pauses += 1

    def left_s(self) -> float:
        return deadline.left_s(self.work)

    def extend_timeout(self, seconds: float) -> None:
        with self._lock:
            self.work.deadline_s += seconds
            self.note_pause()
        deadline.postpone(self.work, seconds)

    def has_timed_out(self) -> bool:
        return self.work.taken

    def may_commit(self) -> bool:
        return self.refusal() is None

    def refusal(self) -> str | None:
        with self._lock:
            return self._in_flight.reason_not_to_commit(self.work)

    def void(self) -> str | None:
        return self.work.void

    def calling(self, effect: ExternalCallPrimaryKey) -> AbstractContextManager[object]:
        """Returns a context manager that registers a running ``ctx.once`` call, so that the heartbeat renews its lease.
        ``contextmanager`` is not used, because it assigns to the traceback of the call's exception, which may be a frozen
        dataclass."""
        self._call_under_lock(self.work.effects.add, effect)
        ending = ExitStack()
        ending.callback(self._call_under_lock, self.work.effects.discard, effect)
        return ending

    def _call_under_lock(self, change: Callable[[ExternalCallPrimaryKey], None], effect: ExternalCallPrimaryKey) -> None:
        with self._lock:
            change(effect)

    # Crash suspects

    def exclude(self, wanted: RunHandlerAloneCommand) -> ExclusiveRunAnswer:
        if self._config.consumer.built_in:
            return ExclusiveRunAnswer.SHARED
        return self.isolation.request_exclusive_run(self, whole=wanted.whole)

    def lapse_later(self, lapse: EndSuspectIsolationCommand) -> None:
        self.isolation.schedule_lapse(self, self._shared, lapse)

    def share(self) -> None:
        self.isolation.make_run_shared(self)
