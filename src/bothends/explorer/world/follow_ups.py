"""Finds the follow-ups of a run: tasks that the undisturbed run does not queue.

Code recovers by them, as when a task queues itself anew after a 503. So they run, and what they do is compared in place of
the call that has queued them.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from bothends.explorer.world.boundaries import Boundary
from bothends.explorer.world.outside import OutsideWorld
from bothends.explorer.world.recorder import Runaway

__all__ = ["FollowUps"]

_GENERATIONS_MAX = 15
_BACK_OFF_FROM = 3
"""Generations after which each waits twice as long, so that a lock with a time limit expires."""


class FollowUps:
    """``usual`` are the steps of the undisturbed run, and ``ignore`` the names of calls that are not compared."""

    def __init__(self, outside: OutsideWorld, usual: Iterable[Boundary], ignore: Sequence[str]) -> None:
        self._outside = outside
        self._usual = [b for b in usual if b.call is not None and b.call.task is not None]
        self._ignore = ignore
        self._seen = 0
        self._generations = 0

    def take(self) -> list[tuple[float, Boundary]]:
        """Returns the steps that have queued one since the last call, each with its delay in seconds, the shortest first.
        Raises Runaway."""
        steps = self._outside.recording.boundaries[self._seen :]
        self._seen += len(steps)
        happened = set(map(id, self._outside.calls))
        found = [
            (b.call.delay_s, b)
            for b in steps
            if b.call is not None and b.call.delay_s is not None and id(b.call) in happened and self._is_follow_up(b)
        ]
        self._generations += bool(found)
        if self._generations > _GENERATIONS_MAX:
            self._outside.recording.followed.update(b.number for _, b in found)
            raise Runaway(f"tasks have queued each other {_GENERATIONS_MAX} times, and are still not done")
        more_s = 2.0**self._generations if self._generations > _BACK_OFF_FROM else 0.0
        return sorted(((delay_s + more_s, b) for delay_s, b in found), key=lambda one: one[0])

    def _is_follow_up(self, step: Boundary) -> bool:
        call = step.call
        if call is None or call.task is None or call.name in self._ignore or f"call {call.name}" in self._ignore:
            return False
        same = [b for b in self._usual if b.call is not None and b.call.name == call.name]
        if call.name == f"{step.consumer}.delay":  # it may also queue itself for other work, such as the next page
            return not any(b.call == call or b.where == step.where for b in same)
        return not same

    def drop_call(self, step: Boundary) -> None:
        self._outside.recording.followed.add(step.number)
        self._outside.calls[:] = [call for call in self._outside.calls if call is not step.call]
