"""Encodes the values that are stored without headers: replies, and the results of ``ctx.once`` and of the inbox.

If a value has ``bytes`` fields, the mark that says how they are encoded (``binary.py``) follows its JSON, as a line of white
space: a space for each 0 bit, and a tab for each 1 bit. Every JSON parser skips that line, also those of releases up to 0.4.0,
and whatever replaces or erases the value does the same to its mark. This form is stored, so it must not change.
"""

import re
from contextlib import suppress
from typing import Any

from bothends.base.codecs.binary import base64_mark_of, mark_of, marked, read
from bothends.base.codecs.json import codec_for
from bothends.base.events import is_pydantic
from bothends.errors import InvalidEvent, Undecodable
from bothends.message import Headers

_TO_SPACE, _TO_BITS = bytes.maketrans(b"01", b" \t"), bytes.maketrans(b" \t", b"01")
_MARK_LINE = re.compile(rb" \t\t\t\t \t\t(?:[ \t]{8})+")
"""Whole bytes, of which the first is ``{``."""
_BINARY = b"binary:"
"""Precedes a model whose text bytes are written as base64. Releases up to 0.4.0 must refuse it, since they would misread it."""


def with_mark(body: bytes, mark: bytes | None) -> bytes:
    if not mark or not mark.startswith(b"{"):
        return body
    return body + b"\n" + f"{int.from_bytes(mark):0{8 * len(mark)}b}".encode().translate(_TO_SPACE)


def split_mark(stored: bytes) -> tuple[bytes, Headers]:
    """Returns the body of a stored value, and its mark as headers."""
    if stored.endswith(b"\t"):
        body, _, line = stored.rpartition(b"\n")
        if body and _MARK_LINE.fullmatch(line):
            return body, marked((), int(line.translate(_TO_BITS), 2).to_bytes(len(line) // 8))
    return stored, ()


def decode_stored(stored: bytes, kind: Any) -> Any:
    """Decodes a stored value as ``kind``. Raises Undecodable."""
    body, headers = split_mark(stored)
    return read(body.removeprefix(_BINARY), headers, kind) if headers else codec_for(kind).decode(body)


def encode_call_result(value: Any, kind: Any) -> tuple[bytes, bytes | None]:
    """Returns the body and the mark for the result of a call. Raises InvalidEvent if the value does not fit ``kind``.

    Unlike an event, the result may be a pydantic model with bytes that are not UTF-8, because the call cannot be taken back.
    """
    try:
        return codec_for(kind).encode(value), mark_of(kind)
    except InvalidEvent:
        if is_pydantic(kind) and isinstance(value, kind) and (mark := base64_mark_of(kind)) is not None:
            from pydantic_core import to_json

            with suppress(ValueError, Undecodable):
                body = to_json(value.model_dump(by_alias=True, round_trip=True, warnings=False), bytes_mode="base64")
                if read(body, marked((), mark), kind).model_dump(warnings=False) == value.model_dump(warnings=False):
                    return _BINARY + body, mark
        raise
