"""Watches the abandoned threads of one consumer, whose handlers have run past their timeout.

If the run has a transaction, that is rolled back, so the retry may run while the old thread still exists. Such threads matter
only when they pile up, or are overdue (``overdue_runs.py``). On SQLite, a thread that hangs in a function registered with
``create_function`` keeps the database locked until that function returns.

A run without a transaction must not overlap its retry, so the slot that has taken over the work item waits until the thread
has ended or counts as stuck. A thread that is stuck inside ``ctx.once`` gets much longer before its process retires, and
keeps the key's lease meanwhile. Any thread keeps its slots of concurrency limits until it ends.

    abandoned ─▶ interrupted ─▶ ends
        └─ the grace period is over ─▶ stuck ─▶ the process retires, and keeps the key's lease until it ends
                                          └─ it cannot retire ─▶ dead letter

A coroutine handler is cancelled instead. If its ``ctx.once`` calls, or functions on threads that it was awaiting, go on, they
count together as one abandoned thread, which is not interrupted.

While a slot waits for a thread, its message counts towards ``concurrency`` and delays the rest of its batch. A retry can still
overlap the thread if this process is cut off from the database for longer than ``lease_s``, or if the run was given back
without counting an attempt, as after a stop or a failover. If ``timeout_s`` and twice ``lease_s`` add up to less than the
grace period, it can also overlap when the partition moves to another worker.
"""

import time
from collections.abc import Callable, Sequence, Set
from dataclasses import dataclass
from functools import partial

from bothends.base.system.interrupts import interrupt
from bothends.base.system.thread_programs import RunPrograms
from bothends.core.consuming import HandlerStuck, HandlerTimeout
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.engine.handling.transactions.verdict import StalledConnectionSide
from bothends.engine.worker.host_state import AbandonedThreadCalls, StuckThreadKeyLease
from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.engine.worker.thread_pool import create_single_use_pool
from bothends.engine.worker.work import TimedOutWorkItem, WorkStall
from bothends.errors import Permanent
from bothends.stores.consumers import STALLED_S
from bothends.stores.rows import ExternalCallPrimaryKey, OrderingKey
from bothends.telemetry import logs

ABANDONED_MAX = 4
"""A consumer stops taking messages once this many of its abandoned threads are stuck."""
_GRACE_S = 5.0
"""Seconds that an abandoned thread gets to end before it counts as stuck. Its start marker must remain a claim for so long."""
CALL_GRACE_S = 600.0
"""Seconds that an abandoned thread gets to finish a ``ctx.once`` call before its process retires, which cuts the call off."""
_STEP_MAX_S = 0.5
"""At most this many seconds of the grace period are counted between two checks. A longer gap means that this process was
frozen."""
_ENDING_MAX = 32
"""A consumer also stops taking messages once its abandoned threads outnumber its slots by this many. Short timeouts add such
threads quickly."""
_REMEDY = "set timeouts on the handlers' external calls"
_STUCK_CALL = f"a ctx.once call is still running after its handler's timeout, and any retry waits for it; {_REMEDY}"
_log = logs.get("worker")


@dataclass(eq=False, slots=True)
class AbandonedThread:
    """A thread that was abandoned because its handler ran past its timeout. The host's lock guards the fields, but the slot
    that has taken over its work item reads them without the lock."""

    thread_id: int | None
    """None for what a coroutine handler has left running."""
    key: OrderingKey | None
    """The key whose retry must not overlap the thread. None if the run has a transaction."""
    effects: Set[ExternalCallPrimaryKey]
    """The ``ctx.once`` calls that the thread is making now."""
    cause: str
    checked_at_s: float
    messages: Sequence[Delivery] = ()
    programs: RunPrograms | None = None
    waited_s: float = 0.0
    is_interrupted: bool = False
    is_in_call: bool = False
    """Whether ``effects`` had any call at the last check."""
    was_stuck_in_call: bool = False
    has_ended: bool = False
    slot_marker: int | None = None
    """The start marker that holds the thread's slots of concurrency limits. The slot that has taken over sets it."""
    stuck_error: HandlerStuck | None = None
    """Set when a thread with a ``key`` is stuck."""
    raised: BaseException | None = None
    """The error with which a coroutine handler has ended."""

    def interrupt_once(self) -> None:
        """Interrupts the thread unless that was done before, so that it can clean up. Its programs are noted first, because the
        cleanup may end a shell, after which that shell's programs cannot be found."""
        if self.thread_id is not None and not self.is_interrupted:
            if self.programs is not None and not (self.effects and self.is_in_call):  # not at each check of a long call
                self.programs.note()
            self.is_interrupted = interrupt(self.thread_id)

    def is_awaited(self) -> bool:
        return self.key is not None and not self.has_ended and self.stuck_error is None

    def needs_new_process(self) -> bool:
        """Returns whether this stuck thread is no longer worth waiting for. That is so at once if other runs wait for it."""
        if self.is_in_call:
            return self.waited_s >= CALL_GRACE_S
        return self.key is not None or self.slot_marker is not None or self.waited_s >= STALLED_S

    def choose_error(self) -> BaseException:
        if self.stuck_error is None or self.has_ended or isinstance(self.raised, Permanent):
            return HandlerTimeout(self.cause) if self.raised is None else self.raised
        return self.stuck_error


