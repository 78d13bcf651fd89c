"""Encodes the values that are stored without headers: replies, and the results of ``ctx.once`` and of the inbox.

If a value has ``bytes`` fields, the mark that says how they are encoded (``binary.py``) follows its JSON, as a line of white
space: a space for each 0 bit, and a tab for each 1 bit. Every JSON parser skips that line, and whatever replaces or erases
the value does the same to its mark. This form is stored, so it must not change.
"""

import base64
import json
import re
import sys
from contextlib import suppress
from functools import lru_cache
from typing import Any, SupportsBytes

import msgspec

from bothends.base.codecs.binary import mark_of, marked, read
from bothends.base.codecs.json import codec_for
from bothends.base.events import is_pydantic
from bothends.core.error_texts import quote_error
from bothends.errors import ConfigError, InvalidEvent, Undecodable
from bothends.message import Headers

_TO_SPACE, _TO_BITS = bytes.maketrans(b"01", b" \t"), bytes.maketrans(b" \t", b"01")
_MARK_LINE = re.compile(rb" \t\t\t\t \t\t(?:[ \t]{8})+")
"""Whole bytes, of which the first is ``{``."""
_TAGGED, _TAG = b"tagged:", "$bytes"
"""Precedes JSON in which all bytes are written as ``{"$bytes": BASE64}``. The prefix keeps it from being read as
plain JSON."""
_ADVICE = "change result= or the value that the function returns"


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


@lru_cache(maxsize=4096)
def stored_type(kind: Any) -> Any:
    """Returns the type whose codec stores values of ``kind``: ``kind`` itself, or a ``RootModel`` for a type that holds
    pydantic models, such as ``list[Model]``. Raises ConfigError if no codec can store it."""
    try:
        codec_for(kind)
    except ConfigError:
        if "pydantic" in sys.modules:
            from bothends.base.codecs.models import root_model_for

            if (root := root_model_for(kind)) is not None:
                return root
        raise
    return kind


def decode_stored(stored: bytes, kind: Any) -> Any:
    """Decodes a stored value as ``kind``. Raises Undecodable."""
    cls = stored_type(kind)
    body, headers = split_mark(stored) if stored.endswith(b"\t") else (stored, ())
    if body.startswith(_TAGGED) and not _is_raw(cls):
        try:
            values = json.loads(body.removeprefix(_TAGGED), object_hook=_untagged)
        except (ValueError, TypeError) as error:
            raise Undecodable(f"the stored value is damaged: {error}") from error
        value = codec_for(cls).convert(values)
    else:
        value = read(body, headers, cls) if headers else codec_for(cls).decode(body)
    return value if cls == kind else value.root


def encode_call_result(value: Any, kind: Any) -> tuple[bytes, bytes | None]:
    """Returns the body and the mark for the result of a call. Raises InvalidEvent if the value would not come back as it was.

    The call cannot be taken back, so a value that an event could not carry gets a second try in the tagged form.
    """
    cls = stored_type(kind)
    if cls != kind:
        value = cls.model_construct(value)
    if _is_raw(cls) and not isinstance(value, SupportsBytes | bytearray | memoryview):
        raise InvalidEvent(f"expected bytes, got {type(value).__name__}; {_ADVICE}")
    try:
        return codec_for(cls).encode(value), mark_of(cls)
    except Exception as error:  # a model's validators and serializers may raise anything
        problem = str(error) if isinstance(error, InvalidEvent) else quote_error(error)
        if is_pydantic(cls) and type(value) is not cls:
            problem = f"expected {cls.__qualname__}, got {type(value).__name__}"
        else:
            with suppress(Exception):  # the first problem is then the one to report
                if is_pydantic(cls):
                    from pydantic_core import to_json

                    from bothends.base.codecs.models import find_change

                    body = _TAGGED + to_json(_tagged(value.model_dump(by_alias=True, round_trip=True, warnings=False)))
                    if (place := find_change(value, decode_stored(body, cls))) is None:
                        return body, None
                    problem = f"{cls.__qualname__}{place}: the value would change when it is stored and read"
                else:
                    body = _TAGGED + msgspec.json.encode(_tagged(msgspec.to_builtins(value, builtin_types=[bytes])))
                    back = decode_stored(body, cls)
                    if back == value and repr(back) == repr(value):  # equal values may differ in type
                        return body, None
        raise InvalidEvent(f"{problem}; {_ADVICE}") from error


@lru_cache(maxsize=4096)
def _is_raw(cls: Any) -> bool:
    """Whether values of ``cls`` are stored as they are, and so may begin with anything."""
    return isinstance(cls, type) and issubclass(cls, bytes) and cls is not bytes


def _tagged(value: Any) -> Any:
    if isinstance(value, bytes):
        return {_TAG: base64.b64encode(value).decode()}
    if isinstance(value, dict | frozendict):
        return {name: _tagged(item) for name, item in value.items()}
    return [_tagged(item) for item in value] if isinstance(value, list | tuple | set | frozenset) else value


def _untagged(members: dict[str, Any]) -> Any:
    return base64.b64decode(members[_TAG], validate=True) if members.keys() == {_TAG} else members
