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
        if not (changed := self._find_changed(state)):
            return []
        try:
            restored = self._read_anew(packed)
        except Undecodable:
            return list(changed)
        return [name for name, value in changed.items() if name not in restored or not _are_equal(restored[name], value)]

    def _find_changed(self, state: object) -> dict[str, object]:
        """Of a value that differs between two readings, such as a lock, only a replacement can be seen."""
        if not (attributes := _read_attributes(state)):
            return {}
        first, second = self._read_anew(self._packed), self._read_anew(self._packed)
        return {
            name: value
            for name, value in attributes.items()
            if name not in self._given
            or (state is self.state and value is not self._given[name])
            or (_are_equal(first.get(name), second.get(name)) and not _are_equal(first.get(name), value))
        }

    def _read_anew(self, packed: Packed | None) -> dict[str, object]:
        return _read_attributes(unpack_state(packed, self._declared))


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
