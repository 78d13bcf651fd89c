"""Encodes and decodes pydantic models as message bodies. Each body is read back after encoding, to prove that its values
survive."""

from __future__ import annotations

import dataclasses
import math
from codecs import BOM_UTF8
from collections.abc import Callable, Iterator
from datetime import datetime
from decimal import Decimal
from enum import Enum
from functools import cached_property
from typing import Any

import msgspec
from pydantic import BaseModel, RootModel, ValidationError
from pydantic_core import PydanticSerializationError

from bothends.base.codecs.checks import as_base, is_equal
from bothends.core.error_texts import quote_error
from bothends.errors import InvalidEvent, Undecodable

_PLAIN_BYTES = (("utf8", "utf8"), ("base64", "base64"))
_BASE64 = 'give the model ConfigDict(ser_json_bytes="base64", val_json_bytes="base64")'


class PydanticModelCodec:
    def __init__(self, cls: type[BaseModel]) -> None:
        self._name = cls.__qualname__
        if not cls.__pydantic_complete__:
            cls.model_rebuild()
        self._dump = cls.__pydantic_serializer__.to_json
        self._read = cls.__pydantic_validator__.validate_json
        self._read_python = cls.__pydantic_validator__.validate_python
        self._decimals = _mentions(cls.__pydantic_core_schema__, lambda part: part.get("type") == "decimal")

    def encode(self, value: BaseModel) -> bytes:
        try:
            for path, problem in _refused(value, ""):
                raise InvalidEvent(f"{self._name}{path}: {problem}")
            body = self._dump(value, by_alias=True, round_trip=True, warnings=False)
            back = self._read(body)
        except ValidationError as error:
            first = error.errors(include_url=False, include_input=False)[0]
            where = ".".join(str(step) for step in first["loc"])
            raise InvalidEvent(f"{self._name}.{where}: consumers could not decode the event: {first['msg']}") from None
        except (PydanticSerializationError, UnicodeEncodeError) as error:
            advice = f"; for binary bytes {_BASE64}" if "utf-8 sequence" in str(error) or "utf-8 byte" in str(error) else ""
            raise InvalidEvent(f"{self._name}{self._unwritable(value)}: cannot be written as JSON: {error}{advice}") from None
        except RecursionError:
            raise InvalidEvent(f"{self._name}: nested too deeply, or contains itself") from None
        if _difference(value, back, "", False) is None:
            return body
        if (place := _difference(value, back, "", True)) is not None:
            raise InvalidEvent(f"{self._name}{place}: the value would change when it is encoded and decoded")
        return self._dump(back, by_alias=True, round_trip=True, warnings=False)  # each value in its declared type's form

    def decode(self, body: bytes) -> Any:
        body = body.removeprefix(BOM_UTF8)
        try:
            if self._decimals and (exact := _exact_numbers(body)) is not None:
                return self._read_exactly(body, exact)
            return self._read(body)
        except Undecodable:
            raise
        # A user's validator may raise anything, and that must not stop the consumer.
        except Exception as error:
            raise self._undecodable(error) from error

    def convert(self, values: Any) -> Any:
        try:
            return self._read_python(values, strict=False)  # times and UUIDs are still text
        except Exception as error:
            raise self._undecodable(error) from error

    def _undecodable(self, error: Exception) -> Undecodable:
        if isinstance(error, ValidationError):
            errors = error.errors(include_url=False, include_input=False)
            reason = "undecodable" if errors[0]["type"] == "json_invalid" else "schema"
            text = "; ".join(f"{'.'.join(map(str, e['loc']))}: {e['msg']}" for e in errors[:5])
            return Undecodable(f"the body does not match this consumer's {self._name}: {text}", reason=reason)
        if isinstance(error, (UnicodeError, RecursionError)):
            return Undecodable(f"{self._name}: no JSON: {error}")
        return Undecodable(f"{self._name}: {quote_error(error)}", reason="schema")

    def _read_exactly(self, body: bytes, exact: Any) -> Any:
        """Decodes a body without rounding its Decimals. Pydantic parses JSON numbers as floats first, so it is given ``exact``,
        the values with Decimals, or with strings where a strict model wants JSON."""
        try:
            return self._read_python(exact)
        except ValidationError:
            pass
        try:
            return self._read(msgspec.json.encode(exact))
        except ValidationError:
            read = self._read(body)  # If this fails too, its error is the one to report.
        if _exact_numbers(body, lambda token: Decimal(token).as_tuple()) is None:  # 1e-7 is Python's 1e-07
            return read
        raise Undecodable(
            f"{self._name}: the body has a number that would be rounded as a float; send Decimals as strings", reason="schema"
        )

    def _unwritable(self, value: BaseModel) -> str:
        for name in value.__dict__:
            try:
                self._dump(value, include={name}, round_trip=True, warnings=False)
            except PydanticSerializationError, UnicodeEncodeError:
                return f".{name}"
        return ""


def _exact_numbers(body: bytes, form: Callable[[str], object] = str) -> Any:
    """Parses a JSON body with Decimals in place of floats, if parsing some number as a float would change its ``form``.
    Otherwise returns None."""
    rounded = False

    def number(token: str) -> Decimal:
        nonlocal rounded
        rounded = rounded or form(repr(float(token))) != form(token)
        return Decimal(token)

    try:
        value = msgspec.json.Decoder(float_hook=number).decode(body)
    except msgspec.DecodeError, UnicodeError, RecursionError, ArithmeticError:
        return None  # The ordinary decoder will report what is wrong.
    return value if rounded else None


