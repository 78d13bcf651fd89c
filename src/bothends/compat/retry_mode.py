"""Keeps the deprecated ``Retry(mode=...)`` and ``Retry.mode`` working. The mode is stored, but has no effect."""

import sys
from typing import Any

from bothends.compat import TOOLS, direct_user, warn

# Private copies of the mode strings, which `is` can distinguish from literals in a program. So neither the default nor a value
# that `dataclasses.replace` passes on causes a warning.
_OWN = {mode: "".join(list(mode)) for mode in ("park", "block", "topic")}
NOT_GIVEN: Any = _OWN["park"]
_WRITTEN = sys.intern("park")
"""The interned "park", as a literal in a program has it. Any other "park" may come from a dump of a current ``Retry()``, and
causes no warning."""
_IN_PATTERNS = ("attempts", "first_s", "factor", "cap_s", "mode", "then", "crashes", "permanent", "transient")


class _DeprecatedRetryMode:
    """The descriptor for ``Retry.mode``, which warns when a program reads or sets it."""

    def __get__(self, retry: object, owner: type) -> str:
        if retry is None:
            return _OWN["park"]
        if "mode" not in vars(retry):  # msgspec builds a Retry without ``__init__``, and then looks for the unset fields
            vars(retry)["mode"] = NOT_GIVEN
        elif direct_user() not in ("dataclasses", "inspect", *TOOLS):
            warn("Retry.mode")
        return _OWN[vars(retry)["mode"]]

    def __set__(self, retry: object, mode: object) -> None:
        if not isinstance(mode, str) or mode not in _OWN:
            raise ValueError(f"mode must be 'park', 'block' or 'topic', not {mode!r}; leave it out, since it has no effect")
        if mode is _WRITTEN or (mode != "park" and mode is not _OWN[mode]):
            warn(f"Retry(mode='{_OWN[mode]}')")
        vars(retry)["mode"] = _OWN[mode]


def asks_to_block(retry: object) -> bool:
    """Returns whether a Retry has the deprecated ``mode="block"``, which promised ordering beyond a single key. Issues no
    warning."""
    return vars(retry).get("mode") == "block"


def with_mode[T](retry: type[T]) -> type[T]:
    """Class decorator that makes the ``mode`` field of the Retry dataclass warn, and lets ``case Retry(...)`` match every field
    by position."""
    setattr(retry, "mode", _DeprecatedRetryMode())  # noqa: B010
    setattr(retry, "__match_args__", _IN_PATTERNS)  # noqa: B010
    return retry
