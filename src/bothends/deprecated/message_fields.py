"""Lets the functions of ``dataclasses`` take a ``Message``. msgspec and our codecs ask first whether it is a Struct."""

from __future__ import annotations

import dataclasses
import functools
from typing import Any

import msgspec

from bothends.deprecated import callers, warn

__all__ = ["AsOfDataclass"]

_READERS = ("fields", "replace", "_replace")
"""One of these reads the fields once in each call of ``replace``, ``asdict``, ``astuple`` and ``fields``."""
_TOOLS = ("_pytest", "pprint", "pydantic", "rich")
"""These look into every object that looks like a dataclass, and the program has not asked for that."""


@functools.cache
def _twin(struct: type[msgspec.Struct]) -> type:
    def given(value: Any) -> Any:
        return dataclasses.MISSING if value is msgspec.NODEFAULT else value

    return dataclasses.make_dataclass(struct.__name__, [
        (one.name, one.type, dataclasses.field(default=given(one.default), default_factory=given(one.default_factory)))
        for one in msgspec.structs.fields(struct)], frozen=True)


class AsOfDataclass:
    """An attribute of a Struct that has the value which it would have on a dataclass with the same fields."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, struct: type[msgspec.Struct]) -> Any:
        outside = (caller for caller in callers() if caller[0] != "bothends")
        package, function = next(outside, ("", ""))
        if package == "dataclasses" and function in _READERS and next(outside, ("", ""))[0] not in _TOOLS:
            warn("Message as a dataclass")
        return getattr(_twin(struct), self._name)
