"""Keeps the deprecated ``Blame.EVENT`` and ``Blame.PLACE`` working. They are not enum members, so a ``match`` over ``Blame``
needs no case for them."""

from __future__ import annotations

import enum
from typing import TYPE_CHECKING, Any

from bothends.compat import REPLACED, warn


def _member(blames: Any, old: str) -> Any:
    warn(f"Blame.{old}")
    return blames[REPLACED[f"Blame.{old}"].removeprefix("Blame.")]


class DeprecatingEnumMeta(enum.EnumType):
    """The metaclass of ``Blame``. It resolves the deprecated members, with a warning, by attribute, by name and by value."""

    @property
    def EVENT[T](cls: type[T]) -> T:
        member: T = _member(cls, "EVENT")
        return member

    @property
    def PLACE[T](cls: type[T]) -> T:
        member: T = _member(cls, "PLACE")
        return member

    if not TYPE_CHECKING:

        def __getitem__(cls, name):
            return _member(cls, name) if name in ("EVENT", "PLACE") else super().__getitem__(name)

        def __call__(cls, value):
            return _member(cls, value.upper()) if value in ("event", "place") else super().__call__(value)
