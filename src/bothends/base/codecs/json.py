"""JSON bodies with exact values: what a handler gets is what was added, on every attempt.

``Decimal``, ``UUID``, aware ``datetime``, ``date``, ``time`` and ``bytes`` are JSON strings (RFC 3339; base64),
integers are JSON numbers of at most 64 bits. Values are checked against the annotations of their fields before anything
is written (``base/codecs/checks.py``). Reading ignores unknown fields, honours defaults, and reads a ``Decimal`` from a
string or from a number token, never by way of a float. It skips a UTF-8 byte order mark.
"""

from __future__ import annotations

import copy
import dataclasses
from codecs import BOM_UTF8
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any, Protocol

import msgspec

from bothends.base.codecs.checks import (
    CompiledTypeCheck,
    ValueTypeMismatch,
    as_base,
    check_plain,
    checker_for,
    find_unencodable,
)
from bothends.base.events import EventType, is_pydantic
from bothends.core.content_hash import content_hash
from bothends.core.error_texts import quote_error
from bothends.core.signatures import undefined_name
from bothends.errors import BothendsError, ConfigError, InvalidEvent, Undecodable


class Codec(Protocol):
    """Encodes values of one Python type as message bodies, and decodes them."""

    def encode(self, value: Any) -> bytes:
        """Encodes ``value`` as a body. Raises InvalidEvent, naming the field, for a value that would not arrive unchanged."""
        ...

    def decode(self, body: bytes) -> Any:
        """Decodes a body. Raises Undecodable, with reason ``schema`` for valid JSON of another shape and ``undecodable`` for
        invalid JSON."""
        ...

    def convert(self, values: Any) -> Any:
        """Builds the value from parsed JSON that also holds what JSON cannot write, such as NaN or bytes. Raises
        Undecodable."""
        ...


def encode(value: object) -> bytes:
    """Encodes an event as a JSON body. The event is a dataclass, a Struct, a pydantic model, a dict or a list.

    A dict declares no types, so its values are written in their JSON form, such as a ``Decimal`` as a string.

    Raises InvalidEvent, naming the field, for a bad value, and ConfigError for a class with a field that JSON cannot carry.
    """
    if isinstance(value, (dict, frozendict, list)):
        return encode_plain(value)
    cls: Any = type(value)
    return codec_for(cls).encode(value)


def encode_for_redaction(event: object) -> bytes:
    """Encodes an event as JSON for redaction to search, even if it has a value that ``encode`` refuses, such as NaN. Raises
    InvalidEvent if that fails too."""

    def builtin(value: Any) -> Any:
        return value.model_dump(by_alias=True, warnings=False) if is_pydantic(type(value)) else str(value)

    try:
        return encode(event)
    except InvalidEvent as refusal:
        try:
            return msgspec.json.encode(event, enc_hook=builtin)
        except Exception as error:  # a model's serialisers may raise anything
            raise refusal from error


def decode(body: bytes | None, event: EventType) -> object:
    """Decodes a JSON body as an event of the given type. Returns None for a tombstone, which has no body. Raises
    Undecodable."""
    if body is None:
        return None
    return codec_for(event.cls).decode(body)


def body_hash(body: object) -> bytes:
    """Returns the content hash of the inbox's ``body=`` argument, which is bytes, text, or a value that JSON can carry. Returns
    empty bytes for None. Raises InvalidEvent."""
    if body is None:
        return b""
    if isinstance(body, str):
        body = body.encode(errors="surrogatepass")
    return content_hash(bytes(body) if isinstance(body, bytes | bytearray | memoryview) else encode(body))


@lru_cache(maxsize=4096)
def codec_for(kind: Any) -> Codec:
    """Returns the cached codec for an event class, or for any other type annotation (``Receipt``, ``list[int]``, ``str``).
    Raises ConfigError for a type that JSON cannot carry exactly."""
    if isinstance(kind, type) and issubclass(kind, bytes) and kind is not bytes:
        return _RawCodec(kind)
    name = getattr(kind, "__qualname__", str(kind))
    try:
        if isinstance(kind, type) and is_pydantic(kind):
            from bothends.base.codecs.models import PydanticModelCodec

            return PydanticModelCodec(kind)
        return _JsonCodec(name, msgspec.json.Decoder(kind), checker_for(kind))
    except BothendsError:
        raise
    except NameError as error:
        raise undefined_name(name, error) from error
    except Exception as error:
        raise ConfigError(
            f"{name} cannot be encoded as JSON: {error}. Its annotations must be importable where it is defined, and must use "
            "types that can be distinguished in JSON"
        ) from error


