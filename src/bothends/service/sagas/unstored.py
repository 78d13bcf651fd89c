"""Finds what a handler has put into its state outside of the fields, where the next handler will not find it."""

from __future__ import annotations

from inspect import getattr_static

from bothends.core.sagas import Packed
from bothends.errors import Undecodable
from bothends.events import EventType
from bothends.service.sagas.values import unpack_state

__all__ = ["UnstoredAttributes"]

_FIELD_LISTS = ("__dataclass_fields__", "__struct_fields__", "model_fields")


class UnstoredAttributes:
    """Reads the ``state`` for one handler, and remembers its attributes that are no fields."""

    def __init__(self, packed: Packed | None, declared: EventType) -> None:
        self.state = unpack_state(packed, declared)
        self._packed = packed
        self._declared = declared
        self._given = _read_attributes(self.state)

    def find_lost(self, state: object, packed: Packed | None) -> list[str]:
        """Returns the attributes that the handler has changed, and that reading ``packed`` does not bring back."""
        if not (attributes := _read_attributes(state)):
            return []
        before, after = self._read_comparable(self._packed), self._read_comparable(packed)
        lost = []
        for name, value in attributes.items():
            is_assigned = name not in self._given or (state is self.state and value is not self._given[name])
            is_changed = name in before and name in after and not _are_equal(before[name], value)
            if (is_assigned or is_changed) and not (name in after and _are_equal(after[name], value)):
                lost.append(name)
        return lost

    def _read_comparable(self, packed: Packed | None) -> dict[str, object]:
        """Leaves out values that differ between two readings, such as a lock. Of those only an assignment can be seen."""
        try:
            first, second = (_read_attributes(unpack_state(packed, self._declared)) for _ in range(2))
        except Undecodable:  # the next handler reports that, if there is one
            return {}
        return {name: value for name, value in first.items() if _are_equal(value, second.get(name))}


def _read_attributes(state: object) -> dict[str, object]:
    """Returns the attributes that are neither fields nor cached properties. It computes no property."""
    cls = type(state)
    fields = next((getattr(cls, name) for name in _FIELD_LISTS if hasattr(cls, name)), ())
    attributes = getattr(state, "__dict__", {}) | (getattr(state, "__pydantic_private__", None) or {})
    return {
        name: value
        for name, value in attributes.items()
        if name not in fields and not hasattr(getattr_static(cls, name, None), "__get__")
    }


def _are_equal(one: object, other: object) -> bool:
    try:
        return bool(one == other)
    except Exception:  # arrays have no single answer, and a warning must not fail a handler
        return False
