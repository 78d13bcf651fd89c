"""Sums up outcomes, and groups the faults by their shortest histories."""

from collections import Counter
from functools import cache

from tests.histories.shrinking import is_within, shrink

_SHRUNK_MAX = 200
_REFUSED_SHARE_MAX = 0.5


class Report:
    def __init__(self):
        self.histories = 0
        self.counts = Counter()
        self.faults = []

    def add(self, outcomes):
        """Returns those with a fault that do not contain an earlier one."""
        new = []
        for outcome in sorted(outcomes, key=lambda one: len(one.steps)):
            self.histories += 1
            self.counts += outcome.counts
            if outcome.kind is not None:
                new += [] if _containing(outcome, self.faults) else [outcome]
                self.faults.append(outcome)
        return new

    def groups(self, replay):
        """Returns each shortest history with the number of faults that contain it. For ``replay`` see ``shrink``."""
        shortest, sizes = [], Counter()
        replay_once = cache(replay)
        for outcome in sorted(self.faults, key=lambda one: (len(one.steps), one.steps, one.ground)):
            known = _containing(outcome, shortest)
            if known is None:
                outcome = shrink(outcome, replay_once) if len(shortest) < _SHRUNK_MAX else outcome
                known = _containing(outcome, shortest) or outcome
            if known is outcome:
                shortest.append(outcome)
            sizes[id(known)] += 1
        return [(outcome, sizes[id(outcome)]) for outcome in shortest]

    def has_run(self):
        """A search in which nothing happens, or the product refuses most commands, proves nothing."""
        return self.counts["effects"] > 0 and self.counts["refusals"] <= _REFUSED_SHARE_MAX * self.counts["commands"]

    def summary(self):
        counts = ", ".join(f"{count} {name}" for name, count in sorted(self.counts.items()) if not name.startswith("excuse"))
        return f"{self.histories} histories, {len(self.faults)} with a fault; {counts}"

    def excuses(self):
        used = [f"{name.removeprefix('excuse ')} {count}" for name, count in self.counts.items() if name.startswith("excuse")]
        return f"histories with an excuse: {', '.join(sorted(used)) or 'none'}"


def command_of(outcome):
    return f"python -m tests.histories replay {outcome.ground} {' '.join(outcome.steps)}".strip()


def _containing(outcome, shortest):
    same = (one for one in shortest if (one.ground, one.kind) == (outcome.ground, outcome.kind))
    return next((one for one in same if is_within(one.steps, outcome.steps)), None)
