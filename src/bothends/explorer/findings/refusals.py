"""Tells which runs have met a refusal of the guard. Such a run says nothing about the code, so it gives no finding."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from bothends.explorer.simulations import Ending
from bothends.testing.guard import Action, Attempt, OutsideGuard

__all__ = ["Refusals", "RunRefused", "ThreadLasts"]

_ATTEMPTS_MAX = 100


class RunRefused(Exception):
    """The guard has refused an action in this run, so the run cannot be judged."""


class ThreadLasts(Exception):
    """A thread that serves many calls has been ended, so later runs may wait for it for ever."""


@dataclass(slots=True)
class Refusals:
    guard: OutsideGuard
    first_runs: dict[Attempt, Ending] = field(default_factory=dict)
    """The first run in which each of the guard's attempts was made."""

    def _needs_fault(self, attempt: Attempt) -> bool:
        return attempt in self.first_runs and bool(self.first_runs[attempt].recording.plan)

    def watch(self, run: Callable[[], Ending]) -> tuple[Ending, bool]:
        """Does a run, and returns whether it has met a refusal.

        Work that such a run leaves behind is not noted, since the refusal may have kept the code from waiting for it. Raises
        ThreadLasts.
        """
        guard = self.guard
        if any(one.action is Action.LASTS and not self._needs_fault(one) for one in guard.attempts):
            raise ThreadLasts
        known, guard.attempts = guard.attempts, {}
        try:
            ending = run()
        finally:
            made, guard.attempts = guard.attempts, known
        refused = [one for one in made if one.action is not Action.LEFT]
        for one in refused or made:
            if one not in known and len(known) < _ATTEMPTS_MAX:
                known[one] = None
                self.first_runs[one] = ending
        if ending.recording.has_lost_thread:
            raise ThreadLasts
        return ending, bool(refused)
