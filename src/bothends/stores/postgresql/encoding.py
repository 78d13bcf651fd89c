"""Fits the texts of errors to a database whose encoding is not UTF8, and which refuses characters that it lacks."""

from __future__ import annotations

import re
from typing import Any

from bothends.stores.steps import Sql

__all__ = ["codec_of", "fitted"]

_PROSE = frozenset({"error", "errors", "history", "reason", "reasons", "detail", "why", "holds"})
"""Names of the parameters that are only read by people. Ids, names and results are never changed."""


def codec_of(server_encoding: str) -> str | None:
    """Returns Python's codec for the characters that such a database surely takes, or None if it takes all."""
    if server_encoding == "UTF8":
        return None
    return server_encoding.replace("WIN", "cp") if re.fullmatch(r"LATIN\d+|WIN125\d", server_encoding) else "ascii"


def fitted(statement: Sql, codec: str | None) -> Sql:
    """Writes missing characters like ``&#8217;``. That has no backslash, so it is right inside JSON too."""
    if codec is None:
        return statement

    def fit(value: Any) -> Any:
        if isinstance(value, list):
            return [fit(one) for one in value]
        return value.encode(codec, "xmlcharrefreplace").decode(codec) if isinstance(value, str) else value

    return statement._replace(
        params={name: fit(value) if name in _PROSE else value for name, value in statement.params.items()})
