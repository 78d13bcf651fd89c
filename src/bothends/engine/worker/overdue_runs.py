"""Finds the runs that have not ended a minute after their timeout, whatever they are doing.

A timeout cannot end everything: a coroutine may ignore its cancellation or block the event loop, a thread may ignore its
interruption, and decoding and ``on_commit`` callbacks have no timeout. Such a run is *overdue*. It is reported to ``health``,
and its process retires without waiting for it. A callback is only reported, because it would be lost with its process.

A slot's time starts anew with each work item, each handler call, each callback, each extension of a timeout, and each
deliberate pause, such as that for a limit or an outage. Waiting for a connection does not count, nor does time in which this
process was frozen or the database did not answer.
"""

import time
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from bothends.core.message_names import message_name
from bothends.engine.handling.transactions.delivery import Delivery, log_fields
from bothends.engine.handling.transactions.verdict import StalledConnectionSide
from bothends.engine.worker.abandoned_threads import CALL_GRACE_S, AbandonedThreadWatcher
from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.engine.worker.slot import HandlerSlot
from bothends.engine.worker.thread_pool import create_single_use_pool
from bothends.engine.worker.work import HandlerWorkItem, WorkStall
from bothends.stores.consumers import OVERDUE_RUN, STALLED_S
from bothends.telemetry import logs

_CHECK_EVERY_S = 0.5
_STEP_MAX_S = 2.0
"""At most this many seconds are counted between two checks. A longer gap means that this process was frozen."""
_HANDLER, _CALLBACK, _ELSEWHERE = "its handler", "an on_commit callback", "a step before or after its handler"
_log = logs.get("worker")


@dataclass(slots=True)
class _SlotProgress:
    """What a slot was last seen doing, and for how many seconds that has not changed."""

    work: HandlerWorkItem
    step: tuple[float, ...]
    still_s: float = 0.0

    def is_current(self, slot: HandlerSlot) -> bool:
        return slot.permit.work is self.work and _read_step(slot) == self.step


def _read_step(slot: HandlerSlot) -> tuple[float, ...]:
    """Returns a value that changes whenever the slot's time starts anew within a work item."""
    return slot.permit.work.entered_s, slot.permit.pauses, slot.runner.count_callbacks()


class _OverdueRun(NamedTuple):
    late_s: float
    """Seconds since the run's timeout."""
    place: str
    messages: Sequence[Delivery]
    """Empty if no handler has been called in the current transaction."""


class OverdueRunWatcher:
    """Reports a consumer's overdue runs, and retires their process. Only the clock thread uses it, so it adds nothing to the
    cost of a delivery. For ``retire_process`` see ``AbandonedThreadWatcher``, which calls it for abandoned threads."""

    def __init__(
        self, shared: WorkerSharedState, abandoned: AbandonedThreadWatcher, retire_process: Callable[[], bool] | None
    ) -> None:
        self._shared = shared
        self._abandoned = abandoned
        self._retire_process = retire_process
        self._checked_at_s = time.monotonic()
        self._progress: dict[HandlerSlot, _SlotProgress] = {}
        self._logged: Collection[object] = ()

    def is_watching(self) -> bool:
        """Returns whether ``check`` is needed even if nothing runs, to forget the runs that have ended."""
        return bool(self._progress or self._logged)

    def check(self, running: Collection[HandlerSlot]) -> None:
        """Must be called regularly, without the host's lock. That lock guards ``running``."""
        now_s = time.monotonic()
        if now_s - self._checked_at_s < _CHECK_EVERY_S:
            return
        is_silent = self._shared.host.clock.watch_for_silence()() is not StalledConnectionSide.NONE
        passed_s, self._checked_at_s = min(now_s - self._checked_at_s, _STEP_MAX_S), now_s
        with self._shared.in_flight_lock as in_flight:
            self._progress = {slot: self._count_time(slot, 0.0 if is_silent else passed_s) for slot in running}
            slots = {slot: run for slot in running if (run := self._find_overdue_run(slot)) is not None}
            runs = {
                slot: _OverdueRun(thread.waited_s, _HANDLER, thread.messages)
                for slot, thread in self._abandoned.by_slot.items()
                if thread.waited_s >= STALLED_S and not thread.was_stuck_in_call  # such a call has a report of its own
            } | slots
            in_flight.overdue_run = _describe(list(runs.values()), now_s) if runs else None
            if new := [run for slot, run in runs.items() if slot not in self._logged]:
                # Log on another thread, because a log handler may block.
                log = partial(self._log_runs, new)
                create_single_use_pool(self._shared.host.lock).submit(log, lambda _: None)
            self._logged = runs.keys()
            hopeless = [slot for slot, run in slots.items() if _needs_new_process(slot, run)]
        retires = bool(hopeless) and self._retire_process is not None and self._retire_process()
        with self._shared.host.lock:
            for slot, progress in self._progress.items():
                progress.work.is_given_up = retires and slot in hopeless and progress.is_current(slot)

    def _count_time(self, slot: HandlerSlot, passed_s: float) -> _SlotProgress:
        work = slot.permit.work
        progress = self._progress.get(slot)
        if progress is None or not progress.is_current(slot):
            return _SlotProgress(work, _read_step(slot))
        if work.waits_since_s is None:
            progress.still_s += passed_s
        return progress

    def _find_overdue_run(self, slot: HandlerSlot) -> _OverdueRun | None:
        progress = self._progress[slot]
        if progress.still_s < STALLED_S:
            return None
        transaction = progress.work.transaction
        calls = [] if transaction is None else transaction.discarded_runs.runs.copy()
        late_s = progress.still_s - self._shared.config.timeout_of(calls[-1][0].handler if calls else None)
        if late_s < STALLED_S:
            return None
        if slot.permit.is_in_user_code and calls:
            return _OverdueRun(late_s, _HANDLER, calls[-1])
        place = _CALLBACK if slot.runner.is_in_callbacks else _ELSEWHERE
        return _OverdueRun(late_s, place, [delivery for call in calls for delivery in call])

    def _log_runs(self, runs: Sequence[_OverdueRun]) -> None:
        group = self._shared.group
        for run in runs:
            fields = log_fields(group, run.messages) if run.messages else {"consumer": group}
            _log.error("run_overdue", **fields, hangs_in=run.place, do="set a timeout on each call to another system")


def _needs_new_process(slot: HandlerSlot, run: _OverdueRun) -> bool:
    """Returns whether the run is no longer worth waiting for. The end of its process would lose a callback, and leave the
    outcome of a ``ctx.once`` call unknown."""
    return run.place != _CALLBACK and (not slot.permit.work.effects or run.late_s >= CALL_GRACE_S)


def _describe(runs: Sequence[_OverdueRun], now_s: float) -> WorkStall:
    """Describes the oldest of these runs for ``health``. The text names a message, but does not quote it."""
    late_s, place, messages = max(runs, key=lambda run: run.late_s)
    text = f"{OVERDUE_RUN}: it hangs in {place}"
    if messages:
        several = f", one of {len(messages)} messages" if len(messages) > 1 else ""
        text += f" ({message_name(messages[0].message)} {messages[0].name[1]!r}{several})"
    if len(runs) > 1:
        text += f"; {len(runs)} runs of this worker hang"
    return WorkStall(now_s - late_s, text)
