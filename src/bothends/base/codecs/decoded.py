"""Passes the values of an Avro or Protobuf body on to the event's JSON codec without changing them."""

from __future__ import annotations

import math
from typing import Any, Literal

import msgspec

from bothends.base.codecs.binary import ParsedBody

Need = Literal["no", "optional", "yes"]
"""Whether decoding a body requires the schema that it was written with."""


class UnreadableValue:
    """Stands for a value that Python cannot hold, such as a date after the year 9999. No field's type accepts it, so it stops
    only a consumer that reads that field, with the field's name."""


def encode_exactly(values: Any, *, floats: bool) -> bytes | ParsedBody:
    """Encodes decoded values as JSON, or returns them as a ``ParsedBody`` if JSON would turn NaN or infinity into null.
    ``floats`` says whether the schema has any floats."""
    body = msgspec.json.encode(values)
    return as_parsed(values) if floats and b"null" in body and not _finite(values) else body


def as_parsed(values: Any) -> ParsedBody:
    return ParsedBody(_plain(values))


def _finite(value: Any) -> bool:
    if isinstance(value, (dict, list)):
        return all(map(_finite, value.values() if isinstance(value, dict) else value))
    return not isinstance(value, float) or math.isfinite(value)


def _plain(value: Any) -> Any:
    """Returns ``value`` as it would be after writing and parsing JSON, but keeps floats such as NaN, which JSON cannot
    write."""
    if isinstance(value, dict):
        plain = {_plain(str(name)): _plain(item) for name, item in value.items()}
        return plain if all(isinstance(name, str) for name in plain) else UnreadableValue()
    if isinstance(value, list):
        return [_plain(item) for item in value]
    if isinstance(value, (float, UnreadableValue)):
        return value
    try:
        return msgspec.json.decode(msgspec.json.encode(value))
    except UnicodeError:
        return UnreadableValue()
