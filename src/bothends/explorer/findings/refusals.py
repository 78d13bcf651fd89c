"""Detects the runs in which the guard refused an action. Such a run says nothing about the code, so it gives no finding."""

from collections.abc import Callable
from dataclasses import dataclass, field

from bothends.explorer.simulations import SimulatedRunResult
from bothends.testing.guard import RefusedSideEffect, SideEffectGuardForTests, SideEffectKind

_ATTEMPTS_MAX = 100


class RunRefusedByGuard(Exception):
    """Raised if the guard refused an action during a run, such as a network call, so that the run cannot be judged."""


class CheckerEndedThreadError(Exception):
    """Raised if the check has ended a long-lived thread that serves many calls. Later runs might wait for it for ever."""


@dataclass(slots=True)
class CheckerRefusalTracker:
    """Tracks the actions that the guard refused, and the run in which each first occurred."""

    guard: SideEffectGuardForTests
    first_runs: dict[RefusedSideEffect, SimulatedRunResult] = field(default_factory=dict)
    """The first run in which the code tried each refused action."""

    def _needs_fault(self, attempt: RefusedSideEffect) -> bool:
        return attempt in self.first_runs and bool(self.first_runs[attempt].recording.plan)

    def watch(self, run: Callable[[], SimulatedRunResult]) -> tuple[SimulatedRunResult, bool]:
        """Calls ``run``, and returns its result and whether the guard refused an action in it.

        Background work that such a run leaves behind is not recorded, since the refusal may have kept the code from waiting for
        it. Raises CheckerEndedThreadError.
        """
        guard = self.guard
        if any(attempt.action is SideEffectKind.LASTS and not self._needs_fault(attempt) for attempt in guard.attempts):
            raise CheckerEndedThreadError
        known, guard.attempts = guard.attempts, {}
        try:
            ending = run()
        finally:
            attempts, guard.attempts = guard.attempts, known
        refused = [attempt for attempt in attempts if attempt.action is not SideEffectKind.LEFT]
        for attempt in refused or attempts:
            if attempt not in known and len(known) < _ATTEMPTS_MAX:
                known[attempt] = None
                self.first_runs[attempt] = ending
        if ending.recording.has_lost_thread:
            raise CheckerEndedThreadError
        return ending, bool(refused)
