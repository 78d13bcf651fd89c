"""Further runs that test a suspected cause: would a plain copy do the same harm, and does the process's memory matter?"""

import re
from collections.abc import Callable, Set
from dataclasses import dataclass, field

from bothends.explorer.databases.saved_states import VaryingColumnMasks
from bothends.explorer.findings.attempts import subject_named
from bothends.explorer.simulations import SimulatedRunResult
from bothends.explorer.world.boundaries import ARRIVALS, Fault, Plan
from bothends.explorer.world.meetings import FreshMemoryPerAttemptPlan

_UNSET = re.compile(r"\b(Attribute|Name|Type|Key|Runtime)Error\b")
"""Matches the errors that code raises if it misses something that was set when its process started."""


@dataclass(slots=True)
class DiagnosticRuns:
    """Does and caches further runs that test a suspected cause of a failure. ``run`` does one more run."""

    undisturbed: SimulatedRunResult
    masks: VaryingColumnMasks
    run: Callable[[Plan], SimulatedRunResult]
    _with_copy: dict[int, SimulatedRunResult] = field(default_factory=dict)
    _forgetting: dict[tuple[tuple[int, Fault], ...], SimulatedRunResult] = field(default_factory=dict)

    def with_copy(self, consumer: str, message: str) -> SimulatedRunResult:
        """Returns the run in which ``consumer`` gets a duplicate right after ``message``, or after its first message if it
        never gets that one."""
        gets = [b for b in self.undisturbed.recording.boundaries if b.kind in ARRIVALS and b.consumer == consumer]
        if not gets:
            return self.undisturbed
        number = next((b for b in gets if b.message in message.split(" + ")), gets[0]).number
        if number not in self._with_copy:
            self._with_copy[number] = self.run({number: Fault.DUPLICATE})
        return self._with_copy[number]

    def differing(self, reference: SimulatedRunResult, ending: SimulatedRunResult) -> Set[str]:
        differences = self.masks.differences(reference.saved_state, ending.saved_state, ending.recording.plan)
        return {subject_named(difference.table) for difference in differences}

    def depends_on_memory(self, ending: SimulatedRunResult, subjects: Set[str]) -> bool:
        """Returns whether the result of the run ``ending`` depends on process memory.

        The run is repeated with memory cleared before each attempt after the first fault, and ``subjects`` (tables and calls;
        all if empty) are compared. Returns False if the code cannot work that way.
        """
        plan = ending.recording.plan
        other = self._forgetting.get(tuple(plan.items())) or self.run(FreshMemoryPerAttemptPlan(plan))
        # Many failing runs need the run with a plain duplicate, so it is cached.
        if Fault.DUPLICATE in plan.values():
            self._forgetting[tuple(plan.items())] = other
        if other.runaway or any(_UNSET.search(dead.error) for dead in other.recording.given_up.values()):
            return False
        differing = self.differing(ending, other) or self.differing(other, ending)
        return bool(differing & subjects if subjects else differing)
