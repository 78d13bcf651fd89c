"""Finds the line of application code that has called an ORM, so that a warning or an error can name it."""

import sys
from types import FrameType
from typing import Any, NamedTuple

_LIBRARY_PACKAGES = ("asgiref", "bothends", "contextlib", "django", "flask_sqlalchemy", "sqlalchemy", "sqlmodel")


class SourceLine(NamedTuple):
    file: str
    number: int

    def __str__(self) -> str:
        return f"{self.file}:{self.number}"


def package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", "")).partition(".")[0]


def find_calling_line() -> SourceLine:
    frame = sys._getframe(1)
    while package_of(frame) in _LIBRARY_PACKAGES:
        before = frame.f_back or _find_parent_greenlet_frame()
        if before is None or before is frame:
            break
        frame = before
    return SourceLine(frame.f_code.co_filename, frame.f_lineno)


def _find_parent_greenlet_frame() -> FrameType | None:
    """Returns the frame in which a coroutine waits for its session. ``AsyncSession`` runs a plain session in a greenlet,
    which has a stack of its own."""
    greenlet: Any = sys.modules.get("greenlet")
    parent = None if greenlet is None else greenlet.getcurrent().parent
    return None if parent is None else parent.gr_frame
