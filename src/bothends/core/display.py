"""Formats counts, sizes, keys and JSON for people, and parses keys that people type."""

from __future__ import annotations

import base64
import binascii
import re
from codecs import BOM_UTF8, getincrementaldecoder
from collections.abc import Iterable
from typing import overload

import msgspec

from bothends.errors import ConfigError

__all__ = ["FRAME", "LIBRARY", "amount", "as_text", "indented", "letters_of", "parse", "rounded", "shown", "size", "users_line"]

_PREFIX = "base64:"
_INDENTATION_MAX = 300_000
_STRUCTURE = re.compile(rb'"(?:[^"\\]++|\\.)*+"?|[][{},]')
_BINARY = re.compile("[\x00-\x08\x0e-\x1f\x7f]")
FRAME = re.compile(r'^  File "')
LIBRARY = re.compile(r'^  File ".*/(site-packages|lib/python3\.\d+)/')


def amount(count: int, one: str, many: str | None = None) -> str:
    """Formats a count with its noun: ``1 relay``, ``2 relays``. ``many`` is the plural, if it is not ``one`` with an s."""
    return f"{count} {one if count == 1 else many or f'{one}s'}"


def letters_of(count: int, consumers: Iterable[str]) -> str:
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
    """Returns a body or a header as text, or None if it is not UTF-8 or has control characters that no text has. A cut may
    have split the last character. The result still needs escaping for a terminal or a page."""
    try:
        text = getincrementaldecoder("utf-8")().decode(value, final=not is_cut)
    except UnicodeDecodeError:
        return None
    return None if _BINARY.search(text) else text


def parse(text: str) -> bytes:
    """Returns the bytes of a key as typed. Raises ConfigError for invalid base64."""
    if not text.startswith(_PREFIX):
        return text.encode("utf-8", "surrogateescape")  # the bytes that the shell passed
    try:
        return base64.b64decode(text.removeprefix(_PREFIX), validate=True)
    except binascii.Error as error:
        raise ConfigError(f"{text!r} is not base64 ({error})") from error


def users_line(traceback: str) -> str | None:
    """Returns the last line of the user's own code in the traceback."""
    own = [line for line in traceback.splitlines() if FRAME.match(line) and not LIBRARY.match(line)]
    found = re.match(r'  File "(.*)", line (\d+), in (.*)', own[-1]) if own else None
    return f"{found[1].rpartition('/')[2]}:{found[2]}, in {found[3]}" if found else None


def indented(body: bytes) -> str | None:
    """Returns JSON with a line for each value. None if it is not JSON, or so deep that the indentation would be most of it."""
    depth = 0
    room = max(_INDENTATION_MAX, 4 * len(body))
    for token in _STRUCTURE.finditer(body):
        if not token[0].startswith(b'"'):
            depth += (token[0] in b"[{") - (token[0] in b"]}")
            room -= 2 * depth
            if room < 0:
                return None
    try:
        return msgspec.json.format(body.removeprefix(BOM_UTF8), indent=2).decode()
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return None


@overload
def rounded(value: float) -> float: ...
@overload
def rounded(value: None) -> None: ...
def rounded(value: float | None) -> float | None:
    """Rounds a rate or duration for the status: to three decimals, and from 10 on to one."""
    return None if value is None else round(value, 3 if value < 10 else 1)
