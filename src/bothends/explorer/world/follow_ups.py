"""Finds the follow-ups of a run: tasks that the code queues only after a fault, and not in the undisturbed run.

Code recovers through them, as when a task queues itself again after a 503. So they are run, and their effects are compared in
place of the call that queued them.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence

from bothends.explorer.world.boundaries import Fault, FaultBoundary
from bothends.explorer.world.meetings import AFTERWARDS, TASK, ConsumerMessagePair, MessageRacePlan
from bothends.explorer.world.outside import OutsideCallRecorder
from bothends.explorer.world.recorder import EndlessRun, RunRecording

_GENERATIONS_MAX = 15
_BACK_OFF_FROM = 3
"""The number of rounds of follow-up tasks after which each round waits twice as long, so that a lock with a time limit
expires."""


class FollowUpTaskTracker:
    """Tracks the tasks that the code queues only after a fault, so that the run can execute them. ``usual`` are the steps of
    the undisturbed run, and ``ignore`` the names of calls that are not compared."""

    def __init__(self, outside: OutsideCallRecorder, usual: Iterable[FaultBoundary], ignore: Sequence[str]) -> None:
        self._outside = outside
        self._usual = [b for b in usual if b.call is not None and b.call.delay_s is not None]
        self._ignore = ignore
        self._seen = 0
        self._waiting: list[tuple[float, FaultBoundary]] = []
        self._generations = 0

    def take(self, before_s: float) -> list[tuple[float, FaultBoundary]]:
        """Removes and returns the waiting follow-up tasks whose delay is less than ``before_s``, as (delay in seconds, step
        that queued it), the shortest delay first. Raises EndlessRun."""
        steps = self._outside.recording.boundaries[self._seen :]
        self._seen += len(steps)
        happened = set(map(id, self._outside.calls))
        for b in steps:
            if b.call is None or b.call.delay_s is None or id(b.call) not in happened or not self._is_follow_up(b):
                continue
            if b.call.obstacle:
                self._outside.recording.not_followed.setdefault(b.call.name.removesuffix(".delay"), b.call.obstacle)
            else:
                self._waiting.append((b.call.delay_s, b))
        due = [entry for entry in self._waiting if entry[0] < before_s]
        self._waiting = [entry for entry in self._waiting if entry[0] >= before_s]
        if due:
            self._generations += 1
        if self._generations > _GENERATIONS_MAX:
            self._outside.recording.followed.update(b.number for _, b in due)
            raise EndlessRun(f"tasks have queued each other {_GENERATIONS_MAX} times, and are still not done")
        more_s = 2.0**self._generations if self._generations > _BACK_OFF_FROM else 0.0
        return sorted(((delay_s + more_s, b) for delay_s, b in due), key=lambda entry: entry[0])

    def let_pass(self, seconds: float) -> bool:
        """Shortens the delays of the waiting follow-up tasks by ``seconds``, and returns whether any are waiting."""
        self._waiting = [(delay_s - seconds, b) for delay_s, b in self._waiting]
        return bool(self._waiting)

    def _is_follow_up(self, step: FaultBoundary) -> bool:
        call = step.call
        if call is None or call.name in self._ignore or f"call {call.name}" in self._ignore:
            return False
        same = [b for b in self._usual if b.call is not None and b.call.name == call.name]
        if call.name == f"{step.consumer}.delay":  # it may also queue itself for other work, such as the next page
            return not any(b.call == call or b.where == step.where for b in same)
        return not same

    def drop_call(self, step: FaultBoundary) -> None:
        self._outside.recording.followed.add(step.number)
        self._outside.calls[:] = [call for call in self._outside.calls if call is not step.call]


def due_s(recording: RunRecording, step: FaultBoundary) -> float:
    """Returns when the task that ``step`` has queued is due, in seconds since the run began."""
    assert step.call is not None
    return recording.reached_s[step.number] + (step.call.delay_s or 0.0)


def early_follow_ups(recording: RunRecording) -> Iterator[MessageRacePlan]:
    """Yields variants of this run's fault plan in which a follow-up task runs as soon as it can be due, if the code that queued
    it still has steps left by then."""
    for b in recording.boundaries[max(recording.plan) + 1 : recording.follow_ups_from or 0]:
        if b.number not in recording.followed or b.call is None or b.message == AFTERWARDS:
            continue
        if (after := b.number if b.call.role is not None else _last_before_due(recording, b)) is not None:
            other = ConsumerMessagePair(b.call.name.removesuffix(".delay"), TASK)
            yield MessageRacePlan({**recording.plan, after: Fault.MEETS}, other, task=b.number, sweeps=recording.sweeps)


def _last_before_due(recording: RunRecording, queued: FaultBoundary) -> int | None:
    """Returns the number of the first boundary after which the delayed task that was ``queued`` can run ahead of its caller's
    next step, or None."""
    ends = [
        occurrence.after
        for occurrence in recording.occurrences
        if occurrence.kind in ("raises", "retries") and occurrence.message == queued.message
    ]
    retry = next((after for after in ends if after > queued.number), math.inf)
    for b in recording.boundaries[queued.number + 1 : recording.follow_ups_from]:
        is_due = b.number >= retry or recording.reached_s[b.number] >= due_s(recording, queued)  # a retry may take any time
        if b.message == queued.message and is_due:
            return b.number - 1
    return None
