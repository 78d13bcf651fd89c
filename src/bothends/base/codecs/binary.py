"""Converts values between an event's JSON and Avro or Protobuf: passes those of a body on to the event's JSON codec unchanged,
and converts ``bytes`` fields between event classes that encode them differently.

Dataclasses and Structs write base64. Pydantic models write text, or on request base64 with the URL alphabet. A header says how
the writer encoded each field, and a reader that expects another encoding converts it. A body without the header is never
converted.
"""

from __future__ import annotations

import base64
import math
from codecs import BOM_UTF8
from collections.abc import Callable, Iterator
from decimal import Decimal
from functools import lru_cache
from typing import Any, Literal, NamedTuple

import msgspec

from bothends.base.codecs.json import codec_for
from bothends.base.codecs.schemas import json_schema
from bothends.base.events import is_pydantic
from bothends.core.compatibility import Schema, alternatives
from bothends.errors import Undecodable
from bothends.message import Headers

_HEADER = "bothends-bytes"
_HEADER_MAX = 10_000
_OF_MODELS = {"binary": "text", "base64url": "base64url"}
_WRITERS: dict[str, Callable[[bytes], object]] = {
    "base64": bytes,
    "base64url": lambda data: base64.urlsafe_b64encode(data).decode(),
    "text": bytes.decode,
}
"""For each encoding, converts bytes to the value from which msgspec writes that encoding."""
_FROM_URL = str.maketrans("-_", "+/")
_EVERY = None
"""The step of a path that stands for every item of a list or dict."""
_Path = tuple[str | None, ...]
_marks = msgspec.json.Decoder(dict[str, str]).decode
Need = Literal["no", "optional", "yes"]
"""Whether decoding a body requires the schema that it was written with."""


class ParsedBody(NamedTuple):
    """A body that is already parsed, because it has values that JSON cannot represent. ``Codec.convert`` accepts these
    values."""

    values: Any


@lru_cache(maxsize=4096)
@lru_cache(maxsize=4096)
def mark_of(cls: Any) -> bytes | None:
    """Returns the value of the header ``bothends-bytes``, which says how ``cls`` encodes its bytes fields, or None if no header
    is needed."""
    places = _bytes_fields(cls)
    mark = msgspec.json.encode({_pointer(path): form for path, form in places.items()})
    return mark if places and len(mark) <= _HEADER_MAX else None


def version_mark(cls: Any, version: int) -> list[tuple[str, bytes]]:
    """Returns the header, if one is needed, with the mark for a newer version of an event, whose body is a header too."""
    return [] if (mark := mark_of(cls)) is None else [(f"{_HEADER}-{version}", mark)]


def read_version(body: bytes, headers: dict[str, bytes], cls: Any, version: int) -> Any:
    """Decodes the body of a version header. Raises Undecodable."""
    return read(body, marked((), headers.get(f"{_HEADER}-{version}")), cls)


def find_mark(headers: Headers) -> bytes | None:
    return dict(headers).get(_HEADER)


def marked(headers: Headers, mark: bytes | None) -> list[tuple[str, bytes]]:
    """Returns the headers with ``mark`` as the header ``bothends-bytes``. Removes any such header that was copied from another
    message."""
    others = [header for header in headers if header[0] != _HEADER]
    return others if mark is None else [*others, (_HEADER, mark)]


def read(body: bytes | ParsedBody, headers: Headers, cls: Any) -> Any:
    """Decodes ``body`` as an event of class ``cls``, converting bytes fields that the writer encoded differently. Raises
    Undecodable."""
    codec = codec_for(cls)
    places = _bytes_fields(cls)
    if places and (mark := find_mark(headers)) is not None:
        body = _converted(body, mark, places)
    return codec.convert(body.values) if isinstance(body, ParsedBody) else codec.decode(body)


