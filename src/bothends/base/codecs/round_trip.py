"""Finds the places where a value differs from the copy that results from storing and reading it.

An equal value of the declared type is no difference: a list for a tuple, a dict for a ``Counter``, a float for an int.
"""

import enum
from collections.abc import Iterator
from functools import lru_cache
from inspect import getattr_static
from typing import Any, NamedTuple

from bothends.base.codecs.checks import is_equal

type Path = tuple[str | tuple[object], ...]
"""The way to a part of a value: the name of each attribute, and each key or index in a tuple of its own."""
_FIELD_LISTS = ("__dataclass_fields__", "__struct_fields__", "model_fields")
_SCALARS = frozenset({str, int, float, bool, type(None)})


class Change(enum.Enum):
    """How a part of a value differs from its copy. The value says so, with the next step."""

    KEYS = "has keys that would come back as strings; declare the type of its keys, as in dict[int, str], or use strings"
    NO_FIELD = "is not a field, so its value would be lost; declare it as a field with a type, or compute it in a property"
    VALUE = "would come back with another value; declare its exact type, and let no validator or __post_init__ change it"


class Difference(NamedTuple):
    path: Path
    change: Change

    def describe(self, name: str) -> str:
        """Returns the place in the value ``name``, the cause and the next step. Keys are left out, since they may be personal
        data."""
        place = "".join(f".{step}" if isinstance(step, str) else "[...]" for step in self.path)
        return f"{name}{place} {self.change.value}"


def find_differences(value: Any, copy: Any, path: Path = (), outer: tuple[object, ...] = ()) -> Iterator[Difference]:
    """Yields each part of ``value`` that is different in ``copy``. ``outer`` are the objects around ``value``.

    An attribute that is no field is compared as a whole, since it may lead in a circle, and not at all if it refers to an
    object around it.
    """
    parts: Iterator[tuple[Any, Any, Any]] = iter(())
    if isinstance(value, dict | frozendict) and isinstance(copy, dict | frozendict):
        lost = value.keys() - copy.keys()
        if any(not isinstance(key, str) for key in lost) and any(isinstance(key, str) for key in copy):
            yield Difference(path, Change.KEYS)
        elif value.keys() != copy.keys():
            yield Difference(path, Change.VALUE)
        else:
            parts = (((key,), item, copy[key]) for key, item in value.items())
    elif isinstance(value, list | tuple) and isinstance(copy, list | tuple) and len(value) == len(copy):
        parts = (((index,), item, copy[index]) for index, item in enumerate(value))
    elif type(value) is type(copy) and (fields := _fields_of(value.__class__)) is not None:
        parts = ((name, getattr(value, name, None), getattr(copy, name, None)) for name in fields)
        copied = read_attributes(copy)
        outer = (*outer, value)
        for name, attribute in read_attributes(value).items():
            if name not in copied or not (any(attribute is one for one in outer) or _is_known_equal(attribute, copied[name])):
                yield Difference((*path, name), Change.NO_FIELD)
    elif not _is_known_equal(value, copy):
        yield Difference(path, Change.VALUE)
    for step, item, copied_item in parts:
        if type(item) not in _SCALARS or item != copied_item:
            yield from find_differences(item, copied_item, (*path, step), outer)


def read_attributes(value: object) -> dict[str, object]:
    """Returns an object's attributes that are neither fields, nor cached properties, nor Python's own, without evaluating any
    property."""
    cls: Any = type(value)
    fields = _fields_of(cls) or ()
    attributes = getattr(value, "__dict__", {}) | (getattr(value, "__pydantic_private__", None) or {})
    return {
        name: attribute
        for name, attribute in attributes.items()
        if name not in fields and not name.startswith("__") and not hasattr(getattr_static(cls, name, None), "__get__")
    }


@lru_cache(maxsize=4096)
def _fields_of(cls: type) -> dict[str, None] | None:
    """Returns the field names of a dataclass, a Struct or a pydantic model, and None for any other class."""
    return next((dict.fromkeys(getattr(cls, name)) for name in _FIELD_LISTS if hasattr(cls, name)), None)


def _is_known_equal(value: object, copy: object) -> bool:
    try:
        return is_equal(value, copy)
    except Exception:  # An attribute may hold anything, such as an array, whose comparison gives no single bool.
        return False
