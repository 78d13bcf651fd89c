"""Turns an error into texts of limited length: one line, or a traceback.

An error's text may have any length, and work on it keeps all other threads of the process waiting. So a text is cut before
anything but ``hide`` gets it. ``hide`` must come first, since half a secret cannot be recognised; it does not search a text
that is longer than ``SEARCHED_MAX``, but hides it whole. Credentials are always masked, after ``hide``.
"""

import os
import traceback
from collections.abc import Callable, Iterator
from itertools import islice
from pathlib import Path
from textwrap import indent
from types import FrameType
from typing import NamedTuple

from bothends.core.credentials import mask_credentials
from bothends.core.error_paths import stored_path
from bothends.core.redaction import SEARCHED_MAX
from bothends.errors import BothendsError, Unavailable

ERROR_MAX = 500
"""The most characters in an error's one-line text. Longer texts are cut in the middle, since the advice is at the end."""
OWN_ERROR_MAX = 2_000
"""The most characters in the one-line text of a bothends error, whose advice is longer than that of other errors."""
TRACEBACK_MAX = 4_000
_FRAMES_MAX = (24, 12, 6)
"""Most frames of each error in a traceback. The next smaller number is used if the traceback is too long."""
_ERRORS_MAX = 16
"""Most errors in one traceback: causes, contexts and members of groups."""
_NOTES_MAX = 16
_PACKAGE = str(Path(__file__).parents[1]) + os.sep
_CAUSE = "\nThe above exception was the direct cause of the following exception:\n\n"
_CONTEXT = "\nDuring handling of the above exception, another exception occurred:\n\n"


class _ChainedError(NamedTuple):
    """One error in a traceback's chain, with the heading that is printed before it and the prefix of its lines."""

    error: BaseException
    heading: str
    margin: str


def plain(text: str) -> str:
    """Returns ``text`` with all characters escaped that a database may refuse."""
    return text.replace("\0", "\\x00").encode("utf-8", "backslashreplace").decode()


def text_of(value: object) -> str:
    """Returns ``str(value)``, shortened if it is very long, and never raises. A shortened text is still longer than
    ``SEARCHED_MAX``, so later redaction hides it whole, even as part of another text, and cannot miss half a secret."""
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
    """Prepares a text for storage that is redacted only when it is shown. Returns the whole text, or a placeholder if it is too
    long, because cutting it could leave half a secret that redaction would not recognise."""
    return plain(text) if len(text) <= SEARCHED_MAX else f"(not stored: the text has more than {SEARCHED_MAX:,} characters)"


def quote_error(error: BaseException) -> str:
    """Returns an error's type and text, to be quoted in the text of another error that is redacted later."""
    return _named(type(error).__name__, text_of(error))


def describe_error(error: BaseException, hide: Callable[[str], str] = str) -> str:
    """Describes an error in one line of limited length, redacted by ``hide``. The line may be cut, so it cannot be redacted
    safely afterwards; use ``quote_error`` for that.

    The text of ``Unavailable`` is only a system's name, so the line also describes the error that it was raised from.
    """
    line = _one_line(error, hide)
    if isinstance(error, Unavailable) and error.__cause__ is not None:
        line += f" (caused by {_one_line(error.__cause__, hide)})"
    return _cut(line, OWN_ERROR_MAX if isinstance(error, BothendsError) else ERROR_MAX)


def traceback_of(error: BaseException, hide: Callable[[str], str] = str) -> str:
    """Returns the traceback without the frames of this package. If it is too long, frames in the middle are left out; its
    first lines and the line that raised the error always stay."""
    try:
        links = [(link, _last_lines(link.error, hide)) for link in _links(error, set())]
        for frames in _FRAMES_MAX:
            parts = (
                indent(link.heading + _shown(_stack(link.error, frames), hide) + last, link.margin) for link, last in links
            )
            whole = plain("".join(parts))
            if len(whole) <= TRACEBACK_MAX:
                return whole
        half = TRACEBACK_MAX // 2 - 5  # the error's own text is long
        return f"{whole[:half]}\n[...]\n{whole[-half:]}"
    except Exception as broken:
        return f"(no traceback: {type(broken).__name__})"


def is_small(error: BaseException) -> bool:
    """Returns whether ``error`` is small enough for Python's own traceback formatting, which cuts no text, to be quick. Returns
    False if reading an error's notes raises, since Python cannot format that traceback at all."""
    errors = [link.error for link in _links(error, set())]
    try:
        for chained in errors:
            hasattr(chained, "__notes__")
    except Exception:
        return False
    return (
        len(errors) < _ERRORS_MAX
        and all(len(_notes(chained)) < _NOTES_MAX for chained in errors)
        and sum(len(text_of(part)) for chained in errors for part in (chained, *_notes(chained))) <= SEARCHED_MAX
    )


def _shown(text: str, hide: Callable[[str], str]) -> str:
    return mask_credentials(hide(text))


def _one_line(error: BaseException, hide: Callable[[str], str]) -> str:
    return " ".join(plain(_named(type(error).__name__, _shown(text_of(error), hide))).split())


def _cut(text: str, most: int) -> str:
    half = most // 2
    return text if len(text) <= most else f"{text[: most - half - 1]}…{text[-half:]}"


def _named(name: str, text: str) -> str:
    return f"{name}: {text}" if text else name


def _links(error: BaseException, seen: set[int], heading: str = "", margin: str = "") -> Iterator[_ChainedError]:
    """Yields the errors of a traceback in Python's order: the cause, the error, the members of a group."""
    seen.add(id(error))
    earlier = error.__cause__ if error.__cause__ is not None or error.__suppress_context__ else error.__context__
    if earlier is not None and id(earlier) not in seen and len(seen) < _ERRORS_MAX:
        yield from _links(earlier, seen, heading, margin)
        heading = _CONTEXT if error.__cause__ is None else _CAUSE
    yield _ChainedError(error, heading, margin)
    for number, member in enumerate(error.exceptions[:_ERRORS_MAX] if isinstance(error, BaseExceptionGroup) else (), 1):
        if id(member) not in seen and len(seen) < _ERRORS_MAX:
            yield from _links(member, seen, f"---------------- {number} ----------------\n", f"{margin}  | ")


def _notes(error: BaseException) -> list[object]:
    notes = attribute_of(error, "__notes__", ())
    return list(islice(notes, _NOTES_MAX)) if isinstance(notes, list | tuple) else [notes]


def _last_lines(error: BaseException, hide: Callable[[str], str]) -> str:
    error_class = type(error)
    name = error_class.__qualname__ if error_class.__module__ in ("builtins", "__main__") else stored_path(error_class)
    text, *notes = (_shown(text_of(part), hide) for part in (error, *_notes(error)))
    return _cut("\n".join([_named(name, text), *notes]), TRACEBACK_MAX) + "\n"


def _stack(error: BaseException, most: int) -> str:
    """Formats at most ``most`` frames of an error's stack. If there are more, a quarter is taken from the start and the rest
    from the end."""
    frames: list[tuple[FrameType, int]] = list(traceback.walk_tb(error.__traceback__))
    kept = [(frame, line) for frame, line in frames if not frame.f_code.co_filename.startswith(_PACKAGE)] or frames
    if len(kept) > most:
        kept = kept[: most // 4] + kept[most // 4 - most :]
    lines = "".join(traceback.StackSummary.extract(iter(kept)).format())
    return f"Traceback (most recent call last):\n{lines}" if lines else ""