class AbandonedThreadWatcher:
    """Interrupts a consumer's abandoned handler threads, and reacts when they do not end.

    Only a new process frees what a stuck thread holds. ``retire_process`` requests one and returns whether this process is
    going to end; it may be called repeatedly. It is None if the process belongs to the application.
    """

    def __init__(self, shared: WorkerSharedState, retire_process: Callable[[], bool] | None) -> None:
        self.problem: str | None = None
        """Why the worker takes no new work."""
        self.by_slot: dict[object, AbandonedThread] = {}
        """The threads that have not ended. The host's lock guards this."""
        self._shared = shared
        self._host = shared.host
        self._retire_process = retire_process

    def add(
        self, slot: object, thread_id: int | None, effects: Set[ExternalCallPrimaryKey], timed_out: TimedOutWorkItem
    ) -> AbandonedThread:
        """Starts watching a thread whose handler has timed out, and interrupts it. Like ``note_ended``, this must be called
        under the host's lock. That guarantees that the thread is still alive, and that its id has not been reused."""
        config = self._shared.config
        culprit = timed_out.culprits[0]
        cause = f"the handler ran longer than timeout_s={config.timeout_of(culprit.handler):g}"
        key = culprit.queue if culprit.effects else None
        late = AbandonedThread(thread_id, key, effects, cause, time.monotonic(), timed_out.culprits, timed_out.work.programs)
        self.by_slot[slot] = late
        self._host.abandoned_calls[late] = AbandonedThreadCalls(effects, config.worker, config.lease_s)
        late.interrupt_once()
        return late

    def note_ended(self, slot: object) -> None:
        if (late := self.by_slot.pop(slot, None)) is not None:
            late.has_ended = True
            self._host.withheld_keys.pop(late, None)
            del self._host.abandoned_calls[late]
            self._note_stuck_calls()

    def _note_stuck_calls(self) -> None:
        """Lets ``health`` report a stuck ``ctx.once`` call, which has neither a dead letter nor a running retry."""
        in_flight = self._shared.in_flight_lock.in_flight
        is_stuck = any(late.was_stuck_in_call for late in self.by_slot.values())
        in_flight.stuck_call = (in_flight.stuck_call or WorkStall(time.monotonic(), _STUCK_CALL)) if is_stuck else None

    def check(self) -> None:
        """Checks which abandoned threads are stuck, and retires the process or stops taking messages if necessary. The clock
        thread calls this on each tick, without the lock."""
        with self._shared.in_flight_lock as in_flight:
            self._interrupt_and_count_time()
            abandoned = len(self.by_slot)
            stuck = [late for late in self.by_slot.values() if late.waited_s >= _GRACE_S]
            self._note_stuck_calls()
            too_many = len(stuck) >= ABANDONED_MAX or abandoned >= in_flight.slot_count + _ENDING_MAX
        must_retire = too_many or any(late.needs_new_process() for late in stuck)
        retires = must_retire and self._retire_process is not None and self._retire_process()
        with self._host.lock:
            for late in stuck:
                if late.is_awaited():
                    self._stop_waiting(late, retires=retires)
        if too_many != (self.problem is not None):
            self._change_intake(abandoned, too_many=too_many, retires=retires)

    def _interrupt_and_count_time(self) -> None:
        """Interrupts each abandoned thread once, and adds the elapsed time to its grace period. Time does not count if this
        process was frozen, or if the database, which the threads may be waiting for, did not answer."""
        now_s = time.monotonic()
        is_silent = self._host.clock.watch_for_silence()() is not StalledConnectionSide.NONE
        for late in self.by_slot.values():
            late.interrupt_once()
            late.waited_s += 0.0 if is_silent else min(now_s - late.checked_at_s, _STEP_MAX_S)
            late.checked_at_s = now_s
            # A thread cannot be interrupted during a ``ctx.once`` call, so its grace period starts anew after the call.
            if late.is_in_call and not late.effects:
                late.waited_s = 0.0
            late.is_in_call = bool(late.effects)
            late.was_stuck_in_call |= late.is_in_call and late.waited_s >= _GRACE_S

    def _stop_waiting(self, late: AbandonedThread, *, retires: bool) -> None:
        assert late.key is not None
        config = self._shared.config
        left = "a function or call that it has started" if late.thread_id is None else "its thread"
        cause = f"{late.cause}, and {left} has not ended"
        if retires or late.is_in_call:
            self._host.withheld_keys[late] = StuckThreadKeyLease(config.number, late.key, config.worker, config.lease_s)
            # The retry is delayed by one lease, which gives the heartbeat time to lease the key.
            waits = "its process is replaced before any retry" if retires else "any retry waits for its ctx.once call"
            late.stuck_error = HandlerStuck(f"{cause}; {waits}", config.lease_s)
        else:
            late.stuck_error = HandlerStuck(f"{cause}; a retry could overlap it, so restart its process before a redrive", None)

    def _change_intake(self, abandoned: int, *, too_many: bool, retires: bool) -> None:
        self.problem = f"too many handlers are stuck, so the consumer accepts no more messages; {_REMEDY}" if too_many else None
        with self._shared.in_flight_lock as in_flight:
            in_flight.set_stuck(None if self.problem is None else WorkStall(time.monotonic(), self.problem))
        if too_many:
            waits = "this consumer accepts no messages until the stuck handlers end, or the process restarts"
            effect = "this process is replaced" if retires else waits
            # Log on another thread. A log handler may block, for example to send mail, and the clock thread must not.
            with self._host.lock:
                log = partial(self._log_too_many, abandoned, effect)
                create_single_use_pool(self._host.lock).submit(log, lambda _: log())
        else:
            _log.info("stuck_handlers_ended", consumer=self._shared.group)

    def _log_too_many(self, abandoned: int, effect: str) -> None:
        _log.critical("too_many_handlers_stuck", consumer=self._shared.group, abandoned=abandoned, effect=effect, do=_REMEDY)