class _RawCodec:
    """The codec for a subclass of ``bytes``, which passes the body through unchanged."""

    def __init__(self, kind: type[bytes]) -> None:
        self._kind = kind

    def encode(self, value: bytes) -> bytes:
        return bytes(value)

    def decode(self, body: bytes) -> bytes:
        return self._kind(body)

    convert = decode


class _JsonCodec:
    def __init__(self, name: str, decoder: msgspec.json.Decoder[Any], checks: CompiledTypeCheck) -> None:
        self._name = name
        self._check = checks.check
        self._must_read_back = checks.constrained
        self._decode = decoder.decode
        self._convert: Callable[[Any], Any] = partial(msgspec.convert, type=decoder.type, str_keys=True)
        self._encode = msgspec.json.Encoder(enc_hook=as_base, order="deterministic" if checks.sort else None).encode

    def encode(self, value: Any) -> bytes:
        try:
            self._check(value)
            try:
                body = self._encode(value)
            except TypeError:  # Python cannot sort the members of a set, such as those of an Enum
                body = self._encode(self._with_sets_as_lists(value))
            if self._must_read_back:
                self._decode(body)
        except ValueTypeMismatch as problem:
            raise InvalidEvent(f"{self._name}{problem.path}: {problem}") from None
        except UnicodeEncodeError:
            raise InvalidEvent(
                f"{self._name}{find_unencodable(value)}: the string contains a lone surrogate, which cannot be encoded; "
                "remove it first"
            ) from None
        except RecursionError:
            raise InvalidEvent(f"{self._name}: nested too deeply, or contains itself") from None
        except msgspec.ValidationError as error:
            raise InvalidEvent(f"{self._name}: consumers could not decode the event: {error}") from error
        return body

    def _with_sets_as_lists(self, value: Any) -> Any:
        """Returns a copy for the encoder, in which the members of each set are in the order of their JSON."""
        convert = self._with_sets_as_lists
        if isinstance(value, set | frozenset):
            return sorted(map(convert, value), key=self._encode)
        if isinstance(value, list | tuple):
            return [convert(item) for item in value]
        if isinstance(value, dict | frozendict):
            return {name: convert(item) for name, item in value.items()}
        is_struct = isinstance(value, msgspec.Struct)
        if is_struct or dataclasses.is_dataclass(value):
            value = copy.copy(value)
            assign = msgspec.structs.force_setattr if is_struct else object.__setattr__  # either may be frozen
            for name in value.__struct_fields__ if is_struct else [field.name for field in dataclasses.fields(value)]:
                assign(value, name, convert(getattr(value, name)))
        return value

    def decode(self, body: bytes) -> Any:
        try:
            return self._decode(body.removeprefix(BOM_UTF8))
        # A user's __post_init__ may raise anything, and that must not stop the consumer.
        except Exception as error:
            raise self._undecodable(error) from error

    def convert(self, values: Any) -> Any:
        try:
            return self._convert(values)
        except Exception as error:
            raise self._undecodable(error) from error

    def _undecodable(self, error: Exception) -> Undecodable:
        if isinstance(error, msgspec.ValidationError):
            return Undecodable(f"the body does not match this consumer's {self._name}: {error}", reason="schema")
        if isinstance(error, (msgspec.DecodeError, UnicodeError, RecursionError)):
            return Undecodable(f"{self._name}: no JSON: {error}")
        return Undecodable(f"{self._name}: {quote_error(error)}", reason="schema")


encode_plain = _JsonCodec("body", msgspec.json.Decoder(), CompiledTypeCheck(check_plain, constrained=False, sort=False)).encode
"""Encodes a value without a declared type (dicts, lists, scalars) as JSON. Raises InvalidEvent, naming the path of a bad
value."""