def root_model_for(kind: Any) -> Any:
    """Returns ``RootModel[kind]``, or None if ``kind`` holds no model or JSON cannot carry it."""
    try:
        # Only the outermost model decides whether an error quotes the input, so this one must not undo an inner model's choice.
        generic = RootModel[kind]
        root: Any = type(generic.__name__, (generic,), {"model_config": {"hide_input_in_errors": True}})
        root.model_json_schema()
    except Exception:  # the caller reports why the type is unfit
        return None
    has_model = _mentions(root.__pydantic_core_schema__, lambda part: part.get("type") == "model" and part["cls"] is not root)
    return root if has_model else None


def find_change(value: BaseModel, back: BaseModel) -> str | None:
    """Returns the path of the first value that differs in ``back``, the decoded copy of ``value``, or None."""
    return _difference(value, back, "", True)


def has_plain_bytes(cls: Any) -> bool:
    """Whether a model has bytes, and leaves it to pydantic to write and read them, as text or as base64."""

    def is_bytes(part: dict[str, Any]) -> bool:
        return part.get("type") == "bytes"

    def is_custom(part: dict[str, Any]) -> bool:
        if "ser_json_bytes" in part or "val_json_bytes" in part:
            return (part.get("ser_json_bytes", "utf8"), part.get("val_json_bytes", "utf8")) not in _PLAIN_BYTES
        schema_type = str(part.get("type"))
        after_model = schema_type == "function-after" and part["schema"]["type"] == "model"
        has_own_code = "serialization" in part or (schema_type.startswith("function-") and not after_model)
        return has_own_code and _mentions(part, is_bytes)

    return _mentions(cls.__pydantic_core_schema__, is_bytes) and not _mentions(cls.__pydantic_core_schema__, is_custom)


def _mentions(schema: Any, sought: Callable[[dict[str, Any]], bool]) -> bool:
    """Returns whether the predicate ``sought`` is true for any part of a pydantic core schema."""
    stack = [schema]
    seen = set[int]()
    while stack:
        part = stack.pop()
        if id(part) in seen:
            continue
        seen.add(id(part))
        if isinstance(part, dict):
            if sought(part):
                return True
            stack.extend(part.values())
        elif isinstance(part, (list, tuple)):
            stack.extend(part)
    return False


def _values_of(model: BaseModel) -> dict[str, Any]:
    """Returns a model's field values by name, without cached properties, which appear in ``__dict__`` once they have been
    read."""
    cls, values = type(model), model.__dict__
    if len(values) == len(cls.model_fields):
        return values
    return {name: value for name, value in values.items() if not isinstance(getattr(cls, name, None), cached_property)}


def _refused(value: Any, path: str) -> Iterator[tuple[str, str]]:
    """Yields the path and the problem of each value that pydantic would write inexactly: a naive datetime, NaN or infinity."""
    if isinstance(value, BaseModel):
        for name, item in _values_of(value).items():
            yield from _refused(item, f"{path}.{name}")
    elif isinstance(value, dict | frozendict):
        for name, item in value.items():
            yield from _refused(item, f"{path}.{name}")
    elif isinstance(value, (list, tuple, set, frozenset)):
        for position, item in enumerate(value):
            yield from _refused(item, f"{path}[{position}]")
    elif isinstance(value, datetime):
        if value.utcoffset() is None:
            yield path, "a datetime without a time zone; use datetime.now(timezone.utc)"
    elif (isinstance(value, float) and not math.isfinite(value)) or (isinstance(value, Decimal) and not value.is_finite()):
        yield path, ("NaN and infinity are not valid JSON")


def _difference(value: Any, back: Any, path: str, others: bool) -> str | None:
    """Returns the path of the first difference between ``value`` and ``back``, its copy after encoding and decoding, or None.
    With ``others``, an equal value of a compatible type is no difference."""
    if isinstance(value, dict | frozendict) and (isinstance(back, dict) or type(back) is type(value)):
        if value.keys() != back.keys():
            return path
        return next((p for k, v in value.items() if (p := _difference(v, back[k], f"{path}.{k}", others)) is not None), None)
    if isinstance(value, (list, tuple)) and (type(back) is list or type(back) is type(value)):
        if len(value) != len(back):
            return path
        pairs = enumerate(zip(value, back, strict=True))
        return next((p for n, (v, b) in pairs if (p := _difference(v, b, f"{path}[{n}]", others)) is not None), None)
    if type(value) is not type(back):
        return None if others and _stands_for(value, back) else path
    if isinstance(value, BaseModel):
        fields = _values_of(value)
        if value.model_config.get("use_enum_values"):  # it does not apply to defaults
            fields = {k: v.value if isinstance(v, Enum) and v is not back.__dict__.get(k) else v for k, v in fields.items()}
        place = _difference(fields, _values_of(back), path, others)
        return place if place is not None else _difference(value.__pydantic_extra__, back.__pydantic_extra__, path, others)
    if is_equal(value, back):
        return None
    return _difference(_fields(value), _fields(back), path, others) if dataclasses.is_dataclass(value) else path


def _fields(value: Any) -> dict[str, Any]:
    return {field.name: getattr(value, field.name, None) for field in dataclasses.fields(value)}


def _stands_for(value: Any, back: Any) -> bool:
    """Returns whether ``back`` is equal to ``value`` although decoding changed its type. That is allowed for a subclass of a
    plain type, and for an int that became a float or Decimal, as a default of 0 does."""
    if type(value) is int:
        return type(back) in (float, Decimal) and bool(value == back)
    if isinstance(value, (bool, Enum)):
        return False
    try:
        base = as_base(value)
    except TypeError:
        return False
    return type(base) is type(back) and is_equal(base, back)
