"""Shortens and redacts values for reports, which end up in terminals and build logs. Runs are compared on the full values."""

from __future__ import annotations

import re

from bothends.telemetry.logs import one_line

_HIDDEN = "***"
_SHOWN_MAX = 200
_NAMES = r"passw|secret|token|credential|authorization|(?:api|access|private)[_-]?key|card_?number|cv[cv]"
_SECRET = re.compile(_NAMES, re.IGNORECASE)
_WITHIN = re.compile(rf"""((?:{_NAMES})\w*["']?(?:: ?|=))("[^"]*"?|'[^']*'?|[^\s,&)}}]+)""", re.IGNORECASE)
_IN_A_PATH = re.compile(r"[^/]*[A-Za-z0-9]{20}[^/]*")
"""Matches a path segment that looks like a token, such as the last part of a webhook's URL."""


def shown(name: str, value: str) -> str:
    """Returns the ``value`` of the argument or column ``name`` for a report: shortened, on one line, and with secrets hidden,
    which are recognised by their names."""
    if _SECRET.search(name) and value != "None":
        return _HIDDEN
    text = _WITHIN.sub(rf"\1{_HIDDEN}", value[:_SHOWN_MAX])
    if len(value) > _SHOWN_MAX:
        text += "…"
    return one_line(_IN_A_PATH.sub(_HIDDEN, text) if name == "path" else text)
