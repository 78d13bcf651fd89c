"""Stores any text in a database whose encoding is not UTF8, and which refuses characters that it lacks.

Such a character is written as DEL, its number in hexadecimal, and a semicolon, and is read back as it was. No id, source or
type has a DEL of its own, so two names never become one. The form needs no quoting in JSON or in an array.
"""

import codecs
import json
import re
from collections.abc import Callable
from functools import partial
from typing import Any

from bothends.stores.steps import Sql, SqlResult

_NOT_ASCII = re.compile(r"[^\x00-\x7f]")
_ESCAPED = re.compile(r"\x7f((?:10|[1-9a-f])[0-9a-f]{4}|[1-9a-f][0-9a-f]{2,3}|[89a-f][0-9a-f]);")


def codec_of(server_encoding: str) -> str | None:
    """Returns the name of the Python codec for a PostgreSQL server encoding; None for UTF8, which takes all characters, or if
    Python has no such codec."""
    if server_encoding == "UTF8":
        return None
    try:
        return codecs.lookup(server_encoding.replace("WIN", "cp").replace("KOI8", "koi8_")).name
    except LookupError:
        return None


def fitted(statement: Sql, codec: str | None) -> Sql:
    """Returns ``statement`` with those characters in its parameters escaped that the database's encoding (``codec``) lacks."""
    if codec is None:
        return statement
    params = dict(statement.params)
    if "content_type" in params:
        # This statement adds events. Relays publish them as they are stored, so our escapes must not be used. Only their
        # attributes are JSON, which has escapes of its own.
        if "attributes" in params:
            params["attributes"] = _each_text(params["attributes"], lambda text: json.dumps(json.loads(text)))
        return statement._replace(params=params)
    for name, value in params.items():
        if f"cast(:{name} as json)" in statement.text:  # the server would turn the escapes of JSON into characters
            params[name] = json.dumps(json.loads(value), ensure_ascii=False)
    escape = partial(_NOT_ASCII.sub, lambda match: match[0] if match[0].encode(codec, "ignore") else f"\x7f{ord(match[0]):x};")
    return statement._replace(params={name: _each_text(value, escape) for name, value in params.items()})


def restored(result: SqlResult, codec: str | None) -> SqlResult:
    """Returns a query result with the characters unescaped that ``fitted`` escaped for the database's encoding."""
    if codec is None:
        return result
    return result._replace(rows=_each_text(result.rows, partial(_ESCAPED.sub, lambda match: chr(int(match[1], 16)))))


def _each_text(value: Any, change: Callable[[str], str]) -> Any:
    if type(value) in (list, tuple):
        return type(value)(_each_text(item, change) for item in value)
    return change(value) if isinstance(value, str) else value
