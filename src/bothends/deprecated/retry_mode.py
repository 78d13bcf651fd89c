"""Keeps ``Retry(mode=...)`` and ``Retry.mode``. The mode is remembered and has no effect."""

from __future__ import annotations

import sys
from typing import Any, TypeVar

from bothends.deprecated import TOOLS, direct_user, warn

__all__ = ["NOT_GIVEN", "asks_to_block", "with_mode"]

T = TypeVar("T")

# Copies, which `is` tells from the text of a program: the default, and what `dataclasses.replace` hands on, do not warn.
_OWN = {mode: "".join(list(mode)) for mode in ("park", "block", "topic")}
NOT_GIVEN: Any = _OWN["park"]
_WRITTEN = sys.intern("park")
"""The default as a program's text has it. Any other "park" may come from a dump of today's ``Retry()``."""
_IN_PATTERNS = ("attempts", "first_s", "factor", "cap_s", "mode", "then", "crashes", "permanent", "transient")


class _Mode:
    def __get__(self, retry: object, owner: type) -> str:
        if retry is None:
            return _OWN["park"]
        if direct_user() not in ("dataclasses", "inspect", *TOOLS):
            warn("Retry.mode")
        return _OWN[vars(retry).get("mode", "park")]

    def __set__(self, retry: object, mode: object) -> None:
        if not isinstance(mode, str) or mode not in _OWN:
            raise ValueError(f"mode is 'park', 'block' or 'topic', not {mode!r}; leave it out, since it has no effect")
        if mode is _WRITTEN or (mode != "park" and mode is not _OWN[mode]):
            warn(f"Retry(mode='{_OWN[mode]}')")
        vars(retry)["mode"] = _OWN[mode]


def asks_to_block(retry: object) -> bool:
    """Returns whether a Retry has ``mode="block"``, which promised more order than a key's. Gives no warning."""
    return vars(retry).get("mode") == "block"


def with_mode(retry: type[T]) -> type[T]:
    """Makes the field ``mode`` of a finished dataclass warn, and lets ``case Retry(...)`` take every field by position."""
    setattr(retry, "mode", _Mode())  # noqa: B010
    setattr(retry, "__match_args__", _IN_PATTERNS)  # noqa: B010
    return retry
