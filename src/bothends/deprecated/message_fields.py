"""Lets the functions of ``dataclasses`` and pydantic take a ``Message`` or a ``Record``.

msgspec and our codecs ask first whether it is a Struct.
"""

from __future__ import annotations

import dataclasses
import functools
from typing import Any, NoReturn, TypeVar

import msgspec

from bothends.deprecated import TOOLS, callers, successor, warn

__all__ = ["like_dataclass"]

T = TypeVar("T")

_READERS = ("fields", "replace", "_replace")
"""One of these reads the fields once in each call of ``replace``, ``asdict``, ``astuple`` and ``fields``."""


@functools.cache
def _twin(struct: type[msgspec.Struct]) -> type:
    def given(value: Any) -> Any:
        return dataclasses.MISSING if value is msgspec.NODEFAULT else value

    return dataclasses.make_dataclass(
        struct.__name__,
        [
            (one.name, one.type, dataclasses.field(default=given(one.default), default_factory=given(one.default_factory)))
            for one in msgspec.structs.fields(struct)
        ],
        frozen=True,
    )


class _AsOfDataclass:
    """An attribute of a Struct that has the value which it would have on a dataclass with the same fields."""

    def __init__(self, name: str, old: str) -> None:
        self._name = name
        self._old = old

    def __get__(self, instance: object, struct: type[msgspec.Struct]) -> Any:
        outside = (caller for caller in callers() if caller[0] != "bothends")
        package, function = next(outside, ("", ""))
        user = next((one for one, _ in outside if one != "dataclasses"), "")
        if package == "dataclasses" and function in _READERS and user not in TOOLS:
            warn(self._old)
        return getattr(_twin(struct), self._name)


def _refuse_change(struct: object, *_: object) -> NoReturn:
    raise dataclasses.FrozenInstanceError(f"immutable type: {type(struct).__name__!r}")


def _pydantic_schema(struct: type[msgspec.Struct], _: object, handler: Any) -> Any:
    """Lets pydantic validate and dump the twin, since it cannot make a Struct as it makes a dataclass."""
    schemas = successor("pydantic_core.core_schema")
    twin = _twin(struct)
    schema = handler.generate_schema(twin)

    def validate(value: Any, inner: Any) -> Any:
        return value if isinstance(value, struct) else struct(**vars(inner(value)))

    def dump(value: Any, inner: Any) -> Any:
        return inner(twin(*[getattr(value, name) for name in struct.__struct_fields__]) if isinstance(value, struct) else value)

    return schemas.no_info_wrap_validator_function(
        validate, schema, serialization=schemas.wrap_serializer_function_ser_schema(dump, schema=schema)
    )


def like_dataclass(struct: type[T]) -> type[T]:
    """Gives a frozen Struct what programs use of a frozen dataclass."""
    for name in ("__dataclass_fields__", "__dataclass_params__"):
        setattr(struct, name, _AsOfDataclass(name, f"{struct.__name__} as a dataclass"))
    for name in ("__setattr__", "__delattr__"):
        setattr(struct, name, _refuse_change)
    setattr(struct, "__get_pydantic_core_schema__", classmethod(_pydantic_schema))  # noqa: B010
    return struct
