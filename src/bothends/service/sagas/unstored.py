"""Finds attributes that a saga's handler has set on its state outside of the declared fields. They are not stored, so the next
handler will not see them."""

from __future__ import annotations

from inspect import getattr_static

from bothends.base.events import EventType
from bothends.errors import Undecodable
from bothends.service.sagas.values import unpack_state
from bothends.stores.sagas.instance import EncodedSagaValue

_FIELD_LISTS = ("__dataclass_fields__", "__struct_fields__", "model_fields")


class UnstoredSagaStateDetector:
    """Decodes a saga's ``state`` for one handler call, and detects attributes that the handler sets but that are not stored."""

    def __init__(self, packed: EncodedSagaValue | None, declared: EventType) -> None:
        self.state = unpack_state(packed, declared)
        self._packed = packed
        self._declared = declared
        self._initial_attributes = _read_attributes(self.state)

    def find_lost(self, state: object, packed: EncodedSagaValue | None) -> list[str]:
        """Returns the names of the state's attributes that the handler has changed, and that decoding the stored form
        ``packed`` does not restore."""
        if not (attributes := _read_attributes(state)):
            return []
        before, after = self._read_comparable(self._packed), self._read_comparable(packed)
        lost = []
        for name, value in attributes.items():
            is_assigned = name not in self._initial_attributes or (
                state is self.state and value is not self._initial_attributes[name]
            )
            is_changed = name in before and name in after and not _are_equal(before[name], value)
            if (is_assigned or is_changed) and not (name in after and _are_equal(after[name], value)):
                lost.append(name)
        return lost

    def _read_comparable(self, packed: EncodedSagaValue | None) -> dict[str, object]:
        """Decodes a stored state, and returns those of its non-field attributes that can be compared. Leaves out values that
        differ between two decodings, such as a lock. For those, only an assignment can be detected."""
        try:
            first, second = (_read_attributes(unpack_state(packed, self._declared)) for _ in range(2))
        except Undecodable:  # The next handler, if there is one, reports this error.
            return {}
        return {name: value for name, value in first.items() if _are_equal(value, second.get(name))}


def _read_attributes(state: object) -> dict[str, object]:
    """Returns a saga state's attributes that are neither fields nor cached properties, without evaluating any property."""
    cls = type(state)
    fields = next((getattr(cls, name) for name in _FIELD_LISTS if hasattr(cls, name)), ())
    attributes = getattr(state, "__dict__", {}) | (getattr(state, "__pydantic_private__", None) or {})
    return {
        name: value
        for name, value in attributes.items()
        if name not in fields and not hasattr(getattr_static(cls, name, None), "__get__")
    }


def _are_equal(value: object, other: object) -> bool:
    try:
        return bool(value == other)
    # Comparing arrays gives no single bool, and a check for a warning must not fail a handler.
    except Exception:
        return False
