"""Lets the functions of ``dataclasses`` and pydantic accept a ``Message`` or a ``Record``, which used to be dataclasses.

msgspec and our codecs are not affected, since they first check whether a value is a Struct.
"""

from __future__ import annotations

import dataclasses
import functools
from typing import Any, NoReturn

import msgspec

from bothends.compat import TOOLS, callers, successor, warn

_READERS = ("fields", "replace", "_replace")
"""The functions of ``dataclasses`` that read the fields. Each call of ``replace``, ``asdict``, ``astuple`` or ``fields`` reads
them once, through one of these."""


@functools.cache
def _equivalent_dataclass(struct: type[msgspec.Struct]) -> type:
    def given(value: Any) -> Any:
        return dataclasses.MISSING if value is msgspec.NODEFAULT else value

    return dataclasses.make_dataclass(
        struct.__name__,
        [
            (
                field.name,
                field.type,
                dataclasses.field(default=given(field.default), default_factory=given(field.default_factory)),
            )
            for field in msgspec.structs.fields(struct)
        ],
        frozen=True,
    )


class _DataclassCompatAttribute:
    """A descriptor that gives a Struct a dataclass attribute, such as ``__dataclass_fields__``, with the value that a dataclass
    with the same fields would have. Warns when a program uses it through ``dataclasses``."""

    def __init__(self, name: str, old: str) -> None:
        self._name = name
        self._old = old

    def __get__(self, instance: object, struct: type[msgspec.Struct]) -> Any:
        outside = (caller for caller in callers() if caller[0] != "bothends")
        package, function = next(outside, ("", ""))
        user = next((name for name, _ in outside if name != "dataclasses"), "")
        if package == "dataclasses" and function in _READERS and user not in TOOLS:
            warn(self._old)
        return getattr(_equivalent_dataclass(struct), self._name)


def _refuse_change(struct: object, *_: object) -> NoReturn:
    raise dataclasses.FrozenInstanceError(f"immutable type: {type(struct).__name__!r}")


def _pydantic_schema(struct: type[msgspec.Struct], _: object, handler: Any) -> Any:
    """Returns a pydantic schema that validates and dumps a Struct through an equivalent dataclass, since pydantic cannot
    construct a Struct itself."""
    schemas = successor("pydantic_core.core_schema")
    equivalent = _equivalent_dataclass(struct)
    schema = handler.generate_schema(equivalent)

    def validate(value: Any, inner: Any) -> Any:
        return value if isinstance(value, struct) else struct(**vars(inner(value)))

    def dump(value: Any, inner: Any) -> Any:
        return inner(
            equivalent(*[getattr(value, name) for name in struct.__struct_fields__]) if isinstance(value, struct) else value
        )

    return schemas.no_info_wrap_validator_function(
        validate, schema, serialization=schemas.wrap_serializer_function_ser_schema(dump, schema=schema)
    )


def like_dataclass[T](struct: type[T]) -> type[T]:
    """Class decorator that makes a frozen msgspec Struct usable like a frozen dataclass, with ``dataclasses`` functions and
    pydantic."""
    for name in ("__dataclass_fields__", "__dataclass_params__"):
        setattr(struct, name, _DataclassCompatAttribute(name, f"{struct.__name__} as a dataclass"))
    for name in ("__setattr__", "__delattr__"):
        setattr(struct, name, _refuse_change)
    setattr(struct, "__get_pydantic_core_schema__", classmethod(_pydantic_schema))  # noqa: B010
    return struct
