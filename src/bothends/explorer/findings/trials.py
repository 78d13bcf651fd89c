"""Further runs that test a suspected cause: would a plain copy do the same harm, and does the process's memory matter?"""

from __future__ import annotations

import re
from collections.abc import Callable, Set
from dataclasses import dataclass, field

from bothends.explorer.databases.saved_states import Masks
from bothends.explorer.findings.attempts import subject_named
from bothends.explorer.simulations import Ending
from bothends.explorer.world.boundaries import Fault, Kind, Plan
from bothends.explorer.world.meetings import Forgetting

__all__ = ["Trials"]

_GETS = (Kind.DELIVER, Kind.RECEIVE, Kind.POLL)
_UNSET = re.compile(r"\b(Attribute|Name|Type|Key|Runtime)Error\b")
"""What code raises if it misses something that was set when its process started."""


@dataclass(slots=True)
class Trials:
    """``run`` does one more run."""

    undisturbed: Ending
    masks: Masks
    run: Callable[[Plan], Ending]
    _with_copy: dict[int, Ending] = field(default_factory=dict)
    _forgetting: dict[tuple[tuple[int, Fault], ...], Ending] = field(default_factory=dict)

    def with_copy(self, consumer: str, message: str) -> Ending:
        """Returns the run in which a copy follows that message at once, or else the consumer's first message."""
        gets = [b for b in self.undisturbed.recording.boundaries if b.kind in _GETS and b.consumer == consumer]
        if not gets:
            return self.undisturbed
        number = next((b for b in gets if b.message in message.split(" + ")), gets[0]).number
        if number not in self._with_copy:
            self._with_copy[number] = self.run({number: Fault.DUPLICATE})
        return self._with_copy[number]

    def differing(self, reference: Ending, ending: Ending) -> Set[str]:
        differences = self.masks.differences(reference.saved_state, ending.saved_state, ending.recording.plan)
        return {subject_named(one.table) for one in differences}

    def depends_on_memory(self, ending: Ending, subjects: Set[str]) -> bool:
        """Returns whether one of ``subjects`` (or anything, if there are none) ends otherwise when each attempt after the first
        fault begins with nothing in memory. Code that cannot work that way shows nothing."""
        plan = ending.recording.plan
        other = self._forgetting.get(tuple(plan.items())) or self.run(Forgetting(plan))
        if Fault.DUPLICATE in plan.values():  # many failing runs ask for that one
            self._forgetting[tuple(plan.items())] = other
        if other.runaway or any(_UNSET.search(dead.error) for dead in other.recording.given_up.values()):
            return False
        differing = self.differing(ending, other) or self.differing(other, ending)
        return bool(differing & subjects if subjects else differing)
