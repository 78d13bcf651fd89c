"""Turns an error into texts of limited length: one line, or a traceback.

An error's text may have any length, and work on it keeps all other threads of the process waiting. So a text is cut before
anything but ``hide`` gets it. ``hide`` must come first, since half a secret cannot be recognised; it does not search a text
that is longer than ``SEARCHED_MAX``, but hides it whole.
"""

from __future__ import annotations

import os
import traceback
from collections.abc import Callable, Iterator
from itertools import islice
from pathlib import Path
from textwrap import indent
from types import FrameType
from typing import NamedTuple

from bothends.core.redaction import SEARCHED_MAX
from bothends.errors import BothendsError

__all__ = [
    "ERROR_MAX",
    "TRACEBACK_MAX",
    "attribute_of",
    "describe_error",
    "is_small",
    "plain",
    "quote_error",
    "text_of",
    "traceback_of",
    "uncut",
]

ERROR_MAX = 500
"""Characters of the one-line text of an error. Longer texts are cut in the middle, since the advice stands at the end."""
OWN_ERROR_MAX = 2_000
"""The same limit for errors of this package, whose advice is longer."""
TRACEBACK_MAX = 4_000
_FRAMES_MAX = (24, 12, 6)
"""Most frames of each error in a traceback. The next smaller number is used if the traceback is too long."""
_ERRORS_MAX = 16
"""Most errors in one traceback: causes, contexts and members of groups."""
_NOTES_MAX = 16
_PACKAGE = str(Path(__file__).parents[1]) + os.sep
_CAUSE = "\nThe above exception was the direct cause of the following exception:\n\n"
_CONTEXT = "\nDuring handling of the above exception, another exception occurred:\n\n"


class _Link(NamedTuple):
    """One error of a traceback, with the line before it and the prefix of its lines."""

    error: BaseException
    heading: str
    margin: str


def plain(text: str) -> str:
    """Returns ``text`` with all characters escaped that a database may refuse."""
    return text.replace("\0", "\\x00").encode("utf-8", "backslashreplace").decode()


def text_of(value: object) -> str:
    """Returns ``str(value)``, and never raises. A text that had to be cut is still longer than ``SEARCHED_MAX``, so it is
    safe to redact it later, also as a part of another text."""
    try:
        return _cut(str.__str__(str(value)), SEARCHED_MAX + 1)  # the result of ``__str__`` may be of a subclass
    except Exception as broken:
        return f"(its text cannot be read: {type(broken).__name__})"


def attribute_of(error: object, name: str, default: object = None) -> object:
    """Returns an attribute that an error may lack, and never raises. An error whose ``__getattr__`` reads from a dict raises
    KeyError for it, which ``getattr`` lets through."""
    try:
        return getattr(error, name, default)
    except Exception:
        return default


def uncut(text: str) -> str:
    """Returns a text for storing that is redacted only when it is shown: all of it, or nothing of it."""
    return plain(text) if len(text) <= SEARCHED_MAX else f"(not stored: the text has more than {SEARCHED_MAX:,} characters)"


def quote_error(error: BaseException) -> str:
    """Returns type and text of an error, for the text of another error that is redacted later."""
    return _named(type(error).__name__, text_of(error))


def describe_error(error: BaseException, hide: Callable[[str], str] = str) -> str:
    """Describes an error in one line of limited length. It is too late to redact the result; see ``quote_error``."""
    line = " ".join(plain(_named(type(error).__name__, hide(text_of(error)))).split())
    return _cut(line, OWN_ERROR_MAX if isinstance(error, BothendsError) else ERROR_MAX)


def traceback_of(error: BaseException, hide: Callable[[str], str] = str) -> str:
    """Returns the traceback without the frames of this package. If it is too long, frames in the middle are left out; its
    first lines and the line that raised the error always stay."""
    try:
        links = [(link, _last_lines(link.error, hide)) for link in _links(error, set())]
        for frames in _FRAMES_MAX:
            whole = plain(
                "".join(indent(link.heading + hide(_stack(link.error, frames)) + last, link.margin) for link, last in links)
            )
            if len(whole) <= TRACEBACK_MAX:
                return whole
        half = TRACEBACK_MAX // 2 - 5  # the error's own text is long
        return f"{whole[:half]}\n[...]\n{whole[-half:]}"
    except Exception as broken:
        return f"(no traceback: {type(broken).__name__})"


def is_small(error: BaseException) -> bool:
    """Returns whether Python's own traceback of ``error``, which cuts no text, is quickly made. It cannot be made at all if
    asking an error for its notes raises."""
    errors = [link.error for link in _links(error, set())]
    try:
        for one in errors:
            hasattr(one, "__notes__")
    except Exception:
        return False
    return (
        len(errors) < _ERRORS_MAX
        and all(len(_notes(one)) < _NOTES_MAX for one in errors)
        and sum(len(text_of(part)) for one in errors for part in (one, *_notes(one))) <= SEARCHED_MAX
    )


def _cut(text: str, most: int) -> str:
    half = most // 2
    return text if len(text) <= most else f"{text[: most - half - 1]}…{text[-half:]}"


def _named(name: str, text: str) -> str:
    return f"{name}: {text}" if text else name


def _links(error: BaseException, seen: set[int], heading: str = "", margin: str = "") -> Iterator[_Link]:
    """Yields the errors of a traceback in Python's order: the cause, the error, the members of a group."""
    seen.add(id(error))
    earlier = error.__cause__ if error.__cause__ is not None or error.__suppress_context__ else error.__context__
    if earlier is not None and id(earlier) not in seen and len(seen) < _ERRORS_MAX:
        yield from _links(earlier, seen, heading, margin)
        heading = _CONTEXT if error.__cause__ is None else _CAUSE
    yield _Link(error, heading, margin)
    for number, member in enumerate(error.exceptions[:_ERRORS_MAX] if isinstance(error, BaseExceptionGroup) else (), 1):
        if id(member) not in seen and len(seen) < _ERRORS_MAX:
            yield from _links(member, seen, f"---------------- {number} ----------------\n", f"{margin}  | ")


def _notes(error: BaseException) -> list[object]:
    notes = attribute_of(error, "__notes__", ())
    return list(islice(notes, _NOTES_MAX)) if isinstance(notes, list | tuple) else [notes]


def _last_lines(error: BaseException, hide: Callable[[str], str]) -> str:
    kind = type(error)
    name = kind.__qualname__ if kind.__module__ in ("builtins", "__main__") else f"{kind.__module__}.{kind.__qualname__}"
    text, *notes = (hide(text_of(part)) for part in (error, *_notes(error)))
    return _cut("\n".join([_named(name, text), *notes]), TRACEBACK_MAX) + "\n"


def _stack(error: BaseException, most: int) -> str:
    """Returns at most ``most`` frames: the first quarter, and the last ones."""
    frames: list[tuple[FrameType, int]] = list(traceback.walk_tb(error.__traceback__))
    kept = [(frame, line) for frame, line in frames if not frame.f_code.co_filename.startswith(_PACKAGE)] or frames
    if len(kept) > most:
        kept = kept[: most // 4] + kept[most // 4 - most :]
    lines = "".join(traceback.StackSummary.extract(iter(kept)).format())
    return lines and f"Traceback (most recent call last):\n{lines}"
