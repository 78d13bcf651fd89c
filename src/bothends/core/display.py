"""Formats counts, durations, sizes, keys and JSON for people, and parses keys that people type.

Counts that have stopped at a limit are marked, so that no text, page or JSON shows them as exact. Control characters in text
from messages are escaped, so that the text cannot control a terminal.
"""

from __future__ import annotations

import base64
import binascii
import re
from codecs import BOM_UTF8, getincrementaldecoder
from collections.abc import Iterable, Mapping
from typing import Any, overload

import msgspec

from bothends.errors import ConfigError

_PREFIX = "base64:"
_INDENTATION_MAX = 300_000
_STRUCTURE = re.compile(rb'"(?:[^"\\]++|\\.)*+"?|[][{},]')
_BINARY = re.compile("[\x00-\x08\x0e-\x1f\x7f]")
FRAME = re.compile(r'^  File "')
LIBRARY = re.compile(r'^  File ".*/(site-packages|lib/python3\.\d+)/')
_ACTIVE = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff]")
"""Control characters except tab and line feed, characters that reorder the rest of a line, and surrogates, which cannot be
encoded."""


def plural(count: int, one: str, many: str | None = None) -> str:
    """Returns the form of a word that agrees with ``count``. ``many`` is the plural, if it is not ``one`` with an s."""
    return one if count == 1 else many or f"{one}s"


def amount(count: int, one: str, many: str | None = None, *, grouped: bool = False) -> str:
    """Formats a count with its noun: ``1 relay``, ``2 relays``. ``grouped`` separates the thousands with commas."""
    return f"{count:{',' if grouped else ''}} {plural(count, one, many)}"


@overload
def duration(seconds: float, *, tenths: bool = True, days: str = "d") -> str: ...
@overload
def duration(seconds: None) -> None: ...
def duration(seconds: float | None, *, tenths: bool = True, days: str = "d") -> str | None:
    """Rounds a duration to the largest unit that it contains twice: ``1.5 s``, ``90 s``, ``4 min``, ``3 h``, ``2 d``."""
    if seconds is None:
        return None
    for unit, length in ((days, 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:,.0f} {unit}"
    return f"{seconds:.1f} s" if tenths and seconds < 10 else f"{seconds:.0f} s"


def describe_dead_letters(count: int, consumers: Iterable[str]) -> str:
    """Formats a number of dead letters with their consumers: ``2 dead letters of shop.mail, shop.stock``."""
    names = ", ".join(sorted(set(consumers)))
    return amount(count, "dead letter") + (f" of {names}" if names else "")


def size(count: int) -> str:
    """Formats a number of bytes with decimal units: ``512 kB``, ``1.5 MB``, ``2.0 GB``."""
    kilobytes = count / 1000
    if kilobytes < 1000:
        return f"{kilobytes:.0f} kB"
    return f"{kilobytes / 1000:.1f} MB" if kilobytes < 1_000_000 else f"{kilobytes / 1_000_000:.1f} GB"


def shown(key: bytes | memoryview | None) -> str | None:
    """Formats ``key`` as text that ``parse`` turns back into the same bytes: as UTF-8, or as ``base64:...``."""
    if key is None:
        return None
    key = bytes(key)
    try:
        text = key.decode()
    except UnicodeDecodeError:
        text = ""
    if (text or not key) and text.isprintable() and not text.startswith(_PREFIX):
        return text
    return _PREFIX + base64.b64encode(key).decode()


def as_text(value: bytes, *, is_cut: bool = False) -> str | None:
    """Decodes a body or header for display. Returns None if it is not UTF-8, or has control characters that suggest binary
    data. With ``is_cut``, the value was truncated, so an incomplete last character is accepted. The result still needs escaping
    for a terminal or a web page."""
    try:
        text = getincrementaldecoder("utf-8")().decode(value, final=not is_cut)
    except UnicodeDecodeError:
        return None
    return None if _BINARY.search(text) else text


def parse(text: str) -> bytes:
    """Converts a key that a user typed, as text or as ``base64:...``, to bytes. Raises ConfigError for invalid base64."""
    if not text.startswith(_PREFIX):
        return text.encode("utf-8", "surrogateescape")  # the bytes that the shell passed
    try:
        return base64.b64decode(text.removeprefix(_PREFIX), validate=True)
    except binascii.Error as error:
        raise ConfigError(f"{text!r} is not base64 ({error})") from error


def users_line(traceback: str) -> str | None:
    """Returns the location of the last frame of the user's own code in a traceback, as ``file:line, in function``, or None."""
    user_frames = [line for line in traceback.splitlines() if FRAME.match(line) and not LIBRARY.match(line)]
    match = re.match(r'  File "(.*)", line (\d+), in (.*)', user_frames[-1]) if user_frames else None
    return f"{match[1].rpartition('/')[2]}:{match[2]}, in {match[3]}" if match else None


def indented(body: bytes) -> str | None:
    """Pretty-prints a JSON body with one value on each line. Returns None if the body is not JSON, or is nested so deeply that
    the result would be mostly indentation."""
    depth = 0
    indentation_left = max(_INDENTATION_MAX, 4 * len(body))
    for token in _STRUCTURE.finditer(body):
        if not token[0].startswith(b'"'):
            depth += (token[0] in b"[{") - (token[0] in b"]}")
            indentation_left -= 2 * depth
            if indentation_left < 0:
                return None
    try:
        return msgspec.json.format(body.removeprefix(BOM_UTF8), indent=2).decode()
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return None


@overload
def rounded(value: float) -> float: ...
@overload
def rounded(value: None) -> None: ...
def rounded(value: float | None) -> float | None:
    """Rounds a rate or duration for the status output: to three decimals below 10, and otherwise to one decimal."""
    return None if value is None else round(value, 3 if value < 10 else 1)


class CappedCount(int):
    """A count that stopped at a limit, so the real value may be higher. It is printed with a trailing ``+``, and so is any sum
    that includes it. In JSON it is a plain number."""

    __slots__ = ()

    def __add__(self, other: object) -> CappedCount:
        return CappedCount(int(self) + other) if isinstance(other, int) else NotImplemented

    __radd__ = __add__

    def __str__(self) -> str:
        return format(self)

    def __format__(self, spec: str) -> str:
        return f"{int(self):{spec}}+"


def at_least(count: int, stopped: bool) -> int:
    """Returns ``count``, as a ``CappedCount`` (a lower bound) if counting ``stopped`` before the end."""
    return CappedCount(count) if stopped else count


def capped_names(row: Mapping[str, object]) -> list[str]:
    """Returns the names of the fields in ``row`` whose counts stopped at a limit, and so are only lower bounds."""
    return [name for name, value in row.items() if isinstance(value, CappedCount)]


def with_capped(row: dict[str, Any]) -> dict[str, Any]:
    """Returns ``row`` with a field ``capped``, which tells readers of the JSON which counts are only lower bounds."""
    return row | {"capped": capped_names(row)}


def escape_for_terminal(text: str) -> str:
    r"""Returns ``text`` with each character that a terminal would act on written as in Python: ``\x1b``."""
    return _ACTIVE.sub(lambda match: match[0].encode("unicode_escape").decode(), text)
