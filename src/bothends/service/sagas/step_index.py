"""Indexes the steps of a saga instance, so that handling a message does not have to scan all of them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import cached_property
from operator import attrgetter

from bothends.stores.sagas.instance import SagaStepState, digest_of


class SagaStepIndex:
    """An index of one saga instance's steps by name and status. It is built when the instance is read, and serves all its
    messages in that transaction. A step's place is its position in ``SagaInstanceState.steps``."""

    def __init__(self, steps: Sequence[SagaStepState]) -> None:
        self.places = dict(zip(map(attrgetter("name"), steps), range(len(steps)), strict=True))
        """The place of each step by its name."""
        self.sent = Counter[str](map(attrgetter("command.type"), steps))
        """The number of steps by their command's type."""
        self.awaited = Counter[str]()
        """The number of awaited steps by their command's type. Has no zero counts."""
        self.owing: set[int] = set()
        """The places of the steps whose undo is still to be sent."""
        self.undoing: set[int] = set()
        for place in [place for place, step in enumerate(steps) if step.status != "done" or step.is_given_up]:
            self._enter(place, steps[place])

    @cached_property
    def by_digest(self) -> dict[str, int]:
        """The position of each step, by the digest of its name that appears in its message ids."""
        return dict(zip(map(digest_of, self.places), self.places.values(), strict=True))

    def add(self, place: int, step: SagaStepState) -> None:
        self.places[step.name] = self.by_digest[digest_of(step.name)] = place
        self.sent[step.command.type] += 1
        self._enter(place, step)

    def replace(self, place: int, old: SagaStepState, new: SagaStepState) -> None:
        if old.is_awaited:
            self.awaited -= Counter([old.command.type])
        self.owing.discard(place)
        self.undoing.discard(place)
        self._enter(place, new)

    def _enter(self, place: int, step: SagaStepState) -> None:
        if step.is_awaited:
            self.awaited[step.command.type] += 1
        elif step.owes_undo:
            self.owing.add(place)
        elif step.status == "undoing":
            self.undoing.add(place)
