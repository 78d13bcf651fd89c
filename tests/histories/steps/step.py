"""The register of steps."""

from collections.abc import Callable
from typing import NamedTuple


class Step(NamedTuple):
    take: Callable
    in_triples: bool
    needs_postgresql: bool


STEPS: dict[str, Step] = {}


class NotPossible(Exception):
    """The step makes no sense in this world. It is raised before anything has changed."""


def step(function=None, *, in_triples=False, needs_postgresql=False):
    """Registers a step under its function's name. ``in_triples`` is for the twenty most telling ones."""

    def register(function):
        STEPS[function.__name__] = Step(function, in_triples, needs_postgresql)
        return function

    return register if function is None else register(function)


def require(condition):
    if not condition:
        raise NotPossible
