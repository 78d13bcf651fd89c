"""Escapes control characters in text from messages, so that it cannot control a terminal."""

from __future__ import annotations

import re

_ACTIVE = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff]")
"""Control characters except tab and line feed, characters that reorder the rest of a line, and surrogates, which cannot be
encoded."""


def escape_for_terminal(text: str) -> str:
    r"""Returns ``text`` with each character that a terminal would act on written as in Python: ``\x1b``."""
    return _ACTIVE.sub(lambda match: match[0].encode("unicode_escape").decode(), text)