def _converted(body: bytes | ParsedBody, mark: bytes, places: dict[_Path, str]) -> bytes | ParsedBody:
    """Re-encodes a body's bytes fields from the writer's encodings, given in ``mark``, to the reader's, given in ``places``.
    Returns JSON wherever it can, since a pydantic model reads some of its other fields differently from parsed values."""
    try:
        forms = _marks(mark)
        foreign = {path: form for path, expected in places.items() if (form := forms.get(_pointer(path), expected)) != expected}
        if not foreign:
            return body

        def rewritten(values: Any, *, parsed: bool) -> Any:
            for path, form in foreign.items():
                values = _rewritten(values, path, form, bytes if parsed else _WRITERS[places[path]])
            return values

        if isinstance(body, ParsedBody):
            return ParsedBody(rewritten(body.values, parsed=True))
        try:
            return msgspec.json.encode(rewritten(_verbatim(body.removeprefix(BOM_UTF8)), parsed=False))
        except UnicodeDecodeError:  # binary data, for a model that reads text
            return ParsedBody(rewritten(_exact(body.removeprefix(BOM_UTF8)), parsed=True))
    except (msgspec.DecodeError, ValueError, ArithmeticError, RecursionError) as error:
        raise Undecodable(f"the body does not match its header {_HEADER}: {error}") from error


def _number(token: str) -> float | Decimal:
    """Parses a JSON number as a float, or as a Decimal if a float would change its digits."""
    return float(token) if Decimal(repr(float(token))).as_tuple() == Decimal(token).as_tuple() else Decimal(token)


_exact = msgspec.json.Decoder(float_hook=_number).decode
_verbatim = msgspec.json.Decoder(float_hook=lambda token: msgspec.Raw(token.encode())).decode


def _rewritten(value: Any, path: _Path, form: str, write: Callable[[bytes], object]) -> Any:
    if not path:
        if not isinstance(value, str):
            return value
        return write(value.encode() if form == "text" else base64.b64decode(value.translate(_FROM_URL), validate=True))
    step = path[0]
    rest = path[1:]
    if isinstance(value, dict):
        return {name: _rewritten(item, rest, form, write) if step in (name, _EVERY) else item for name, item in value.items()}
    if isinstance(value, list):
        return [_rewritten(item, rest, form, write) if step in (str(n), _EVERY) else item for n, item in enumerate(value)]
    return value


def _pointer(path: _Path) -> str:
    return "".join(f"/{'*' if step is _EVERY else step}" for step in path)


@lru_cache(maxsize=4096)
def _bytes_fields(cls: Any) -> dict[_Path, str]:
    """Returns the path and the encoding of each bytes field of ``cls``. Leaves out a field that may also hold other text.
    Returns nothing for a class that contains itself or converts its bytes with its own code."""
    if is_pydantic(cls):
        from bothends.base.codecs.models import has_plain_bytes

        if not has_plain_bytes(cls):
            return {}
    try:
        texts = list(_texts(json_schema(cls), ()))
    except Exception:  # a class that JSON Schema cannot describe is still a valid event, and travels unmarked
        return {}
    forms: dict[_Path, set[str | None]] = {}
    for path, form in texts:
        forms.setdefault(path, set()).add(form)
    if any(form == "$ref" for _, form in texts):
        return {}
    return {path: form for path, (form, *others) in forms.items() if form is not None and not others}


def _texts(schema: Schema, path: _Path) -> Iterator[tuple[_Path, str | None]]:
    """Yields the path of each string in a JSON Schema, with its encoding if the string stands for bytes."""
    for alternative in alternatives(schema):
        if "$ref" in alternative:
            yield path, "$ref"
        elif alternative.get("type") == "string" or "enum" in alternative:
            yield path, alternative.get("contentEncoding") or _OF_MODELS.get(alternative.get("format", ""))
        inner = [
            *alternative.get("properties", {}).items(),
            *((str(n), item) for n, item in enumerate(alternative.get("prefixItems", ()))),
            (_EVERY, alternative.get("items")),
            (_EVERY, alternative.get("additionalProperties")),
        ]
        for step, part in inner:
            if isinstance(part, dict):
                yield from _texts(part, (*path, step))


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
