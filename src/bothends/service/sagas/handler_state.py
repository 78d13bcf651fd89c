"""Gives a saga's state to one handler call, and stores it afterwards only if the next handler would get it as it was left."""

from collections.abc import Iterator
from typing import Any

from bothends.base.codecs.round_trip import Change, Difference, Path, find_differences, read_attributes
from bothends.base.events import EventType
from bothends.core.consuming import UnstorableSagaState
from bothends.errors import InvalidEvent, Undecodable
from bothends.service.sagas.values import pack_state, unpack_state
from bothends.stores.sagas.instance import EncodedSagaValue


class SagaHandlerState:
    """The state of a saga instance during one handler call. ``value`` is the decoded form of ``stored``."""

    def __init__(self, saga: str, stored: EncodedSagaValue | None, declared: EventType) -> None:
        self.value = unpack_state(stored, declared)
        self._saga = saga
        self._stored = stored
        self._declared = declared
        self._attributes = read_attributes(self.value)

    def pack(self, state: object) -> EncodedSagaValue:
        """Encodes the state that the handler has left. Raises UnstorableSagaState if it would not come back as it is."""
        try:
            packed = pack_state(state, self._declared, self._stored)
            loss = next(self._find_losses(state, packed), None)
        except InvalidEvent as error:
            raise self._refusal(str(error)) from error
        except Undecodable as error:
            raise self._refusal(f"it could not be read again ({error}); leave only values that its class accepts") from error
        if loss is not None:
            raise self._refusal(loss.describe(self._declared.cls.__qualname__))
        return packed

    def _find_losses(self, state: object, packed: EncodedSagaValue) -> Iterator[Difference]:
        """Yields what the next handler would get differently, except for values that the state's class computes whenever it is
        read: those that the handler has left alone, and those that differ between any two readings, such as a lock."""
        copy = self._read(packed)
        if not (differences := list(find_differences(state, copy))):
            return
        changed = {difference.path for difference in find_differences(state, self._read(self._stored))}
        around_changes = {outer for path in changed for outer in _list_outer(path)}
        always_new = {difference.path for difference in find_differences(copy, self._read(packed))}
        if state is self.value:
            always_new -= {(name,) for name, now in read_attributes(state).items() if now is not self._attributes.get(name)}
        for difference in differences:
            path = difference.path
            is_changed = path in around_changes or not changed.isdisjoint(_list_outer(path))
            if difference.change is Change.KEYS or (is_changed and path not in always_new):
                yield difference

    def _read(self, packed: EncodedSagaValue | None) -> Any:
        return unpack_state(packed, self._declared)

    def _refusal(self, why: str) -> UnstorableSagaState:
        return UnstorableSagaState(f"saga {self._saga} cannot store its state: {why}; then redrive the message")


def _list_outer(path: Path) -> Iterator[Path]:
    """Yields ``path``, and the paths of all that contains it."""
    return (path[:length] for length in range(len(path) + 1))
