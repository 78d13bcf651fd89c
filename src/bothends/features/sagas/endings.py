"""Defines SagaEnd, the final state of a saga instance that is passed to an invariant."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from bothends.base.events import describe
from bothends.errors import ConfigError
from bothends.features.sagas.transitions import SagaSearchNode
from bothends.service.sagas.definition import SagaDefinition
from bothends.service.sagas.values import unpack, unpack_state
from bothends.stores.sagas.instance import EncodedSagaValue


class EmittedEventsNotStored(Exception):
    """An invariant has asked for events that a stored saga instance emitted earlier, whose content is not stored."""


class SagaEnd[S = Any]:
    """One way in which the instance ``key`` can end, after all late answers and compensations. ``status`` is
    ``finished`` or ``aborted``, and ``state`` is what its last handler has left. The lists that its methods return are in no
    particular order."""

    key: str
    status: str
    state: S

    def __init__(self, saga: SagaDefinition, key: str, node: SagaSearchNode, emitted_before: frozenset[str]) -> None:
        self.key = key
        self.status = node.instance.stage
        self.state = unpack_state(node.instance.state, saga.state)
        self.has_shown_undos = False
        self._saga = saga
        self._node = node
        self._emitted_before = emitted_before

    def done[M](self, command: type[M]) -> list[M]:
        """Returns the steps of the class ``command`` that were carried out and not undone. Raises ConfigError if
        ``command`` is not a step of the saga."""
        if describe(command).type not in self._saga.steps:
            raise ConfigError(
                f"{command.__qualname__} is not a step of this saga, so it is never done; for a compensation, use "
                "end.undos(...)"
            )
        return _select(command, (step.command for step in self._node.instance.steps if step.status == "done"))

    def undos[M](self, command: type[M]) -> list[M]:
        """Returns the compensations of the class ``command`` that were carried out."""
        self.has_shown_undos = True
        return _select(command, (step.undo for step in self._node.instance.steps if step.undo and step.status == "undone"))

    def emitted[M](self, event: type[M]) -> list[M]:
        """Returns the events of the class ``event`` that the saga has published."""
        if describe(event).type in self._emitted_before:
            raise EmittedEventsNotStored
        return _select(event, self._node.emitted)


def _select[M](cls: type[M], messages: Iterable[EncodedSagaValue]) -> list[M]:
    declared = describe(cls)
    in_order = sorted(messages, key=lambda message: message.body)
    return [unpack(message, declared) for message in in_order if message.type == declared.type]
