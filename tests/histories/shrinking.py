"""Cuts a history with a fault down to the steps that it needs."""

import itertools

_ALL_SUBSETS_MAX = 4
"""Of a history that is no longer, every shorter choice of steps is tried."""


def shrink(outcome, replay):
    """Returns the outcome of a shortest history with the same kind of fault. ``replay(ground, steps)`` returns an outcome."""
    for _ in range(len(outcome.steps)):
        tried = (replay(outcome.ground, steps) for steps in _shorter(outcome.steps))
        if (shorter := next((one for one in tried if one.kind == outcome.kind), None)) is None:
            break
        outcome = shorter
    return outcome


def _shorter(steps):
    """Yields the shortest first. Some steps only go in twos, such as a switch and its return."""
    sizes = range(len(steps)) if len(steps) <= _ALL_SUBSETS_MAX else (len(steps) - 1, len(steps) - 2)
    for size in sizes:
        yield from dict.fromkeys(itertools.combinations(steps, size))


def is_within(steps, longer):
    """Returns whether ``longer`` has these steps in this order."""
    rest = iter(longer)
    return all(step in rest for step in steps)
