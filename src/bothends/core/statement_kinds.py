"""Classifies an application's SQL statements by their text."""

import re

_WRITE = re.compile(
    r"(?:[\s(]|--[^\n]*\n|/\*(?>.*?\*/))*+"
    r"(?:insert|update|delete|merge|replace|truncate|create|alter|drop|call|with\b.*?[()]\s*+(?:insert|update|delete|merge))\b",
    re.I | re.S,
)
_SETTING = re.compile(r"\s*+set\s|.*?\bset_config\s*+\(", re.I | re.S)
_READ_CHARS = 2_000


def is_write(sql: object, read_chars: int = _READ_CHARS) -> bool:
    """Returns whether a statement is a write, judging by its text alone. A statement that is not a string counts as a write."""
    return not isinstance(sql, str) or _WRITE.match(sql, 0, read_chars) is not None


def is_setting(sql: object) -> bool:
    """Returns whether a statement changes a session setting, judging by its text alone."""
    return isinstance(sql, str) and _SETTING.match(sql, 0, _READ_CHARS) is not None
