"""Counts how often the user's code retries a failed outside call by itself, and lets the error last through those retries."""

from bothends.explorer.world.boundaries import FaultBoundary, LastingFaultPlan, Plan

_RETRIES_MAX = 50
_RETRYING_S = 86_400.0
"""A client that retries a call more often or for longer than this is taken to retry for ever."""


class CallRetries:
    """The retries, within one attempt, of the outside call that got the run's first fault, if that fault was an error."""

    def __init__(self, plan: Plan) -> None:
        self.failed_call: FaultBoundary | None = None
        """The call, until its attempt ends."""
        self.count = 0
        self.are_endless = False
        """Whether the retries have outlasted the error of a ``LastingFaultPlan``."""
        self._open_plan = plan if isinstance(plan, LastingFaultPlan) and len(plan) == 1 else None

    def note(self, failed: FaultBoundary, number: int, waited_s: float) -> None:
        """Counts a retry of the ``failed`` call at boundary ``number``, and plans the same error for it if the error lasts."""
        self.count += 1
        if self._open_plan is not None:
            self.are_endless = self.count > _RETRIES_MAX or waited_s > _RETRYING_S
            if not self.are_endless:
                self._open_plan[number] = self._open_plan[failed.number]
