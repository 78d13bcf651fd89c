"""SagaEnd: what a saga's invariant is given."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Generic

from typing_extensions import TypeVar

from bothends.events import describe

__all__ = ["EmittedUnknown", "SagaEnd"]

S = TypeVar("S", default=Any)
M = TypeVar("M")


class EmittedUnknown(Exception):
    """A stored instance has emitted events, whose content is not stored."""


class SagaEnd(Generic[S]):
    """One way in which the instance ``key`` can end, after all late answers and undos. ``status`` is ``finished`` or
    ``aborted``, and ``state`` is what its last handler has left."""

    key: str
    status: str
    state: S

    def __init__(
        self, key: str, status: str, state: S, done: Sequence[object], emitted: Sequence[object], unknown: frozenset[str]
    ) -> None:
        self.key = key
        self.status = status
        self.state = state
        self._done = done
        self._emitted = emitted
        self._unknown = unknown

    def done(self, command: type[M]) -> list[M]:
        """Returns the commands of the class ``command`` that were carried out and not undone, in no particular order."""
        return [one for one in self._done if isinstance(one, command)]

    def emitted(self, event: type[M]) -> list[M]:
        """Returns the events of the class ``event`` that the saga has published, in no particular order."""
        if describe(event).type in self._unknown:
            raise EmittedUnknown
        return [one for one in self._emitted if isinstance(one, event)]
